//! Encodes tracks for the journal and for other nodes.
//!
//! ```text
//!  track: source u64, kind u8, ID u64, tier u8, count u16, points      point: time u32, weight u32, 8 × f32
//! ```
//!
//! All numbers are little-endian.

use bytes::{Buf, BufMut};
use cluster_model::{NodeId, VmId, VolumeId};

use super::track::{Key, Point, Subject, Tier, Tracks};

const KEY_BYTES: usize = 20;
pub(super) const POINT_BYTES: usize = 40;
/// A batch is sent or written once it has this size, which is well below the limit of a gRPC message.
pub(super) const BATCH_BYTES: usize = 512 << 10;

pub(super) fn subject_code(subject: Subject) -> (u8, u64) {
    match subject {
        Subject::Vm(id) => (0, id.0),
        Subject::Node(id) => (1, id.0),
        Subject::Volume(id) => (2, id.0),
    }
}

pub(super) fn subject_of(kind: u32, id: u64) -> Option<Subject> {
    match kind {
        0 => Some(Subject::Vm(VmId(id))),
        1 => Some(Subject::Node(NodeId(id))),
        2 => Some(Subject::Volume(VolumeId(id))),
        _ => None,
    }
}

pub(super) fn tier_of(code: u32) -> Option<Tier> {
    Tier::ALL.get(code as usize).copied()
}

/// Appends points of one track.
pub(super) fn encode(key: Key, points: &[Point], bytes: &mut Vec<u8>) {
    let (kind, id) = subject_code(key.subject);
    bytes.put_u64_le(key.source.0);
    bytes.put_u8(kind);
    bytes.put_u64_le(id);
    bytes.put_u8(key.tier as u8);
    bytes.put_u16_le(points.len() as u16);
    for point in points {
        bytes.put_u32_le(point.at_s);
        bytes.put_u32_le(point.weight);
        for value in point.values {
            bytes.put_f32_le(value);
        }
    }
}

/// Returns `None` for malformed bytes.
pub(super) fn decode(mut bytes: &[u8]) -> Option<Tracks> {
    let mut tracks = Tracks::new();
    while !bytes.is_empty() {
        let (mut head, rest) = bytes.split_at_checked(KEY_BYTES)?;
        let key = Key {
            source: NodeId(head.get_u64_le()),
            subject: subject_of(head.get_u8().into(), head.get_u64_le())?,
            tier: tier_of(head.get_u8().into())?,
        };
        let (points, rest) = rest.split_at_checked(usize::from(head.get_u16_le()) * POINT_BYTES)?;
        let points = points.chunks(POINT_BYTES).map(decode_point);
        tracks.push((key, points.collect::<Option<_>>()?));
        bytes = rest;
    }
    Some(tracks)
}

fn decode_point(mut bytes: &[u8]) -> Option<Point> {
    let point = Point {
        at_s: bytes.get_u32_le(),
        weight: bytes.get_u32_le(),
        values: std::array::from_fn(|_| bytes.get_f32_le()),
    };
    (point.weight > 0 && point.values.iter().all(|it| it.is_finite())).then_some(point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_tracks_with_real_numbers_are_read() {
        let key = Key {
            subject: Subject::Volume(VolumeId(7)),
            tier: Tier::Month,
            source: NodeId(2),
        };
        let encoded = |value| {
            let point = Point {
                at_s: 5,
                weight: 3,
                values: [value; 8],
            };
            let mut bytes = Vec::new();
            encode(key, &[point], &mut bytes);
            (point, bytes)
        };
        let (point, bytes) = encoded(0.5);
        assert_eq!(decode(&bytes), Some(vec![(key, vec![point])]));
        for length in 1..bytes.len() {
            assert_eq!(decode(&bytes[..length]), None);
        }
        assert_eq!(decode(&encoded(f32::NAN).1), None);
    }
}

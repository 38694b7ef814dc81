//! Collects a subject's points from all nodes, and combines those of different sources.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::{Liveness, NodeId};
use futures::StreamExt;
use proto::peer::ReadTracksRequest;
use tokio::sync::Semaphore;

use super::track::{CLOCK_SKEW_S, Point, Subject, Tier, Tracks};
use super::{History, codec, now_s, replication};
use crate::member::Member;

/// A slower node is left out, so that one failed host does not block every graph.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// The nodes that one query asks at once.
const CALLS_MAX: usize = 64;
/// A month of a volume that 1,000 nodes use takes about 80 MiB while it is combined.
static VOLUME_QUERIES: Semaphore = Semaphore::const_new(4);

/// The points of one subject.
#[derive(Debug)]
pub(crate) struct Found {
    subject: Subject,
    tier: Tier,
    /// By slot and source.
    points: BTreeMap<(u32, NodeId), Point>,
    /// The nodes that should have answered, but did not.
    pub(crate) silent: Vec<NodeId>,
}

/// Returns the points of the last `range_s` seconds that this node has, and with `everywhere` those of all nodes.
pub(crate) async fn collect(
    member: &Member,
    history: &History,
    (subject, tier, range_s): (Subject, Tier, u32),
    everywhere: bool,
) -> Found {
    let _permit = match subject {
        Subject::Volume(_) => VOLUME_QUERIES.acquire().await.ok(),
        Subject::Vm(_) | Subject::Node(_) => None,
    };
    let now_s = now_s(&member.host.clock);
    let (after_s, (kind, id)) = (now_s.saturating_sub(range_s), codec::subject_code(subject));
    let mut found = Found::new(subject, tier);
    let own = history.lock().read(subject, tier, after_s);
    found.add(own, now_s);
    let request = ReadTracksRequest {
        kind: kind.into(),
        id,
        tier: tier as u32,
        after_s,
    };
    let others: Vec<NodeId> = (member.state().nodes.values())
        .filter(|it| matches!(it.liveness, Liveness::Up | Liveness::Quarantined))
        .map(|it| it.id)
        .filter(|id| everywhere && *id != member.me.node)
        .collect();
    let calls: Vec<_> = others
        .into_iter()
        .map(|id| ask(member, id, request))
        .collect();
    let mut replies = futures::stream::iter(calls).buffer_unordered(CALLS_MAX);
    while let Some(reply) = replies.next().await {
        match reply {
            Ok(tracks) => found.add(tracks, now_s),
            Err(node) => found.silent.push(node),
        }
    }
    found.silent.sort_unstable();
    found
}

async fn ask(member: &Member, node: NodeId, request: ReadTracksRequest) -> Result<Tracks, NodeId> {
    let mut client = replication::client(member, node).map_err(|_| node)?;
    match tokio::time::timeout(NODE_TIMEOUT, client.read_tracks(request)).await {
        Ok(Ok(reply)) => codec::decode(&reply.get_ref().tracks).ok_or(node),
        _ => Err(node),
    }
}

impl Found {
    fn new(subject: Subject, tier: Tier) -> Found {
        Found {
            subject,
            tier,
            points: BTreeMap::new(),
            silent: Vec::new(),
        }
    }

    fn add(&mut self, tracks: Tracks, now_s: u32) {
        let until_s = now_s.saturating_add(CLOCK_SKEW_S);
        for (key, points) in tracks {
            for point in points.into_iter().filter(|it| it.at_s <= until_s) {
                let place = (self.tier.slot(point.at_s), key.source);
                let known = self.points.entry(place).or_insert(point);
                if point.weight > known.weight {
                    *known = point;
                }
            }
        }
    }

    /// Every point with its source, oldest first.
    pub(crate) fn by_source(&self) -> Vec<(NodeId, Point)> {
        let points = self.points.iter().map(|(place, point)| (place.1, *point));
        let mut points: Vec<_> = points.collect();
        points.sort_by_key(|(_, point)| point.at_s);
        points
    }

    /// One point for each slot, with its last source, oldest first.
    pub(crate) fn combined(&self) -> Vec<(NodeId, Point)> {
        let points = self.by_source();
        let slots = points.chunk_by(|a, b| self.tier.slot(a.1.at_s) == self.tier.slot(b.1.at_s));
        slots.filter_map(|slot| self.combine(slot)).collect()
    }

    /// A VM runs on one node after the other, so its values are averaged, as is a volume's space. A volume's I/O happens
    /// on all nodes at once, so it is added up over the time that the most complete source covers.
    fn combine(&self, slot: &[(NodeId, Point)]) -> Option<(NodeId, Point)> {
        let (source, mut combined) = *slot.last()?;
        let is_volume = matches!(self.subject, Subject::Volume(_));
        for (index, value) in combined.values.iter_mut().enumerate() {
            let (mut sum, mut total, mut most) = (0.0, 0.0, 1.0f64);
            // A source that has not reached the volume reports no size.
            let knows = |point: &Point| !is_volume || index >= 2 || point.values[0] > 0.0;
            for (_, point) in slot.iter().filter(|(_, point)| knows(point)) {
                let weight = f64::from(point.weight);
                sum += f64::from(point.values[index]) * weight;
                (total, most) = (total + weight, most.max(weight));
            }
            let is_added = is_volume && index >= 2;
            let divisor = if is_added { most } else { most.max(total) };
            *value = (sum / divisor) as f32;
        }
        Some((source, combined))
    }
}

#[cfg(test)]
mod tests {
    use cluster_model::{VmId, VolumeId};

    use super::*;
    use crate::tasks::history::track::Key;

    /// Each point is a source, a time, a weight and a value. Returns the source, first and last value of each slot.
    fn combined(subject: Subject, points: &[(u64, u32, u32, f32)]) -> Vec<(u64, f32, f32)> {
        let mut found = Found::new(subject, Tier::Day);
        for &(source, at_s, weight, value) in points {
            let key = Key {
                subject,
                tier: Tier::Day,
                source: NodeId(source),
            };
            let point = Point {
                at_s,
                weight,
                values: [value; 8],
            };
            found.add(vec![(key, vec![point])], 1_000);
        }
        let slots = found.combined().into_iter();
        Vec::from_iter(slots.map(|(node, it)| (node.0, it.values[0], it.values[7])))
    }

    #[test]
    fn a_migrated_vm_is_averaged_and_each_copy_counts_once() {
        let (before, stale) = ((2, 95, 10, 8.0), (1, 195, 10, 0.0));
        let (after, future) = ((1, 295, 20, 2.0), (1, 9_000, 1, 5.0));
        let points = [before, before, after, stale, (1, 305, 1, 3.0), future];
        let slots = combined(Subject::Vm(VmId(1)), &points);
        assert_eq!(slots, [(1, 4.0, 4.0), (1, 3.0, 3.0)]);
    }

    #[test]
    fn the_io_of_a_volume_adds_up_but_its_space_does_not() {
        let points = [
            (1, 295, 30, 6.0),
            (2, 296, 30, 6.0),
            (3, 95, 10, 6.0),
            (4, 9, 1, 0.0),
        ];
        let slots = combined(Subject::Volume(VolumeId(1)), &points);
        assert_eq!(slots, [(2, 6.0, 14.0)]);
    }
}

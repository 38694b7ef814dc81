//! Damaged records are reported, and their files' segments are never reused.

use lun_layout::{BlockSize, Damage, Defect, LunError, Reader, SEGMENT_BYTES, Segment};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::array::Array;
use crate::{Host, IDENTITY, MIB, TOKEN, assert_fails, attributes, byte_at};

fn record_offset(segment: u32) -> u64 {
    SEGMENT_BYTES + u64::from(segment) * 4096
}

/// Changes a number, and sets the checksum as the format's description says.
fn forge(array: &Array, offset: u64, number: u32) {
    let (mut state, start) = (array.state(), offset / 512 * 512);
    let sector = state.sectors.get_mut(&start).unwrap();
    sector[offset as usize % 512..][..4].copy_from_slice(&number.to_le_bytes());
    let sum = xxh3_64_with_seed(
        &sector[..504],
        xxh3_64_with_seed(IDENTITY.volume.as_bytes(), start),
    );
    sector[504..].copy_from_slice(&sum.to_le_bytes());
}

/// Damages a file in the segments 0 to 2. Its neighbour has segment 3.
#[track_caller]
fn check(segment: u32, defect: Defect, damage: impl FnOnce(&Array)) {
    let array = Array::new(5, 512);
    let host = Host::format(&array);
    let (file, neighbour) = (host.disk(70).0, host.disk(1).0);
    damage(&array);
    let scan = host.lun.scan().unwrap();
    assert_eq!(
        scan.damage,
        [Damage {
            segment: Segment(segment),
            defect
        }]
        .into()
    );
    assert_eq!(scan.free, [Segment(4)]);
    if defect != Defect::BeyondEnd {
        assert_fails!(Reader::open(&host.lun, file), LunError::Damaged(_));
        assert_fails!(host.lun.delete(file, TOKEN), LunError::Damaged(_));
    }
    assert_eq!(host.lun.reclaim([Segment(2)]).unwrap(), []);
    if defect == Defect::Checksum {
        assert_eq!(host.lun.reclaim((0..5).map(Segment)).unwrap(), scan.free);
    }
    assert_eq!(byte_at(&mut host.reader(neighbour), 0), 1);
}

#[test]
fn flipped_erased_and_misplaced_sectors_are_found() {
    for segment in 0..3 {
        let record = record_offset(segment);
        for at in (0..4096).step_by(455) {
            check(segment, Defect::Checksum, |array| {
                array.flip_bit(record + at)
            });
        }
        check(segment, Defect::Checksum, |array| {
            array
                .state()
                .sectors
                .retain(|at, _| !(record..record + 4096).contains(at));
        });
        check(segment, Defect::Checksum, |array| {
            let free = array.state().sectors[&record_offset(4)];
            array.state().sectors.insert(record, free);
        });
    }
}

#[test]
fn contradictions_are_found_despite_valid_checksums() {
    for (changed, at, number, reported, defect) in [
        (1, 0, 9, 1, Defect::Field),
        (0, 36, u32::MAX, 0, Defect::Field),
        (1, 0, 0, 1, Defect::Link),
        (1, 12, 1, 0, Defect::Link),
        (1, 12, 2, 1, Defect::Link),
        (1, 12, 4, 3, Defect::Link),
        (1, 12, u32::MAX, u32::MAX - 1, Defect::Link),
        (1, 512, 0, 1, Defect::MissingBlocks),
        (2, 512, 1, 2, Defect::DuplicateBlock),
        (2, 512, u32::MAX, 2, Defect::BeyondEnd),
    ] {
        check(reported, defect, |array| {
            forge(array, record_offset(changed) + at, number)
        });
    }
}

#[test]
fn a_later_format_is_refused() {
    for label in [0, 3 * MIB] {
        let array = Array::new(1, 512);
        let host = Host::format(&array);
        forge(&array, label + 8, 2);
        assert_fails!(host.lun.grow(), LunError::Version(2));
    }
}

#[test]
fn a_used_segment_is_not_taken_from_a_pool() {
    let array = Array::new(2, 512);
    let host = Host::format(&array);
    host.disk(33);
    let before = array.state().sectors.clone();
    host.pool.grant((0..3).map(Segment));
    let create = || host.lun.create(&host.pool, attributes(1), BlockSize::Large);
    assert_fails!(create(), LunError::InUse(Segment(0)));
    assert_fails!(create(), LunError::InUse(Segment(1)));
    assert_fails!(create(), LunError::NoSegment(Segment(2)));
    assert!(array.state().sectors == before);
}

#[test]
fn a_deleted_files_damage_fails_no_other_file() {
    let array = Array::new(3, 512);
    let host = Host::format(&array);
    host.pool
        .grant(host.lun.delete(host.disk(33).0, TOKEN).unwrap());
    array.flip_bit(record_offset(0));
    assert_eq!(host.disk(1).0.head, Segment(2));
}

//! Formatting, identifying and growing a LUN.

use lun_layout::{Identity, Lun, LunError, Reader, SEGMENT_BYTES, Segment};
use uuid::Uuid;

use crate::array::Array;
use crate::{Host, IDENTITY, MIB, assert_fails, byte_at};

#[test]
fn a_device_with_data_is_refused_and_left_untouched() {
    // MBR, ext4, Btrfs, VMFS, and the backup of a GPT.
    for offset in [510, 1080, 65_600, MIB, 3 * SEGMENT_BYTES - 512] {
        let array = Array::new(1, 512);
        array.flip_bit(offset);
        let before = array.state().sectors.clone();
        assert_fails!(
            Lun::format(array.clone(), IDENTITY),
            LunError::NotBlank { .. }
        );
        assert_fails!(Lun::open(array.clone(), IDENTITY), LunError::NoLabel);
        assert!(array.state().sectors == before);
    }
    for segments in [0, 1 << 25] {
        assert_fails!(
            Lun::format(Array::new(segments, 512), IDENTITY),
            LunError::DeviceSize(_)
        );
    }
}

#[test]
fn another_volume_is_refused_and_left_untouched() {
    let array = Array::new(2, 512);
    Host::format(&array);
    let (before, other) = (array.state().sectors.clone(), Uuid::from_u128(9));
    for identity in [
        Identity {
            volume: other,
            ..IDENTITY
        },
        Identity {
            cluster: other,
            ..IDENTITY
        },
    ] {
        assert_fails!(
            Lun::format(array.clone(), identity),
            LunError::OtherVolume { .. }
        );
        assert_fails!(
            Lun::open(array.clone(), identity),
            LunError::OtherVolume { .. }
        );
    }
    assert!(array.state().sectors == before);
    assert_eq!(Lun::identify(&*array).unwrap(), IDENTITY);
}

#[test]
fn one_intact_copy_of_the_label_is_enough() {
    let array = Array::new(2, 512);
    let host = Host::format(&array);
    host.disk(1);
    for offset in [0, 12, 3 * MIB, 3 * MIB + 12] {
        array.flip_bit(offset);
        assert!(host.lun.scan().unwrap().is_label_damaged);
        let scan = Host::format(&array).lun.scan().unwrap();
        assert!(!scan.is_label_damaged && scan.files.len() == 1);
    }
    array.flip_bit(0);
    array.flip_bit(3 * MIB + 12);
    assert_fails!(Lun::format(array, IDENTITY), LunError::DamagedLabel);
}

#[test]
fn an_interrupted_format_can_be_repeated() {
    for attempt in 0..80 {
        let array = Array::new(3, 4096);
        array.state().random = rand::SeedableRng::seed_from_u64(attempt.into());
        array.state().fails_after = Some(attempt % 10);
        assert_fails!(Lun::format(array.clone(), IDENTITY), LunError::Io(_));
        array.lose_power(0.5);
        assert_eq!(Host::format(&array).pool.remaining(), 3);
    }
}

#[test]
fn a_full_lun_loses_nothing_and_grows_while_it_is_used() {
    let array = Array::new(1, 512);
    let host = Host::format(&array);
    let (file, writer) = host.disk(32);
    let mut reader = Reader::open(&Lun::open(array.clone(), IDENTITY).unwrap(), file).unwrap();
    assert_fails!(writer.write_at(&[2, 2], 32 * MIB - 1), LunError::Full);
    writer.write_at(&[3], 0).unwrap();
    writer.flush().unwrap();
    assert_eq!([0, 32 * MIB - 1].map(|at| byte_at(&mut reader, at)), [3, 0]);

    // The new space needs a second table.
    array.state().size_bytes = 8200 * SEGMENT_BYTES;
    assert_eq!(
        Lun::open(array.clone(), IDENTITY).unwrap().grow().unwrap(),
        8197
    );
    host.pool.grant([Segment(8191), Segment(8192)]);
    (32..96).for_each(|block| writer.write_at(&[2], block * MIB).unwrap());
    writer.flush().unwrap();
    assert_eq!(
        [31, 32, 95].map(|at| byte_at(&mut reader, at * MIB)),
        [1, 2, 2]
    );
    assert_eq!(host.lun.scan().unwrap().free.len(), 8194);

    array.state().size_bytes -= 512;
    assert_fails!(Lun::open(array, IDENTITY), LunError::Truncated);
}

#[test]
fn segments_are_free_only_when_both_labels_count_them() {
    let array = Array::new(1, 512);
    let host = Host::format(&array);
    array.state().size_bytes += SEGMENT_BYTES;
    array.state().fails_after = Some(3);
    assert_fails!(host.lun.grow(), LunError::Io(_));
    assert_eq!(
        [0, 3 * MIB].map(|at| array.state().sectors[&at][12]),
        [2, 1]
    );
    assert_eq!(host.lun.scan().unwrap().free, [Segment(0)]);
}

#[test]
fn a_lun_without_its_labels_is_not_blank() {
    let array = Array::new(1, 512);
    Host::format(&array);
    array.state().sectors.retain(|at, _| *at >= SEGMENT_BYTES);
    assert_fails!(Lun::format(array, IDENTITY), LunError::NotBlank { .. });
}

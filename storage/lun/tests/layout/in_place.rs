//! Callers write mapped sectors themselves.

use lun_layout::{Device, SEGMENT_BYTES, Segment};

use crate::array::Array;
use crate::{Host, MIB, byte_at};

#[test]
fn only_whole_sectors_with_saved_entries_are_overwritten() {
    let writer = Host::format(&Array::new(3, 512)).disk(1).1;
    writer.save().unwrap();
    for (offset, length) in [(1, 512), (0, 1), (0, 0), (MIB, 512), (MIB - 512, 1024)] {
        assert_eq!(writer.begin_overwrite(offset, length), None);
    }
    writer.write_at(&[1], MIB).unwrap();
    assert_eq!(writer.begin_overwrite(MIB, 512), None);
    writer.save().unwrap();
    assert!(writer.begin_overwrite(MIB, 512).is_some());
}

#[test]
fn an_overwrite_keeps_a_discarded_segment() {
    let writer = Host::format(&Array::new(3, 512)).disk(65).1;
    writer.save().unwrap();
    writer.discard(SEGMENT_BYTES, SEGMENT_BYTES).unwrap();
    writer.begin_overwrite(SEGMENT_BYTES, 512).unwrap();
    writer.end_overwrite(SEGMENT_BYTES, 512);
    assert!(!writer.release(Segment(1)).unwrap().1);
}

#[test]
fn a_partial_write_waits_for_overwrites() {
    let array = Array::new(3, 512);
    let host = Host::format(&array);
    let (file, writer) = host.disk(1);
    writer.save().unwrap();
    let device_offset = writer.begin_overwrite(0, 512).unwrap();
    std::thread::scope(|scope| {
        let partial = scope.spawn(|| writer.write_at(&[3], 1).unwrap());
        while !partial.is_finished() && writer.begin_overwrite(0, 512).is_some() {
            writer.end_overwrite(0, 512);
            std::thread::yield_now();
        }
        array.write_at(&[2; 512], device_offset).unwrap();
        writer.end_overwrite(0, 512);
    });
    let mut reader = host.reader(file);
    assert_eq!([0, 1].map(|offset| byte_at(&mut reader, offset)), [2, 3]);
}

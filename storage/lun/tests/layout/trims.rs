//! Files release the segments that discards have emptied.

use std::sync::Arc;

use lun_layout::{Device, SEGMENT_BYTES, Segment, Writer};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::array::Array;
use crate::{Host, MIB, TOKEN, byte_at};

#[test]
fn only_segments_without_data_are_released() {
    let host = Host::format(&Array::new(5, 512));
    let (file, former) = host.disk(160);
    // Two writers empty segment 1, and neither discards all of block 40. Segment 3 keeps one byte.
    former.discard(0, 40 * MIB + 7).unwrap();
    let writer = Writer::claim(host.reader(file), host.pool.clone(), TOKEN).unwrap();
    writer.discard(40 * MIB + 7, 60 * MIB - 7).unwrap();
    writer.discard(100 * MIB + 1, 100 * MIB).unwrap();
    while writer.inspect_trim().unwrap() {}
    assert_eq!(writer.empty_segments(9), [1, 2].map(Segment));

    writer.write_at(&[2], 70 * MIB).unwrap();
    let (writer, is_released) = writer.release(Segment(2)).unwrap();
    assert!(!is_released);
    assert!(!host.shrink(writer).unwrap().has_trims());
    assert_eq!(host.lun.scan().unwrap().free, [Segment(1)]);
    let mut reader = host.reader(file);
    assert_eq!(
        [40, 70, 100].map(|block| byte_at(&mut reader, block * MIB)),
        [0, 2, 1]
    );
    assert_eq!(
        host.lun.delete(file, TOKEN).unwrap(),
        [0, 2, 3, 4].map(Segment)
    );
}

#[test]
fn a_failed_discard_empties_nothing() {
    let array = Array::new(3, 512);
    let host = Host::format(&array);
    let writer = host.disk(65).1;
    array.state().fails_after = Some(0);
    writer.discard(SEGMENT_BYTES, SEGMENT_BYTES).unwrap_err();
    writer.discard(SEGMENT_BYTES, MIB).unwrap();
    assert_eq!(host.shrink(writer).unwrap().segment_count(), 3);
}

#[test]
fn a_write_during_an_inspection_keeps_its_segment() {
    let array = Array::new(3, 512);
    let host = Host::format(&array);
    let writer = Arc::new(host.disk(65).1);
    writer.discard(SEGMENT_BYTES, SEGMENT_BYTES - 512).unwrap();
    let guest = writer.clone();
    let write = move || guest.write_at(&[2], SEGMENT_BYTES).unwrap();
    array.state().before_read = Some((4 * SEGMENT_BYTES - MIB, Box::new(write)));
    writer.inspect_trim().unwrap();
    let writer = Arc::into_inner(writer).unwrap();
    assert!(!writer.release(Segment(1)).unwrap().1);
}

#[test]
fn a_reader_never_returns_the_next_user_of_a_released_segment() {
    // The segment changes hands while the reader loads the map, or just before it reads the data.
    for offset in [SEGMENT_BYTES + 4096, 3 * SEGMENT_BYTES] {
        let array = Array::new(4, 512);
        let host = Arc::new(Host::format(&array));
        let ((file, writer), other) = (host.disk(97), host.clone());
        writer.discard(SEGMENT_BYTES, SEGMENT_BYTES).unwrap();
        let replace = move || {
            other.shrink(writer).unwrap();
            assert_eq!(other.disk(1).0.head, Segment(1));
        };
        array.state().before_read = Some((offset, Box::new(replace)));
        assert_eq!(byte_at(&mut host.reader(file), SEGMENT_BYTES), 0);
        assert!(array.state().before_read.is_none());
    }
}

#[test]
fn interrupted_releases_match_a_model() {
    const SEGMENTS: u32 = 7;
    for seed in 0..8 {
        let (array, mut random) = (
            Array::new(SEGMENTS.into(), 512),
            StdRng::seed_from_u64(seed),
        );
        let mut host = Host::format(&array);
        let (file, mut writer) = host.disk(200);
        let (mut model, mut reader) = ([1u8; 200], host.reader(file));
        for value in 2..20 {
            let start: usize = random.random_range(0..130);
            for (block, known) in model.iter_mut().enumerate().skip(start).take(70) {
                writer.write_at(&[value], block as u64 * MIB).unwrap();
                *known = value;
            }
            let start: usize = random.random_range(0..100);
            writer.discard(start as u64 * MIB, 200 * MIB).unwrap();
            model[start..].fill(0);
            writer.flush().unwrap();

            array.state().fails_after = Some(random.random_range(0..20));
            let shrunk = host.shrink(writer);
            array.state().fails_after = None;
            // The reader learns of a bypass that may be lost.
            reader.next_data(0).unwrap();
            writer = shrunk.unwrap_or_else(|_| {
                array.lose_power(0.5);
                host = Host::format(&array);
                Writer::claim(host.reader(file), host.pool.clone(), TOKEN).unwrap()
            });
            let free = host.lun.reclaim((0..SEGMENTS).map(Segment)).unwrap();
            assert_eq!(free, host.pool.segments(), "seed {seed}");
            assert_eq!(free.len() as u32 + writer.segment_count(), SEGMENTS);
            host.lun.unmap(free).unwrap();
            array.flush().unwrap();
            for (block, known) in model.iter().enumerate().step_by(5) {
                assert_eq!(
                    byte_at(&mut reader, block as u64 * MIB),
                    *known,
                    "seed {seed}"
                );
            }
        }
    }
}

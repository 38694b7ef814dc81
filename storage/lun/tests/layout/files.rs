//! Readers and writers.

use std::fs::File;
use std::process::Command;
use std::sync::Arc;

use lun_layout::{
    Attributes, BlockSize, Device, DirectFile, LunError, SEGMENT_BYTES, Segment, Writer,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::array::Array;
use crate::{Host, MIB, TOKEN, assert_fails, attributes, byte_at};

/// Compares random requests with a model. The second file reuses the first one's segments.
fn check_requests(device: DirectFile) {
    let host = Host::format(&Arc::new(device));
    let mut random = StdRng::seed_from_u64(1);
    let mut data = vec![0; 3 << 20];
    random.fill(&mut data[..]);
    for block_size in [BlockSize::Large, BlockSize::Small] {
        let mut model = vec![0; (50 << 20) + 77];
        let file = host
            .lun
            .create(&host.pool, attributes(model.len() as u64), block_size)
            .unwrap();
        let writer = Writer::claim(host.reader(file), host.pool.clone(), TOKEN).unwrap();
        for _ in 0..200 {
            let (unit, length_max) = [(1, 9000), (512, data.len())][random.random_range(0..2)];
            let offset = random.random_range(0..model.len()) / unit * unit;
            let length =
                (random.random_range(0..length_max) / unit * unit).min(model.len() - offset);
            if random.random_ratio(1, 4) {
                writer.discard(offset as u64, length as u64).unwrap();
                model[offset..][..length].fill(0);
            } else {
                writer.write_at(&data[..length], offset as u64).unwrap();
                model[offset..][..length].copy_from_slice(&data[..length]);
            }
        }
        writer.flush().unwrap();
        let mut contents = vec![0xff; model.len()];
        host.reader(file).read_at(&mut contents, 0).unwrap();
        assert!(contents == model);
        assert_eq!(host.pool.remaining(), 0);
        host.pool.grant(host.lun.delete(file, TOKEN).unwrap());
    }
}

fn sparse_file() -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(4 * SEGMENT_BYTES).unwrap();
    file
}

#[test]
fn requests_match_a_model_on_a_file() {
    check_requests(DirectFile::new(sparse_file().into_file()).unwrap());
}

#[test]
fn requests_match_a_model_on_block_devices() {
    if std::env::var_os("BATON_TEST_ALL").is_none() {
        host_util::skip!(
            "requests_match_a_model_on_block_devices",
            "needs loop devices; run as root: cargo xtask test --all"
        );
        return;
    }
    let losetup = |arguments: &[&str]| {
        let output = Command::new("losetup").args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    for sector_bytes in ["512", "4096"] {
        let backing = sparse_file();
        let path = losetup(&[
            "--find",
            "--show",
            "--sector-size",
            sector_bytes,
            backing.path().to_str().unwrap(),
        ]);
        let file = File::options().read(true).write(true).open(&path);
        // The kernel detaches the device when it is closed.
        losetup(&["--detach", &path]);
        let device = DirectFile::new(file.unwrap()).unwrap();
        assert_eq!(device.sector_bytes().to_string(), sector_bytes);
        check_requests(device);
    }
}

#[test]
fn concurrent_writes_to_one_sector_all_arrive() {
    let host = Host::format(&Arc::new(
        DirectFile::new(sparse_file().into_file()).unwrap(),
    ));
    let (_, writer) = &host.disk(0);
    std::thread::scope(|scope| {
        for part in 0..8 {
            scope.spawn(move || {
                (0..40).for_each(|block| {
                    writer
                        .write_at(&[1; 512], block * MIB + part * 512)
                        .unwrap()
                })
            });
        }
    });
    for block in 0..40 {
        let mut sector = [0; 4096];
        writer.read_at(&mut sector, block * MIB).unwrap();
        assert!(sector == [1; 4096], "block {block}");
    }
}

#[test]
fn a_reader_never_returns_the_data_of_a_later_file() {
    let array = Array::new(1, 512);
    let host = Host::format(&array);
    let file = host.disk(1).0;
    let (lun, mut reader) = (host.lun.clone(), host.reader(file));
    let replace = move || {
        host.pool.grant(host.lun.delete(file, TOKEN).unwrap());
        host.disk(1);
    };
    array.state().before_read = Some((2 * SEGMENT_BYTES, Box::new(replace)));
    let mut byte = [0];
    assert_fails!(reader.read_at(&mut byte, 0), LunError::NotFound);
    assert_eq!(byte, [0]);
    assert_fails!(lun.delete(file, TOKEN), LunError::NotFound);
    assert_eq!(lun.scan().unwrap().files.len(), 1);
}

#[test]
fn unmapping_spares_the_files_and_tables_between_segments() {
    let array = Array::new(8195, 512);
    let host = Host::format(&array);
    let [first, kept] = [(); 2].map(|()| host.disk(1).0);
    host.lun.delete(first, TOKEN).unwrap();
    let before = array.state().sectors.len();
    host.lun.unmap([0, 2, 8191, 8192].map(Segment)).unwrap();
    assert_eq!(array.state().sectors.len(), before + 4 * 32 - 1);
    assert_eq!(byte_at(&mut host.reader(kept), 0), 1);
    assert_eq!(host.lun.reclaim([Segment(8192)]).unwrap(), [Segment(8192)]);
}

#[test]
fn a_lost_write_cache_does_not_cut_an_open_file_short() {
    let array = Array::new(2, 512);
    let host = Host::format(&array);
    let (file, writer) = host.disk(32);
    writer.write_at(&[2], 32 * MIB).unwrap();
    array.lose_power(1.0);
    writer.write_at(&[3], 33 * MIB).unwrap();
    writer.flush().unwrap();
    assert_eq!(byte_at(&mut host.reader(file), 33 * MIB), 3);
}

#[test]
fn a_former_writers_map_drops_its_unsaved_entries() {
    let host = Host::format(&Array::new(2, 512));
    let (file, first) = host.disk(33);
    first.write_at(&[2], 40 * MIB).unwrap();
    let kept = first.into_reader();
    // The next writer gives the same slot to another block.
    let second = Writer::claim(host.reader(file), host.pool.clone(), TOKEN).unwrap();
    second.write_at(&[3], 50 * MIB).unwrap();
    second.flush().unwrap();
    let third = Writer::claim(kept, host.pool.clone(), TOKEN).unwrap();
    for (block, expected) in [(32, 1), (40, 0), (50, 3)] {
        let mut byte = [0xff];
        third.read_at(&mut byte, block * MIB).unwrap();
        assert_eq!(byte, [expected]);
    }
}

#[test]
fn a_failed_refresh_does_not_empty_the_map() {
    let host = Host::format(&Array::new(1, 512));
    let (file, writer) = host.disk(1);
    // The unsaved entry forces a new load, and the deletion fails the step after it.
    writer.write_at(&[2], MIB).unwrap();
    let mut reader = writer.into_reader();
    host.lun.delete(file, TOKEN).unwrap();
    assert_fails!(reader.refresh(), LunError::NotFound);
    assert_eq!(reader.next_known_data(0), Some(0..MIB));
}

#[test]
fn a_claim_reads_only_the_end_of_a_loaded_map() {
    let reads = [2, 400].map(|segments| {
        let array = Array::new(segments + 1, 512);
        let host = Host::format(&array);
        let (file, source) = host.disk(0);
        source.grow(1 << 40).unwrap();
        (0..segments * 32).for_each(|block| source.write_at(&[0], block * MIB).unwrap());
        let reader = host.reader(file);
        source.write_at(&[5], 1 << 39).unwrap();
        source.flush().unwrap();
        array.state().reads = 0;
        let mut byte = [0];
        Writer::claim(reader, host.pool, TOKEN + 1)
            .unwrap()
            .read_at(&mut byte, 1 << 39)
            .unwrap();
        assert_eq!(byte, [5]);
        array.state().reads
    });
    assert_eq!(reads[0], reads[1]);
}

#[test]
fn attributes_are_durable_and_only_move_forward() {
    for blocks in [1, 40] {
        let array = Array::new(2, 512);
        let host = Host::format(&array);
        let (file, writer) = host.disk(blocks);
        let mut reader = host.reader(file);
        let expected = Attributes {
            name: "é".repeat(127),
            size_bytes: 64 << 40,
            token: 9,
        };
        writer.rename(expected.name.clone()).unwrap();
        writer.grow(expected.size_bytes).unwrap();
        writer.grow(1).unwrap();
        writer.rekey(9).unwrap();
        array.lose_power(1.0);
        assert_eq!(host.lun.attributes(file).unwrap(), expected);
        assert_fails!(writer.rename("é".repeat(128)), LunError::Name);
        assert_fails!(writer.grow(expected.size_bytes + 1), LunError::FileSize);
        assert_fails!(host.lun.delete(file, 8), LunError::NewerToken(9));
        assert_fails!(
            Writer::claim(host.reader(file), host.pool.clone(), 8),
            LunError::NewerToken(9)
        );

        let last = expected.size_bytes - 1;
        for offset in [last, u64::MAX] {
            assert_fails!(
                writer.write_at(&[4, 4], offset),
                LunError::OutOfRange { .. }
            );
        }
        writer.write_at(&[4], last).unwrap();
        writer.flush().unwrap();
        assert_eq!(host.lun.attributes(file).unwrap(), expected);
        assert_eq!(byte_at(&mut reader, last), 4);
        assert_eq!(
            [5, blocks * MIB, last + 1].map(|offset| reader.next_data(offset).unwrap()),
            [Some(5..blocks * MIB), Some(last + 1 - MIB..last + 1), None]
        );
    }
}

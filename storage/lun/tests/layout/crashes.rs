//! Random histories with I/O errors, dead hosts and power losses, compared with a model.
//!
//! The test uses two cells at the start of each block, so the data of another block or file cannot go unnoticed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lun_layout::{
    BlockSize, Device, FileId, LunError, Pool, Reader, SEGMENT_BYTES, Segment, Writer,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::array::Array;
use crate::{Host, MIB, TOKEN, attributes};

const SEGMENTS: u64 = 6;
const FILE_BYTES: u64 = 70 * MIB;

struct File {
    writer: Writer,
    /// On another host, which survives every fault.
    reader: Reader,
    /// The values that each cell may have after a crash. The last one is current.
    cells: BTreeMap<u64, Vec<u64>>,
}

#[derive(Clone, Copy)]
enum Request {
    Create,
    Delete(FileId),
    Flush(FileId),
    /// Discards everything from this offset on.
    Trim(FileId, u64),
    Shrink(FileId),
    /// The value zero is a discard.
    Write(FileId, u64, u64),
}

struct History {
    array: Arc<Array>,
    host: Host,
    block: (BlockSize, u64),
    files: Vec<(FileId, File)>,
    random: StdRng,
}

impl History {
    fn file(&mut self, id: FileId) -> &mut File {
        &mut self.files.iter_mut().find(|it| it.0 == id).unwrap().1
    }

    fn claim(&self, id: FileId) -> Writer {
        Writer::claim(self.host.reader(id), self.host.pool.clone(), TOKEN).unwrap()
    }

    fn add(&mut self, id: FileId) {
        let cells = (0..FILE_BYTES)
            .step_by(self.block.1 as usize)
            .flat_map(|at| [at, at + 8]);
        let cells = cells.map(|at| (at, vec![0])).collect();
        self.files.push((
            id,
            File {
                writer: self.claim(id),
                reader: self.host.reader(id),
                cells,
            },
        ));
    }

    fn step(&mut self) {
        if self.files.len() < 2 {
            return self.request(Request::Create);
        }
        let id = self.files[self.random.random_range(0..2)].0;
        match self.random.random_range(0..9) {
            0 => self.request(Request::Delete(id)),
            1 => self.request(Request::Flush(id)),
            8 => {
                // Only a file with all its blocks has a segment between its first and its last.
                for at in (0..FILE_BYTES).step_by(self.block.1 as usize) {
                    self.request(Request::Write(id, at, at + 1));
                }
                let [start, written] =
                    [4, 70].map(|end: u64| self.random.random_range(0..end) * MIB);
                self.request(Request::Trim(id, start));
                self.request(Request::Write(id, written, 1));
                self.request(Request::Shrink(id));
            }
            kind => {
                let start =
                    self.random.random_range(0..46) * MIB + self.random.random_range(0..2) * 8;
                for at in (start..start + 24 * MIB).step_by(self.block.1 as usize) {
                    let value = if kind == 2 { 0 } else { self.random.random() };
                    self.request(Request::Write(id, at, value));
                }
            }
        }
    }

    fn request(&mut self, request: Request) {
        // A simple write is one device request, so later failures strike only those that change records.
        let is_early = !matches!(request, Request::Write(..)) || self.random.random_ratio(1, 100);
        self.array.state().fails_after = Some(self.random.random_range(u32::from(!is_early)..9));
        let outcome = self.perform(request);
        self.array.state().fails_after = None;
        match outcome {
            Ok(()) if self.random.random_ratio(if is_early { 1 } else { 0 }, 4) => self.crash(None),
            Ok(()) => {}
            Err(LunError::Io(_))
                if matches!(request, Request::Create | Request::Shrink(_))
                    || self.random.random() =>
            {
                self.crash(Some(request));
            }
            Err(LunError::Io(_)) => self.perform(request).unwrap(),
            Err(error) => panic!("{error}"),
        }
    }

    fn perform(&mut self, request: Request) -> Result<(), LunError> {
        let Host { lun, pool } = &self.host;
        match request {
            Request::Create => {
                let id = lun.create(pool, attributes(FILE_BYTES), self.block.0)?;
                self.array.state().fails_after = None;
                self.array.lose_power(1.0);
                self.add(id);
            }
            Request::Delete(id) => {
                let segments = lun.delete(id, TOKEN)?;
                lun.unmap(segments.clone())?;
                pool.grant(segments);
                self.files.retain(|it| it.0 != id);
            }
            Request::Flush(id) => {
                let file = self.file(id);
                file.writer.flush()?;
                file.cells
                    .values_mut()
                    .for_each(|values| *values = values.split_off(values.len() - 1));
            }
            Request::Trim(id, start) => {
                let file = self.file(id);
                file.cells
                    .range_mut(start..)
                    .for_each(|(_, values)| values.push(0));
                file.writer.discard(start, FILE_BYTES - start)?;
            }
            Request::Shrink(id) => {
                // A failure consumes the writer. This one takes its place until the crash.
                let unused = Writer::claim(self.host.reader(id), pool.clone(), TOKEN)?;
                let writer = std::mem::replace(&mut self.file(id).writer, unused);
                let writer = self.host.shrink(writer)?;
                let file = self.file(id);
                file.writer = writer;
                for (at, values) in &file.cells {
                    assert_eq!(Some(&cell(&file.writer, *at)), values.last());
                }
            }
            Request::Write(id, at, value) => {
                let file = self.file(id);
                file.cells.get_mut(&at).unwrap().push(value);
                match value {
                    0 => file.writer.discard(at, 8)?,
                    _ => file.writer.write_at(&value.to_le_bytes(), at)?,
                }
                for at in [at, at ^ 8] {
                    assert_eq!(Some(&cell(&file.writer, at)), file.cells[&at].last());
                }
            }
        }
        Ok(())
    }

    /// Kills the host, and perhaps the array. A new host takes over.
    fn crash(&mut self, interrupted: Option<Request>) {
        for (_, file) in &mut self.files {
            // The reader learns of records that may be lost.
            let seen = file.reader.next_data(0);
            assert!(matches!(seen, Ok(_) | Err(LunError::NotFound)), "{seen:?}");
        }
        self.array
            .lose_power([0.0, 0.3, 0.7][self.random.random_range(0..3)]);
        let free = self
            .host
            .lun
            .reclaim((0..SEGMENTS as u32).map(Segment))
            .unwrap();
        self.array.lose_power(1.0);
        let scan = self.host.lun.scan().unwrap();
        assert_eq!((&scan.damage, &scan.free), (&BTreeSet::new(), &free));
        let used: u64 = scan.files.iter().map(|it| it.used_bytes.unwrap()).sum();
        assert_eq!(used / SEGMENT_BYTES + free.len() as u64, SEGMENTS);
        self.host.pool = Pool::default();
        self.host.pool.grant(free);

        let mut found: BTreeSet<FileId> = scan.files.iter().map(|it| it.id).collect();
        self.files.retain(|(id, _)| {
            let exists = found.remove(id);
            assert!(
                exists || matches!(interrupted, Some(Request::Delete(deleted)) if deleted == *id)
            );
            exists
        });
        for id in found {
            assert!(matches!(interrupted, Some(Request::Create)));
            self.add(id);
            assert_eq!(self.file(id).reader.next_data(0).unwrap(), None);
        }
        for (id, file) in &mut self.files {
            let reader = std::mem::replace(&mut file.reader, self.host.reader(*id));
            file.writer = Writer::claim(reader, self.host.pool.clone(), TOKEN).unwrap();
            for (at, values) in &mut file.cells {
                let value = cell(&file.writer, *at);
                assert!(
                    values.contains(&value),
                    "{value} at {at} is none of {values:?}"
                );
                *values = vec![value];
            }
        }
    }
}

fn cell(writer: &Writer, offset: u64) -> u64 {
    let mut bytes = [0xff; 8];
    writer.read_at(&mut bytes, offset).unwrap();
    u64::from_le_bytes(bytes)
}

fn check(seed: u64, block: (BlockSize, u64)) {
    println!("seed {seed}");
    let array = Array::new(SEGMENTS, [512, 4096][seed as usize % 2]);
    array.state().random = StdRng::seed_from_u64(!seed);
    let host = Host::format(&array);
    // A former user of the device left data in every cell.
    for at in (2 * SEGMENT_BYTES..array.size_bytes().unwrap()).step_by(block.1 as usize) {
        array.state().sectors.insert(at, [0xee; 512]);
    }
    let mut history = History {
        array,
        host,
        block,
        files: Vec::new(),
        random: StdRng::seed_from_u64(seed),
    };
    (0..60).for_each(|_| history.step());
    history.crash(None);
}

#[test]
fn disks_keep_flushed_writes_and_show_no_foreign_data() {
    (0..60).for_each(|seed| check(seed, (BlockSize::Large, MIB)));
}

#[test]
fn entries_in_several_sectors_survive_torn_writes() {
    (0..2).for_each(|seed| check(seed, (BlockSize::Small, 64 << 10)));
}

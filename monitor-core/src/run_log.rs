//! Records when a guest executed, so that tests can detect a second running copy or a late freeze.
//!
//! If [`VARIABLE`] is set, the monitor keeps a file next to its control socket. The driver maps it ([`Words`]), so a guest entry or
//! exit costs one clock read and a few stores, and the data survives the monitor's death.
//!
//! ```text
//!  header   magic · version · VM · vCPUs
//!  vCPU 0   interval count · a ring of intervals: began · entered · left · deadline · flags
//!  vCPU 1   …
//! ```
//!
//! An *interval* is execution without a gap longer than [`MERGED`]. Merging hides nothing: a copy that executed between two entries
//! of another monitor still overlapped with it. Times are CLOCK_MONOTONIC, which all test nodes on one host share. Only the
//! deadline is CLOCK_BOOTTIME, as the monitor reads it.

use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_model::ids::VmId;

/// Enables the run log if set to any value.
pub const VARIABLE: &str = "BATON_RUN_LOG";

/// The extension of a monitor's file; the rest of the name is its control socket's.
pub const EXTENSION: &str = "runs";

/// The longest gap within an interval.
pub const MERGED: Duration = Duration::from_millis(10);

/// The intervals kept per vCPU. With gaps over [`MERGED`], they cover at least 160 s.
pub const SPELLS: u64 = 16_384;

const MAGIC: u64 = u64::from_le_bytes(*b"batonrun");
const VERSION: u64 = 1;
const HEADER_WORDS: u64 = 4;
/// One count, and the ring.
const VCPU_WORDS: u64 = 1 + SPELLS * SPELL_WORDS;

/// The word offsets of an interval, in reading order: a reader that sees an exit time also sees the deadline from that
/// moment, or a later one.
const BEGAN: u64 = 0;
const ENTERED: u64 = 1;
const LEFT: u64 = 2;
const DEADLINE: u64 = 3;
const FLAGS: u64 = 4;
const SPELL_WORDS: u64 = 5;

/// A signal caused the last exit. SIGSTOP ends execution at once, but that exit is recorded only after SIGCONT.
const INTERRUPTED: u64 = 1;
/// The vCPU did not enter the guest because its deadline had passed.
const AT_DEADLINE: u64 = 2;

/// The file as an array of words, with atomic and ordered stores.
pub trait Words: std::fmt::Debug + Send + Sync {
    /// Stores a word with release ordering. Ignores an index beyond the end.
    fn set(&self, word: u64, value: u64);
}

/// Maps a file of the given size in bytes.
pub type Map = fn(File, u64) -> io::Result<Box<dyn Words>>;

/// The file of one monitor.
#[derive(Debug)]
pub struct RunLog {
    words: Box<dyn Words>,
}

/// The part of the log that one vCPU thread writes.
#[derive(Debug)]
pub struct VcpuRunLog {
    log: Arc<RunLog>,
    /// The index of this vCPU's first word.
    base: u64,
    begun: Cell<u64>,
    left_ns: Cell<u64>,
    flags: Cell<u64>,
    anew: Cell<bool>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write the run log {}: {source}", path.display())]
pub struct RunLogError {
    path: PathBuf,
    source: io::Error,
}

impl RunLog {
    /// Creates the file next to the socket `control`, if [`VARIABLE`] is set.
    pub fn asked(
        control: &Path,
        vm: VmId,
        vcpus: u32,
        map: Map,
    ) -> Result<Option<Arc<RunLog>>, RunLogError> {
        if std::env::var_os(VARIABLE).is_none() {
            return Ok(None);
        }
        let path = control.with_extension(EXTENSION);
        match RunLog::create(&path, vm, vcpus, map) {
            Ok(log) => Ok(Some(log)),
            Err(source) => Err(RunLogError { path, source }),
        }
    }

    /// Creates or truncates the file at `path`.
    pub fn create(path: &Path, vm: VmId, vcpus: u32, map: Map) -> io::Result<Arc<RunLog>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true);
        let file = options.mode(0o600).open(path)?;
        let bytes = (HEADER_WORDS + u64::from(vcpus) * VCPU_WORDS) * 8;
        file.set_len(bytes)?;
        let log = RunLog {
            words: map(file, bytes)?,
        };
        for (word, value) in [VERSION, vm.0, u64::from(vcpus)].into_iter().enumerate() {
            log.words.set(1 + word as u64, value);
        }
        log.words.set(0, MAGIC);
        Ok(Arc::new(log))
    }

    pub fn of_vcpu(self: &Arc<Self>, index: u32) -> VcpuRunLog {
        VcpuRunLog {
            log: self.clone(),
            base: base(index),
            begun: Cell::new(0),
            left_ns: Cell::new(0),
            flags: Cell::new(0),
            anew: Cell::new(true),
        }
    }
}

fn base(vcpu: u32) -> u64 {
    HEADER_WORDS + u64::from(vcpu) * VCPU_WORDS
}

impl VcpuRunLog {
    fn set(&self, word: u64, value: u64) {
        let spell = self.begun.get().wrapping_sub(1) % SPELLS;
        self.log
            .words
            .set(self.base + 1 + spell * SPELL_WORDS + word, value);
    }

    /// Makes the next entry start a new interval, however short the gap.
    pub fn begin_anew(&self) {
        self.anew.set(true);
    }

    /// Records a guest entry.
    pub fn enter(&self, now_ns: u64, deadline_ns: u64) {
        let gap_ns = now_ns.saturating_sub(self.left_ns.get());
        if self.anew.replace(false) || u128::from(gap_ns) > MERGED.as_nanos() {
            self.begun.set(self.begun.get() + 1);
            self.set(LEFT, 0);
            self.set(FLAGS, 0);
            self.set(BEGAN, now_ns);
            self.set(DEADLINE, deadline_ns);
            self.set(ENTERED, now_ns);
            self.log.words.set(self.base, self.begun.get());
        } else {
            self.set(DEADLINE, deadline_ns);
            self.set(ENTERED, now_ns);
        }
    }

    /// Records a guest exit. `interrupted` means that a signal caused it.
    pub fn leave(&self, now_ns: u64, deadline_ns: u64, interrupted: bool) {
        self.flags.set(if interrupted { INTERRUPTED } else { 0 });
        self.set(DEADLINE, deadline_ns);
        self.set(FLAGS, self.flags.get());
        self.set(LEFT, now_ns);
        self.left_ns.set(now_ns);
    }

    /// Records that the deadline prevented a guest entry.
    pub fn stand(&self, deadline_ns: u64) {
        if self.begun.get() > 0 && !self.anew.replace(true) {
            self.set(DEADLINE, deadline_ns);
            self.set(FLAGS, self.flags.get() | AT_DEADLINE);
        }
    }
}

/// A period of execution without a gap longer than [`MERGED`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunInterval {
    /// The interval's number on its vCPU, from 0.
    pub number: u64,
    pub began_ns: u64,
    /// The time of the last guest entry.
    pub entered_ns: u64,
    /// The time of the last guest exit. It precedes `entered_ns` while the guest executes.
    pub left_ns: u64,
    /// The deadline at the last entry or exit (CLOCK_BOOTTIME); `u64::MAX` if the VM needs no lease.
    pub deadline_ns: u64,
    /// Whether a signal caused the last exit.
    pub interrupted: bool,
    /// Whether it ended because the deadline had passed.
    pub at_deadline: bool,
}

impl RunInterval {
    /// Whether the guest was being executed when the file was read, or the monitor killed.
    pub fn is_inside(&self) -> bool {
        self.entered_ns > self.left_ns
    }
}

/// The contents of a run log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Runs {
    pub vm: u64,
    /// The retained intervals of each vCPU, oldest first.
    pub vcpus: Vec<Vec<RunInterval>>,
}

/// Reads a file, which its monitor may be writing.
pub fn read(path: &Path) -> io::Result<Runs> {
    let file = File::open(path)?;
    let header = words(&file, 0, HEADER_WORDS)?;
    let [magic, version, vm, vcpus] = header[..] else {
        return Err(io::ErrorKind::UnexpectedEof.into());
    };
    if (magic, version) != (MAGIC, VERSION) {
        let why = format!("{} is not a run log", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    let vcpus = (0..vcpus as u32).map(|vcpu| spells(&file, vcpu));
    Ok(Runs {
        vm,
        vcpus: vcpus.collect::<io::Result<_>>()?,
    })
}

fn spells(file: &File, vcpu: u32) -> io::Result<Vec<RunInterval>> {
    let base = base(vcpu);
    let count = |file| Ok::<u64, io::Error>(words(file, base, 1)?[0]);
    let begun = count(file)?;
    let ring = words(file, base + 1, begun.min(SPELLS) * SPELL_WORDS)?;
    // Intervals that began during the read have overwritten the oldest ones.
    let first = (count(file)? + 1).saturating_sub(SPELLS).min(begun);
    let spell = |number: u64| {
        let at = (number % SPELLS * SPELL_WORDS) as usize;
        let word = |word: u64| ring[at + word as usize];
        RunInterval {
            number,
            began_ns: word(BEGAN),
            entered_ns: word(ENTERED),
            left_ns: word(LEFT),
            deadline_ns: word(DEADLINE),
            interrupted: word(FLAGS) & INTERRUPTED != 0,
            at_deadline: word(FLAGS) & AT_DEADLINE != 0,
        }
    };
    let first = if begun > SPELLS { first } else { 0 };
    Ok((first..begun).map(spell).collect())
}

fn words(file: &File, first: u64, count: u64) -> io::Result<Vec<u64>> {
    let mut bytes = vec![0; count as usize * 8];
    file.read_exact_at(&mut bytes, first * 8)?;
    Ok(bytes
        .as_chunks()
        .0
        .iter()
        .map(|bytes| u64::from_le_bytes(*bytes))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    impl Words for File {
        fn set(&self, word: u64, value: u64) {
            self.write_all_at(&value.to_le_bytes(), word * 8).unwrap();
        }
    }

    fn written(file: File, _: u64) -> io::Result<Box<dyn Words>> {
        Ok(Box::new(file))
    }

    #[test]
    fn short_gaps_are_merged() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ctl.runs");
        let log = RunLog::create(&path, VmId(7), 2, written).unwrap();
        let vcpu = log.of_vcpu(1);
        vcpu.enter(100 * MS, 900);
        let inside = read(&path).unwrap().vcpus[1][0];
        assert!(inside.is_inside());
        vcpu.leave(101 * MS, 900, false);
        vcpu.enter(105 * MS, 900);
        vcpu.leave(106 * MS, 950, true);
        vcpu.enter(117 * MS, 950);
        vcpu.leave(118 * MS, 950, true);
        vcpu.stand(950);
        vcpu.stand(970);
        vcpu.enter(119 * MS, 990);
        let runs = read(&path).unwrap();
        assert_eq!((runs.vm, runs.vcpus.len()), (7, 2));
        assert!(runs.vcpus[0].is_empty());
        let spell = |number, began: u64, entered: u64, left: u64| RunInterval {
            number,
            began_ns: began * MS,
            entered_ns: entered * MS,
            left_ns: left * MS,
            deadline_ns: if left == 0 { 990 } else { 950 },
            interrupted: number < 2,
            at_deadline: number == 1,
        };
        assert_eq!(
            runs.vcpus[1],
            [
                spell(0, 100, 105, 106),
                spell(1, 117, 117, 118),
                spell(2, 119, 119, 0)
            ]
        );
    }

    #[test]
    fn full_ring_keeps_the_newest() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ctl.runs");
        let log = RunLog::create(&path, VmId(7), 1, written).unwrap();
        let vcpu = log.of_vcpu(0);
        for number in 0..SPELLS + 5 {
            vcpu.enter((1 + number) * 20 * MS, 0);
            vcpu.leave((1 + number) * 20 * MS + 1, 0, false);
        }
        let runs = read(&path).unwrap();
        let spells = &runs.vcpus[0];
        assert_eq!(spells.last().unwrap().number, SPELLS + 4);
        assert_eq!(spells[0].number, 6);
        assert!(
            spells
                .iter()
                .all(|spell| spell.began_ns == (1 + spell.number) * 20 * MS)
        );
    }

    #[test]
    fn another_file_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ctl.runs");
        std::fs::write(&path, [0; 64]).unwrap();
        assert!(read(&path).is_err());
    }
}

//! Cuts the power under the real store: sled and the journal on ext4, on a loop device.
//!
//! A child process verifies the store, and appends entries that are large enough for sled's blob files. ext4's
//! shutdown request then discards everything that has not reached the device. The simulated
//! [crash tests](crate::crash) reach every step, but replace sled with a model.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::{Change, JournaledDisk, LogDisk, OsFiles, Sizes, SledTable};

const NAME: &str = "disk::power_failures::acknowledged_entries_survive_repeated_power_failures";
/// The child's store, and the number of entries that were acknowledged before it started.
const CHILD_DIR: &str = "BATON_TEST_POWER_DIR";
const CHILD_COUNT: &str = "BATON_TEST_POWER_COUNT";
/// Holds about 130 entries.
const JOURNAL_BYTES: u64 = 4 << 20;
/// The entries that a purge keeps, which span several checkpoints.
const KEPT: u64 = 400;
/// Sends `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH` when its input ends. This crate forbids `unsafe`.
const POWER_SWITCH: &str = "import fcntl, os, struct, sys
disk = os.open(sys.argv[1], os.O_RDONLY)
print(flush=True)
sys.stdin.read()
fcntl.ioctl(disk, 0x8004587D, struct.pack('I', 2))";

#[test]
fn acknowledged_entries_survive_repeated_power_failures() {
    if let (Ok(dir), Ok(count)) = (std::env::var(CHILD_DIR), std::env::var(CHILD_COUNT)) {
        verify_and_append(Path::new(&dir), count.parse().unwrap());
    }
    let Some(disk) = LoopDisk::create() else {
        return host_util::skip!(NAME, "needs root, loop devices, mkfs.ext4 and Python");
    };
    let mut count = 0;
    for round in 0..host_util::testing::by_tier(24, 200) {
        // A short run fails right after the checkpoint of its start, and a long one after those of a full journal.
        let entries = [40, 1, 1 + round * 37 % 300][round % 3];
        // Every fourth run ends with a kill instead, so that the next one starts on files that are not durable.
        count = run_child(&disk, count, entries, round % 4 != 0);
    }
    run_child(&disk, count, 1, false);
}

/// Runs a child until it has appended `entries`, and returns the number of acknowledged entries.
fn run_child(disk: &LoopDisk, count: u64, entries: usize, cuts_power: bool) -> u64 {
    let mut switch = cuts_power.then(|| {
        let mut python = Command::new("python3");
        python.args(["-c", POWER_SWITCH]).arg(&disk.mount_point);
        let python = python.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut python = python.spawn().unwrap();
        let mut ready = BufReader::new(python.stdout.take().unwrap());
        ready.read_line(&mut String::new()).unwrap();
        python
    });
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", NAME, "--nocapture"])
        .env(CHILD_DIR, disk.mount_point.join("raft"))
        .env(CHILD_COUNT, count.to_string())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let counts: Vec<u64> = (lines.by_ref().map_while(Result::ok))
        .filter_map(|line| line.strip_prefix("acknowledged ")?.parse().ok())
        .take(entries)
        .collect();
    let switched = switch.as_mut().map(|switch| switch.wait().unwrap());
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(counts.len(), entries, "the store failed after {count}");
    if let Some(status) = switched {
        assert!(status.success(), "cannot shut down the file system");
        assert!(disk.unmount() && disk.mount(), "cannot mount it again");
    }
    counts[entries - 1]
}

fn verify_and_append(dir: &Path, acknowledged: u64) -> ! {
    let sizes = Sizes {
        journal_bytes: JOURNAL_BYTES,
        ..Sizes::default()
    };
    let mut disk = JournaledDisk::open_with(OsFiles, dir, true, sizes, SledTable::open).unwrap();
    let entries = disk.load().unwrap().entries;
    let mut count = entries.last().map_or(0, |(index, _)| index + 1);
    assert!(count >= acknowledged, "{count} of {acknowledged} are left");
    let kept = entries.iter().rev().map(Some).chain([None]);
    for (entry, index) in kept.zip((count.saturating_sub(KEPT)..count).rev()) {
        assert!(entry == Some(&(index, value(index))), "{index} is lost");
    }
    // An error is the power failure, after which the parent kills this process.
    while append(&mut disk, count).is_ok() {
        count += 1;
        writeln!(std::io::stdout(), "\nacknowledged {count}").unwrap();
    }
    std::process::exit(1)
}

fn append(disk: &mut impl LogDisk, index: u64) -> std::io::Result<()> {
    let value = value(index);
    let mut changes = vec![Change::Put { index, value }];
    if index > KEPT && index.is_multiple_of(50) {
        changes.push(Change::RemoveThrough(index - KEPT));
    }
    disk.write(changes)?;
    disk.sync()?;
    disk.settle().map(drop)
}

/// Between 1 and 60 KiB.
fn value(index: u64) -> Vec<u8> {
    let kib = 1 + index as usize * 23 % 60;
    index.to_le_bytes().repeat(kib * 128)
}

/// An ext4 file system in a temporary file.
struct LoopDisk {
    image: PathBuf,
    mount_point: PathBuf,
    _dir: tempfile::TempDir,
}

impl LoopDisk {
    fn create() -> Option<LoopDisk> {
        let dir = tempfile::tempdir().unwrap();
        let (image, mount_point) = (dir.path().join("image"), dir.path().join("mounted"));
        std::fs::create_dir(&mount_point).unwrap();
        let file = std::fs::File::create(&image).unwrap();
        file.set_len(1 << 30).unwrap();
        let disk = LoopDisk {
            image,
            mount_point,
            _dir: dir,
        };
        let is_ready = nix::unistd::geteuid().is_root()
            && succeeds(Command::new("python3").args(["-c", ""]))
            && succeeds(Command::new("mkfs.ext4").arg("-q").arg(&disk.image))
            && disk.mount();
        is_ready.then_some(disk)
    }

    fn mount(&self) -> bool {
        let paths = [&self.image, &self.mount_point];
        succeeds(Command::new("mount").args(["-o", "loop"]).args(paths))
    }

    fn unmount(&self) -> bool {
        succeeds(Command::new("umount").arg("-q").arg(&self.mount_point))
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        self.unmount();
    }
}

fn succeeds(command: &mut Command) -> bool {
    command.status().is_ok_and(|status| status.success())
}

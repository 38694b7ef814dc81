//! The cluster's expected contents: VMs, snapshots, images and backups, with all their bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::rc::Rc;

use super::guest;

/// The expected state.
#[derive(Default)]
pub struct Model {
    pub vms: BTreeMap<String, Vm>,
    pub images: BTreeMap<String, Vec<u8>>,
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// The files of the cluster's own backups, oldest first.
    pub saved_states: Vec<String>,
}

#[derive(Clone)]
pub struct Vm {
    pub contents: Contents,
    /// The volume of each disk.
    pub volumes: Vec<&'static str>,
    pub running: bool,
    /// Without change trackers, oldest first.
    pub snapshots: Vec<(String, Contents)>,
    /// Changes that are accepted, and reach the disks at the next start or export.
    pub pending: BTreeSet<Pending>,
    pub devices: Devices,
}

/// A VM's devices other than disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Devices {
    pub has_cdrom: bool,
    pub nics: usize,
}

/// A change that waits for a stopped VM's next start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pending {
    NewDisk,
    Resize,
    Revert,
    /// The cluster was restored, and the VM has not run since.
    Recovery,
}

/// A backup destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Directory(&'static str),
    Volume(&'static str),
}

/// A backup that was reported as successful.
#[derive(Clone)]
pub struct Backup {
    pub name: String,
    /// The VM's name at that time.
    pub vm: String,
    /// Retention counts the backups of VMs that had the same name separately.
    pub uuid: String,
    pub target: Target,
    /// The qcow2 file of each disk.
    pub files: Vec<String>,
    pub is_full: bool,
    /// Whether the cluster's clocks were ahead.
    pub is_postdated: bool,
    pub contents: Contents,
    pub volumes: Vec<&'static str>,
    pub devices: Devices,
}

/// All disks of a VM at one moment.
#[derive(Clone)]
pub struct Contents {
    /// The bytes of each disk. The guest's area of disk 0 is ignored.
    pub disks: Vec<Rc<Vec<u8>>>,
    /// The possible number of guest writes. A comparison narrows this to one number.
    pub guest_writes: RangeInclusive<u64>,
}

/// Data differs from the model.
#[derive(Debug)]
pub struct Mismatch(pub String);

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "wrong data: {}", self.0)
    }
}

impl std::error::Error for Mismatch {}

impl Vm {
    /// A stopped VM without snapshots.
    pub fn new(contents: Contents, volumes: Vec<&'static str>) -> Vm {
        Vm {
            contents,
            volumes,
            running: false,
            snapshots: Vec::new(),
            pending: BTreeSet::new(),
            devices: Devices::default(),
        }
    }

    /// Records a start, after which the guest may write at any time.
    pub fn started(&mut self) {
        self.running = true;
        self.pending.clear();
        self.contents.guest_writes = *self.contents.guest_writes.start()..=u64::MAX;
    }
}

impl Contents {
    /// One disk with a guest that has never run.
    pub fn new(size_bytes: usize) -> Contents {
        Contents {
            disks: vec![Rc::new(vec![0; size_bytes])],
            guest_writes: 0..=0,
        }
    }

    /// The bytes of a disk, for changing them.
    pub fn disk_mut(&mut self, disk: usize) -> &mut Vec<u8> {
        Rc::make_mut(&mut self.disks[disk])
    }

    /// Compares every byte. From then on, every copy of this moment must have the same guest writes.
    pub fn compare(&mut self, actual: &[Vec<u8>]) -> Result<(), Mismatch> {
        if actual.len() != self.disks.len() {
            let (found, expected) = (actual.len(), self.disks.len());
            return Err(Mismatch(format!("{found} disks instead of {expected}")));
        }
        let writes = guest::writes_in(&actual[0]);
        if !self.guest_writes.contains(&writes) {
            let expected = &self.guest_writes;
            return Err(Mismatch(format!(
                "{writes} guest writes instead of {expected:?}"
            )));
        }
        let first = [&guest::area(writes), &self.disks[0][guest::AREA_BYTES..]].concat();
        let others = self.disks[1..].iter().map(|disk| disk.as_slice());
        for (disk, expected) in std::iter::once(&first[..]).chain(others).enumerate() {
            compare_bytes(&format!("disk {disk}"), &actual[disk], expected)?;
        }
        self.guest_writes = writes..=writes;
        Ok(())
    }
}

/// Compares two disks, and describes where they differ.
pub fn compare_bytes(subject: &str, actual: &[u8], expected: &[u8]) -> Result<(), Mismatch> {
    if actual == expected {
        return Ok(());
    }
    let mut wrong = (0..actual.len().min(expected.len())).filter(|&at| actual[at] != expected[at]);
    Err(Mismatch(match wrong.next() {
        Some(at) => format!(
            "{subject} has {:#04x} instead of {:#04x} at offset {at}, and {} more wrong bytes",
            actual[at],
            expected[at],
            wrong.count()
        ),
        None => format!(
            "{subject} has {} bytes instead of {}",
            actual.len(),
            expected.len()
        ),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 1 << 20;

    fn disk_after(writes: u64) -> Vec<u8> {
        let mut disk = guest::area(writes);
        disk.resize(SIZE, 0);
        disk
    }

    fn running() -> Contents {
        Contents {
            guest_writes: 10..=u64::MAX,
            ..Contents::new(SIZE)
        }
    }

    #[test]
    fn any_single_moment_of_a_running_guest_matches() {
        for writes in [10, 11, 1_791, 1_792, 1_793, 5_000] {
            let mut contents = running();
            contents.compare(&[disk_after(writes)]).unwrap();
            assert_eq!(contents.guest_writes, writes..=writes);
        }
    }

    #[test]
    fn a_copy_that_mixes_two_moments_does_not_match() {
        let mut mixed = disk_after(100);
        let block = 128 << 10..192 << 10;
        mixed[block.clone()].copy_from_slice(&disk_after(120)[block]);
        assert!(running().compare(&[mixed]).is_err());
    }

    #[test]
    fn an_old_short_or_changed_disk_does_not_match() {
        let mut changed = disk_after(10);
        changed[SIZE - 1] = 1;
        let short = disk_after(10)[..SIZE - 512].to_vec();
        for disk in [disk_after(9), short, changed] {
            assert!(running().compare(&[disk]).is_err());
        }
    }
}

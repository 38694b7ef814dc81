//! The states of the replicated VM: its hardware, and all bytes of its disks.
//!
//! Every disk begins with the [guest](crate::lifecycle::guest), so that any of them can become the first. The guest boots
//! from the first disk, and writes to the one in the lowest slot.

use std::rc::Rc;

use serde_json::Value;

use crate::lifecycle::client::{items, text};
use crate::lifecycle::guest::{self, AREA_BYTES};
use crate::lifecycle::model::{Mismatch, compare_bytes};

pub const BOOT_SECTOR_BYTES: usize = 512;
/// The unit of the disks' sizes.
pub const PAGE_BYTES: usize = 4096;
/// The contents of a page that the test has damaged.
pub const DAMAGE: [u8; PAGE_BYTES] = [0xdb; PAGE_BYTES];

/// The parts of the definition that the test changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hardware {
    pub memory_mib: u64,
    pub notes: String,
    pub disks: Vec<Device>,
}

/// A disk as the guest sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    pub size_bytes: usize,
    pub slot: u64,
    /// Empty for the default.
    pub serial: String,
}

/// The VM at one moment, or during one run of its guest.
#[derive(Clone, Default)]
pub struct State {
    pub hardware: Hardware,
    pub disks: Vec<Rc<Vec<u8>>>,
    /// Set while the guest runs: the number of writes that it is known to have made.
    pub guest_writes_min: Option<u64>,
}

impl Hardware {
    /// Reads the output of `vm show`.
    pub fn of(view: &Value) -> Hardware {
        let (spec, number) = (&view["spec"], |it: &Value| it.as_u64().unwrap_or(0));
        let disks = items(spec, "disks").iter().zip(items(view, "disks"));
        let disks = disks.map(|(disk, file)| Device {
            size_bytes: number(&file["size_bytes"]) as usize,
            slot: number(&disk["slot"]),
            serial: text(disk, "serial").into(),
        });
        Hardware {
            memory_mib: number(&spec["memory_mib"]),
            notes: text(spec, "notes").into(),
            disks: disks.collect(),
        }
    }

    /// The number of the disk to which the guest writes.
    pub fn journal_disk(&self) -> usize {
        let disks = self.disks.iter().enumerate();
        disks.min_by_key(|(_, it)| it.slot).map_or(0, |it| it.0)
    }
}

impl State {
    pub fn is_running(&self) -> bool {
        self.guest_writes_min.is_some()
    }

    /// Whether the first disk has its boot sector yet.
    pub fn boots(&self) -> bool {
        self.disks[0][..BOOT_SECTOR_BYTES] != [0; BOOT_SECTOR_BYTES]
    }

    /// The state after a start.
    pub fn started(&self) -> State {
        let writes = guest::writes_in(&self.disks[self.hardware.journal_disk()]);
        State {
            guest_writes_min: self.guest_writes_min.or(Some(writes)),
            ..self.clone()
        }
    }

    /// The bytes of a disk, for changing them.
    pub fn disk_mut(&mut self, disk: usize) -> &mut Vec<u8> {
        Rc::make_mut(&mut self.disks[disk])
    }

    /// Appends a blank disk, in the lowest free slot.
    pub fn add_disk(&mut self, size_bytes: usize, serial: String) {
        let (disks, mut slot) = (&mut self.hardware.disks, 0);
        while disks.iter().any(|it| it.slot == slot) {
            slot += 1;
        }
        disks.push(Device {
            size_bytes,
            slot,
            serial,
        });
        self.disks.push(Rc::new(vec![0; size_bytes]));
    }

    pub fn remove_disk(&mut self, disk: usize) {
        self.hardware.disks.remove(disk);
        self.disks.remove(disk);
    }

    /// The moment of this state that is closest to `found`. Only the guest's progress, and damage, can differ.
    fn closest_to(&self, found: &[Vec<u8>], may_be_damaged: bool) -> State {
        let (mut moment, journal) = (self.clone(), self.hardware.journal_disk());
        if let Some(writes_min) = moment.guest_writes_min.take() {
            let writes = found.get(journal).map_or(0, |it| guest::writes_in(it));
            let area = guest::area(writes.max(writes_min));
            moment.disk_mut(journal)[BOOT_SECTOR_BYTES..AREA_BYTES]
                .copy_from_slice(&area[BOOT_SECTOR_BYTES..]);
        }
        if may_be_damaged {
            for (disk, found) in moment.disks.iter_mut().zip(found) {
                let pages = Rc::make_mut(disk).chunks_mut(PAGE_BYTES);
                for (page, found) in pages.zip(found.chunks(PAGE_BYTES)) {
                    if found == DAMAGE {
                        page.copy_from_slice(found);
                    }
                }
            }
        }
        moment
    }

    /// Compares whole disks, and returns the moment that they show.
    pub fn compare(&self, found: &[Vec<u8>], may_be_damaged: bool) -> Result<State, Mismatch> {
        let (count, expected) = (found.len(), self.disks.len());
        if count != expected {
            return Err(Mismatch(format!("{count} disks instead of {expected}")));
        }
        let moment = self.closest_to(found, may_be_damaged);
        for (number, (found, expected)) in found.iter().zip(&moment.disks).enumerate() {
            compare_bytes(&format!("disk {number}"), found, expected)?;
        }
        Ok(moment)
    }

    /// Extends the disks of a point, which are read without the zeroes at their ends, to this state's sizes.
    pub fn padded(&self, point: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let mut disks = point.to_vec();
        for (disk, own) in disks.iter_mut().zip(&self.disks) {
            disk.extend_from_slice(&vec![0; own.len().saturating_sub(disk.len())]);
        }
        disks
    }

    /// The moment that a point shows, if it is one of this state. This is faster than describing a difference.
    pub fn moment_of(&self, point: &[Vec<u8>], may_be_damaged: bool) -> Option<State> {
        let found = self.padded(point);
        let moment = self.closest_to(&found, may_be_damaged);
        let is_equal = found.iter().eq(moment.disks.iter().map(|it| &**it));
        is_equal.then_some(moment)
    }
}

/// Returns the states that a point can stand for. There are several if only the hardware has changed.
///
/// A pass sends the settings that the VM has when the pass reaches the other site, which may be after its snapshot.
pub fn states_of(point: &[Vec<u8>], history: &[State], may_be_damaged: bool) -> Vec<State> {
    let mut states: Vec<State> = Vec::new();
    for (at, state) in history.iter().enumerate() {
        let Some(moment) = state.moment_of(point, may_be_damaged) else {
            continue;
        };
        for State { hardware, .. } in &history[at..] {
            let is_new = states.iter().all(|it| it.hardware != *hardware);
            if is_new && hardware.disks == state.hardware.disks {
                states.push(State {
                    hardware: hardware.clone(),
                    ..moment.clone()
                });
            }
        }
    }
    states
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = AREA_BYTES + 4 * PAGE_BYTES;

    /// Two bootable disks. The first has been replaced, so the guest writes to the second.
    fn replaced() -> State {
        let mut state = State::default();
        (0..2).for_each(|_| state.add_disk(SIZE, String::new()));
        state.remove_disk(0);
        state.add_disk(SIZE, String::new());
        for disk in 0..2 {
            state.disk_mut(disk)[..AREA_BYTES].copy_from_slice(&guest::area(10));
        }
        state
    }

    #[test]
    fn only_a_running_guest_advances_and_only_in_the_lowest_slot() {
        let (stopped, running) = (replaced(), replaced().started());
        for (state, writes, is_match) in [
            (&stopped, [10, 10], true),
            (&stopped, [10, 12], false),
            (&running, [10, 12], true),
            (&running, [12, 10], false),
            (&running, [10, 8], false),
        ] {
            let moment = state.moment_of(&writes.map(guest::area), false);
            assert_eq!(moment.is_some(), is_match, "{writes:?}");
        }
    }

    #[test]
    fn a_kept_larger_or_damaged_disk_does_not_match() {
        let state = replaced();
        let exact = state.padded(&[10, 10].map(guest::area));
        let (mut kept, mut larger, mut damaged) = (exact.clone(), exact.clone(), exact.clone());
        kept.push(vec![0; SIZE]);
        larger[1].resize(2 * SIZE, 0);
        damaged[0][AREA_BYTES..][..PAGE_BYTES].copy_from_slice(&DAMAGE);
        assert!(state.compare(&exact, false).is_ok());
        assert!(state.compare(&damaged, true).is_ok());
        for wrong in [kept, larger, damaged] {
            assert!(state.compare(&wrong, false).is_err());
            assert!(state.moment_of(&wrong, false).is_none());
        }
    }
}

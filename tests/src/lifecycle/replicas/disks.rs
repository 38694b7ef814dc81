//! Actions that change the primary's list of disks, or their sizes.

use rand::{Rng, RngExt};

use super::model::{BOOT_SECTOR_BYTES, PAGE_BYTES, State};
use super::{Run, VM};
use crate::lifecycle::client::text;
use crate::lifecycle::guest::{self, AREA_BYTES};

const DISKS_MAX: usize = 4;
/// The sizes of new disks. Most end in the middle of a block.
const DISK_BYTES_MIN: usize = AREA_BYTES + 16 * PAGE_BYTES;
const DISK_BYTES_MAX: usize = 1 << 20;

impl Run {
    /// Creates the VM with two disks.
    pub fn create_vm(&mut self) -> anyhow::Result<()> {
        let mut state = State::default();
        state.hardware.memory_mib = 32;
        let disks = [(); 2].map(|()| self.new_disk(&mut state, DISK_BYTES_MAX));
        // The guest ignores the power button.
        self.client().run(&format!(
            "vm create {VM} --firmware bios --memory 32MiB --shutdown-timeout 1s --no-start --disk {}",
            disks.join(" --disk ")
        ))?;
        self.history.push(state);
        (0..disks.len()).try_for_each(|disk| self.install(disk))
    }

    /// Adds a disk of up to this size to `state`, and returns its description for `clusterctl`.
    fn new_disk(&mut self, state: &mut State, size_bytes_max: usize) -> String {
        let pages = DISK_BYTES_MIN / PAGE_BYTES..=size_bytes_max / PAGE_BYTES;
        let size_bytes = self.random.random_range(pages) * PAGE_BYTES;
        let disk = format!("{}:{}KiB", self.any_volume(), size_bytes >> 10);
        if self.one_in(2) {
            state.add_disk(size_bytes, String::new());
            return disk;
        }
        let serial = format!("S{}", self.random.next_u32());
        state.add_disk(size_bytes, serial.clone());
        format!("{disk},serial={serial}")
    }

    /// Makes a blank disk bootable, and gives it data of its own in its last page.
    fn install(&mut self, disk: usize) -> anyhow::Result<()> {
        self.write_data(disk, 0, &guest::area(0)[..BOOT_SECTOR_BYTES])?;
        let offset = self.present().disks[disk].len() - PAGE_BYTES;
        self.write_random(disk, offset, PAGE_BYTES)
    }

    /// Deletes the points that the primary has from its time as the replica, because they keep its disks in place.
    pub fn delete_own_points(&mut self) -> anyhow::Result<()> {
        let site = &mut self.sites[self.primary];
        site.delete_points(|_| true)?;
        site.wait_for_merges()
    }

    /// Removes a disk, adds one of up to `added_bytes_max`, or does both at once. A pass may be running.
    fn change_disks(
        &mut self,
        removed: Option<usize>,
        added_bytes_max: Option<usize>,
    ) -> anyhow::Result<()> {
        self.stop()?;
        let (mut state, mut line) = (self.present().clone(), format!("vm set {VM}"));
        let before = self.sites[self.primary].view(VM)?;
        if let Some(disk) = removed {
            self.delete_own_points()?;
            state.remove_disk(disk);
            line += &format!(" --remove-disk {disk}");
        }
        if let Some(size_bytes_max) = added_bytes_max {
            line += &format!(" --add-disk {}", self.new_disk(&mut state, size_bytes_max));
        }
        if self.one_in(2) {
            self.tick()?;
        }
        self.client().run(&line)?;
        self.history.push(state);
        if added_bytes_max.is_some() {
            self.install(self.present().disks.len() - 1)?;
        }
        if let Some(disk) = removed.map(|it| &before["disks"][it]) {
            let (volume, file) = (text(disk, "volume"), text(disk, "path"));
            let delete = format!("volume delete-file {volume} {file}");
            self.client().run(&delete)?;
        }
        Ok(())
    }

    pub fn add_disk(&mut self) -> anyhow::Result<()> {
        match self.present().disks.len() {
            DISKS_MAX => self.remove_disk(),
            _ => self.change_disks(None, Some(DISK_BYTES_MAX)),
        }
    }

    pub fn remove_disk(&mut self) -> anyhow::Result<()> {
        if self.present().disks.len() == 1 {
            self.add_disk()?;
        }
        let disk = self.any_disk();
        self.change_disks(Some(disk), None)
    }

    /// Moves the system to the second disk, or to a new one.
    pub fn replace_first_disk(&mut self) -> anyhow::Result<()> {
        let adds = self.present().disks.len() == 1 || self.one_in(2);
        self.change_disks(Some(0), adds.then_some(DISK_BYTES_MAX))
    }

    /// Replaces a disk by one that is no larger. It gets the same slot, unless a lower one is free.
    pub fn shrink_disk(&mut self) -> anyhow::Result<()> {
        let disk = self.any_disk();
        let size_bytes = self.present().disks[disk].len().min(DISK_BYTES_MAX);
        self.change_disks(Some(disk), Some(size_bytes))
    }

    pub fn resize(&mut self) -> anyhow::Result<()> {
        self.stop()?;
        let (disk, mut state) = (self.any_disk(), self.present().clone());
        let size_bytes = state.disks[disk].len() + self.random.random_range(1..=64) * PAGE_BYTES;
        let resize = format!("vm resize {VM} {}KiB --disk {disk}", size_bytes >> 10);
        self.client().run(&resize)?;
        state.disk_mut(disk).resize(size_bytes, 0);
        state.hardware.disks[disk].size_bytes = size_bytes;
        self.history.push(state);
        Ok(())
    }
}

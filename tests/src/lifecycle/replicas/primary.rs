//! Actions on the primary that leave its list of disks as it is.

use anyhow::{Context, ensure};
use rand::{Rng, RngExt};

use super::{Run, VM};
use crate::lifecycle::cluster::NFS_VOLUME;
use crate::lifecycle::export::Export;
use crate::lifecycle::guest::AREA_BYTES;
use crate::lifecycle::world::NODES;

const SECTOR_BYTES: usize = 512;
/// A point has all of a write of this size, or none of it.
const WRITE_BYTES_MAX: usize = 256 << 10;

impl Run {
    /// Powers the guest off, and exports and compares the disks, unless they are exported already.
    pub fn export(&mut self) -> anyhow::Result<&Export> {
        if self.export.is_none() {
            if self.present().is_running() {
                self.client().run(&format!("vm stop {VM} --force"))?;
            }
            let expected = std::slice::from_ref(self.present());
            let (export, moment) = self.sites[self.primary].open(VM, expected, false)?;
            self.export = Some(export);
            self.history.push(moment);
            self.comparisons += 1;
        }
        self.export.as_ref().context("there is no export")
    }

    pub fn close_export(&mut self) -> anyhow::Result<()> {
        self.export.take().map_or(Ok(()), Export::close)
    }

    /// Ends the export, or the guest.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        if self.present().is_running() {
            self.export()?;
        }
        self.close_export()
    }

    pub fn start(&mut self) -> anyhow::Result<()> {
        self.close_export()?;
        if !self.present().is_running() {
            let (site, start) = (&self.sites[self.primary], format!("vm start {VM}"));
            site.claim_disks(|| site.client().run(&start))?;
            self.history.push(self.present().started());
        }
        self.wait_for_guest()
    }

    /// Ends the export, and leaves the guest running in a third of the cases.
    pub fn start_or_stop(&mut self) -> anyhow::Result<()> {
        if self.one_in(3) {
            self.start()
        } else {
            self.stop()
        }
    }

    pub fn wait_for_guest(&self) -> anyhow::Result<()> {
        let expected = std::slice::from_ref(self.present());
        self.sites[self.primary].wait_for_guest(VM, expected)
    }

    /// From now on, requires the writes that a running guest has made to this site's files.
    pub fn note_guest_writes(&mut self, site: usize) -> anyhow::Result<()> {
        if self.present().is_running() {
            let (site, mut state) = (&self.sites[site], self.present().clone());
            let writes = site.guest_writes(&site.view(VM)?)?;
            state.guest_writes_min = state.guest_writes_min.max(Some(writes));
            self.history.push(state);
        }
        Ok(())
    }

    pub fn any_disk(&mut self) -> usize {
        let count = self.present().disks.len();
        self.random.random_range(0..count)
    }

    /// A disk, an offset and a length, outside the guest's area.
    fn random_range(&mut self) -> (usize, usize, usize) {
        let disk = self.any_disk();
        let end = self.present().disks[disk].len();
        let sectors = AREA_BYTES / SECTOR_BYTES..end / SECTOR_BYTES;
        let offset = self.random.random_range(sectors) * SECTOR_BYTES;
        let length = self.random.random_range(1..=WRITE_BYTES_MAX / SECTOR_BYTES) * SECTOR_BYTES;
        (disk, offset, length.min(end - offset))
    }

    /// Writes and flushes. Zeroes are sent as a discard.
    pub fn write_data(&mut self, disk: usize, offset: usize, data: &[u8]) -> anyhow::Result<()> {
        let (export, length) = (self.export()?, data.len());
        let verb = if data.iter().all(|it| *it == 0) {
            export.discard(disk, offset, length)?;
            "discard"
        } else {
            export.write(disk, offset, data)?;
            "write"
        };
        export.flush(disk)?;
        let note = format!("{verb} {length} bytes at {offset} of disk {disk}");
        self.client().note(note);
        let mut state = self.present().clone();
        state.disk_mut(disk)[offset..][..length].copy_from_slice(data);
        self.history.push(state);
        Ok(())
    }

    pub fn write_random(
        &mut self,
        disk: usize,
        offset: usize,
        length: usize,
    ) -> anyhow::Result<()> {
        let mut data = vec![0; length];
        self.random.fill_bytes(&mut data);
        self.write_data(disk, offset, &data)
    }

    pub fn write(&mut self) -> anyhow::Result<()> {
        let (disk, offset, length) = self.random_range();
        self.write_random(disk, offset, length)
    }

    pub fn discard(&mut self) -> anyhow::Result<()> {
        let (disk, offset, length) = self.random_range();
        self.write_data(disk, offset, &vec![0; length])
    }

    /// Replaces the start of every disk's data, so that any part of the next pass changes the replica.
    pub fn overwrite(&mut self) -> anyhow::Result<()> {
        for disk in 0..self.present().disks.len() {
            let length = self.present().disks[disk].len() - AREA_BYTES;
            self.write_random(disk, AREA_BYTES, length.min(WRITE_BYTES_MAX))?;
        }
        Ok(())
    }

    /// Changes settings that every later point must have, and no earlier one.
    pub fn configure(&mut self) -> anyhow::Result<()> {
        self.stop()?;
        let mut state = self.present().clone();
        let memory_mib = self.pick(&[32, 48, 64]);
        let notes = format!("notes-{}", self.random.next_u32());
        let set = format!("vm set {VM} --memory {memory_mib}MiB --notes {notes}");
        self.client().run(&set)?;
        (state.hardware.memory_mib, state.hardware.notes) = (memory_mib, notes);
        self.history.push(state);
        Ok(())
    }

    /// Reverts a write while a pass may be sending it.
    pub fn revert(&mut self) -> anyhow::Result<()> {
        self.export()?;
        let (before, snapshot) = (self.present().clone(), format!("{VM} before"));
        let create = format!("vm snapshot create {snapshot}");
        self.client().run(&create)?;
        self.write()?;
        self.tick()?;
        self.stop()?;
        let revert = format!("vm snapshot revert {snapshot}");
        self.client().run(&revert)?;
        self.history.push(before);
        self.export()?;
        let delete = format!("vm snapshot delete {snapshot}");
        self.client().run(&delete).map(drop)
    }

    /// Makes a backup during a pass. Each has its own change tracker.
    pub fn back_up(&mut self) -> anyhow::Result<()> {
        self.tick()?;
        let backup = format!("vm backup {VM} --to-volume {NFS_VOLUME}");
        self.client().run(&backup).map(drop)
    }

    /// Migrates the running guest during a pass.
    pub fn migrate(&mut self) -> anyhow::Result<()> {
        self.start()?;
        let (view, mut nodes) = (self.sites[self.primary].view(VM)?, NODES.to_vec());
        nodes.retain(|node| view["node"] != *node);
        let node = self.pick(&nodes);
        self.tick()?;
        self.pause(400);
        self.client().run(&format!("migrate {VM} --to {node}"))?;
        let view = self.sites[self.primary].view(VM)?;
        ensure!(view["node"] == node, "{VM} did not move: {view}");
        self.wait_for_guest()
    }

    /// Moves all disks to one volume, and with them the file that has the role.
    pub fn move_storage(&mut self) -> anyhow::Result<()> {
        let volume = self.any_volume();
        let files = self.sites[self.primary].disk_files()?;
        if files.iter().all(|it| it.starts_with(&format!("{volume}:"))) {
            return Ok(());
        }
        self.start_or_stop()?;
        self.delete_own_points()?;
        let line = format!("vm move-storage {VM} --to-volume {volume}");
        self.client().run(&line).map(drop)
    }
}

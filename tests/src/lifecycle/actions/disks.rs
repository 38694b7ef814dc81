//! Actions on disks and images: write, discard, resize, add and remove.

use std::fs;
use std::process::Command;
use std::rc::Rc;

use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::{Rng, RngExt};

use crate::lifecycle::client::text;
use crate::lifecycle::cluster::NFS_VOLUME;
use crate::lifecycle::export::Export;
use crate::lifecycle::faults::Recovery;
use crate::lifecycle::guest;
use crate::lifecycle::model::{Pending, compare_bytes};
use crate::lifecycle::world::{CD_IMAGE, SHARED_VOLUME, World};

const DISKS_MAX: usize = 3;
const IMAGES_MAX: usize = 2;
const SECTOR: usize = 512;
/// Above this size, a disk grows by one page at a time, so that long runs stay fast.
const LARGE_BYTES: usize = 4 << 20;

/// Random sectors. One random word per sector tells them apart, and is fast in a development build.
pub(super) fn random_data(random: &mut StdRng, length: usize) -> Vec<u8> {
    let sectors = (0..length / SECTOR).map(|_| random.next_u64().to_le_bytes().repeat(SECTOR / 8));
    sectors.collect::<Vec<_>>().concat()
}

/// The first byte of a disk that the guest does not use.
fn first_free_byte(disk: usize) -> usize {
    if disk == 0 { guest::AREA_BYTES } else { 0 }
}

impl World {
    /// A disk, an offset and a length, from one sector to several snapshot blocks.
    fn random_range(&mut self, vm: &str) -> (usize, usize, usize) {
        let disks = &self.model.vms[vm].contents.disks;
        let disk = self.random.random_range(0..disks.len());
        let (start, end) = (first_free_byte(disk), disks[disk].len());
        let unit = self.pick(&[SECTOR, 4 << 10, 64 << 10]);
        let offset = self.random.random_range(start / unit..end.div_ceil(unit)) * unit;
        let length = self.random.random_range(1..=6) * self.pick(&[unit, 64 << 10]);
        (disk, offset, length.min(end - offset))
    }

    fn write_range(
        &mut self,
        vm: &str,
        export: &Export,
        range: (usize, usize, usize),
    ) -> anyhow::Result<()> {
        let (disk, offset, length) = range;
        self.cluster
            .client
            .note(format!("write {length} bytes at {offset} of disk {disk}"));
        let data = random_data(&mut self.random, length);
        export.write(disk, offset, &data)?;
        self.vm(vm).contents.disk_mut(disk)[offset..][..length].copy_from_slice(&data);
        Ok(())
    }

    fn write_some(&mut self, vm: &str, export: &Export) -> anyhow::Result<()> {
        for _ in 0..self.random.random_range(1..=5) {
            let range = self.random_range(vm);
            self.write_range(vm, export, range)?;
        }
        Ok(())
    }

    pub fn write(&mut self) -> anyhow::Result<()> {
        let vm = self.any_vm()?;
        self.write_to(&vm)
    }

    pub fn write_to(&mut self, vm: &str) -> anyhow::Result<()> {
        let export = self.open_and_compare(vm)?;
        self.write_some(vm, &export)?;
        export.close()
    }

    /// Replaces everything that the guest does not use.
    pub fn overwrite(&mut self, vm: &str) -> anyhow::Result<()> {
        let export = self.open_and_compare(vm)?;
        for disk in 0..export.disks.len() {
            let (start, end) = (
                first_free_byte(disk),
                export.disks[disk].size_bytes() as usize,
            );
            for offset in (start..end).step_by(1 << 20) {
                self.write_range(vm, &export, (disk, offset, (end - offset).min(1 << 20)))?;
            }
        }
        export.close()
    }

    pub fn discard(&mut self) -> anyhow::Result<()> {
        let vm = self.any_vm()?;
        let export = self.open_and_compare(&vm)?;
        for _ in 0..3 {
            let (disk, offset, length) = self.random_range(&vm);
            self.cluster
                .client
                .note(format!("discard {length} bytes at {offset} of disk {disk}"));
            export.discard(disk, offset, length)?;
            self.vm(&vm).contents.disk_mut(disk)[offset..][..length].fill(0);
        }
        export.close()
    }

    /// Sends TRIM, as a guest's file system does. Each sector in the range must keep its data or become zero, and a
    /// backup must have the same.
    pub fn trim(&mut self) -> anyhow::Result<()> {
        let vm = self.any_vm()?;
        self.overwrite(&vm)?;
        self.add_history(&vm)?;
        if !self.one_in(3) {
            // A snapshot prevents freeing, but a change tracker does not.
            self.delete_all_snapshots(&vm)?;
            self.wait_for_merges(&vm)?;
        }
        let export = self.open_and_compare(&vm)?;
        let (disk, offset, length) = self.random_range(&vm);
        let discard = format!("discard {offset} {length}");
        let url = format!("nbd+unix:///{disk}?socket={}", export.socket.display());
        let mut qemu_io = Command::new("qemu-io");
        qemu_io.args(["-f", "raw", "-d", "unmap", "-c", &discard, &url]);
        let output = qemu_io
            .output()
            .context("cannot start qemu-io; install qemu-utils")?;
        ensure!(output.status.success(), "`{discard}` failed: {output:?}");

        let (actual, mut freed) = (export.read_all()?, 0);
        for at in (offset..offset + length).step_by(SECTOR) {
            if actual[disk][at..][..SECTOR] == [0; SECTOR] {
                self.vm(&vm).contents.disk_mut(disk)[at..][..SECTOR].fill(0);
                freed += SECTOR;
            }
        }
        let note = format!("trim {length} bytes at {offset} of disk {disk}, which frees {freed}");
        self.cluster.client.note(note);
        export.close()?;
        self.check_history(&vm)
    }

    /// Takes a snapshot or a backup between unflushed writes of one export.
    pub fn write_around_copy(&mut self) -> anyhow::Result<()> {
        let vm = self.any_vm()?;
        self.limit_snapshots(&vm)?;
        let export = self.open_and_compare(&vm)?;
        self.write_some(&vm, &export)?;
        if self.one_in(2) {
            self.take_snapshot(&vm)?;
        } else {
            let target = self.choose_target();
            self.back_up_to(&vm, target, false)?;
        }
        self.write_some(&vm, &export)?;
        export.close()
    }

    /// Makes the changes that wait for a start reach the disks.
    pub fn apply_pending(&mut self, vm: &str) -> anyhow::Result<()> {
        if self.vm(vm).pending.is_empty() {
            Ok(())
        } else {
            self.compare(vm)
        }
    }

    /// A VM whose disks are about to change. If snapshots prevent that, it usually loses them; otherwise it usually has one.
    fn vm_to_reconfigure(&mut self) -> anyhow::Result<String> {
        let vm = self.any_vm()?;
        if self.features.templates && !self.one_in(3) {
            if self.model.vms[&vm].snapshots.is_empty() {
                let armed = self.armed.take();
                self.apply_pending(&vm)?;
                self.take_snapshot(&vm)?;
                self.armed = armed;
            }
            self.wait_for_merges(&vm)?;
            return Ok(vm);
        }
        if self.model.vms[&vm].snapshots.is_empty() || !self.one_in(4) {
            self.delete_all_snapshots(&vm)?;
            self.wait_for_merges(&vm)?;
        }
        Ok(vm)
    }

    pub fn resize(&mut self) -> anyhow::Result<()> {
        let vm = self.vm_to_reconfigure()?;
        self.grow(&vm)
    }

    pub fn grow(&mut self, name: &str) -> anyhow::Result<()> {
        let disks = &self.model.vms[name].contents.disks;
        let disk = self.random.random_range(0..disks.len());
        let pages_max = if disks[disk].len() < LARGE_BYTES {
            256
        } else {
            1
        };
        let size_bytes = disks[disk].len() + self.random.random_range(1..=pages_max) * 4096;
        if self.request(
            name,
            &format!("vm resize {name} {}KiB --disk {disk}", size_bytes >> 10),
        )? {
            let vm = self.vm(name);
            vm.contents.disk_mut(disk).resize(size_bytes, 0);
            if !vm.running {
                self.defer(name, Pending::Resize);
            }
            if self.features.prepared_disks {
                let view = self.cluster.client.query(&format!("vm show {name}"))?;
                let found = self
                    .disk_file(&view["disks"][disk])?
                    .size_bytes()?
                    .unwrap_or(0);
                ensure!(
                    found == size_bytes as u64,
                    "the resize returned at {found} bytes: {view}"
                );
            }
        }
        Ok(())
    }

    pub fn add_disk(&mut self) -> anyhow::Result<()> {
        let vm = self.vm_to_reconfigure()?;
        match self.vm(&vm).volumes.len() {
            DISKS_MAX => self.remove_disk_of(&vm),
            _ => self.add_disk_to(&vm),
        }
    }

    fn add_disk_to(&mut self, name: &str) -> anyhow::Result<()> {
        let (volume, extra_bytes) = (
            self.pick_volume(&self.volumes()),
            self.random.random_range(32..256) * 4096,
        );
        let mut sources = vec![(String::new(), Vec::new())];
        sources.extend(
            self.model
                .images
                .iter()
                .map(|(name, data)| (format!(":{name}"), data.clone())),
        );
        let (image, mut data) = self.pick(&sources);
        data.resize(data.len() + extra_bytes, 0);
        self.stop(name)?;
        let line = format!(
            "vm set {name} --add-disk {volume}:{}KiB{image}",
            data.len() >> 10
        );
        if self.request(name, &line)? {
            let vm = self.vm(name);
            vm.contents.disks.push(Rc::new(data));
            vm.volumes.push(volume);
            self.defer(name, Pending::NewDisk);
        }
        Ok(())
    }

    pub fn remove_disk(&mut self) -> anyhow::Result<()> {
        let vm = self.vm_to_reconfigure()?;
        if self.vm(&vm).volumes.len() == 1 {
            self.add_disk_to(&vm)?;
        }
        match self.vm(&vm).volumes.len() {
            1 => Ok(()),
            _ => self.remove_disk_of(&vm),
        }
    }

    /// Removes a disk, compares the file that is kept, and deletes it.
    fn remove_disk_of(&mut self, name: &str) -> anyhow::Result<()> {
        // The removed file is read past the cluster.
        self.make_independent(name)?;
        self.compare(name)?;
        let disk = self
            .random
            .random_range(1..self.model.vms[name].volumes.len());
        let view = self.cluster.client.query(&format!("vm show {name}"))?;
        let view = &view["disks"][disk];
        if self.request(name, &format!("vm set {name} --remove-disk {disk}"))? {
            let vm = self.vm(name);
            let (volume, data) = (vm.volumes.remove(disk), vm.contents.disks.remove(disk));
            compare_bytes("the removed disk", &self.disk_file(view)?.read()?, &data)?;
            self.cluster.client.run(&format!(
                "volume delete-file {volume} {}",
                text(view, "path")
            ))?;
        }
        Ok(())
    }

    pub fn change_cd(&mut self) -> anyhow::Result<()> {
        let name = self.any_vm()?;
        self.cluster
            .client
            .run(&if self.model.vms[&name].devices.has_cdrom {
                format!("vm set {name} --eject")
            } else {
                format!("vm set {name} --cdrom {CD_IMAGE}")
            })?;
        self.vm(&name).devices.has_cdrom ^= true;
        Ok(())
    }

    pub fn import_image(&mut self) -> anyhow::Result<()> {
        if self.model.images.len() >= IMAGES_MAX {
            self.delete_image()?;
        }
        let mut volumes = vec![NFS_VOLUME, SHARED_VOLUME];
        volumes.extend(self.cluster.servers.names());
        let (name, volume) = (self.unique_name("image"), self.pick_volume(&volumes));
        let length = self.random.random_range(64..256) * 4096;
        let mut data = random_data(&mut self.random, length);
        data[64 << 10..192 << 10].fill(0);
        fs::write(self.cluster.folder.join("image.raw"), &data)?;
        let line = format!("image import image.raw --name {name} --volume {volume}");
        let is_done = |world: &World| {
            let images = world.cluster.client.list("image list")?;
            Ok(images.iter().any(|image| image["name"] == name))
        };
        self.interruptible("", &line, Recovery::WaitsForClient, is_done)?;
        self.model.images.insert(name, data);
        Ok(())
    }

    /// Makes an image from a disk of a VM or of one of its snapshots, and compares it.
    pub fn make_image(&mut self) -> anyhow::Result<()> {
        if !self.features.templates {
            return Ok(());
        }
        if self.model.images.len() >= IMAGES_MAX {
            self.delete_image()?;
        }
        let vm = self.any_vm()?;
        self.compare(&vm)?;
        let present = (String::new(), self.vm(&vm).contents.clone());
        let snapshots = self.vm(&vm).snapshots.clone().into_iter();
        let snapshots = snapshots.map(|(name, contents)| (format!(" --snapshot {name}"), contents));
        let sources: Vec<_> = snapshots.chain([present]).collect();
        let (option, mut contents) = self.pick(&sources);
        let disk = self.random.random_range(0..contents.disks.len());
        let volume = self.pick_volume(&[NFS_VOLUME, SHARED_VOLUME]);
        let name = self.unique_name("image");
        let line =
            format!("image create {name} --from-vm {vm} --disk {disk} --volume {volume}{option}");
        self.cluster.client.run(&line)?;
        let images = self.cluster.client.list("image list")?;
        let image = images.into_iter().find(|image| image["name"] == name);
        let image = image.context("the new image is not listed")?;
        let data = self.disk_file(&image)?.read()?;
        if disk == 0 {
            contents.disks.truncate(1);
            contents.compare(std::slice::from_ref(&data))?;
        } else {
            compare_bytes("the image", &data, &contents.disks[disk])?;
        }
        self.model.images.insert(name, data);
        Ok(())
    }

    pub fn delete_image(&mut self) -> anyhow::Result<()> {
        if self.model.images.is_empty() {
            self.import_image()?;
        }
        // An image is in use until the disks that are created from it exist.
        for name in self.vm_names() {
            if self.vm(&name).pending.contains(&Pending::NewDisk) {
                self.compare(&name)?;
            }
        }
        let image = self.pick(&self.model.images.keys().cloned().collect::<Vec<_>>());
        self.release_image(&image)?;
        self.cluster.client.run(&format!("image verify {image}"))?;
        self.cluster.client.run(&format!("image delete {image}"))?;
        self.model.images.remove(&image);
        Ok(())
    }
}

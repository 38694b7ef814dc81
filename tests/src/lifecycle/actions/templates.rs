//! Actions on a template and its linked clone, whose link the cluster's state then loses.
//!
//! Each template has unique contents, so that no other image can replace it.

use std::fs;

use anyhow::{Context, bail, ensure};
use serde_json::json;

use super::disks::random_data;
use crate::lifecycle::client::text;
use crate::lifecycle::cluster::NFS_VOLUME;
use crate::lifecycle::guest;
use crate::lifecycle::model::{Contents, Mismatch, Vm};
use crate::lifecycle::world::{LOCAL_VOLUME, SHARED_VOLUME, SPARE_VOLUME, World};

/// Large enough that a clone's random writes leave blocks in the image.
const TEMPLATE_BYTES: usize = 3 << 20;
const HARDWARE: &str = "--firmware bios --memory 32MiB --no-start";

impl World {
    /// The volumes for a template and for its clone.
    pub(super) fn choose_volumes(&mut self) -> (&'static str, &'static str) {
        let mut volumes = self.own_volumes();
        let of_clone = self.pick_volume(&volumes);
        volumes.retain(|it| *it != LOCAL_VOLUME);
        let any = (self.pick(&volumes), of_clone);
        self.setup.volume.map_or(any, |it| (it, it))
    }

    /// Imports a new image with the guest, random data and a hole, and returns its name.
    pub(super) fn new_template(
        &mut self,
        volume: &str,
        hole_bytes: usize,
    ) -> anyhow::Result<String> {
        let name = self.unique_name("template");
        let data = random_data(&mut self.random, TEMPLATE_BYTES - guest::AREA_BYTES);
        let data = [guest::area(0), data, vec![0; hole_bytes]].concat();
        self.model.images.insert(name.clone(), data);
        self.import_template(&name, volume)?;
        Ok(name)
    }

    pub(super) fn import_template(&self, name: &str, volume: &str) -> anyhow::Result<()> {
        fs::write(
            self.cluster.folder.join("image.raw"),
            &self.model.images[name],
        )?;
        let import = format!("image import image.raw --name {name} --volume {volume}");
        self.cluster.client.run(&import).map(drop)
    }

    /// Creates a linked clone that has data of its own, and returns its name.
    pub(super) fn new_clone(
        &mut self,
        template: &str,
        volume: &'static str,
    ) -> anyhow::Result<String> {
        let name = self.unique_name("clone");
        let disk = format!(
            "{volume}:{}KiB:{template}",
            self.model.images[template].len() >> 10
        );
        self.cluster.client.run(&format!(
            "vm create {name} {HARDWARE} --disk {disk} --linked"
        ))?;
        self.record_clone(&name, template, volume)?;
        Ok(name)
    }

    fn record_clone(
        &mut self,
        name: &str,
        template: &str,
        volume: &'static str,
    ) -> anyhow::Result<()> {
        let mut contents = Contents::new(0);
        contents
            .disk_mut(0)
            .clone_from(&self.model.images[template]);
        self.model
            .vms
            .insert(name.into(), Vm::new(contents, vec![volume]));
        self.write_to(name)
    }

    /// Verifies and deletes a template that no VM uses.
    pub(super) fn delete_template(&mut self, name: &str) -> anyhow::Result<()> {
        self.cluster.client.run(&format!("image verify {name}"))?;
        // A linked disk needs its image even in the trash.
        self.empty_trash()?;
        self.cluster.client.run(&format!("image delete {name}"))?;
        self.model.images.remove(name);
        Ok(())
    }

    /// Makes a template from a VM after the state's backup. The scan must bring it back as an image, with its clone.
    pub fn restore_before_template(&mut self) -> anyhow::Result<()> {
        let ((source, volume), state) = (self.choose_volumes(), self.back_up_state()?);
        let (builder, template) = ("builder", self.unique_name("template"));
        self.create_vm(builder, volume, TEMPLATE_BYTES)?;
        self.overwrite(builder)?;
        self.cluster.client.run(&format!(
            "image create {template} --from-vm {builder} --volume {source}"
        ))?;
        let mut data = self.vm(builder).contents.disks[0].to_vec();
        data[..guest::AREA_BYTES].copy_from_slice(&guest::area(0));
        self.model.images.insert(template.clone(), data);
        self.discard_vm(builder)?;
        let vm = self.new_clone(&template, volume)?;
        self.take_snapshot(&vm)?;
        self.write_to(&vm)?;
        self.wait_until_described(std::slice::from_ref(&vm))?;

        let snapshots = self.vm(&vm).snapshots.clone();
        self.return_to(&state)?;
        self.vm(&vm).snapshots = snapshots;
        self.recover_everything()?;
        self.start_vm(&vm)?;
        self.delete_vm(&vm)?;
        self.delete_template(&template)
    }

    /// Links a clone after the state's backup. Its template then seems unused, but must not be deleted.
    pub fn restore_before_clone(&mut self) -> anyhow::Result<()> {
        let (source, volume) = self.choose_volumes();
        let template = self.new_template(source, 0)?;
        let state = self.back_up_state()?;
        let vm = self.new_clone(&template, volume)?;
        self.wait_until_described(std::slice::from_ref(&vm))?;
        self.return_to(&state)?;
        if !self
            .cluster
            .client
            .is_refused(&format!("image delete {template}"), &vm)?
        {
            bail!(Mismatch(format!(
                "{template} was deleted, although the disk of {vm} needs it"
            )));
        }
        self.recover_everything()?;
        self.delete_vm(&vm)?;
        self.delete_template(&template)
    }

    /// Rebuilds a VM from another template under the same file name, restores the earlier state, and follows the manual.
    pub fn reuse_file_name(&mut self) -> anyhow::Result<()> {
        let ((source, volume), vm) = (self.choose_volumes(), self.unique_name("reused"));
        let (old, new) = (self.new_template(source, 0)?, self.new_template(source, 0)?);
        self.apply_clone(&vm, &old, volume)?;
        let state = self.back_up_state()?;
        if self.features.file_records && self.one_in(2) {
            self.set_trash_retention("3d")?;
            self.discard_vm(&vm)?;
            self.shorten_trash()?;
        } else {
            self.discard_vm(&vm)?;
            self.check_leaks()?;
        }
        self.apply_clone(&vm, &new, volume)?;
        self.wait_until_described(std::slice::from_ref(&vm))?;

        self.return_to(&state)?;
        let client = &self.cluster.client;
        client.run(&format!("vm delete {vm}"))?;
        client.run(&format!(
            "vm create {vm} {HARDWARE} --disk {volume}:existing:{vm}.raw"
        ))?;
        self.delete_vm(&vm)?;
        self.delete_unused_files()?;
        self.delete_template(&old)?;
        self.delete_template(&new)
    }

    /// Creates a linked clone whose file is `NAME.raw`.
    fn apply_clone(
        &mut self,
        name: &str,
        template: &str,
        volume: &'static str,
    ) -> anyhow::Result<()> {
        let disk = json!({
            "volume": volume,
            "path": format!("{name}.raw"),
            "size_bytes": TEMPLATE_BYTES,
            "image": template,
            "linked": true,
        });
        let boot = json!({ "disk": { "firmware": "bios" } });
        let spec = json!({ "vcpus": 1, "memory_mib": 32, "boot": boot, "disks": [disk] });
        let document = json!({ "name": name, "spec": spec });
        fs::write(self.cluster.folder.join("vm.json"), document.to_string())?;
        let client = &self.cluster.client;
        // The log frees a name shortly after its file is deleted.
        client.eventually(|| client.attempt("vm apply -f vm.json --no-start"))?;
        client.run(&format!("vm prepare {name}"))?;
        self.record_clone(name, template, volume)
    }

    /// Removes a volume with a kept disk, and deletes the disk's template. The disk must be whole when the volume returns.
    pub fn remove_volume(&mut self) -> anyhow::Result<()> {
        let (_, mut volume) = self.choose_volumes();
        if !self
            .cluster
            .client
            .list(&format!("volume files {volume}"))?
            .is_empty()
        {
            volume = SPARE_VOLUME;
        }
        let template = self.new_template(NFS_VOLUME, 0)?;
        let vm = self.new_clone(&template, volume)?;
        let view = self.cluster.client.query(&format!("vm show {vm}"))?;
        let keep = format!("vm delete {vm} --keep-disks");
        let remove = format!("volume remove {volume}");
        self.cluster.client.run(&keep)?;
        if self
            .cluster
            .client
            .is_refused(&remove, text(&view["disks"][0], "path"))?
        {
            self.create_from_files(&view)?;
            self.make_independent(&vm)?;
            self.check_leaks()?;
            self.cluster.client.run(&keep)?;
            self.cluster.client.run(&remove)?;
        }
        self.delete_template(&template)?;
        // The brokers close a removed LUN in the background.
        self.cluster
            .client
            .eventually(|| self.cluster.add_volume(volume))?;
        self.cluster.wait_until_healthy()?;
        self.create_from_files(&view)
            .context("the kept disk is lost")?;
        self.delete_vm(&vm)
    }

    /// Moves a template under its clone, and then deletes it and restores it from the trash.
    pub fn move_image(&mut self) -> anyhow::Result<()> {
        let (target, volume) = self.choose_volumes();
        let source = if target == NFS_VOLUME {
            SHARED_VOLUME
        } else {
            NFS_VOLUME
        };
        let template = self.new_template(source, 0)?;
        let vm = self.new_clone(&template, volume)?;
        self.cluster
            .client
            .run(&format!("image move {template} --volume {target}"))?;
        self.check_leaks()?;
        self.delete_vm(&vm)?;
        // A linked disk needs its image even in the trash.
        self.empty_trash()?;

        let file = self.image_path(&template)?;
        self.set_trash_retention("3d")?;
        self.cluster
            .client
            .run(&format!("image delete {template}"))?;
        self.cluster
            .client
            .run(&format!("volume trash restore {target} {file}"))?;
        self.shorten_trash()?;
        ensure!(
            self.image_path(&template)? == file,
            "{template} has another file than {file}"
        );
        self.delete_template(&template)
    }

    pub(super) fn image_path(&self, name: &str) -> anyhow::Result<String> {
        let images = self.cluster.client.list("image list")?;
        let image = images.iter().find(|it| it["name"] == name);
        let image = image.with_context(|| format!("there is no image {name}"))?;
        Ok(text(image, "path").to_owned())
    }
}

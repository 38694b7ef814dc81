//! The steps of recoveries whose results the model knows: from a recent backup of the state, and from the volumes alone.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use cluster_model::replicated::state::split_map_path;
use serde_json::{Value, json};

use super::client::{CommandError, items, text};
use super::guest;
use super::model::{Mismatch, Pending, compare_bytes};
use super::stored_file::{StoredFile, record_of};
use super::world::{CD_IMAGE, GUEST_IMAGE, LOCAL_VOLUME, NODES, World};

/// The exit code of a scan that refused something.
const IN_PART: i32 = 5;

impl World {
    /// Backs up the cluster's state for [`World::return_to`], and returns the file.
    pub fn back_up_state(&mut self) -> anyhow::Result<String> {
        self.vm_names()
            .iter()
            .try_for_each(|name| self.apply_pending(name))?;
        self.wait_for_stored_snapshots()?;
        if !self.setup.is_extended {
            // A restore would keep the files that await deletion, and their images.
            self.check_leaks()?;
        }
        let file = self.unique_name("state");
        self.cluster
            .client
            .run(&format!("cluster backup create --to {file}"))?;
        Ok(file)
    }

    /// Waits until the volumes describe the snapshots that [`World::return_to`] expects back.
    pub fn wait_for_stored_snapshots(&mut self) -> anyhow::Result<()> {
        for name in self.vm_names() {
            if self.features.file_records && !self.vm(&name).snapshots.is_empty() {
                self.wait_for_definitions(&name)?;
            }
        }
        Ok(())
    }

    /// Loses all nodes, and restores a state in which the same VMs ran.
    pub fn return_to(&mut self, file: &str) -> anyhow::Result<()> {
        self.is_disturbed = true;
        self.cluster.rebuild_from(file)?;
        // The restored nodes are new ones, so a volume that was limited to an old node must be attached again.
        if self.features.file_records && self.one_in(2) {
            let attach = format!("volume set {LOCAL_VOLUME} --nodes {}", NODES[0]);
            self.cluster.client.run(&attach)?;
        } else {
            self.cluster.add_volume(LOCAL_VOLUME)?;
        }
        self.cluster.wait_until_healthy()?;
        self.wait_for_comparisons()?;
        for name in self.vm_names() {
            if !self.features.file_records {
                self.vm(&name).snapshots.clear();
            }
            let expected = self.vm(&name).snapshots.len();
            if expected > 0 && self.vm_exists(&name)? {
                let client = &self.cluster.client;
                client.eventually(|| {
                    let view = client.query(&format!("vm show {name}"))?;
                    let found = items(&view, "snapshots").len();
                    ensure!(
                        found == expected,
                        "{name} has {found} of its {expected} snapshots"
                    );
                    Ok(())
                })?;
            }
            let vm = self.vm(&name);
            if vm.running {
                self.wait_for_guest(&name)?;
            } else {
                vm.pending.insert(Pending::Recovery);
            }
        }
        Ok(())
    }

    /// Loses the state without a backup. Every image, VM and snapshot must come back.
    pub fn take_over(&mut self) -> anyhow::Result<()> {
        let vm = self.any_vm()?;
        if let Some(volume) = self.setup.volume {
            self.stop(&vm)?;
            self.move_storage_to(&vm, volume)?;
        }
        self.add_history(&vm)?;
        if self.one_in(3) {
            self.start_vm(&vm)?;
        } else if self.one_in(2) {
            self.write_to(&vm)?;
        }
        self.wait_until_described(&self.vm_names())?;
        self.discard_state()?;
        self.recover_everything()?;
        self.vm_names()
            .iter()
            .try_for_each(|name| self.compare(name))?;
        self.check_history(&vm)
    }

    /// Replaces the cluster by one that has only its volumes.
    pub fn discard_state(&mut self) -> anyhow::Result<()> {
        self.is_disturbed = true;
        self.cluster.rebuild_from_volumes()?;
        for vm in self.model.vms.values_mut() {
            vm.running = false;
            vm.pending.insert(Pending::Recovery);
        }
        self.shorten_trash()
    }

    /// Waits until the volumes describe these VMs and all files, which they do in the background.
    pub fn wait_until_described(&mut self, vms: &[String]) -> anyhow::Result<()> {
        for name in vms {
            self.apply_pending(name)?;
            self.wait_for_definitions(name)?;
        }
        self.check_leaks()?;
        if self.features.file_records {
            for volume in self.own_volumes() {
                self.cluster
                    .client
                    .eventually(|| self.check_records(volume))?;
            }
        }
        Ok(())
    }

    fn check_records(&self, volume: &str) -> anyhow::Result<()> {
        for file in self
            .cluster
            .client
            .list(&format!("volume files {volume}"))?
        {
            let path = text(&file, "path");
            let (path, contents) = match split_map_path(path) {
                Some((disk, _)) => (disk, "backed"),
                None if file["state"] == "image" => (path, "image"),
                None => continue,
            };
            let record = self.stored_file(volume, &record_of(path))?.read()?;
            let record: Value = serde_json::from_slice(&record)?;
            ensure!(
                record["contents"][contents].is_object(),
                "{path} on {volume} has the record {record}"
            );
        }
        Ok(())
    }

    pub fn stored_file(&self, volume: &str, path: &str) -> anyhow::Result<StoredFile> {
        self.disk_file(&json!({ "volume": volume, "path": path }))
    }

    /// Scans the volumes, which must yield the model, and deletes the files that are left over.
    pub fn recover_everything(&mut self) -> anyhow::Result<()> {
        let refused = self.scan_volumes()?;
        ensure!(refused.is_empty(), "the scan refused {refused:?}");
        let images = self.cluster.client.list("image list")?;
        let found: BTreeSet<&str> = images.iter().map(|it| text(it, "name")).collect();
        let expected = self.model.images.keys().map(String::as_str);
        let expected: BTreeSet<&str> = expected.chain([GUEST_IMAGE, CD_IMAGE]).collect();
        ensure!(
            found == expected,
            "the images are {found:?} instead of {expected:?}"
        );
        self.settle()?;
        self.delete_unused_files()
    }

    /// Scans every volume, and returns the refused VMs with the reasons.
    pub fn scan_volumes(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let (mut incomplete, mut refused) = (Vec::new(), BTreeMap::new());
        for volume in self.own_volumes() {
            if !self.scan(volume)?.is_empty() {
                incomplete.push(volume);
            }
        }
        // A disk's image may have been on a later volume.
        for volume in incomplete {
            refused.extend(self.scan(volume)?);
        }
        for view in self.cluster.client.list("vm list")? {
            let name = text(&view, "name");
            if !self.model.vms.contains_key(name) {
                let invented = format!("the scan created {name}, which never was a VM");
                self.start_invented_vm(&view).context(invented.clone())?;
                bail!(Mismatch(invented));
            }
        }
        Ok(refused)
    }

    fn scan(&self, volume: &str) -> anyhow::Result<Vec<(String, String)>> {
        let client = &self.cluster.client;
        let Err(error) = client.run(&format!("cluster recover --scan {volume} --memory 32MiB"))
        else {
            return Ok(Vec::new());
        };
        let error = error.downcast::<CommandError>()?;
        let (Some(IN_PART), Some(start)) = (error.code, error.message.find('{')) else {
            bail!(error);
        };
        let mut result: Value = serde_json::from_str(&error.message[start..])?;
        client.note(format!("refused: {}", result["refused"]));
        Ok(serde_json::from_value(result["refused"].take())?)
    }

    /// Starts a VM as the scan advises, and fails if that changes its file.
    fn start_invented_vm(&self, view: &Value) -> anyhow::Result<()> {
        let (name, file) = (text(view, "name"), self.disk_file(&view["disks"][0])?);
        let before = file.read()?;
        self.cluster.client.run(&format!("vm start {name}"))?;
        if before.starts_with(&guest::area(0)[..512]) {
            self.wait_for_guest(name)?;
        }
        Ok(compare_bytes(&file.name, &file.read()?, &before)?)
    }
}

//! Compares the cluster with the model, and looks for anything that is stuck or leaked.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use super::advice::{Administrator, Choice, UNKNOWN_TOKEN};
use super::client::{items, text};
use super::export::Export;
use super::guest;
use super::model::{Devices, Mismatch, Pending, Target, Vm};
use super::stored_file::{RECORDS, record_of, scan};
use super::world::{CD_IMAGE, GUEST_IMAGE, LUN_VOLUME, World, file_names};

/// The name under which `--skip` leaves out the count of snapshot files.
pub const SNAPSHOT_FILES: &str = "snapshot-files";
const TRACKERS_MAX: usize = 4;

/// The files that the backups in a volume's trash may keep.
fn trashed_files(root: &Path) -> anyhow::Result<BTreeSet<String>> {
    let mut files = BTreeSet::new();
    // A file, such as `.repository.json`, has no entries.
    for folder in file_names(root).iter().map(|vm| root.join(vm)) {
        for name in file_names(&folder)
            .into_iter()
            .filter(|it| it.ends_with(".trashed"))
        {
            let manifest: Value = serde_json::from_slice(&fs::read(folder.join(&name))?)?;
            let disks = items(&manifest, "disks");
            for layer in disks.iter().flat_map(|it| items(it, "bases")).chain(disks) {
                let file = text(layer, "file");
                files.extend(
                    file.rsplit_once("-disk")
                        .map(|(backup, _)| format!(".{backup}.deleted")),
                );
                files.insert(file.to_owned());
            }
            files.insert(name);
        }
    }
    Ok(files)
}

/// The devices in the output of `vm show`.
pub fn devices(view: &Value) -> Devices {
    let spec = &view["spec"];
    Devices {
        has_cdrom: items(&spec["boot"]["disk"], "cdroms").contains(&CD_IMAGE.into()),
        nics: items(spec, "nics").len(),
    }
}

impl World {
    /// The checks after every step.
    pub fn check_step(&mut self) -> anyhow::Result<()> {
        if !self.setup.is_extended {
            self.wait_until_idle()?;
            return self.settle();
        }
        self.at_both(|world| {
            world.cluster.check_disarmed()?;
            world.wait_until_idle()?;
            world.check_disk_files()?;
            world.settle()?;
            world.clear_alerts()
        })
    }

    /// Checks that no disk of a VM has lost its file.
    pub fn check_disk_files(&self) -> anyhow::Result<()> {
        for view in self.cluster.client.list("vm list")? {
            let vm = self.model.vms.get(text(&view, "name"));
            if vm.is_some_and(|vm| !vm.pending.contains(&Pending::NewDisk)) {
                self.check_files_of(&view)?;
            }
        }
        Ok(())
    }

    /// Checks that the disks in the output of `vm show` exist.
    pub fn check_files_of(&self, view: &Value) -> anyhow::Result<()> {
        for disk in items(view, "disks") {
            let file = self.disk_file(disk)?;
            if file.size_bytes()?.is_none() {
                let vm = text(view, "name");
                bail!(Mismatch(format!("the disk {file} of {vm} was deleted")));
            }
        }
        Ok(())
    }

    /// Waits until the VMs and their snapshots are as in the model, and every running guest writes.
    pub fn settle(&mut self) -> anyhow::Result<()> {
        let mut first_seen = BTreeMap::new();
        let writes = self.cluster.client.eventually(|| {
            let views = self.cluster.client.list("vm list")?;
            let names: BTreeSet<&str> = views.iter().map(|view| text(view, "name")).collect();
            let expected = self.model.vms.keys().map(String::as_str).collect();
            ensure!(
                names == expected,
                "the VMs are {names:?} instead of {expected:?}"
            );
            let mut writes = BTreeMap::new();
            for view in &views {
                let name = text(view, "name");
                let vm = &self.model.vms[name];
                self.check_view(vm, view)
                    .with_context(|| format!("VM {name}"))?;
                if vm.running {
                    let now = guest::peek_writes(&self.disk_file(&view["disks"][0])?)?;
                    first_seen.entry(name.to_owned()).or_insert(now);
                    writes.insert(name.to_owned(), now);
                }
            }
            let idle = writes.iter().find(|(name, now)| first_seen[*name] == **now);
            ensure!(idle.is_none(), "a running guest does not write: {idle:?}");
            Ok(writes)
        })?;
        for (name, now) in writes {
            let known = &mut self.vm(&name).contents.guest_writes;
            if now < *known.start() {
                bail!(Mismatch(format!(
                    "{name} fell back to {now} guest writes from {known:?}"
                )));
            }
            *known = now..=u64::MAX;
        }
        Ok(())
    }

    fn check_view(&self, vm: &Vm, view: &Value) -> anyhow::Result<()> {
        let (state, held) = (text(view, "state"), text(view, "held"));
        if vm.running {
            self.release_hold(view)?;
        }
        let expected = if vm.running { "running" } else { "stopped" };
        let reasons = [held, text(view, "retrying"), text(view, "storage_says")].concat();
        ensure!(
            state == expected,
            "it is {state} instead of {expected}: {reasons}"
        );

        let disks = items(view, "disks");
        let volumes: Vec<&str> = disks.iter().map(|disk| text(disk, "volume")).collect();
        ensure!(
            volumes == vm.volumes,
            "its disks are on {volumes:?}, not {:?}",
            vm.volumes
        );
        for (disk, bytes) in disks.iter().zip(&vm.contents.disks) {
            let is_growing =
                vm.pending.contains(&Pending::Resize) && disk["grows_to"] == bytes.len();
            ensure!(
                disk["size_bytes"] == bytes.len() || is_growing,
                "{disk} should have {} bytes",
                bytes.len()
            );
        }
        let (found, expected) = (devices(view), vm.devices);
        ensure!(
            found == expected,
            "it has {found:?} instead of {expected:?}"
        );

        let snapshots = items(view, "snapshots").iter();
        let (trackers, snapshots): (Vec<_>, Vec<_>) =
            snapshots.partition(|it| it["changes_only"] == true);
        let names: Vec<&str> = snapshots.iter().map(|it| text(it, "name")).collect();
        let expected: Vec<&str> = vm.snapshots.iter().map(|(name, _)| name.as_str()).collect();
        ensure!(
            names == expected,
            "its snapshots are {names:?} instead of {expected:?}"
        );
        ensure!(
            trackers.len() <= TRACKERS_MAX,
            "it has {} change trackers",
            trackers.len()
        );
        Ok(())
    }

    /// Starts a VM that waits for an operator because a killed daemon's restart took longer than its lease, or
    /// because of a recovery.
    fn release_hold(&self, view: &Value) -> anyhow::Result<()> {
        let (client, name, held) = (&self.cluster.client, text(view, "name"), text(view, "held"));
        // A node that is still lost will return, so it must not be confirmed off.
        let is_unfenced = held.contains("fence class none") && held.contains("--accept-disks");
        let is_recovered = self.setup.has_recoveries && held.contains(UNKNOWN_TOKEN);
        if self.is_disturbed && (is_unfenced || is_recovered) {
            Administrator::default().follow(client, held, name, Choice::KeepVm)?;
        }
        Ok(())
    }

    /// Waits until a VM runs and its guest writes, and returns the number of its writes.
    pub fn wait_for_guest(&self, name: &str) -> anyhow::Result<u64> {
        let mut first_seen = None;
        self.cluster.client.eventually(|| {
            let view = self.cluster.client.query(&format!("vm show {name}"))?;
            self.release_hold(&view)?;
            ensure!(view["state"] == "running", "{name} does not run: {view}");
            let now = guest::peek_writes(&self.disk_file(&view["disks"][0])?)?;
            ensure!(
                *first_seen.get_or_insert(now) != now,
                "the guest of {name} does not write"
            );
            Ok(now)
        })
    }

    /// The operations that are queued or running.
    pub fn open_operations(&self) -> anyhow::Result<Vec<Value>> {
        let mut operations = self.operations()?;
        operations.retain(|it| matches!(text(it, "state"), "queued" | "running"));
        Ok(operations)
    }

    /// All listed operations; none in a build without them.
    pub fn operations(&self) -> anyhow::Result<Vec<Value>> {
        if self.features.operations {
            self.cluster.client.list("operation list")
        } else {
            Ok(Vec::new())
        }
    }

    /// Waits until every operation and migration has ended.
    pub fn wait_until_idle(&self) -> anyhow::Result<()> {
        self.cluster.client.eventually(|| {
            let mut open = self.open_operations()?;
            if self.is_disturbed {
                open.extend(self.cluster.client.list("migration list")?);
            }
            ensure!(open.is_empty(), "stuck: {}", Value::from(open));
            Ok(())
        })
    }

    /// Stops a VM, exports it, and compares all its disks.
    pub fn open_and_compare(&mut self, name: &str) -> anyhow::Result<Export> {
        self.stop(name)?;
        let disks = self.vm(name).volumes.len();
        let export = self.claim_disks(name, || Export::open(&self.cluster, name, disks))?;
        let vm = self.vm(name);
        vm.pending.clear();
        let compared = vm.contents.compare(&export.read_all()?);
        compared.with_context(|| format!("VM {name}"))?;
        self.comparisons += 1;
        Ok(export)
    }

    /// Compares all disks of a VM, and leaves it stopped.
    pub fn compare(&mut self, name: &str) -> anyhow::Result<()> {
        self.open_and_compare(name)?.close()
    }

    /// Compares a backup as `qemu-img` reads it.
    pub fn compare_backup(&mut self, index: usize) -> anyhow::Result<()> {
        let backup = &self.model.backups[index];
        let folder = self.backup_folder(backup.target, &backup.vm);
        let raw = self.cluster.folder.join("backup.raw");
        let mut disks = Vec::new();
        for file in &backup.files {
            let mut convert = Command::new("qemu-img");
            convert.args(["convert", "-f", "qcow2", "-O", "raw"]);
            let output = convert.arg(folder.join(file)).arg(&raw).output();
            let output = output.context("cannot start qemu-img; install qemu-utils")?;
            if !output.status.success() {
                bail!(Mismatch(
                    String::from_utf8_lossy(&output.stderr).into_owned()
                ));
            }
            disks.push(fs::read(&raw)?);
        }
        self.comparisons += 1;
        let backup = &mut self.model.backups[index];
        let compared = backup.contents.compare(&disks);
        compared.with_context(|| format!("backup {} in {:?}", backup.name, backup.target))
    }

    /// Waits until every file on a volume or in a backup directory has an owner in the model.
    pub fn check_leaks(&mut self) -> anyhow::Result<()> {
        self.cluster.client.eventually(|| {
            let views = self.cluster.client.list("vm list")?;
            let mut files_by_vm = BTreeMap::new();
            for (volume, store) in self.cluster.stores() {
                let files = self.cluster.client.list(&format!("volume files {volume}"))?;
                for file in &files {
                    let owner = text(file, "vm");
                    let is_image = [GUEST_IMAGE, CD_IMAGE].contains(&owner) || self.model.images.contains_key(owner);
                    match text(file, "state") {
                        "disk" => files_by_vm.entry(owner.to_owned()).or_insert(Vec::new()).push(text(file, "path").to_owned()),
                        "image" if is_image => {}
                        // A deleted image remains for its unfilled disks.
                        "image" if views.iter().flat_map(|view| items(&view["image_disks"], "disks")).any(|disk| text(disk, "image") == owner) => {}
                        _ => bail!("leaked on {volume}: {file}"),
                    }
                }
                let is_listed = |name: &String| files.iter().any(|file| text(file, "path") == name);
                let foreign = self.foreign_files(volume)?;
                let mut names = store.top_files()?;
                names.retain(|name| !name.starts_with('.') && !is_listed(name) && !foreign.contains(name));
                ensure!(names.is_empty(), "leaked on {volume}, and not listed: {names:?}");
            }
            for view in views.iter().filter(|_| !self.skipped.contains(SNAPSHOT_FILES)) {
                let (disks, snapshots) = (items(view, "disks").len(), items(view, "snapshots").len());
                let name = text(view, "name");
                let files = files_by_vm.remove(name).unwrap_or_default();
                ensure!(
                    files.len() <= disks * (1 + snapshots) + items(&view["image_disks"], "disks").len(),
                    "leaked snapshots: {name} has {disks} disks and {snapshots} snapshots or trackers, but the files {files:?}"
                );
            }
            self.targets().into_iter().try_for_each(|target| self.check_backup_files(target))
        })
    }

    fn check_backup_files(&self, target: Target) -> anyhow::Result<()> {
        let root = self.backup_folder(target, "");
        let found: BTreeSet<String> = match target {
            Target::Directory(_) => file_names(&root).into_iter().collect(),
            Target::Volume(_) => file_names(&root)
                .iter()
                .flat_map(|vm| file_names(&root.join(vm)))
                .collect(),
        };
        let mut expected = BTreeSet::new();
        for backup in self.model.backups.iter().filter(|it| it.target == target) {
            expected.insert(format!("{}.json", backup.name));
            expected.extend(backup.files.iter().cloned());
        }
        let mut wrong: Vec<_> = found.symmetric_difference(&expected).collect();
        // A killed client leaves its empty lock file, which the next one reuses.
        wrong.retain(|name| !name.ends_with(".lock"));
        let trashed = trashed_files(&root)?;
        wrong.retain(|name| {
            let is_record = name.starts_with(".trash-ages") || name.ends_with(".retention");
            expected.contains(*name) || !(is_record || trashed.contains(*name))
        });
        ensure!(
            wrong.is_empty(),
            "leaked or missing in {target:?}: {wrong:?}"
        );
        Ok(())
    }

    /// The files at the top of every volume, hidden ones included.
    pub fn volume_files(&self) -> anyhow::Result<BTreeSet<String>> {
        let mut files = BTreeSet::new();
        for (volume, store) in self.cluster.stores() {
            let names = store.top_files()?.into_iter();
            let names = names.filter(|name| !self.sites.abandoned.contains(name));
            files.extend(names.map(|name| format!("{volume}:{name}")));
        }
        Ok(files)
    }

    fn check_no_record_leaks(&self) -> anyhow::Result<()> {
        for (volume, store) in self.cluster.stores() {
            let mut files = store.all_files()?;
            let needed: BTreeSet<String> = files.iter().map(|it| record_of(it)).collect();
            files.retain(|it| {
                it.starts_with(RECORDS) && it.ends_with(".json") && !needed.contains(it)
            });
            ensure!(files.is_empty(), "leaked records on {volume}: {files:?}");
        }
        Ok(())
    }

    /// Checks that the LUN is intact, and that every unused segment is free in the log or in one of the nodes' pools.
    fn check_lun_space(&self) -> anyhow::Result<()> {
        /// One and a half of the largest grants for each node.
        const POOLED_MAX: u64 = 3 * 48;
        let volumes = self.cluster.client.list("volume list")?;
        let Some(view) = volumes.iter().find(|it| it["name"] == LUN_VOLUME) else {
            return Ok(());
        };
        let (_, found) = scan(&self.cluster.volumes[LUN_VOLUME])?;
        ensure!(
            found.damage.is_empty(),
            "the LUN is damaged: {:?}",
            found.damage
        );
        let free = view["free_bytes"].as_u64().unwrap_or(0) / lun_layout::SEGMENT_BYTES;
        let unused = found.free.len() as u64;
        ensure!(
            (free..=free + POOLED_MAX).contains(&unused),
            "the LUN has {unused} unused segments, and the log {free} free ones"
        );
        Ok(())
    }

    /// Compares every disk, snapshot and backup, then deletes all VMs and images. Only `initial` files may remain.
    pub fn check_everything(&mut self, initial: &BTreeSet<String>) -> anyhow::Result<()> {
        if self.setup.is_extended {
            self.at_other(|world| {
                world.compare_and_delete_all()?;
                world.check_leaks()
            })?;
        }
        self.compare_and_delete_all()?;
        self.cluster.client.eventually(|| {
            let leaked = &self.volume_files()? - initial;
            ensure!(
                leaked.is_empty(),
                "leaked after everything was deleted: {leaked:?}"
            );
            // An old state may list kept files that are gone, and those keep their records.
            if !self.setup.is_extended {
                self.check_no_record_leaks()?;
            }
            self.check_lun_space()
        })
    }

    fn compare_and_delete_all(&mut self) -> anyhow::Result<()> {
        self.check_leaks()?;
        for name in self.vm_names() {
            self.delete_vm(&name)?;
        }
        while !self.model.images.is_empty() {
            self.delete_image()?;
        }
        (0..self.model.backups.len()).try_for_each(|index| self.compare_backup(index))
    }
}

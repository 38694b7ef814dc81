//! Actions on backups: create, restore, verify, damage and prune.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, bail, ensure};
use rand::RngExt;
use serde_json::Value;

use crate::lifecycle::client::{CommandError, items, text};
use crate::lifecycle::cluster::NFS_VOLUME;
use crate::lifecycle::faults::Recovery;
use crate::lifecycle::model::{Backup, Mismatch, Target, Vm};
use crate::lifecycle::world::{World, file_names};

/// The VM of [`World::nightly_backup`].
const NIGHTLY_VM: &str = "db";

/// The option that selects a target in `backup` commands.
fn location(target: Target) -> String {
    match target {
        Target::Directory(name) => format!("--dir {name}"),
        Target::Volume(name) => format!("--volume {name}"),
    }
}

/// The start of the command that restores a backup, and what a fault does to it.
pub(super) fn restore_command(backup: &Backup) -> (String, Recovery) {
    let name = &backup.name;
    match backup.target {
        Target::Directory(folder) => (
            format!("vm restore {folder}/{name}.json"),
            Recovery::WaitsForClient,
        ),
        Target::Volume(volume) => (
            format!("vm restore {name} --from-volume {volume}"),
            Recovery::Continues,
        ),
    }
}

/// Checks that of one VM's backups, the last `keep` are left, and no older chain.
fn check_pruned(series: &[&Backup], keep: usize, left: &BTreeSet<String>) -> anyhow::Result<()> {
    let first_kept = series.len().saturating_sub(keep);
    let chain_start = series[..=first_kept].iter().rposition(|it| it.is_full);
    let is_left = |it: &&&Backup| left.contains(&it.name);
    if let Some(lost) = series[first_kept..].iter().find(|it| !is_left(it)) {
        bail!(Mismatch(format!("pruning deleted {}", lost.name)));
    }
    // A backup that is dated in the future displaces no other.
    if series.iter().any(|it| it.is_postdated) {
        return Ok(());
    }
    let stale = series[..chain_start.unwrap_or(0)].iter().find(is_left);
    ensure!(
        stale.is_none(),
        "pruning left {left:?}, with an older chain"
    );
    Ok(())
}

impl World {
    /// Prefers two targets, so that their chains grow.
    pub fn choose_target(&mut self) -> Target {
        let targets = self.targets();
        let usual = [targets[0], targets[targets.len() - 1]];
        if self.one_in(3) {
            self.pick(&targets)
        } else {
            self.pick(&usual)
        }
    }

    pub fn back_up(&mut self) -> anyhow::Result<()> {
        let (vm, target, full) = (self.vm_to_copy()?, self.choose_target(), self.one_in(8));
        self.back_up_to(&vm, target, full)
    }

    /// Backs up a VM and compares the backup.
    pub fn back_up_to(&mut self, vm: &str, target: Target, full: bool) -> anyhow::Result<()> {
        let (option, recovery) = match target {
            Target::Directory(name) => (format!("--to-dir {name}"), Recovery::WaitsForClient),
            Target::Volume(name) => (format!("--to-volume {name}"), Recovery::Continues),
        };
        let line = format!(
            "vm backup {vm} {option}{}",
            if full { " --full" } else { "" }
        );
        if !self.interruptible(vm, &line, recovery, |world| {
            Ok(!world.new_backups(vm, target).is_empty())
        })? {
            return Ok(());
        }
        let names = self.new_backups(vm, target);
        ensure!(
            !names.is_empty(),
            "`{line}` succeeded and wrote no manifest"
        );
        for name in names {
            let is_full = self.record_backup(vm, target, name)?.is_full;
            ensure!(is_full || !full, "`{line}` wrote an incremental backup");
        }
        Ok(())
    }

    /// Adds a backup that has just been written to the model, and compares it.
    pub fn record_backup(
        &mut self,
        vm: &str,
        target: Target,
        name: String,
    ) -> anyhow::Result<&Backup> {
        let view = self.cluster.client.query(&format!("vm show {vm}"))?;
        let path = self.backup_folder(target, vm).join(format!("{name}.json"));
        let manifest: Value = serde_json::from_slice(&fs::read(&path)?)
            .with_context(|| format!("cannot parse {}", path.display()))?;
        let disks = items(&manifest, "disks");
        let backup = Backup {
            name,
            vm: vm.into(),
            uuid: text(&view["spec"], "uuid").into(),
            target,
            files: disks.iter().map(|disk| text(disk, "file").into()).collect(),
            is_full: disks.iter().all(|disk| text(disk, "based_on").is_empty()),
            is_postdated: self.cluster.clock_shift_s > 0,
            contents: self.moment(vm)?,
            volumes: self.vm(vm).volumes.clone(),
            devices: self.vm(vm).devices,
        };
        let index = self.model.backups.len();
        self.model.backups.push(backup);
        self.compare_backup(index)?;
        Ok(&self.model.backups[index])
    }

    /// Gives a VM a snapshot and a change tracker, which a later fault may invalidate.
    pub fn add_history(&mut self, vm: &str) -> anyhow::Result<()> {
        self.apply_pending(vm)?;
        self.limit_snapshots(vm)?;
        self.take_snapshot(vm)?;
        self.back_up_to(vm, self.targets()[0], false)
    }

    /// Compares a VM's disks, the backup that follows [`World::add_history`], and all its snapshots.
    pub fn check_history(&mut self, vm: &str) -> anyhow::Result<()> {
        self.compare(vm)?;
        self.back_up_to(vm, self.targets()[0], false)?;
        (0..self.vm(vm).snapshots.len()).try_for_each(|index| self.revert_and_compare(vm, index))
    }

    /// The backups in a target that the model does not have yet.
    fn new_backups(&self, vm: &str, target: Target) -> Vec<String> {
        let is_known = |name: &str| {
            self.model
                .backups
                .iter()
                .any(|it| it.target == target && it.name == name)
        };
        let files = file_names(&self.backup_folder(target, vm));
        let names = files.iter().filter_map(|file| file.strip_suffix(".json"));
        names
            .filter(|name| !name.starts_with('.') && !is_known(name))
            .map(str::to_owned)
            .collect()
    }

    /// The index of a backup, which is created if there is none.
    pub(super) fn any_backup(&mut self) -> anyhow::Result<usize> {
        if self.model.backups.is_empty() {
            let (vm, target, armed) = (self.any_vm()?, self.choose_target(), self.armed.take());
            self.write_to(&vm)?;
            self.back_up_to(&vm, target, false)?;
            self.armed = armed;
        }
        Ok(self.random.random_range(0..self.model.backups.len()))
    }

    pub fn restore(&mut self) -> anyhow::Result<()> {
        let index = self.any_backup()?;
        let name = self.make_room("")?;
        self.restore_as(index, &name)
    }

    /// Restores a backup as a new VM, and compares it.
    fn restore_as(&mut self, index: usize, name: &str) -> anyhow::Result<()> {
        let mut backup = self.model.backups[index].clone();
        let (command, recovery) = restore_command(&backup);
        let option = self.choose_volume_option("--to-volume", &mut backup.volumes);
        let line = format!("{command} --name {name} --no-start{option}");
        self.interruptible(name, &line, recovery, |world| world.vm_exists(name))?;
        let mut vm = Vm::new(backup.contents, backup.volumes);
        vm.devices = backup.devices;
        self.model.vms.insert(name.into(), vm);
        self.compare(name)
    }

    pub fn verify_backup(&mut self) -> anyhow::Result<()> {
        let index = self.any_backup()?;
        let Backup {
            name, vm, target, ..
        } = self.model.backups[index].clone();
        self.cluster
            .client
            .run(&format!("backup verify {name} {}", location(target)))?;
        let expected: BTreeSet<String> =
            self.series(&vm, target).map(|it| it.name.clone()).collect();
        let listed = self.listed_backups(&vm, target)?;
        ensure!(
            listed == expected,
            "the backups of {vm} are {listed:?} instead of {expected:?}"
        );
        self.compare_backup(index)
    }

    /// Truncates a backup's file or changes one bit. It must then neither verify nor restore, unless the bit was
    /// padding and the restored disks are right.
    pub fn damage_backup(&mut self) -> anyhow::Result<()> {
        let index = self.any_backup()?;
        let backup = self.model.backups[index].clone();
        let file = self
            .backup_folder(backup.target, &backup.vm)
            .join(self.pick(&backup.files));
        let original = fs::read(&file)?;
        let mut damaged = original.clone();
        let (at, truncates) = (self.random.random_range(0..original.len()), self.one_in(2));
        if truncates {
            damaged.truncate(at)
        } else {
            damaged[at] ^= 1
        }
        let damage = if truncates {
            "truncate"
        } else {
            "change a bit of"
        };
        self.cluster
            .client
            .note(format!("{damage} {} at {at}", file.display()));
        fs::write(&file, damaged)?;
        let verify = format!("backup verify {} {}", backup.name, location(backup.target));
        let restore = format!("{} --name damaged --no-start", restore_command(&backup).0);
        let (verifies, restores) = (self.succeeds(&verify)?, self.succeeds(&restore)?);
        fs::write(&file, original)?;
        if verifies != restores || (truncates && restores) {
            bail!(Mismatch(format!(
                "a damaged backup verifies ({verifies}) or restores ({restores})"
            )));
        }
        // The repaired backup must verify, which also clears its damage marker.
        self.cluster.client.run(&verify)?;
        if restores {
            let mut vm = Vm::new(backup.contents, backup.volumes);
            vm.devices = backup.devices;
            self.model.vms.insert("damaged".into(), vm);
            self.delete_vm("damaged")?;
        }
        Ok(())
    }

    fn succeeds(&self, line: &str) -> anyhow::Result<bool> {
        let Err(error) = self.cluster.client.run(line) else {
            return Ok(true);
        };
        self.cluster.client.note(error.downcast::<CommandError>()?);
        Ok(false)
    }

    /// Prunes the longest series. The newest backups must stay intact, and older chains must go.
    pub fn prune(&mut self) -> anyhow::Result<()> {
        self.any_backup()?;
        let backups = self.model.backups.iter();
        let longest = backups.max_by_key(|it| self.series(&it.vm, it.target).count());
        let Backup { vm, target, .. } = longest.context("there is no backup")?.clone();
        let keep = self.random.random_range(1..=3);
        self.cluster.client.run(&format!(
            "backup prune {vm} {} --keep-last {keep}",
            location(target)
        ))?;
        if let Target::Volume(volume) = target {
            self.purge_backups(volume)?;
        }

        let left = self.listed_backups(&vm, target)?;
        let mut by_uuid: BTreeMap<&str, Vec<&Backup>> = BTreeMap::new();
        for backup in self.series(&vm, target) {
            by_uuid.entry(&backup.uuid).or_default().push(backup);
        }
        for series in by_uuid.values() {
            check_pruned(series, keep, &left)?;
        }
        let is_in_series = |it: &Backup| it.vm == vm && it.target == target;
        self.model
            .backups
            .retain(|it| !is_in_series(it) || left.contains(&it.name));
        for index in 0..self.model.backups.len() {
            if is_in_series(&self.model.backups[index]) {
                self.compare_backup(index)?;
            }
        }
        Ok(())
    }

    /// Empties the trash of backups. Otherwise its expiry could keep the next command waiting for the repository.
    pub(super) fn purge_backups(&self, volume: &str) -> anyhow::Result<()> {
        let client = &self.cluster.client;
        if client.supports("backup", "trash")? {
            client.eventually(|| client.run(&format!("backup trash empty --volume {volume}")))?;
        }
        Ok(())
    }

    fn series(&self, vm: &str, target: Target) -> impl Iterator<Item = &Backup> {
        self.model
            .backups
            .iter()
            .filter(move |it| it.vm == vm && it.target == target)
    }

    pub fn listed_backups(&self, vm: &str, target: Target) -> anyhow::Result<BTreeSet<String>> {
        let listed = self
            .cluster
            .client
            .list(&format!("backup list {vm} {}", location(target)))?;
        Ok(listed
            .iter()
            .map(|it| text(it, "name").to_owned())
            .collect())
    }

    /// One night of a VM that keeps one snapshot: writes, a backup to each kind of target, and a restore.
    pub fn nightly_backup(&mut self) -> anyhow::Result<()> {
        if self.model.vms.is_empty() {
            self.create_vm(NIGHTLY_VM, NFS_VOLUME, 1 << 20)?;
            self.overwrite(NIGHTLY_VM)?;
            self.take_snapshot(NIGHTLY_VM)?;
        }
        self.write_to(NIGHTLY_VM)?;
        if self.one_in(2) {
            self.start_vm(NIGHTLY_VM)?;
        }
        let (first, mut targets) = (self.model.backups.len(), self.targets());
        targets.dedup_by_key(|target| std::mem::discriminant(target));
        for target in targets {
            self.back_up_to(NIGHTLY_VM, target, false)?;
        }
        if !self.skipped.contains("restore") {
            let index = self.random.random_range(first..self.model.backups.len());
            self.restore_as(index, "restored")?;
            self.discard_vm("restored")?;
        }
        self.check_leaks()
    }
}

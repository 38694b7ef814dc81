//! Actions on snapshots: create, revert and delete.

use rand::RngExt;

use crate::lifecycle::faults::Recovery;
use crate::lifecycle::model::{Contents, Pending};
use crate::lifecycle::world::World;

const SNAPSHOTS_MAX: usize = 4;

impl World {
    /// A VM that is about to be copied. Usually nothing is pending that would prevent it, and often its guest writes.
    pub fn vm_to_copy(&mut self) -> anyhow::Result<String> {
        let vm = self.any_vm()?;
        if self.one_in(3) {
            self.start_vm(&vm)?;
        } else if !self.one_in(4) {
            self.apply_pending(&vm)?;
        }
        Ok(vm)
    }

    /// The contents of a copy that was taken since the VM was last observed.
    pub fn moment(&mut self, vm: &str) -> anyhow::Result<Contents> {
        let mut contents = self.vm(vm).contents.clone();
        if self.vm(vm).running {
            contents.guest_writes = *contents.guest_writes.start()..=self.wait_for_guest(vm)? + 1;
        }
        Ok(contents)
    }

    fn has_snapshot(&self, vm: &str, name: &str) -> anyhow::Result<bool> {
        let client = &self.cluster.client;
        client.eventually(|| {
            let snapshots = client.list(&format!("vm snapshot list {vm}"))?;
            let snapshot = snapshots.iter().find(|it| it["name"] == name);
            anyhow::ensure!(
                snapshot.is_none_or(|it| it["taken"] == true),
                "{name} is not taken"
            );
            Ok(snapshot.is_some())
        })
    }

    pub fn snapshot(&mut self) -> anyhow::Result<()> {
        let vm = self.vm_to_copy()?;
        self.limit_snapshots(&vm)?;
        self.take_snapshot(&vm)
    }

    pub fn take_snapshot(&mut self, vm: &str) -> anyhow::Result<()> {
        // A user's snapshot may be named like the temporary ones.
        let prefix = self.pick(&["snapshot", "backup", "changes"]);
        let name = self.unique_name(prefix);
        let line = format!("vm snapshot create {vm} {name}");
        if self.interruptible(vm, &line, Recovery::Repeat, |world| {
            world.has_snapshot(vm, &name)
        })? {
            let contents = self.moment(vm)?;
            self.vm(vm).snapshots.push((name, contents));
        }
        Ok(())
    }

    /// A VM and the index of one of its snapshots. If no VM has one, a snapshot is taken and the VM is changed.
    fn any_snapshot(&mut self) -> anyhow::Result<(String, usize)> {
        let mut names = self.vm_names();
        names.retain(|name| !self.model.vms[name].snapshots.is_empty());
        if names.is_empty() {
            let (vm, armed) = (self.any_vm()?, self.armed.take());
            self.apply_pending(&vm)?;
            self.take_snapshot(&vm)?;
            self.write_to(&vm)?;
            self.armed = armed;
            names.push(vm);
        }
        let vm = self.pick(&names);
        let index = self
            .random
            .random_range(0..self.model.vms[&vm].snapshots.len());
        Ok((vm, index))
    }

    pub fn revert(&mut self) -> anyhow::Result<()> {
        let (vm, index) = self.any_snapshot()?;
        if self.armed.is_some() {
            // The disks are reverted at the next start, so that is what the fault interrupts.
            self.stop(&vm)?;
            self.request_revert(&vm, index)?;
            self.vm(&vm).started();
            self.interruptible(&vm, &format!("vm start {vm}"), Recovery::Repeat, |_| {
                Ok(false)
            })?;
            self.wait_for_guest(&vm)?;
            return self.compare(&vm);
        }
        if self.one_in(3) {
            return self.request_revert(&vm, index);
        }
        self.compare(&vm)?;
        self.revert_and_compare(&vm, index)
    }

    pub fn request_revert(&mut self, name: &str, index: usize) -> anyhow::Result<()> {
        let (snapshot, mut contents) = self.vm(name).snapshots[index].clone();
        let vm = self.vm(name);
        // This revert replaces a pending one, which the model has already applied to the later disks.
        if vm.pending.contains(&Pending::Revert) && contents.disks.len() < vm.contents.disks.len() {
            self.compare(name)?;
        }
        if self.request(name, &format!("vm snapshot revert {name} {snapshot}"))? {
            let vm = self.vm(name);
            // Disks keep their sizes, and later disks keep their data.
            for (number, disk) in vm.contents.disks.iter().enumerate() {
                if number < contents.disks.len() {
                    contents.disk_mut(number).resize(disk.len(), 0)
                } else {
                    contents.disks.push(disk.clone())
                }
            }
            vm.contents = contents;
            vm.pending.insert(Pending::Revert);
        }
        Ok(())
    }

    /// Compares a snapshot of a stopped VM by reverting to it.
    pub fn revert_and_compare(&mut self, name: &str, index: usize) -> anyhow::Result<()> {
        self.request_revert(name, index)?;
        self.compare(name)?;
        let vm = self.vm(name);
        vm.snapshots[index].1.guest_writes = vm.contents.guest_writes.clone();
        Ok(())
    }

    pub fn delete_snapshot(&mut self) -> anyhow::Result<()> {
        let (vm, index) = self.any_snapshot()?;
        self.delete_snapshot_at(&vm, index)
    }

    fn delete_snapshot_at(&mut self, vm: &str, index: usize) -> anyhow::Result<()> {
        let name = self.vm(vm).snapshots[index].0.clone();
        let line = format!("vm snapshot delete {vm} {name}");
        if self.interruptible(vm, &line, Recovery::Repeat, |world| {
            Ok(!world.has_snapshot(vm, &name)?)
        })? {
            self.vm(vm).snapshots.remove(index);
        }
        Ok(())
    }

    /// Deletes a snapshot if the VM has many.
    pub fn limit_snapshots(&mut self, vm: &str) -> anyhow::Result<()> {
        let count = self.vm(vm).snapshots.len();
        if count >= SNAPSHOTS_MAX {
            let index = self.random.random_range(0..count);
            self.delete_snapshot_at(vm, index)?;
        }
        Ok(())
    }

    /// Waits until the deleted snapshots of a VM are gone. Until then its disks can neither move nor change.
    pub fn wait_for_merges(&self, vm: &str) -> anyhow::Result<()> {
        let client = &self.cluster.client;
        if !self.features.merges {
            return Ok(());
        }
        let deleted = || -> anyhow::Result<Vec<serde_json::Value>> {
            let mut snapshots = client.list(&format!("vm snapshot list {vm} --all"))?;
            snapshots.retain(|snapshot| snapshot["deleting"] == true);
            Ok(snapshots)
        };
        // See `how-to/disaster-recovery.md`: on a volume without a fence, the merge waits for the administrator.
        let is_recovered = self
            .model
            .vms
            .get(vm)
            .is_some_and(|it| it.pending.contains(&Pending::Recovery));
        if is_recovered && !client.eventually(deleted)?.is_empty() {
            client.run(&format!("vm set {vm} --accept-disks"))?;
        }
        client.eventually(|| {
            let snapshots = deleted()?;
            anyhow::ensure!(snapshots.is_empty(), "{vm} is merging {snapshots:?}");
            Ok(())
        })
    }

    pub fn delete_all_snapshots(&mut self, vm: &str) -> anyhow::Result<()> {
        if self.vm(vm).pending.contains(&Pending::Revert) {
            self.compare(vm)?;
        }
        (0..self.vm(vm).snapshots.len())
            .rev()
            .try_for_each(|index| self.delete_snapshot_at(vm, index))
    }
}

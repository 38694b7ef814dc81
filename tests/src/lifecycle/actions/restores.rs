//! Actions that restore a VM in place, and from an encrypted backup.

use std::fs;

use super::backups::restore_command;
use crate::lifecycle::client::text;
use crate::lifecycle::model::Vm;
use crate::lifecycle::world::World;

impl World {
    /// Gives any VM the disks of any backup, and sometimes its own back. The next backup must have the new contents.
    pub fn restore_in_place(&mut self) -> anyhow::Result<()> {
        let index = self.any_backup()?;
        let (backup, name) = (self.model.backups[index].clone(), self.any_vm()?);
        let armed = self.armed.take();
        self.add_history(&name)?;
        self.stop(&name)?;
        self.compare(&name)?;
        self.set_trash_retention("3d")?;
        self.armed = armed;

        let mut before = self.vm(&name).clone();
        let volume = self.pick_volume(&self.own_volumes());
        let (command, recovery) = restore_command(&backup);
        let line = format!("{command} --in-place --name {name} --to-volume {volume} --no-start");
        let old_file = self.first_file(&name)?;
        self.interruptible(&name, &line, recovery, |world| {
            Ok(world.first_file(&name)? != old_file)
        })?;
        let mut restored = Vm::new(backup.contents, vec![volume; backup.volumes.len()]);
        restored.devices = before.devices;
        self.model.vms.insert(name.clone(), restored);
        self.compare(&name)?;

        if self.one_in(2) {
            let undo = format!("volume trash restore --vm {name}");
            self.cluster.client.run(&undo)?;
            if !self.features.trashed_snapshots {
                before.snapshots.clear();
            }
            self.model.vms.insert(name.clone(), before);
        }
        self.shorten_trash()?;
        self.write_to(&name)?;
        self.check_history(&name)
    }

    fn first_file(&self, vm: &str) -> anyhow::Result<String> {
        let view = self.cluster.client.query(&format!("vm show {vm}"))?;
        Ok(text(&view["disks"][0], "path").to_owned())
    }

    /// Writes a full and an incremental backup under a new key, and compares the restored VM.
    pub fn back_up_encrypted(&mut self) -> anyhow::Result<()> {
        let (vm, armed) = (self.any_vm()?, self.armed.take());
        let folder = self.cluster.folder.join("encrypted");
        fs::create_dir(&folder)?;
        self.cluster.client.run("backup key create encrypted/key")?;
        let back_up = format!("vm backup {vm} --to-dir encrypted --key-file encrypted/key");
        self.apply_pending(&vm)?;
        self.cluster.client.run(&back_up)?;
        self.write_to(&vm)?;
        let manifest = self.cluster.client.query(&back_up)?;
        let mut restored = Vm::new(self.moment(&vm)?, self.vm(&vm).volumes.clone());
        restored.devices = self.vm(&vm).devices;
        self.cluster.client.run(&format!(
            "vm restore encrypted/{}.json --key-file encrypted/key --name decrypted --no-start",
            text(&manifest, "name")
        ))?;
        self.model.vms.insert("decrypted".into(), restored);
        self.delete_vm("decrypted")?;
        self.armed = armed;
        Ok(fs::remove_dir_all(folder)?)
    }
}

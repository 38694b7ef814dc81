//! Actions that lose one of the two records of a volume's backup key. Its backups must then be encrypted or refused.

use std::fs;

use anyhow::{Context, bail, ensure};

use crate::lifecycle::client::text;
use crate::lifecycle::model::{Mismatch, Target};
use crate::lifecycle::stored_file::Store;
use crate::lifecycle::world::{World, file_names};

const QCOW2_MAGIC: &[u8] = b"QFI\xfb";
/// The offset of `crypt_method` in a qcow2 header, which is zero without encryption.
const CRYPT_METHOD_OFFSET: usize = 32;

/// A VM, and the key for its backups on a volume.
struct Encryption {
    vm: String,
    volume: &'static str,
    key_id: String,
    add_key: String,
    back_up: String,
}

impl World {
    /// Adds a key after the state's backup, and restores that.
    pub fn restore_before_key(&mut self) -> anyhow::Result<()> {
        let encryption = self.prepare_encryption()?;
        let state = self.back_up_state()?;
        self.cluster.client.run(&encryption.add_key)?;
        self.cluster.client.run(&encryption.back_up)?;
        self.wait_for_stored_snapshots()?;
        self.return_to(&state)?;
        self.check_encryption(&encryption)?;
        self.delete_unused_files()
    }

    /// Removes a file that names the key, and belongs to no backup.
    pub fn lose_key_record(&mut self) -> anyhow::Result<()> {
        let encryption = self.prepare_encryption()?;
        self.cluster.client.run(&encryption.add_key)?;
        self.cluster.client.run(&encryption.back_up)?;
        let folder = self.cluster.volumes[encryption.volume].clone();
        let mut records = Vec::from_iter(Store::Directory(folder.clone()).all_files()?);
        records.retain(|path| {
            let names_key = |it: &str| it.contains(&encryption.key_id);
            path.starts_with('.')
                && !path.starts_with(".baton-nfs/")
                && !path.ends_with(".qcow2")
                && !path.contains(&encryption.vm)
                && (names_key(path)
                    || fs::read_to_string(folder.join(path)).is_ok_and(|it| names_key(&it)))
        });
        ensure!(
            !records.is_empty(),
            "{} does not record its key",
            encryption.volume
        );
        let record = self.pick(&records);
        self.remove_stored(&self.stored_file(encryption.volume, &record)?)?;
        self.check_encryption(&encryption)
    }

    fn prepare_encryption(&mut self) -> anyhow::Result<Encryption> {
        let ((_, home), vm) = (self.choose_volumes(), self.unique_name("secret"));
        let mut volumes = self.own_volumes();
        volumes.retain(|&it| self.targets().contains(&Target::Volume(it)));
        let volume = if volumes.contains(&home) {
            home
        } else {
            self.pick(&volumes)
        };
        self.create_vm(&vm, home, 1 << 20)?;
        self.write_to(&vm)?;
        let key = self
            .cluster
            .client
            .run(&format!("backup key create {vm}.key"))?;
        Ok(Encryption {
            key_id: text(&key, "id").into(),
            add_key: format!("backup key add {vm}.key --volume {volume}"),
            back_up: format!("vm backup {vm} --to-volume {volume}"),
            vm,
            volume,
        })
    }

    /// Makes and restores another backup, and then deletes the VM, its backups and the key.
    fn check_encryption(&mut self, encryption: &Encryption) -> anyhow::Result<()> {
        let (vm, volume) = (encryption.vm.as_str(), encryption.volume);
        self.write_to(vm)?;
        let client = &self.cluster.client;
        if client.is_refused(&encryption.back_up, "key")? {
            self.refusals += 1;
            client.run(&encryption.add_key)?;
            client.run(&encryption.back_up)?;
        }
        let folder = self.backup_folder(Target::Volume(volume), vm);
        for name in file_names(&folder).iter().filter(|it| !it.starts_with('.')) {
            let data = fs::read(folder.join(name))?;
            if data.starts_with(QCOW2_MAGIC) && data[CRYPT_METHOD_OFFSET..][..4] == [0; 4] {
                bail!(Mismatch(format!(
                    "{name} is not encrypted, although {volume} has a key"
                )));
            }
        }
        let backups = self.listed_backups(vm, Target::Volume(volume))?;
        let newest = backups.last().context("there is no backup")?;
        client.run(&format!(
            "vm restore {newest} --from-volume {volume} --name decrypted --no-start"
        ))?;
        for backup in backups.iter().rev() {
            client.run(&format!("backup delete {backup} --volume {volume}"))?;
            self.purge_backups(volume)?;
        }
        client.run(&format!("backup key use none --volume {volume}"))?;
        client.run(&format!("backup key remove {}", encryption.key_id))?;
        let restored = self.vm(vm).clone();
        self.model.vms.insert("decrypted".into(), restored);
        self.delete_vm("decrypted")?;
        self.discard_vm(vm)
    }
}

//! Adds, selects and removes the keys that encrypt VM backups.

use crate::ids::VolumeId;
use crate::replicated::apply::Entry;
use crate::replicated::apply::specs::bad;
use crate::replicated::command::operations::KeyCommand;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::operations::StoredKey;
use crate::replicated::state::{Account, ClusterState};
use crate::text::text;

/// Years of monthly key changes. Every node that can run VMs holds all keys.
const KEYS_MAX: usize = 64;

impl ClusterState {
    pub(super) fn change_keys(
        &mut self,
        entry: &mut Entry<'_>,
        command: &KeyCommand,
    ) -> Result<(), Rejection> {
        let (kind, detail) = match command {
            KeyCommand::Add { id, secret } => {
                self.add_key(id, secret, entry.at_ms)?;
                ("backup-key.added", text!(BackupKeyAdded, id))
            }
            KeyCommand::Use { volume, id } => {
                self.use_key(*volume, id.as_deref())?;
                let volume = self.volume_label(*volume);
                let detail = match id {
                    Some(id) => text!(BackupKeySelected, volume, id),
                    None => text!(BackupEncryptionOff, volume),
                };
                ("backup-key.selected", detail)
            }
            KeyCommand::Remove { id } => {
                self.remove_key(id)?;
                ("backup-key.removed", text!(BackupKeyRemoved, id))
            }
        };
        let objects = vec![Object::Cluster];
        self.note(entry, Severity::Info, objects, kind, detail, None);
        Ok(())
    }

    fn add_key(&mut self, id: &str, secret: &Account, at_ms: u64) -> Result<(), Rejection> {
        let keys = &mut self.operations.keys;
        if keys.len() >= KEYS_MAX && !keys.contains_key(id) {
            return Err(Rejection::TooLarge {
                what: text!(LimitBackupKeys).into(),
                max: KEYS_MAX as u64,
            });
        }
        keys.entry(id.to_owned())
            .and_modify(|key| key.secret = secret.clone())
            .or_insert_with(|| StoredKey {
                secret: secret.clone(),
                added_at_ms: at_ms,
                volumes: Default::default(),
            });
        Ok(())
    }

    fn use_key(&mut self, volume: VolumeId, id: Option<&str>) -> Result<(), Rejection> {
        self.file_volume(volume)?;
        if let Some(id) = id.filter(|id| !self.operations.keys.contains_key(*id)) {
            return bad("key", text!(BackupKeyUnknown, id));
        }
        let volumes = &self.volumes;
        for (known, key) in &mut self.operations.keys {
            key.volumes
                .retain(|it| *it != volume && volumes.contains_key(it));
            if id == Some(known.as_str()) {
                key.volumes.insert(volume);
            }
        }
        Ok(())
    }

    fn remove_key(&mut self, id: &str) -> Result<(), Rejection> {
        let Some(key) = self.operations.keys.get(id) else {
            return bad("key", text!(BackupKeyUnknown, id));
        };
        if let Some(volume) = key.volumes.iter().find_map(|it| self.volumes.get(it)) {
            return bad("key", text!(BackupKeyInUse, id, volume = volume.name));
        }
        self.operations.keys.remove(id);
        Ok(())
    }
}

//! What the log knows about the VM backups on a volume, and which node looks after them.

use serde::{Deserialize, Serialize};

use crate::feature_levels::BACKUP_REPOSITORIES;
use crate::ids::{NodeId, NodeRole, VolumeId};
use crate::replicated::event::Object;
use crate::replicated::state::{ClusterState, Liveness, Node};
use crate::text::{text, worded};

/// A VM's last successful backup on a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    pub(crate) volume: VolumeId,
    pub(crate) name: String,
    pub(crate) at_ms: u64,
}

impl ClusterState {
    /// Whether volumes may have a trash for backups, and a record of their backup key.
    pub fn has_repository_records(&self) -> bool {
        self.level >= BACKUP_REPOSITORIES
    }

    /// Whether the event history shows that a volume's encryption was turned off, and that no later selection can
    /// have been forgotten.
    pub fn shows_encryption_off(&self, volume: VolumeId) -> bool {
        let off = text!(BackupEncryptionOff, volume = self.volume_label(volume));
        let mut recent = self.events.iter().rev().take_while(|it| {
            let is_added =
                it.kind == "volume.added" && it.objects.contains(&Object::Volume(volume));
            !is_added && it.kind != "cluster.recovered"
        });
        self.operations.key_of_volume(volume).is_none()
            && recent.any(|it| it.kind == "backup-key.selected" && worded(&it.detail) == off)
    }

    /// The node that checks the backups on a volume, and expires those in the trash.
    pub fn backup_inspector(&self, volume: VolumeId) -> Option<NodeId> {
        let volume = self.volumes.get(&volume)?;
        let is_able = |node: &&Node| {
            let is_up = node.liveness == Liveness::Up && node.role != NodeRole::Witness;
            is_up && volume.reaches(node.id)
        };
        self.nodes.values().find(is_able).map(|node| node.id)
    }
}

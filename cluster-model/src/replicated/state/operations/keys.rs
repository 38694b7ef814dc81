//! The keys that encrypt VM backups.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Operations, Task};
use crate::ids::VolumeId;
use crate::replicated::state::Account;

/// The cluster's copy of a backup key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredKey {
    /// The key, encrypted like the secret of a storage account.
    pub secret: Account,
    /// Milliseconds since the Unix epoch.
    pub added_at_ms: u64,
    /// The volumes whose new backups it encrypts. Some may have been removed since.
    pub volumes: BTreeSet<VolumeId>,
}

impl Operations {
    /// The key that encrypts new backups on a volume, with its ID.
    pub fn key_of_volume(&self, volume: VolumeId) -> Option<(&str, &StoredKey)> {
        let mut keys = self.keys.iter().map(|(id, key)| (id.as_str(), key));
        keys.find(|(_, key)| key.volumes.contains(&volume))
    }

    /// The stored keys, and those that open restores have received with their requests.
    pub fn secrets(&self) -> impl Iterator<Item = &Account> {
        let of_restores = self.records.values().filter_map(|it| match &it.task {
            Task::Restore { options, .. } => options.key.as_deref(),
            _ => None,
        });
        self.keys.values().map(|key| &key.secret).chain(of_restores)
    }
}

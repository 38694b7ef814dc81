//! The nodes through which this node reaches storage servers, as determined by [`super::storage_paths`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use cluster_model::VolumeId;
use host_util::lock::MutexExt;
use proto::broker::Relay;

/// The relay of each redirected volume. Other volumes are reached directly. Clones share the map.
#[derive(Clone, Debug, Default)]
pub struct Relays(Arc<Mutex<BTreeMap<VolumeId, Relay>>>);

impl Relays {
    pub fn to(&self, volume: VolumeId) -> Option<Relay> {
        self.lock().get(&volume).cloned()
    }

    pub(super) fn set(&self, relays: BTreeMap<VolumeId, Relay>) {
        *self.lock() = relays;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Relay>> {
        self.0.locked()
    }
}

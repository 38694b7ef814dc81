//! The routes to volumes that this node does not reach directly: relays on other nodes, as determined by
//! [`super::storage_paths`], and this host's broker for each LUN that [`super::luns`] has attached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::VolumeId;
use proto::broker::Relay;
use tokio::sync::watch;

/// The time that a broker needs to start and to list its LUNs, on a busy host.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(5);

/// The relay of each redirected volume, and the server of each LUN. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Relays {
    redirected: Arc<watch::Sender<BTreeMap<VolumeId, Relay>>>,
    luns: Arc<watch::Sender<BTreeMap<VolumeId, Relay>>>,
}

impl Relays {
    pub fn to(&self, volume: VolumeId) -> Option<Relay> {
        let local = || self.luns.borrow().get(&volume).cloned();
        self.redirect_of(volume).or_else(local)
    }

    /// Returns the routes without any redirection.
    pub(super) fn direct(&self) -> Relays {
        Relays {
            redirected: Arc::default(),
            luns: self.luns.clone(),
        }
    }

    pub(super) fn redirect_of(&self, volume: VolumeId) -> Option<Relay> {
        self.redirected.borrow().get(&volume).cloned()
    }

    pub(super) fn set(&self, relays: BTreeMap<VolumeId, Relay>) {
        self.redirected.send_replace(relays);
    }

    pub(super) fn attach_luns(&self, servers: BTreeMap<VolumeId, Relay>) {
        self.luns.send_replace(servers);
    }

    pub(super) fn detach_luns(&self) {
        self.luns
            .send_if_modified(|it| !std::mem::take(it).is_empty());
    }

    pub(super) fn watch_luns(&self) -> watch::Receiver<BTreeMap<VolumeId, Relay>> {
        self.luns.subscribe()
    }

    /// Waits briefly until the broker has attached these LUNs. If it has not, the caller's next request says so.
    pub(crate) async fn await_luns(&self, volumes: impl IntoIterator<Item = VolumeId>) {
        let (mut luns, volumes) = (self.watch_luns(), Vec::from_iter(volumes));
        let attached = luns.wait_for(|luns| volumes.iter().all(|id| luns.contains_key(id)));
        let _ = tokio::time::timeout(ATTACH_TIMEOUT, attached).await;
    }
}

//! Tracks the image imports that run through this node, and cleans up abandoned ones.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::{Command, ImageChange, Name, NodeId};
use host_util::lock::MutexExt;

use crate::log::Log;

const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The image imports in progress on this node. Clones share the set.
#[derive(Clone, Debug, Default)]
pub struct ImageImports(Arc<Mutex<BTreeSet<Name>>>);

/// Marks an import as in progress until it is dropped.
#[derive(Debug)]
pub struct ImportGuard {
    all: ImageImports,
    name: Name,
}

impl ImageImports {
    fn names(&self) -> std::sync::MutexGuard<'_, BTreeSet<Name>> {
        self.0.locked()
    }

    /// Registers an import before it is proposed. Returns `None` if one with this name is already in progress.
    pub fn carry(&self, name: &Name) -> Option<ImportGuard> {
        let is_new = self.names().insert(name.clone());
        is_new.then(|| ImportGuard {
            all: self.clone(),
            name: name.clone(),
        })
    }
}

impl Drop for ImportGuard {
    fn drop(&mut self) {
        self.all.names().remove(&self.name);
    }
}

/// Periodically cancels abandoned imports.
pub async fn give_up_stranded(me: NodeId, log: Log, carried: ImageImports) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let state = log.state();
        if state.images.is_empty() {
            continue;
        }
        let leads = log.raft.leader() == Some(me);
        let stranded = state.stranded_images(me, leads, |name| carried.names().contains(name));
        let stranded: Vec<_> = stranded
            .map(|(name, token)| (name.clone(), token))
            .collect();
        for (name, token) in stranded {
            let command = Command::Image {
                name: name.clone(),
                change: ImageChange::Leave { token, keep: false },
            };
            match log.propose_own(command).await {
                Ok(_) => tracing::warn!(%name, "the image import was abandoned"),
                Err(error) => {
                    tracing::info!(%name, %error, "cannot clean up an abandoned image import yet")
                }
            }
        }
    }
}

// Public paths of earlier releases.
#[doc(hidden)]
pub use self::{ImageImports as Carried, ImportGuard as Carrying};

//! Tracks the image imports that run through this node, and cleans up abandoned ones.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::{Command, ImageChange, Name, NodeId};
use host_util::lock::MutexExt;

use crate::log::Log;

/// How often it is looked whether one is stranded.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The image imports in progress on this node. Clones share the set.
#[derive(Clone, Debug, Default)]
pub struct ImageImports(Arc<Mutex<BTreeSet<Name>>>);

/// While it lives, an image comes.
#[derive(Debug)]
pub struct ImportGuard {
    all: ImageImports,
    name: Name,
}

impl ImageImports {
    fn names(&self) -> std::sync::MutexGuard<'_, BTreeSet<Name>> {
        self.0.locked()
    }

    /// Begins to bring one in, before the log knows of it; `None`: one of that name comes already.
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

/// Gives up what is stranded, again and again.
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

//! Tracks the image imports that run through this node, and cleans up abandoned ones.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cluster_model::{Command, ImageChange, Name, NodeId};

use crate::log::Log;

// Former names, kept for programs that use them.
#[doc(hidden)]
pub use self::ImageImports as Carried;

/// How often it is looked whether one is stranded.
const LOOK: Duration = Duration::from_secs(3);

/// The image imports in progress on this node. Clones share the set.
#[derive(Clone, Debug, Default)]
pub struct ImageImports(Arc<Mutex<BTreeSet<Name>>>);

/// While it lives, an image comes.
#[derive(Debug)]
pub struct Carrying {
    all: ImageImports,
    name: Name,
}

impl ImageImports {
    fn names(&self) -> std::sync::MutexGuard<'_, BTreeSet<Name>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins to bring one in, before the log knows of it; `None`: one of that name comes already.
    pub fn carry(&self, name: &Name) -> Option<Carrying> {
        let is_new = self.names().insert(name.clone());
        is_new.then(|| Carrying {
            all: self.clone(),
            name: name.clone(),
        })
    }
}

impl Drop for Carrying {
    fn drop(&mut self) {
        self.all.names().remove(&self.name);
    }
}

/// Gives up what is stranded, again and again.
pub async fn give_up_stranded(me: NodeId, log: Log, carried: ImageImports) {
    loop {
        tokio::time::sleep(LOOK).await;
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

//! Tracks the image imports that run through this node, and cleans up abandoned ones.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::{Command, ImageChange, Name, NodeId, Sha256, Token};
use host_util::lock::MutexExt;

use crate::base::log::Log;

const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// A checksum is needed for only a moment, and an image whose checksum was dropped is read back.
const CHECKSUMS_MAX: usize = 64;

/// The image imports in progress on this node. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct ImageImports {
    names: Arc<Mutex<BTreeSet<Name>>>,
    /// The checksums of the latest uploads, by the token of their file.
    checksums: Arc<Mutex<VecDeque<(Token, Sha256)>>>,
}

/// Marks an import as in progress until it is dropped.
#[derive(Debug)]
pub struct ImportGuard {
    all: ImageImports,
    name: Name,
}

impl ImageImports {
    fn names(&self) -> std::sync::MutexGuard<'_, BTreeSet<Name>> {
        self.names.locked()
    }

    /// Keeps a complete upload's checksum for the task that finishes its operation.
    pub(crate) fn remember_checksum(&self, file: Token, checksum: Sha256) {
        let mut checksums = self.checksums.locked();
        checksums.push_front((file, checksum));
        checksums.truncate(CHECKSUMS_MAX);
    }

    pub(crate) fn checksum(&self, file: Token) -> Option<Sha256> {
        let checksums = self.checksums.locked();
        checksums.iter().find(|it| it.0 == file).map(|it| it.1)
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

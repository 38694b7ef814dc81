//! Finds and repairs registrations that the array lists, but does not honor.
//!
//! A new iSCSI login leaves the former session's registration behind. When that one is preempted, Linux LIO refuses the
//! new session's writes too, until a registration is *added*. Replacing its key is not enough, so the registration
//! must first be removed: by this host if it has a second path, and otherwise by another host.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_model::storage::lun::LunStep;

use super::Shared;
use crate::error::{Result, ServerError};
use crate::session::Session;

const TEST_INTERVAL: Duration = Duration::from_secs(10);
/// The least time that other hosts get to preempt a key.
const PREEMPT_WAIT_MS: u64 = 1_000;

impl Shared {
    /// Renews the registrations of the paths that refuse writes. The gate must be drained.
    pub(super) async fn repair(&self, session: &Session, is_rejoining: bool) -> Result<()> {
        let (array, key) = (session.gate.array.clone(), session.key);
        // A whole device has no space for a test, but a refused write makes its host join again.
        let suspects = if is_rejoining && !self.writes_layout() {
            array.paths()
        } else {
            self.refused_paths(session).await?
        };
        if suspects.is_empty() {
            return Ok(());
        }
        let renewed = self.runtime.blocking(move || {
            for path in &suspects {
                if let Err(error) = array.renew(path, key) {
                    tracing::debug!(%path, %error, "cannot renew a registration");
                }
            }
            Ok(suspects)
        });
        let renewed = renewed.await?;
        // The key may have been evicted before it was registered again.
        session.confirm().await?;
        let refused = &self.refused_paths(session).await? & &renewed;
        if refused.is_empty() {
            Ok(())
        } else {
            Err(ServerError::PathsRefused(Vec::from_iter(refused)))
        }
    }

    /// Retires a drained session's key, so that another host removes all of its registrations.
    pub(super) async fn leave(&self, session: &Session) {
        if self
            .ledger
            .propose(session.key, LunStep::Leave)
            .await
            .is_ok()
        {
            // If all hosts leave together, the first to return preempts the others.
            let wait_ms = PREEMPT_WAIT_MS + self.runtime.random() % PREEMPT_WAIT_MS;
            self.runtime.sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    /// Returns when a path needs a repair, or leads to another LUN. A path that hangs here delays no other check.
    pub(super) async fn watch_writes(&self, session: &Session) {
        loop {
            self.runtime.sleep(TEST_INTERVAL).await;
            if !session.view().is_fenced {
                continue;
            }
            let Ok(refused) = self.refused_paths(session).await else {
                return;
            };
            // Without a quorum, the host could not open its gate again.
            if !refused.is_empty() && self.ledger.confirm().await.is_ok() {
                return;
            }
        }
    }

    async fn refused_paths(&self, session: &Session) -> Result<BTreeSet<String>> {
        if !self.writes_layout() {
            return Ok(BTreeSet::new());
        }
        let array = session.gate.array.clone();
        self.runtime
            .blocking(move || Ok(array.refused_paths()?))
            .await
    }
}

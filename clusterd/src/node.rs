//! A node's lifecycle: startup, creating or joining a cluster, and shutdown.
//!
//! ```text
//!  uninitialized ──init_cluster──► member of a new cluster
//!        └────────join──────────► member of an existing cluster
//! ```
//! `<data>/node.json` records which state the node is in. The admin API uses [`member::NodeHandle`].
//!
//! ```text
//!  start, serve                   start the services and the member's tasks
//!  bootstrap, restore, join       create a cluster, restore one from a backup, or join one
//!  predecessor, takeover          replace a lost cluster or its lost voters
//!  identity, rollback_detection   the stored identity, and whether the data directory is current
//!  networks                       the further addresses of this node, and the links to its peers
//!  reserve                        spare disk space for the Raft log
//!  stop                           shutdown
//! ```

use crate::member;

mod bootstrap;
mod identity;
mod join;
mod networks;
mod predecessor;
pub(crate) mod reserve;
mod restore;
mod rollback_detection;
mod serve;
mod start;
mod stop;
pub(crate) mod takeover;

pub use identity::{begin_anew, claim_folder, kept_identity};
pub use rollback_detection::{accept_folder, put_back};
pub use start::Node;

/// Finishes an initialization even if its caller disconnects. A partial one would hold the log and block the next
/// attempt.
async fn run_to_completion<T: Send + 'static>(
    initialization: impl Future<Output = Result<T, member::BeginError>> + Send + 'static,
) -> Result<T, member::BeginError> {
    match host_util::spawn(initialization).await {
        Ok(ended) => ended,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        },
    }
}

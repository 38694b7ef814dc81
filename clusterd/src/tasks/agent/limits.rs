//! Divides the node's migration bandwidth among its outgoing migrations.
//!
//! The shares change with the setting, and whenever a migration starts or ends. The agent therefore compares them with
//! the monitors' reported limits in every pass.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cluster_model::{ClusterState, NodeId};
use tokio::task::JoinSet;

use crate::resources::host::monitors::Table;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The last requested limit in bytes per second and its time, by monitor nonce.
#[derive(Debug, Default)]
pub(super) struct Limits(BTreeMap<u64, (u64, Instant)>);

impl Limits {
    /// Sends a new limit to each source monitor whose share has changed.
    pub(super) fn look(
        &mut self,
        me: NodeId,
        state: &ClusterState,
        monitors: &Table,
        tasks: &mut JoinSet<()>,
    ) {
        self.0.retain(|nonce, _| monitors.contains_key(nonce));
        for (&nonce, monitor) in monitors.iter() {
            let Some(progress) = &monitor.status.migration else {
                continue;
            };
            let migration = monitor.migration().and_then(|id| state.migrations.get(&id));
            let Some(migration) = migration.filter(|known| known.from == me && known.is_active())
            else {
                continue;
            };
            let share = state.bandwidth_of(migration);
            let was_asked =
                |(asked, at): &(u64, Instant)| *asked == share && at.elapsed() < RETRY_INTERVAL;
            if progress.bandwidth_max_bytes_s == share || self.0.get(&nonce).is_some_and(was_asked)
            {
                continue;
            }
            self.0.insert(nonce, (share, Instant::now()));
            let (monitor, id) = (monitor.clone(), migration.id);
            tasks.spawn(async move {
                if let Err(error) = monitor.limit_migration(id, share).await {
                    tracing::warn!(migration = %id, %error, "cannot change the migration's bandwidth limit");
                }
            });
        }
    }
}

//! Aborts a live storage move to this node before it fills a volume. The log refuses an abort after the cutover.

use std::time::Duration;

use cluster_model::Command;

use crate::host::Host;
use crate::log::Log;

/// Longer than the interval of volume probes, so that no check sees a probe from before the move.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn watch_moves(log: Log, host: Host) {
    loop {
        let before = log.state().applied;
        tokio::time::sleep(POLL_INTERVAL).await;
        let state = log.state();
        for known in state.migrations.values() {
            // Only its source can abort a move between clusters.
            let is_incoming =
                known.to == log.raft.node() && known.is_active() && !known.is_import();
            if !is_incoming || known.id.0 > before.0 {
                continue;
            }
            let checked = known
                .disks
                .iter()
                .filter(|disk| !disk.made)
                .try_for_each(|disk| host.check_space(&state, disk.volume, false));
            let Err(shortage) = checked else {
                continue;
            };
            let (migration, reason) = (known.id, shortage.to_string());
            let abort = Command::AbortMigration { migration, reason };
            if let Err(error) = log.propose_own(abort).await {
                tracing::warn!(%migration, %error, "cannot abort a storage move that lacks space");
            }
        }
    }
}

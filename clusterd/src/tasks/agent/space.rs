//! Aborts a storage move to this node, or a move from another cluster, before it fills a volume.
//!
//! The log that decides the move refuses an abort after the cutover.

use std::time::Duration;

use cluster_model::remote::Request;
use cluster_model::{ClusterState, Command, Migration, VolumeId};

use super::AgentContext;
use crate::tasks::remote::client::exchange;

/// Longer than the interval of volume probes, so that no check sees a probe from before the move.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn watch_moves(context: AgentContext) {
    loop {
        let before = context.log.state().applied;
        tokio::time::sleep(POLL_INTERVAL).await;
        let state = context.log.state();
        for known in state.migrations.values() {
            if known.to != context.me.node || !known.is_active() || known.id.0 > before.0 {
                continue;
            }
            let checked = (written_volumes(&state, known).into_iter())
                .try_for_each(|volume| context.host.check_space(&state, volume, false));
            if let Err(shortage) = checked
                && let Err(error) = abort(&context, &state, known, shortage.to_string()).await
            {
                tracing::warn!(migration = %known.id, %error, "cannot abort a move that lacks space");
            }
        }
    }
}

/// The volumes to which a migration copies files.
fn written_volumes(state: &ClusterState, migration: &Migration) -> Vec<VolumeId> {
    let arriving = state.vms.get(&migration.vm);
    let arriving = arriving.filter(|_| migration.is_import());
    let files = arriving.into_iter().flat_map(|vm| vm.files());
    let copies = migration.disks.iter().chain(files).filter(|it| !it.made);
    copies.map(|file| file.volume).collect()
}

async fn abort(
    context: &AgentContext,
    state: &ClusterState,
    migration: &Migration,
    reason: String,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    match state.remotes.imports.get(&migration.id) {
        // The source may have committed, and an abort in this log would then cost the guest its memory.
        Some(import) => {
            let request = Request::Abort {
                key: import.key,
                reason,
            };
            exchange(&context.dialer, state, &import.cluster, &request).await?;
        }
        None => {
            let migration = migration.id;
            let abort = Command::AbortMigration { migration, reason };
            context.log.propose_own(abort).await?;
        }
    }
    Ok(())
}

//! Stops a node: for a planned restart, with its host, or immediately.

use std::sync::Arc;
use std::time::Duration;

use super::{Node, identity};
use crate::member::{Member, NodeError, NodeHandle};
use crate::resources::lease::heartbeat;
use crate::tasks::service::shutdown;

/// A planned stop announces the longest absence that the log allows.
const ABSENCE: Duration = Duration::from_millis(cluster_model::ABSENT_MS_MAX as u64);
/// The timeout for all steps of a planned stop together.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout of the leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

impl Node {
    /// Stops gracefully: announces a planned absence, so that the guests keep running, and transfers the leadership.
    pub async fn stop(self) {
        let member = self.handle.member();
        if let Some(member) = &member {
            let ends = shutdown::of_host().await.is_some();
            let leave = self.handle.leave(member, ends);
            if tokio::time::timeout(STOP_TIMEOUT, leave).await.is_err() {
                tracing::warn!("the shutdown was not announced in time; guests may pause");
            }
        }
        self.end(member).await;
    }

    /// Stops at once without any announcement, like a crash.
    pub async fn crash(self) {
        let member = self.handle.member();
        self.handle.abort_tasks();
        self.end(member).await;
    }

    /// Stops a removed node's monitors and sets its files aside, so that it restarts without a cluster.
    pub async fn forget(self) -> Result<(), NodeError> {
        let member = self.handle.member();
        let data_dir = self.handle.config().data_dir.clone();
        self.handle.abort_tasks();
        if let Some(member) = &member {
            let why = "its node was removed from the cluster";
            member.host.monitors.end_all(why).await;
        }
        self.end(member).await;
        identity::put_aside(&data_dir).map_err(|source| NodeError::DataDir {
            path: data_dir,
            source,
        })
    }

    async fn end(self, member: Option<Arc<Member>>) {
        self.handle.abort_tasks();
        self.stop_serving.cancel();
        let _ = self.serving.await;
        if let Some(member) = member {
            let left = member.host.monitors.table().borrow().len();
            member.host.watchdog.end(left, &member.state()).await;
            member.host.monitors.let_go();
            member.log.raft.shutdown().await;
        }
    }
}

impl NodeHandle {
    /// Performs a planned stop. If the host also `ends`, stops the remaining monitors and the broker first.
    async fn leave(&self, member: &Arc<Member>, ends: bool) {
        self.abort_tasks();
        let Member {
            me,
            log,
            host,
            lease,
            ..
        } = &**member;
        let left = ends && host.monitors.end_all("host shutdown").await > 0;
        if ends {
            host.broker.end().await;
        }
        if left {
            // Announce no absence, so that the VMs fail over as soon as the lease expires.
            tracing::info!("VMs were still on this node; other nodes will restart them");
        } else {
            match heartbeat::announce_absence(me, log, host, lease, ABSENCE).await {
                Ok(()) => {
                    tracing::info!(absence_s = ABSENCE.as_secs(), "announced a planned absence")
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot announce a planned absence; guests may pause");
                }
            }
        }
        if !member.log.raft.is_leader() {
            return;
        }
        let status = member.log.raft.metrics();
        let successor = status
            .members
            .iter()
            .filter(|(id, status)| **id != me.node && status.voter)
            .max_by_key(|(_, status)| status.matched)
            .map(|(id, _)| *id);
        if let Some(successor) = successor {
            match member
                .log
                .raft
                .transfer_leadership(successor, TRANSFER_TIMEOUT)
                .await
            {
                Ok(()) => tracing::info!(to = %successor, "transferred the leadership"),
                Err(error) => tracing::warn!(%error, "cannot transfer the leadership"),
            }
        }
    }
}

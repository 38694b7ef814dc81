//! Stops a node: for a planned restart, with its host, or immediately.

use std::sync::Arc;
use std::time::Duration;

use super::{Node, identity};
use crate::lease::heartbeat;
use crate::member::{Member, NodeError, NodeHandle};
use crate::service::shutdown;

/// A planned stop: as long as the log may wait for `clusterd` to come back.
const ABSENCE: Duration = Duration::from_millis(cluster_model::ABSENT_MS_MAX as u64);
/// How long the steps of a planned stop may take together.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long another node may take to take over the lead.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

impl Node {
    /// A planned stop: the log is told of the absence, the guests run on, somebody else leads.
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

    /// Stops at once, as a crash would: nothing is announced. For tests.
    pub async fn crash(self) {
        let member = self.handle.member();
        self.handle.abort_tasks();
        self.end(member).await;
    }

    /// Ends the membership of a node that was taken out of its cluster: its monitors go, and what it kept is put aside, so
    /// that it begins as one that belongs to no cluster.
    ///
    /// # Errors
    /// When its folder cannot be changed.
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
    /// The steps of a planned stop. When the host `ends` too, whatever still runs here ends now and in order.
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
            // Nobody is to wait for this node: others start its machines as soon as its lease has run out.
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

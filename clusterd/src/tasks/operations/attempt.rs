//! One assignment of an operation to this node, and its reports to the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_model::operations::{Operation, OperationCommand, Report};
use cluster_model::{ClusterState, Command, VolumeId};

use super::Fault;
use crate::base::log::CommandError;
use crate::member::{Member, NodeHandle};
use crate::resources::host::volume_files::VolumeFiles;

/// Progress is written to the log this often, if there is any.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// The pause before a report is proposed again, while there is no leader.
const REPORT_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct Attempt {
    pub(crate) node: NodeHandle,
    pub(crate) member: Arc<Member>,
    /// The record as it was when the attempt began.
    pub(crate) operation: Arc<Operation>,
    progress: Arc<Progress>,
}

struct Progress {
    done_bytes: AtomicU64,
    total_bytes: AtomicU64,
}

impl Attempt {
    pub(crate) fn new(node: NodeHandle, member: Arc<Member>, operation: Arc<Operation>) -> Attempt {
        let progress = Arc::new(Progress {
            done_bytes: operation.done_bytes.into(),
            total_bytes: operation.total_bytes.into(),
        });
        Attempt {
            node,
            member,
            operation,
            progress,
        }
    }

    fn current_in(&self, state: &ClusterState) -> Result<Arc<Operation>, Fault> {
        let began = &self.operation;
        let is_same = |it: &&Arc<Operation>| {
            (it.attempt, it.runner, it.is_open()) == (began.attempt, began.runner, began.is_open())
        };
        let record = state.operations.records.get(&began.id);
        record
            .filter(is_same)
            .cloned()
            .ok_or_else(Fault::superseded)
    }

    /// The record as it is now, unless the attempt is over.
    pub(crate) fn current(&self) -> Result<Arc<Operation>, Fault> {
        self.current_in(&self.member.state())
    }

    /// Waits until the record satisfies a condition, or the attempt is over.
    pub(crate) async fn wait_until(
        &self,
        condition: impl Fn(&Operation) -> bool,
    ) -> Result<Arc<Operation>, Fault> {
        let mut states = self.member.log.raft.state();
        loop {
            let current = self.current_in(&states.borrow_and_update())?;
            if condition(&current) {
                return Ok(current);
            }
            states.changed().await.map_err(|_| Fault::superseded())?;
        }
    }

    /// Records a report, and waits for a quorum as long as the attempt lasts.
    pub(crate) async fn report(&self, report: Report) -> Result<(), Fault> {
        loop {
            let command = Command::Operation(Box::new(OperationCommand::Report {
                id: self.operation.id,
                attempt: self.operation.attempt,
                report: report.clone(),
            }));
            match self.member.log.propose_own(command).await {
                Ok(_) => return Ok(()),
                Err(CommandError::Rejected(why)) => return Err(Fault::Transient(why.to_string())),
                Err(CommandError::Propose(_) | CommandError::Behind(_)) => {
                    tokio::time::sleep(REPORT_PAUSE).await;
                    self.current()?;
                }
            }
        }
    }

    pub(crate) fn set_progress(&self, done_bytes: u64) {
        self.progress
            .done_bytes
            .store(done_bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_total(&self, total_bytes: u64) {
        self.progress
            .total_bytes
            .store(total_bytes, Ordering::Relaxed);
    }

    /// Runs `work`, and reports its progress meanwhile.
    pub(crate) async fn with_progress<T>(&self, work: impl Future<Output = T>) -> T {
        let report = async {
            let mut reported = self.progress.done_bytes.load(Ordering::Relaxed);
            loop {
                tokio::time::sleep(PROGRESS_EVERY).await;
                let done_bytes = self.progress.done_bytes.load(Ordering::Relaxed);
                if std::mem::replace(&mut reported, done_bytes) != done_bytes {
                    let progress = Report::Progress {
                        done_bytes,
                        total_bytes: self.progress.total_bytes.load(Ordering::Relaxed),
                    };
                    let _ = self.report(progress).await;
                }
            }
        };
        tokio::select! {
            result = work => result,
            never = report => never,
        }
    }
}

/// The files of a volume, as this node reaches them.
pub(crate) fn files_of(member: &Member, volume: VolumeId) -> Result<VolumeFiles, Fault> {
    let state = member.state();
    let volume = state.volumes.get(&volume);
    let volume = volume.ok_or_else(|| Fault::permanent("E-NOTFOUND", "the volume was removed"))?;
    Ok(VolumeFiles::new(&member.host.broker, &state, volume))
}

/// The uid under which this node accesses disks.
pub(crate) fn uid_of(member: &Member) -> u32 {
    let state = member.state();
    state.nodes.get(&member.me.node).map_or(0, |node| node.uid)
}

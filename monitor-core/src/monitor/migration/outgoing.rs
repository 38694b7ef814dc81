//! Starts, limits and cancels an outgoing migration, on requests from `clusterd`. One attempt runs at a time, in its
//! own task.
//!
//! The outcome of a failure depends on *quiet*, the source's promise to keep the guest paused. Before the promise, the
//! guest continues here under its existing run permit. After it, the destination may take over, so the guest stays
//! paused until the Raft log aborts the migration and `clusterd` supplies a new fencing token (a *re-key*) and permit.

use std::sync::Arc;

use cluster_model::ids::MigrationId;
use host_util::failpoint;
use migration_core::tls::SetupError;
use migration_core::{
    CopyStatus, Credentials, HostError, SendError, SendFailed, SendStage, SendStatus, send,
    send_stream,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::storage::{OutgoingDisk, StorageCopy};
use super::{
    CANCEL_TIMEOUT, CancelError, Job, Migration, MovedSnapshotFile, SendRefused, SendRequest, Side,
    relay, source,
};
use crate::hypervisor::OutgoingMemory;
use crate::monitor::{Monitor, SnapshotError};
use crate::phase::{Event, Phase};

/// The reason why an attempt to send the VM or its disks ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum AttemptError {
    #[error("the cluster aborted the migration")]
    Aborted,
    #[error("a disk to be copied does not belong to the VM")]
    UnknownDisk,
    #[error(transparent)]
    Failpoint(#[from] failpoint::Tripped),
    #[error(transparent)]
    Tls(#[from] SetupError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Disks(HostError),
    #[error(transparent)]
    Send(SendFailed),
}

impl Monitor {
    /// Starts sending the VM. A repeated request for the same migration changes nothing.
    pub fn send(self: &Arc<Self>, request: SendRequest) -> Result<(), SendRefused> {
        self.begin(Job::Vm(Box::new(request)))
    }

    pub(super) fn begin(self: &Arc<Self>, job: Job) -> Result<(), SendRefused> {
        let (migration, cap) = match &job {
            Job::Vm(request) => (request.id, request.options.cap.clone()),
            Job::Disks(request) => (request.id, request.cap.clone()),
        };
        let (status, watch_status) = watch::channel(SendStatus::default());
        let (cancel, abandon, over) = (
            CancellationToken::new(),
            CancellationToken::new(),
            CancellationToken::new(),
        );
        let failure = watch::Sender::new(String::new());
        let (copied, disks) = watch::channel(CopyStatus::default());
        {
            let mut state = self.lock();
            if let Some(Migration {
                id,
                side: Side::Sending { over, .. },
                ..
            }) = &state.migration
            {
                if *id == migration {
                    return Ok(());
                }
                if !over.is_cancelled() {
                    return Err(SendRefused::Busy(*id));
                }
            }
            if state.phase != Phase::Running {
                return Err(SendRefused::NotRunning(state.phase));
            }
            let side = Side::Sending {
                status: watch_status.clone(),
                cancel: cancel.clone(),
                abandon: abandon.clone(),
                over: over.clone(),
                failure: failure.clone(),
                cap,
                disks: disks.clone(),
            };
            state.migration = Some(Migration {
                id: migration,
                side,
                in_place: matches!(job, Job::Disks(_)),
                permit_ns: 0,
                running_ns: 0,
            });
        }
        let span = tracing::info_span!("send the machine", %migration);
        match &job {
            Job::Vm(request) => {
                tracing::info!(%migration, to = ?request.addresses, "sending the VM");
                crate::telemetry::lies_under(&span, &request.traceparent);
            }
            Job::Disks(_) => tracing::info!(%migration, "moving the disks in place"),
        }
        let monitor = self.clone();
        host_util::spawn(relay(
            Arc::downgrade(self),
            watch_status.clone(),
            over.clone(),
        ));
        host_util::spawn(relay(Arc::downgrade(self), disks, over.clone()));
        host_util::spawn(final_sent(watch_status, over.clone()));
        let sending = async move {
            // Trimming the change trackers now keeps that work out of the downtime.
            let _exact: Vec<_> = (monitor.machine.current_disks().iter())
                .map(|disk| disk.cow_disk().track_exactly())
                .collect();
            let attempt = async {
                match job {
                    Job::Vm(request) => monitor.attempt(*request, (status, copied), cancel).await,
                    Job::Disks(request) => {
                        let moved = monitor.move_in_place(request, (status, copied), cancel);
                        moved.await.map_err(AttemptError::Disks)
                    }
                }
            };
            let ended = tokio::select! {
                ended = attempt => ended,
                () = abandon.cancelled() => Err(AttemptError::Aborted),
            };
            if let Err(error) = ended {
                let reason = error.to_string();
                tracing::warn!(reason, "could not send the VM");
                failure.send_replace(reason);
                monitor.give_up_cutover().await;
            }
            over.cancel();
            monitor.notify();
        };
        host_util::spawn(sending.instrument(span));
        Ok(())
    }

    /// Changes the bandwidth limit; 0 removes it.
    pub fn limit(&self, migration: MigrationId, bytes_s: u64) -> Result<(), CancelError> {
        match &self.lock().migration {
            Some(Migration {
                id,
                side: Side::Sending { cap, .. },
                ..
            }) if *id == migration => {
                cap.set(bytes_s);
                Ok(())
            }
            _ => Err(CancelError::Unknown(migration)),
        }
    }

    /// Opens the disks to be copied, followed by their snapshot files.
    pub(super) async fn open_outgoing_disks(
        &self,
        numbers: &[u32],
        snapshot_files: &[MovedSnapshotFile],
    ) -> Result<Vec<OutgoingDisk>, AttemptError> {
        let disks = self.machine.current_disks();
        let own = |number: usize| {
            let disk = disks.get(number);
            disk.ok_or(AttemptError::UnknownDisk)
        };
        let mut outgoing = Vec::new();
        for number in numbers {
            outgoing.push(OutgoingDisk::disk(own(*number as usize)?.clone()));
        }
        for moved in snapshot_files {
            let file = self.open_file(moved.disk, &moved.path, moved.token).await?;
            outgoing.push(OutgoingDisk::snapshot(own(moved.disk)?, moved, file));
        }
        Ok(outgoing)
    }

    async fn attempt(
        self: &Arc<Self>,
        request: SendRequest,
        (status, copied): (watch::Sender<SendStatus>, watch::Sender<CopyStatus>),
        cancel: CancellationToken,
    ) -> Result<(), AttemptError> {
        failpoint::reach("source.setup").await?;
        let credentials = Credentials {
            migration_id: request.id.0,
            ticket: request.ticket,
        };
        let connector = self.connector(&request)?;
        let disks = self
            .open_outgoing_disks(&request.disks, &request.snapshot_files)
            .await?;
        let storage_copy = (!disks.is_empty()).then(|| {
            Arc::new(StorageCopy::begin(
                disks,
                connector.clone(),
                credentials,
                request.options.clone(),
                copied,
                cancel.clone(),
            ))
        });
        let (options, copy) = (request.options, storage_copy.clone());
        let sent = match self.machine.outgoing() {
            OutgoingMemory::Pages(memory) => {
                let vm = Arc::new(source::Source::new(self.clone(), memory, copy));
                send(connector, credentials, vm, options, status, cancel).await
            }
            OutgoingMemory::Stream(stream) => {
                let vm = (
                    Arc::new(source::Source::new(self.clone(), (), copy)),
                    stream,
                );
                send_stream(connector, credentials, vm, options, status, cancel).await
            }
        };
        match sent {
            Ok(sent) => {
                let agreed = sent.status.agreed;
                tracing::debug!(version = agreed.version, capabilities = %agreed.capabilities, "sent");
                tracing::info!(status = ?sent.status.timings, "the destination has received the VM");
                self.lock().serving = sent.serving;
                Ok(())
            }
            Err(mut failed) => {
                self.lock().serving = failed.serving.take();
                // A failed disk copy cancels the attempt, so report its error as the cause.
                let disk_error = match &storage_copy {
                    Some(storage_copy) if matches!(failed.cause, SendError::Cancelled) => {
                        storage_copy.failure().await
                    }
                    _ => None,
                };
                Err(disk_error.map_or(AttemptError::Send(failed), AttemptError::Disks))
            }
        }
    }

    /// Ends migration `id` after the Raft log has aborted it, and returns whether *quiet* was promised. If so, the
    /// guest stays paused until a re-key and a new permit. Otherwise it continues under its old permit.
    pub async fn cancel(&self, id: MigrationId, reason: &str) -> Result<bool, CancelError> {
        if !self.is_migration(id) || !self.end_send_inner(reason, true).await? {
            return Err(CancelError::Unknown(id));
        }
        Ok(self.lock().said_quiet)
    }

    /// Ends the current attempt, unless it has promised *quiet*.
    pub(in crate::monitor) async fn end_send(&self, reason: &str) {
        if let Err(error) = self.end_send_inner(reason, false).await {
            tracing::warn!(%error, "cannot stop the migration");
        }
    }

    /// Ends the attempt, after *quiet* only if `also_quiet` is set. Returns whether this monitor is a source.
    async fn end_send_inner(&self, reason: &str, also_quiet: bool) -> Result<bool, CancelError> {
        let (cancel, abandon, over, failure) = match &self.lock().migration {
            Some(Migration {
                side:
                    Side::Sending {
                        cancel,
                        abandon,
                        over,
                        failure,
                        ..
                    },
                ..
            }) => (
                cancel.clone(),
                abandon.clone(),
                over.clone(),
                failure.clone(),
            ),
            _ => return Ok(false),
        };
        if over.is_cancelled() {
            // The transfer succeeded but the log aborted the migration, so the status must report a failure.
            if also_quiet && failure.borrow().is_empty() {
                failure.send_replace(reason.to_owned());
                self.notify();
            }
            return Ok(true);
        }
        tracing::info!(reason, "stopping the migration");
        cancel.cancel();
        let ended = async {
            // The promise may be given at any moment until the attempt has ended.
            let mut changes = self.watch();
            loop {
                if self.lock().said_quiet {
                    if !also_quiet {
                        return;
                    }
                    abandon.cancel();
                }
                tokio::select! {
                    () = over.cancelled() => return,
                    _ = changes.changed() => {}
                }
            }
        };
        tokio::time::timeout(CANCEL_TIMEOUT, ended)
            .await
            .map_err(|_| CancelError::TimedOut)?;
        Ok(true)
    }

    /// Recovers from a failed attempt. A VM that was paused but has not promised *quiet* resumes under the permit that
    /// the gate returned, or is frozen if its lease has expired.
    pub(super) async fn give_up_cutover(&self) {
        let _operation = self.operation.lock().await;
        let permit = {
            let mut state = self.lock();
            if state.phase != Phase::Stopping {
                return;
            }
            state.cutover_permit.take()
        };
        self.machine.settled().await;
        let stepped = self.step(Event::GaveUp).and_then(|_| match permit {
            Some(permit) => match self.machine.gate().run(permit) {
                Ok(_) => {
                    self.announce();
                    self.step(Event::Permitted)
                }
                Err(error) => {
                    tracing::warn!(%error, "the VM is frozen after an aborted cutover");
                    self.machine.gate().hold();
                    Ok(Phase::Frozen)
                }
            },
            None => {
                self.machine.gate().hold();
                Ok(Phase::Frozen)
            }
        });
        if let Err(error) = stepped {
            tracing::error!(%error, "cannot record the aborted cutover in this phase");
        }
    }
}

/// Triggers the failpoint `source.after_final` once the destination has confirmed everything. Before that, kernel
/// buffers would decide which data survives this process.
async fn final_sent(mut status: watch::Receiver<SendStatus>, over: CancellationToken) {
    let sent = async {
        let reached = |status: &SendStatus| status.stage == SendStage::Complete;
        status.wait_for(reached).await.is_ok()
    };
    let sent = tokio::select! {
        biased;
        sent = sent => sent,
        () = over.cancelled() => false,
    };
    if sent && let Err(error) = failpoint::reach("source.after_final").await {
        tracing::warn!(%error, "ignoring a failure injected after the final frame");
    }
}

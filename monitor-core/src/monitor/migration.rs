//! Starts, tracks and cancels the monitor's migrations, as source or destination.

mod channels;
mod in_place;
mod listeners;
mod post_copy;
mod sink;
mod source;
mod storage;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cluster_model::ids::MigrationId;
use host_util::failpoint;
use migration_core::tls::{ExpectedSource, Fingerprint, SetupError};
use migration_core::{
    BandwidthCap, CopyStatus, Credentials, DiskSink, DiskStreams, PostCopyStatus, ReceiveOptions,
    ReceiveStage, ReceiveStatus, SendError, SendOptions, SendStage, SendStatus, Ticket, receive,
    receive_stream, send, send_stream, take_disks,
};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::Monitor;
use crate::dedicated_runtime;
use crate::hypervisor::{IncomingMemory, OutgoingMemory};
use crate::phase::{Event, Phase};
pub use channels::ExpectError;
pub(crate) use channels::FINGERPRINT_BYTES;
pub(crate) use in_place::CopyRequest;
pub(super) use in_place::DiskCopy;
pub(crate) use storage::MovedSnapshotFile;
use storage::{IncomingDisk, OutgoingDisk, StorageCopy};

/// How long a cancelled attempt may take to end; its goodbye is bounded well below.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a destination waits to be called: as long as a source asks whether it is ready, which comes before. Where the
/// source's monitor dies in between, its machine stands still for as long.
const SOURCE_TIMEOUT: Duration = Duration::from_nanos(cluster_model::node::flow::READY_PATIENCE_NS);

/// What the source is asked to do.
#[derive(Clone, Debug)]
pub struct SendRequest {
    pub(crate) id: MigrationId,
    pub(crate) addresses: Vec<SocketAddr>,
    /// Of this host, where each of them is called from; none: the kernel's choice.
    pub(crate) from: Vec<IpAddr>,
    pub(crate) ticket: Ticket,
    pub(crate) destination: Fingerprint,
    pub(crate) options: SendOptions,
    /// Which of the machine's disks go along.
    pub(crate) disks: Vec<u32>,
    pub(crate) snapshot_files: Vec<MovedSnapshotFile>,
    /// Whether memory is to go by RDMA, where it can.
    pub(crate) by_rdma: bool,
    /// W3C; empty while tracing is off.
    pub(crate) traceparent: String,
}

/// What a source sends.
enum Job {
    Vm(Box<SendRequest>),
    Disks(CopyRequest),
}

/// Why nothing is sent.
#[derive(Debug, thiserror::Error)]
pub enum SendRefused {
    /// The request itself.
    #[error("cannot send the VM: {0}")]
    Malformed(String),
    /// Another migration is under way.
    #[error("cannot send the VM: migration {0} is in progress")]
    Busy(MigrationId),
    /// It does not run.
    #[error("cannot send the VM while it is {0}")]
    NotRunning(Phase),
}

/// Why a cancel was refused.
#[derive(Debug, thiserror::Error)]
pub enum CancelError {
    /// There is no such migration here.
    #[error("this monitor is not the source of migration {0}")]
    Unknown(MigrationId),
    /// The attempt does not end.
    #[error("the migration did not stop within {CANCEL_TIMEOUT:?}; try again")]
    TimedOut,
}

/// Why a destination cannot wait for its source.
#[derive(Debug, thiserror::Error)]
pub enum IncomingError {
    /// An address cannot be listened on.
    #[error("cannot listen for the migration on {address}: {source}")]
    Listen {
        /// Where.
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// Its channels cannot be sealed.
    #[error("cannot accept the migration: {0}")]
    Setup(#[from] SetupError),
    /// The host has no threads left for it.
    #[error("cannot start threads for the migration: {0}")]
    Threads(#[source] io::Error),
}

/// The migration under way in this monitor, or the last one.
#[derive(Debug)]
pub(super) struct Migration {
    pub(super) id: MigrationId,
    pub(super) side: Side,
    /// Whether the guest stays in this monitor.
    in_place: bool,
    pub(super) permit_ns: u64,
    pub(super) running_ns: u64,
}

#[derive(Debug)]
pub(super) enum Side {
    Sending {
        status: watch::Receiver<SendStatus>,
        /// Ends the attempt before quiet.
        cancel: CancellationToken,
        /// Ends the attempt after quiet, on the log's word.
        abandon: CancellationToken,
        /// Cancelled when the attempt is over and the monitor has drawn its consequences.
        over: CancellationToken,
        failure: watch::Sender<String>,
        cap: BandwidthCap,
        /// How far the disks are that go along.
        disks: watch::Receiver<CopyStatus>,
    },
    Receiving {
        status: watch::Receiver<ReceiveStatus>,
        expected: ExpectedSource,
    },
}

/// How far a migration has come, as far as somebody acts upon it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Sending {
        stage: SendStage,
        over: bool,
    },
    Receiving {
        stage: ReceiveStage,
        ran: bool,
        rest: PostCopyStatus,
    },
}

impl Monitor {
    /// Begins to send the machine. Asking again for the same migration changes nothing.
    ///
    /// # Errors
    /// See [`SendRefused`].
    pub fn send(self: &Arc<Self>, request: SendRequest) -> Result<(), SendRefused> {
        self.begin(Job::Vm(Box::new(request)))
    }

    fn begin(self: &Arc<Self>, job: Job) -> Result<(), SendRefused> {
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
        tokio::spawn(relay(
            Arc::downgrade(self),
            watch_status.clone(),
            over.clone(),
        ));
        tokio::spawn(relay(Arc::downgrade(self), disks, over.clone()));
        tokio::spawn(final_sent(watch_status, over.clone()));
        let sending = async move {
            let attempt = async {
                match job {
                    Job::Vm(request) => monitor.attempt(*request, (status, copied), cancel).await,
                    Job::Disks(request) => {
                        let moved = monitor.move_in_place(request, (status, copied), cancel);
                        moved.await.map_err(|error| error.to_string())
                    }
                }
            };
            let ended = tokio::select! {
                ended = attempt => ended,
                () = abandon.cancelled() => Err("the cluster aborted the migration".into()),
            };
            if let Err(reason) = ended {
                tracing::warn!(reason, "could not send the VM");
                failure.send_replace(reason);
                monitor.give_up_cutover().await;
            }
            over.cancel();
            monitor.notify();
        };
        tokio::spawn(sending.instrument(span));
        Ok(())
    }

    /// Sends no more than that from now on; 0: as much as it can.
    ///
    /// # Errors
    /// [`CancelError::Unknown`].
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

    /// The disks that go along, then their snapshots' files.
    async fn open_leaving(
        &self,
        numbers: &[u32],
        snapshot_files: &[MovedSnapshotFile],
    ) -> Result<Vec<OutgoingDisk>, String> {
        let disks = self.machine.current_disks();
        let own = |number: usize| {
            let disk = disks.get(number);
            disk.ok_or("a disk to be copied does not belong to the VM")
        };
        let mut leaving = Vec::new();
        for number in numbers {
            leaving.push(OutgoingDisk::disk(own(*number as usize)?.clone()));
        }
        for moved in snapshot_files {
            let opened = self.open_file(moved.disk, &moved.path, moved.token).await;
            let file = opened.map_err(|error| error.to_string())?;
            leaving.push(OutgoingDisk::snapshot(
                own(moved.disk)?,
                moved.snapshot,
                file,
            ));
        }
        Ok(leaving)
    }

    async fn attempt(
        self: &Arc<Self>,
        request: SendRequest,
        (status, copied): (watch::Sender<SendStatus>, watch::Sender<CopyStatus>),
        cancel: CancellationToken,
    ) -> Result<(), String> {
        failpoint::reach("source.setup")
            .await
            .map_err(|error| error.to_string())?;
        let credentials = Credentials {
            migration_id: request.id.0,
            ticket: request.ticket,
        };
        let connector = self
            .connector(&request)
            .map_err(|error| error.to_string())?;
        let disks = self
            .open_leaving(&request.disks, &request.snapshot_files)
            .await?;
        let along = (!disks.is_empty()).then(|| {
            Arc::new(StorageCopy::begin(
                disks,
                connector.clone(),
                credentials,
                request.options.clone(),
                copied,
                cancel.clone(),
            ))
        });
        let (options, copy) = (request.options, along.clone());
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
            Err(failed) => {
                let why = failed.to_string();
                self.lock().serving = failed.serving;
                // What ended the copying ended the rest.
                let of_disks = match &along {
                    Some(along) if matches!(failed.cause, SendError::Cancelled) => {
                        along.why().await
                    }
                    _ => None,
                };
                Err(of_disks.unwrap_or(why))
            }
        }
    }

    /// Ends the sending of `id`; answers whether *quiet* was said. Where it was not, the guest goes
    /// on by the permit it had; where it was, it stays stopped until a re-key and a permit. Called
    /// once the log has said abort.
    ///
    /// # Errors
    /// See [`CancelError`].
    pub async fn cancel(&self, id: MigrationId, reason: &str) -> Result<bool, CancelError> {
        if !self.is_migration(id) || !self.end_send_inner(reason, true).await? {
            return Err(CancelError::Unknown(id));
        }
        Ok(self.lock().said_quiet)
    }

    /// Ends an attempt that has not said quiet; one that has stays as it is.
    pub(super) async fn end_send(&self, reason: &str) {
        if let Err(error) = self.end_send_inner(reason, false).await {
            tracing::warn!(%error, "cannot stop the migration");
        }
    }

    /// Answers whether this monitor sends.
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
            // The destination had it all, and the log said abort: that is how this ended, and who asks is told.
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

    /// The cutover was given up. A machine that had stopped for it and not said quiet goes on by the
    /// permit that the gate gave back, if its lease still runs; else it is frozen.
    async fn give_up_cutover(&self) {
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

    /// Waits for the source, on the machine file's addresses; for a destination, once, at start.
    ///
    /// # Errors
    /// See [`IncomingError`].
    pub async fn receive(self: &Arc<Self>) -> Result<(), IncomingError> {
        let Some(incoming) = &self.config.incoming else {
            return Ok(());
        };
        let disks = self.take_disks_along();
        let memory = self.machine.incoming();
        let threads = match &memory {
            IncomingMemory::Pages(pages) if pages.late_pages().is_some() => {
                dedicated_runtime::threads("memory").map_err(IncomingError::Threads)?
            }
            _ => Handle::current(),
        };
        let listen = incoming.listen.clone();
        let binding = threads.spawn(async move { listeners::Listeners::bind(&listen).await });
        let listeners = binding.await.map_err(io::Error::from);
        let listeners = listeners.map_err(IncomingError::Threads)??;
        let addresses = listeners.addresses().map(|address| address.to_string());
        let addresses = addresses.collect();
        let expected = ExpectedSource::default();
        let acceptor = self.acceptor(listeners, expected.clone())?;
        let id = incoming.migration;
        let credentials = Credentials {
            migration_id: incoming.source_migration.0,
            ticket: incoming.ticket,
        };
        let (status, watch_status) = watch::channel(ReceiveStatus::default());
        {
            let mut state = self.lock();
            state.incoming_addresses = addresses;
            let side = Side::Receiving {
                status: watch_status.clone(),
                expected,
            };
            state.migration = Some(Migration {
                id,
                side,
                in_place: false,
                permit_ns: 0,
                running_ns: 0,
            });
        }
        self.notify();
        tokio::spawn(relay(
            Arc::downgrade(self),
            watch_status,
            CancellationToken::new(),
        ));
        let (rest, others) = (status.subscribe(), Handle::current());
        let monitor = self.clone();
        threads.spawn(async move {
            let options = ReceiveOptions {
                source_timeout: SOURCE_TIMEOUT,
                ..ReceiveOptions::default()
            };
            let received = async {
                failpoint::reach("sink.setup")
                    .await
                    .map_err(|error| error.to_string())?;
                let cancel = monitor.ended.child_token();
                let received = match memory {
                    IncomingMemory::Pages(pages) => {
                        let vm = Arc::new(sink::Sink::new(monitor.clone(), pages, disks));
                        receive(acceptor, credentials, vm, options, status, cancel).await
                    }
                    IncomingMemory::Stream(stream) => {
                        let vm = (
                            Arc::new(sink::Sink::new(monitor.clone(), (), disks)),
                            stream,
                        );
                        receive_stream(acceptor, credentials, vm, options, status, cancel).await
                    }
                };
                received.map_err(|error| error.to_string())
            };
            match received.await {
                Ok(received) => {
                    let bytes = received.status.received_bytes;
                    tracing::info!(bytes, "received the VM");
                    if let Some(fetching) = received.fetching {
                        // It waits for locks that who waits for memory may hold.
                        others.spawn(monitor.clone().fetch_rest(fetching, rest));
                    }
                }
                // Once the state is loaded, what becomes of the source's connection changes nothing.
                Err(reason) if monitor.lock().phase != Phase::Incoming => {
                    tracing::info!(reason, "the source disconnected after the VM was received");
                }
                Err(reason) => monitor.fail(&format!("could not receive the VM: {reason}")),
            }
            if let Err(error) = failpoint::reach("sink.after_complete").await {
                monitor.fail(&error.to_string());
            }
        });
        Ok(())
    }
}

impl Monitor {
    /// Has disks put in their place that come along, where some do: by whoever is let in for that.
    fn take_disks_along(self: &Arc<Self>) -> Option<DiskStreams> {
        let copies = self.machine.take_copies();
        if copies.is_empty() {
            return None;
        }
        let sink = |disk| Arc::new(IncomingDisk(disk)) as Arc<dyn DiskSink>;
        let sinks = copies.into_iter().map(sink).collect();
        let (streams, taken) = mpsc::channel(1);
        let monitor = self.clone();
        let taking = tokio::spawn(async move {
            if let Err(error) = take_disks(taken, sinks).await {
                monitor.fail(&format!("could not receive the VM's disks: {error}"));
            }
        });
        self.lock().taking = Some(taking);
        Some(streams)
    }

    /// From now on nothing is written any more on the disks that came along, but by the machine.
    pub(super) async fn disks_are_here(&self) {
        let taking = self.lock().taking.take();
        if let Some(taking) = taking {
            taking.abort();
            let _ = taking.await;
        }
    }
}

impl Migration {
    /// The guest was let go, out of phase `was`.
    pub(super) fn ran(&mut self, was: Phase, permit_ns: u64, running_ns: u64) {
        let has_switched = self.in_place && matches!(was, Phase::Quiet { .. });
        if was == Phase::Complete || has_switched {
            (self.permit_ns, self.running_ns) = (permit_ns, running_ns);
        }
    }

    pub(super) fn misses_memory(&self) -> bool {
        match &self.side {
            Side::Sending { .. } => false,
            Side::Receiving { status, .. } => status.borrow().rest != PostCopyStatus::Whole,
        }
    }

    pub(super) fn stage(&self) -> Stage {
        match &self.side {
            Side::Sending { status, over, .. } => Stage::Sending {
                stage: status.borrow().stage,
                over: over.is_cancelled(),
            },
            Side::Receiving { status, .. } => Stage::Receiving {
                stage: status.borrow().stage,
                ran: self.running_ns != 0,
                rest: status.borrow().rest,
            },
        }
    }
}

/// Turns changes of a migration's status into changes of the monitor's.
async fn relay<T: Send + Sync + 'static>(
    monitor: std::sync::Weak<Monitor>,
    mut status: watch::Receiver<T>,
    over: CancellationToken,
) {
    loop {
        tokio::select! {
            changed = status.changed() => if changed.is_err() { return },
            () = over.cancelled() => return,
        }
        let Some(monitor) = monitor.upgrade() else {
            return;
        };
        monitor.notify();
    }
}

/// Reaches the failpoint `source.after_final` as soon as the destination has said that *final* and all before
/// it arrived: until then it depends on the kernel's buffers what outlives this process.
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

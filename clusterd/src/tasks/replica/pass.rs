//! Sends one pass to the other cluster.
//!
//! ```text
//!  snapshot ─► Reader ─► spool, in memory ─► parts of about half a second ─► the receiver
//! ```
//! The snapshot is deleted as soon as it has been read, so a pass that fits the spool costs the guest the same on any link.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::remote::{PassPlan, ReplicaRequest, ReplicaResponse, Request, Response};
use cluster_model::replica::{PassId, PassPosition, Replica, ReplicaSnapshot, ReplicaStep, sender};
use cluster_model::{ClusterState, Vm};
use host_util::failpoint;
use host_util::lock::MutexExt;
use proto::peer as wire;
use proto::peer::replica_data_client::ReplicaDataClient;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::transport::Channel;

use super::ReplicaError;
use super::blocks::{self, PART_BYTES_MAX, PIECE_BYTES_MAX};
use super::differences::Reader;
use super::worker::{CAPTURE_TIME_MAX, Worker};
use crate::resources::host::broker::DiskPart;
use crate::resources::net::Dialer;
use crate::tasks::operations::bandwidth::Pacer;
use crate::tasks::remote::client::{self, Unreachable};

/// The compressed data that one pass holds in memory.
const SPOOL_BYTES: usize = 96 << 20;
/// The share of the spool that an entry takes besides its data.
const ENTRY_BYTES: usize = 256;
/// The passes that one node sends to one cluster at a time. Copies that take long have their own slots.
const SHORT_PASSES_MAX: usize = 3;
const LONG_PASSES_MAX: usize = 2;
/// A part should take this long, so that the connection's keepalive probes do not wait behind it.
const PART_TIME: Duration = Duration::from_millis(500);
/// A part may wait for the receiver's settle time.
const CALL_TIMEOUT: Duration = Duration::from_secs(180);
/// The time for which a pass keeps its spool while the link is down.
const OUTAGE_MAX: Duration = Duration::from_secs(25);
const RETRY: Duration = Duration::from_millis(500);
/// The interval between the progress reports of a long pass.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Limits this node's concurrent work on replicas.
#[derive(Default)]
pub(super) struct Slots {
    /// The slots for short and for long passes, by cluster.
    passes: Mutex<BTreeMap<String, [Arc<Semaphore>; 2]>>,
    /// The node verifies one slice at a time.
    pub(super) verification: tokio::sync::Mutex<()>,
}

/// The right to send a pass.
pub(super) struct Slot {
    _permit: Option<OwnedSemaphorePermit>,
    /// The slots for long passes, if this is one for short ones.
    long: Option<Arc<Semaphore>>,
}

impl Slots {
    pub(super) async fn wait(&self, vm: &Vm, now_ms: u64) -> Slot {
        let replica = vm.replica.as_deref();
        let cluster = replica
            .map(|it| it.target.cluster.clone())
            .unwrap_or_default();
        let new = || [SHORT_PASSES_MAX, LONG_PASSES_MAX].map(|it| Arc::new(Semaphore::new(it)));
        let [short, long] = self
            .passes
            .locked()
            .entry(cluster)
            .or_insert_with(new)
            .clone();
        let pass = vm.outgoing_pass().map(|it| it.id);
        let age_ms = pass
            .and(replica)
            .map_or(0, |it| now_ms.abs_diff(it.sending.began_at_ms));
        // A slot of an interrupted short pass is given up again if that takes long.
        let is_long = vm.pass_bases(pass.unwrap_or(PassId(0))).next().is_none()
            || (Duration::from_millis(age_ms) > CAPTURE_TIME_MAX
                && vm.outgoing_pass().is_some_and(|it| it.done_permille > 0));
        let (own, long) = if is_long {
            (long, None)
        } else {
            (short, Some(long))
        };
        Slot {
            _permit: own.acquire_owned().await.ok(),
            long,
        }
    }
}

impl Slot {
    /// Frees a slot for short passes by taking one for long ones. Returns `false` if there is none.
    fn prolong(&mut self) -> bool {
        let Some(long) = self.long.clone() else {
            return true;
        };
        let taken = long.try_acquire_owned().ok();
        let is_taken = taken.is_some();
        if is_taken {
            (self._permit, self.long) = (taken, None);
        }
        is_taken
    }
}

/// A piece, or only an advance of the position.
struct Entry {
    piece: Option<wire::PassPiece>,
    to: PassPosition,
    is_exact: bool,
    _space: OwnedSemaphorePermit,
}

/// The writing end of a pass's spool.
pub(super) struct Spool {
    entries: mpsc::UnboundedSender<Entry>,
    space: Arc<Semaphore>,
}

impl Spool {
    pub(super) async fn push(
        &self,
        piece: Option<wire::PassPiece>,
        to: PassPosition,
        is_exact: bool,
    ) -> Result<(), ReplicaError> {
        let bytes = ENTRY_BYTES + piece.as_ref().map_or(0, |it| it.data.len());
        let space = self.space.clone().acquire_many_owned(bytes as u32).await;
        let entry = Entry {
            piece,
            to,
            is_exact,
            _space: space.map_err(|_| ReplicaError::Superseded)?,
        };
        self.entries
            .send(entry)
            .map_err(|_| ReplicaError::Superseded)
    }
}

/// The way to the node that writes the replica.
pub(super) struct Link {
    dialer: Dialer,
    cluster: String,
    label: String,
    address: String,
    key: wire::PassKey,
}

impl Link {
    pub(super) fn new(
        worker: &Worker,
        replica: &Replica,
        address: &str,
        key: wire::PassKey,
    ) -> Link {
        Link {
            dialer: worker.member.dialer.clone(),
            cluster: replica.target.cluster.clone(),
            label: worker.member.state().remotes.label(&replica.target.cluster),
            address: cluster_model::remote::printable(address),
            key,
        }
    }

    async fn call<T, F>(
        &self,
        call: impl FnOnce(ReplicaDataClient<Channel>) -> F,
    ) -> Result<T, ReplicaError>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let unreachable =
            |why: String| Unreachable::new(&self.label, format!("{}: {why}", self.address));
        let channel = self.dialer.remote_channel(&self.cluster, &self.address);
        let channel = channel.map_err(|error| unreachable(error.to_string()))?;
        let why =
            match tokio::time::timeout(CALL_TIMEOUT, call(ReplicaDataClient::new(channel))).await {
                Ok(Ok(reply)) => return Ok(reply.into_inner()),
                Ok(Err(status)) if status.code() == tonic::Code::FailedPrecondition => {
                    return Err(ReplicaError::Refused {
                        cluster: self.label.clone(),
                        why: cluster_model::remote::printable(status.message()),
                    });
                }
                Ok(Err(status)) => client::describe(&status),
                Err(_) => "no answer".to_owned(),
            };
        self.dialer
            .forget_remote_channel(&self.cluster, &self.address);
        Err(unreachable(why).into())
    }

    pub(super) async fn digest(
        &self,
        mut request: wire::DigestSliceRequest,
    ) -> Result<wire::DigestSliceReply, ReplicaError> {
        request.key = Some(self.key);
        self.call(async |mut client| client.digest(request).await)
            .await
    }

    pub(super) async fn sums(
        &self,
        from: PassPosition,
    ) -> Result<wire::SumBlocksReply, ReplicaError> {
        let (key, from) = (Some(self.key), blocks::to_wire(from));
        let request = wire::SumBlocksRequest { key, from };
        self.call(async |mut client| client.sum(request).await)
            .await
    }
}

/// Sends a pass from the position that the receiver has, and records its end. Also returns if it must wait for a slot.
pub(super) async fn send(
    worker: &Worker,
    pass: PassId,
    slot: Option<Slot>,
) -> Result<(), ReplicaError> {
    let state = worker.member.state();
    let vm = worker.record(&state)?;
    let replica = vm.replica.as_deref().ok_or(ReplicaError::Superseded)?;
    let capture = vm.replica_snapshot(ReplicaSnapshot::Capture(pass));
    let at_ms = capture.map_or(replica.sending.began_at_ms, |it| it.at_ms);
    let bases = intact_bases(worker, &state, vm, pass).await?;
    let mut response = begin(worker, pass, &bases).await?;
    if let ReplicaResponse::Plan(plan) = &response {
        let key = wire::PassKey {
            replica: replica.id.0,
            pass: pass.0,
            since: plan.since.0,
        };
        let link = Link::new(worker, replica, &plan.address, key);
        if !transfer(worker, &link, (pass, plan), slot).await? {
            return Ok(());
        }
        response = begin(worker, pass, &bases).await?;
    }
    let ReplicaResponse::Complete { is_point } = response else {
        return Err(ReplicaError::Superseded);
    };
    failpoint::reach("replica.before_sent").await?;
    let point_at_ms = is_point.then_some(at_ms);
    worker.report(ReplicaStep::Sent { pass, point_at_ms }).await
}

/// The earlier passes whose trackers have missed no write by another program.
pub(super) async fn intact_bases(
    worker: &Worker,
    state: &ClusterState,
    vm: &Vm,
    pass: PassId,
) -> Result<Vec<PassId>, ReplicaError> {
    let mut intact = Vec::new();
    for (id, tracker) in vm.pass_bases(pass) {
        let mut is_stale = false;
        for disk in 0..tracker.disk_bytes.len() {
            let part = DiskPart {
                disk,
                snapshot: tracker.id,
                since: Some(tracker.id),
                offset: 0,
            };
            is_stale |= worker
                .member
                .host
                .broker
                .is_tracker_stale(state, vm, &part)
                .await?;
        }
        intact.extend((!is_stale).then_some(id));
    }
    Ok(intact)
}

/// Announces the pass until the receiver has a plan for it, or has completed it.
async fn begin(
    worker: &Worker,
    pass: PassId,
    bases: &[PassId],
) -> Result<ReplicaResponse, ReplicaError> {
    /// The receiver creates the VM, defines it and records the pass.
    const STEPS_MAX: usize = 4;
    for _ in 0..STEPS_MAX {
        let (state, now_ms) = (worker.member.state(), worker.member.host.clock.wall_ms());
        let vm = worker.record(&state)?;
        // The offer must have the disks of the tracker.
        vm.outgoing_pass()
            .filter(|it| it.id == pass)
            .ok_or(ReplicaError::Superseded)?;
        let offer = sender::announcement(&state, vm, (pass, bases.to_vec()), now_ms);
        let offer = offer.map_err(|why| ReplicaError::Waits(why.in_words(&state)))?;
        match ask(worker, &state, ReplicaRequest::Begin(Box::new(offer))).await? {
            ReplicaResponse::Repeat => {}
            response => return Ok(response),
        }
    }
    Err(ReplicaError::Invalid("it has no plan for the pass"))
}

/// Sends a request to the cluster that has the replica.
pub(super) async fn ask(
    worker: &Worker,
    state: &ClusterState,
    request: ReplicaRequest,
) -> Result<ReplicaResponse, ReplicaError> {
    let replica = worker.record(state)?.replica.as_deref();
    let cluster = &replica.ok_or(ReplicaError::Superseded)?.target.cluster;
    let request = Request::Replica(request);
    match client::exchange(&worker.member.dialer, state, cluster, &request).await? {
        Response::Replica(response) => Ok(response),
        Response::Busy(why) | Response::Refused(why) => {
            let cluster = state.remotes.label(cluster);
            Err(ReplicaError::Refused { cluster, why })
        }
        _ => Err(ReplicaError::Invalid("it does not concern a replica")),
    }
}

/// Returns `false` if the pass has given up its slot before the end.
async fn transfer(
    worker: &Worker,
    link: &Link,
    (pass, plan): (PassId, &PassPlan),
    slot: Option<Slot>,
) -> Result<bool, ReplicaError> {
    let (entries, spooled) = mpsc::unbounded_channel();
    let space = Arc::new(Semaphore::new(SPOOL_BYTES));
    let reader = Reader {
        worker,
        link,
        spool: Spool { entries, space },
        pass,
        method: plan.method,
        position: plan.position,
        is_exact: true,
        theirs: Default::default(),
        next_sums: None,
    };
    let read = async {
        reader.read(&plan.sources).await?;
        // If this fails, the end of the pass deletes the snapshot.
        let _ = worker.report(ReplicaStep::Release { pass }).await;
        std::future::pending().await
    };
    let sender = Sender {
        worker,
        link,
        pass,
        plan,
        spooled,
        slot,
    };
    tokio::select! {
        biased;
        failed = read => failed,
        sent = sender.send() => sent,
    }
}

/// Empties the spool.
struct Sender<'a> {
    worker: &'a Worker,
    link: &'a Link,
    pass: PassId,
    plan: &'a PassPlan,
    spooled: mpsc::UnboundedReceiver<Entry>,
    slot: Option<Slot>,
}

impl Sender<'_> {
    async fn send(mut self) -> Result<bool, ReplicaError> {
        let (mut position, mut pacer) = (self.plan.position, Pacer::new());
        let (began, mut reported) = (Instant::now(), Instant::now());
        let mut budget = 4 * PIECE_BYTES_MAX as usize;
        while (position.disk as usize) < self.plan.sources.len() {
            let state = self.worker.member.state();
            let vm = self.worker.record(&state)?;
            let replica = vm
                .replica
                .as_ref()
                .filter(|_| vm.outgoing_pass().is_some_and(|it| it.id == self.pass));
            let replica = replica.ok_or(ReplicaError::Superseded)?;
            let (limit_bytes_s, has_problem) = (
                replica.options.bandwidth_max_bytes_s,
                replica.problem.is_some(),
            );
            let allowed = usize::try_from(limit_bytes_s / 2).ok().filter(|it| *it > 0);
            let part = self
                .next_part(position, budget.min(allowed.unwrap_or(budget)))
                .await?;
            let (bytes, to): (usize, _) = (
                part.pieces.iter().map(|it| it.data.len()).sum(),
                blocks::from_wire(part.to),
            );
            pacer.admit(limit_bytes_s, bytes).await;
            budget = match self.deliver(part).await? {
                took if took > 2 * PART_TIME => (budget / 2).max(1),
                took if took < PART_TIME && bytes >= budget => (budget * 2).min(PART_BYTES_MAX),
                _ => budget,
            };
            position = to;
            if has_problem || reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                let disk = self
                    .plan
                    .sources
                    .get(position.disk as usize)
                    .copied()
                    .flatten();
                let own = PassPosition {
                    disk: disk.unwrap_or(u32::MAX),
                    ..position
                };
                let (pass, done_permille) = (self.pass, vm.done_permille(own).max(1));
                self.worker
                    .report(ReplicaStep::Progress {
                        pass,
                        done_permille,
                    })
                    .await?;
            }
            // A pass that is read completely keeps its slot, because its spool may be the only source of a point.
            if began.elapsed() > CAPTURE_TIME_MAX
                && !self.slot.as_mut().is_none_or(Slot::prolong)
                && !self.spooled.is_closed()
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Waits for an entry, and adds those that are ready until the part has `budget` bytes of data.
    async fn next_part(
        &mut self,
        from: PassPosition,
        budget: usize,
    ) -> Result<wire::WritePassRequest, ReplicaError> {
        let mut part = wire::WritePassRequest {
            key: Some(self.link.key),
            from: blocks::to_wire(from),
            is_exact: true,
            ..Default::default()
        };
        let (mut data_bytes, mut disk_bytes) = (0, 0);
        let mut next = Some(self.spooled.recv().await.ok_or(ReplicaError::Superseded)?);
        while let Some(entry) = next.take() {
            (part.to, part.is_exact) = (blocks::to_wire(entry.to), part.is_exact && entry.is_exact);
            if let Some(piece) = entry.piece {
                data_bytes += piece.data.len();
                disk_bytes += piece.length as usize;
                part.pieces.push(piece);
            }
            if data_bytes < budget && disk_bytes + PIECE_BYTES_MAX as usize <= PART_BYTES_MAX {
                next = self.spooled.try_recv().ok();
            }
        }
        Ok(part)
    }

    /// Repeats a part while the link is down, and returns the duration of the successful call.
    async fn deliver(&self, part: wire::WritePassRequest) -> Result<Duration, ReplicaError> {
        let first = Instant::now();
        loop {
            let (began, request) = (Instant::now(), part.clone());
            match self
                .link
                .call(async |mut client| client.write(request).await)
                .await
            {
                Ok(_) => {
                    self.worker.succeeded();
                    return Ok(began.elapsed());
                }
                Err(ReplicaError::Unreachable(_)) if first.elapsed() < OUTAGE_MAX => {
                    self.worker.failed();
                    tokio::time::sleep(RETRY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

//! Compares slices of the primary's disks with the replica's, between passes; see [`verification`].
//!
//! A tracker lists a block before the guest overwrites it. It is read after the data, so it lists every block that was read
//! with newer contents than the replica has. Nothing here writes to a disk.

use std::time::{Duration, Instant};

use cluster_model::remote::{ReplicaRequest, ReplicaResponse, SlicePlan, SliceResult};
use cluster_model::replica::sender::{self, Duty};
use cluster_model::replica::verification::{self, Slice};
use cluster_model::replica::{PassId, ReplicaSnapshot, ReplicaStep, SliceOutcome};
use cluster_model::{ClusterState, SnapshotId, Vm};
use proto::peer as wire;

use super::checksums::{Blocks, READ_TIME_MAX, SliceReader};
use super::pass::{self, Link, Slots};
use super::worker::{PATIENCE, RETRY, Worker};
use super::{POLL_INTERVAL, ReplicaError};

/// The time for reading a slice once, even if a pass is due.
const READ_TIME_MIN: Duration = Duration::from_secs(1);
/// Reading a slice may also take the interval divided by this. A 1 TiB disk needs about a fiftieth.
const BUSY_DIVISOR: u64 = 30;
/// The longest pause after failures. It grows with their duration, because each attempt reads a slice.
const RETRY_MAX: Duration = Duration::from_secs(300);
/// The time that a monitor gets for taking a snapshot.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(15);
/// No pass has this ID, so all trackers count as bases.
const NO_PASS: PassId = PassId(0);

/// The failures of one VM's verification. They are counted apart from those of its passes, which go on meanwhile.
#[derive(Default)]
pub(super) struct Verifier {
    failing_since: Option<Instant>,
    retry_at: Option<Instant>,
}

impl Verifier {
    /// Compares the slice that is due, or waits briefly for its turn.
    pub(super) async fn run(&mut self, worker: &Worker, slots: &Slots) {
        if self.retry_at.is_some_and(|it| Instant::now() < it) {
            return tokio::time::sleep(POLL_INTERVAL).await;
        }
        let Ok(turn) = tokio::time::timeout(RETRY, slots.verification.lock()).await else {
            return;
        };
        let verified = verify(worker).await;
        drop(turn);
        let Err(error) = verified else {
            // The result takes a moment to return in the other cluster's report.
            (self.failing_since, self.retry_at) = (None, Some(Instant::now() + POLL_INTERVAL));
            return;
        };
        tracing::debug!(vm = %worker.vm, %error, "a slice of a replica has to be compared again");
        let failing = self
            .failing_since
            .get_or_insert_with(Instant::now)
            .elapsed();
        self.retry_at = Some(Instant::now() + failing.clamp(RETRY, RETRY_MAX));
        if failing >= PATIENCE {
            let problem = format!("cannot verify the replica: {error}");
            worker.report_stall(problem).await;
        }
    }
}

async fn verify(worker: &Worker) -> Result<(), ReplicaError> {
    let (state, clock) = (worker.member.state(), &worker.member.host.clock);
    let vm = worker.record(&state)?;
    let replica = vm.replica.as_deref().ok_or(ReplicaError::Superseded)?;
    if !verification::is_due(&state, vm, clock.wall_ms()) {
        return Ok(());
    }
    let bases = pass::intact_bases(worker, &state, vm, NO_PASS).await?;
    let offer = sender::announcement(&state, vm, (NO_PASS, bases), clock.wall_ms());
    let offer = offer.map_err(|why| ReplicaError::Waits(why.in_words(&state)))?;
    let request = ReplicaRequest::Slice(Box::new(offer));
    let plan = match pass::ask(worker, &state, request).await? {
        ReplicaResponse::Slice(plan) => *plan,
        ReplicaResponse::NeedsPass => return worker.perform(&state, vm, Duty::Track).await,
        _ => return Err(ReplicaError::Invalid("it has no plan for the slice")),
    };
    if let Some(slice) = Slice::due(vm, &plan.verification, clock.wall_ms()) {
        let comparison = Comparison {
            worker,
            state: &state,
            vm,
            plan: &plan,
            slice,
        };
        let outcome = comparison.run().await;
        if !comparison.is_valid().await? {
            return Ok(());
        }
        let request = ReplicaRequest::Compared(SliceResult {
            replica: replica.id,
            base: plan.base,
            began_at_ms: plan.verification.began_at_ms,
            outcome: outcome?,
        });
        pass::ask(worker, &state, request).await?;
    }
    // Only a pass ends a recorded stall.
    if replica.problem.is_some() {
        worker.perform(&state, vm, Duty::Track).await?;
    }
    Ok(())
}

/// The comparison of one slice.
struct Comparison<'a> {
    worker: &'a Worker,
    state: &'a ClusterState,
    vm: &'a Vm,
    plan: &'a SlicePlan,
    slice: Slice,
}

impl Comparison<'_> {
    async fn run(&self) -> Result<SliceOutcome, ReplicaError> {
        let (member, start) = (&*self.worker.member, self.slice.range.start);
        let replica = self.vm.replica.as_deref().ok_or(ReplicaError::Superseded)?;
        let tracker = (self.vm).replica_snapshot(ReplicaSnapshot::Tracker(self.plan.base));
        let tracker = tracker.ok_or(ReplicaError::Superseded)?.id;
        let mut sources = self.plan.sources.iter();
        let theirs = sources.position(|it| *it == Some(self.slice.disk));
        let theirs = theirs.ok_or(ReplicaError::Invalid("it lacks a disk"))?;
        // The data, the tracker and the replica are read in turn, and the next pass should not wait for that.
        let left_ms = sender::time_to_pass_ms(replica, member.host.clock.wall_ms());
        // Passes that leave no time must still let the round keep its schedule.
        let time_ms = (left_ms / 3).max(u64::from(replica.options.every_s) * 1_000 / BUSY_DIVISOR);
        let reader = SliceReader {
            member,
            state: self.state,
            vm: self.vm,
            disk: self.slice.disk as usize,
            time: Duration::from_millis(time_ms).clamp(READ_TIME_MIN, READ_TIME_MAX),
            is_requested: self.plan.verification.is_requested(),
        };
        let ours = reader.sums(self.slice.range.clone()).await?;
        let written = self.written(&reader, ours.end, tracker).await?;
        let request = wire::DigestSliceRequest {
            key: None,
            disk: theirs as u32,
            start,
            end: written.end,
            skipped: written.listed.clone(),
            time_ms: reader.time.as_millis() as u32,
        };
        let key = wire::PassKey {
            replica: replica.id.0,
            pass: self.plan.base.0,
            since: self.plan.since.0,
        };
        let link = Link::new(self.worker, replica, &self.plan.address, key);
        let reply = link.digest(request).await?;
        if !(start + 1..=written.end).contains(&reply.end) {
            return Err(ReplicaError::Invalid("a checksum covers another range"));
        }
        Ok(if reply.digest == ours.digest(reply.end, &written.listed) {
            self.slice.equal_until(self.vm, reply.end)
        } else {
            SliceOutcome::Differs
        })
    }

    /// Reads the tracker. A busy one marks whole regions ahead of the guest, which would hide them, unless there is a snapshot.
    async fn written(
        &self,
        reader: &SliceReader<'_>,
        end: u64,
        tracker: SnapshotId,
    ) -> Result<Blocks<u64>, ReplicaError> {
        let (worker, range) = (self.worker, self.slice.range.start..end);
        if self.vm.ownership.owner.is_none() {
            return reader.written(range, tracker).await;
        }
        worker.check_space(self.state, self.vm)?;
        let pass = PassId(rand::random());
        worker.report(ReplicaStep::CaptureTrackers { pass }).await?;
        let written = match tokio::time::timeout(CAPTURE_TIMEOUT, self.captured(pass)).await {
            Ok(Ok(())) => reader.written(range, tracker).await,
            Ok(Err(error)) => Err(error),
            Err(_) => Err(ReplicaError::Waits("its snapshot was not taken".into())),
        };
        worker.report(ReplicaStep::Release { pass }).await?;
        written
    }

    async fn captured(&self, pass: PassId) -> Result<(), ReplicaError> {
        let mut states = self.worker.member.log.raft.state();
        loop {
            let state = states.borrow_and_update().clone();
            let vm = self.worker.record(&state)?;
            let capture = vm.replica_snapshot(ReplicaSnapshot::Capture(pass));
            if capture.ok_or(ReplicaError::Superseded)?.taken {
                return Ok(());
            }
            let changed = states.changed().await;
            changed.map_err(|_| ReplicaError::Superseded)?;
        }
    }

    /// Whether the files that were read are still the VM's, and no other node has written them or begun a pass.
    async fn is_valid(&self) -> Result<bool, ReplicaError> {
        let member = &self.worker.member;
        let confirmed = member.log.raft.read_index().await;
        confirmed.map_err(|error| ReplicaError::Waits(error.to_string()))?;
        let facts = |vm: &Vm| {
            let tracker = vm.replica_snapshot(ReplicaSnapshot::Tracker(self.plan.base));
            let sending = vm.replica.as_ref().map(|it| it.sending.clone());
            let tracker = tracker.map(|it| it.is_made());
            (vm.ownership.owner, vm.disks.clone(), tracker, sending)
        };
        let state = member.state();
        Ok(facts(self.worker.record(&state)?) == facts(self.vm))
    }
}

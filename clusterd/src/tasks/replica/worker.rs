//! Carries out the duties of one VM's replica, and reports when they keep failing.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::replica::sender::{self, Duty};
use cluster_model::replica::{PassId, ReplicaSnapshot, ReplicaStep, verification};
use cluster_model::{ClusterState, Vm, VmId, VolumeId};
use host_util::failpoint;
use host_util::lock::MutexExt;

use super::pass::{self, Slots};
use super::verifier::Verifier;
use super::{POLL_INTERVAL, ReplicaError, claim, report, role_file};
use crate::member::Member;
use crate::resources::host::volume_files::VolumeFiles;

/// The pause after a failure.
pub(super) const RETRY: Duration = Duration::from_secs(1);
/// Failures for this long are recorded, which also cancels a switch. A restart of either daemon takes less.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// The same for a role that cannot be written, for which a failover may be waiting.
const ROLE_PATIENCE: Duration = Duration::from_secs(3);
/// The longest life of a running guest's snapshot, during which its first writes are slower and take space.
pub(super) const CAPTURE_TIME_MAX: Duration = Duration::from_secs(120);
/// The same while nothing can be sent.
const IDLE_CAPTURE_TIME_MAX: Duration = Duration::from_secs(15);

/// The state of the work on one VM.
pub(super) struct Worker {
    pub(super) member: Arc<Member>,
    pub(super) vm: VmId,
    /// The first of the failures since the last success.
    failing_since: Mutex<Option<Instant>>,
}

/// Runs until no duty is due.
pub(super) async fn run(member: Arc<Member>, vm: VmId, slots: Arc<Slots>) {
    let worker = Worker {
        member,
        vm,
        failing_since: Mutex::default(),
    };
    tokio::select! {
        () = worker.work(&slots) => {}
        () = worker.limit_captures() => {}
    }
}

impl Worker {
    pub(super) fn record<'s>(&self, state: &'s ClusterState) -> Result<&'s Vm, ReplicaError> {
        let vm = state.vms.get(&self.vm).filter(|it| it.replica.is_some());
        vm.ok_or(ReplicaError::Superseded)
    }

    pub(super) async fn report(&self, step: ReplicaStep) -> Result<(), ReplicaError> {
        report(&self.member, self.vm, step).await.map(drop)
    }

    /// Notes that the other cluster has taken data.
    pub(super) fn succeeded(&self) {
        *self.failing_since.locked() = None;
    }

    /// Notes a failure, and returns the time since the first.
    pub(super) fn failed(&self) -> Duration {
        self.failing_since
            .locked()
            .get_or_insert_with(Instant::now)
            .elapsed()
    }

    async fn work(&self, slots: &Slots) {
        let (mut states, mut slot) = (self.member.log.raft.state(), None);
        let mut reported: Option<Instant> = None;
        let (mut verifier, mut has_sent) = (Verifier::default(), false);
        loop {
            let state = states.borrow_and_update().clone();
            let now_ms = self.member.host.clock.wall_ms();
            let vm = self.record(&state).ok();
            let Some((vm, duty)) = vm.and_then(|vm| Some((vm, sender::duty(&state, vm, now_ms)?)))
            else {
                return;
            };
            // Passes that follow each other without a break must not suspend the verification.
            let is_overtaking = std::mem::take(&mut has_sent) && duty == Duty::Track;
            if duty == Duty::Verify || (is_overtaking && verification::is_due(&state, vm, now_ms)) {
                drop(state);
                slot = None;
                verifier.run(self, slots).await;
                continue;
            }
            // A pass takes its snapshot only when it can also send.
            if matches!(duty, Duty::Track | Duty::Capture(_) | Duty::Send(_)) && slot.is_none() {
                slot = Some(slots.wait(vm, now_ms).await);
                continue;
            }
            let (is_blocked, is_pass) = (
                matches!(duty, Duty::Blocked(_)),
                matches!(duty, Duty::Send(_)),
            );
            let patience = match duty {
                Duty::WriteRole(..) => ROLE_PATIENCE,
                _ => PATIENCE,
            };
            let done = match duty {
                Duty::Send(outgoing) => pass::send(self, outgoing.id, slot.take()).await,
                other => self.perform(&state, vm, other).await,
            };
            let Err(error) = done else {
                if is_pass {
                    has_sent = true;
                    self.succeeded();
                }
                continue;
            };
            tracing::debug!(vm = %vm.name, %error, "a step of a replica has to be repeated");
            let failing = self.failed();
            if failing >= IDLE_CAPTURE_TIME_MAX {
                slot = None;
            }
            if failing >= patience && reported.is_none_or(|it| it.elapsed() >= PATIENCE) {
                reported = Some(Instant::now());
                self.report_stall(error.to_string()).await;
            }
            drop(state);
            if is_blocked {
                let _ = tokio::time::timeout(RETRY, states.changed()).await;
            } else {
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    pub(super) async fn report_stall(&self, problem: String) {
        let state = self.member.state();
        let replica = self.record(&state).ok().and_then(|it| it.replica.as_ref());
        let is_known = replica.is_none_or(|it| {
            !it.is_primary() || (it.problem.as_ref() == Some(&problem) && it.switch.is_none())
        });
        if !is_known {
            tracing::warn!(vm = %self.vm, problem, "the replication has stalled");
            let _ = self.report(ReplicaStep::Stalled { problem }).await;
        }
    }

    pub(super) async fn perform(
        &self,
        state: &ClusterState,
        vm: &Vm,
        duty: Duty,
    ) -> Result<(), ReplicaError> {
        let id = vm.replica.as_ref().ok_or(ReplicaError::Superseded)?.id;
        let files = |volume: VolumeId| {
            let volume = state.volumes.get(&volume).ok_or(ReplicaError::Superseded)?;
            Ok::<_, ReplicaError>(VolumeFiles::new(&self.member.host.broker, state, volume))
        };
        let step = match duty {
            Duty::ReadRole(volume) => ReplicaStep::Restored {
                role: role_file::read(&files(volume)?, id).await?,
            },
            Duty::WriteRole(volume, role) => {
                role_file::write(&files(volume)?, id, role).await?;
                failpoint::reach("replica.after_role").await?;
                let revision = role.revision;
                ReplicaStep::Recorded { revision, volume }
            }
            Duty::Settle => return claim::claim(&self.member, vm.id).await.map(drop),
            Duty::Track => {
                self.check_space(state, vm)?;
                ReplicaStep::Track {
                    pass: PassId(rand::random()),
                }
            }
            Duty::Capture(pass) => ReplicaStep::Capture { pass },
            Duty::Blocked(why) => return Err(ReplicaError::Waits(why)),
            Duty::Release(pass) => ReplicaStep::Release { pass },
            Duty::Send(_) | Duty::Verify => return Err(ReplicaError::Superseded),
        };
        self.report(step).await
    }

    /// Only a running guest's snapshot takes space.
    pub(super) fn check_space(&self, state: &ClusterState, vm: &Vm) -> Result<(), ReplicaError> {
        let mut disks = vm.disks.iter().filter(|_| vm.ownership.owner.is_some());
        Ok(disks.try_for_each(|it| self.member.host.check_space(state, it.volume, false))?)
    }

    /// Deletes a pass's snapshot before it burdens the guest or its volume. The pass then reads the live disks.
    async fn limit_captures(&self) {
        let mut seen: Option<(PassId, Instant)> = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let state = self.member.state();
            let Ok(vm) = self.record(&state) else {
                continue;
            };
            let pass = vm
                .replica
                .as_ref()
                .and_then(|it| it.sending.pass)
                .map(|it| it.id);
            let Some(pass) =
                pass.filter(|id| vm.replica_snapshot(ReplicaSnapshot::Capture(*id)).is_some())
            else {
                continue;
            };
            let is_running = vm.ownership.owner.is_some();
            seen = seen.filter(|(id, _)| *id == pass && is_running);
            let age = seen.get_or_insert((pass, Instant::now())).1.elapsed();
            let failing = self.failing_since.locked().map(|it| it.elapsed().min(age));
            let is_over = age > CAPTURE_TIME_MAX
                || failing.is_some_and(|it| it > IDLE_CAPTURE_TIME_MAX)
                || self.check_space(&state, vm).is_err()
                || sender::must_release(&state, vm);
            if is_over && self.report(ReplicaStep::Release { pass }).await.is_err() {
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

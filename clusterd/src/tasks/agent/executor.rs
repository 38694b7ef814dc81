//! Performs the steps of the agent's flows. Each step is one call; `cluster_model::node::flow` decides which comes
//! next.
//!
//! A *flow* carries out the agent's decisions (*acts*) for one VM, such as a start or one side of a migration. To run a
//! guest, it *claims* the disks for a fencing token, *confirms* with a quorum that the token is current, and delivers a
//! *run permit* to the VM's monitor process. This module makes no such decision and cannot create a permit. Steps
//! identify monitors by their *nonce*, a random ID.

mod monitors;
mod ownership;
mod snapshots;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::node::agent::{Act, Ended};
use cluster_model::node::flow::{
    Answer, FailureKind, Flow, FlowContext, Next, Remark, Step, WaitReason,
};
use cluster_model::scheduling::ladder;
use cluster_model::{ClusterState, MigrationId, Vm, VmId};
use host_util::failpoint;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::readiness_timer::ReadinessTimer;
use super::step_error::StepError;
use super::{AgentContext, view};
use crate::resources::host::broker::Writer;
use crate::resources::host::luns;
use crate::resources::host::monitor_config::HostContext;
use crate::resources::host::monitors::Monitor;
use crate::resources::host::retries::Subject;
use crate::resources::host::san::San;
use crate::resources::host::watchdog::WatchedCall;

/// The largest random gap between a foreign token on a disk and the next token.
const TOKEN_GAP_MAX: u32 = 1 << 20;

/// Runs a flow to its end, including its final pause.
pub(super) async fn run(context: AgentContext, san: San, mut flow: Flow) -> Ended {
    let (retries, subject) = (context.host.retries.clone(), Subject::Vm(flow.vm()));
    let mut attempted = BTreeSet::new();
    let mut executor = Executor {
        state: flow.state().clone(),
        context,
        building: None,
        queued: None,
        san,
        asked_ready: None,
        skips_fill: false,
    };
    let mut answer = Answer::Begin;
    loop {
        let next = flow.next(answer, &executor.seen(flow.vm()));
        for (act, failure) in flow.take_failures() {
            retries.action_failed(subject.clone(), name(&act), &failure.why, Instant::now());
            let (vm, act, why) = (act.vm(), name(&act), failure.why);
            tracing::warn!(%vm, act, error = why, "an agent action failed");
        }
        for Remark::DidNotStop { vm, waited_ns } in flow.take_remarks() {
            let waited_s = waited_ns / 1_000_000_000;
            tracing::warn!(%vm, waited_s, "the guest did not shut down in time; forcing it off");
        }
        executor.note_asked(&next);
        let step = match next {
            Next::Do(step) => step,
            Next::Over { ended, pause_ns } => {
                if pause_ns > 0 {
                    // A volume that takes writes again ends the pause.
                    let mut unwritable = executor.context.host.broker.unwritable.subscribe();
                    let before = unwritable.borrow().clone();
                    let repaired = unwritable.wait_for(|now| !now.is_superset(&before));
                    drop(tokio::time::timeout(Duration::from_nanos(pause_ns), repaired).await);
                }
                if ended.failed {
                    attempted.clear();
                }
                retries.flow_ended(&subject, &attempted, Instant::now());
                return ended;
            }
        };
        match flow.act() {
            // A re-key is a part of another attempt, and succeeds between two failed starts.
            Some(Act::Rekey { .. }) => retries.set_next_attempt(&subject, None),
            Some(act) if attempted.insert(name(act)) => retries.attempting(&subject, name(act)),
            _ => {}
        }
        tracing::debug!(?step, "step");
        answer = match executor.step(flow.act(), step).await {
            Ok(answer) => answer,
            Err(error) => {
                // A failed start must not wait for its turn, only to terminate its monitor.
                drop(executor.queued.take());
                let mut failure = executor.explain_disk_with_data(flow.act(), error.failure());
                if let Some(Act::Start { vm, .. }) = flow.act()
                    && error.is_hosts_fault()
                    && (ladder::moves_failed_start(&executor.state, *vm)
                        || ladder::has_no_other_host(&executor.state, *vm))
                {
                    // Retry here meanwhile, as during a storage outage.
                    failure.kind = FailureKind::Storage;
                }
                let failure = executor.explain_missing_file(flow.act(), failure);
                Answer::Failed(failure.await)
            }
        };
    }
}

/// The resources of one flow.
pub(super) struct Executor {
    pub(super) context: AgentContext,
    san: San,
    /// The state that the acts were decided in.
    pub(super) state: Arc<ClusterState>,
    building: Option<JoinHandle<Result<Monitor, StepError>>>,
    /// Dropping this ends `building` if that still waits in the start queue.
    queued: Option<oneshot::Sender<()>>,
    /// Set while the flow polls a migration's destination.
    pub(super) asked_ready: Option<ReadinessTimer>,
    /// Set if the settle time before a fill was cut short, so that the fill must not write.
    pub(super) skips_fill: bool,
}

impl Executor {
    fn seen(&self, vm: VmId) -> FlowContext {
        // The lease before the state: see `FlowContext`.
        let lease_deadline_ns = self.context.lease.view().deadline_ns;
        let state = self.context.log.state();
        let table = self.context.host.monitors.table().borrow().clone();
        let now_ns = self.context.host.clock.boottime_ns();
        let of_vm = table.values().filter(|monitor| monitor.vm() == vm);
        FlowContext {
            lease_deadline_ns,
            monitors: of_vm
                .map(|monitor| view::monitor_view(self.context.me.node, &state, monitor, now_ns))
                .collect(),
            state,
            now_ns,
        }
    }

    /// Performs one step. On return, the state and the monitor table show its effects.
    async fn step(&mut self, act: Option<&Act>, step: Step) -> Result<Answer, StepError> {
        self.check_disk_owner(&step).await?;
        self.check_revert_files(act, &step).await?;
        let context = self.context.clone();
        match step {
            Step::EnsureBroker => {
                context.host.broker.ensure().await?;
                self.await_luns(None).await;
            }
            Step::MakeDisks {
                vm,
                token,
                incoming,
            } => {
                let vm = self.received(vm, incoming)?;
                let broker = &context.host.broker;
                match vm.growth() {
                    Some(_) if incoming.is_none() => {
                        failpoint::reach("agent.before_grow").await?;
                        let until_ns = self.idle_until_ns(vm.id, token);
                        broker
                            .grow_idle_disks(&self.state, &vm, token, until_ns)
                            .await?;
                    }
                    None if incoming.is_none() && vm.preparation_fills() => {
                        self.fill_stopped(vm.id, token).await?;
                    }
                    _ => broker.create_disks(&self.state, &vm, token).await?,
                }
            }
            Step::Propose(command) => self.propose(act, *command).await?,
            Step::Claim {
                vm,
                token,
                incoming,
            } => {
                let vm = self.received(vm, incoming)?;
                // A destination has had its maps since its monitor started.
                if incoming.is_none() {
                    let (files, broker) = (Vec::from_iter(vm.written()), &context.host.broker);
                    broker.load_maps(&self.state, vm.id, files).await;
                }
                self.claim(act, &vm, token).await?;
            }
            Step::Wait { ns, why } => {
                if let WaitReason::Settle(settle) = why {
                    let (settle_ms, measured_ms) = (settle.ms, settle.measured_ms);
                    tracing::info!(act = act.map(name), settle_ms, "settling");
                    if settle.is_bounded() {
                        tracing::warn!(
                            measured_ms,
                            settle_ms,
                            "the measured write latency exceeds the maximum settle time; waiting only for the maximum"
                        );
                    }
                }
                let waited = self.wait_unless_fill_ends(act, Duration::from_nanos(ns));
                let is_complete = waited.await;
                self.skips_fill |= !is_complete;
            }
            Step::VerifyAndCommit { vm, token } => {
                let (vm, broker) = (self.received(vm, None)?, &context.host.broker);
                broker.verify_and_commit(&self.state, &vm, token).await?;
            }
            Step::LookAtDisks { vm } => {
                let (vm, broker) = (self.received(vm, None)?, &context.host.broker);
                if let Some(token) = broker.look_at_disks(&self.state, &vm).await? {
                    let apart = rand::random_range(1..TOKEN_GAP_MAX);
                    return Ok(Answer::Newest { token, apart });
                }
            }
            Step::Build {
                vm,
                token,
                incoming,
            } => {
                self.await_luns(Some(vm)).await;
                let (received, broker) = (self.received(vm, incoming)?, &context.host.broker);
                let files = Vec::from_iter(received.written());
                broker.load_maps(&self.state, vm, files).await;
                drop(received);
                self.spawn_monitor(vm, token, incoming).await?
            }
            Step::Revert {
                vm,
                token,
                from,
                deadline_ns,
            } => return self.revert(vm, token, from, deadline_ns).await,
            Step::Merge { vm, deadline_ns } => return self.merge(vm, deadline_ns).await,
            Step::ClaimRetired { vm, token } => {
                let (vm, broker) = (self.vm(vm)?, &context.host.broker);
                let files = self.state.files_to_seal(vm);
                broker.load_maps(&self.state, vm.id, files.clone()).await;
                broker.claim_files(&self.state, vm.id, files, token).await?;
            }
            Step::CommitRetired { vm, token } => {
                let (vm, broker) = (self.vm(vm)?, &context.host.broker);
                let files = self.state.files_to_seal(vm);
                broker
                    .commit_files(&self.state, vm.id, files, token)
                    .await?;
            }
            Step::KeepSnapshots { nonce, snapshots } => {
                self.keep_snapshots(nonce, &snapshots).await?;
            }
            Step::TellWishes { nonce } => self.send_power_requests(nonce).await?,
            Step::MakeNewDisk { vm, token, device } => {
                self.make_new_disk(vm, token, device).await?
            }
            Step::SetDevices { nonce } => self.set_devices(nonce).await?,
            Step::CopyDisks { nonce, migration } => self.copy_disks(nonce, migration).await?,
            Step::FetchFiles { migration } => self.fetch_files(migration).await?,
            Step::AskCommit { migration, token } => self.ask_commit(migration, token).await?,
            Step::Built => {
                let building = self.building.take().ok_or(StepError::NotBuilding)?;
                let built = building.await.map_err(|_| StepError::BuildEnded)??;
                return Ok(Answer::Monitor(self.view(&built)));
            }
            Step::Confirm => {
                context.log.raft.read_index().await?;
                return Ok(Answer::Confirmed(context.log.state()));
            }
            Step::Rekey { nonce, token } => return self.rekey(nonce, token).await,
            Step::Run(permit) => self.use_permit(act, permit).await?,
            Step::End { nonce, why } => self.end(nonce, &why).await?,
            Step::Stop {
                nonce,
                token,
                forced,
            } => {
                let monitor = context.host.monitors.get(nonce)?;
                let timeout_s = self.vm(monitor.vm())?.shutdown_timeout_s();
                monitor.stop_within(token, forced, timeout_s).await?;
            }
            Step::Refresh { nonce } => context.host.monitors.refresh(nonce).await,
            Step::AskReady {
                to,
                migration,
                nonce,
            } => return self.ask_ready(to, migration, nonce).await,
            Step::Send {
                nonce,
                migration,
                ready,
                options,
            } => self.send(nonce, migration, ready, options).await?,
            Step::CancelSend { nonce, migration } => {
                let monitor = context.host.monitors.get(nonce)?;
                let cancelled = monitor
                    .cancel_migration(migration, "the migration was aborted")
                    .await;
                context.host.monitors.refresh(nonce).await;
                cancelled?;
            }
            Step::Report { vm, migration } => self.report(vm, migration).await?,
        }
        Ok(Answer::Done)
    }

    pub(super) fn vm(&self, vm: VmId) -> Result<&Vm, StepError> {
        self.state.vms.get(&vm).ok_or(StepError::NoVm { vm })
    }

    /// Arms the watchdog for the broker's writes to a VM's files, if they are in a shared directory.
    pub(super) async fn begin_writing(
        &self,
        vm: &Vm,
        deadline_ns: u64,
    ) -> Result<(Option<WatchedCall>, Writer), StepError> {
        let directories = self.state.shared_directories(vm);
        let watched = self.context.host.watchdog.watch_broker(directories).await?;
        let node = self.state.nodes.get(&self.context.me.node);
        let uid = node.map_or(0, |node| node.uid);
        let lease_id = rand::random();
        Ok((
            watched,
            Writer {
                uid,
                deadline_ns,
                lease_id,
            },
        ))
    }

    /// Returns the VM's record with the disks that it will have after the incoming migration.
    ///
    /// A preparation gets no snapshots. It writes none of their files, which may not even exist before the next start.
    pub(super) fn received(
        &self,
        vm: VmId,
        incoming: Option<MigrationId>,
    ) -> Result<Cow<'_, Vm>, StepError> {
        let received = self.state.as_received(vm, incoming);
        let mut received = received.ok_or(StepError::NoVm { vm })?;
        if incoming.is_none() && self.state.preparing_node(&received).is_some() {
            received.to_mut().snapshots.clear();
        }
        Ok(received)
    }

    fn view(&self, monitor: &Monitor) -> cluster_model::MonitorView {
        let now_ns = self.context.host.clock.boottime_ns();
        view::monitor_view(
            self.context.me.node,
            &self.context.log.state(),
            monitor,
            now_ns,
        )
    }

    /// Waits for the routes to this node's LUNs, or to those of one VM. A node that has just started lacks them.
    async fn await_luns(&self, vm: Option<VmId>) {
        let luns = luns::of_node(&self.state, self.context.me.node).map(|it| it.id);
        let luns = luns.filter(|id| vm.is_none_or(|vm| self.state.may_know_route(vm, *id)));
        let relays = self.context.host.broker.relays();
        relays.await_luns(Vec::from_iter(luns)).await;
    }

    pub(super) fn host_context(&self) -> HostContext<'_> {
        HostContext {
            node: self.context.me.node,
            address: self.context.me.config.storage_source(),
            relays: self.context.host.broker.relays(),
            qemu: &self.context.me.config.qemu,
        }
    }
}

/// Returns the indexes of the disks that a migration copies, given the VM as it will be received.
pub(super) fn copied_disks(vm: &Vm) -> impl Iterator<Item = usize> + '_ {
    let disks = vm.disks.iter().enumerate();
    disks
        .filter(|(_, disk)| !disk.made)
        .map(|(number, _)| number)
}

fn name(act: &Act) -> &'static str {
    match act {
        Act::Start { .. } => "start",
        Act::Revert { .. } => "revert",
        Act::TellWishes { .. } => "tell wishes",
        Act::SetDevices { .. } => "set devices",
        Act::Hotplug { .. } => "hot-plug",
        Act::CopyDisks { .. } => "copy disks",
        Act::SwitchDisks { .. } => "switch disks",
        Act::KeepSnapshots { .. } => "keep snapshots",
        Act::ReleaseSnapshots { .. } => "release snapshots",
        Act::AdvanceMerge { .. } => "advance merge",
        Act::SealSnapshots { .. } => "seal snapshots",
        Act::MergeSnapshot { .. } => "merge snapshot",
        Act::Rekey { .. } => "rekey",
        Act::TakeUpToken { .. } => "take up token",
        Act::Thaw { .. } => "thaw",
        Act::Kill { .. } => "kill",
        Act::StopGuest { .. } => "stop guest",
        Act::Release { .. } => "release",
        Act::Activated { .. } => "activated",
        Act::Rebooted { .. } => "rebooted",
        Act::PrepareIncoming { .. } => "prepare incoming",
        Act::Send { .. } => "send",
        Act::CancelSend { .. } => "cancel send",
        Act::ClaimForCutover { .. } => "claim for cutover",
        Act::RenewToken { .. } => "renew token",
        Act::ProposeCutover { .. } => "cutover",
        Act::EndPostCopy { .. } => "end post-copy",
        Act::LeaveCopies { .. } => "leave copies",
        Act::ProposeAbort { .. } => "abort",
        Act::RunAfterCutover { .. } => "run after cutover",
        Act::DiscardIncoming { .. } => "discard incoming",
        Act::ReportMigration { .. } => "report migration",
    }
}

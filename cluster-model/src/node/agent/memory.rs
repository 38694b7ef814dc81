//! Holds the agent's in-memory state between decisions, and turns decisions into work.
//!
//! Safety does not depend on this state: it is empty after a restart, and `decide` allows for that.

use std::collections::{BTreeMap, BTreeSet};

use super::changes::Changes;
use super::merges::Merges;
use super::{
    Act, Arrival, FlowKind, MonitorPhase, MonitorView, NodeObservation, NodeView, Side,
    decide_under,
};
use crate::ids::{MigrationId, Token, VmId};
use crate::replicated::command::ReleaseReason;
use crate::replicated::state::{ClusterState, Migration};
use crate::safeguards::Safeguards;

/// The time beyond the allowed downtime after which a paused source proposes an abort. It covers a commit, the claims
/// and an election, but does not keep the guest paused until a failed destination is declared lost.
const DOUBT_MAX_MS: u64 = 2_000;

/// One VM's actions, to be run in order.
#[derive(Clone, Debug, PartialEq)]
pub struct Work {
    pub vm: VmId,
    pub acts: Vec<Act>,
    /// `None` for monitor terminations and merges, which run beside the VM's flow.
    pub kind: Option<FlowKind>,
    /// Consecutive failures of this VM's flows, for the backoff.
    pub failures: u32,
}

/// The result of some [`Work`].
#[derive(Clone, Debug, PartialEq)]
pub struct Ended {
    pub vm: VmId,
    /// The monitors that it ended.
    pub nonces: Vec<u64>,
    /// Whether the work occupied the VM's single flow slot.
    pub is_flow: bool,
    /// Whether an act of it failed.
    pub failed: bool,
    pub learnt: Vec<FlowObservation>,
}

/// A result of a flow that neither the log nor the monitors show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlowObservation {
    /// Every file of the VM acknowledged the fencing token.
    Claimed(VmId, Token),
    /// The start failed for a reason other than its claim, so the VM is released.
    StartFailed(VmId, Token, ReleaseReason),
    /// The work was a step of a merge.
    MergeStepEnded,
}

/// The agent's state during one run of `clusterd`.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    safeguards: Safeguards,
    flows: BTreeMap<VmId, FlowKind>,
    /// Monitors that are being ended.
    ending: BTreeSet<u64>,
    begun: BTreeSet<(VmId, Token)>,
    claimed: BTreeSet<(VmId, Token)>,
    start_failures: BTreeMap<(VmId, Token), ReleaseReason>,
    prepared: BTreeSet<MigrationId>,
    /// Source monitors seen sending, and for which migration.
    sending_seen: BTreeMap<u64, MigrationId>,
    /// Migrations whose source monitor has exited. It may have sent everything first, so the VM is released only after
    /// the destination has cut over or the migration is aborted.
    quiet_lost: BTreeSet<MigrationId>,
    /// The time since which each post-copy source has been unreachable, in ns.
    cut_off_since: BTreeMap<MigrationId, u64>,
    /// The time since which each source has been paused for its cutover, in ns.
    quiet_since: BTreeMap<MigrationId, u64>,
    /// Consecutive failures of each VM's flows.
    failures: BTreeMap<VmId, u32>,
    merges: Merges,
    changes: Changes,
}

impl Memory {
    /// Creates an empty state with selected safeguards. [`Memory::default`] enables all of them.
    pub fn with(safeguards: Safeguards) -> Memory {
        Memory {
            safeguards,
            ..Memory::default()
        }
    }

    /// Returns the work to start now, and records it as in progress.
    pub fn look(&mut self, state: &ClusterState, sight: NodeObservation) -> Vec<Work> {
        self.changes.last = None;
        self.look_at_changes(state, sight)
    }

    /// Like [`Memory::look`], for successive states of one log. Between two entries, it decides only for the VMs whose
    /// monitors or flows have changed.
    pub fn look_at_changes(&mut self, state: &ClusterState, sight: NodeObservation) -> Vec<Work> {
        self.observe_monitors(state, &sight.monitors);
        let overdue = self.overdue(state, &sight);
        let cut_off = self.track_unreachable_sources(state, &sight);
        let merges = self.merges.look(state, &sight);
        let merges = merges.into_iter().map(|act| Work {
            vm: act.vm(),
            acts: vec![act],
            kind: None,
            failures: 0,
        });
        let view = NodeView {
            me: sight.me,
            incarnation: sight.incarnation,
            session_since: sight.session_since,
            lease_valid: sight.lease_valid,
            monitors: sight.monitors,
            flows: self.flows.clone(),
            begun: self.begun.clone(),
            claimed: self.claimed.clone(),
            start_failures: self.start_failures.clone(),
            prepared: self.prepared.clone(),
            quiet_lost: self.quiet_lost.clone(),
            overdue,
            cut_off,
        };
        let mut machines: BTreeMap<VmId, Vec<Act>> = BTreeMap::new();
        let changed = self.changes.take(state.applied, &view);
        for act in decide_under(state, &view, self.safeguards, changed.as_ref()) {
            self.changes.active.insert(act.vm());
            machines.entry(act.vm()).or_default().push(act);
        }
        self.changes.last = Some((state.applied, view));
        machines
            .into_iter()
            .filter_map(|(vm, acts)| self.begin(vm, acts))
            .chain(merges)
            .collect()
    }

    fn begin(&mut self, vm: VmId, acts: Vec<Act>) -> Option<Work> {
        let ends: Vec<u64> = acts.iter().filter_map(Act::ends).collect();
        if ends.iter().any(|nonce| self.ending.contains(nonce)) {
            return None;
        }
        // Never resume a monitor that is being terminated, regardless of the log.
        let mut goes_on = acts.iter().filter_map(Act::lets_run_on);
        if goes_on.any(|nonce| self.ending.contains(&nonce)) {
            return None;
        }
        // Only terminations may run beside the VM's flow.
        let kind = acts.iter().find_map(Act::flow_kind);
        if kind.is_some() && self.flows.contains_key(&vm) {
            return None;
        }
        self.ending.extend(&ends);
        if let Some(kind) = kind {
            self.flows.insert(vm, kind);
        }
        for act in &acts {
            self.note_begun(act);
        }
        Some(Work {
            vm,
            acts,
            kind,
            failures: self.failures.get(&vm).copied().unwrap_or(0),
        })
    }

    /// Notes what an act is about to begin, before it begins.
    fn note_begun(&mut self, act: &Act) {
        match act {
            Act::Start { vm, token, .. }
            | Act::Revert { vm, token, .. }
            | Act::TakeUpToken { vm, token, .. } => {
                self.begun.insert((*vm, *token));
            }
            Act::ClaimForCutover { vm, reserved, .. } => {
                self.begun.insert((*vm, *reserved));
            }
            // A release that times out can still commit, so no guest may start under its token.
            Act::Release { vm, expects, .. } => {
                self.begun.insert((*vm, *expects));
            }
            Act::PrepareIncoming { migration, .. } => {
                self.prepared.insert(*migration);
            }
            Act::KeepSnapshots { .. }
            | Act::ReleaseSnapshots { .. }
            | Act::AdvanceMerge { .. }
            | Act::SealSnapshots { .. }
            | Act::MergeSnapshot { .. }
            | Act::Rekey { .. }
            | Act::Thaw { .. }
            | Act::Kill { .. }
            | Act::StopGuest { .. }
            | Act::Activated { .. }
            | Act::Rebooted { .. }
            | Act::Send { .. }
            | Act::CancelSend { .. }
            | Act::RenewToken { .. }
            | Act::ProposeCutover { .. }
            | Act::EndPostCopy { .. }
            | Act::LeaveCopies { .. }
            | Act::ProposeAbort { .. }
            | Act::RunAfterCutover { .. }
            | Act::DiscardIncoming { .. }
            | Act::TellWishes { .. }
            | Act::SetDevices { .. }
            | Act::Hotplug { .. }
            | Act::CopyDisks { .. }
            | Act::SwitchDisks { .. }
            | Act::ReportMigration { .. } => {}
        }
    }

    /// Records the result of finished work.
    pub fn take_in(&mut self, ended: Ended) {
        self.changes.active.insert(ended.vm);
        if ended.learnt.contains(&FlowObservation::MergeStepEnded) {
            return self.merges.ended(ended.vm, ended.failed);
        }
        for nonce in &ended.nonces {
            self.ending.remove(nonce);
        }
        let kind = ended
            .is_flow
            .then(|| self.flows.remove(&ended.vm))
            .flatten();
        if ended.failed {
            let failures = self.failures.entry(ended.vm).or_default();
            *failures = failures.saturating_add(1);
        } else if kind != Some(FlowKind::Propose) {
            // A re-key between two failed claims does not reset the backoff, so a storage outage consumes tokens ever
            // more slowly.
            self.failures.remove(&ended.vm);
        }
        for learnt in ended.learnt {
            match learnt {
                FlowObservation::Claimed(vm, token) => {
                    self.claimed.insert((vm, token));
                }
                FlowObservation::StartFailed(vm, token, why) => {
                    self.start_failures.insert((vm, token), why);
                }
                FlowObservation::MergeStepEnded => {}
            }
        }
    }

    /// Returns the migrations whose post-copy source has been unreachable for longer than `lost_ms`.
    fn track_unreachable_sources(
        &mut self,
        state: &ClusterState,
        sight: &NodeObservation,
    ) -> BTreeSet<MigrationId> {
        let parts = sight
            .monitors
            .iter()
            .filter_map(|monitor| monitor.migration.as_ref());
        let cut_off: BTreeSet<MigrationId> = parts
            .filter(|part| part.memory == Arrival::CutOff)
            .map(|part| part.id)
            .collect();
        self.cut_off_since.retain(|id, _| cut_off.contains(id));
        for id in cut_off {
            self.cut_off_since.entry(id).or_insert(sight.now_ns);
        }
        let lost_ns = u64::from(state.settings.lost_ms) * 1_000_000;
        let lasts = |(id, since): (&MigrationId, &u64)| {
            (sight.now_ns.saturating_sub(*since) > lost_ns).then_some(*id)
        };
        self.cut_off_since.iter().filter_map(lasts).collect()
    }

    /// Returns the migrations whose source has been paused too long for the cutover.
    fn overdue(&mut self, state: &ClusterState, sight: &NodeObservation) -> BTreeSet<MigrationId> {
        let quiet: BTreeMap<MigrationId, u32> = sight
            .monitors
            .iter()
            .filter(|monitor| monitor.phase == MonitorPhase::Quiet)
            .filter_map(|monitor| monitor.migration.as_ref())
            .filter(|part| part.side == Side::Source)
            .map(|part| (part.id, part.blackout_ms))
            .collect();
        self.quiet_since.retain(|id, _| quiet.contains_key(id));
        for &id in quiet.keys() {
            self.quiet_since.entry(id).or_insert(sight.now_ns);
        }
        let is_overdue = |(id, since): (&MigrationId, &u64)| {
            let known = state.migrations.get(id)?;
            let vm = state.vms.get(&known.vm)?;
            let options = known.options.in_force(vm, state);
            let expected_ms = quiet.get(id).copied().unwrap_or(0);
            let may_ms = u64::from(options.blackout_ms(expected_ms)) + DOUBT_MAX_MS;
            let stands_ns = sight.now_ns.saturating_sub(*since);
            (stands_ns > may_ms * 1_000_000).then_some(*id)
        };
        self.quiet_since.iter().filter_map(is_overdue).collect()
    }

    /// Tracks source monitors and their exits, and drops entries that the log has made obsolete.
    fn observe_monitors(&mut self, state: &ClusterState, monitors: &[MonitorView]) {
        for monitor in monitors {
            // A source may have finished sending since its last status.
            if let Some(part) = &monitor.migration
                && part.side == Side::Source
            {
                self.sending_seen.insert(monitor.nonce, part.id);
            }
        }
        let here: BTreeSet<u64> = monitors.iter().map(|monitor| monitor.nonce).collect();
        let gone: Vec<u64> = self
            .sending_seen
            .keys()
            .copied()
            .filter(|nonce| !here.contains(nonce))
            .collect();
        for nonce in gone {
            self.quiet_lost.extend(self.sending_seen.remove(&nonce));
        }
        let open = |id: &MigrationId| {
            id.0 > state.applied.0 || state.migrations.get(id).is_some_and(Migration::is_open)
        };
        self.quiet_lost.retain(open);
        self.prepared.retain(open);
        // A token below the record's is obsolete. A higher one is reserved for a migration or not applied yet.
        let counts = |&(vm, token): &(VmId, Token)| {
            state
                .vms
                .get(&vm)
                .map_or(vm.0 > state.applied.0, |vm| token >= vm.ownership.token)
        };
        self.begun.retain(counts);
        self.claimed.retain(counts);
        self.start_failures.retain(|key, _| counts(key));
        self.failures.retain(|vm, _| state.vms.contains_key(vm));
    }
}

//! Holds the agent's in-memory state between decisions, and turns decisions into work.
//!
//! Safety does not depend on this state: it is empty after a restart, and `decide` allows for that.

use std::collections::{BTreeMap, BTreeSet};

use super::merges::Merges;
use super::{
    Act, Arrival, FlowKind, MonitorPhase, MonitorView, NodeObservation, NodeView, Side,
    decide_under,
};
use crate::ids::{MigrationId, Token, VmId};
use crate::replicated::command::ReleaseReason;
use crate::replicated::state::{ClusterState, Migration};
use crate::safeguards::Safeguards;

/// A source that stands still for its cutover waits this much longer than the machine may be down, ms; then it asks for
/// an abort. A commit, the claims and a new leader's election fit; a destination that is gone, or that reaches neither
/// quorum nor storage, does not keep the guest standing until somebody declares it lost.
const DOUBT_MAX_MS: u64 = 2_000;

/// Acts of one machine, to be carried out in their order.
#[derive(Clone, Debug, PartialEq)]
pub struct Work {
    /// Whose.
    pub vm: VmId,
    /// What to do.
    pub acts: Vec<Act>,
    /// The flow it makes; `None` for ends of monitors, which go beside one.
    pub kind: Option<FlowKind>,
    /// Failures in a row of this machine's flows: the pause after another grows with them.
    pub failures: u32,
}

/// What came of some [`Work`].
#[derive(Clone, Debug, PartialEq)]
pub struct Ended {
    /// Whose it was.
    pub vm: VmId,
    /// The monitors that it ended.
    pub nonces: Vec<u64>,
    /// Whether it was its machine's one flow.
    pub is_flow: bool,
    /// Whether an act of it failed.
    pub failed: bool,
    /// What else it found out.
    pub learnt: Vec<FlowObservation>,
}

/// What a flow finds out that the log and the monitors do not show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlowObservation {
    /// Every file of the machine acknowledged that token.
    Claimed(VmId, Token),
    /// The start under that token failed for another reason than its claim: the machine is let go of for this.
    StartFailed(VmId, Token, ReleaseReason),
    /// The work was a step of a merge.
    MergeStepEnded,
}

/// One life's memory.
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
    /// Migrations of those that are gone. A dead monitor may have sent everything before anybody heard
    /// that it was quiet, so the machine is given up only when the log has ended the migration: the
    /// destination cuts over if it is complete and aborts if it is not.
    quiet_lost: BTreeSet<MigrationId>,
    /// Since when a machine here has not reached the rest of its memory, ns.
    cut_off_since: BTreeMap<MigrationId, u64>,
    /// Since when a source's monitor here has been seen quiet, ns.
    quiet_since: BTreeMap<MigrationId, u64>,
    /// Failures in a row of a machine's flows.
    failures: BTreeMap<VmId, u32>,
    merges: Merges,
}

impl Memory {
    /// An empty one of a life that has these safeguards; a daemon's has all of them, as [`Memory::default`] does.
    pub fn with(safeguards: Safeguards) -> Memory {
        Memory {
            safeguards,
            ..Memory::default()
        }
    }

    /// Looks at the node and says what is to be begun now; remembers that it is under way.
    pub fn look(&mut self, state: &ClusterState, sight: NodeObservation) -> Vec<Work> {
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
        for act in decide_under(state, &view, self.safeguards) {
            machines.entry(act.vm()).or_default().push(act);
        }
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
        // What is being ended is not let run on, whatever the log says by now: its successor will.
        let mut goes_on = acts.iter().filter_map(Act::lets_run_on);
        if goes_on.any(|nonce| self.ending.contains(&nonce)) {
            return None;
        }
        // Ends alone go beside a flow; anything else is the machine's one flow.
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

    /// Takes in what came of some work.
    pub fn take_in(&mut self, ended: Ended) {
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
            // A re-key between two claims that fail is no success: while a storage server is away, tokens are burnt
            // ever more slowly.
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

    /// Notes which machines do not reach the rest of their memory, and says which have not for as long as it takes to lose a node.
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

    /// Notes which sources stand still for their cutover, and says which have for too long.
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

    /// Takes in which monitors send and which of those are gone, and forgets what the log has passed.
    fn observe_monitors(&mut self, state: &ClusterState, monitors: &[MonitorView]) {
        for monitor in monitors {
            // One that sends may have said quiet, and everything, since it was last heard.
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
        // A token below the record's is past; one above it is a migration's, or news to come.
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

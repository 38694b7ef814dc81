//! The node agent's decisions: what the log says, what the node sees, and what follows.
//!
//! `decide` is asked again after every applied entry, every change of a monitor and every tick. It keeps
//! nothing, so a restart of `clusterd` at any instant changes nothing but [`NodeView::session_since`].
//!
//! ```text
//!                     owner here?
//!          no ──► void: Kill        yes ──► a live monitor?
//!   (destination of an open                  no ──► fresh grant: Start; used grant: Rekey;
//!    migration: Incoming ►                          activated: Release
//!    quiet: Claim ► complete:                yes ──► by its phase
//!    Cutover; aborted: Discard)                       Ready    left over: Kill
//!                                                     Running  Activated, Rebooted, TellWishes, Send, CancelSend, StopGuest
//!                                                     Frozen   Thaw
//!                                                     Refused  Rekey, then TakeUpToken
//!                                                     Quiet    waits; aborted: Rekey, then TakeUpToken
//!                                                     Complete RunAfterCutover
//!                                                     Stopped  Release
//!                                                     to stop at once, or to leave: Kill, then Release
//!                                                     Failed   Kill and Release
//! ```
//!
//! **A token belongs to one grant and is claimed once.** A claim whose answer is not known may be
//! executed by the storage server much later. If a second claim of the same token were sent, the first
//! could land after a successor's and let a dead writer in again. So a grant that this life has not begun
//! and that no earlier life can have seen (`since` lies after this life's registration) is *fresh* and may
//! be claimed; any other is used up and is answered with a re-key. A re-key with no monitor to ask settles:
//! nobody knows whether a guest ran under it.
//!
//! **An image belongs to one grant, too.** [`crate::Ownership::image`] is the token of the start or cutover
//! that began the present image of the guest's memory. A re-key keeps it, everything else moves it. A monitor
//! whose image is older is void, whatever node the machine is on now: after S → D → S the old image on S
//! would be a guest that fell back in time over a disk that went on.
//!
//! **A replica that lags knows it.** Numbers are log indices and tokens only grow, so a monitor whose
//! migration, machine or token is beyond what is applied here is news to come, not a stray: it is left alone.
//!
//! **Quiet binds.** A source that said *quiet* runs again only after the applied abort and under a token
//! above the destination's: it is re-keyed (with no settle: it has nothing outstanding and the destination
//! never ran), never thawed under the token it had.

mod act;
mod memory;
mod merges;
#[cfg(test)]
mod tests;
mod view;

pub use act::Act;
pub use memory::{Ended, Learnt, Memory, Work};
pub use view::{
    Arrival, Attends, FlowKind, MonitorMigration, MonitorPhase, MonitorView, NodeView, Side, Sight,
};

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::RENEWALS_MAX;
use crate::command::ReleaseReason;
use crate::ids::{LogIndex, MigrationId, NodeId, Token, VmId};
use crate::level::{GUEST_TIMEOUTS, SNAPSHOT_MERGES};
use crate::safeguards::{Safeguard, Safeguards};
use crate::state::{
    ClusterState, Desired, Liveness, MergeChange, Migration, MigrationState, Ownership,
    OwnershipCause, Vm,
};

/// What the node should do now, machine by machine. Empty when everything is as it should be.
pub fn decide(state: &ClusterState, view: &NodeView) -> Vec<Act> {
    decide_under(state, view, Safeguards::ALL)
}

/// [`decide`], where a safeguard may be missing.
pub(crate) fn decide_under(
    state: &ClusterState,
    view: &NodeView,
    safeguards: Safeguards,
) -> Vec<Act> {
    let mut monitors: BTreeMap<VmId, Vec<&MonitorView>> = BTreeMap::new();
    for monitor in &view.monitors {
        monitors.entry(monitor.vm).or_default().push(monitor);
    }
    let mut incoming: BTreeMap<VmId, &Migration> = BTreeMap::new();
    for migration in state.migrations.values() {
        if migration.is_active() && migration.to == view.me {
            incoming.insert(migration.vm, migration);
        }
    }
    let abandoned = abandoned(state, view.me);
    let concerned: BTreeSet<VmId> = monitors
        .keys()
        .chain(incoming.keys())
        .chain(abandoned.keys())
        .copied()
        .chain(state.served_by(view.me).map(|vm| vm.id))
        .chain(state.owned_by(view.me).map(|vm| vm.id))
        .collect();
    let mut acts = Vec::new();
    for vm in concerned {
        let monitors = monitors.get(&vm).map_or(&[][..], Vec::as_slice);
        let moves = Moves {
            incoming: incoming.get(&vm).copied(),
            abandoned: abandoned.get(&vm).copied(),
        };
        decide_machine(state, view, vm, monitors, moves, safeguards, &mut acts);
    }
    acts.retain(|act| view.lease_valid || !act.lets_a_guest_run());
    acts
}

/// Migrations to this node that were aborted while disks came along: the copies are still spoken for.
fn abandoned(state: &ClusterState, me: NodeId) -> BTreeMap<VmId, MigrationId> {
    let left = state.migrations.values().filter(|migration| {
        migration.to == me
            && !migration.disks.is_empty()
            && matches!(migration.state, MigrationState::Aborted { .. })
    });
    left.map(|migration| (migration.vm, migration.id)).collect()
}

/// A machine's migrations to this node.
#[derive(Clone, Copy)]
struct Moves<'s> {
    /// Under way.
    incoming: Option<&'s Migration>,
    /// See [`abandoned`].
    abandoned: Option<MigrationId>,
}

/// How a monitor stands to the log.
enum Standing<'s> {
    /// Its image is the machine's; `image` is the token that it stands under.
    Live { image: Token },
    /// It receives for a migration under way.
    Incoming,
    /// The machine runs elsewhere, and this one serves what is missing of its memory there.
    Serves,
    /// It received for a migration that was aborted.
    Discard(MigrationId),
    /// It may never run again.
    Void(&'s str),
    /// This replica has not applied what it belongs to.
    Ahead,
}

fn standing(
    state: &ClusterState,
    me: NodeId,
    monitor: &MonitorView,
    incoming: Option<&Migration>,
    safeguards: Safeguards,
) -> Standing<'static> {
    let applied = state.applied.0;
    let Some(vm) = state.vms.get(&monitor.vm) else {
        return if monitor.vm.0 > applied {
            Standing::Ahead
        } else {
            Standing::Void("its machine was deleted")
        };
    };
    let mut image = monitor.token;
    if let Some(part) = &monitor.migration
        && part.side == Side::Destination
    {
        match state.migrations.get(&part.id).map(|known| &known.state) {
            Some(MigrationState::Active { .. }) => return Standing::Incoming,
            Some(MigrationState::Aborted { .. }) => return Standing::Discard(part.id),
            Some(MigrationState::CutOver { token, .. }) => image = image.max(*token),
            Some(MigrationState::Queued) => return Standing::Ahead,
            None if part.id.0 > applied => return Standing::Ahead,
            // Ended so long ago that it is forgotten: the token says whether it still counts.
            None => {}
        }
    }
    let ownership = &vm.ownership;
    let serves = |part: &MonitorMigration| {
        let left = vm.remainder.as_ref().filter(|left| left.lost.is_none());
        part.side == Side::Source && left.is_some_and(|left| left.migration == part.id)
    };
    if image > state.token_last {
        Standing::Ahead
    } else if monitor.migration.as_ref().is_some_and(serves)
        && safeguards.hold(Safeguard::ServesToTheEnd)
    {
        Standing::Serves
    } else if image > ownership.token {
        // Granted to nobody, so reserved for a migration; it waits for its source, or came too late.
        match incoming {
            Some(_) => Standing::Incoming,
            None => Standing::Void("its token was reserved for a migration that ended"),
        }
    } else if ownership.owner != Some(me) {
        Standing::Void("the machine is not this node's under that token")
    } else if image < ownership.image {
        Standing::Void("the machine began anew since; its image is void for ever")
    } else {
        Standing::Live { image }
    }
}

/// Whether a monitor has sent its machine to another one of this node (its disks moved), which is to run now. It has said
/// *quiet*, so it stands beside it as it would on another node, and is ended afterwards: ending a process takes time.
fn has_successor_here(state: &ClusterState, me: NodeId, monitor: &MonitorView) -> bool {
    let part = monitor.migration.as_ref();
    let sent = part.filter(|part| part.side == Side::Source && monitor.said_quiet);
    let migration = sent.and_then(|part| state.migrations.get(&part.id));
    let ownership = state.vms.get(&monitor.vm).map(|vm| &vm.ownership);
    migration.zip(ownership).is_some_and(|(migration, record)| {
        migration.to == me
            && !record.activated
            && matches!(migration.state, MigrationState::CutOver { token, .. } if token == record.token)
    })
}

fn decide_machine(
    state: &ClusterState,
    view: &NodeView,
    id: VmId,
    monitors: &[&MonitorView],
    Moves {
        incoming,
        abandoned,
    }: Moves<'_>,
    safeguards: Safeguards,
    acts: &mut Vec<Act>,
) {
    let mut live: Option<(Token, &MonitorView)> = None;
    let mut receiving: Option<&MonitorView> = None;
    let mut strays = false;
    let mut ahead = false;
    let mut serves = false;
    let mut predecessor: Option<(&MonitorView, &str)> = None;
    for &monitor in monitors {
        match standing(state, view.me, monitor, incoming, safeguards) {
            Standing::Live { image } => {
                // Two live ones are a flow's accident; the one that got further is the machine.
                let rank = |image: Token, monitor: &MonitorView| {
                    (monitor.phase != MonitorPhase::Ready, image, monitor.nonce)
                };
                let second = match live {
                    Some((known, best)) if rank(known, best) >= rank(image, monitor) => {
                        Some(monitor)
                    }
                    Some((_, best)) => {
                        live = Some((image, monitor));
                        Some(best)
                    }
                    None => {
                        live = Some((image, monitor));
                        None
                    }
                };
                if let Some(second) = second {
                    strays = true;
                    acts.push(kill(second, "a second monitor of the same machine"));
                }
            }
            Standing::Incoming => receiving = Some(monitor),
            Standing::Serves => serves = true,
            Standing::Discard(migration) => {
                strays = true;
                acts.push(Act::DiscardIncoming {
                    vm: id,
                    migration,
                    nonce: monitor.nonce,
                });
            }
            Standing::Void(_) if !safeguards.hold(Safeguard::VoidMonitorsEnd) => {}
            Standing::Void(why) if has_successor_here(state, view.me, monitor) => {
                predecessor = Some((monitor, why));
            }
            Standing::Void(why) => {
                strays = true;
                acts.push(kill(monitor, why));
            }
            Standing::Ahead => ahead = true,
        }
    }
    if let Some((monitor, why)) = predecessor
        && live.is_none_or(|(_, live)| live.phase != MonitorPhase::Complete)
    {
        strays = true;
        acts.push(kill(monitor, why));
    }
    let registered = state
        .nodes
        .get(&view.me)
        .is_some_and(|node| node.incarnation == view.incarnation);
    let Some(session_since) = view.session_since.filter(|_| registered) else {
        return;
    };
    // One flow at a time; and nothing is begun beside a monitor that must go first, or that this
    // replica knows nothing of yet.
    if view.flows.contains_key(&id) || strays || ahead {
        return;
    }
    if let Some(migration) = abandoned {
        acts.push(Act::LeaveCopies { vm: id, migration });
        return;
    }
    let Some(vm) = state.vms.get(&id) else {
        return;
    };
    if let Some(migration) = incoming {
        let received = receive(view, session_since, migration, receiving);
        // One that moves to other volumes of its node is its source's too.
        if received.is_some() || migration.from != view.me {
            acts.extend(received);
            return;
        }
    }
    if vm.ownership.owner == Some(view.me) {
        let owned = Owned {
            state,
            view,
            vm,
            session_since,
            safeguards,
        };
        match live {
            None => acts.extend(owned.without_monitor()),
            Some((image, monitor)) => acts.extend(owned.with_monitor(image, monitor)),
        }
    } else if let Some(left) = &vm.remainder
        && left.with == view.me
        && left.lost.is_none()
        && !serves
    {
        acts.push(Act::EndPostCopy {
            vm: id,
            migration: left.migration,
            lost: Some("the monitor that had it is gone".to_owned()),
        });
    }
}

fn arrival(monitor: &MonitorView) -> Arrival {
    let part = monitor.migration.as_ref();
    part.map_or(Arrival::Whole, |part| part.memory)
}

fn kill(monitor: &MonitorView, why: &str) -> Act {
    Act::Kill {
        vm: monitor.vm,
        token: monitor.token,
        nonce: monitor.nonce,
        why: why.to_owned(),
    }
}

/// The destination's side of a migration under way.
fn receive(
    view: &NodeView,
    session_since: LogIndex,
    migration: &Migration,
    monitor: Option<&MonitorView>,
) -> Option<Act> {
    let MigrationState::Active {
        expects,
        reserved,
        reserved_at,
        renewals,
        ..
    } = &migration.state
    else {
        return None;
    };
    let (vm, id, reserved) = (migration.vm, migration.id, *reserved);
    let abort = |reason: String| {
        Some(Act::ProposeAbort {
            vm,
            migration: id,
            reason,
        })
    };
    let Some(monitor) = monitor else {
        return if view.prepared.contains(&id) {
            abort(match view.start_failures.get(&(vm, reserved)) {
                Some(ReleaseReason::StartFailed(why)) => format!("the destination failed: {why}"),
                _ => "the destination's monitor is gone, or could not be made".into(),
            })
        } else {
            Some(Act::PrepareIncoming {
                vm,
                migration: id,
                reserved,
            })
        };
    };
    let part = monitor.migration.as_ref();
    if let Some(failed) = part.and_then(|part| part.failed.as_ref()) {
        return abort(format!("the destination failed: {failed}"));
    }
    let complete = match monitor.phase {
        MonitorPhase::Incoming => false,
        MonitorPhase::Complete => true,
        MonitorPhase::Failed => {
            let how = monitor.failure.as_deref().unwrap_or("no reason given");
            return abort(format!("the destination's monitor failed: {how}"));
        }
        // Built; its source has not called yet.
        MonitorPhase::Ready => return None,
        MonitorPhase::Running
        | MonitorPhase::Frozen
        | MonitorPhase::Refused
        | MonitorPhase::Quiet
        | MonitorPhase::Stopped => {
            return abort(format!(
                "the destination's monitor is {:?}, which no incoming one can be",
                monitor.phase
            ));
        }
    };
    if !complete && !part.is_some_and(|part| part.quiet_received) {
        return None;
    }
    if view.claimed.contains(&(vm, reserved)) {
        return complete.then_some(Act::ProposeCutover {
            vm,
            migration: id,
            expects: *expects,
            claimed: reserved,
            post_copy: part.is_some_and(|part| part.memory != Arrival::Whole),
        });
    }
    let burnt = view.begun.contains(&(vm, reserved)) || *reserved_at <= session_since;
    if !burnt {
        Some(Act::ClaimForCutover {
            vm,
            migration: id,
            reserved,
        })
    } else if *renewals < RENEWALS_MAX {
        Some(Act::RenewToken {
            vm,
            migration: id,
            burnt: reserved,
        })
    } else {
        abort("the destination's storage did not acknowledge its claims".into())
    }
}

/// A machine that this node owns and has no flow for.
struct Owned<'a> {
    state: &'a ClusterState,
    view: &'a NodeView,
    vm: &'a Vm,
    session_since: LogIndex,
    safeguards: Safeguards,
}

impl Owned<'_> {
    fn record(&self) -> &Ownership {
        &self.vm.ownership
    }

    /// Whether the record's token may still be claimed: nobody has begun to.
    fn fresh(&self) -> bool {
        let record = self.record();
        record.since > self.session_since
            && !self.view.begun.contains(&(self.vm.id, record.token))
            && match record.cause {
                OwnershipCause::Start | OwnershipCause::Rekey => true,
                // Claimed before it was granted.
                OwnershipCause::Cutover => false,
                OwnershipCause::Created
                | OwnershipCause::Release
                | OwnershipCause::NodeLost
                | OwnershipCause::NodeRebooted => false,
            }
    }

    fn rekey(&self, settle: bool, reason: &str) -> Option<Act> {
        // Without the lease the fresh token could not be used either.
        self.view.lease_valid.then(|| Act::Rekey {
            vm: self.vm.id,
            expects: self.record().token,
            settle: settle && self.safeguards.hold(Safeguard::RekeySettles),
            reason: reason.to_owned(),
        })
    }

    fn release(&self, reason: ReleaseReason) -> Act {
        Act::Release {
            vm: self.vm.id,
            expects: self.record().token,
            reason,
        }
    }

    fn thaw(&self, monitor: &MonitorView) -> Act {
        Act::Thaw {
            vm: self.vm.id,
            token: self.record().token,
            nonce: monitor.nonce,
        }
    }

    fn without_monitor(&self) -> Option<Act> {
        let record = self.record();
        let vm = self.vm.id;
        let migration = self.state.active_migration(vm);
        if migration.is_some_and(|migration| self.view.quiet_lost.contains(&migration.id)) {
            return None;
        }
        if let Some(migration) = migration
            && !record.activated
        {
            // Re-keyed on the way, and gone before it ran again. It may have said quiet, and then the destination
            // may cut over: nothing starts here before that is decided.
            return Some(Act::ProposeAbort {
                vm,
                migration: migration.id,
                reason: "the source's monitor is gone".to_owned(),
            });
        }
        if self.vm.leaves {
            return Some(self.release(ReleaseReason::PathLost));
        }
        // A re-key's predecessor under the last token may have left something behind that its record does not tell.
        let rekeyed = record.cause == OwnershipCause::Rekey;
        if self.stops_at_once() && (record.activated || rekeyed || !self.fresh()) {
            return Some(self.release(ReleaseReason::StoppedUndrained));
        }
        if record.activated {
            return Some(self.release(ReleaseReason::MonitorEnded(
                "its monitor is gone".to_owned(),
            )));
        }
        if let Some(why) = self.view.start_failures.get(&(vm, record.token)) {
            return Some(self.release(why.clone()));
        }
        let settle = record.settle || rekeyed;
        if self.vm.desired == Desired::Running && self.fresh() {
            if let Some(discard) = self.discard_uncreated_snapshots() {
                return Some(discard);
            }
            if self.vm.exported && !self.vm.snapshots_made() && self.vm.must_merge_first() {
                return None;
            }
        }
        match (self.vm.desired, self.fresh()) {
            (Desired::Running, true) if self.vm.reverts_to.is_some() => Some(Act::Revert {
                vm,
                token: record.token,
                settle,
            }),
            (Desired::Running, true) => Some(Act::Start {
                vm,
                token: record.token,
                settle,
            }),
            (Desired::Running, false) => self.rekey(
                true,
                "its token may have been claimed already and no monitor stands under it",
            ),
            (Desired::Stopped, true) => Some(self.release(ReleaseReason::Stopped)),
            (Desired::Stopped, false) => Some(self.release(ReleaseReason::MonitorEnded(
                "it was asked to stop while it started".to_owned(),
            ))),
        }
    }

    /// Why a monitor is ended without being asked: its machine is to run where its storage is reached, or to stop at
    /// once while its disks do not let it. What follows from its end is said when it is gone.
    fn let_go_of(&self, monitor: &MonitorView, current: bool) -> Option<&'static str> {
        let stands_still = match monitor.phase {
            MonitorPhase::Running => !current,
            MonitorPhase::Frozen | MonitorPhase::Refused | MonitorPhase::Quiet => true,
            MonitorPhase::Ready
            | MonitorPhase::Incoming
            | MonitorPhase::Complete
            | MonitorPhase::Stopped
            | MonitorPhase::Failed => return None,
        };
        // A source may have given everything away: the log decides first.
        if self.state.active_migration(self.vm.id).is_some() {
            None
        } else if self.vm.leaves {
            Some("its storage is not reached here, and elsewhere it is")
        } else if self.stops_at_once() && stands_still {
            Some("it is to stop at once")
        } else {
            None
        }
    }

    /// Why what is missing of its memory will never come.
    fn memory_lost(&self, monitor: &MonitorView) -> Option<String> {
        let left = self.vm.remainder.as_ref()?;
        let source = self.state.nodes.get(&left.with);
        match arrival(monitor) {
            // Its guest has ended by itself, and needs nothing more.
            _ if matches!(monitor.phase, MonitorPhase::Stopped | MonitorPhase::Failed) => None,
            Arrival::Whole => None,
            Arrival::Follows => left.lost.clone(),
            Arrival::CutOff => {
                let is_up = source.is_some_and(|source| source.liveness == Liveness::Up);
                let gone = !is_up && self.view.cut_off.contains(&left.migration);
                let why = || "the node that had the rest was lost".to_owned();
                left.lost.clone().or_else(|| gone.then(why))
            }
        }
    }

    /// Of a machine whose disks moved and that stayed, this node has the rest, and tells the log when that is gone with its monitor.
    fn rest_is_gone(&self, monitor: &MonitorView) -> Option<Act> {
        let left = self.vm.remainder.as_ref()?;
        let waits = left.lost.is_none() && arrival(monitor) == Arrival::CutOff;
        let parts = self.view.monitors.iter();
        let mut parts = parts.filter_map(|monitor| monitor.migration.as_ref());
        let serves = parts.any(|part| part.side == Side::Source && part.id == left.migration);
        (waits && left.with == self.view.me && !serves).then(|| Act::EndPostCopy {
            vm: self.vm.id,
            migration: left.migration,
            lost: Some("the monitor that had it is gone".to_owned()),
        })
    }

    fn stops_at_once(&self) -> bool {
        self.vm.desired == Desired::Stopped && self.vm.stop_forced
    }

    fn with_monitor(&self, image: Token, monitor: &MonitorView) -> Vec<Act> {
        let record = self.record();
        let vm = self.vm.id;
        let current = image == record.token;
        if let Some(why) = self.let_go_of(monitor, current) {
            return vec![kill(monitor, why)];
        }
        if let Some(told) = self.rest_is_gone(monitor) {
            return vec![told];
        }
        if let Some(why) = self.memory_lost(monitor) {
            return vec![
                kill(monitor, &why),
                self.release(ReleaseReason::MemoryLost(why)),
            ];
        }
        match monitor.phase {
            MonitorPhase::Ready => vec![kill(
                monitor,
                "left over from a start that ended before its permit",
            )],
            MonitorPhase::Failed => vec![
                kill(monitor, "it failed"),
                self.release(ReleaseReason::MonitorEnded(
                    monitor
                        .failure
                        .clone()
                        .unwrap_or_else(|| "it gave no reason".to_owned()),
                )),
            ],
            MonitorPhase::Stopped
                if monitor.attends.shutdown_timed_out && self.state.level >= GUEST_TIMEOUTS =>
            {
                vec![self.release(ReleaseReason::ShutdownTimedOut)]
            }
            // What was left behind is for the monitor to say, not for what the record says by then: it may have been
            // asked to run, and to stop gently, since it was stopped by force (seed 20,759).
            MonitorPhase::Stopped if monitor.undrained => {
                vec![self.release(if monitor.stop_asked {
                    ReleaseReason::StoppedUndrained
                } else {
                    ReleaseReason::MonitorEnded(
                        "it stopped before its disks were drained".to_owned(),
                    )
                })]
            }
            MonitorPhase::Stopped if monitor.to_restart => {
                vec![self.release(ReleaseReason::GuestReset)]
            }
            // One that was told to stop did not do so of its own will: if it is to run again by now, it will.
            MonitorPhase::Stopped => vec![self.release(match self.vm.desired {
                Desired::Running
                    if !monitor.stop_asked
                        || !self.safeguards.hold(Safeguard::StopIsNoShutDown) =>
                {
                    ReleaseReason::GuestShutDown
                }
                Desired::Running | Desired::Stopped => ReleaseReason::Stopped,
            })],
            // Its status is behind the log by a moment, or it lies about it; both wait.
            MonitorPhase::Incoming => Vec::new(),
            MonitorPhase::Complete => match &monitor.migration {
                Some(part) if current && !record.activated => vec![Act::RunAfterCutover {
                    vm,
                    token: record.token,
                    migration: part.id,
                    nonce: monitor.nonce,
                }],
                _ if current => Vec::new(),
                _ => self.catch_up(monitor, None).into_iter().collect(),
            },
            MonitorPhase::Running | MonitorPhase::Frozen | MonitorPhase::Refused
                if monitor.said_quiet =>
            {
                self.after_quiet(current, monitor).into_iter().collect()
            }
            MonitorPhase::Quiet if !self.safeguards.hold(Safeguard::QuietBinds) => {
                vec![self.thaw(monitor)]
            }
            MonitorPhase::Quiet => self.after_quiet(current, monitor).into_iter().collect(),
            MonitorPhase::Running | MonitorPhase::Frozen | MonitorPhase::Refused if !current => {
                self.catch_up(monitor, None).into_iter().collect()
            }
            MonitorPhase::Refused => {
                let reason = "the storage server refused its token, or a write is in doubt";
                self.rekey(monitor.writes_unanswered, reason)
                    .into_iter()
                    .collect()
            }
            MonitorPhase::Frozen if !self.safeguards.hold(Safeguard::FrozenThaws) => {
                vec![kill(monitor, "frozen")]
            }
            MonitorPhase::Frozen if arrival(monitor) == Arrival::CutOff => Vec::new(),
            MonitorPhase::Frozen => {
                let mut acts = vec![self.thaw(monitor)];
                acts.extend(self.source_trouble(monitor));
                acts
            }
            MonitorPhase::Running => {
                let acts = self.running(monitor);
                // They may fail for long, where a volume is full: nothing else waits for them.
                match acts.is_empty() {
                    true => self.keep_snapshots(monitor).into_iter().collect(),
                    false => acts,
                }
            }
        }
    }

    /// A live monitor under an older token than the record's: it takes up the record's, if that was not
    /// begun before. `after`: the record must be younger than this entry.
    ///
    /// It may run meanwhile, where the re-key was decided before its status said so: then nobody knows what it
    /// has written since, and it settles whatever the record says.
    fn catch_up(&self, monitor: &MonitorView, after: Option<LogIndex>) -> Option<Act> {
        let record = self.record();
        let writes = monitor.writes_unanswered || monitor.phase == MonitorPhase::Running;
        if self.fresh() && after.is_none_or(|after| record.since > after) {
            Some(Act::TakeUpToken {
                vm: self.vm.id,
                token: record.token,
                settle: (record.settle || writes) && self.safeguards.hold(Safeguard::RekeySettles),
                nonce: monitor.nonce,
            })
        } else {
            self.rekey(writes, "its monitor could not take up the last token")
        }
    }

    /// A source that said quiet.
    fn after_quiet(&self, current: bool, monitor: &MonitorView) -> Option<Act> {
        let record = self.record();
        let part = monitor
            .migration
            .as_ref()
            .filter(|part| part.side == Side::Source);
        let known = part.and_then(|part| self.state.migrations.get(&part.id));
        let aborted_at = match known.map(|known| &known.state) {
            Some(MigrationState::Active { .. } | MigrationState::Queued) => {
                return self.source_trouble(monitor).or_else(|| self.overdue(part?));
            }
            Some(MigrationState::Aborted { at, .. }) => Some(*at),
            // The image is this owner's still, so the cutover never was: it ended, and is forgotten.
            Some(MigrationState::CutOver { .. }) | None => None,
        };
        if part.is_some_and(|part| known.is_none() && part.id.0 > self.state.applied.0) {
            return None;
        }
        let rekeyed_since = record.cause == OwnershipCause::Rekey
            && aborted_at.is_none_or(|aborted_at| record.since > aborted_at);
        match (current, rekeyed_since) {
            // The fresh token was claimed, confirmed and taken up; only the permit is missing.
            (true, true) if aborted_at.is_some() && monitor.phase != MonitorPhase::Refused => {
                Some(self.thaw(monitor))
            }
            (false, true) => self.catch_up(monitor, aborted_at),
            _ => self.rekey(
                monitor.writes_unanswered,
                "its migration was aborted after it said quiet",
            ),
        }
    }

    fn running(&self, monitor: &MonitorView) -> Vec<Act> {
        let record = self.record();
        let vm = self.vm.id;
        if !record.activated {
            return vec![Act::Activated {
                vm,
                token: record.token,
            }];
        }
        if monitor.reboots > self.vm.reboots {
            return vec![Act::Rebooted {
                vm,
                token: record.token,
                reboots: monitor.reboots,
            }];
        }
        let waiting = monitor.attends.shutdown_timeout_s;
        if waiting.is_some() && waiting == self.vm.shutdown_timeout_s() && !self.vm.stop_forced {
            return Vec::new();
        }
        // A stop that has begun is finished, whatever was asked since: its vCPUs may stand still already.
        if self.vm.desired == Desired::Stopped || monitor.stop_asked {
            return vec![Act::StopGuest {
                vm,
                token: record.token,
                forced: self.vm.stop_forced,
            }];
        }
        if let Some(trouble) = self.source_trouble(monitor) {
            return vec![trouble];
        }
        // Before it is sent: its destination takes them for done.
        if monitor
            .attends
            .wishes
            .is_some_and(|heard| heard < self.vm.wishes.since)
        {
            return vec![Act::TellWishes {
                vm,
                nonce: monitor.nonce,
            }];
        }
        let part = monitor.migration.as_ref();
        if let Some(migration) = self.state.active_migration(vm)
            && let MigrationState::Active { expects, .. } = &migration.state
            && part.is_none_or(|part| part.id != migration.id)
        {
            return vec![Act::Send {
                vm,
                migration: migration.id,
                expects: *expects,
            }];
        }
        let Some(part) = part else {
            // Begun anew since, it misses nothing of its image before.
            return self.has_all_memory().into_iter().collect();
        };
        if part.side == Side::Destination && part.memory != Arrival::Whole {
            return Vec::new();
        }
        match self.state.migrations.get(&part.id) {
            Some(known)
                if part.side == Side::Source
                    && part.failed.is_none()
                    && matches!(known.state, MigrationState::Aborted { .. }) =>
            {
                vec![Act::CancelSend {
                    vm,
                    migration: part.id,
                }]
            }
            Some(known)
                if part.side == Side::Destination
                    && known.to == self.view.me
                    && known.summary.is_none()
                    && matches!(known.state, MigrationState::CutOver { .. }) =>
            {
                let report = Act::ReportMigration {
                    vm,
                    migration: part.id,
                };
                let whole = self.has_all_memory();
                [report].into_iter().chain(whole).collect()
            }
            _ => self.has_all_memory().into_iter().collect(),
        }
    }

    fn may_change_merges(&self) -> bool {
        self.state.level >= SNAPSHOT_MERGES && self.state.active_migration(self.vm.id).is_none()
    }

    /// Removes deleted snapshots that have no files yet, so that none are created for them.
    fn discard_uncreated_snapshots(&self) -> Option<Act> {
        let closed = self.vm.deleted_without_files();
        (!closed.is_empty() && self.may_change_merges()).then(|| Act::AdvanceMerge {
            vm: self.vm.id,
            change: MergeChange::Release {
                token: self.record().token,
                sealed: Vec::new(),
                closed,
            },
        })
    }

    /// The next step towards freeing deleted snapshots. It goes before new snapshots, which may need that space.
    fn free_snapshots(&self, monitor: &MonitorView) -> Option<Act> {
        if self.vm.snapshots.is_empty() || monitor.attends.saving || !self.may_change_merges() {
            return None;
        }
        if let Some(discard) = self.discard_uncreated_snapshots() {
            return Some(discard);
        }
        let (vm, token) = (self.vm.id, self.record().token);
        let can_resume = monitor.attends.resumes_snapshots;
        let before = self.vm.first_pending_snapshot();
        // A snapshot that the monitor has taken is recorded first. An old monitor cannot check whether it has taken one.
        if before.is_some_and(|pending| {
            !can_resume || monitor.snapshots.iter().any(|kept| *kept >= pending)
        }) {
            return None;
        }
        if !self.vm.unneeded().is_empty() || !self.vm.unsealed().is_empty() {
            return Some(Act::ReleaseSnapshots {
                vm,
                token,
                nonce: monitor.nonce,
                before,
            });
        }
        // A re-key cannot finish on a full volume, and no snapshot could be freed until it has.
        let must_wait = monitor.attends.storage_waits && self.state.resuming_needs_claim(self.vm);
        let snapshots = self.vm.retirable(can_resume && !must_wait);
        (!snapshots.is_empty()).then_some(Act::AdvanceMerge {
            vm,
            change: MergeChange::Retire { token, snapshots },
        })
    }

    fn keep_snapshots(&self, monitor: &MonitorView) -> Option<Act> {
        if let Some(act) = self.free_snapshots(monitor) {
            return Some(act);
        }
        let grown = self.state.growth_due(self.vm);
        let due = grown || self.state.snapshots_due(self.vm, &monitor.snapshots);
        (due && !monitor.attends.saving).then(|| Act::KeepSnapshots {
            vm: self.vm.id,
            token: self.record().token,
            nonce: monitor.nonce,
        })
    }

    fn has_all_memory(&self) -> Option<Act> {
        let left = self.vm.remainder.as_ref()?;
        Some(Act::EndPostCopy {
            vm: self.vm.id,
            migration: left.migration,
            lost: None,
        })
    }

    /// Source: nothing is decided for too long. That entitles it to ask, and to no more: cutover and abort race in the
    /// log, and a source that cannot reach a quorum waits.
    fn overdue(&self, part: &MonitorMigration) -> Option<Act> {
        self.view
            .overdue
            .contains(&part.id)
            .then(|| Act::ProposeAbort {
                vm: self.vm.id,
                migration: part.id,
                reason: "the cutover was not decided in time, and the guest stands still"
                    .to_owned(),
            })
    }

    /// Source: its monitor says that the migration under way failed.
    fn source_trouble(&self, monitor: &MonitorView) -> Option<Act> {
        let part = monitor
            .migration
            .as_ref()
            .filter(|part| part.side == Side::Source)?;
        let failed = part.failed.as_ref()?;
        let known = self.state.migrations.get(&part.id)?;
        known.is_active().then(|| Act::ProposeAbort {
            vm: self.vm.id,
            migration: part.id,
            reason: format!("the source failed: {failed}"),
        })
    }
}

/// Why a guest may not be let run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PermitRefusal {
    /// The log knows no such machine.
    #[error("{vm} may not run: the log knows no such machine")]
    Unknown {
        /// Which.
        vm: VmId,
    },
    /// Another node owns it, or nobody.
    #[error("{vm} may not run on {node}: its owner is {}", owner.map_or("nobody".to_owned(), |owner| owner.to_string()))]
    NotOwner {
        /// Which.
        vm: VmId,
        /// Who asked.
        node: NodeId,
        /// Who owns it.
        owner: Option<NodeId>,
    },
    /// The token moved.
    #[error("{vm} may not run under {asked}: its token is {token}")]
    TokenMoved {
        /// Which.
        vm: VmId,
        /// Under which token it was asked.
        asked: Token,
        /// The record's.
        token: Token,
    },
}

/// Whether the log, as applied here, lets `node` run `vm` under `token`, and by which entry.
///
/// One of the three things that a run permit is made of; the claim's acknowledgement and the confirm are
/// the caller's.
///
/// # Errors
/// What the record says instead.
pub fn permit_allowed(
    state: &ClusterState,
    vm: VmId,
    node: NodeId,
    token: Token,
) -> Result<LogIndex, PermitRefusal> {
    let record = &state
        .vms
        .get(&vm)
        .ok_or(PermitRefusal::Unknown { vm })?
        .ownership;
    if record.owner != Some(node) {
        return Err(PermitRefusal::NotOwner {
            vm,
            node,
            owner: record.owner,
        });
    }
    if record.token != token {
        return Err(PermitRefusal::TokenMoved {
            vm,
            asked: token,
            token: record.token,
        });
    }
    Ok(record.since)
}

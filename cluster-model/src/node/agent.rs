//! Decides a node's next actions by comparing the replicated state with its monitors, the processes that run VMs.
//!
//! A *grant* is a log entry that gives a node a VM under a new fencing token; a *re-key* is a grant to the same owner.
//! The node *claims* the token on the disk files to lock out older ones, and *settles* by waiting for writes already
//! accepted. A migration source is *quiet* once its guest is paused and its disks are flushed.
//!
//! `decide` runs after every applied entry, every change of a monitor and every tick. It is stateless, so a restart
//! of `clusterd` changes nothing but [`NodeView::session_since`].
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
//!                                                     Stopped  Release; with unfenced writes: Kill and Release
//!                                                     to stop at once, or to leave: Kill, then Release
//!                                                     Failed   Kill and Release
//! ```
//!
//! **A token belongs to one grant and is claimed once.** The storage server may execute an unanswered claim much
//! later. If the same token were claimed twice, the first claim could land after a successor's and readmit a former
//! writer. A grant is *fresh*, and may be claimed, if this run of the daemon has not started to use it and no earlier
//! run can have seen it (`since` follows this run's registration). Any other grant needs a re-key. A re-key without a
//! monitor also settles, because a guest may have run under the old token.
//!
//! **A memory image also belongs to one grant.** [`crate::Ownership::image`] is the token of the start or cutover
//! that created the guest's current memory. Only a re-key keeps it. A monitor with an older image is void, wherever
//! the VM is now: after S → D → S, the old image on S would run stale memory against newer disks.
//!
//! **A lagging replica can tell that it lags.** IDs are log indices and tokens only increase. A monitor whose
//! migration, VM or token is newer than the applied state is therefore left alone.
//!
//! **Quiet is binding.** A source that reported *quiet* resumes only after the abort is applied, and under a token
//! above the destination's. It is re-keyed, never thawed under its old token. No settle time is needed: the source
//! has drained its I/O and the destination never ran.

mod act;
mod changes;
mod incoming;
mod memory;
mod merges;
mod monitor_role;
mod owned;
mod permission;
mod preparation;
#[cfg(test)]
mod tests;
mod view;

pub use act::Act;
pub use memory::{Ended, FlowObservation, Memory, Work};
pub use permission::{PermitRefusal, permit_allowed};
pub use view::{
    Arrival, FlowKind, MonitorActivity, MonitorMigration, MonitorPhase, MonitorView,
    NodeObservation, NodeView, Side,
};

use std::collections::{BTreeMap, BTreeSet};

use self::incoming::{receive, receive_stopped};
use self::monitor_role::{MonitorRole, classify, has_successor_here};
use self::owned::Owned;
use crate::ids::{MigrationId, NodeId, Token, VmId};
use crate::replicated::state::{ClusterState, Migration, MigrationState};
use crate::safeguards::{Safeguard, Safeguards};

/// The reason for killing a monitor that has never run.
pub(crate) const UNSTARTED: &str = "left over from an interrupted start";

/// Returns the node's next actions, grouped by VM.
pub fn decide(state: &ClusterState, view: &NodeView) -> Vec<Act> {
    decide_under(state, view, Safeguards::ALL, None)
}

/// [`decide`], where a safeguard may be missing. With `only`, it skips the other VMs, apart from their preparations.
pub(crate) fn decide_under(
    state: &ClusterState,
    view: &NodeView,
    safeguards: Safeguards,
    only: Option<&BTreeSet<VmId>>,
) -> Vec<Act> {
    let mut monitors: BTreeMap<VmId, Vec<&MonitorView>> = BTreeMap::new();
    for monitor in &view.monitors {
        monitors.entry(monitor.vm).or_default().push(monitor);
    }
    let mut incoming: BTreeMap<VmId, &Migration> = BTreeMap::new();
    for migration in state.migrations.values() {
        if migration.is_active() && migration.to == view.me && !migration.options.is_in_place() {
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
    for &vm in concerned.intersection(only.unwrap_or(&concerned)) {
        let monitors = monitors.get(&vm).map_or(&[][..], Vec::as_slice);
        let moves = InboundMigrations {
            incoming: incoming.get(&vm).copied(),
            abandoned: abandoned.get(&vm).copied(),
        };
        decide_vm(state, view, vm, monitors, moves, safeguards, &mut acts);
    }
    // A VM that is concerned otherwise has a monitor or a copy that must end first.
    acts.extend(preparation::next_acts(state, view).filter(|act| !concerned.contains(&act.vm())));
    acts.retain(|act| view.lease_valid || !act.lets_a_guest_run());
    acts
}

/// Returns the aborted storage migrations to this node whose disk copies are still reserved.
fn abandoned(state: &ClusterState, me: NodeId) -> BTreeMap<VmId, MigrationId> {
    let left = state.migrations.values().filter(|migration| {
        migration.to == me
            && !migration.disks.is_empty()
            && matches!(migration.state, MigrationState::Aborted { .. })
    });
    left.map(|migration| (migration.vm, migration.id)).collect()
}

/// A VM's migrations to this node.
#[derive(Clone, Copy)]
struct InboundMigrations<'s> {
    incoming: Option<&'s Migration>,
    /// See [`abandoned`].
    abandoned: Option<MigrationId>,
}

fn decide_vm(
    state: &ClusterState,
    view: &NodeView,
    id: VmId,
    monitors: &[&MonitorView],
    InboundMigrations {
        incoming,
        abandoned,
    }: InboundMigrations<'_>,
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
        match classify(state, view.me, monitor, incoming, safeguards) {
            MonitorRole::Live { image } => {
                // If a flow left two live monitors, keep the more advanced one.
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
                    acts.push(kill(second, "duplicate monitor for the same VM"));
                }
            }
            MonitorRole::Incoming => receiving = Some(monitor),
            MonitorRole::Serves => serves = true,
            MonitorRole::Discard(migration) => {
                strays = true;
                acts.push(Act::DiscardIncoming {
                    vm: id,
                    migration,
                    nonce: monitor.nonce,
                });
            }
            MonitorRole::Void(_) if !safeguards.hold(Safeguard::VoidMonitorsEnd) => {}
            MonitorRole::Void(why) if has_successor_here(state, view.me, monitor) => {
                predecessor = Some((monitor, why));
            }
            MonitorRole::Void(why) => {
                strays = true;
                acts.push(kill(monitor, why));
            }
            MonitorRole::Ahead => ahead = true,
        }
    }
    if let Some((monitor, why)) = predecessor
        && live.is_none_or(|(_, live)| live.phase != MonitorPhase::Complete)
    {
        strays = true;
        acts.push(kill(monitor, why));
    }
    let Some(session_since) = view.session(state) else {
        return;
    };
    // Run one flow at a time, and start none beside a monitor that must exit first or is ahead of this replica.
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
        let received = match state.remotes.imports.get(&migration.id) {
            Some(import) if !migration.is_live() => receive_stopped(view, migration, import),
            _ => receive(view, session_since, migration, receiving),
        };
        // In a move between volumes of one node, this node is also the source.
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
            lost: Some("the monitor that held the remaining memory has exited".to_owned()),
        });
    }
}

fn kill(monitor: &MonitorView, why: &str) -> Act {
    Act::Kill {
        vm: monitor.vm,
        token: monitor.token,
        nonce: monitor.nonce,
        why: why.to_owned(),
    }
}

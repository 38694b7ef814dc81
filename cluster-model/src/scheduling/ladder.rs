//! Moves a VM away from a host that does not meet its [needs](super::health), by the mildest step that works.
//!
//! ```text
//!  repair, by the node ──► redirect (`storage::paths`) ──► migrate ──► restart elsewhere
//! ```
//! A VM leaves only for a host that is known to meet all its needs, so a fault that all hosts share moves nothing. For
//! a restart, the owner ends the monitor and then releases the VM. An isolated node is fenced off the disks instead.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::feature_levels::{FAILED_HOSTS, SCHEDULER};
use crate::ids::{NodeId, VmId, VolumeId};
use crate::ownership::CUTOVER_TIMED_OUT;
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::state::{ClusterState, Desired, MigrationCause, MigrationState, Vm};
use crate::scheduling::drain::ahead_max;
use crate::scheduling::fleet::{Count, Fleet, NodeLoad, Observed, VmDemand};
use crate::scheduling::health::{Need, needs};
use crate::scheduling::moves::{self, Mobility};
use crate::scheduling::placement::best_node_in;
use crate::scheduling::search;

/// The time for a repair before a VM restarts elsewhere. A restart loses its memory, whereas a short outage loses
/// nothing.
pub const PATIENCE_MS: u64 = 20_000;
/// Replaces [`PATIENCE_MS`] for a redirected path. If a write was in flight, I/O resumes only after a re-key, with its
/// eviction on a LUN and its settle time.
pub(crate) const REDIRECTED_PATIENCE_MS: u64 = 2 * PATIENCE_MS;
/// The time that VMs stay redirected before they migrate, since the link may recover.
pub const REDIRECTED_MS: u64 = 120_000;
/// The time after `uplink_wait_s` at which a VM restarts if it cannot migrate.
const UPLINK_GRACE_MS: u64 = 10_000;
/// The time for which a migration, with the wait for its turn, postpones a restart.
const MIGRATION_MS_MAX: u64 = 600_000;
/// A cutover that times out suggests a busy host, which is no reason for a restart until it has happened this often.
const TIMEOUTS_MAX: usize = 3;
/// The pause after such a timeout, in which the source re-keys and resumes its guest.
const AFTER_TIMEOUT_MS: u64 = 5_000;
/// The pause before a VM that has left one node may leave the next. It doubles with each recent move, to about an hour.
const REST_MS: u64 = 60_000;
const REST_DOUBLINGS_MAX: u32 = 6;
/// Older moves do not lengthen the pause, and older timeouts do not count.
const RECENT_MS: u64 = 6 * 3_600_000;
/// The limit on VMs that leave per check.
const AT_ONCE: usize = 64;

/// The leader's timers. A new leader starts them again; nodes time their uplinks themselves.
#[derive(Clone, Debug, Default)]
pub struct Ladder {
    /// The time since which a node has lacked something that another one has.
    since_ms: BTreeMap<(NodeId, Need<'static>), u64>,
    /// The time since which a VM has suffered from such a lack. Redirected I/O, for example, may work for hours first.
    impaired_ms: BTreeMap<(NodeId, VmId), u64>,
    /// The time since which only the wait for a migration has kept a VM from restarting.
    postponed_ms: BTreeMap<VmId, u64>,
}

/// A step that is due, the most drastic last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Migrate,
    /// Restart only if no migration is possible.
    MigrateOrRestart,
    Restart,
}

/// The reason why no migration was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    /// The VM must not leave now in any way.
    Rests,
    /// A migration is in progress, or will be possible soon.
    Waits,
    Lasts,
}

impl Ladder {
    /// Returns the migrations and restarts that are due; call it regularly. `steady_ms` is monotonic.
    pub fn look(
        &mut self,
        state: &ClusterState,
        observed: &Observed,
        steady_ms: u64,
    ) -> Vec<Command> {
        let postponed_ms = std::mem::take(&mut self.postponed_ms);
        let due = self.due(state, observed, steady_ms);
        if due.is_empty()
            || state.scheduling.disarmed.is_some()
            || state.scheduling.shutdown.is_some()
        {
            return Vec::new();
        }
        let mut fleet = Fleet::new(state, observed, Count::Open);
        // The fault itself may have ended a migration, so the ladder makes an attempt of its own.
        let mobility = Mobility::counting(state, observed, |it| {
            let is_excused = has_timed_out(&it.state)
                && timeouts(state, observed, it.vm, RECENT_MS) < TIMEOUTS_MAX;
            it.cause == cause(state) && !is_excused
        });
        let commands = due.into_iter().filter_map(|(vm, step, need)| {
            let obstacle = match step {
                Step::Restart => Obstacle::Lasts,
                Step::Migrate | Step::MigrateOrRestart => {
                    match migrate(&mut fleet, &mobility, vm, need) {
                        Ok(commands) => return Some(commands),
                        Err(obstacle) => obstacle,
                    }
                }
            };
            if step == Step::Migrate || obstacle == Obstacle::Rests {
                return None;
            }
            let (command, to) = restart(&mut fleet, vm, need)?;
            if obstacle == Obstacle::Waits {
                let since_ms = postponed_ms.get(&vm.id).copied().unwrap_or(steady_ms);
                self.postponed_ms.insert(vm.id, since_ms);
                if steady_ms.saturating_sub(since_ms) < MIGRATION_MS_MAX {
                    return None;
                }
            }
            fleet.promise_start(vm, to);
            Some(vec![command])
        });
        commands.take(AT_ONCE).flatten().collect()
    }

    /// Updates the timers, and lists the VMs that should leave, the most important first.
    fn due<'s>(
        &mut self,
        state: &'s ClusterState,
        observed: &Observed,
        steady_ms: u64,
    ) -> Vec<(&'s Vm, Step, Need<'s>)> {
        let (before, mut due) = (std::mem::take(self), Vec::new());
        let reports = observed.nodes.iter().chain(&observed.isolated);
        for (&node, load) in reports.filter(|(_, load)| load.has_fault()) {
            let mut lacking_ms = BTreeMap::new();
            for need in lacks_alone(state, observed, load) {
                let since_ms = before
                    .since_ms
                    .get(&(node, need))
                    .copied()
                    .unwrap_or(steady_ms);
                self.since_ms.insert((node, need), since_ms);
                lacking_ms.insert(need, steady_ms.saturating_sub(since_ms));
            }
            // A silent node's report may be out of date.
            for vm in state
                .owned_by(node)
                .filter(|vm| !vm.leaves && !observed.silent.contains(&node))
            {
                let since_ms = before
                    .impaired_ms
                    .get(&(node, vm.id))
                    .copied()
                    .unwrap_or(steady_ms);
                if needs(state, vm, node)
                    .any(|it| lacking_ms.contains_key(&it) && it.is_unmet(vm, load))
                {
                    self.impaired_ms.insert((node, vm.id), since_ms);
                }
                let has_waited = steady_ms.saturating_sub(since_ms) >= PATIENCE_MS;
                let step = |need: Need<'s>| match need {
                    Need::Uplink(bridge) => {
                        Some((uplink_step(state, vm, (node, load), bridge)?, need))
                    }
                    _ => Some((
                        host_step(state, vm, (node, load), need, *lacking_ms.get(&need)?)?,
                        need,
                    )),
                };
                let steps = needs(state, vm, node)
                    .filter_map(step)
                    .filter(|(step, _)| has_waited || *step != Step::Restart);
                due.extend(
                    steps
                        .min_by_key(|(step, _)| Reverse(*step))
                        .map(|(step, need)| (vm, step, need)),
                );
            }
        }
        due.sort_by_key(|(vm, ..)| (Reverse(vm.spec.priority), vm.id));
        due
    }
}

/// Whether the ladder would move a VM that its host cannot start, so that the failure need not count against the VM. After
/// two hosts, the VM itself is the likely cause.
pub fn moves_failed_start(state: &ClusterState, vm: VmId) -> bool {
    let may_move = |vm: &Vm| state.may_leave(vm) && vm.failed_on.len() < 2;
    state.level >= FAILED_HOSTS
        && state.scheduling.disarmed.is_none()
        && state.vms.get(&vm).is_some_and(may_move)
}

/// Whether placement has returned a VM to the only host on which its start has failed. Releasing it again would only get
/// it held.
pub fn has_no_other_host(state: &ClusterState, vm: VmId) -> bool {
    let has_returned = |vm: &Vm| vm.failed_on.iter().eq(&vm.ownership.owner);
    state.vms.get(&vm).is_some_and(has_returned)
}

/// Lists what a node lacks while another one has it, apart from uplinks.
fn lacks_alone(state: &ClusterState, observed: &Observed, load: &NodeLoad) -> Vec<Need<'static>> {
    let is_reached = |id: &VolumeId| {
        let reaches = |node: &NodeId| state.volumes.get(id).is_some_and(|it| it.reaches(*node));
        (observed.nodes.iter())
            .any(|(node, other)| reaches(node) && other.reaches(*id) == Some(true))
    };
    let volumes = load.volumes_down.iter().copied().filter(is_reached);
    let all = volumes.map(Need::Volume).chain([Need::Broker, Need::Start]);
    all.filter(|need| need.is_offered(load) == Some(false))
        .collect()
}

/// Only a VM whose disks work can migrate, because it has to flush them.
fn host_step(
    state: &ClusterState,
    vm: &Vm,
    (node, load): (NodeId, &NodeLoad),
    need: Need<'_>,
    lacking_ms: u64,
) -> Option<Step> {
    let has_relay = |id| {
        state
            .volumes
            .get(&id)
            .is_some_and(|it| it.redirected.contains_key(&node))
    };
    let is_redirected = matches!(need, Need::Volume(id) if has_relay(id));
    let patience_ms = if is_redirected {
        REDIRECTED_PATIENCE_MS
    } else {
        PATIENCE_MS
    };
    if need.is_unmet(vm, load) {
        (lacking_ms >= patience_ms).then_some(Step::Restart)
    } else {
        (is_redirected && lacking_ms >= REDIRECTED_MS).then_some(Step::Migrate)
    }
}

/// A guest that may have another uplink, or is not meant to send, is not worth a restart.
fn uplink_step(
    state: &ClusterState,
    vm: &Vm,
    (node, load): (NodeId, &NodeLoad),
    bridge: &str,
) -> Option<Step> {
    let wait_ms = u64::from(state.settings.uplink_wait_s) * 1_000;
    let late_ms = |bridge: &str| (*load.uplinks.get(bridge)?)?.checked_sub(wait_ms);
    late_ms(bridge).filter(|_| wait_ms > 0)?;
    let uplinks = needs(state, vm, node).filter_map(|need| match need {
        Need::Uplink(bridge) => Some(late_ms(bridge)),
        _ => None,
    });
    let should_send = vm.desired == Desired::Running && !vm.wishes.paused && !vm.exported;
    Some(match uplinks.min()?.filter(|_| should_send) {
        Some(UPLINK_GRACE_MS..) => Step::MigrateOrRestart,
        _ => Step::Migrate,
    })
}

fn cause(state: &ClusterState) -> MigrationCause {
    if state.level >= SCHEDULER {
        MigrationCause::Repair
    } else {
        MigrationCause::Balance
    }
}

fn migrate<'s>(
    fleet: &mut Fleet<'s>,
    mobility: &Mobility,
    vm: &'s Vm,
    need: Need<'_>,
) -> Result<Vec<Command>, Obstacle> {
    let state = fleet.state;
    let node = vm.ownership.owner.ok_or(Obstacle::Rests)?;
    if moves::isolation_obstacle(state, vm).is_some() {
        return Err(Obstacle::Lasts);
    }
    // A migration could take the place of a restart that waits for its turn.
    let is_failing_over = state.scheduling.failovers.iter().any(|it| !it.closed)
        && state.vms.unowned().any(|vm| !vm.is_held());
    let unit = moves::unit_of(fleet, vm);
    if is_failing_over || unit.iter().any(|item| rests(fleet, item)) {
        return Err(Obstacle::Rests);
    }
    let is_busy = |vm: &Vm| {
        fleet.is_moving(vm.id)
            || moves::temporary_obstacle(vm).is_some()
            || timeouts(state, fleet.observed, vm.id, AFTER_TIMEOUT_MS) > 0
    };
    let is_draining = (state.drains.get(&node)).is_some_and(|it| it.ended_at_ms == 0);
    if is_draining || unit.iter().filter_map(|item| item.vm).any(is_busy) {
        return Err(Obstacle::Waits);
    }
    if !mobility.may_move(fleet, &unit) {
        return Err(Obstacle::Lasts);
    }
    if fleet.used(node).moves_out as usize >= ahead_max(state, node, true) {
        return Err(Obstacle::Waits);
    }
    fleet.detach(&unit);
    let mut hosts = search::ranked_hosts(fleet, &unit);
    fleet.attach(&unit);
    hosts.retain(|to| fleet.serves(&unit, *to));
    let rule = match need {
Need::Uplink(_) => format!("protected network: {} on {}", need.describe(state), state.node_label(node)),
_ => "its I/O has been redirected for a long time, so it migrates to a node with a direct path".to_owned(),
};
    let queue = |to| moves::queue(fleet, &unit, to, &cause(state), &rule);
    hosts.into_iter().find_map(queue).ok_or(Obstacle::Lasts)
}

fn has_timed_out(migration: &MigrationState) -> bool {
    matches!(migration, MigrationState::Aborted { reason, .. } if reason == CUTOVER_TIMED_OUT)
}

/// Counts the recent cutovers of a VM that have timed out.
fn timeouts(state: &ClusterState, observed: &Observed, vm: VmId, within_ms: u64) -> usize {
    let own = state.migrations.values().filter(|it| it.vm == vm);
    own.filter(|it| has_timed_out(&it.state) && observed.elapsed_ms(it.ended_at_ms) < within_ms)
        .count()
}

/// Whether a VM has moved too recently. This keeps it from following uplinks that fail in turn.
fn rests(fleet: &Fleet<'_>, item: &VmDemand<'_>) -> bool {
    let moves = fleet.state.migrations.values().filter(|it| {
        it.vm == item.id
            && it.cause == MigrationCause::Repair
            && matches!(it.state, MigrationState::CutOver { .. })
    });
    let ages_ms = moves.map(|it| fleet.observed.elapsed_ms(it.ended_at_ms));
    let last = ages_ms.filter(|age_ms| *age_ms < RECENT_MS).zip(0..).last();
    last.is_some_and(|(age_ms, earlier)| age_ms < REST_MS << REST_DOUBLINGS_MAX.min(earlier))
}

/// Returns the command that releases a VM, and the node that would then start it.
fn restart(fleet: &mut Fleet<'_>, vm: &Vm, need: Need<'_>) -> Option<(Command, NodeId)> {
    let state = fleet.state;
    let node = vm.ownership.owner.filter(|_| state.may_leave(vm))?;
    let unit = [fleet.live_item(vm, false)];
    let unfit = (0..fleet.hosts.len()).filter(|at| !fleet.serves(&unit, *at));
    let unfit: BTreeSet<NodeId> = unfit.map(|at| fleet.node_id(at)).chain([node]).collect();
    // The constraints of live migration do not apply.
    let mut fresh = vm.clone();
    fresh.ownership.owner = None;
    let choice = best_node_in(fleet, &fresh, &unfit).ok()?;
    let why = choice.why(
        &format!("{}, so it restarts on another node", need.describe(state)),
        fleet,
    );
    let command = match state.scheduling.isolated.get(&node) {
        None => Command::GiveUp {
            vm: vm.id,
            expects: vm.ownership.token,
            why,
        },
        Some(isolation) => Command::Scheduling(SchedulingCommand::UpdateIsolation {
            node,
            since: isolation.since,
            is_alive: isolation.is_alive,
            release: [vm.id].into(),
            why,
        }),
    };
    Some((command, choice.node))
}

//! Plans a live migration that a user has requested: its destination, checks, forecast and commands.
//!
//! The admin API calls this for `vm migrate`, with or without `--dry-run`. The checks only give an early answer: the
//! commands queue the migration, and the log checks it again when it starts. A *follower* is a VM that an affinity
//! rule forces to migrate too. A move *in place* copies disks to another volume within the VM's current monitor.

use super::support::ignored_options;
use crate::feature_levels::IN_PLACE_MOVES;
use crate::scheduling::forecast::{Forecast, Work};
use crate::scheduling::moves::{GroupMove, isolation_obstacle};
use crate::scheduling::placement::{applies, on_networks, preflight};
use crate::{
    ClusterState, Command, Disk, MigrationCause, MigrationId, MigrationOptions, NodeId, Observed,
    PlacementError, Rejection, Vm, VmId, VolumeId, Why,
};

/// Larger requests are reduced to these limits, with a warning.
const CHANNELS_MAX: u32 = MigrationOptions::CHANNELS_MAX;
const DOWNTIME_MS_MAX: u32 = 60_000;

type Check = (&'static str, Result<(), Rejection>);

#[derive(Clone, Debug)]
pub struct MigrationRequest<'a> {
    pub vm: &'a Vm,
    /// The VM's owner.
    pub from: NodeId,
    /// `None` lets the scheduler choose.
    pub to: Option<NodeId>,
    pub options: MigrationOptions,
    pub monitor: SourceMonitor,
}

/// The last report of the VM's monitor. The default stands for a missing report.
#[derive(Clone, Debug, Default)]
pub struct SourceMonitor {
    /// Whether it can move disks in place. An older monitor must migrate the VM to a second monitor instead.
    pub copies_disks: bool,
    /// QEMU's reason for refusing migrations.
    pub blocker: Option<String>,
}

impl SourceMonitor {
    /// Rejects a migration to `node` that QEMU would refuse.
    pub fn check_unblocked(&self, vm: VmId, node: NodeId) -> Result<(), Rejection> {
        match self.blocker.clone() {
            None => Ok(()),
            Some(why) => Err(Rejection::Hypervisor { vm, node, why }),
        }
    }
}

#[derive(Clone, Debug)]
pub struct MigrationPlan {
    pub to: NodeId,
    /// Every check by name, including those after the first failure.
    pub checks: Vec<Check>,
    pub predicted_ms: u64,
    pub prediction_basis: String,
    pub downtime_max_ms: u32,
    /// Warnings about options that the VM or its nodes do not support.
    pub ignored_options: Vec<String>,
    /// Warnings about reduced options, added followers and the effects of a storage move.
    pub adjustments: Vec<String>,
    /// Queues the VM's migration. Propose nothing if this or any follower is rejected.
    pub command: Result<Command, Rejection>,
    pub followers: Vec<(VmId, Result<Command, Rejection>)>,
}

/// Plans a migration, given the scheduler's placement of the VM and its affinity group.
///
/// Fails only if there is no destination. An unsuitable named destination gives a plan with failed checks.
pub fn plan_migration(
    state: &ClusterState,
    observed: &Observed,
    request: MigrationRequest<'_>,
    placement: Result<GroupMove, PlacementError>,
) -> Result<MigrationPlan, PlacementError> {
    let (vm, from) = (request.vm, request.from);
    let (to, why) = match (request.to, &placement) {
        (Some(node), _) => (node, Why::rule("requested by name")),
        (None, Ok(group)) => (group.choice.node, group.why.clone()),
        (None, Err(error)) => return Err(error.clone()),
    };
    let mut options = request.options;
    let mut adjustments = clamp_options(&mut options);
    if let Some(storage) = &mut options.storage {
        storage.in_place =
            to == from && state.level >= IN_PLACE_MOVES && request.monitor.copies_disks;
    }
    let storage = options.storage.as_ref();
    if let Some((asked, node)) = storage.zip(state.nodes.get(&to)) {
        let after = state.along(vm, node, storage, MigrationId(0));
        let copied = vm.disks.iter().filter(|disk| !after.disks.contains(disk));
        adjustments.extend(storage_warnings(state, vm, copied, asked.volume));
    }
    let in_place = storage.is_some_and(|storage| storage.in_place);
    let unblocked =
        (vm.pc().is_some() && !in_place).then(|| request.monitor.check_unblocked(vm.id, to));
    let mut checks = list_checks(state, vm, (from, to), &options, unblocked.clone());
    let mut allowed = state
        .may_migrate(vm.id, from, to, storage)
        .and_then(|()| on_networks(state, &[to, from]))
        .and(unblocked.unwrap_or(Ok(())));
    if isolation_obstacle(state, vm).is_some() {
        allowed = Err(Rejection::NodeInUse {
            node: from,
            reason:
                "is cut off from the cluster, so its VMs cannot migrate; see: clusterctl status"
                    .into(),
        });
        checks.insert(0, ("source", allowed.clone()));
    }

    let mut followers = Vec::new();
    match placement {
        _ if in_place => {}
        Ok(group) => followers = group.followers,
        Err(mut error) => {
            // For a VM without a group, the other checks explain the refusal.
            if state.is_in_affinity_group(vm)
                && let Some((_, rejection)) = error.considered.pop()
            {
                checks.push(("affinity group", Err(rejection.clone())));
                allowed = allowed.and(Err(rejection));
            }
        }
    }
    if !followers.is_empty() {
        let names: Vec<String> = followers.iter().map(|vm| state.vm_label(*vm)).collect();
        adjustments.push(format!(
            "its affinity group migrates too: {}",
            names.join(", ")
        ));
    }

    let queue = |vm, why| Command::QueueMigration {
        vm,
        to,
        options: options.clone(),
        cause: MigrationCause::Asked,
        why,
    };
    let follow = |follower| {
        let why = Why::rule(format!("affinity: it follows {}", vm.name));
        let allowed = state.may_migrate(follower, from, to, storage);
        (follower, allowed.map(|()| queue(follower, why)))
    };
    let forecast = Forecast::of(state).with_link_speed(observed);
    let mut work = Work::of(state, observed, vm, to, storage);
    work.limit_bytes_s = options.bandwidth_max_bytes_s;
    Ok(MigrationPlan {
        to,
        checks,
        predicted_ms: forecast.migration_ms(state, from, &work),
        prediction_basis: forecast.basis(),
        downtime_max_ms: options.in_force(vm, state).blackout_max_ms(),
        ignored_options: ignored_options(state, vm, to, &options),
        adjustments,
        command: allowed.map(|()| queue(vm.id, why)),
        followers: followers.into_iter().map(follow).collect(),
    })
}

/// Warns of linked disks among those that a storage move copies, and of pending disks that it does not bring to `to`.
pub fn storage_warnings<'d>(
    state: &ClusterState,
    vm: &Vm,
    copied: impl Iterator<Item = &'d Disk>,
    to: Option<VolumeId>,
) -> Vec<String> {
    let label = |disk: &Disk| format!("{}:{}", state.volume_label(disk.volume), disk.path);
    let mut warnings = Vec::new();
    for disk in copied {
        if disk.backing.as_ref().is_some_and(|it| it.linked) {
            warnings.push(format!(
                "the linked disk {} becomes a full copy, independent of its image",
                label(disk)
            ));
        }
    }
    for disk in vm.reserved_disks().skip(vm.disks.len()) {
        let volume = state.volumes.get(&disk.volume);
        if volume
            .zip(to)
            .is_some_and(|(it, to)| it.id != to && !it.is_device())
        {
            warnings.push(format!(
                "the pending disk {} is not moved; repeat the move after the VM's next start",
                label(disk)
            ));
        }
    }
    warnings
}

/// Reduces options to their limits, and returns a warning for each change.
fn clamp_options(options: &mut MigrationOptions) -> Vec<String> {
    let mut warnings = Vec::new();
    for (option, value, limit) in [
        ("channels", &mut options.channels, CHANNELS_MAX),
        (
            "downtime-max-ms",
            &mut options.downtime_max_ms,
            DOWNTIME_MS_MAX,
        ),
    ] {
        if *value > limit {
            warnings.push(format!(
                "{option} {value} is above the limit of {limit}, which applies instead"
            ));
            *value = limit;
        }
    }
    warnings
}

fn list_checks(
    state: &ClusterState,
    vm: &Vm,
    (from, to): (NodeId, NodeId),
    options: &MigrationOptions,
    unblocked: Option<Result<(), Rejection>>,
) -> Vec<Check> {
    let (Some(source), Some(destination)) = (state.nodes.get(&from), state.nodes.get(&to)) else {
        return Vec::new();
    };
    let idle = state.open_migration(vm.id).map_or(Ok(()), |migration| {
        Err(Rejection::AlreadyMigrating {
            vm: vm.id,
            migration: migration.id,
        })
    });
    let storage = options.storage.as_ref();
    let vm = state.along(vm, destination, storage, MigrationId(0));
    std::iter::once(("not migrating", idle))
        .chain(
            preflight(state, &vm, source, destination).filter(|(name, _)| applies(name, storage)),
        )
        .chain(unblocked.map(|result| ("not blocked", result)))
        .chain([("networks", on_networks(state, &[to, from]))])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rule;
    use crate::scheduling::moves::group_move;
    use crate::testing::{World, name, pc, qemu};

    const SOURCE: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn plan(
        world: &World,
        vm: VmId,
        change: impl FnOnce(&mut MigrationRequest<'_>),
    ) -> Result<MigrationPlan, PlacementError> {
        let (state, observed, vm) = (&world.state, Observed::default(), world.vm(vm));
        let mut request = MigrationRequest {
            vm,
            from: SOURCE,
            to: None,
            options: MigrationOptions::default(),
            monitor: SourceMonitor::default(),
        };
        change(&mut request);
        let placement = group_move(
            state,
            &observed,
            vm,
            request.to,
            request.options.storage.as_ref(),
        );
        plan_migration(state, &observed, request, placement)
    }

    fn fails(plan: &MigrationPlan, check: &str) -> bool {
        plan.command.is_err()
            && plan
                .checks
                .iter()
                .any(|(name, result)| *name == check && result.is_err())
    }

    #[test]
    fn only_a_missing_destination_gives_no_plan() {
        let mut world = World::new(1, 4_096);
        let vm = world.running("web", 64, SOURCE);
        let token = world.vm(vm).ownership.token;
        world.done(Command::DisksMade { vm, token });
        assert!(plan(&world, vm, |_| {}).is_err());
        let named = plan(&world, vm, |it| it.to = Some(SOURCE)).unwrap();
        assert!(fails(&named, "running"), "{named:?}");
    }

    #[test]
    fn excessive_option_is_reduced_with_a_warning() {
        let mut world = World::new(2, 4_096);
        let vm = world.running("web", 64, SOURCE);
        let plan = plan(&world, vm, |it| it.options.channels = 99).unwrap();
        assert_eq!(
            plan.adjustments,
            ["channels 99 is above the limit of 16, which applies instead"]
        );
        let Ok(Command::QueueMigration { to, options, .. }) = &plan.command else {
            panic!("{plan:?}");
        };
        assert_eq!((*to, options.channels), (OTHER, CHANNELS_MAX));
    }

    #[test]
    fn affinity_group_migrates_whole_or_not_at_all() {
        let mut world = World::new(2, 4_096);
        let [web, db] = ["web", "db"].map(|label| world.running(label, 1_024, SOURCE));
        world.done(Command::SetRule {
            name: name("together"),
            rule: Some(Rule::Affinity {
                vms: [web, db].into(),
            }),
        });
        let fits = plan(&world, web, |_| {}).unwrap();
        assert!(matches!(&fits.followers[..], [(vm, Ok(_))] if *vm == db));
        world.running("large", 2_560, OTHER);
        let full = plan(&world, web, |it| it.to = Some(OTHER)).unwrap();
        assert!(fails(&full, "affinity group"), "{full:?}");
    }

    #[test]
    fn qemu_blocker_spares_only_a_move_in_place() {
        let mut world = World::with_qemus(&[Some(qemu(10))]);
        let vm = world.running_with("web", pc(|_| {}), SOURCE);
        let volume = world.add_local_volume("local", SOURCE);
        for copies_disks in [false, true] {
            let plan = plan(&world, vm, |it| {
                it.to = Some(SOURCE);
                it.options.storage.get_or_insert_default().volume = Some(volume);
                it.monitor = SourceMonitor {
                    copies_disks,
                    blocker: Some("a device cannot migrate".into()),
                };
            });
            assert_eq!(fails(&plan.unwrap(), "not blocked"), !copies_disks);
        }
    }
}

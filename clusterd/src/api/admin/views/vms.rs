//! Builds the views of VMs, their storage leases and their snapshots.

use cluster_model::replicated::settings::IsolationResponse;
use cluster_model::scheduling::machine_types::machine_type_warning;
use cluster_model::{
    ClusterState, Desired, Liveness, MigrationId, OwnershipCause, PreparationStatus, SnapshotKind,
    Vm, worded,
};
use proto::admin::{GuestView, LeaseState, LeaseView, SnapshotView, VmState, VmView};
use proto::monitor::{MonitorStatus, Phase};

use super::migration;
use crate::api::admin::soft_state::SoftState;
use crate::api::admin::vm::{san, spec};

/// A VM as `vm list` and `vm show` show it.
pub fn vm(state: &ClusterState, soft: &SoftState, vm: &Vm) -> VmView {
    let owner = vm.ownership.owner;
    let monitor = owner
        .and_then(|owner| soft.monitor(owner, vm.id))
        .filter(|monitor| monitor.token == vm.ownership.token.0 || monitor.runs_without_disks);
    let guest = monitor
        .and_then(|monitor| monitor.guest.as_ref())
        .filter(|guest| guest.present);
    let (preparing, unprepared) = match state.preparation_status(vm) {
        None => Default::default(),
        Some(PreparationStatus::Running(node)) => {
            let node = state.node_label(node);
            let doing = if vm.preparation_fills() {
                "filling"
            } else {
                "creating or growing"
            };
            (format!("{node} is {doing} the disks"), String::new())
        }
        Some(PreparationStatus::Waiting(why)) => (format!("waiting: {why}"), String::new()),
        Some(PreparationStatus::Blocked(why)) => (String::new(), worded(&why)),
    };
    VmView {
        preparing,
        unprepared,
        wwpn_set: san::active_set(vm),
        image_disks: image_disks(state, vm),
        cloud_init: None,
        impaired: None,
        replica_of: (vm.replica.as_ref())
            .filter(|_| vm.is_replica())
            .map(|it| state.remotes.label(&it.target.cluster)),
        id: vm.id.0,
        name: vm.name.to_string(),
        state: vm_state(state, vm, monitor).into(),
        node: owner
            .map(|owner| state.node_label(owner))
            .unwrap_or_default(),
        vcpus: vm.spec.vcpus,
        memory_mib: vm.spec.memory_mib,
        token: vm.ownership.token.0,
        since_index: vm.ownership.since.0,
        cause: ownership_cause(vm.ownership.cause).into(),
        desired: match vm.desired {
            Desired::Running => "running",
            Desired::Stopped => "stopped",
        }
        .into(),
        held: state
            .hold_reason(vm)
            .as_deref()
            .map(worded)
            .unwrap_or_default(),
        disks: leases(state, soft, vm),
        priority: u32::from(vm.spec.priority),
        failover: vm.spec.failover,
        migration: state
            .open_migration(vm.id)
            .or(state
                .remotes
                .import_of(vm.id)
                .and(state.migrations.get(&MigrationId(vm.id.0))))
            .map(|open| migration(state, soft, open)),
        guest: guest.map(|guest| GuestView {
            steps: guest.steps,
            flushed: guest.flushed,
            found_at_boot: guest.found_at_boot,
            memory_checks: guest.memory_checks,
            disk_checks: guest.disk_checks,
            errors: guest.errors,
            error: guest.error.clone(),
            longest_gap_us: guest.longest_gap_ns / 1_000,
        }),
        spec: Some(spec::of_vm(state, vm, &vm.spec, &vm.disks)),
        next: vm
            .pending
            .as_ref()
            .map(|pending| spec::of_vm(state, vm, &pending.spec, &vm.wanted().disks)),
        hotplugging: hotplugging(state, vm),
        hotplug_failure: vm.hotplug.failure.clone().unwrap_or_default(),
        defined: vm.defined.0,
        started: vm.started.0,
        export: vm.export.map(|index| index.0),
        resumes_from: vm
            .resumed()
            .map(|known| known.name.to_string())
            .unwrap_or_default(),
        wish_waits: monitor.and_then(|monitor| monitor.wishes).unwrap_or(0) < vm.wishes.since.0,
        could_not: monitor
            .map(|monitor| monitor.could_not.clone())
            .unwrap_or_default(),
        warnings: monitor.map_or_else(Vec::new, |monitor| monitor_warnings(vm, monitor)),
        agent: monitor.is_some_and(|monitor| monitor.agent),
        addresses: monitor
            .map(|monitor| monitor.addresses.clone())
            .unwrap_or_default(),
        qemu_cpu: vm.qemu_cpu.clone().unwrap_or_default(),
        qemu_cpu_flags: vm.qemu_cpu_extras.flags.iter().cloned().collect(),
        qemu_cpu_removed: vm.qemu_cpu_extras.disabled.iter().cloned().collect(),
        phys_bits: vm.qemu_cpu_extras.phys_bits.into(),
        shutdown_timed_out: vm.shutdown_timed_out,
        unflushed: vm.ownership.owner.is_none().then_some(vm.ownership.settle),
        shutdown_timeout_s: vm.shutdown_timeout_s().unwrap_or(0),
        freeze_timeout_s: vm.freeze_timeout_s().unwrap_or(0),
        balloon_mib: vm.wishes.balloon_mib.unwrap_or(0),
        monitor_pid: monitor.map_or(0, |monitor| monitor.pid),
        cpu_load: soft.cpu_load(vm),
        retrying: soft.retrying(vm).unwrap_or_default().to_owned(),
        storage_says: soft.storage_says(state, vm).unwrap_or_default(),
        snapshots: snapshots(state, vm),
        reverts_to: vm
            .reverts_to
            .and_then(|id| vm.snapshot(id))
            .map_or_else(String::new, |known| known.name.to_string()),
        memory_on: vm
            .remainder
            .as_ref()
            .map(|left| state.node_label(left.with))
            .unwrap_or_default(),
    }
}

/// Lists the disks that still depend on an image.
fn image_disks(state: &ClusterState, vm: &Vm) -> Option<proto::admin::ImageDisks> {
    let disks = vm.disks.iter().zip(0..).filter_map(|(disk, number)| {
        let (image, word) = match &disk.backing {
            Some(backing) if backing.linked => (backing.image.to_string(), "linked"),
            Some(backing) => (backing.image.to_string(), "filling"),
            None => (disk.image.clone()?, "copying"),
        };
        Some(proto::admin::ImageDisk {
            disk: number,
            image,
            state: word.to_owned(),
        })
    });
    let disks: Vec<_> = disks.collect();
    if disks.is_empty() {
        return None;
    }
    let fill = vm
        .unfilled_disks()
        .next()
        .and_then(|_| state.fill_of(vm.id));
    Some(proto::admin::ImageDisks {
        disks,
        operation: fill.map(|it| it.id.to_string()).unwrap_or_default(),
        done_bytes: fill.map_or(0, |it| it.done_bytes),
        total_bytes: fill.map_or(0, |it| it.total_bytes),
    })
}

/// Describes the cause of the last ownership change.
pub fn ownership_cause(cause: OwnershipCause) -> &'static str {
    match cause {
        OwnershipCause::Created => "created",
        OwnershipCause::Start => "start",
        OwnershipCause::Release => "released",
        OwnershipCause::Cutover => "live migration",
        OwnershipCause::Rekey => "re-key",
        OwnershipCause::NodeLost => "its node was lost",
        OwnershipCause::NodeRebooted => "its node rebooted",
    }
}

/// A VM's leases.
pub fn leases(state: &ClusterState, soft: &SoftState, vm: &Vm) -> Vec<LeaseView> {
    let owner = vm.ownership.owner;
    let left = owner
        .and_then(|owner| soft.nodes.get(&owner))
        .and_then(|node| node.lease_left_ms);
    let has_storage_lease = owner.is_some_and(|owner| {
        let runs =
            |it: &MonitorStatus| it.phase() == Phase::Running && it.storage_lease == Some(true);
        state.is_isolated(owner) || soft.monitor(owner, vm.id).is_some_and(runs)
    });
    vm.disks
        .iter()
        .map(|disk| LeaseView {
            vm: vm.name.to_string(),
            holder: owner
                .map(|owner| state.node_label(owner))
                .unwrap_or_default(),
            token: vm.ownership.token.0,
            state: match (owner, left) {
                (None, _) => LeaseState::Unowned,
                (Some(_), Some(..=0)) if !has_storage_lease => LeaseState::Frozen,
                (Some(_), _) => LeaseState::Held,
            }
            .into(),
            expires_in_ms: left.map_or(-1, |left| left.max(0)),
            volume: state.volume_label(disk.volume),
            path: state
                .volumes
                .get(&disk.volume)
                .and_then(cluster_model::Volume::device_path)
                .unwrap_or(&disk.path)
                .to_owned(),
            size_bytes: disk.size_bytes,
            grows_to: disk.grows_to.unwrap_or(0),
            image: crate::api::admin::vm::disk_origins::of(disk),
        })
        .collect()
}

/// Lists a VM's snapshots, except deleted ones.
pub fn snapshots(state: &ClusterState, vm: &Vm) -> Vec<SnapshotView> {
    // A replica replaces the snapshots of its passes all the time.
    let is_listed = |it: &&cluster_model::Snapshot| it.replica.is_none() || it.point().is_some();
    let wanted = vm
        .snapshots
        .iter()
        .filter(|known| !known.deleted)
        .filter(is_listed);
    let views = wanted.map(|known| SnapshotView {
        id: known.id.0,
        name: known.name.to_string(),
        temporary: known.temporary,
        at_ms: known.at_ms,
        taken: known.taken,
        quiesced: known.quiesced,
        suspect: known.suspect,
        memory: known.memory.is_some(),
        changes_only: known.keeps == SnapshotKind::Changes,
        used_bytes: None,
        deleting: false,
        description: known.description.clone(),
        schedule: (known.schedule.iter()).map(ToString::to_string).collect(),
        restores_disks: state.restores_disks(vm, known),
        later_disks: disks_where(vm, |number, _| known.file_of(number).is_none()),
        grown_disks: disks_where(vm, |number, now_bytes| {
            known
                .file_of(number)
                .is_some_and(|(_, bytes)| bytes < now_bytes)
        }),
    });
    views.collect()
}

/// The numbers of the disks whose number and size satisfy a condition.
fn disks_where(vm: &Vm, condition: impl Fn(usize, u64) -> bool) -> Vec<u32> {
    let disks = vm.disks.iter().enumerate();
    let disks = disks.filter(|(number, disk)| condition(*number, disk.size_bytes));
    disks.map(|(number, _)| number as u32).collect()
}

/// Like [`vm`], with the warnings that take a pass over all nodes.
pub(in crate::api::admin) fn single_vm(
    state: &ClusterState,
    soft: &SoftState,
    known: &Vm,
) -> VmView {
    let mut view = vm(state, soft, known);
    if let Some(wanted) = view.next.as_ref().or(view.spec.as_ref())
        && let Some(proto::admin::vm_spec::Boot::Disk(boot)) = &wanted.boot
    {
        let read = |stored| proto::cloud_init::options_of(stored, &wanted.nics);
        view.cloud_init = boot.cloud_init.as_ref().map(read);
    }
    view.warnings.extend(machine_type_warning(state, known));
    view.warnings.extend(state.stranded_advice(known));
    view.warnings.extend(known.revert_advice());
    view.warnings.extend(isolation_warning(state, known));
    view
}

/// Explains what happens to a VM whose node is cut off from the cluster, and what an administrator can do.
pub(in crate::api::admin) fn isolation_warning(state: &ClusterState, vm: &Vm) -> Option<String> {
    let owner = (vm.ownership.owner).filter(|it| state.scheduling.isolated.contains_key(it))?;
    let (node, name) = (state.node_label(owner), &vm.name);
    let (policy, settings) = (&vm.spec.scheduling, &state.settings);
    let response = (policy.isolation_response).unwrap_or(settings.isolation_response);
    let delay_s = (policy.isolation_delay_s).unwrap_or(settings.isolation_delay_s);
    let force = format!("clusterctl vm stop {name} --force");
    Some(if !state.is_isolated(owner) {
        format!(
            "{node} is lost, and keeps the VM until another node can read its storage; if that host is off: clusterctl node confirm-off {node}"
        )
    } else if vm.desired == Desired::Stopped {
        format!(
            "{node} is isolated, so the stop waits until it is reconnected; to power the VM off now: {force}"
        )
    } else if response == IsolationResponse::Restart && vm.spec.failover {
        format!("{node} is isolated; the VM restarts elsewhere once that has lasted {delay_s} s")
    } else {
        format!(
            "{node} is isolated, and cannot follow requests until it is reconnected; to restart the VM elsewhere: {force}, then clusterctl vm start {name}"
        )
    })
}

fn monitor_warnings(vm: &Vm, monitor: &MonitorStatus) -> Vec<String> {
    let mut warnings = monitor.warnings.clone();
    let has_limits = vm.disks.iter().any(|disk| !disk.limits.is_unlimited());
    if has_limits && vm.pc().is_some() && monitor.taps.is_none() {
        warnings
            .push("the VM's monitor is too old for disk limits; migrate or restart the VM".into());
    }
    let grows = vm.disks.iter().any(|disk| disk.grows_to.is_some());
    let changes_disks = grows || vm.reserved_disks().count() > vm.disks.len();
    if changes_disks && vm.has_contents_kept() && !monitor.follows_snapshot_layouts {
        warnings.push(
            "the VM's monitor is too old to change disks that have snapshots; migrate or restart the VM"
                .into(),
        );
    }
    if !monitor.watches_agent && vm.pc().is_some_and(|pc| pc.agent_timeout_s.is_some()) {
        warnings.push(
            "the VM's monitor is too old for the agent timeout; migrate or restart the VM".into(),
        );
    }
    warnings
}

/// Names the devices that are being added or removed.
fn hotplugging(state: &ClusterState, vm: &Vm) -> Vec<String> {
    let mut changes = state.device_changes(vm);
    changes
        .removed
        .extend(vm.hotplug.attaching.map(|(device, _)| device));
    let is_changing = |device: Option<_>| device.is_some_and(|it| changes.removed.contains(&it));
    let disks = vm.disks.iter().filter(|disk| is_changing(disk.device()));
    let disks = disks.chain(&changes.new_disks).filter_map(|disk| {
        let volume = &state.volumes.get(&disk.volume)?.name;
        Some(format!("disk {volume}:{}", disk.path))
    });
    let nics = vm.spec.nics.iter().filter(|nic| is_changing(nic.device()));
    let nics = nics
        .chain(&changes.new_nics)
        .map(|nic| format!("nic {}", nic.mac));
    let names: std::collections::BTreeSet<String> = disks.chain(nics).collect();
    names.into_iter().collect()
}

/// Derives a VM's state from its desired state, its ownership and its monitor's report.
fn vm_state(state: &ClusterState, vm: &Vm, monitor: Option<&MonitorStatus>) -> VmState {
    let Some(owner) = vm.ownership.owner else {
        return match (vm.desired, vm.is_held(), vm.ownership.cause) {
            _ if state.remotes.import_of(vm.id).is_some() => VmState::Migrating,
            (Desired::Stopped, _, _) => VmState::Stopped,
            (_, true, _) => VmState::Held,
            (_, _, OwnershipCause::NodeLost | OwnershipCause::NodeRebooted) => VmState::Lost,
            _ => VmState::Waiting,
        };
    };
    if vm.desired == Desired::Stopped {
        return VmState::Stopping;
    }
    // The node's last report predates its isolation.
    let is_cut_off = state.scheduling.isolated.contains_key(&owner);
    if is_cut_off && !state.is_isolated(owner) {
        return VmState::Lost;
    }
    let monitor = monitor.filter(|_| !is_cut_off);
    let alive =
        is_cut_off || (state.nodes.get(&owner)).is_some_and(|node| node.liveness == Liveness::Up);
    match monitor.map(MonitorStatus::phase) {
        Some(Phase::Frozen) => VmState::Frozen,
        Some(Phase::Refused)
            if monitor.is_some_and(|it| it.runs_without_disks)
                && !vm.wishes.paused
                && !vm.exported =>
        {
            VmState::Running
        }
        Some(Phase::Refused) => VmState::Refused,
        Some(Phase::Failed) => VmState::Failed,
        _ if !vm.ownership.activated => VmState::Starting,
        Some(Phase::Running) if state.active_migration(vm.id).is_some() => VmState::Migrating,
        Some(Phase::Quiet) => VmState::Migrating,
        _ if alive && vm.wishes.paused => VmState::Paused,
        Some(Phase::Running | Phase::Ready) | None if alive && vm.exported => VmState::Exported,
        // Without a report, trust the log.
        Some(Phase::Running) | None if alive => VmState::Running,
        Some(Phase::Stopped) => VmState::Stopping,
        // The report predates the start or cutover that the log records.
        Some(Phase::Ready | Phase::Incoming | Phase::Complete) if alive => VmState::Running,
        _ => VmState::Starting,
    }
}

//! Derives the alerts that follow from the replicated state alone, and lists them with the recorded ones.

use std::collections::BTreeMap;

use super::AlertDescription;
use crate::cluster::cpu_report;
use crate::ids::{NodeId, VolumeId};
use crate::replicated::event::{AlertKind, counted};
use crate::replicated::rules::quorum;
use crate::replicated::state::{
    ClusterState, Desired, Key, Liveness, MaintenanceState, NicModel, Node, Vm,
};
use crate::text::worded;

/// Lists all derived and recorded alerts, the most serious first.
pub fn of_state(state: &ClusterState) -> Vec<AlertDescription> {
    let mut shown = Vec::new();
    let mut say = |kind: &'static str, says: String| {
        shown.push(AlertDescription {
            kind,
            since_ms: 0,
            says,
        });
    };
    if let Some(shutdown) = &state.scheduling.shutdown {
        say("cluster-shutdown", of_shutdown(state, &shutdown.actor));
    }
    for node in state.nodes.values() {
        match node.liveness {
            Liveness::Lost => {
                let (kind, says) = of_lost_node(state, node);
                say(kind, says);
            }
            Liveness::Quarantined => say(
                "node-quarantined",
                format!(
                    "node {} is quarantined after repeated losses and accepts no VMs; to release it: clusterctl uncordon {}",
                    node.name, node.name
                ),
            ),
            Liveness::Joining | Liveness::Up => {}
        }
    }
    for (kind, says) in of_hardware(state).into_iter().chain(of_schedules(state)) {
        say(kind, says);
    }
    for refusal in (state.accounts.keys()).filter_map(|id| state.account_refusal(*id)) {
        say("storage-refuses", worded(&refusal));
    }
    for advice in state
        .images
        .iter()
        .filter_map(|(name, it)| it.repair_advice(it.original_name(name).as_str()))
    {
        say("image-damaged", worded(&advice));
    }
    for says in state.delayed_lun_growth() {
        say("lun-rescan-needed", says);
    }
    if let Some(disarmed) = &state.scheduling.disarmed {
        let says = format!(
            "failover was disarmed by {}; to arm it: clusterctl ha arm",
            disarmed.actor
        );
        say("ha-disarmed", says);
    }
    // Powering off one drained voter may be safe, while powering off several loses the quorum.
    let drained = |node: &&Node| {
        node.duty == MaintenanceState::Drained
            && node.liveness == Liveness::Up
            && state.voters.contains(&node.id)
    };
    if let Some((name, why)) = state.nodes.values().filter(drained).find_map(|node| {
        let why = quorum::may_power_off(state, node.id).err()?;
        Some((&node.name, why))
    }) {
        say("votes-needed", format!("{name} is drained; {why}"));
    }
    for migration in state.migrations.values() {
        if let Some(obstacle) = state.remotes.obstacle(migration.id).map(worded) {
            let ([vm, from, to], id) = (state.migration_labels(migration), migration.id);
            say(
                "move-unfinished",
                format!(
                    "the move of {vm} from {from} to {to} is unfinished: {obstacle}; see: clusterctl migration show {id}"
                ),
            );
        }
    }
    let vms = state.vms.with(Key::Held).chain(state.vms.unowned());
    let vms: BTreeMap<_, _> = vms.map(|vm| (vm.id, vm)).collect();
    for (kind, says) in vms.values().filter_map(|vm| of_vm(state, vm)) {
        say(kind, says);
    }
    // Recorded alerts precede the VM alerts, because an unresponsive volume explains why VMs wait.
    let written = state.alerts.iter().map(|alert| AlertDescription {
        kind: alert.kind.as_str(),
        since_ms: alert.since_ms,
        says: match &alert.kind {
            AlertKind::VolumeSilent(id) => match waiting(state, *id) {
                0 => alert.says.clone(),
                count => format!("{} ({} affected)", alert.says, counted(count, "running VM")),
            },
            AlertKind::PathLost(node, id) => match gateway_name(state, *node, *id) {
                None => alert.says.clone(),
                Some(relay) => format!("{}; its I/O is redirected through {relay}", alert.says),
            },
            _ => alert.says.clone(),
        },
    });
    let nodes = shown
        .iter()
        .take_while(|alert| !alert.kind.starts_with("machine"))
        .count();
    shown.splice(nodes..nodes, written);
    shown
}

fn of_shutdown(state: &ClusterState, actor: &str) -> String {
    let owned = state.vms.values().filter(|vm| vm.ownership.owner.is_some());
    let progress = match owned.count() {
        0 => "its VMs start after the hosts have rebooted".to_owned(),
        count => format!("has yet to stop {}", counted(count, "VM")),
    };
    format!(
        "the cluster was shut down by {actor}, and {progress}; to start the VMs now: clusterctl cluster resume"
    )
}

fn of_lost_node(state: &ClusterState, node: &Node) -> (&'static str, String) {
    let (name, count) = (&node.name, state.owned_by(node.id).count());
    let vms = counted(count, "VM");
    let isolated = format!(
        "node {name} is isolated: it is cut off from the cluster, but alive on shared storage"
    );
    let restart = format!("power its host off and run: clusterctl node confirm-off {name}");
    match (state.is_isolated(node.id), count) {
        (true, 0) => (
            "node-isolated",
            format!("{isolated}; repair its cluster networks"),
        ),
        (true, _) => (
            "node-isolated",
            format!(
                "{isolated}, and keeps running {vms}; repair its cluster networks, or to fail over, {restart}"
            ),
        ),
        (false, 0) if state.is_in_maintenance(node) => (
            "node-maintenance",
            format!("node {name} is offline for maintenance"),
        ),
        (false, 0) => ("node-lost", format!("node {name} is lost")),
        (false, _) => (
            "node-lost",
            format!(
                "node {name} is lost, but still owns {vms} whose storage cannot be read; repair the storage, or {restart}"
            ),
        ),
    }
}

/// The alert for a VM that is held or waits.
fn of_vm(state: &ClusterState, vm: &Vm) -> Option<(&'static str, String)> {
    let name = &vm.name;
    let hold = if vm.is_held_needlessly() {
        vm.disk_mismatch()
    } else {
        state.hold_reason(vm)
    };
    let (kind, mut says) = if let Some(reason) = hold {
        (
            "machine-held",
            format!("VM {name} is held: {}", worded(&reason)),
        )
    } else if let Some(reason) = state.comparison_wait(vm) {
        ("machine-waits", format!("VM {name} is waiting: {reason}"))
    } else if vm.desired == Desired::Running
        && vm.ownership.owner.is_none()
        && state.scheduling.shutdown.is_none()
    {
        let says = format!(
            "VM {name} is waiting for a node that can run it; see: clusterctl why vm/{name}"
        );
        ("machine-waits", says)
    } else {
        return None;
    };
    if let Some(advice) = state.stranded_advice(vm) {
        says += &format!("; {advice}");
    }
    Some((kind, says))
}

/// The alerts for nodes that cannot run VMs as the others do.
fn of_hardware(state: &ClusterState) -> Vec<(&'static str, String)> {
    let mut alerts = Vec::new();
    for node in state.nodes.values() {
        let name = &node.name;
        if state.lacks_kvm(node) {
            alerts.push(("kvm-missing", format!(
                "node {name} does not use KVM and accepts no VMs; enable VT-x or AMD-V, check qemu-accel in its clusterd.toml, and restart clusterd"
            )));
        }
        let has_virtio_nic = |vm: &Vm| {
            vm.pc().is_some() && vm.spec.nics.iter().any(|nic| nic.model == NicModel::Virtio)
        };
        if node
            .facts
            .qemu
            .as_ref()
            .is_some_and(|facts| facts.hardware.lacks_vhost_net)
            && state.owned_by(node.id).any(has_virtio_nic)
        {
            alerts.push(("vhost-net-missing", format!(
                "node {name} cannot open /dev/vhost-net, so its VMs have slower networking; run `modprobe vhost_net` there, restart clusterd, and migrate or restart the VMs"
            )));
        }
    }
    alerts.extend(cpu_report::below_baseline(state).map(|(node, lacks)| {
        let (name, lacks) = (&node.name, lacks.join(", "));
        ("cpu-baseline", format!("node {name} accepts no VMs that use the CPU baseline, because it lacks {lacks}; see: clusterctl cpu"))
    }));
    alerts
}

/// The alerts for schedules that lack a VM, or cannot take a snapshot or remove expired backups.
fn of_schedules(state: &ClusterState) -> Vec<(&'static str, String)> {
    let first_of = |first: &str, others: usize| match others {
        0 => first.to_owned(),
        _ => format!("{first} and {others} more"),
    };
    let mut alerts = Vec::new();
    for (name, schedule) in &state.operations.snapshot_schedules {
        let mut failed = schedule.failed(state);
        if let Some((vm, error)) = failed.next() {
            let (vms, error) = (first_of(vm.name.as_str(), failed.count()), worded(error));
            let says = format!("schedule {name} cannot take a snapshot of {vms}: {error}");
            alerts.push(("scheduled-snapshot-failed", says));
        }
    }
    for (name, schedule) in &state.operations.schedules {
        if let [first, others @ ..] = &schedule.absent(state)[..] {
            let vms = first_of(first, others.len());
            alerts.push(("scheduled-vm-absent", format!(
                "schedule {name} cannot back up {vms}: deleted or moved away; restore the VM, change the schedule's VMs (see: clusterctl backup schedule update --help), or remove the schedule (clusterctl backup schedule remove {name})"
            )));
        }
        let mut unverified = schedule.unverified(state);
        if let Some((vm, error)) = unverified.next() {
            let vms = first_of(vm.name.as_str(), unverified.count());
            let volume = state.volume_label(schedule.spec.volume);
            alerts.push((
                "backup-verify-failed",
                format!(
                    "the backups of {vms} on {volume} failed the verification of schedule {name}: {}",
                    worded(error)
                ),
            ));
        }
        let mut unpruned = schedule.unpruned(state);
        if let Some((vm, error)) = unpruned.next() {
            let vms = first_of(vm.name.as_str(), unpruned.count());
            let volume = state.volume_label(schedule.spec.volume);
            alerts.push((
                "backup-prune-failed",
                format!(
                    "schedule {name} cannot remove the expired backups of {vms} on {volume}: {}",
                    worded(error)
                ),
            ));
        }
    }
    alerts
}

/// Returns the name of the node that relays `node`'s I/O to a volume.
fn gateway_name(state: &ClusterState, node: NodeId, volume: VolumeId) -> Option<String> {
    let way = state.volumes.get(&volume)?.redirected.get(&node)?;
    Some(state.node_label(way.through))
}

/// Counts the VMs that should run and have a disk on a volume.
fn waiting(state: &ClusterState, volume: VolumeId) -> usize {
    let wait = state.vms.values().filter(|vm| {
        vm.desired == Desired::Running && vm.disks.iter().any(|disk| disk.volume == volume)
    });
    wait.count()
}

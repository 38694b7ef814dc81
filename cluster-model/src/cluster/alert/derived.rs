//! Derives the alerts that follow from the replicated state alone, and lists them with the recorded ones.

use std::collections::BTreeMap;

use super::{ActiveAlert, Reader, recorded};
use crate::cluster::cpu_report;
use crate::ids::Name;
use crate::operations::coverage::vms_beside_their_backups;
use crate::replicated::event::{Object, counted};
use crate::replicated::rules::quorum;
use crate::replicated::state::team_shares::Table;
use crate::replicated::state::{
    ClusterState, Desired, Key, Liveness, MaintenanceState, NicModel, Node, Vm,
};
use crate::text::worded;

/// Lists the derived and recorded alerts that a reader sees, the most serious first.
///
/// `now_ms` only decides which VMs an overdue backup or verification concerns.
pub fn for_reader(state: &ClusterState, reader: &dyn Reader, now_ms: u64) -> Vec<ActiveAlert> {
    let mut alerts = of_nodes(state);
    alerts.extend(of_hardware(state));
    alerts.extend(of_schedules(state, reader));
    alerts.extend(of_cluster(state, reader));
    alerts.extend(of_replicas(state));
    alerts.extend(of_mismatches(state));
    alerts.extend(of_late_verifications(state, now_ms));
    // Recorded alerts precede the VM alerts, because an unresponsive volume explains why VMs wait.
    let stored = state.alerts.iter();
    alerts.extend(stored.filter_map(|it| recorded::describe(state, it, reader, now_ms)));
    let vms = state.vms.with(Key::Held).chain(state.vms.unowned());
    let vms: BTreeMap<_, _> = vms.map(|vm| (vm.id, vm)).collect();
    alerts.extend(vms.values().filter_map(|vm| of_vm(state, vm, reader)));
    alerts.retain(|alert| alert.is_for(state, reader));
    alerts
}

/// The alerts for VMs that two clusters may run.
fn of_replicas(state: &ClusterState) -> impl Iterator<Item = ActiveAlert> {
    let disputed = state.replicated().filter(|(_, it)| it.is_disputed());
    disputed.filter_map(|(vm, _)| {
        let says = worded(&state.sending_wait(vm)?);
        Some(ActiveAlert::new(
            "replica-disputed",
            &[Object::Vm(vm.id)],
            says,
        ))
    })
}

/// The alerts for replicas whose last verification has found a difference.
fn of_mismatches(state: &ClusterState) -> impl Iterator<Item = ActiveAlert> {
    state.replicated().filter_map(|(vm, replica)| {
        let (name, cluster) = (&vm.name, state.remotes.label(&replica.target.cluster));
        let next = if replica.verification.mismatch?.is_repaired {
            format!("a newer point has repaired that; check the storage; then verify it again: clusterctl replica verify {name}")
        } else {
            "the next point repairs that".to_owned()
        };
        let says = format!("the disks of {name} did not match those in {cluster}, so earlier points are suspect; {next}");
        Some(ActiveAlert::new("replica-mismatch", &[Object::Vm(vm.id)], says))
    })
}

/// The alerts for replicas that were not verified within their period.
fn of_late_verifications(state: &ClusterState, now_ms: u64) -> impl Iterator<Item = ActiveAlert> {
    crate::replica::unverified(state, now_ms).map(|vm| {
        let name = &vm.name;
        let says = format!("the replica of {name} was not verified within its period; to verify it now: clusterctl replica verify {name}");
        ActiveAlert::new("replica-unverified", &[Object::Vm(vm.id)], says)
    })
}

/// The alerts for nodes that are out of service.
fn of_nodes(state: &ClusterState) -> Vec<ActiveAlert> {
    let mut alerts = Vec::new();
    let mut say = |kind, object, says| alerts.push(ActiveAlert::new(kind, &[object], says));
    if let Some(shutdown) = &state.scheduling.shutdown {
        say(
            "cluster-shutdown",
            Object::Cluster,
            of_shutdown(state, &shutdown.actor),
        );
    }
    for node in state.nodes.values() {
        match node.liveness {
            Liveness::Lost => {
                let (kind, says) = of_lost_node(state, node);
                say(kind, Object::Node(node.id), says);
            }
            Liveness::Quarantined => say(
                "node-quarantined",
                Object::Node(node.id),
                format!(
                    "node {} is quarantined after repeated losses and accepts no VMs; to release it: clusterctl uncordon {}",
                    node.name, node.name
                ),
            ),
            Liveness::Joining | Liveness::Up => {}
        }
    }
    alerts
}

/// The alerts for storage, failover, the quorum and moves to other clusters.
fn of_cluster(state: &ClusterState, reader: &dyn Reader) -> Vec<ActiveAlert> {
    let mut alerts = Vec::new();
    let mut say = |kind, object, says| alerts.push(ActiveAlert::new(kind, &[object], says));
    for &volume in state.accounts.keys() {
        if let Some(refusal) = state.account_refusal(volume) {
            say("storage-refuses", Object::Volume(volume), worded(&refusal));
        }
    }
    for (name, image) in &state.images {
        if let Some(advice) = image.repair_advice(image.original_name(name).as_str()) {
            say(
                "image-damaged",
                Object::Volume(image.volume),
                worded(&advice),
            );
        }
    }
    for volume in state.volumes.values() {
        for (kind, says) in volume.risk_alerts(volume.risks.unwrap_or_default()) {
            say(kind, Object::Volume(volume.id), says);
        }
    }
    for (volume, says) in state.delayed_lun_growth() {
        say("lun-rescan-needed", Object::Volume(volume), says);
    }
    for says in Table::ALL
        .into_iter()
        .filter_map(|it| of_table(state, it, reader))
    {
        say("table-full", Object::Cluster, says);
    }
    if let Some(disarmed) = &state.scheduling.disarmed {
        let says = format!(
            "failover was disarmed by {}; to arm it: clusterctl ha arm",
            disarmed.actor
        );
        say("ha-disarmed", Object::Cluster, says);
    }
    // Powering off one drained voter may be safe, while powering off several loses the quorum.
    let drained = |node: &&Node| {
        node.duty == MaintenanceState::Drained
            && node.liveness == Liveness::Up
            && state.voters.contains(&node.id)
    };
    if let Some((node, why)) = state.nodes.values().filter(drained).find_map(|node| {
        let why = quorum::may_power_off(state, node.id).err()?;
        Some((node, why))
    }) {
        let says = format!("{} is drained; {why}", node.name);
        say("votes-needed", Object::Node(node.id), says);
    }
    for migration in state.migrations.values() {
        if let Some(obstacle) = state.remotes.obstacle(migration.id) {
            let obstacle = reader.quote(obstacle);
            let ([vm, from, to], id) = (state.migration_labels(migration), migration.id);
            say(
                "move-unfinished",
                Object::Vm(migration.vm),
                format!(
                    "the move of {vm} from {from} to {to} is unfinished: {obstacle}; see: clusterctl migration show {id}"
                ),
            );
        }
    }
    alerts
}

/// The alert for a table that has no more room for some team, or for any. A team learns only of its own share.
fn of_table(state: &ClusterState, table: Table, reader: &dyn Reader) -> Option<String> {
    let entries = table.entries(state);
    let all = entries.len();
    if table.has_room(all, all) {
        return None;
    }
    let mut counts: BTreeMap<&Name, usize> = BTreeMap::new();
    for tag in entries.into_iter().flatten() {
        *counts.entry(tag).or_default() += 1;
    }
    let is_full = |tag: &Name| {
        reader.tags().is_none_or(|tags| tags.contains(tag))
            && counts
                .get(tag)
                .is_some_and(|own| !table.has_room(*own, all))
    };
    let problem = if !table.has_room(0, all) {
        "only the administrators' reserve is left of"
    } else if state.team_tags().into_iter().any(is_full) {
        "a team has used its share of"
    } else {
        return None;
    };
    let command = match table {
        Table::Vms => "vm list",
        Table::Operations => "operation list",
        Table::Migrations => "migration list",
        Table::Leftovers => "volume files VOLUME",
    };
    let contents = worded(&table.contents());
    Some(format!(
        "{problem} the limit on {contents}; see: clusterctl {command}"
    ))
}

fn of_shutdown(state: &ClusterState, actor: &str) -> String {
    let owned = state
        .vms
        .records()
        .filter(|vm| vm.ownership.owner.is_some());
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
fn of_vm(state: &ClusterState, vm: &Vm, reader: &dyn Reader) -> Option<ActiveAlert> {
    let name = &vm.name;
    let hold = if vm.is_held_needlessly() {
        vm.disk_mismatch()
    } else {
        state.hold_reason(vm)
    };
    let (kind, mut says) = if let Some(reason) = hold {
        (
            "machine-held",
            format!("VM {name} is held: {}", reader.quote(&reason)),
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
    Some(ActiveAlert::new(kind, &[Object::Vm(vm.id)], says))
}

/// The alerts for nodes that cannot run VMs as the others do.
fn of_hardware(state: &ClusterState) -> Vec<ActiveAlert> {
    let mut alerts = Vec::new();
    for node in state.nodes.values() {
        let name = &node.name;
        if state.lacks_kvm(node) {
            alerts.push(ActiveAlert::new("kvm-missing", &[Object::Node(node.id)], format!(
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
            alerts.push(ActiveAlert::new("vhost-net-missing", &[Object::Node(node.id)], format!(
                "node {name} cannot open /dev/vhost-net, so its VMs have slower networking; run `modprobe vhost_net` there, restart clusterd, and migrate or restart the VMs"
            )));
        }
    }
    alerts.extend(cpu_report::below_baseline(state).map(|(node, lacks)| {
        let (name, lacks) = (&node.name, lacks.join(", "));
        ActiveAlert::new("cpu-baseline", &[Object::Node(node.id)], format!("node {name} accepts no VMs that use the CPU baseline, because it lacks {lacks}; see: clusterctl cpu"))
    }));
    alerts
}

/// The alerts for schedules that lack a VM, or cannot take a snapshot or remove expired backups.
fn of_schedules(state: &ClusterState, reader: &dyn Reader) -> Vec<ActiveAlert> {
    let mut alerts = Vec::new();
    let exposed = vms_beside_their_backups(state).into_iter();
    if let Some((objects, vms, _)) = failures(exposed.map(|vm| (vm, "")), reader) {
        let says = format!(
            "the scheduled backups of {vms} are on the same volume as the disks, so its failure would destroy both; schedule backups to another volume"
        );
        alerts.push(ActiveAlert::new("backup-same-volume", &objects, says));
    }
    for (name, schedule) in &state.operations.snapshot_schedules {
        if let Some((objects, vms, error)) = failures(schedule.failed(state), reader) {
            let says = format!("schedule {name} cannot take a snapshot of {vms}: {error}");
            alerts.push(ActiveAlert::new(
                "scheduled-snapshot-failed",
                &objects,
                says,
            ));
        }
    }
    for (name, schedule) in &state.operations.schedules {
        // A deleted VM belongs to no team.
        if reader.tags().is_none()
            && let [first, others @ ..] = &schedule.absent(state)[..]
        {
            let vms = first_of(first, others.len());
            alerts.push(ActiveAlert::new("scheduled-vm-absent", &[Object::Cluster], format!(
                "schedule {name} cannot back up {vms}: deleted or moved away; restore the VM, change the schedule's VMs (see: clusterctl backup schedule update --help), or remove the schedule (clusterctl backup schedule remove {name})"
            )));
        }
        let volume = state.volume_label(schedule.spec.volume);
        if let Some((objects, vms, error)) = failures(schedule.unverified(state), reader) {
            let says = format!(
                "the backups of {vms} on {volume} failed the verification of schedule {name}: {error}"
            );
            alerts.push(ActiveAlert::new("backup-verify-failed", &objects, says));
        }
        if let Some((objects, vms, error)) = failures(schedule.unpruned(state), reader) {
            let says = format!(
                "schedule {name} cannot remove the expired backups of {vms} on {volume}: {error}"
            );
            alerts.push(ActiveAlert::new("backup-prune-failed", &objects, says));
        }
    }
    alerts
}

/// Summarizes the failures that the reader sees: their VMs, a label for those, and the first error.
fn failures<'s>(
    all: impl Iterator<Item = (&'s Vm, &'s str)>,
    reader: &dyn Reader,
) -> Option<(Vec<Object>, String, String)> {
    let seen = Vec::from_iter(all.filter(|(vm, _)| reader.sees(vm)));
    let (first, error) = seen.first()?;
    let objects = seen.iter().map(|(vm, _)| Object::Vm(vm.id)).collect();
    let label = first_of(first.name.as_str(), seen.len() - 1);
    Some((objects, label, reader.quote(error)))
}

fn first_of(first: &str, others: usize) -> String {
    match others {
        0 => first.to_owned(),
        _ => format!("{first} and {others} more"),
    }
}

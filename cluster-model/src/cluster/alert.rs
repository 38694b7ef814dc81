//! Raises and clears alerts for conditions that an administrator should look at.
//!
//! The leader compares the nodes' reports with the alerts in the state, and logs the start and end of each ([`due`]).
//! Every node therefore shows the same alerts and start times. Conditions that follow from the state alone, such as a
//! lost node or a held VM, are computed on demand ([`of_state`]).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::cpu_report;
use crate::ids::{NodeId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::event::{AlertKind, counted};
use crate::replicated::rules::quorum;
use crate::replicated::state::{
    ClusterState, Desired, Key, Liveness, MaintenanceState, NicModel, Node, NodeRole, Vm, Volume,
};
use crate::scheduling::fleet::Observed;
use crate::text::worded;

/// The maximum number of alerts raised or cleared in one pass.
const AT_ONCE: usize = 32;
/// The advance warning for a credential that is not renewed automatically.
const AHEAD_MS: u64 = 30 * 24 * 3_600 * 1_000;
/// The disk usage that raises a node's alert.
const DISK_FULL_PERMILLE: u16 = 900;
/// The disk usage below which that alert is cleared.
const DISK_ROOM_PERMILLE: u16 = 850;
/// Backups may fail for this long without an alert, which allows for a server restart.
const BACKUPS_PATIENCE_MS: u64 = 3_600_000;

/// An alert as shown to users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertDescription {
    /// The stable name of the alert's kind.
    pub kind: &'static str,
    /// The start time in ms since the Unix epoch, or 0 if it was not recorded.
    pub since_ms: u64,
    /// The message.
    pub says: String,
}

struct AlertEvaluator<'s> {
    state: &'s ClusterState,
    observed: &'s Observed,
    now_ms: u64,
}

/// Returns the commands that raise and clear alerts. `now_ms` is wall-clock time, and affects only alerts.
pub fn due(state: &ClusterState, observed: &Observed, now_ms: u64) -> Vec<Command> {
    let look = AlertEvaluator {
        state,
        observed,
        now_ms,
    };
    let known: BTreeSet<&AlertKind> = state.alerts.iter().map(|alert| &alert.kind).collect();
    let mut kinds = look.candidates();
    kinds.extend(known.iter().map(|kind| (*kind).clone()));
    let changes = kinds.into_iter().filter_map(|kind| {
        let stood = known.contains(&kind);
        let stands = look.is_active(&kind, stood)?;
        (stands != stood).then(|| Command::SetAlert {
            says: stands.then(|| look.words(&kind)),
            kind,
        })
    });
    changes.take(AT_ONCE).collect()
}

/// Returns the command, if any, that raises or clears the alert for cluster backups. `failing_ms` is 0 after a success.
/// Only the task that writes the backups knows it, so [`due`] cannot raise this alert.
pub fn of_backups(state: &ClusterState, failing_ms: u64) -> Option<Command> {
    let kind = AlertKind::BackupsFail;
    let stood = state.alerts.iter().any(|alert| alert.kind == kind);
    let stands = failing_ms >= BACKUPS_PATIENCE_MS || stood && failing_ms > 0;
    let look = AlertEvaluator {
        state,
        observed: &Observed::default(),
        now_ms: 0,
    };
    (stands != stood).then(|| Command::SetAlert {
        says: stands.then(|| look.words(&kind)),
        kind,
    })
}

impl AlertEvaluator<'_> {
    /// Lists the alerts that could be raised.
    fn candidates(&self) -> BTreeSet<AlertKind> {
        let state = self.state;
        let mut kinds = BTreeSet::from([AlertKind::RootEnds]);
        for volume in state.volumes.values() {
            kinds.insert(AlertKind::VolumeSilent(volume.id));
            for (node, load) in &self.observed.nodes {
                if load.volumes_down.contains(&volume.id) {
                    kinds.insert(AlertKind::PathLost(*node, volume.id));
                }
            }
        }
        for node in state.nodes.keys() {
            kinds.extend([AlertKind::DiskFull(*node), AlertKind::OffNetworks(*node)]);
        }
        for name in state.operations.schedules.keys() {
            kinds.insert(AlertKind::VmBackupFailed(name.clone()));
            kinds.insert(AlertKind::VmBackupOverdue(name.clone()));
        }
        let tokens = state.trust.access_tokens.keys();
        kinds.extend(tokens.map(|id| AlertKind::TokenEnds(id.clone())));
        kinds
    }

    /// Whether the alert's condition holds. `None` means that there is no data, and the alert keeps its state.
    fn is_active(&self, kind: &AlertKind, stood: bool) -> Option<bool> {
        let state = self.state;
        match kind {
            AlertKind::VolumeSilent(id) => {
                // No node is left that could report on an orphaned volume.
                let Some(volume) = state.volumes.get(id).filter(|it| !it.is_orphan(state)) else {
                    return Some(false);
                };
                let heard: Vec<bool> = self
                    .reachability(volume)
                    .map(|(_, reaches)| reaches)
                    .collect();
                (!heard.is_empty()).then(|| !heard.contains(&true))
            }
            AlertKind::PathLost(node, id) => {
                let up = |node: &NodeId| {
                    let node = state.nodes.get(node);
                    node.is_some_and(|node| node.liveness == Liveness::Up)
                };
                let (Some(volume), true) = (state.volumes.get(id), up(node)) else {
                    return Some(false);
                };
                let (_, own) = self.reachability(volume).find(|(one, _)| one == node)?;
                Some(!own && self.reachability(volume).any(|(_, reaches)| reaches))
            }
            AlertKind::DiskFull(node) => {
                if !state.nodes.contains_key(node) {
                    return Some(false);
                }
                let used = self.observed.nodes.get(node)?.disk_permille;
                let from = if stood {
                    DISK_ROOM_PERMILLE
                } else {
                    DISK_FULL_PERMILLE
                };
                Some(used >= from)
            }
            AlertKind::OffNetworks(node) => {
                let runs_machines = |node: &Node| node.role != NodeRole::Witness;
                if !state.nodes.get(node).is_some_and(runs_machines)
                    || state.migration_networks().none_named()
                {
                    return Some(false);
                }
                Some(self.observed.nodes.get(node)?.off_networks)
            }
            AlertKind::RootEnds => {
                let authority = state.trust.authority.as_ref();
                let root = authority.and_then(|authority| authority.roots.last());
                Some(root.is_some_and(|root| root.ends_at_ms <= self.now_ms + AHEAD_MS))
            }
            AlertKind::TokenEnds(id) => {
                let token = state.trust.access_tokens.get(id);
                Some(token.is_some_and(|token| {
                    // Short-lived tokens are replaced routinely, so warn only in the last third of the lifetime.
                    let life_ms = token.expires_at_ms.saturating_sub(token.made_at_ms);
                    let ahead_ms = AHEAD_MS.min(life_ms / 3);
                    let told_from = token.expires_at_ms.saturating_sub(ahead_ms);
                    (told_from..token.expires_at_ms).contains(&self.now_ms)
                }))
            }
            // The scheduler raises and clears these.
            AlertKind::FailoverCapacity | AlertKind::RuleViolated(_) => None,
            AlertKind::BackupsFail => state.settings.backup_volume.is_empty().then_some(false),
            AlertKind::VmBackupFailed(name) => {
                let schedule = state.operations.schedules.get(name);
                Some(schedule.is_some_and(|it| it.failed(state).next().is_some()))
            }
            AlertKind::VmBackupOverdue(name) => {
                let schedule = state.operations.schedules.get(name);
                Some(schedule.is_some_and(|it| it.overdue(state, self.now_ms).next().is_some()))
            }
        }
    }

    /// Lists the nodes that should reach a volume and have probed it, and whether each does.
    fn reachability<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = (NodeId, bool)> + 'a {
        let should = |id: &NodeId| {
            self.state.nodes.get(id).is_some_and(|node| {
                node.liveness == Liveness::Up
                    && node.role != NodeRole::Witness
                    && volume.reaches(*id)
            })
        };
        let nodes = self.observed.nodes.iter();
        nodes
            .filter(move |(id, _)| should(id))
            .filter_map(|(id, load)| Some((*id, load.reaches(volume.id)?)))
    }

    fn words(&self, kind: &AlertKind) -> String {
        let state = self.state;
        let volume = |id: &VolumeId| {
            let volume = state.volumes.get(id);
            volume.map_or_else(
                || (id.to_string(), String::new()),
                |volume| (volume.name.to_string(), volume.url.clone()),
            )
        };
        match kind {
            AlertKind::VolumeSilent(id) => {
                let (name, url) = volume(id);
                format!(
                    "volume {name} is not responding: no node can reach {url}; VMs wait and resume automatically when it responds"
                )
            }
            AlertKind::PathLost(node, id) => {
                let ((name, url), node) = (volume(id), state.node_label(*node));
                format!(
                    "{node} cannot reach volume {name}, but other nodes can; check its network path to {url}, and see the cause with: clusterctl node check {node}"
                )
            }
            AlertKind::DiskFull(node) => {
                let load = self.observed.nodes.get(node);
                let percent = load.map_or(0, |load| load.disk_permille / 10);
                format!(
                    "the disk that holds the Raft log of {} is {percent} % full; free space in its data directory, or the node will stop",
                    state.node_label(*node)
                )
            }
            AlertKind::OffNetworks(node) => format!(
                "{} has no address on the migration networks, so VMs cannot migrate to or from it; see: clusterctl cluster settings",
                state.node_label(*node)
            ),
            AlertKind::FailoverCapacity | AlertKind::RuleViolated(_) => String::new(),
            AlertKind::RootEnds => "the cluster's root CA expires within 30 days and is not renewed automatically; run: clusterctl cluster ca rotate --root".to_owned(),
            AlertKind::TokenEnds(id) => {
                let token = state.trust.access_tokens.get(id);
                let user = token.map_or_else(String::new, |token| token.user.to_string());
                format!(
                    "the access token {id} of {user} expires soon; create a new one: clusterctl token create {user}"
                )
            }
            AlertKind::BackupsFail => format!(
                "cluster backups to volume {} have failed for an hour; to see the error: clusterctl cluster backup create",
                state.settings.backup_volume
            ),
            AlertKind::VmBackupFailed(name) => format!(
                "a backup of schedule {name} failed; see the VMs and errors: clusterctl backup schedule list"
            ),
            AlertKind::VmBackupOverdue(name) => format!(
                "a backup of schedule {name} is overdue; see the VMs: clusterctl backup schedule list"
            ),
        }
    }
}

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
    for node in state.nodes.values() {
        match node.liveness {
            Liveness::Lost => say("node-lost", format!("node {} is lost", node.name)),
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
    if let Some(disarmed) = &state.scheduling.disarmed {
        let says = format!(
            "failover was disarmed by {}; to arm it: clusterctl ha arm",
            disarmed.actor
        );
        say("ha-disarmed", says);
    }
    // Powering off one drained voter may be safe, while powering off several loses the quorum.
    let drained = |node: &&crate::replicated::state::Node| {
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

/// The alert for a VM that is held or waits.
fn of_vm(state: &ClusterState, vm: &Vm) -> Option<(&'static str, String)> {
    let name = &vm.name;
    let hold = match vm.is_held_needlessly() {
        true => vm.disk_mismatch(),
        false => state.hold_reason(vm),
    };
    let (kind, mut says) = if let Some(reason) = hold {
        (
            "machine-held",
            format!("VM {name} is held: {}", worded(&reason)),
        )
    } else if let Some(reason) = state.comparison_wait(vm) {
        ("machine-waits", format!("VM {name} is waiting: {reason}"))
    } else if vm.desired == Desired::Running && vm.ownership.owner.is_none() {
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

/// The alerts for schedules that lack a VM or cannot remove expired backups.
fn of_schedules(state: &ClusterState) -> Vec<(&'static str, String)> {
    let first_of = |first: &str, others: usize| match others {
        0 => first.to_owned(),
        _ => format!("{first} and {others} more"),
    };
    let mut alerts = Vec::new();
    for (name, schedule) in &state.operations.schedules {
        if let [first, others @ ..] = &schedule.absent(state)[..] {
            let vms = first_of(first, others.len());
            alerts.push(("scheduled-vm-absent", format!(
                "schedule {name} cannot back up {vms}: deleted or moved away; restore the VM, define the schedule again (clusterctl backup schedule set {name}), or remove it (clusterctl backup schedule remove {name})"
            )));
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

// Public paths of earlier releases.
#[doc(hidden)]
pub use self::AlertDescription as Shown;

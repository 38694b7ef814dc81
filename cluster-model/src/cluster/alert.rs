//! Raises and clears alerts for conditions that an administrator should look at.
//!
//! The leader compares the nodes' reports with the alerts in the state, and logs the start and end of each
//! ([`Recorder`]). Every node therefore shows the same alerts and start times. Conditions that follow from the state
//! alone, such as a lost node or a held VM, are computed on demand ([`for_reader`]).

mod addresses;
mod audience;
mod ceph;
mod derived;
mod recorded;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use self::addresses::of_guest_addresses;
pub use self::audience::{ActiveAlert, Reader, Unrestricted};
pub use self::ceph::of_ceph;
pub use self::derived::for_reader;
use crate::feature_levels::{CLUSTER_NETWORKS, FAULT_ALERTS, PROTECTED_NETWORKS};
use crate::ids::{NodeId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::event::{AlertKind, counted};
use crate::replicated::state::{ClusterState, Liveness, Node, NodeRole, Volume};
use crate::scheduling::damper::{Condition, Damper};
use crate::scheduling::fleet::Observed;
use crate::scheduling::health::{Need, unmet};

/// The advance warning for a credential that is not renewed automatically.
const AHEAD_MS: u64 = 30 * 24 * 3_600 * 1_000;
/// A token with at most this lifetime raises no alert. That covers the 12-hour tokens of sign-ins that have no session
/// record, even if the nodes' clocks differ.
const SHORT_TOKEN_MS: u64 = 13 * 3_600 * 1_000;
/// The most alerts about optional parts and certificates. One mistake on every node must leave room for other alerts.
const FAULT_ALERTS_MAX: usize = 64;
/// The disk usage that raises a node's alert.
const DISK_FULL_PERMILLE: u16 = 900;
/// The disk usage below which that alert is cleared.
const DISK_ROOM_PERMILLE: u16 = 850;
/// Backups may fail for this long without an alert, which allows for a server restart.
const BACKUPS_PATIENCE_MS: u64 = 3_600_000;

struct AlertEvaluator<'s> {
    state: &'s ClusterState,
    observed: &'s Observed,
    now_ms: u64,
}

/// Keeps the recorded alerts current and calm. A new leader starts with a fresh one.
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    damper: Damper,
}

impl Recorder {
    /// Returns the commands that raise, update and clear alerts; call it regularly. `steady_ms` is monotonic.
    pub fn look(
        &mut self,
        state: &ClusterState,
        observed: &Observed,
        steady_ms: u64,
    ) -> Vec<Command> {
        let conditions = conditions(state, observed, observed.at_ms);
        self.damper.look(state, conditions, steady_ms)
    }
}

/// Evaluates the active alerts and those that could be raised. `now_ms` is wall-clock time.
fn conditions(
    state: &ClusterState,
    observed: &Observed,
    now_ms: u64,
) -> BTreeMap<AlertKind, Condition> {
    let look = AlertEvaluator {
        state,
        observed,
        now_ms,
    };
    let known: BTreeSet<&AlertKind> = state.alerts.iter().map(|alert| &alert.kind).collect();
    let mut kinds = look.candidates();
    kinds.extend(known.iter().map(|kind| (*kind).clone()));
    let evaluate = |kind: AlertKind| {
        let condition = match look.is_active(&kind, known.contains(&kind)) {
            Some(true) => Condition::Holds(look.words(&kind)),
            Some(false) if look.is_obsolete(&kind) => Condition::Obsolete,
            Some(false) => Condition::Absent,
            None => Condition::Unknown,
        };
        (kind, condition)
    };
    kinds.into_iter().map(evaluate).collect()
}

/// Returns the command, if any, that raises or clears the alert for cluster backups. `failing_ms` is 0 after a success.
/// Only the task that writes the backups knows it, so a [`Recorder`] cannot raise this alert.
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
        if state.level >= CLUSTER_NETWORKS {
            kinds.insert(AlertKind::LinksDown);
        }
        if state.level >= PROTECTED_NETWORKS {
            kinds.extend(state.nodes.keys().copied().map(AlertKind::UplinkDown));
        }
        if state.settings.memory_overcommit_percent > 100 {
            kinds.extend(state.nodes.keys().copied().map(AlertKind::MemoryPressure));
        }
        if state.level >= FAULT_ALERTS {
            kinds.extend(self.new_faults());
        }
        kinds.extend(state.replicated().next().map(|_| AlertKind::ReplicaOverdue));
        for name in state.operations.schedules.keys() {
            kinds.insert(AlertKind::VmBackupFailed(name.clone()));
            kinds.insert(AlertKind::VmBackupOverdue(name.clone()));
        }
        let tokens = state.trust.access_tokens.keys();
        kinds.extend(tokens.map(|id| AlertKind::TokenEnds(id.clone())));
        kinds
    }

    /// Lists the reported faults that have no alert yet, as far as there is room.
    fn new_faults(&self) -> impl Iterator<Item = AlertKind> {
        use AlertKind::{CertificateEnds, PartFailing};
        let raised: BTreeSet<&AlertKind> = (self.state.alerts.iter().map(|alert| &alert.kind))
            .filter(|kind| matches!(kind, PartFailing(..) | CertificateEnds(..)))
            .collect();
        let room = FAULT_ALERTS_MAX.saturating_sub(raised.len());
        let of_cluster = self.observed.expiring_certificates.keys();
        let of_nodes = self.observed.nodes.iter().flat_map(|(&node, load)| {
            let parts = (load.failing_parts.keys()).map(move |it| PartFailing(node, it.clone()));
            let certificates = load.expiring_certificates.keys();
            parts.chain(certificates.map(move |it| CertificateEnds(Some(node), it.clone())))
        });
        (of_cluster.map(|it| CertificateEnds(None, it.clone())))
            .chain(of_nodes)
            .filter(move |kind| !raised.contains(kind))
            .take(room)
    }

    /// Returns the reported cause and remedy of a fault.
    fn fault(&self, kind: &AlertKind) -> Option<&str> {
        let nodes = &self.observed.nodes;
        let text = match kind {
            AlertKind::PartFailing(node, part) => nodes.get(node)?.failing_parts.get(part),
            AlertKind::CertificateEnds(Some(node), name) => {
                nodes.get(node)?.expiring_certificates.get(name)
            }
            AlertKind::CertificateEnds(None, name) => self.observed.expiring_certificates.get(name),
            _ => None,
        };
        text.map(String::as_str)
    }

    /// Whether the alert is about a node or a volume that is gone.
    fn is_obsolete(&self, kind: &AlertKind) -> bool {
        let state = self.state;
        let lacks_node = |id| !state.nodes.contains_key(id);
        let lacks_volume = |id| (state.volumes.get(id)).is_none_or(|it| it.is_orphan(state));
        match kind {
            AlertKind::VolumeSilent(volume) => lacks_volume(volume),
            AlertKind::PathLost(node, volume) => lacks_node(node) || lacks_volume(volume),
            AlertKind::UplinkDown(node)
            | AlertKind::MemoryPressure(node)
            | AlertKind::PartFailing(node, _)
            | AlertKind::CertificateEnds(Some(node), _) => lacks_node(node),
            _ => false,
        }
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
            AlertKind::MemoryPressure(node) => Some(state.nodes.get(node).is_some_and(|node| {
                state.memory_committed_mib(node.id) > state.memory_physical_mib(node)
                    && self.observed.is_short_of_memory(state, node)
            })),
            AlertKind::LinksDown => {
                let is_down = self.observed.link_trouble.is_some();
                let mut up = state
                    .nodes
                    .values()
                    .filter(|it| it.liveness == Liveness::Up);
                (is_down || up.all(|it| self.observed.nodes.contains_key(&it.id)))
                    .then_some(is_down)
            }
            AlertKind::UplinkDown(node) => {
                let is_up = (state.nodes.get(node)).is_some_and(|it| it.liveness == Liveness::Up);
                if !is_up && !state.is_isolated(*node) {
                    return Some(false);
                }
                let is_reported = self.observed.report(*node).is_some();
                is_reported.then(|| self.failed_bridges(*node).next().is_some())
            }
            AlertKind::PartFailing(node, _) | AlertKind::CertificateEnds(Some(node), _) => {
                if (state.nodes.get(node)).is_none_or(|it| it.liveness != Liveness::Up) {
                    return Some(false);
                }
                let is_reported = self.observed.nodes.contains_key(node);
                is_reported.then(|| self.fault(kind).is_some())
            }
            AlertKind::CertificateEnds(None, _) => Some(self.fault(kind).is_some()),
            AlertKind::RootEnds => {
                let authority = state.trust.authority.as_ref();
                let root = authority.and_then(|authority| authority.roots.last());
                Some(root.is_some_and(|root| root.ends_at_ms <= self.now_ms + AHEAD_MS))
            }
            AlertKind::TokenEnds(id) if state.sign_in.sessions.contains_key(id) => Some(false),
            AlertKind::TokenEnds(id) => {
                let token = state.trust.access_tokens.get(id);
                Some(token.is_some_and(|token| {
                    // Short-lived tokens are replaced routinely, so warn only in the last third of the lifetime.
                    let life_ms = token.expires_at_ms.saturating_sub(token.made_at_ms);
                    let ahead_ms = AHEAD_MS.min(life_ms / 3);
                    let warn_from_ms = token.expires_at_ms.saturating_sub(ahead_ms);
                    life_ms > SHORT_TOKEN_MS
                        && (warn_from_ms..token.expires_at_ms).contains(&self.now_ms)
                }))
            }
            // The scheduler raises and clears these.
            AlertKind::FailoverCapacity | AlertKind::RuleViolated(_) => None,
            AlertKind::BackupsFail => state.settings.backup_volume.is_empty().then_some(false),
            AlertKind::ReplicaOverdue => {
                Some(crate::replica::overdue(state, self.now_ms).next().is_some())
            }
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

    /// Lists a node's bridges whose uplink is down at the moment.
    fn failed_bridges(&self, node: NodeId) -> impl Iterator<Item = &str> {
        let load = self.observed.report(node);
        (load.into_iter().flat_map(|load| &load.uplinks))
            .filter(|(_, down_ms)| down_ms.is_some_and(|ms| ms > 0))
            .map(|(bridge, _)| bridge.as_str())
    }

    fn uplink_words(&self, node: NodeId) -> String {
        let (state, name) = (self.state, self.state.node_label(node));
        let bridges: Vec<&str> = self.failed_bridges(node).collect();
        let cut_off = state
            .owned_by(node)
            .filter(|vm| unmet(state, self.observed, vm).any(|it| matches!(it, Need::Uplink(_))));
        let effect = match cut_off.count() {
            0 => String::new(),
            count => format!(", which disconnects {}", counted(count, "VM")),
        };
        format!(
            "the uplink of bridge {} is down on {name}{effect}; check its cable and switch port",
            bridges.join(", ")
        )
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
                    "the disk that holds the Raft log of {} is {percent} % full; free space in its data directory, or the node will stall",
                    state.node_label(*node)
                )
            }
            AlertKind::OffNetworks(node) => format!(
                "{} has no address on the migration networks, so VMs cannot migrate to or from it; see: clusterctl cluster settings",
                state.node_label(*node)
            ),
            AlertKind::FailoverCapacity | AlertKind::RuleViolated(_) => String::new(),
            AlertKind::LinksDown => self.observed.link_trouble.clone().unwrap_or_default(),
            AlertKind::UplinkDown(node) => self.uplink_words(*node),
            AlertKind::MemoryPressure(node) => format!(
                "{} is overcommitted and short of memory, so it accepts no more VMs; migrate or stop some before its host kills one",
                state.node_label(*node)
            ),
            AlertKind::PartFailing(node, part) => format!(
                "{part} is failing on {}: {}",
                state.node_label(*node),
                self.fault(kind).unwrap_or_default()
            ),
            AlertKind::CertificateEnds(node, name) => {
                let place = node.map(|node| format!(" on {}", state.node_label(node)));
                let fault = self.fault(kind).unwrap_or_default();
                format!("{name}{} {fault}", place.unwrap_or_default())
            }
            AlertKind::RootEnds => "the cluster's root CA expires within 30 days and is not renewed automatically; run: clusterctl cluster ca rotate --root".to_owned(),
            AlertKind::TokenEnds(id) => {
                let token = state.trust.access_tokens.get(id);
                let user = token.map_or_else(String::new, |token| token.user.to_string());
                let role = token.map_or("ROLE", |token| token.role.as_str());
                // Every team that shares a tag reads this, so it does not name the others.
                let is_limited = token.is_some_and(|token| !token.tags.is_empty());
                let tags = if is_limited { " --tag TAG" } else { "" };
                format!(
                    "the access token {id} of {user} expires soon; create a new one: clusterctl token create {user} --role {role}{tags}"
                )
            }
            AlertKind::BackupsFail => format!(
                "cluster backups to volume {} have failed for an hour; to see the error: clusterctl cluster backup create",
                state.settings.backup_volume
            ),
            AlertKind::ReplicaOverdue => {
                "a replica has no recent recovery point; see the VMs and reasons: clusterctl replica list".into()
            }
            AlertKind::VmBackupFailed(name) => format!(
                "a backup of schedule {name} failed; see the VMs and errors: clusterctl backup schedule list"
            ),
            AlertKind::VmBackupOverdue(name) => format!(
                "a backup of schedule {name} is overdue; see the VMs: clusterctl backup schedule list"
            ),
        }
    }
}

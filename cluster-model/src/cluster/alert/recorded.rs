//! Words the alerts that the log has recorded, and finds the VMs that they concern.

use super::{ActiveAlert, Reader};
use crate::ids::{NodeId, VmId, VolumeId};
use crate::replicated::event::{Alert, AlertKind, Object, counted};
use crate::replicated::state::{ClusterState, Desired};
use crate::scheduling::rules::members;

/// Returns `None` if the reader has tags, and the alert does not concern them.
pub(super) fn describe(
    state: &ClusterState,
    alert: &Alert,
    reader: &dyn Reader,
    now_ms: u64,
) -> Option<ActiveAlert> {
    let kind = &alert.kind;
    let mut objects = kind.objects();
    let vms = affected_vms(state, kind, now_ms)
        .into_iter()
        .map(Object::Vm);
    objects.extend(vms.filter(|vm| reader.sees_object(state, *vm)));
    let concerns_reader = reader.tags().is_none_or(|tags| match kind {
        AlertKind::TokenEnds(id) => {
            let token = state.trust.access_tokens.get(id);
            token.is_some_and(|it| !it.tags.is_disjoint(tags))
        }
        AlertKind::LinksDown | AlertKind::RootEnds | AlertKind::CertificateEnds(..) => true,
        // Teams share the nodes and volumes. The cluster's own affairs are for readers without tags.
        _ => objects != [Object::Cluster],
    });
    concerns_reader.then(|| ActiveAlert {
        kind: kind.as_str(),
        since_ms: alert.since_ms,
        says: message(state, alert, reader),
        objects,
        least_role: kind.least_role(),
    })
}

/// Lists the VMs behind an alert about a schedule or a rule. They change while the alert is active.
fn affected_vms(state: &ClusterState, kind: &AlertKind, now_ms: u64) -> Vec<VmId> {
    let schedules = &state.operations.schedules;
    let vms: Option<Vec<VmId>> = match kind {
        AlertKind::VmBackupFailed(name) => schedules
            .get(name)
            .map(|it| it.failed(state).map(|(vm, _)| vm.id).collect()),
        AlertKind::VmBackupOverdue(name) => schedules
            .get(name)
            .map(|it| it.overdue(state, now_ms).map(|vm| vm.id).collect()),
        AlertKind::ReplicaOverdue => Some(
            crate::replica::overdue(state, now_ms)
                .map(|vm| vm.id)
                .collect(),
        ),
        AlertKind::RuleViolated(name) => state
            .rules
            .get(name)
            .map(|it| Vec::from_iter(members(state, &it.terms()))),
        _ => None,
    };
    vms.unwrap_or_default()
}

fn message(state: &ClusterState, alert: &Alert, reader: &dyn Reader) -> String {
    let says = &alert.says;
    match &alert.kind {
        AlertKind::VolumeSilent(id) => match waiting(state, *id) {
            0 => says.clone(),
            count => format!("{says} ({} affected)", counted(count, "running VM")),
        },
        AlertKind::PathLost(node, id) => match gateway_name(state, *node, *id) {
            None => says.clone(),
            Some(relay) => format!("{says}; its I/O is redirected through {relay}"),
        },
        // The recorded message names the VMs of every team.
        AlertKind::RuleViolated(rule) if reader.tags().is_some() => {
            format!("rule `{rule}` is violated; see: clusterctl rule list")
        }
        AlertKind::PartFailing(..) => reader.quote(says),
        _ => says.clone(),
    }
}

/// Returns the name of the node that relays `node`'s I/O to a volume.
fn gateway_name(state: &ClusterState, node: NodeId, volume: VolumeId) -> Option<String> {
    let way = state.volumes.get(&volume)?.redirected.get(&node)?;
    Some(state.node_label(way.through))
}

/// Counts the VMs that should run and have a disk on a volume.
fn waiting(state: &ClusterState, volume: VolumeId) -> usize {
    let wait = state.vms.records().filter(|vm| {
        vm.desired == Desired::Running && vm.disks.iter().any(|disk| disk.volume == volume)
    });
    wait.count()
}

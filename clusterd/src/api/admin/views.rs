//! Builds the API's views from the replicated state and the nodes' soft state. Performs no I/O.

pub(super) mod ceph;
mod migrations;
mod nodes;
pub(super) mod servers;
mod vms;
mod volumes;

pub use migrations::migration;
pub(in crate::api::admin) use nodes::{link, state_in};
pub use nodes::{node, node_state};
pub(in crate::api::admin) use vms::isolation_warning;
pub(super) use vms::single_vm;
pub use vms::{leases, ownership_cause, snapshots, vm};
pub use volumes::{volume, volume_file};

use cluster_model::replicated::level::UUID_LOOKUP;
use cluster_model::{
    ClusterState, Event, Migration, MigrationId, Name, Object, Severity, Vm, VmId, VmUuid, worded,
};
use proto::admin::EventView;
use tonic::Status;

use super::error::{invalid, not_found};

/// Describes an event, with names in place of IDs.
pub fn event(state: &ClusterState, event: &Event) -> EventView {
    let why = event.why.as_ref();
    EventView {
        index: event.index.0,
        sequence: event.sequence,
        at_ms: event.at_ms,
        severity: severity(event.severity).into(),
        objects: event
            .objects
            .iter()
            .map(|&object| object_label(state, object))
            .collect(),
        kind: event.kind.clone(),
        detail: worded(&event.detail),
        actor: event.actor.clone(),
        rule: why.map(|why| worded(&why.rule)).unwrap_or_default(),
        inputs: why
            .iter()
            .flat_map(|why| &why.inputs)
            .map(|(name, value)| (worded(name), worded(value)))
            .collect(),
    }
}

/// A severity's name.
pub fn severity(severity: Severity) -> &'static str {
    match severity {
        Severity::Info => "info",
        Severity::Warn => "warn",
        Severity::Error => "error",
    }
}

/// Formats an object as users write it, such as `vm/db-1`.
pub fn object_label(state: &ClusterState, object: Object) -> String {
    match object {
        Object::Cluster => "cluster".into(),
        Object::Node(node) => format!("node/{}", state.node_label(node)),
        Object::Vm(vm) => format!("vm/{}", state.vm_label(vm)),
        Object::Volume(volume) => {
            let name = state
                .volumes
                .get(&volume)
                .map(|volume| volume.name.to_string());
            format!("volume/{}", name.unwrap_or_else(|| volume.to_string()))
        }
        Object::Migration(migration) => format!("migration/{migration}"),
    }
}

/// Parses `vm/db-1`, `node/n1`, `volume/vol-a`, `migration/m-12` or `cluster`. A bare name is tried as a VM, node,
/// migration and volume, in that order.
pub fn parse_object(state: &ClusterState, text: &str) -> Result<Object, Status> {
    if text == "cluster" {
        return Ok(Object::Cluster);
    }
    let node = |text: &str| {
        let name = Name::new(text).ok()?;
        state.node_named(&name).map(|node| Object::Node(node.id))
    };
    let volume = |text: &str| {
        let name = Name::new(text).ok()?;
        state
            .volume_named(&name)
            .map(|volume| Object::Volume(volume.id))
    };
    let vm = |text: &str| vm_named(state, text).map(|vm| Object::Vm(vm.id));
    let migration =
        |text: &str| parse_migration(state, text).map(|migration| Object::Migration(migration.id));
    let Some((kind, name)) = text.split_once('/') else {
        return vm(text)
            .or_else(|| node(text))
            .or_else(|| migration(text))
            .or_else(|| volume(text))
            .ok_or_else(|| not_found(state, "vm", text));
    };
    let found = match kind {
        "vm" => vm(name),
        "node" => node(name),
        "volume" => volume(name),
        "migration" => migration(name),
        other => {
            return Err(invalid(format!(
                "unknown object kind `{other}`; use vm, node, volume, migration or cluster"
            )));
        }
    };
    found.ok_or_else(|| not_found(state, kind, name))
}

/// The VM of that name, with that UUID, or numbered `vm-12`.
pub fn vm_named<'s>(state: &'s ClusterState, text: &str) -> Option<&'s Vm> {
    vm_with_name_or_uuid(state, text).or_else(|| {
        state
            .vms
            .get(&VmId(text.strip_prefix("vm-")?.parse().ok()?))
    })
}

/// Returns a text that [`vm_named`] resolves to this VM on every node, whatever other VMs are called.
///
/// `vm-12` is also a valid name, which takes precedence. It is used only while a node may not resolve UUIDs, and no VM
/// has that name. A VM that no longer exists gets a UUID too, so that its requests do not reach a namesake.
pub(in crate::api::admin) fn vm_reference(state: &ClusterState, vm: VmId) -> String {
    let number = vm.to_string();
    if state.level < UUID_LOOKUP && vm_with_name_or_uuid(state, &number).is_none() {
        return number;
    }
    let uuid = state.vms.get(&vm).map_or(VmUuid::derived(vm), Vm::uuid);
    uuid.to_string()
}

/// Like [`vm_named`], for a request that creates a missing VM, which may be named `vm-12`.
pub(in crate::api::admin) fn vm_with_name_or_uuid<'s>(
    state: &'s ClusterState,
    text: &str,
) -> Option<&'s Vm> {
    // The UUID comes first, or one team could intercept another's requests by naming a VM after it.
    let by_uuid = text.parse().ok().and_then(|uuid| state.vm_known_as(uuid));
    by_uuid.or_else(|| state.vm_named(&Name::new(text).ok()?))
}

/// The migration with that id, `m-12` or `12`.
pub fn parse_migration<'s>(state: &'s ClusterState, text: &str) -> Option<&'s Migration> {
    let digits = text.strip_prefix("m-").unwrap_or(text);
    state.migrations.get(&MigrationId(digits.parse().ok()?))
}

//! Formats a rejection for users, replacing IDs with the names from the state.

use crate::ids::{NodeId, VmId};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, Volume};
use crate::text::text;

impl Rejection {
    /// Formats the rejection with names in place of the IDs that `Display` prints.
    pub fn in_words(&self, state: &ClusterState) -> String {
        if let Rejection::NoFence { vm } = self
            && let Some(doubt) = state.vms.get(vm).and_then(|vm| state.disk_doubt(vm))
        {
            return doubt;
        }
        let (vm, nodes) = self.objects();
        let mut text = self.to_string();
        for node in nodes.into_iter().flatten() {
            text = renamed(&text, &node.to_string(), &state.node_label(node));
        }
        if let Some(vm) = vm {
            text = renamed(&text, &vm.to_string(), &state.vm_label(vm));
        }
        if let Rejection::VolumeUnreachable { node, volume } = self
            && let Some(known) = state.volumes.get(volume)
        {
            if known.is_device() {
                return no_such_device(state, *node, known);
            }
            text = renamed(&text, &volume.to_string(), known.name.as_str());
        }
        let vm = vm.map(|vm| state.vm_label(vm)).unwrap_or_default();
        let node = nodes[0]
            .map(|node| state.node_label(node))
            .unwrap_or_default();
        text!(Rejected, message = text, vm, node)
    }

    /// Returns the VM and nodes that the rejection mentions.
    fn objects(&self) -> (Option<VmId>, [Option<NodeId>; 2]) {
        match self {
            Rejection::Stale { vm, owner, .. } => (Some(*vm), [*owner, None]),
            Rejection::Owned { vm, owner } => (Some(*vm), [Some(*owner), None]),
            Rejection::NotRunning { vm }
            | Rejection::NotDesired { vm }
            | Rejection::Held { vm, .. }
            | Rejection::AlreadyMigrating { vm, .. }
            | Rejection::HasSnapshots { vm }
            | Rejection::Saving { vm }
            | Rejection::Exported { vm }
            | Rejection::NoFence { vm } => (Some(*vm), [None, None]),
            Rejection::SameNode { vm, node }
            | Rejection::CpuLacks { vm, node, .. }
            | Rejection::Hypervisor { vm, node, .. }
            | Rejection::RuleForbids { vm, node, .. } => (Some(*vm), [Some(*node), None]),
            Rejection::NodeUnfit { node, .. }
            | Rejection::NoRoom { node, .. }
            | Rejection::VolumeUnreachable { node, .. }
            | Rejection::BridgeMissing { node, .. }
            | Rejection::TooManyMigrations { node, .. }
            | Rejection::OtherIncarnation { node }
            | Rejection::NodeInUse { node, .. }
            | Rejection::TooOld { node, .. }
            | Rejection::DrainState { node, .. } => (None, [Some(*node), None]),
            Rejection::CpuDiffers { from, to, .. } | Rejection::VersionsDiffer { from, to, .. } => {
                (None, [Some(*from), Some(*to)])
            }
            Rejection::AlreadyInitialised(_)
            | Rejection::NotInitialised
            | Rejection::NameTaken { .. }
            | Rejection::Unknown { .. }
            | Rejection::BadSpec { .. }
            | Rejection::BadSettings(_)
            | Rejection::MigrationState { .. }
            | Rejection::RenewalsUsedUp { .. }
            | Rejection::VolumeInUse { .. }
            | Rejection::TokensUsedUp
            | Rejection::Remote { .. }
            | Rejection::RemoteBusy { .. }
            | Rejection::Quota { .. }
            | Rejection::ChangedMeanwhile
            | Rejection::TooNew { .. }
            | Rejection::Trust(_)
            | Rejection::RequestTaken { .. }
            | Rejection::TooLarge { .. } => (None, [None, None]),
        }
    }
}

/// Explains that a node lacks a VM's pass-through device.
fn no_such_device(state: &ClusterState, node: NodeId, device: &Volume) -> String {
    let of: Vec<String> = device
        .nodes
        .iter()
        .map(|of| state.node_label(*of))
        .collect();
    let of = if of.is_empty() {
        String::new()
    } else {
        text!(OfNodes, nodes = of.join(", "))
    };
    text!(
        DeviceUnreachable,
        volume = device.name,
        path = device.device_path().unwrap_or_default(),
        of,
        node = state.node_label(node)
    )
}

/// Replaces whole-word occurrences of an ID: `vm-3` matches neither `vm-31` nor `my-vm-3`.
fn renamed(text: &str, number: &str, name: &str) -> String {
    let part_of_name = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let mut renamed = String::with_capacity(text.len());
    let mut from = 0;
    for (at, found) in text.match_indices(number) {
        let before = text[..at].chars().next_back();
        let after = text[at + found.len()..].chars().next();
        if !before.is_some_and(part_of_name) && !after.is_some_and(part_of_name) {
            renamed.push_str(&text[from..at]);
            renamed.push_str(name);
            from = at + found.len();
        }
    }
    renamed.push_str(&text[from..]);
    renamed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[test]
    fn messages_and_hints_use_names() {
        let mut world = World::new(2, 1_024);
        let vm = world.running("a", 64, NodeId(1));
        let here = Rejection::SameNode {
            vm,
            node: NodeId(1),
        };
        assert_eq!(
            here.in_words(&world.state),
            "a is already on n1; choose another node with --to"
        );
        let unknown = Rejection::NotRunning { vm: VmId(99) };
        assert!(unknown.in_words(&world.state).starts_with("vm-99 "));
        let owned = Rejection::Owned {
            vm,
            owner: NodeId(2),
        };
        assert_eq!(
            owned.in_words(&world.state),
            "a is on n2; stop it first: clusterctl vm stop a"
        );
    }

    #[test]
    fn only_whole_ids_are_replaced() {
        assert_eq!(
            renamed("vm-1 vm-12 my-vm-1 vm-1;", "vm-1", "a"),
            "a vm-12 my-vm-1 a;"
        );
    }
}

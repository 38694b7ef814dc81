//! Finds the nodes that QEMU's machine types exclude. Enterprise Linux shares no machine type with other distributions.

use crate::replicated::rules::placement::possible_owners;
use crate::replicated::state::{ClusterState, Node, NodeRole, QemuFacts, Vm};

/// The most nodes that a warning names.
const NAMED_MAX: usize = 4;

/// Names the nodes that share no machine type with `qemu`, if there are any.
pub fn incompatible_nodes(state: &ClusterState, qemu: &QemuFacts) -> Option<String> {
    let hosts = state
        .nodes
        .values()
        .filter(|node| node.role != NodeRole::Witness);
    lacking(hosts, &qemu.machine_types)
}

/// Warns if a VM's machine type excludes some of its possible nodes, or will once its first start has selected one.
pub fn machine_type_warning(state: &ClusterState, vm: &Vm) -> Option<String> {
    let owners = || possible_owners(state, vm.id, &vm.disks);
    let problem = if let Some(pinned) = &vm.pc()?.machine_type {
        let nodes = lacking(owners(), std::slice::from_ref(pinned))?;
        format!(
            "the VM cannot migrate or fail over to {nodes}, where QEMU lacks its machine type {pinned}"
        )
    } else {
        let (first, qemu) =
            owners().find_map(|node| Some((&node.name, node.facts.qemu.as_ref()?)))?;
        let nodes = lacking(owners(), &qemu.machine_types)?;
        format!(
            "the VM cannot migrate or fail over between {first} and {nodes}, which share no machine type"
        )
    };
    Some(format!("{problem}; install the same QEMU on these nodes"))
}

/// Names the nodes whose QEMU has none of `types`.
fn lacking<'n>(nodes: impl Iterator<Item = &'n Node>, types: &[String]) -> Option<String> {
    let has_none = |qemu: &QemuFacts| !types.iter().any(|name| qemu.machine_types.contains(name));
    let nodes = nodes.filter(|node| node.facts.qemu.as_deref().is_some_and(has_none));
    let names: Vec<&str> = nodes.map(|node| node.name.as_str()).collect();
    match names.len() {
        0 => None,
        1..=NAMED_MAX => Some(names.join(", ")),
        count => Some(format!(
            "{} and {} more",
            names[..NAMED_MAX].join(", "),
            count - NAMED_MAX
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::testing::{World, pc, qemu};

    #[test]
    fn only_disjoint_machine_types_warn() {
        let enterprise = QemuFacts {
            machine_types: vec!["pc-q35-rhel9.6.0".into()],
            ..qemu(9)
        };
        for (second, warns) in [(qemu(9), false), (enterprise, true)] {
            let mut world = World::with_qemus(&[Some(qemu(10)), Some(second), None]);
            let vm = world.running_with("a", pc(|_| ()), NodeId(1));
            assert_eq!(
                machine_type_warning(&world.state, world.vm(vm)).is_some(),
                warns
            );
            assert_eq!(
                incompatible_nodes(&world.state, &qemu(10)).as_deref(),
                warns.then_some("n2")
            );
        }
    }
}

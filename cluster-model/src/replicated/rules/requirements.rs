//! Checks what a VM needs from its host, apart from capacity and placement rules.
//!
//! `apply`, the migration preflight and every planner use these checks, so a plan holds nothing that the log rejects.

use std::iter::{once, once_with};

use crate::feature_levels::HARDWARE_REVISIONS;
use crate::ids::{NodeId, VolumeId};
use crate::replicated::limits;
use crate::replicated::rejection::Rejection;
use crate::replicated::rules::{address_layout, qemu};
use crate::replicated::state::{
    ClusterState, Liveness, MaintenanceState, Node, NodeRole, PortSecurity, Vm,
};
use crate::text::text;

/// Checks that a node's role, liveness and maintenance state allow it to accept VMs.
pub(crate) fn check_accepts_vms(node: &Node) -> Result<(), Rejection> {
    check_state(node, node.cordoned)
}

pub(super) fn check_state(node: &Node, is_cordoned: bool) -> Result<(), Rejection> {
    let unfit = |reason: &str| {
        Err(Rejection::NodeUnfit {
            node: node.id,
            reason: reason.into(),
        })
    };
    match (node.role, node.liveness, node.duty) {
        (NodeRole::Witness, _, _) => unfit(text!(UnfitWitness)),
        (_, Liveness::Joining, _) => unfit(text!(UnfitJoining)),
        (_, Liveness::Lost, _) => unfit(text!(UnfitLost)),
        (_, Liveness::Quarantined, _) => unfit(text!(UnfitQuarantined)),
        (_, _, MaintenanceState::Draining) => unfit(text!(UnfitDraining)),
        (_, _, MaintenanceState::Leaving) => unfit(text!(UnfitLeaving)),
        (_, _, MaintenanceState::Drained) => unfit(text!(UnfitDrained)),
        (_, _, MaintenanceState::Active) if is_cordoned => unfit(text!(UnfitCordoned)),
        (_, Liveness::Up, MaintenanceState::Active) => Ok(()),
    }
}

impl ClusterState {
    /// Whether a node takes no VMs because the cluster uses KVM and the node does not.
    pub fn lacks_kvm(&self, node: &Node) -> bool {
        let has_kvm = node
            .facts
            .qemu
            .as_ref()
            .map_or(node.facts.kvm, |facts| facts.qemu.kvm);
        self.scheduling.uses_kvm
            && !self.settings.allow_emulation
            && !has_kvm
            && node.role != NodeRole::Witness
            && node.liveness != Liveness::Joining
    }

    pub(super) fn check_kvm(&self, node: &Node) -> Result<(), Rejection> {
        if self.lacks_kvm(node) {
            Err(Rejection::NodeUnfit {
                node: node.id,
                reason: text!(UnfitWithoutKvm).into(),
            })
        } else {
            Ok(())
        }
    }

    /// Whether a node counts as capacity.
    pub(crate) fn accepts_vms(&self, node: &Node) -> bool {
        check_accepts_vms(node).is_ok() && !self.lacks_kvm(node)
    }
}

/// The name and result of a check.
pub type Check = (&'static str, Result<(), Rejection>);

/// Returns the hardware and software compatibility checks of a live migration.
pub(super) fn migration_checks(
    vm: &Vm,
    source: &Node,
    destination: &Node,
) -> impl Iterator<Item = Check> {
    let (from, to) = (source.id, destination.id);
    let (ours, theirs) = (&source.facts, &destination.facts);
    let maker = move || {
        if ours.cpu_vendor == theirs.cpu_vendor {
            return Ok(());
        }
        Err(Rejection::CpuDiffers {
            from,
            to,
            ours: ours.cpu_vendor.clone(),
            theirs: theirs.cpu_vendor.clone(),
        })
    };
    let features = move || {
        let lacks = vm.cpu.missing_on(&theirs.cpu_features);
        if lacks.is_empty() {
            return Ok(());
        }
        Err(Rejection::CpuLacks {
            vm: vm.id,
            node: to,
            lacks: lacks.join(", "),
        })
    };
    let version = move || {
        let (_, ours_newest) = ours.stream_versions;
        let (theirs_oldest, theirs_newest) = theirs.stream_versions;
        // A newer destination reads what an older source speaks; never the other way round.
        if (theirs_oldest..=theirs_newest).contains(&ours_newest) {
            return Ok(());
        }
        Err(Rejection::VersionsDiffer {
            from,
            to,
            ours: ours.version.clone(),
            theirs: theirs.version.clone(),
        })
    };
    let guest = if vm.exported {
        Err(Rejection::Exported { vm: vm.id })
    } else {
        qemu::passes(vm, source, destination).map_err(cannot_run(vm, destination))
    };
    once(("guest", guest))
        .chain(once_with(move || ("cpu maker", maker())))
        .chain(once_with(move || ("cpu features", features())))
        .chain(once_with(move || ("version", version())))
}

fn cannot_run(vm: &Vm, node: &Node) -> impl FnOnce(String) -> Rejection {
    let (vm, node) = (vm.id, node.id);
    move |why| Rejection::Hypervisor { vm, node, why }
}

/// Checks that no node is reported to be off the migration networks. This can change at any time, so it only guides
/// requests and planning, and decides nothing permanent.
pub fn on_networks(state: &ClusterState, nodes: &[NodeId]) -> Result<(), Rejection> {
    let off = nodes.iter().find(|node| state.is_off_networks(**node));
    off.map_or(Ok(()), |node| {
        let networks = &state.settings.migration_networks;
        Err(Rejection::NodeUnfit {
            node: *node,
            reason: text!(OffMigrationNetworks, networks),
        })
    })
}

/// Checks that two nodes' hardware and software allow a live migration of `vm`.
pub fn compatible(vm: &Vm, source: &Node, destination: &Node) -> Result<(), Rejection> {
    migration_checks(vm, source, destination).try_for_each(|(_, result)| result)
}

/// The checks of a node's hardware, software, storage and networks, evaluated lazily.
pub(crate) fn requirements(
    state: &ClusterState,
    vm: &Vm,
    node: &Node,
    is_down: impl Fn(VolumeId) -> bool,
) -> impl Iterator<Item = Check> {
    // A VM that was created under other limits would fail on every node in turn.
    let size = move || {
        if state.is_level0() {
            return Ok(());
        }
        let disks = vm.disks.iter().map(|disk| disk.size_bytes);
        limits::check_spec(&vm.spec, disks).map_err(Rejection::from)
    };
    let needs_kvm = state.level >= HARDWARE_REVISIONS && vm.pc().is_none() && !vm.exported;
    let no_kvm = (needs_kvm && !node.facts.kvm).then(|| {
        let why = text!(BuiltInNeedsKvm).to_owned();
        ("kvm", Err(cannot_run(vm, node)(why)))
    });
    let emulates = state.check_kvm(node).err().map(|why| ("kvm", Err(why)));
    let hypervisor = move |_| {
        let starts = qemu::starts(node, vm);
        let starts = starts.and_then(|()| qemu::meets_baseline(&state.settings, node, vm));
        let starts = starts.and_then(|()| address_layout::addresses_vm(state, node, vm));
        ("qemu", starts.map_err(cannot_run(vm, node)))
    };
    let volumes = move || {
        let is_reached = |id: &VolumeId| {
            let volume = state.volumes.get(id);
            volume.is_some_and(|volume| {
                volume.reaches(node.id) && (!is_down(*id) || state.runs_without(vm, volume))
            })
        };
        let disks = vm.disks.iter().chain(vm.detached_disks());
        let own = disks.map(|disk| disk.volume);
        let images = state.filled_from(vm).map(|volume| volume.id);
        let missing = own.chain(images).find(|volume| !is_reached(volume));
        missing.map_or(Ok(()), |volume| {
            Err(Rejection::VolumeUnreachable {
                node: node.id,
                volume,
            })
        })
    };
    let no_bridge = move || {
        let missing = state
            .scheduling
            .missing_bridges
            .get(&node.id)
            .filter(|_| !vm.exported)?;
        if missing.contains(PortSecurity::FILTERED_BRIDGES)
            && vm.spec.nics.iter().any(|nic| state.is_filtered(nic))
        {
            let why = text!(NeedsNftables).to_owned();
            return Some(("bridges", Err(cannot_run(vm, node)(why))));
        }
        let mut bridges = vm.spec.nics.iter().map(|nic| state.port_of(nic, node.id).0);
        let bridge = bridges.find(|bridge| missing.contains(*bridge))?.to_owned();
        Some((
            "bridges",
            Err(Rejection::BridgeMissing {
                node: node.id,
                bridge,
            }),
        ))
    };
    once_with(move || ("size", size()))
        .chain(no_kvm.or(emulates))
        .chain(vm.pc().into_iter().map(hypervisor))
        .chain(once_with(move || ("volumes", volumes())))
        .chain(once_with(no_bridge).flatten())
}

/// Whether a VM's snapshots can follow the disks that move. `along` is the result of [`ClusterState::along`].
pub(crate) fn snapshots_can_follow(state: &ClusterState, along: &Vm) -> Result<(), Rejection> {
    if along.disks_made() {
        Ok(())
    } else if along.snapshots.iter().any(crate::Snapshot::is_passing) {
        // The migration waits in the queue until a replica has removed these.
        let mut later = along.clone();
        later.snapshots.retain(|it| !it.is_passing());
        state.check_snapshots_can_move(&later)
    } else {
        state.check_snapshots_can_move(along)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Token;
    use crate::replicated::state::{Image, ImageKind};
    use crate::testing::{World, hash, name, pc, qemu};

    #[test]
    fn volume_of_a_cd_may_be_down_if_the_vm_has_a_disk() {
        let mut world = World::with_qemus(&[Some(qemu(10))]);
        let (node, disks) = (NodeId(1), world.volume());
        let id = world.create_with("web", pc(|_| ()));
        let library = world.add_local_volume("isos", node);
        let image = Image {
            kind: ImageKind::Iso,
            volume: library,
            path: "cd.iso".into(),
            size_bytes: 1 << 20,
            token: Token(1),
            through: node,
            at_ms: 0,
            content: Some(hash("cd")),
            fault: None,
        };
        let (mut vm, mut state) = (world.vm(id).clone(), world.state.clone());
        state.images.insert(name("cd"), image);
        vm.spec = pc(|pc| pc.cdroms = vec![name("cd")]);
        let starts = |state: &ClusterState, vm: &Vm, down: VolumeId| {
            requirements(state, vm, &state.nodes[&node], |volume| volume == down)
                .any(|(check, result)| check == "volumes" && result.is_ok())
        };
        assert!(!starts(&state, &vm, library), "a directory");
        state.volumes.get_mut(&library).unwrap().url = "nfs://nas/isos".into();
        assert!(starts(&state, &vm, library));
        assert!(!starts(&state, &vm, disks));
        vm.disks.clear();
        assert!(!starts(&state, &vm, library), "no disk");
    }
}

//! Finds the preflight's warnings: options that cannot be honoured, and a pause for the whole migration.

use crate::feature_levels::USED_TRANSPORTS;
use crate::ids::NodeId;
use crate::replicated::settings::{HotGuest, Transport};
use crate::replicated::state::{ClusterState, MigrationOptions, MigrationSupport, Vm};

/// The downtime to suggest for a VM that is paused while all of its memory is copied.
const SUGGESTED_DOWNTIME_MS: u32 = 30_000;

/// Describes each option of the request, the VM, its node or the cluster that a migration to `to` will ignore, and warns
/// if the VM will be paused throughout.
pub fn ignored_options(
    state: &ClusterState,
    vm: &Vm,
    to: NodeId,
    asked: &MigrationOptions,
) -> Vec<String> {
    let source = vm.ownership.owner.and_then(|node| state.nodes.get(&node));
    let destination = state.nodes.get(&to);
    let transport = asked
        .transport
        .or(vm.spec.migration_transport)
        .or_else(|| source?.facts.migration_transport)
        .or(Some(state.settings.migration_transport).filter(|setting| !setting.is_usual()));
    let post_copy = asked.in_force(vm, state).hot_guest == Some(HotGuest::PostCopy);
    let mut ignored = Vec::new();
    if vm.pc().is_some()
        && state.level < USED_TRANSPORTS
        && transport.is_some_and(|transport| transport != Transport::Tcp)
    {
        ignored.push(
            "QEMU guests use the tcp transport until you run `cluster upgrade finalize`".into(),
        );
    }
    if asked.channels > 1 && transport == Some(Transport::Tcp) {
        ignored.push("the tcp transport uses one connection".into());
    }
    if post_copy
        && let Some(node) = destination
        && let Some(MigrationSupport {
            post_copy: false, ..
        }) = node.facts.migration_support
    {
        ignored.push(format!(
                "post-copy is not available: {} cannot use userfaultfd (run clusterd as root); using pre-copy",
                node.name
            ));
    }
    let qemu = source.and_then(|node| node.facts.qemu.as_ref());
    let has_several_ram_blocks =
        !vm.hotplug.added.dimms_mib.is_empty() || vm.spec.compute().numa_nodes > Some(1);
    if has_several_ram_blocks && qemu.is_some_and(|facts| !facts.qemu.kvm) {
        let limit_ms = asked.in_force(vm, state).blackout_max_ms();
        let advice = if limit_ms < SUGGESTED_DOWNTIME_MS {
            format!(
                "; allow a longer downtime: clusterctl vm set {} --downtime-max-ms {SUGGESTED_DOWNTIME_MS}",
                vm.name
            )
        } else {
            String::new()
        };
        ignored.push(format!(
            "without KVM, a VM with added memory or several NUMA nodes is paused for the whole migration, which may be aborted if that exceeds the maximum downtime of {limit_ms} ms{advice}"
        ));
    }
    let mut nodes = source.into_iter().chain(destination);
    if transport == Some(Transport::Rdma)
        && let Some(node) =
            nodes.find(|node| node.facts.migration_support.is_some_and(|has| !has.rdma))
    {
        ignored.push(format!(
                "rdma is not available: {} has no RDMA device or was built without the rdma feature; using TCP",
                node.name
            ));
    }
    if asked
        .storage
        .as_ref()
        .is_some_and(|storage| storage.volume.is_some())
    {
        let volumes = vm
            .disks
            .iter()
            .filter_map(|disk| state.volumes.get(&disk.volume));
        for device in volumes.filter(|volume| volume.is_device()) {
            ignored.push(format!(
                "the disk on {} is a block device and does not move to the new volume",
                device.name
            ));
        }
    }
    ignored
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, pc, qemu};

    #[test]
    fn a_pause_for_the_whole_migration_is_reported() {
        for (kvm, dimms_mib, count) in [
            (true, vec![128], 0),
            (false, vec![], 0),
            (false, vec![128], 1),
        ] {
            let mut facts = qemu(10);
            facts.qemu.kvm = kvm;
            let mut world = World::with_qemus(&[Some(facts.clone()), Some(facts)]);
            let id = world.running_with("a", pc(|_| {}), NodeId(1));
            let mut vm = world.vm(id).clone();
            vm.hotplug.added.dimms_mib = dimms_mib;
            let found = ignored_options(&world.state, &vm, NodeId(2), &MigrationOptions::default());
            assert_eq!(found.len(), count, "{found:?}");
            assert!(found.iter().all(|it| it.contains("--downtime-max-ms")));

            let patient = MigrationOptions {
                downtime_max_ms: SUGGESTED_DOWNTIME_MS,
                ..MigrationOptions::default()
            };
            let found = ignored_options(&world.state, &vm, NodeId(2), &patient);
            assert_eq!(found.len(), count, "{found:?}");
            assert!(found.iter().all(|it| !it.contains("clusterctl")));
        }
    }

    #[test]
    fn channels_with_the_tcp_transport_are_reported() {
        let mut world = World::new(2, 1_024);
        let vm = world.running("a", 64, NodeId(1));
        let asked = MigrationOptions {
            channels: 4,
            transport: Some(Transport::Tcp),
            ..MigrationOptions::default()
        };
        let found = ignored_options(&world.state, world.vm(vm), NodeId(2), &asked);
        assert_eq!(found, ["the tcp transport uses one connection"]);
    }

    #[test]
    fn only_unsupported_requests_are_reported() {
        let mut world = World::with_qemus(&[Some(qemu(10)), Some(qemu(10))]);
        let built_in = world.running("a", 64, NodeId(1));
        let on_qemu = world.running_with("b", pc(|_| {}), NodeId(1));
        let all = MigrationOptions {
            channels: 4,
            hot_guest: Some(HotGuest::PostCopy),
            transport: Some(Transport::Rdma),
            ..MigrationOptions::default()
        };
        for (vm, supported, expected) in [
            (built_in, true, &[][..]),
            (built_in, false, &["userfaultfd", "RDMA device"]),
            (on_qemu, true, &[]),
            (on_qemu, false, &["userfaultfd", "RDMA device"]),
        ] {
            for node in world.state.nodes.values_mut() {
                node.facts.migration_support = Some(MigrationSupport {
                    post_copy: supported,
                    rdma: supported,
                });
            }
            let ignored = |asked: &MigrationOptions| {
                ignored_options(&world.state, world.vm(vm), NodeId(2), asked)
            };
            assert!(ignored(&MigrationOptions::default()).is_empty());
            let found = ignored(&all);
            assert_eq!(found.len(), expected.len(), "{found:?}");
            assert!(
                found
                    .iter()
                    .zip(expected)
                    .all(|(text, word)| text.contains(word)),
                "{found:?}"
            );
        }
    }
}

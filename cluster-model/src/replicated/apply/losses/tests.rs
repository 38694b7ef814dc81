use super::*;
use crate::ownership::storage_lease::{WAIT_MS, is_turn_to_revoke, must_claim_to_revoke};
use crate::replicated::command::{Command, SchedulingCommand};
use crate::testing::World;

const NODE: NodeId = NodeId(2);

fn isolate(world: &mut World, keep: &[VmId]) -> LogIndex {
    world.done(Command::Scheduling(SchedulingCommand::NodeIsolated {
        node: NODE,
        incarnation: Incarnation(1),
        is_alive: true,
        keep: keep.iter().copied().collect(),
        why: Why::rule("test"),
    }));
    world.state.applied
}

fn take(since: LogIndex, vm: VmId) -> Command {
    Command::Scheduling(SchedulingCommand::UpdateIsolation {
        node: NODE,
        since,
        is_alive: true,
        release: [vm].into(),
        why: Why::rule("test"),
    })
}

fn running() -> (World, VmId) {
    let mut world = World::new(3, 1_024);
    world.settings(|it| it.storage_leases = true);
    let vm = world.running("db", 64, NODE);
    (world, vm)
}

#[test]
fn node_returns_from_every_isolation_with_its_vms() {
    let (mut world, vm) = running();
    let before = world.vm(vm).ownership.clone();
    for _ in 0..100 {
        let since = isolate(&mut world, &[vm]);
        world.register(NODE, Incarnation(1), 1_024);
        // The node has a lease again, so a delayed command must not take the VM.
        world.done(take(since, vm));
    }
    assert_eq!(world.vm(vm).ownership, before);
    assert_eq!(world.state.nodes[&NODE].liveness, Liveness::Up);
    assert!(!world.state.is_isolated(NODE));
}

#[test]
fn isolations_that_cost_vms_lead_to_a_quarantine() {
    let (mut world, vm) = running();
    for round in 1..=3 {
        isolate(&mut world, &[]);
        world.register(NODE, Incarnation(1), 1_024);
        if round < 3 {
            world.start(vm, NODE);
            world.activate(vm);
        }
    }
    assert_eq!(world.state.nodes[&NODE].liveness, Liveness::Quarantined);
}

#[test]
fn disks_are_in_doubt_until_the_lease_is_revoked() {
    let (mut world, vm) = running();
    let token = world.token(vm);
    let since = isolate(&mut world, &[vm]);
    world.done(take(since, vm));
    let revokers = |world: &World, waited_ms| {
        let nodes = world.state.nodes.keys().copied();
        let has_turn =
            |node: &NodeId| is_turn_to_revoke(&world.state, world.vm(vm), *node, waited_ms);
        nodes.filter(has_turn).collect::<Vec<_>>()
    };
    assert_eq!(revokers(&world, 0), [], "the failover comes first");
    assert_eq!(revokers(&world, 5_000), [NodeId(1)]);
    assert!(world.state.disk_doubt(world.vm(vm)).is_some());
    let node = NodeId(1);
    world.done(Command::Scheduling(SchedulingCommand::LeaseRevoked {
        vm,
        node,
        token,
    }));
    assert_eq!(world.state.disk_doubt(world.vm(vm)), None);
    assert_eq!(revokers(&world, 5_000), []);
}

#[test]
fn revocation_repeats_an_interrupted_claim_on_a_lun() {
    let (mut world, vm) = running();
    let former = world.token(vm);
    isolate(&mut world, &[]);
    let (current, disk) = (world.token(vm), world.vm(vm).disks[0].clone());
    let tokens = [former, current, current.next().unwrap()];
    for (url, expected) in [
        ("lun:/dev/sdb", [true, true, true]),
        ("nfs://server/vms", [true, false, false]),
        ("smb://server/vms", [true, false, false]),
        ("rbd:vms", [true, false, false]),
    ] {
        world.state.volumes.get_mut(&disk.volume).unwrap().url = url.into();
        let claims = tokens.map(|found| must_claim_to_revoke(&world.state, &disk, former, found));
        assert_eq!(claims, expected, "{url}");
    }
}

#[test]
fn monitor_of_an_earlier_ownership_is_not_renewed() {
    use crate::ownership::lease::is_monitor_renewed;
    let (mut world, vm) = running();
    let earlier = world.token(vm);
    isolate(&mut world, &[]);
    world.register(NODE, Incarnation(1), 1_024);
    let current = world.start(vm, NODE);
    let is_renewed = |token| is_monitor_renewed(&world.state, NODE, vm, token);
    assert_eq!([earlier, current].map(is_renewed), [false, true]);
}

#[test]
fn vm_keeps_its_record_until_the_lease_is_revoked() {
    let (mut world, vm) = running();
    isolate(&mut world, &[]);
    world.desire(vm, crate::Desired::Stopped);
    let refusal = world.refused(Command::DeleteVm {
        vm,
        keep_disks: true,
    });
    assert!(
        crate::worded(&refusal.to_string()).contains("may still run"),
        "{refusal}"
    );
}

#[test]
fn reboot_of_one_former_owner_says_nothing_about_another() {
    let (mut world, vm) = running();
    world.lose(NODE);
    world.start(vm, NodeId(3));
    world.lose(NodeId(3));
    world.register(NODE, Incarnation(2), 1_024);
    assert!(world.state.former_owner(world.vm(vm)).is_some());
}

#[test]
fn confirming_the_host_off_frees_its_vms() {
    let (mut world, vm) = running();
    isolate(&mut world, &[vm]);
    world.refused(Command::RemoveNode { node: NODE });
    world.done(Command::HostOff {
        node: NODE,
        incarnation: Incarnation(1),
        says: "test".into(),
    });
    assert_eq!(world.vm(vm).ownership.owner, None);
    assert_eq!(world.state.former_owner(world.vm(vm)), None);
    assert!(world.state.scheduling.isolated.is_empty());
}

#[test]
fn next_owner_waits_for_the_storage_lease_whatever_the_setting() {
    let (mut world, vm) = running();
    world.settings(|it| it.storage_leases = false);
    world.lose(NODE);
    let settle = world.state.settle_to_start(world.vm(vm), 0);
    assert_eq!(settle.ms, u64::from(WAIT_MS));
}

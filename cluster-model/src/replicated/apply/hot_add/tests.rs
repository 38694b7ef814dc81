use crate::ids::{NodeId, VmId};
use crate::replicated::command::Command;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{
    Additions, Compute, Desired, HardwareRevision, HugePages, MigrationCause, VmSpec,
};
use crate::scheduling::admission::{review, tolerates_one_loss};
use crate::scheduling::description::Description;
use crate::scheduling::fleet::{Count, Fleet, Observed};
use crate::scheduling::placement::{may_run, may_run_in};
use crate::testing::{World, disk, pc, qemu};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

/// Two nodes with 4 GiB each, and these amounts in pages of 2 MiB.
fn world(pools_mib: [u64; 2]) -> World {
    World::with_qemus(&pools_mib.map(|small_mib| {
        let mut facts = qemu(10);
        facts.hardware.huge_pages.small_mib = small_mib;
        Some(facts)
    }))
}

fn spec(memory_mib: u64, change: impl FnOnce(&mut Compute)) -> VmSpec {
    let spec = pc(|pc| {
        pc.hardware_revision = HardwareRevision::V5;
        (pc.compute.max_vcpus, pc.compute.max_memory_mib) = (Some(4), Some(16_384));
        change(&mut pc.compute);
    });
    VmSpec { memory_mib, ..spec }
}

fn resize(world: &World, vm: VmId, vcpus: u32, memory_mib: u64) -> Command {
    let known = world.vm(vm);
    Command::DefineVm {
        vm,
        expects: known.defined,
        name: known.name.clone(),
        spec: VmSpec {
            vcpus,
            memory_mib,
            ..known.wanted().spec
        },
        disks: vec![disk(known.name.as_str())],
    }
}

fn refusal(world: &mut World, vm: VmId, vcpus: u32, memory_mib: u64) -> String {
    let rejection = world.refused(resize(world, vm, vcpus, memory_mib));
    crate::worded(&rejection.in_words(&world.state))
}

/// Also checks that the planners and the state machine agree.
fn fits(world: &World, vm: VmId, node: NodeId) -> bool {
    let (state, observed) = (&world.state, Observed::default());
    let fleet = Fleet::new(state, &observed, Count::Active);
    let verdict = may_run(state, world.vm(vm), &state.nodes[&node]);
    assert_eq!(
        verdict,
        may_run_in(&fleet, world.vm(vm), &state.nodes[&node])
    );
    let at = fleet.position(node).unwrap();
    assert_eq!(verdict.is_ok(), fleet.fits(&fleet.item(world.vm(vm)), at));
    verdict.is_ok()
}

#[test]
fn additions_follow_a_migration_and_merge_at_the_next_boot() {
    let mut world = world([0; 2]);
    let vm = world.running_with("a", spec(256, |_| ()), N1);
    world.done(resize(&world, vm, 2, 512));
    world.done(resize(&world, vm, 4, 640));
    let added = Additions {
        vcpus: 3,
        dimms_mib: vec![256, 128],
    };
    assert_eq!(world.vm(vm).wishes.since, world.state.applied);
    assert_eq!(world.vm(vm).pending, None);

    let (migration, _) = world.migrate(vm, N2);
    let refused = world.refused(resize(&world, vm, 4, 768));
    assert!(matches!(refused, Rejection::AlreadyMigrating { .. }));
    world.cutover(migration);
    assert_eq!(world.vm(vm).hotplug.added, added);

    world.lose(N2);
    world.start(vm, N1);
    let known = world.vm(vm);
    assert_eq!((known.spec.vcpus, known.spec.memory_mib), (4, 640));
    assert!(known.hotplug.added.is_empty());
}

#[test]
fn growth_stays_pending_without_a_maximum_or_while_stopping() {
    let mut world = world([0; 2]);
    let plain = world.running_with("a", spec(256, |it| *it = Compute::default()), N1);
    let stopping = world.running_with("b", spec(256, |_| ()), N1);
    world.desire(stopping, Desired::Stopped);
    for vm in [plain, stopping] {
        world.done(resize(&world, vm, 2, 512));
        let known = world.vm(vm);
        assert_eq!(
            (known.spec.memory_mib, known.wanted().spec.memory_mib),
            (256, 512)
        );
    }
}

#[test]
fn impossible_additions_are_refused() {
    let mut world = world([0; 2]);
    let vm = world.running_with("a", spec(256, |_| ()), N1);
    for (vcpus, memory_mib, words) in [
        (5, 256, "maximum of 4"),
        (1, 32_768, "maximum of 16384 MiB"),
        (1, 300, "multiple of 128 MiB"),
        (1, 4_096, "insufficient memory"),
    ] {
        let refused = refusal(&mut world, vm, vcpus, memory_mib);
        assert!(refused.contains(words), "{refused}");
    }
    world.state.nodes.get_mut(&N1).unwrap().facts.memory_mib = 16_384;
    for count in 1..=48 {
        world.done(resize(&world, vm, 1, 256 + count * 128));
    }
    assert!(refusal(&mut world, vm, 1, 8_192).contains("all 48 memory slots"));
}

#[test]
fn additions_are_whole_linux_memory_blocks() {
    for (vendor, boot_mib, step_mib) in [
        ("GenuineIntel", 61 << 10, 128),
        ("GenuineIntel", 62 << 10, 2_048),
        ("GenuineIntel", 63 << 10, 1_024),
        ("AuthenticAMD", 2 << 10, 128),
        ("AuthenticAMD", 4 << 10, 2_048),
    ] {
        let (mut world, vm) = large_vm(vendor, boot_mib);
        for size_mib in [boot_mib, boot_mib + step_mib] {
            let refused = refusal(&mut world, vm, 1, size_mib + step_mib / 2);
            assert!(
                refused.contains(&format!("multiple of {step_mib} MiB")),
                "{refused}"
            );
            world.done(resize(&world, vm, 1, size_mib + step_mib));
        }
    }
}

#[test]
fn no_module_follows_a_partial_block_of_level_4() {
    let (mut world, vm) = large_vm("GenuineIntel", 62 << 10);
    world.state.level = 4;
    world.done(resize(&world, vm, 1, 63 << 10));
    world.state.level = 5;
    assert!(refusal(&mut world, vm, 1, 65 << 10).contains("Linux would ignore"));
}

/// Starts a VM that can grow to 1 TiB.
fn large_vm(vendor: &str, boot_mib: u64) -> (World, VmId) {
    let mut world = world([0; 2]);
    let facts = &mut world.state.nodes.get_mut(&N1).unwrap().facts;
    facts.memory_mib = 128 << 10;
    facts.cpu_vendor = vendor.into();
    let spec = spec(boot_mib, |it| it.max_memory_mib = Some(1 << 20));
    let vm = world.running_with("a", spec, N1);
    (world, vm)
}

#[test]
fn admission_control_counts_an_addition() {
    let mut world = world([0; 2]);
    let vm = world.running_with("a", spec(1_024, |_| ()), N1);
    world.running_with("b", spec(2_048, |_| ()), N2);
    let reviewed = |memory_mib| {
        let command = resize(&world, vm, 1, memory_mib);
        review(&world.state, &Observed::default(), &[command])
    };
    assert_eq!(reviewed(1_536), None);
    assert!(reviewed(2_048).is_some());
}

#[test]
fn invalid_layouts_are_refused() {
    type Change = fn(&mut Compute);
    let cases: [(Change, &str); 6] = [
        (|it| it.sockets = Some(3), "sockets"),
        (|it| (it.sockets, it.cores) = (Some(2), Some(4)), "sockets"),
        (
            |it| (it.sockets, it.numa_nodes) = (Some(1), Some(2)),
            "numa_nodes",
        ),
        (|it| it.huge_page_mib = Some(4), "huge_page_mib"),
        (|it| it.huge_page_mib = Some(1_024), "memory_mib"),
        (|it| it.cpu_weight = Some(10_001), "cpu_weight"),
    ];
    for (change, field) in cases {
        let checked =
            crate::replicated::limits::check_spec(&spec(256, change), [1 << 20].into_iter());
        assert_eq!(checked.unwrap_err().field, field);
    }
    let sparse = Compute {
        sockets: Some(3),
        ..Compute::default()
    };
    assert_eq!(sparse.topology(195).apic_ids(), 321);
}

#[test]
fn huge_pages_are_a_resource_of_their_own() {
    let mut world = world([8_192, 1_024]);
    let huge = |memory_mib| spec(memory_mib, |it| it.huge_page_mib = Some(2));
    let vm = world.running_with("a", huge(1_024), N1);
    assert_eq!(tolerates_one_loss(&world.state), Ok(()));
    world.done(resize(&world, vm, 1, 6_144));
    assert!(
        tolerates_one_loss(&world.state)
            .unwrap_err()
            .contains("huge pages")
    );
    assert!(refusal(&mut world, vm, 1, 8_320).contains("huge pages"));

    // The setting does not stretch a pool.
    world.settings(|it| it.memory_overcommit_percent = 200);
    let (small, large) = (
        world.create_with("b", huge(2_048)),
        world.create_with("c", huge(2_050)),
    );
    assert!(fits(&world, small, N1) && !fits(&world, large, N1) && !fits(&world, small, N2));

    let described = Description::of(&world.state, &Observed::default());
    let (offline, _) = described.to_cluster().unwrap();
    let committed = offline
        .nodes
        .keys()
        .map(|it| offline.huge_pages_committed(*it));
    assert_eq!(
        committed.map(HugePages::total_mib).collect::<Vec<_>>(),
        [6_144, 0]
    );
}

#[test]
fn overcommit_applies_until_a_host_is_short_of_memory() {
    let mut world = world([0; 2]);
    let first = world.running_with("a", spec(3_072, |_| ()), N1);
    let second = world.running_with("b", spec(3_072, |_| ()), N2);
    assert!(!fits(&world, second, N1) && tolerates_one_loss(&world.state).is_err());
    world.settings(|it| it.memory_overcommit_percent = 200);
    assert!(fits(&world, second, N1) && tolerates_one_loss(&world.state).is_ok());
    assert!(refusal(&mut world, first, 1, 4_096).contains("insufficient memory"));

    let migration = world.queue(second, N1, MigrationCause::Asked);
    let using = |mib| Observed {
        vm_memory_mib: [(first, mib)].into(),
        ..Observed::default()
    };
    let is_accepted = |observed: Observed| {
        let fleet = Fleet::new(&world.state, &observed, Count::Active);
        may_run_in(&fleet, world.vm(second), &world.state.nodes[&N1]).is_ok()
    };
    assert!(is_accepted(using(3_000)) && !is_accepted(using(3_700)));

    world.done(world.start_command(migration));
    let mut grown = world.vm(first).clone();
    grown.spec.memory_mib += 128;
    assert_eq!(using(3_000).growth_obstacle(&world.state, &grown), None);
    assert!(using(3_700).growth_obstacle(&world.state, &grown).is_some());
}

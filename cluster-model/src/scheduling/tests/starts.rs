//! Failover and drains: packing, making room, preemption, order, strategies and deadlines.

use super::*;
use crate::replicated::state::{
    DrainDeadline, DrainStrategy, Liveness, MaintenanceState, NicSpec, PortGuard, PortSecurity,
    Readiness,
};
use crate::scheduling::drain::{self, Step};
use crate::scheduling::failover::why_not_running;
use crate::scheduling::forecast::Forecast;

fn started(commands: &[Command]) -> Vec<VmId> {
    let start = |command: &Command| match command {
        Command::StartVm { vm, .. } => Some(*vm),
        _ => None,
    };
    commands.iter().filter_map(start).collect()
}

#[test]
fn a_small_vm_does_not_take_the_only_gap_for_a_large_one() {
    for empty in [
        |world: &mut World| world.lose(N3),
        |world: &mut World| world.drain(&[N3]),
    ] {
        let (mut world, small, big) = World::tight();
        empty(&mut world);
        world.settle();
        assert_eq!(
            (world.node_of(big), world.node_of(small)),
            (Some(N1), Some(N2))
        );
        assert!(world.state.migrations.len() <= 2, "no other VM was moved");
    }
}

#[test]
fn unplaceable_vm_does_not_block_its_twin() {
    let mut world = World::new(2, 1_000);
    let nic = NicSpec {
        bridge: "br9".into(),
        mac: "02:00:00:00:00:01".into(),
        ..NicSpec::default()
    };
    let stuck = world.running_with("stuck", sized(128, |spec| spec.nics.push(nic)), N1);
    let twin = world.running("twin", 128, N1);
    assert_eq!(world.state.vms.bridges(), ["br9"].into());
    let report =
        |bridges| Command::Scheduling(SchedulingCommand::MissingBridges { node: N2, bridges });
    world.done(report(["br9".into()].into()));
    world.lose(N1);
    world.settle();
    assert_eq!(
        (world.node_of(stuck), world.node_of(twin)),
        (None, Some(N2))
    );
    assert!(
        why_not_running(&world.state, world.vm(stuck))
            .unwrap()
            .contains("n2 has no bridge br9")
    );
    world.done(report(BTreeSet::new()));
    world.settle();
    assert_eq!(world.node_of(stuck), Some(N2));
}

#[test]
fn only_a_vm_with_port_security_waits_for_nftables() {
    let mut world = World::new(2, 1_000);
    let [secured, open] = [("a", Some(PortGuard::Mac)), ("b", None)].map(|(label, guard)| {
        let mut nic = NicSpec {
            bridge: "br0".into(),
            mac: format!("02:00:00:00:00:0{label}"),
            ..NicSpec::default()
        };
        nic.security.guards.extend(guard);
        world.running_with(label, sized(128, |spec| spec.nics.push(nic)), N1)
    });
    let report =
        |bridges| Command::Scheduling(SchedulingCommand::MissingBridges { node: N2, bridges });
    world.done(report([PortSecurity::FILTERED_BRIDGES.to_owned()].into()));
    world.lose(N1);
    world.settle();
    assert_eq!(
        (world.node_of(secured), world.node_of(open)),
        (None, Some(N2))
    );
    let why = why_not_running(&world.state, world.vm(secured)).unwrap();
    assert!(why.contains("nftables"), "{why}");
    world.done(report(BTreeSet::new()));
    world.settle();
    assert_eq!(world.node_of(secured), Some(N2));
}

#[test]
fn other_vms_migrate_to_make_room_unless_they_opt_out() {
    for (auto_migrate, is_drain) in [(true, false), (true, true), (false, false)] {
        let mut world = World::new(3, 1_000);
        for (label, node) in [("a", N1), ("b", N2)] {
            world.running_with(
                label,
                sized(400, |spec| spec.scheduling.auto_migrate = auto_migrate),
                node,
            );
        }
        let big = world.running("big", 900, N3);
        if is_drain {
            let preview = drain::preview(
                &world.state,
                &world.observed(),
                &[N3].into(),
                false,
                &Forecast::at_rate(1),
            )
            .unwrap();
            assert_eq!(
                (
                    preview.plans[0].making_room.len(),
                    preview.unprotected.len()
                ),
                (1, 1)
            );
            world.drain(&[N3]);
        } else {
            world.lose(N3);
        }
        world.settle();
        assert_eq!(
            world.node_of(big).is_some_and(|node| node != N3),
            auto_migrate
        );
        assert_eq!(
            world.state.migrations.len(),
            usize::from(auto_migrate) + usize::from(is_drain)
        );
    }
}

#[test]
fn a_team_preempts_another_only_above_the_default_priority() {
    for (tag, victim_tag, priority, is_preempted) in [
        ("shop", Some("hr"), 500, false),
        ("shop", Some("hr"), 501, true),
        ("shop", Some("shop"), 500, true),
        ("shop", None, 500, true),
        ("shop", Some("no-team"), 500, true),
        ("no-team", Some("hr"), 500, true),
    ] {
        let (mut world, name) = (World::new(2, 1_000), crate::testing::name);
        world.done(crate::Command::CreateAccessToken {
            id: "t".into(),
            user: name("ann"),
            role: crate::Role::Operator,
            tags: [name("shop"), name("hr")].into(),
            secret_hash: crate::testing::hash("secret"),
            expires_at_ms: u64::MAX,
        });
        let mut low = sized(600, |spec| spec.scheduling.preemptible = true);
        (low.priority, low.tags) = (100, victim_tag.into_iter().map(name).collect());
        let low = world.running_with("low", low, N1);
        let mut high = sized(600, |spec| spec.priority = priority);
        high.tags.insert(name(tag));
        world.running_with("high", high, N2);
        world.lose(N2);
        world.settle();
        let case = format!("{tag} {victim_tag:?} {priority}");
        assert_eq!(world.node_of(low).is_none(), is_preempted, "{case}");
    }
}

#[test]
fn preemption_needs_opt_in_and_priority() {
    for (preemptible, priority, is_preempted) in
        [(true, 0, true), (false, 0, false), (true, 1_000, false)]
    {
        let mut world = World::new(2, 1_000);
        let low = world.running_with(
            "low",
            sized(600, |spec| {
                (spec.priority, spec.scheduling.preemptible) = (priority, preemptible)
            }),
            N1,
        );
        let tiny = world.running_with(
            "tiny",
            sized(50, |spec| {
                (spec.priority, spec.scheduling.preemptible) = (0, true)
            }),
            N1,
        );
        let vip = world.running_with("vip", sized(600, |spec| spec.priority = 1_000), N2);
        world.lose(N2);
        world.settle();
        assert_eq!(
            (world.node_of(vip).is_some(), world.node_of(low).is_none()),
            (is_preempted, is_preempted)
        );
        assert_eq!(world.vm(tiny).started, Default::default());
        assert!(
            !world
                .state
                .events
                .iter()
                .any(|event| event.kind == "vm.displaced"
                    && crate::worded(&event.detail).contains("tiny"))
        );
        world.register(N2, crate::Incarnation(1), 1_000);
        world.settle();
        assert!(world.node_of(vip).is_some() && world.node_of(low).is_some());
    }
}

#[test]
fn start_order_waits_for_readiness() {
    for answers in [true, false] {
        let mut world = World::new(2, 1_000);
        let ordered = |order, ready| {
            sized(100, |spec| {
                (spec.scheduling.start_order, spec.scheduling.ready) = (order, ready)
            })
        };
        let web = world.running_with("web", ordered(2, Readiness::Running), N1);
        let db = world.running_with("db", ordered(1, Readiness::Agent), N1);
        let free = world.running("free", 100, N1);
        world.lose(N1);
        assert_eq!(started(&world.schedule(&world.observed())), [db, free]);
        world.settle();
        assert!(
            why_not_running(&world.state, world.vm(web))
                .unwrap()
                .contains("db comes before it")
        );
        assert!(!world.state.scheduling.failovers[0].closed);
        let mut observed = world.observed();
        if answers {
            observed.agents.extend([db])
        } else {
            observed.at_ms += 120_000
        }
        assert_eq!(started(&world.schedule(&observed)), [web]);
        world.settle();
        let done: Vec<_> = world
            .state
            .events
            .iter()
            .filter(|event| event.kind == "failover.done")
            .collect();
        assert!(
            matches!(&done[..], [event] if crate::worded(&event.detail).starts_with("failover of n1: 3 of 3 VMs restarted")),
            "{done:?}"
        );
    }
}

#[test]
fn start_slots_are_bounded_and_expire() {
    let mut world = World::new(1, 10_000);
    world.settings(|settings| settings.starts_max = 2);
    let vms: Vec<VmId> = (0..6)
        .map(|number| world.create(&format!("v{number}"), 64))
        .collect();
    assert_eq!(started(&world.schedule(&world.observed())), vms[..2]);
    assert_eq!(started(&world.schedule(&world.observed())), []);
    world.activate(vms[0]);
    assert_eq!(started(&world.schedule(&world.observed())), vms[2..3]);
    world.now_ms += 10_000;
    assert_eq!(started(&world.schedule(&world.observed())), vms[3..5]);
}

#[test]
fn a_failover_places_all_vms_in_one_pass() {
    for (count, level, expected) in [(4, 5, 4), (40, 5, 40), (4, 4, 2)] {
        let mut world = World::new(2, 100_000);
        world.settings(|settings| settings.starts_max = 2);
        for number in 0..count {
            world.running(&format!("v{number}"), 64, N2);
        }
        world.lose(N2);
        world.state.level = level;
        let commands = crate::scheduling::failover::plan(&world.state, &world.observed());
        assert_eq!(started(&commands).len(), expected);
    }
}

#[test]
fn time_in_a_start_queue_does_not_count_towards_readiness() {
    let mut world = World::new(2, 1_000);
    let ordered = |order| {
        sized(100, |spec| {
            (spec.scheduling.start_order, spec.scheduling.ready) = (order, Readiness::Agent)
        })
    };
    let db = world.running_with("db", ordered(1), N1);
    let web = world.running_with("web", ordered(2), N1);
    world.lose(N1);
    assert_eq!(started(&world.schedule(&world.observed())), [db]);
    let next = |world: &World, starting: u32| {
        let mut observed = world.observed();
        observed.nodes.entry(N2).or_default().processes.starting = starting;
        started(&crate::scheduling::failover::plan(&world.state, &observed))
    };
    world.now_ms += 120_000;
    assert_eq!(next(&world, 0), [web]);
    assert!(next(&world, 20).is_empty());
    world.activate(db);
    assert!(next(&world, 0).is_empty());
    world.now_ms += 120_000;
    assert_eq!(next(&world, 20), [web]);
}

#[test]
fn an_important_start_does_not_wait_for_a_whole_start_queue() {
    let mut world = World::new(1, 10_000);
    world.create("plain", 64);
    let important = world.create("important", 64);
    world.state.vms.get_mut(&important).unwrap().spec.priority = 900;
    let mut observed = world.observed();
    observed.nodes.entry(N1).or_default().processes.starting = 50;
    assert_eq!(started(&world.schedule(&observed)), [important]);
}

#[test]
fn slow_starts_keep_their_slots_and_a_timeout_leaves_one() {
    let mut world = World::new(1, 10_000);
    world.settings(|settings| settings.starts_max = 3);
    let vms = Vec::from_iter((0..9).map(|number| world.create(&format!("v{number}"), 64)));
    for (starting, has_failed, expected) in [
        (0, false, 3),
        (3, false, 0),
        (1, false, 2),
        (1, true, 0),
        (0, true, 1),
    ] {
        let mut observed = world.observed();
        let processes = &mut observed.nodes.entry(N1).or_default().processes;
        processes.starting = starting;
        processes.unstarted.extend(has_failed.then_some(vms[0]));
        assert_eq!(started(&world.schedule(&observed)).len(), expected);
        world.now_ms += 10_000;
    }
}

#[test]
fn restarts_leave_room_for_silent_nodes() {
    let mut world = World::new(4, 1_000);
    world.settings(|settings| settings.admission_nodes = 2);
    let fixed = |memory_mib| {
        sized(memory_mib, |spec| {
            (spec.failover, spec.scheduling.auto_migrate) = (false, false)
        })
    };
    world.running_with("a", fixed(500), N1);
    world.running_with("b", fixed(700), N2);
    let (small, big) = (
        world.running("small", 250, N3),
        world.running("big", 450, NodeId(4)),
    );
    world.lose(N3);
    world.schedule(&Observed {
        silent: [NodeId(4)].into(),
        ..world.observed()
    });
    world.lose(NodeId(4));
    world.settle();
    assert_eq!(
        (world.node_of(big), world.node_of(small)),
        (Some(N1), Some(N2))
    );
}

#[test]
fn failovers_keep_the_state_bounded() {
    let mut world = World::new(2, 1_000);
    let vm = world.running("a", 64, N1);
    let mut quarantines = 0;
    for _ in 0..100 {
        let node = world.node_of(vm).unwrap();
        world.lose(node);
        world.settle();
        if world.state.nodes[&node].liveness == Liveness::Quarantined {
            quarantines += 1;
            world.now_ms += 7_200_000;
            world.settle();
        }
        world.register(node, crate::Incarnation(1), 1_000);
        assert_eq!(world.state.nodes[&node].liveness, Liveness::Up);
    }
    let scheduling = &world.state.scheduling;
    assert!(quarantines > 10 && scheduling.failovers.len() == 32 && scheduling.boots.is_empty());
}

#[test]
fn each_vm_leaves_by_its_own_strategy() {
    let mut world = World::new(2, 1_000);
    let with = |strategy| sized(100, |spec| spec.scheduling.drain = strategy);
    let live = world.running("live", 100, N1);
    let cold = world.running_with("cold", with(DrainStrategy::Shutdown), N1);
    let pinned = world.running_with("pinned", with(DrainStrategy::Shutdown), N1);
    let stays = world.running_with("stays", with(DrainStrategy::Stay), N1);
    world.set_rule("pin", only_on(&[pinned], &[N1]));
    let plan = drain::plan(&world.state, N1, &world.observed(), 1, None).unwrap();
    let steps: Vec<&Step> = plan.machines.iter().map(|machine| &machine.step).collect();
    assert!(matches!(
        steps[..],
        [
            Step::Move { .. },
            Step::Move {
                method: drain::Method::Shutdown,
                ..
            },
            Step::Stops { .. },
            Step::Stays { .. }
        ]
    ));
    world.drain(&[N1]);
    world.settle();
    assert_eq!(
        [live, cold, pinned, stays].map(|vm| world.node_of(vm)),
        [Some(N2), Some(N2), None, Some(N1)]
    );
    assert_eq!(world.state.migrations.len(), 1);
    world.done(Command::Uncordon {
        node: N1,
        failback: true,
    });
    world.settle();
    assert_eq!(
        [live, cold, pinned].map(|vm| world.node_of(vm)),
        [Some(N1), Some(N2), Some(N1)]
    );
}

#[test]
fn at_its_deadline_a_drain_gives_up_or_shuts_the_rest_down() {
    for shutdown in [false, true] {
        let mut world = World::new(2, 1_000);
        let slow = world.running("slow", 100, N1);
        world.done(Command::Scheduling(SchedulingCommand::StartDrains {
            nodes: [N1].into(),
            reason: String::new(),
            with_storage: false,
            deadline: Some(DrainDeadline {
                after_s: 60,
                shutdown,
            }),
        }));
        world.schedule(&world.observed());
        assert_eq!(world.schedule(&world.observed()), []);
        world.now_ms += 60_000;
        world.settle();
        assert_eq!(world.node_of(slow), Some(if shutdown { N2 } else { N1 }));
        assert_eq!(
            world.state.nodes[&N1].duty == MaintenanceState::Drained,
            shutdown
        );
        assert!(
            world.state.drains[&N1].ended_at_ms > 0 && world.state.open_migration(slow).is_none()
        );
    }
}

#[test]
fn a_drains_concurrency_follows_the_settings() {
    let mut world = World::new(3, 4_096);
    world.settings(|settings| settings.migrations_out_max = 8);
    for number in 0..20 {
        world.running(&format!("v{number}"), 64, N1);
    }
    world.drain(&[N1]);
    assert_eq!(world.schedule(&world.observed()).len(), 16);
}

#[test]
fn drain_respects_deferred_starts() {
    let mut world = World::new(2, 1_000);
    let first = world.create_with("first", sized(100, |spec| spec.scheduling.start_order = 1));
    world.start(first, NodeId(1));
    let leaving = world.running("leaving", 500, NodeId(2));
    world.drain(&[NodeId(2)]);
    world.create_with("second", sized(800, |spec| spec.scheduling.start_order = 2));
    world.schedule(&world.observed());
    assert_eq!(world.state.open_migration(leaving), None);
}

#[test]
fn confirm_off_fails_over_while_disarmed() {
    let mut world = World::new(3, 1_000);
    let vm = world.running("a", 100, NodeId(3));
    let (node, incarnation) = (NodeId(3), world.state.nodes[&NodeId(3)].incarnation);
    let off = Command::HostOff {
        node,
        incarnation,
        says: "confirmed".into(),
    };
    world.refused(off.clone());
    world.done(Command::Scheduling(SchedulingCommand::Disarm {
        duration_s: 3_600,
    }));
    world.done(Command::Absent {
        node,
        incarnation,
        duration_ms: 3_600_000,
    });
    world.done(off);
    world.settle();
    assert!(world.node_of(vm).is_some_and(|owner| owner != node));
}

#[test]
fn a_new_vm_waits_for_the_place_of_one_that_is_stopping() {
    let mut world = World::new(2, 1_000);
    let stopping = world.running("stopping", 900, NodeId(1));
    world.running("other", 900, NodeId(2));
    world.desire(stopping, Desired::Stopped);
    let new = world.create("new", 500);
    world.settle();
    assert_eq!(world.node_of(new), Some(NodeId(1)));
}

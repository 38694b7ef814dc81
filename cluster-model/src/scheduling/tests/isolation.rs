//! Tests the planners with a lost node that still owns VMs.

use super::*;
use crate::cluster::alert;
use crate::ids::Incarnation;
use crate::migration::request::{MigrationRequest, plan_migration};
use crate::replicated::event::Why;
use crate::replicated::state::MigrationCause;
use crate::scheduling::admission::{self, Outcome};
use crate::scheduling::description::Description;
use crate::scheduling::{balance, moves};

/// Returns a cluster whose node n2 keeps two VMs.
fn isolated(is_alive: bool) -> (World, [VmId; 2]) {
    let mut world = World::new(3, 1_000);
    world.settings(|it| it.storage_leases = true);
    let vms = ["a", "b"].map(|label| world.running(label, 400, N2));
    world.done(Command::Scheduling(SchedulingCommand::NodeIsolated {
        node: N2,
        incarnation: Incarnation(1),
        is_alive,
        keep: vms.into(),
        why: Why::rule("test"),
    }));
    (world, vms)
}

#[test]
fn no_planner_moves_its_vms() {
    let (mut world, vms) = isolated(true);
    world.set_rule("apart", rule(RuleEffect::AntiAffinity, &vms));
    world.settle_and_repair();
    let (state, observed) = (&world.state, world.observed());
    assert!(state.migrations.is_empty());
    assert_eq!(balance::plan(state, &observed, u64::MAX).moves, []);
    Description::of(state, &observed).to_cluster().unwrap();
}

#[test]
fn migrations_and_drains_are_refused() {
    let (mut world, [vm, _]) = isolated(true);
    let (state, observed) = (&world.state, world.observed());
    let request = MigrationRequest {
        vm: world.vm(vm),
        from: N2,
        to: None,
        options: Default::default(),
        monitor: Default::default(),
    };
    let placement = moves::group_move(state, &observed, world.vm(vm), None, None);
    let plan = plan_migration(state, &observed, request, placement).unwrap();
    let refusal = plan.command.unwrap_err().in_words(state);
    assert!(refusal.contains("n2 is cut off"), "{refusal}");

    world.drain(&[N2]);
    world.settle();
    let drain = &world.state.drains[&N2];
    assert!(drain.ended_at_ms != 0 && drain.stuck[&vm].contains("cut off"));

    world.queue(vm, N1, MigrationCause::Asked);
    let steps = queue::next(&world.state, &observed);
    assert!(matches!(steps[..], [Next::Abort { .. }]), "{steps:?}");
}

#[test]
fn its_failure_is_simulated_and_needs_capacity() {
    let (mut world, _) = isolated(true);
    let simulation = admission::simulate(&world.state, &world.observed(), &[N2].into()).unwrap();
    let restarts = |(_, it): &&(VmId, Outcome)| matches!(it, Outcome::Restarts(_));
    assert_eq!(simulation.vms.iter().filter(restarts).count(), 2);
    assert_eq!(admission::tolerates_one_loss(&world.state), Ok(()));
    for (label, node) in [("c", N1), ("d", N3)] {
        world.running_with(label, sized(700, |it| it.failover = false), node);
    }
    let example = admission::tolerates_one_loss(&world.state).unwrap_err();
    assert!(example.starts_with("if n2 were lost"), "{example}");
}

#[test]
fn its_alert_counts_the_vms() {
    for (is_alive, kind) in [(true, "node-isolated"), (false, "node-lost")] {
        let alerts = alert::tests::of_state(&isolated(is_alive).0.state);
        assert_eq!(alerts.iter().map(|it| it.kind).collect::<Vec<_>>(), [kind]);
        assert!(alerts[0].says.contains("2 VMs"), "{alerts:?}");
    }
}

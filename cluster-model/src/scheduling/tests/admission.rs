//! Failure tolerance, admission policies, capacity and offline descriptions.

use super::*;
use crate::replicated::settings::AdmissionPolicy;
use crate::replicated::state::FAULT_DOMAIN;
use crate::scheduling::admission::{assess, review, simulate, tolerates_one_loss};
use crate::scheduling::capacity::capacity;
use crate::scheduling::description::Description;
use crate::scheduling::failover::why_not_running;

fn with_voters(nodes: u64) -> World {
    let mut world = World::new(nodes, 1_000);
    world.done(Command::Voters {
        voters: (1..=nodes).map(NodeId).collect(),
    });
    world
}

#[test]
fn rules_and_vcpus_count_and_the_counter_example_names_them() {
    let mut world = World::new(3, 1_000);
    let vms = [N1, N2, N3].map(|node| {
        world.running_with(
            &format!("v{}", node.0),
            sized(64, |spec| spec.vcpus = 5),
            node,
        )
    });
    assert_eq!(tolerates_one_loss(&world.state), Ok(()));
    let mut ruled = world.clone();
    ruled.set_rule("apart", rule(RuleEffect::AntiAffinity, &vms));
    let example = tolerates_one_loss(&ruled.state).unwrap_err();
    assert!(
        example.starts_with("if n1 were lost, no other node could run v1")
            && example.contains("rule `apart`"),
        "{example}"
    );
    world.settings(|settings| settings.cpu_overcommit = 1);
    assert!(
        tolerates_one_loss(&world.state)
            .unwrap_err()
            .contains("virtual processors")
    );
}

#[test]
fn several_nodes_or_a_fault_domain_can_be_required() {
    let mut world = with_voters(5);
    for node in (1..=4).map(NodeId) {
        world.running(&format!("v{}", node.0), 600, node);
    }
    let problems = |world: &World| {
        let assessment = assess(&world.state, &Observed::default());
        (
            assessment.one_loss.is_some(),
            assessment.reserve.unwrap_or_default(),
        )
    };
    assert_eq!(problems(&world), (false, String::new()));
    world.label(N2, FAULT_DOMAIN, "a");
    world.label(N3, FAULT_DOMAIN, "a");
    world.settings(|settings| settings.admission_domain = true);
    assert!(matches!(problems(&world), (false, text) if text.starts_with("if n2, n3 were lost")));
    world.settings(|settings| settings.admission_nodes = 2);
    assert!(matches!(problems(&world), (false, text) if text.starts_with("if n1, n2 were lost")));
    let simulation = simulate(&world.state, &Observed::default(), &[N1, N2, N3].into()).unwrap();
    assert!(simulation.quorum_lost.is_some());
}

#[test]
fn reserve_limits_starts_but_not_restarts() {
    for policy in [AdmissionPolicy::Warn, AdmissionPolicy::Enforce] {
        let mut world = with_voters(3);
        world.settings(|settings| settings.admission_policy = policy);
        let first = world.running("a", 600, N1);
        world.running("b", 600, N2);
        let third = world.create("c", 600);
        world.desire(third, Desired::Stopped);
        let start = Command::SetDesired {
            vm: third,
            desired: Desired::Running,
            forced: false,
            on: None,
        };
        let warning = review(
            &world.state,
            &Observed::default(),
            std::slice::from_ref(&start),
        );
        assert!(warning.is_some_and(|text| text.ends_with("if it lost n1")));
        world.done(start);
        world.settle();
        assert_eq!(
            world.node_of(third).is_some(),
            policy == AdmissionPolicy::Warn
        );
        if policy == AdmissionPolicy::Enforce {
            assert!(
                why_not_running(&world.state, world.vm(third))
                    .unwrap()
                    .contains("admission_policy is enforce")
            );
            world.lose(N1);
            world.settle();
            assert_eq!(
                (world.node_of(first), world.node_of(third)),
                (Some(N3), None)
            );
        }
    }
}

#[test]
fn a_new_vm_goes_where_it_keeps_the_reserve() {
    let mut world = with_voters(3);
    world.running("big", 750, N1);
    world.running("b", 200, N2);
    world.running("c", 400, N3);
    let new = world.create("new", 100);
    world.settle();
    assert_eq!(
        world.node_of(new),
        Some(N3),
        "the emptiest node is the only one that can take big"
    );
    assert_eq!(tolerates_one_loss(&world.state), Ok(()));
}

#[test]
fn a_disarmed_cluster_promises_nothing_and_arms_itself_again() {
    let mut world = with_voters(3);
    world.done(Command::Scheduling(SchedulingCommand::Disarm {
        duration_s: 600,
    }));
    world.settle();
    assert!(
        tolerates_one_loss(&world.state)
            .unwrap_err()
            .contains("disarmed")
    );
    assert!(crate::cluster::recovery::leases_end_ms(&world.state) > 600_000);
    world.now_ms += 600_000;
    world.settle();
    assert_eq!(tolerates_one_loss(&world.state), Ok(()));
}

#[test]
fn capacity_counts_the_overhead_and_the_reserve() {
    let mut world = World::new(3, 10_000);
    let of = |world: &World| capacity(&world.state, &Observed::default(), 1, 2_048);
    let empty = of(&world);
    assert_eq!((empty.footprint_mib, empty.with_reserve), (2_192, 8));
    assert_eq!(empty.nodes, [(N1, 4), (N2, 4), (N3, 4)]);
    world.settings(|settings| settings.admission_nodes = 2);
    assert_eq!(of(&world).with_reserve, 4);
    assert_eq!(of(&World::new(1, 10_000)).with_reserve, 0);
}

#[test]
fn a_description_plans_like_the_cluster_it_describes() {
    let (mut world, small, big) = World::tight();
    world.set_rule("apart", rule(RuleEffect::AntiAffinity, &[small, big]));
    world.label(N1, FAULT_DOMAIN, "a");
    let description = Description::of(&world.state, &Observed::default());
    let read: Description =
        crate::json::decode(&crate::json::encode(&description).unwrap()).unwrap();
    let (state, observed) = read.to_cluster().unwrap();
    assert_eq!(Description::of(&state, &observed), description);
    assert_eq!(tolerates_one_loss(&state), tolerates_one_loss(&world.state));
    let mut wrong = read;
    wrong.vms[0].node = Some(name("n9"));
    assert_eq!(
        wrong.to_cluster().unwrap_err().to_string(),
        "`a1` names the unknown node `n9`"
    );
}

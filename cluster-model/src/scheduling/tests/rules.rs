//! Groups, tags, labels, fault domains, contradictions and repair.

use super::*;
use crate::cluster::membership::{self, RaftView};
use crate::replicated::state::{FAULT_DOMAIN, MaintenanceState};
use crate::scheduling::balance;
use crate::scheduling::moves::group_move;
use crate::scheduling::rules::{check_conflicts, violations};

#[test]
fn an_affinity_group_is_drained_and_fails_back_as_a_unit() {
    let mut world = World::new(3, 1_000);
    let group = [world.running("app", 300, N3), world.running("db", 300, N3)];
    world.running("filler", 500, N1);
    world.set_rule("together", rule(RuleEffect::Affinity, &group));
    let asked = |to| {
        group_move(
            &world.state,
            &Observed::default(),
            world.vm(group[0]),
            to,
            None,
        )
    };
    assert!(
        asked(None).is_ok_and(|found| found.choice.node == N2 && found.followers == [group[1]])
    );
    let mut refusals = asked(Some(N1)).err().unwrap().considered.into_iter();
    assert!(refusals.any(|it| matches!(it.1, crate::Rejection::NoRoom { .. })));
    world.drain(&[N3]);
    world.settle();
    assert_eq!(group.map(|vm| world.node_of(vm)), [Some(N2); 2]);
    world.done(Command::Uncordon {
        node: N3,
        failback: true,
    });
    world.settle();
    assert_eq!(group.map(|vm| world.node_of(vm)), [Some(N3); 2]);
}

#[test]
fn below_level_3_a_drain_names_the_group_that_cannot_move() {
    let mut world = World::new(2, 1_000);
    let group = [world.running("app", 100, N1), world.running("db", 100, N1)];
    world.set_rule("together", rule(RuleEffect::Affinity, &group));
    world.state.level = 2;
    world.done(Command::StartDrain {
        node: N1,
        reason: String::new(),
        with_storage: false,
    });
    world.settle();
    assert!(world.state.drains[&N1].stuck[&group[0]].contains("level 3"));
}

#[test]
fn a_soft_rule_yields_to_a_drain_and_the_balancer_restores_it() {
    let mut world = World::new(3, 1_000);
    let vms = [N1, N2, N3].map(|node| world.running(&format!("v{}", node.0), 64, node));
    world.set_rule(
        "apart",
        GeneralRule {
            soft: true,
            ..rule(RuleEffect::AntiAffinity, &vms)
        },
    );
    world.drain(&[N3]);
    world.settle_and_repair();
    assert_eq!(
        (world.state.nodes[&N3].duty, violations(&world.state).len()),
        (MaintenanceState::Drained, 1)
    );
    world.done(Command::Uncordon {
        node: N3,
        failback: false,
    });
    for planned in balance::plan(&world.state, &Observed::default(), 1 << 40).moves {
        world.done(planned.command());
    }
    world.settle();
    assert_eq!(violations(&world.state), []);
}

#[test]
fn tags_labels_and_fault_domains_select_vms_and_nodes() {
    let mut world = World::new(4, 1_000);
    for (node, rack) in [(N1, "a"), (N2, "a"), (N3, "b")] {
        world.label(node, FAULT_DOMAIN, rack);
        world.label(node, "disk", "ssd");
    }
    let tagged = |effect| GeneralRule {
        tags: [name("db")].into(),
        ..rule(effect, &[])
    };
    world.set_rule("racks", tagged(RuleEffect::DomainAntiAffinity));
    world.set_rule(
        "fast",
        GeneralRule {
            labels: [("disk".into(), "ssd".into())].into(),
            ..tagged(RuleEffect::Nodes)
        },
    );
    let vms = ["a", "b", "c"]
        .map(|label| world.create_with(label, sized(64, |spec| spec.tags = [name("db")].into())));
    world.settle();
    assert_eq!(vms.map(|vm| world.node_of(vm)), [Some(N1), Some(N3), None]);
    world.label(NodeId(4), "disk", "ssd");
    world.settle();
    assert_eq!(world.node_of(vms[2]), Some(NodeId(4)));
}

#[test]
fn hard_rules_are_repaired_by_migration() {
    let mut world = World::new(3, 1_000);
    let [a, b, c] = ["a", "b", "c"].map(|label| world.running(label, 100, N1));
    let [d, e] = [("d", N2), ("e", N3)].map(|(label, node)| world.running(label, 100, node));
    world.set_rule("apart", rule(RuleEffect::AntiAffinity, &[a, b, c]));
    world.set_rule("together", rule(RuleEffect::Affinity, &[d, e]));
    world.set_rule("there", only_on(&[d], &[N1]));
    assert_eq!(violations(&world.state).len(), 3);
    world.settle_and_repair();
    assert_eq!(violations(&world.state), []);
    assert_eq!([d, e].map(|vm| world.node_of(vm)), [Some(N1); 2]);
}

#[test]
fn unrepairable_violation_raises_an_alert() {
    let mut world = World::new(1, 1_000);
    let pair = ["a", "b"].map(|label| world.running(label, 100, N1));
    world.set_rule("apart", rule(RuleEffect::AntiAffinity, &pair));
    let mut optimizer = Optimizer::default();
    let mut alerts_at = |world: &mut World, steady_ms| {
        for (_, command) in optimizer.look(&world.state, &world.observed(), steady_ms) {
            world.done(command);
        }
        world
            .state
            .alerts
            .iter()
            .map(|alert| alert.says.clone())
            .collect::<Vec<_>>()
            .join("; ")
    };
    assert_eq!(alerts_at(&mut world, 0), "");
    assert!(alerts_at(&mut world, 20_000).contains("`apart` is violated (a on n1, b on n1)"));
    world.done(Command::SetRule {
        name: name("apart"),
        rule: None,
    });
    assert_eq!(alerts_at(&mut world, 21_000), "");
}

#[test]
fn a_contradiction_is_refused_with_the_names_of_its_rules() {
    let mut world = World::new(3, 1_000);
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|label| world.create(label, 64));
    world.set_rule("ab", rule(RuleEffect::Affinity, &[a, b]));
    world.set_rule("bc", rule(RuleEffect::Affinity, &[b, c]));
    world.set_rule("a-on-1", only_on(&[a], &[N1]));
    world.set_rule("d-on-1", only_on(&[d], &[N1]));
    for (new, others) in [
        (rule(RuleEffect::AntiAffinity, &[a, c]), Some("ab bc")),
        (only_on(&[c], &[N2, N3]), Some("a-on-1 ab bc")),
        (
            rule(RuleEffect::AntiAffinity, &[c, d]),
            Some("a-on-1 ab bc d-on-1"),
        ),
        (
            GeneralRule {
                soft: true,
                ..rule(RuleEffect::AntiAffinity, &[a, c])
            },
            None,
        ),
        (only_on(&[c], &[N1, N2]), None),
    ] {
        let conflict = check_conflicts(&world.state, &name("new"), &new.into()).err();
        let named = conflict.map(|it| {
            it.others
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        });
        assert_eq!(named.as_deref(), others);
    }
    let replaced = rule(RuleEffect::AntiAffinity, &[a, b]).into();
    assert_eq!(
        check_conflicts(&world.state, &name("ab"), &replaced),
        Ok(())
    );
}

#[test]
fn votes_spread_across_fault_domains() {
    let mut world = World::new(4, 1_000);
    let all: BTreeSet<NodeId> = world.state.nodes.keys().copied().collect();
    let mut view = RaftView {
        leader: N1,
        voters: [N1, N2, N3].into(),
        following: all,
    };
    assert_eq!(membership::plan(&world.state, &view), None);
    world.label(N1, FAULT_DOMAIN, "a");
    world.label(N2, FAULT_DOMAIN, "a");
    view.voters = membership::plan(&world.state, &view)
        .expect("a change")
        .voters;
    assert_eq!(view.voters, [N1, N3, NodeId(4)].into());
    assert_eq!(membership::plan(&world.state, &view), None);
}

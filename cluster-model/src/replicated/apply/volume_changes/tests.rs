use crate::ids::{NodeId, VolumeId};
use crate::replicated::command::{Command, VolumeChange};
use crate::testing::World;

fn attach(volume: VolumeId, nodes: &[u64]) -> Command {
    let nodes = nodes.iter().copied().map(NodeId).collect();
    let change = VolumeChange::SetNodes { nodes };
    Command::Volume { volume, change }
}

#[test]
fn only_a_node_that_does_not_use_a_volume_loses_it() {
    let mut world = World::new(3, 1_024);
    let (volume, vm) = (world.volume(), world.running("db", 64, NodeId(1)));
    world.migrate(vm, NodeId(2));
    for (nodes, user) in [([2, 3], "n1"), ([1, 3], "n2")] {
        let refused = world.refused(attach(volume, &nodes)).to_string();
        assert!(
            refused.contains(&format!("{user} may be using")),
            "{refused}"
        );
    }
    world.refused(attach(volume, &[1, 2, 9]));
    world.done(attach(volume, &[1, 2]));
    assert!(!world.state.volumes[&volume].reaches(NodeId(3)));
    world.done(attach(volume, &[]));
    assert!(world.state.volumes[&volume].reaches(NodeId(3)));
    world.state.level = 4;
    assert!(world.state.may_write(&attach(volume, &[])).is_err());
}

#[test]
fn an_upgraded_volume_is_tested_once_and_alerts_until_it_is_declared_safe() {
    let mut world = World::new(3, 1_024);
    let volume = world.volume();
    let testers = |world: &World| {
        let tests = |node: &u64| world.state.untested_volumes(NodeId(*node)).count() > 0;
        Vec::from_iter((1..=3).filter(tests))
    };
    let alerts = |world: &World| {
        let volume = &world.state.volumes[&volume];
        let alerts = volume.risk_alerts(volume.risks.unwrap_or_default());
        Vec::from_iter(alerts.into_iter().map(|(kind, _)| kind))
    };
    let change = |change| Command::Volume { volume, change };
    world.state.level = 5;
    assert!(testers(&world).is_empty());
    world.state.level = 6;
    assert_eq!(testers(&world), [1]);

    let risks = crate::VolumeRisks {
        ignores_flushes: true,
        lacks_encryption: true,
        is_public: true,
    };
    world.done(change(VolumeChange::RisksTested { risks }));
    assert!(testers(&world).is_empty());
    assert_eq!(
        alerts(&world),
        [
            "volume-ignores-flushes",
            "volume-unencrypted",
            "volume-public"
        ]
    );
    world.done(change(VolumeChange::SetCache { is_protected: true }));
    assert_eq!(alerts(&world), ["volume-unencrypted", "volume-public"]);
    world.done(change(VolumeChange::SetCache {
        is_protected: false,
    }));
    assert_eq!(testers(&world), [1]);
}

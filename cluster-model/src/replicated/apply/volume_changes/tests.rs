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

//! Tests which VMs leave a node whose storage path has failed.

use super::*;
use crate::ids::{Incarnation, LogIndex, NodeId, VmId, VolumeId};
use crate::node::agent::{Act, MonitorPhase, MonitorView, NodeView, decide};
use crate::replicated::command::{Command, ReleaseReason};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{FenceClass, OwnershipCause};
use crate::scheduling::fleet::{NodeLoad, Observed};
use crate::scheduling::ladder::{
    Ladder, PATIENCE_MS, REDIRECTED_PATIENCE_MS, has_no_other_host, moves_failed_start,
};
use crate::testing::World;

const S: NodeId = NodeId(1);

/// Returns the volume of a new three-node cluster.
fn shared() -> VolumeId {
    World::new(3, 64).volume()
}

fn heard(down_on: &[u64]) -> Observed {
    let load = |node: u64| NodeLoad {
        volumes_down: down_on.contains(&node).then(shared).into_iter().collect(),
        ..NodeLoad::default()
    };
    Observed {
        nodes: (1..=3).map(|node| (NodeId(node), load(node))).collect(),
        ..Observed::default()
    }
}

fn left(commands: &[Command]) -> Vec<VmId> {
    let vm = |command: &Command| match command {
        Command::GiveUp { vm, .. } => *vm,
        other => panic!("{other:?}"),
    };
    commands.iter().map(vm).collect()
}

#[test]
fn vms_leave_a_cut_off_node_after_a_delay() {
    let mut world = World::new(3, 1_024);
    let vm = world.running("a", 64, S);
    world.running("b", 64, NodeId(2));
    let mut ladder = Ladder::default();
    assert_eq!(ladder.look(&world.state, &heard(&[1]), 0), Vec::new());
    let almost = PATIENCE_MS - 1;
    assert_eq!(ladder.look(&world.state, &heard(&[1]), almost), Vec::new());
    let now = ladder.look(&world.state, &heard(&[1]), PATIENCE_MS);
    assert_eq!(left(&now), [vm]);
    // A brief recovery restarts the delay.
    assert_eq!(
        ladder.look(&world.state, &heard(&[]), PATIENCE_MS),
        Vec::new()
    );
    let later = 2 * PATIENCE_MS - 1;
    assert_eq!(ladder.look(&world.state, &heard(&[1]), later), Vec::new());
}

#[test]
fn redirected_vm_gets_time_for_a_rekey() {
    let mut world = World::new(3, 1_024);
    let vm = world.running("a", 64, S);
    let (mut ladder, mut redirects) = (Ladder::default(), redirects::Redirects::default());
    for at_ms in (0..REDIRECTED_PATIENCE_MS).step_by(1_000) {
        for change in redirects.look(&world.state, &heard(&[1]), at_ms) {
            world.done(change.command(|| "0f".repeat(32)));
        }
        assert_eq!(ladder.look(&world.state, &heard(&[1]), at_ms), Vec::new());
    }
    let now = ladder.look(&world.state, &heard(&[1]), REDIRECTED_PATIENCE_MS);
    assert_eq!(left(&now), [vm]);
}

#[test]
fn server_outage_moves_no_vm() {
    let mut world = World::new(3, 1_024);
    world.running("a", 64, S);
    let mut ladder = Ladder::default();
    for at_ms in [0, PATIENCE_MS, 100 * PATIENCE_MS] {
        let all = heard(&[1, 2, 3]);
        assert_eq!(ladder.look(&world.state, &all, at_ms), Vec::new());
    }
}

#[test]
fn monitor_ends_before_a_crash_free_release() {
    let mut world = World::new(3, 1_024);
    let vm = world.running("a", 64, S);
    let token = world.token(vm);
    let mut ladder = Ladder::default();
    ladder.look(&world.state, &heard(&[1]), 0);
    for command in ladder.look(&world.state, &heard(&[1]), PATIENCE_MS) {
        world.done(command);
    }
    let monitor = MonitorView {
        vm,
        token,
        nonce: 7,
        phase: MonitorPhase::Running,
        said_quiet: false,
        writes_unanswered: true,
        write_latency_p999_us: 0,
        stop_asked: false,
        undrained: false,
        reboots: 0,
        to_restart: false,
        snapshots: Vec::new(),
        migration: None,
        failure: None,
        lease_deadline_passed: false,
        attends: Default::default(),
    };
    let mut view = NodeView {
        me: S,
        incarnation: Incarnation(1),
        session_since: Some(LogIndex(6)),
        lease_valid: true,
        monitors: vec![monitor],
        ..NodeView::default()
    };
    let acts = decide(&world.state, &view);
    assert!(matches!(acts[..], [Act::Kill { nonce: 7, .. }]), "{acts:?}");
    view.monitors.clear();
    let [Act::Release { reason, .. }] = &decide(&world.state, &view)[..] else {
        panic!("it is not let go of");
    };
    assert_eq!(*reason, ReleaseReason::PathLost);
    world.done(Command::Release {
        vm,
        node: S,
        expects: token,
        reason: reason.clone(),
    });
    let known = world.vm(vm);
    assert!(known.crashes.is_empty() && !known.leaves);
    assert!(known.ownership.settle, "its last writes may be under way");
    assert_eq!(known.ownership.cause, OwnershipCause::Release);
}

#[test]
fn served_or_unfenced_vm_stays() {
    for (fence, served, leaves) in [
        (FenceClass::GidToken, false, true),
        (FenceClass::GidToken, true, false),
        // These fence classes would not reject the old host's pending writes.
        (FenceClass::Time, false, false),
        (FenceClass::None, false, false),
    ] {
        let mut world = World::with_fence(3, 1_024, fence);
        let vm = world.running("a", 64, S);
        let mut heard = heard(&[1]);
        if served {
            heard.nodes.entry(S).or_default().served.insert(vm);
        }
        let mut ladder = Ladder::default();
        ladder.look(&world.state, &heard, 0);
        let now = ladder.look(&world.state, &heard, PATIENCE_MS);
        assert_eq!(!now.is_empty(), leaves, "{fence:?}, served: {served}");
        let give_up = Command::GiveUp {
            vm,
            expects: world.token(vm),
            why: crate::replicated::event::Why::default(),
        };
        if !world.state.may_leave(world.vm(vm)) {
            let refused = world.refused(give_up);
            assert!(matches!(refused, Rejection::NoFence { .. }), "{refused}");
        }
    }
}

#[test]
fn only_the_vms_that_suffer_leave_a_host_with_broken_processes() {
    for is_broker_down in [true, false] {
        let mut world = World::new(3, 1_024);
        let vm = world.running("a", 64, S);
        world.running("unharmed", 64, S);
        let mut heard = heard(&[]);
        let processes = &mut heard.nodes.entry(S).or_default().processes;
        if is_broker_down {
            (processes.is_broker_down, processes.blocked) = (true, [vm].into());
        } else {
            processes.unstarted.insert(vm);
            world.state.vms.get_mut(&vm).unwrap().ownership.activated = false;
        }
        let mut ladder = Ladder::default();
        assert_eq!(ladder.look(&world.state, &heard, 0), []);
        assert_eq!(left(&ladder.look(&world.state, &heard, PATIENCE_MS)), [vm]);

        let sick = heard.nodes[&S].clone();
        heard.nodes.values_mut().for_each(|it| *it = sick.clone());
        assert_eq!(ladder.look(&world.state, &heard, PATIENCE_MS), []);
    }
}

#[test]
fn a_brief_wait_on_a_long_lost_path_restarts_nothing() {
    let mut world = World::new(3, 1_024);
    let vm = world.running("a", 64, S);
    let (mut ladder, mut served, mut blocked) = (Ladder::default(), heard(&[1]), heard(&[1, 2]));
    served.nodes.entry(S).or_default().served.insert(vm);
    let other = blocked.nodes.entry(NodeId(3)).or_default();
    other.processes.unstarted.insert(VmId(999));
    ladder.look(&world.state, &served, 0);
    assert_eq!(ladder.look(&world.state, &blocked, 9 * PATIENCE_MS), []);
    assert_eq!(
        left(&ladder.look(&world.state, &blocked, 10 * PATIENCE_MS)),
        [vm]
    );
}

#[test]
fn the_only_host_of_a_vm_without_failover_keeps_trying() {
    let mut world = World::new(1, 1_024);
    let vm = world.create("a", 64);
    world.state.vms.get_mut(&vm).unwrap().spec.failover = false;
    let expects = world.start(vm, S);
    assert!(!has_no_other_host(&world.state, vm));
    world.done(Command::Release {
        vm,
        node: S,
        expects,
        reason: ReleaseReason::StartFailed("timeout".into()),
    });
    world.start(vm, S);
    assert!(has_no_other_host(&world.state, vm));
}

#[test]
fn failed_starts_count_against_a_vm_after_two_hosts() {
    let mut world = World::new(3, 1_024);
    let vm = world.create("a", 64);
    for (node, expected) in [(S, true), (NodeId(2), true), (NodeId(3), false)] {
        let expects = world.start(vm, node);
        assert_eq!(moves_failed_start(&world.state, vm), expected);
        world.done(Command::Release {
            vm,
            node,
            expects,
            reason: ReleaseReason::PathLost,
        });
    }
    assert!(world.vm(vm).crashes.is_empty());
}

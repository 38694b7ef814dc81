use super::*;
use crate::ids::Incarnation;
use crate::replicated::state::{FenceClass, Liveness};
use crate::testing::World;

const NODE: NodeId = NodeId(2);
const MS: u64 = 1_000_000;

/// A leader that reads the heartbeat of a silent node with two VMs.
struct Scene {
    world: World,
    vms: [VmId; 2],
    watch: HeartbeatWatch,
    now_ms: u64,
    heartbeat: StorageHeartbeat,
}

impl Scene {
    fn new(fence: FenceClass) -> Scene {
        let mut world = World::with_fence(3, 1_024, fence);
        world.settings(|it| it.storage_leases = true);
        let vms = ["a", "b"].map(|name| world.running(name, 64, NODE));
        let running = vms.iter().map(|vm| world.token(*vm)).collect();
        Scene {
            world,
            vms,
            watch: HeartbeatWatch::default(),
            now_ms: 0,
            heartbeat: StorageHeartbeat {
                counter: 0,
                running,
            },
        }
    }

    fn observe(&mut self, duration_ms: u64, node_writes: bool) {
        for _ in 0..duration_ms / 300 {
            self.now_ms += 300;
            self.heartbeat.counter += u64::from(node_writes);
            let (volume, now_ns) = (self.world.volume(), self.now_ms * MS);
            self.watch
                .read(volume, Some(&self.heartbeat), now_ns, now_ns + MS);
        }
    }

    fn lose(&mut self) {
        let loss = Command::NodeLost {
            node: NODE,
            incarnation: Incarnation(1),
            why: Why::rule("test"),
        };
        let command = self.watch.loss(&self.world.state, loss);
        self.world.done(command);
    }

    fn update(&mut self, isolated_ms: u64) {
        while let Some(command) = self.watch.update(&self.world.state, NODE, isolated_ms) {
            self.world.done(command);
        }
    }

    /// Whether the node is shown as isolated, and which VMs it owns.
    fn outcome(&self) -> (bool, [bool; 2]) {
        let owns = |vm| self.world.vm(vm).ownership.owner == Some(NODE);
        (self.world.state.is_isolated(NODE), self.vms.map(owns))
    }
}

fn isolated() -> Scene {
    let mut scene = Scene::new(FenceClass::GidToken);
    scene.observe(3_000, true);
    scene.lose();
    assert_eq!(scene.outcome(), (true, [true, true]));
    scene
}

#[test]
fn dead_node_is_lost_at_once() {
    let mut scene = Scene::new(FenceClass::GidToken);
    scene.observe(1_200, false);
    assert!(!scene.watch.is_conclusive(&scene.world.state, NODE));
    scene.observe(1_200, false);
    assert!(scene.watch.is_conclusive(&scene.world.state, NODE));
    scene.lose();
    assert_eq!(scene.outcome(), (false, [false, false]));
    assert!(scene.world.state.scheduling.isolated.is_empty());
}

#[test]
fn isolated_node_keeps_its_vms_until_its_heartbeat_stops() {
    let mut scene = isolated();
    scene.observe(600_000, true);
    scene.observe(9_000, false);
    scene.update(609_000);
    assert_eq!(scene.outcome(), (true, [true, true]));
    scene.observe(1_500, false);
    scene.update(610_500);
    assert_eq!(scene.outcome(), (false, [false, false]));
    assert_eq!(scene.world.state.nodes[&NODE].losses.len(), 1);
}

#[test]
fn vm_that_no_longer_runs_is_taken_alone() {
    let mut scene = isolated();
    scene
        .heartbeat
        .running
        .remove(&scene.world.token(scene.vms[0]));
    scene.observe(10_500, true);
    scene.update(10_500);
    assert_eq!(scene.outcome(), (true, [false, true]));
}

#[test]
fn vm_policy_overrides_the_cluster_policy() {
    let mut scene = isolated();
    scene.world.settings(|it| {
        it.isolation_response = IsolationResponse::Restart;
        it.isolation_delay_s = 60;
    });
    let kept = scene.world.state.vms.get_mut(&scene.vms[1]).unwrap();
    kept.spec.scheduling.isolation_response = Some(IsolationResponse::Keep);
    scene.update(59_999);
    assert_eq!(scene.outcome(), (true, [true, true]));
    scene.update(60_000);
    assert_eq!(scene.outcome(), (true, [false, true]));
}

#[test]
fn vms_stay_while_their_storage_cannot_be_read() {
    let mut scene = Scene::new(FenceClass::GidToken);
    scene
        .world
        .settings(|it| it.isolation_response = IsolationResponse::Restart);
    scene.observe(600, false);
    scene.watch.read_failed(scene.world.volume());
    scene.lose();
    scene.update(600_000);
    assert_eq!(scene.outcome(), (false, [true, true]));
    assert_eq!(scene.world.state.nodes[&NODE].liveness, Liveness::Lost);
    scene.observe(2_400, false);
    scene.update(602_400);
    assert_eq!(scene.outcome(), (false, [false, false]));
}

#[test]
fn reads_do_not_pause_while_a_failover_waits_for_them() {
    let mut scene = Scene::new(FenceClass::GidToken);
    scene.lose();
    assert_eq!(scene.outcome(), (false, [true, true]));
    assert_eq!(read_pause_ms(&scene.world.state, NODE), None);
    assert!(read_pause_ms(&isolated().world.state, NODE).is_some());
}

#[test]
fn new_leader_waits_for_its_own_observations() {
    let mut scene = isolated();
    scene.watch = HeartbeatWatch::default();
    scene.update(0);
    scene.observe(9_000, false);
    scene.update(9_000);
    assert_eq!(scene.outcome(), (true, [true, true]));
}

#[test]
fn vms_without_storage_leases_are_not_kept() {
    let mut unfenced = Scene::new(FenceClass::None);
    unfenced.lose();
    assert_eq!(unfenced.outcome(), (false, [false, false]));
    let mut turned_off = Scene::new(FenceClass::GidToken);
    turned_off.world.settings(|it| it.storage_leases = false);
    turned_off.observe(3_000, true);
    turned_off.lose();
    assert_eq!(turned_off.outcome(), (false, [false, false]));
}

//! How the planners' work grows up to the design size of 1,000 nodes and 100,000 machines: in proportion, not faster.
//! Work is this thread's processor time, the least of several runs: what else the machine does is not in it but through
//! the caches, which a small cluster fits into and a large one does not. So the sizes lie far enough apart for that too.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_model::scheduling::fleet::NodeLoad;
use cluster_model::*;

/// The design size, and a sixteenth of it with as many machines on each node.
const LARGE: u64 = 1_008;
const SMALL: u64 = LARGE / GROWTH as u64;
const GROWTH: u32 = 16;
const VMS_PER_NODE: u64 = 100;
/// Sixteen times the machines may take sixteen times the work, and five times as much again for logarithms and caches
/// (three were seen): what grows with the square takes 256 times, and fails.
const WORK_GROWTH_MAX: u32 = 5 * GROWTH;
/// Runs of each step, of which the least counts.
const RUNS: usize = 3;
/// A step that takes less at the small size is measured as if it took this: the scheduler counts by ticks, of 4 ms here.
const WORK_MIN: Duration = Duration::from_millis(4);

fn name(text: String) -> Name {
    Name::new(text).expect("a name")
}

/// A full-size state. Records are written straight: a hundred thousand entries would test `apply`, not plans.
fn cluster(nodes: u64) -> ClusterState {
    let mut seed = ClusterState::default();
    let mut index = 0;
    let mut apply = |command: Command| {
        index += 1;
        let envelope = Envelope {
            request: RequestId(index.to_string()),
            actor: "test".into(),
            at_ms: index,
            asked: None,
            command,
        };
        seed.apply(LogIndex(index), &envelope)
            .into_result()
            .expect("done")
    };
    apply(Command::InitCluster {
        id: "c".into(),
        name: name("big".into()),
        broker_uid: 5_000,
        node_name: name("n1".into()),
        address: "x:1".into(),
        level: 1,
    });
    apply(Command::RegisterNode {
        node: NodeId(1),
        incarnation: Incarnation(1),
        replaces: Incarnation(0),
        address: "x:1".into(),
        facts: NodeFacts {
            cpus: 128,
            kvm: true,
            memory_mib: 512 * 1_024,
            stream_versions: (1, 1),
            levels: cluster_model::LEVELS,
            ..NodeFacts::default()
        },
    });
    apply(Command::AddVolume {
        name: name("shared".into()),
        url: "nfs://x/y".into(),
        uuid: "u".into(),
        fence: FenceClass::GidToken,
        settle_ms: 0,
        size_bytes: 1 << 50,
        nodes: BTreeSet::new(),
        tls_ca: None,
    });
    let disk = |number: u64| DiskSpec {
        volume: name("shared".into()),
        path: format!("{number}.raw"),
        size_bytes: 1 << 30,
        source: DiskSource::Blank,
        bus: Default::default(),
        slot: None,
    };
    let spec = |number: u64| VmSpec {
        vcpus: 2,
        memory_mib: 2_048 + number % 7 * 512,
        boot: Boot::SelfCheck {
            working_set_mib: 1,
            dirty_mib_s: 0,
        },
        nics: Vec::new(),
        priority: u16::try_from(number % 1_000).expect("small"),
        failover: true,
        on_isolation: OnIsolation::Freeze,
        on_reboot: OnEnd::Restart,
        on_crash: OnEnd::Restart,
        downtime_max_ms: None,
        hot_guest: None,
        migration_transport: None,
        cpu_model: Default::default(),
        witness: None,
        tags: BTreeSet::new(),
        uuid: None,
    };
    apply(Command::CreateVm {
        name: name("first".into()),
        spec: spec(0),
        disks: vec![disk(0)],
        desired: Desired::Running,
    });
    let node = seed.nodes[&NodeId(1)].clone();
    for number in 2..=nodes {
        let id = NodeId(number);
        let node = Node {
            id,
            name: name(format!("n{number}")),
            ..node.clone()
        };
        seed.nodes.insert(id, node);
    }
    let vm = seed.vms.values().next().expect("a machine").clone();
    seed.vms = Default::default();
    for number in 1..=nodes * VMS_PER_NODE {
        let id = VmId(1_000 + number);
        let mut vm = vm.clone();
        vm.id = id;
        vm.name = name(format!("v{number}"));
        vm.spec = spec(number);
        vm.ownership.token = Token(u32::try_from(number).expect("small"));
        vm.ownership.image = vm.ownership.token;
        vm.ownership.owner = Some(NodeId(number % nodes + 1));
        vm.ownership.activated = true;
        seed.vms.insert(id, vm);
    }
    seed.token_last = Token(1_000_000);
    seed.applied = LogIndex(1_000_000);
    seed
}

/// What this thread has computed so far.
fn processor_time() -> Duration {
    let text =
        std::fs::read_to_string("/proc/thread-self/schedstat").expect("the scheduler's word");
    let ns = text
        .split_whitespace()
        .next()
        .and_then(|word| word.parse().ok());
    Duration::from_nanos(ns.expect("nanoseconds"))
}

/// The work of each step by its name, in the order of the steps.
#[derive(Default)]
struct Work(Vec<(&'static str, Duration)>);

impl Work {
    fn timed<T>(&mut self, what: &'static str, work: impl FnOnce() -> T) -> T {
        let begun = processor_time();
        let result = work();
        self.0.push((what, processor_time() - begun));
        result
    }
}

/// The least work of each step at that size.
fn least(nodes: u64) -> Vec<(&'static str, Duration)> {
    let state = cluster(nodes);
    let runs: Vec<Work> = (0..RUNS).map(|_| steps(state.clone())).collect();
    let step = |at: usize| {
        let least = runs.iter().map(|run| run.0[at].1).min();
        (runs[0].0[at].0, least.expect("several runs"))
    };
    (0..runs[0].0.len()).map(step).collect()
}

#[test]
fn every_planners_work_grows_with_the_cluster_and_not_with_its_square() {
    let (small, large) = (least(SMALL), least(LARGE));
    let mut wrong = Vec::new();
    for ((what, before), (_, after)) in small.into_iter().zip(large) {
        println!("{what}: {before:?} at {SMALL} nodes, {after:?} at {LARGE}");
        if after > before.max(WORK_MIN) * WORK_GROWTH_MAX {
            wrong.push(format!("{what}: {before:?} became {after:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Every planner once.
fn steps(mut state: ClusterState) -> Work {
    let mut work = Work::default();
    let apply = |state: &mut ClusterState, command: Command| {
        let index = LogIndex(state.applied.0 + 1);
        let envelope = Envelope {
            request: RequestId(format!("s{}", index.0)),
            actor: "test".into(),
            at_ms: index.0,
            asked: None,
            command,
        };
        state.apply(index, &envelope).into_result().expect("done")
    };
    let mut observed = Observed::default();
    for (number, &node) in state.nodes.keys().enumerate() {
        let cpu_permille = if number % 10 == 0 { 900 } else { 200 };
        observed.nodes.insert(
            node,
            NodeLoad {
                cpu_permille,
                ..NodeLoad::default()
            },
        );
    }
    for &vm in state.vms.keys() {
        observed.vm_cpu_milli.insert(vm, 1_000);
    }

    let balanced = work.timed("balance", || balance::plan(&state, &observed, u64::MAX / 2));
    assert_eq!(balanced.moves.len(), balance::MOVES_MAX);

    let drained = work.timed("drain plan of one node (100 machines)", || {
        drain::plan(&state, NodeId(7), &observed, 1 << 30, None).expect("a node")
    });
    assert_eq!(drained.machines.len(), 100);

    work.timed("node lost, 100 machines taken from it", || {
        apply(
            &mut state,
            Command::NodeLost {
                node: NodeId(9),
                incarnation: Incarnation(1),
                why: Why::rule("test"),
            },
        )
    });
    let starts = work.timed("failover of one node (100 machines)", || {
        failover::plan(&state, &observed)
    });
    assert_eq!(starts.len(), 100);
    work.timed("100 starts applied", || {
        for command in starts {
            apply(&mut state, command);
        }
    });
    assert!(
        work.timed("failover with nothing to do", || failover::plan(
            &state, &observed
        ))
        .is_empty()
    );

    work.timed("drain started and its first steps applied", || {
        apply(
            &mut state,
            Command::StartDrain {
                node: NodeId(7),
                reason: String::new(),
                with_storage: false,
            },
        );
        for command in drain::next(&state, &observed) {
            apply(&mut state, command);
        }
    });
    let steps = work.timed("queue", || queue::next(&state, &observed));
    assert_eq!(steps.len(), 2);

    let view = NodeView {
        me: NodeId(7),
        incarnation: Incarnation(1),
        session_since: Some(LogIndex(0)),
        lease_valid: true,
        ..NodeView::default()
    };
    // Nothing of node 7 is seen: every machine of it is given up.
    assert_eq!(
        work.timed("agent of one node", || decide(&state, &view))
            .len(),
        100
    );
    work
}

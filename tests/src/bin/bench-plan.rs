//! `cargo xtask bench plan`: how the planners' CPU time grows from 63 nodes to 1,008, with 100 VMs on each.
//!
//! The large cluster is 16 times the small one. Work that is proportional to the cluster therefore has a ratio near 16,
//! plus cache effects, and quadratic work a ratio near 256.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Parser;
use cluster_model::scheduling::fleet::NodeLoad;
use cluster_model::*;
use tests::figures;
use vmm::clock::process_cpu_ns;

const LARGE: u64 = 1_008;
const SMALL: u64 = LARGE / 16;
const VMS_PER_NODE: u64 = 100;
/// Each step reports the fastest of this many runs.
const RUNS: usize = 5;

#[derive(Parser)]
struct Args {
    /// Print one JSON object on stdout.
    #[arg(long)]
    json: bool,
}

fn main() {
    let args = Args::parse();
    let mut result = figures::Result::new("plan");
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    for ((step, small), (_, large)) in fastest(SMALL).into_iter().zip(fastest(LARGE)) {
        result.add_beside(step, ms(large), "ms", &format!("{SMALL} nodes"), ms(small));
    }
    result.print(args.json);
}

fn name(text: String) -> Name {
    Name::new(text).expect("a name")
}

/// Builds the state directly, because applying an entry for each VM would take longer than the benchmark.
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
    let vm = seed.vms.values().next().expect("a VM").clone();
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

/// The name and CPU time of each step, in order.
#[derive(Default)]
struct Work(Vec<(&'static str, Duration)>);

impl Work {
    fn timed<T>(&mut self, what: &'static str, work: impl FnOnce() -> T) -> T {
        let begun = process_cpu_ns();
        let result = work();
        self.0
            .push((what, Duration::from_nanos(process_cpu_ns() - begun)));
        result
    }
}

/// The shortest time of each step in a cluster of this size.
fn fastest(nodes: u64) -> Vec<(&'static str, Duration)> {
    let state = cluster(nodes);
    let runs: Vec<Work> = (0..RUNS).map(|_| steps(state.clone())).collect();
    let step = |at: usize| {
        let least = runs.iter().map(|run| run.0[at].1).min();
        (runs[0].0[at].0, least.expect("several runs"))
    };
    (0..runs[0].0.len()).map(step).collect()
}

/// Runs every planner once.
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

    let drained = work.timed("drain_plan", || {
        drain::plan(&state, NodeId(7), &observed, 1 << 30, None).expect("a node")
    });
    assert_eq!(drained.machines.len(), 100);

    work.timed("apply_node_lost", || {
        apply(
            &mut state,
            Command::NodeLost {
                node: NodeId(9),
                incarnation: Incarnation(1),
                why: Why::rule("test"),
            },
        )
    });
    let starts = work.timed("failover_plan", || failover::plan(&state, &observed));
    assert_eq!(starts.len(), 100);
    work.timed("apply_100_starts", || {
        for command in starts {
            apply(&mut state, command);
        }
    });
    assert!(
        work.timed("failover_plan_idle", || failover::plan(&state, &observed))
            .is_empty()
    );

    work.timed("start_drain", || {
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
    // The view has no monitors, so the agent releases every VM of the node.
    assert_eq!(work.timed("agent", || decide(&state, &view)).len(), 100);
    work
}

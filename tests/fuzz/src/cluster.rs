//! Builds a small cluster from log commands, and runs all planners on a state.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::cluster::membership;
use cluster_model::cluster::membership::RaftView;
use cluster_model::migration::queue;
use cluster_model::scheduling::fleet::{Count, Fleet};
use cluster_model::scheduling::placement::best_node_in;
use cluster_model::scheduling::{balance, drain, failback, failover};
use cluster_model::{
    Boot, ClusterState, Command, Desired, DiskSpec, Envelope, FIRST_NODE, FenceClass, Heartbeat,
    HeldLease, Incarnation, LogIndex, LossOutcome, MigrationCause, MigrationOptions, Name, NicSpec,
    NodeFacts, NodeId, NodeLoad, NodeRole, NodeView, Observed, RequestId, Sha256, Term, Token,
    VmId, VmSpec, Why, decide,
};

/// Parses a name that is known to be valid.
pub fn name(text: &str) -> Name {
    Name::new(text).expect("a name of this file")
}

/// Returns a VM specification with one network interface.
pub fn spec(disk: &str) -> VmSpec {
    VmSpec {
        nics: vec![NicSpec {
            bridge: "lan".into(),
            mac: format!("52:54:00:00:00:{:02x}", disk.len()),
            ..NicSpec::default()
        }],
        ..VmSpec::new(
            1,
            64,
            Boot::SelfCheck {
                working_set_mib: 4,
                dirty_mib_s: 0,
            },
        )
    }
}

/// Returns the commands for three nodes, a volume, a running VM with a queued migration, and a pending VM.
pub fn history() -> Vec<Command> {
    let mut commands = vec![Command::InitCluster {
        id: "c".into(),
        name: name("test"),
        broker_uid: 5_000,
        node_name: name("n1"),
        address: "127.0.0.1:1".into(),
        level: 1,
    }];
    commands.extend(join("n2"));
    commands.extend(join("n3"));
    for node in [1, 3, 5] {
        commands.push(Command::RegisterNode {
            node: NodeId(node),
            incarnation: Incarnation(1),
            replaces: Incarnation(0),
            address: format!("127.0.0.{node}:1"),
            facts: NodeFacts {
                cpus: 8,
                memory_mib: 1_024,
                cpu_vendor: "AuthenticAMD".into(),
                cpu_model: "test".into(),
                version: "0.1.0".into(),
                stream_versions: (1, 1),
                levels: cluster_model::LEVELS,
                watchdog: false,
                kvm: true,
                ..NodeFacts::default()
            },
        });
    }
    commands.push(Command::AddVolume {
        name: name("shared"),
        url: "nfs://127.0.0.1/shared".into(),
        uuid: "v".into(),
        fence: FenceClass::GidToken,
        settle_ms: 0,
        size_bytes: 1 << 40,
        nodes: BTreeSet::new(),
        tls_ca: None,
    });
    commands.push(create("a", "a"));
    commands.push(create("web-1", "web"));
    // A VM's ID is the index of its entry.
    let first = VmId(commands.len() as u64 - 1);
    let why = Why::default();
    commands.extend([
        Command::StartVm {
            vm: first,
            node: FIRST_NODE,
            expects: Token::NONE,
            why: why.clone(),
        },
        Command::Activated {
            vm: first,
            node: FIRST_NODE,
            token: Token(1),
        },
        Command::QueueMigration {
            vm: first,
            to: NodeId(3),
            options: MigrationOptions::default(),
            cause: MigrationCause::Asked,
            why,
        },
    ]);
    commands
}

/// Returns the commands that create a join token and join a node with it.
fn join(text: &str) -> [Command; 2] {
    let hash = Sha256([text.as_bytes()[1]; 32]);
    [
        Command::CreateJoinToken {
            id: format!("join-{text}"),
            node: name(text),
            role: NodeRole::Voter,
            secret_hash: hash,
            expires_at_ms: u64::MAX,
        },
        Command::JoinNode {
            token: format!("join-{text}"),
            secret_hash: hash,
            name: name(text),
            address: format!("{text}:1"),
            key: hash,
        },
    ]
}

fn create(text: &str, disk: &str) -> Command {
    Command::CreateVm {
        name: name(text),
        spec: spec(disk),
        disks: vec![DiskSpec::new(
            name("shared"),
            format!("{disk}.raw"),
            1 << 20,
        )],
        desired: Desired::Running,
    }
}

/// The entry that a command becomes.
pub fn envelope(number: u64, command: Command) -> Envelope {
    Envelope {
        request: RequestId(format!("r{number}")),
        actor: "fuzz".into(),
        at_ms: 1_000_000 + number * 10,
        asked: None,
        command,
    }
}

/// The state after [`history`].
pub fn state() -> ClusterState {
    let mut state = ClusterState::default();
    for (number, command) in (1..).zip(history()) {
        state.apply(LogIndex(number), &envelope(number, command));
    }
    state
}

/// Runs every planner and lease decision on a state.
pub fn decide_everything(state: &ClusterState) {
    let load = |node: &NodeId| {
        let load = NodeLoad {
            cpu_permille: 900,
            ..NodeLoad::default()
        };
        (*node, load)
    };
    let observed = Observed {
        nodes: state.nodes.keys().map(load).collect(),
        vm_cpu_milli: state.vms.records().map(|vm| (vm.id, 500)).collect(),
        ..Observed::default()
    };
    failover::plan(state, &observed);
    cluster_model::scheduling::controller::Optimizer::default().look(state, &observed, 0);
    queue::next(state, &observed);
    drain::next(state, &observed);
    failback::next(state, &observed);
    balance::plan(state, &observed, 1 << 40);
    let nodes: BTreeSet<NodeId> = state.nodes.keys().copied().collect();
    let raft = RaftView {
        leader: FIRST_NODE,
        voters: nodes.clone(),
        following: nodes,
    };
    membership::plan(state, &raft);
    membership::members(state, &raft, &BTreeMap::new());
    let mut term = Term::new(1, 1);
    let mut lease = HeldLease::default();
    for node in state.nodes.values() {
        let _ = drain::plan(state, node.id, &observed, 1 << 30, None);
        failback::plan(state, node.id, &observed, 1 << 30);
        let heartbeat = Heartbeat {
            node: node.id,
            incarnation: node.incarnation,
            sequence: 1,
            heard: 0,
            applied: state.applied,
            received_ns: 2,
            confirmed_ns: 3,
            needs: state.applied,
        };
        if let Ok(grant) = term.grant(state, &heartbeat, 4) {
            let sequence = lease.sending(1);
            lease.answered(sequence);
            lease.granted(sequence, grant);
        }
        lease.shorten_to(node, 5);
        lease.returned(node, [1].into_iter(), 5);
        decide(state, &view(node.id));
    }
    for second in 0..20 {
        let now_ns = second * 1_000_000_000;
        let stranger = Heartbeat {
            node: NodeId(u64::MAX),
            incarnation: Incarnation(0),
            sequence: 1,
            heard: 0,
            applied: LogIndex(0),
            received_ns: now_ns,
            confirmed_ns: now_ns,
            needs: LogIndex(0),
        };
        let _ = term.grant(state, &stranger, now_ns);
        for loss in term.look(state, now_ns).losses {
            term.loss_answered(&loss, LossOutcome::Unknown, now_ns);
        }
    }
    let fleet = Fleet::new(state, &observed, Count::Open);
    for vm in state.vms.records() {
        let _ = best_node_in(&fleet, vm, &BTreeSet::new());
        failover::why_not_running(state, vm);
        state.settle(vm, 0);
    }
    state.leases().count();
}

fn view(me: NodeId) -> NodeView {
    NodeView {
        me,
        ..NodeView::default()
    }
}

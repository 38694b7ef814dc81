//! Builds the initial log of a simulated cluster: its nodes, one or two volumes, and some VMs.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster_model::{
    Boot, Command, Desired, DiskSpec, Envelope, FenceClass, NodeFacts, NodeRole, OnIsolation,
    RequestId, Settings, Sha256, VmSpec,
};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::raft::Entry;
use crate::storage;
use crate::storage_leases::LeaseMode;
use crate::world::name;

pub const NODE_MEMORY_MIB: u64 = 4_096;

pub fn facts() -> NodeFacts {
    NodeFacts {
        cpus: 8,
        memory_mib: NODE_MEMORY_MIB,
        cpu_vendor: "AuthenticAMD".into(),
        cpu_model: "simulated".into(),
        version: "0.1.0".into(),
        stream_versions: (1, 1),
        levels: cluster_model::LEVELS,
        watchdog: false,
        kvm: true,
        ..NodeFacts::default()
    }
}

/// The first entries, all of term 1.
pub fn log(
    nodes: usize,
    disks: &[Vec<DiskSpec>],
    until_fenced: Option<usize>,
    mode: LeaseMode,
    level: u32,
) -> Vec<Entry> {
    let mut commands = vec![Command::InitCluster {
        id: "simulated".into(),
        name: name("sim"),
        broker_uid: 5_000,
        node_name: name("n1"),
        address: "127.0.0.1:1".into(),
        level,
    }];
    for number in 2..=nodes {
        commands.extend(join(number));
    }
    for server in 0..servers(disks) {
        let name = storage::volume(server);
        commands.push(Command::AddVolume {
            url: format!("nfs://127.0.0.9/{name}"),
            uuid: format!("v{server}"),
            name,
            fence: FenceClass::GidToken,
            settle_ms: 0,
            size_bytes: 1 << 40,
            nodes: BTreeSet::new(),
            tls_ca: None,
        });
    }
    commands.push(Command::SetSettings {
        settings: mode.apply(Settings {
            migration_timeout_s: 20,
            // A run packs an hour of faults into a minute, so these limits must never hold a VM or node.
            crashes_max: 255,
            losses_max: 255,
            ..Settings::default()
        }),
    });
    let machines = disks.iter().enumerate();
    commands.extend(machines.map(|(at, disks)| {
        let on_isolation = if until_fenced == Some(at) {
            OnIsolation::RunUntilFenced
        } else {
            OnIsolation::Freeze
        };
        create(&format!("vm{}", at + 1), disks.clone(), on_isolation)
    }));
    commands
        .into_iter()
        .enumerate()
        .map(|(at, command)| Entry {
            leader: (1, 0),
            config: None,
            command: Some(Arc::new(Envelope {
                request: RequestId(format!("setup/{at}")),
                actor: "admin".into(),
                at_ms: 1_700_000_000_000,
                asked: None,
                command,
            })),
        })
        .collect()
}

/// Returns the commands that create a join token and join a node with it.
pub(crate) fn join(number: usize) -> [Command; 2] {
    let node = name(&format!("n{number}"));
    let hash = Sha256([number as u8; 32]);
    [
        Command::CreateJoinToken {
            id: format!("join-{node}"),
            node: node.clone(),
            role: NodeRole::Voter,
            secret_hash: hash,
            expires_at_ms: u64::MAX,
        },
        Command::JoinNode {
            token: format!("join-{node}"),
            secret_hash: hash,
            name: node,
            address: format!("127.0.0.{number}:1"),
            key: hash,
        },
    ]
}

/// Chooses each VM's disks: one on a single volume in half of the runs, and otherwise up to three on two volumes.
pub fn disks(rng: &mut StdRng, machines: usize) -> Vec<Vec<DiskSpec>> {
    let several = rng.random_bool(0.5);
    let mut files = 0;
    let mut disk = |server| {
        files += 1;
        DiskSpec::new(storage::volume(server), storage::path(files), 1 << 20)
    };
    (0..machines)
        .map(|_| {
            if several {
                (0..rng.random_range(1..=3))
                    .map(|_| disk(rng.random_range(0..2)))
                    .collect()
            } else {
                vec![disk(0)]
            }
        })
        .collect()
}

/// Returns the number of servers that the disks need.
pub fn servers(disks: &[Vec<DiskSpec>]) -> usize {
    let of = |disk: &DiskSpec| storage::server(&disk.volume) + 1;
    disks.iter().flatten().map(of).max().unwrap_or(1)
}

pub fn create(called: &str, disks: Vec<DiskSpec>, on_isolation: OnIsolation) -> Command {
    Command::CreateVm {
        name: name(called),
        spec: VmSpec {
            on_isolation,
            // Like most guests, it then starts its monitor in parallel with the claim.
            overwrite_disks: true,
            ..VmSpec::new(
                1,
                1_024,
                Boot::SelfCheck {
                    working_set_mib: 4,
                    dirty_mib_s: 0,
                },
            )
        },
        disks,
        desired: Desired::Running,
    }
}

//! Provides a small test cluster that is built only from commands, like a real one.

pub(crate) mod ceph_site;

use std::collections::BTreeSet;

use crate::ids::{
    Incarnation, LogIndex, MigrationId, Name, NodeId, RequestId, Token, VmId, VolumeId,
};
use crate::replicated::command::{Command, Envelope};
use crate::replicated::event::Why;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::{Outcome, Reply};
use crate::replicated::settings::Settings;
use crate::replicated::state::{
    Boot, ClusterState, Desired, DiskSpec, FenceClass, Firmware, MigrationCause, MigrationOptions,
    Network, NodeFacts, NodeRole, Qemu, QemuConfig, QemuFacts, QemuVersion, Vm, VmSpec,
};
use crate::replicated::trust::Sha256;

/// The minimum time between two entries of a test's log, ms.
const STEP_MS: u64 = 10;

/// A state and its log.
#[derive(Clone, Debug, Default)]
pub(crate) struct World {
    pub(crate) state: ClusterState,
    pub(crate) log: Vec<(LogIndex, Envelope)>,
    pub(crate) now_ms: u64,
}

pub(crate) fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

/// Returns a disk in the file `<label>.raw` on the volume `shared`.
pub(crate) fn disk(label: &str) -> DiskSpec {
    DiskSpec::new(name("shared"), format!("{label}.raw"), 1 << 20)
}

/// Returns the specification of a self-check guest with one vCPU.
pub(crate) fn spec(memory_mib: u64) -> VmSpec {
    VmSpec::new(
        1,
        memory_mib,
        Boot::SelfCheck {
            working_set_mib: 4,
            dirty_mib_s: 0,
        },
    )
}

/// Returns the specification of a QEMU guest.
pub(crate) fn pc(change: impl FnOnce(&mut QemuConfig)) -> VmSpec {
    let mut pc = Box::<QemuConfig>::default();
    change(&mut pc);
    VmSpec {
        boot: Boot::Disk(pc),
        ..spec(256)
    }
}

/// Returns the facts of a node with KVM and this major QEMU version.
pub(crate) fn qemu(major: u32) -> QemuFacts {
    QemuFacts {
        qemu: Qemu {
            version: QemuVersion(major, 0),
            kvm: true,
        },
        machine_types: (6..=major)
            .rev()
            .map(|major| format!("pc-q35-{major}.0"))
            .collect(),
        cpus: vec!["EPYC-v3".into(), "Nehalem-v1".into()],
        firmwares: vec![Firmware::Bios, Firmware::Uefi],
        tpm: true,
        vsock: false,
        hardware: Default::default(),
    }
}

/// Returns a network on the bridge `br0`.
pub(crate) fn network(vlan: Option<u16>) -> Network {
    Network {
        bridge: "br0".into(),
        elsewhere: Default::default(),
        vlan,
        security: Default::default(),
    }
}

/// Returns a non-cryptographic stand-in for a SHA-256 hash.
pub(crate) fn hash(text: &str) -> Sha256 {
    let mut hash = [0x5a_u8; 32];
    for (at, byte) in text.bytes().enumerate() {
        hash[at % 32] = hash[at % 32].wrapping_mul(31).wrapping_add(byte);
    }
    Sha256(hash)
}

/// Creates the join token `join-<label>` with the secret `secret-<label>`, which never expires.
pub(crate) fn join_token(label: &str, role: NodeRole) -> Command {
    Command::CreateJoinToken {
        id: format!("join-{label}"),
        node: name(label),
        role,
        secret_hash: hash(&format!("secret-{label}")),
        expires_at_ms: u64::MAX,
    }
}

/// Joins with the token from [`join_token`] and the key `key-<label>`.
pub(crate) fn join(label: &str) -> Command {
    Command::JoinNode {
        token: format!("join-{label}"),
        secret_hash: hash(&format!("secret-{label}")),
        name: name(label),
        address: format!("{label}:1"),
        key: hash(&format!("key-{label}")),
    }
}

/// Returns the facts of a node with eight CPUs and KVM.
pub(crate) fn facts(memory_mib: u64) -> NodeFacts {
    NodeFacts {
        cpus: 8,
        memory_mib,
        cpu_vendor: "AuthenticAMD".into(),
        cpu_model: "test".into(),
        version: "0.1.0".into(),
        stream_versions: (1, 1),
        levels: crate::LEVELS,
        watchdog: false,
        kvm: true,
        ..NodeFacts::default()
    }
}

impl World {
    /// Creates a cluster of `nodes` nodes (1, 2, 3, …) with `memory_mib` each, and the volume `shared`.
    pub(crate) fn new(nodes: u64, memory_mib: u64) -> World {
        World::with_fence(nodes, memory_mib, FenceClass::GidToken)
    }

    /// Creates a cluster with one node per element.
    pub(crate) fn with_qemus(qemus: &[Option<QemuFacts>]) -> World {
        let mut world = World::new(qemus.len() as u64, 4_096);
        for (qemu, number) in qemus.iter().zip(1..) {
            world.done(Command::RegisterNode {
                node: NodeId(number),
                incarnation: Incarnation(2),
                replaces: Incarnation(1),
                address: "127.0.0.1:1".into(),
                facts: NodeFacts {
                    qemu: qemu.clone().map(Box::new),
                    ..facts(4_096)
                },
            });
        }
        world
    }

    /// Like [`World::new`], with a volume of the given fence class.
    pub(crate) fn with_fence(nodes: u64, memory_mib: u64, fence: FenceClass) -> World {
        let mut world = World {
            now_ms: 1_000_000,
            ..World::default()
        };
        world.done(Command::InitCluster {
            id: "c".into(),
            name: name("test"),
            broker_uid: 5_000,
            node_name: name("n1"),
            address: "127.0.0.1:1".into(),
            level: crate::LEVELS.newest,
        });
        for number in 2..=nodes {
            world.let_in(&format!("n{number}"), NodeRole::Voter);
        }
        for number in 1..=nodes {
            world.register(NodeId(number), Incarnation(1), memory_mib);
        }
        world.done(Command::AddVolume {
            name: name("shared"),
            url: "nfs://127.0.0.1/shared".into(),
            uuid: "v".into(),
            fence,
            settle_ms: 0,
            size_bytes: 1 << 40,
            nodes: BTreeSet::new(),
            tls_ca: None,
        });
        world
    }

    /// Applies a command as the next entry.
    pub(crate) fn ask(&mut self, command: Command) -> Reply {
        let index = LogIndex(self.state.applied.0 + 1);
        self.ask_at(index, format!("r{}", index.0), command)
    }

    fn ask_at(&mut self, index: LogIndex, request: String, command: Command) -> Reply {
        self.now_ms += STEP_MS;
        let envelope = Envelope {
            request: RequestId(request),
            ..self.envelope(command)
        };
        self.apply_at(index, envelope)
    }

    /// Wraps a command as the next log entry.
    pub(crate) fn envelope(&self, command: Command) -> Envelope {
        Envelope {
            request: RequestId(format!("r{}", self.state.applied.0 + 1)),
            actor: "test".into(),
            at_ms: self.now_ms,
            asked: None,
            command,
        }
    }

    /// Applies an entry at the given index.
    pub(crate) fn apply_at(&mut self, index: LogIndex, envelope: Envelope) -> Reply {
        assert_eq!(
            envelope.clone().sanitized(),
            envelope,
            "a planner copied stored text without `worded`"
        );
        let reply = self.state.apply(index, &envelope);
        self.log.push((index, envelope));
        reply
    }

    /// Creates a join token and joins a node with it.
    ///
    /// The token's entry reuses the previous index, so that a new cluster's nodes are numbered 1, 2, 3, … This is safe
    /// because only the order of the entries matters.
    pub(crate) fn let_in(&mut self, label: &str, role: NodeRole) -> NodeId {
        let (index, number) = (self.state.applied, self.state.applied.0 + 1);
        let made = self.ask_at(index, format!("r{number}/token"), join_token(label, role));
        assert!(matches!(made, Reply::Done { .. }), "{label}: {made:?}");
        match self.done(join(label)) {
            Outcome::Node(node) => node,
            other => panic!("{other:?}"),
        }
    }

    /// Applies a command that must succeed.
    pub(crate) fn done(&mut self, command: Command) -> Outcome {
        let text = format!("{command:?}");
        match self.ask(command) {
            Reply::Done { outcome, .. } => outcome,
            Reply::Rejected(rejection) => panic!("{text}: {rejection}"),
        }
    }

    /// Applies a command that must be rejected.
    pub(crate) fn refused(&mut self, command: Command) -> Rejection {
        let text = format!("{command:?}");
        match self.ask(command) {
            Reply::Done { outcome, .. } => panic!("{text} was done: {outcome:?}"),
            Reply::Rejected(rejection) => rejection,
        }
    }

    pub(crate) fn register(&mut self, node: NodeId, incarnation: Incarnation, memory_mib: u64) {
        let replaces = self.state.nodes[&node].incarnation;
        self.done(Command::RegisterNode {
            node,
            incarnation,
            replaces,
            address: "127.0.0.1:1".into(),
            facts: facts(memory_mib),
        });
    }

    /// Creates a VM that should run.
    pub(crate) fn create(&mut self, label: &str, memory_mib: u64) -> VmId {
        self.create_with(label, spec(memory_mib))
    }

    /// Recovers the cluster with all its nodes.
    pub(crate) fn recover(&mut self) {
        self.done(Command::Recover {
            gone: BTreeSet::new(),
            heir: None,
            leaves_out: 0,
            says: String::new(),
        });
    }

    /// Returns the command that gives a volume another address.
    pub(crate) fn relocation(&self, volume: VolumeId) -> Command {
        let known = &self.state.volumes[&volume];
        Command::RelocateVolume {
            volume,
            url: format!("{}-mirror", known.url),
            tls_ca: None,
            fence: known.fence,
            settle_ms: 0,
        }
    }

    pub(crate) fn accept_disks(&mut self, vm: VmId) {
        let change = crate::VmChange {
            accept_disks: true,
            ..Default::default()
        };
        self.done(Command::ChangeVm { vm, change });
    }

    /// Returns the cluster's first volume.
    pub(crate) fn volume(&self) -> VolumeId {
        let volumes = self.state.volumes.keys();
        volumes.copied().next().expect("a volume")
    }

    /// Adds a directory that only this node reaches.
    pub(crate) fn add_local_volume(&mut self, label: &str, node: NodeId) -> VolumeId {
        self.done(Command::AddVolume {
            name: name(label),
            url: format!("dir:/{label}"),
            uuid: label.into(),
            fence: FenceClass::None,
            settle_ms: 0,
            size_bytes: 1 << 40,
            nodes: BTreeSet::from([node]),
            tls_ca: None,
        });
        VolumeId(self.state.applied.0)
    }

    /// Begins to move a running VM to a node, and all its disks to a volume.
    pub(crate) fn move_storage(&mut self, vm: VmId, to: NodeId, volume: VolumeId) -> MigrationId {
        let token = self.token(vm);
        self.done(Command::DisksMade { vm, token });
        let mut command = World::queue_command(vm, to, MigrationCause::Asked);
        if let Command::QueueMigration { options, .. } = &mut command {
            let volume = Some(volume);
            options.storage = Some(crate::replicated::state::StorageMove {
                volume,
                in_place: false,
            });
        }
        self.done(command);
        let migration = MigrationId(self.state.applied.0);
        self.done(self.start_command(migration));
        migration
    }

    /// Creates a VM with one disk.
    pub(crate) fn create_with(&mut self, label: &str, spec: VmSpec) -> VmId {
        match self.done(Command::CreateVm {
            name: name(label),
            spec,
            disks: vec![disk(label)],
            desired: Desired::Running,
        }) {
            Outcome::Vm(vm) => vm,
            other => panic!("{other:?}"),
        }
    }

    /// Creates a stopped VM with one disk.
    pub(crate) fn create_stopped(&mut self, label: &str, disk: DiskSpec) -> VmId {
        self.done(Command::CreateVm {
            name: name(label),
            spec: spec(64),
            disks: vec![disk],
            desired: Desired::Stopped,
        });
        VmId(self.state.applied.0)
    }

    pub(crate) fn vm(&self, vm: VmId) -> &Vm {
        &self.state.vms[&vm]
    }

    pub(crate) fn add_rbd_volume(&mut self, label: &str) -> VolumeId {
        self.done(Command::AddVolume {
            name: name(label),
            url: format!("rbd:{label}"),
            uuid: label.into(),
            fence: FenceClass::RbdBlocklist,
            settle_ms: 0,
            size_bytes: 1 << 40,
            nodes: BTreeSet::new(),
            tls_ca: None,
        });
        self.state.volume_named(&name(label)).unwrap().id
    }

    pub(crate) fn token(&self, vm: VmId) -> Token {
        self.vm(vm).ownership.token
    }

    /// Assigns a VM to a node.
    pub(crate) fn start(&mut self, vm: VmId, node: NodeId) -> Token {
        let expects = self.token(vm);
        match self.done(Command::StartVm {
            vm,
            node,
            expects,
            why: Why::default(),
        }) {
            Outcome::Token(token) => token,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn activate(&mut self, vm: VmId) {
        let record = &self.vm(vm).ownership;
        let (token, node) = (record.token, record.owner.expect("an owner"));
        self.done(Command::Activated { vm, node, token });
    }

    /// Creates, assigns and activates a VM.
    pub(crate) fn running(&mut self, label: &str, memory_mib: u64, node: NodeId) -> VmId {
        self.running_with(label, spec(memory_mib), node)
    }

    pub(crate) fn running_with(&mut self, label: &str, spec: VmSpec, node: NodeId) -> VmId {
        let vm = self.create_with(label, spec);
        self.start(vm, node);
        self.activate(vm);
        vm
    }

    pub(crate) fn rekey(&mut self, vm: VmId, settle: bool) -> Token {
        let record = &self.vm(vm).ownership;
        let (expects, node) = (record.token, record.owner.expect("an owner"));
        match self.done(Command::Rekey {
            vm,
            node,
            expects,
            above: None,
            settle,
            reason: "test".into(),
        }) {
            Outcome::Token(token) => token,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn queue_command(vm: VmId, to: NodeId, cause: MigrationCause) -> Command {
        Command::QueueMigration {
            vm,
            to,
            options: MigrationOptions::default(),
            cause,
            why: Why::default(),
        }
    }

    pub(crate) fn queue(&mut self, vm: VmId, to: NodeId, cause: MigrationCause) -> MigrationId {
        match self.done(World::queue_command(vm, to, cause)) {
            Outcome::Migration(migration) => migration,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn start_command(&self, migration: MigrationId) -> Command {
        Command::StartMigration {
            migration,
            expects: self.token(self.state.migrations[&migration].vm),
            ticket: "ab".repeat(32),
        }
    }

    /// Starts a migration, and returns its ID and reserved token.
    pub(crate) fn migrate(&mut self, vm: VmId, to: NodeId) -> (MigrationId, Token) {
        let migration = self.queue(vm, to, MigrationCause::Asked);
        match self.done(self.start_command(migration)) {
            Outcome::Token(token) => (migration, token),
            other => panic!("{other:?}"),
        }
    }

    /// Applies the cutover of an active migration.
    pub(crate) fn cutover(&mut self, migration: MigrationId) {
        let command = self.cutover_command(migration).expect("under way");
        self.done(command);
    }

    pub(crate) fn cutover_command(&self, migration: MigrationId) -> Option<Command> {
        match self.state.migrations.get(&migration)?.state {
            crate::replicated::state::MigrationState::Active {
                expects, reserved, ..
            } => Some(Command::Cutover {
                migration,
                expects,
                claimed: reserved,
                post_copy: false,
            }),
            _ => None,
        }
    }

    pub(crate) fn abort(&mut self, migration: MigrationId) {
        self.done(Command::AbortMigration {
            migration,
            reason: "test".into(),
        });
    }

    pub(crate) fn lose(&mut self, node: NodeId) {
        let incarnation = self.state.nodes[&node].incarnation;
        self.done(Command::NodeLost {
            node,
            incarnation,
            why: Why::rule("test"),
        });
    }

    pub(crate) fn desire(&mut self, vm: VmId, desired: Desired) {
        self.done(Command::SetDesired {
            vm,
            desired,
            forced: false,
            on: None,
        });
    }

    pub(crate) fn settings(&mut self, change: impl FnOnce(&mut Settings)) {
        let mut settings = self.state.settings.clone();
        change(&mut settings);
        self.done(Command::SetSettings { settings });
    }
}

/// An account whose secret is under `key`.
pub(crate) fn account(key: &str) -> crate::replicated::state::Account {
    crate::replicated::state::Account {
        user: "baton".into(),
        method: crate::replicated::state::SignInMethod::Password,
        key: key.into(),
        sealed: "c2VhbGVk".into(),
    }
}

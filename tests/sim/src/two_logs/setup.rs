//! Creates, pairs and recovers the two clusters.

use std::sync::Arc;

use cluster_model::remote::{Allowance, RemoteCommand, protocol};
use cluster_model::{
    Command, Desired, DiskSpec, FIRST_NODE, FenceClass, Incarnation, LEVELS, Name, NodeFacts,
    VmSpec,
};

use super::agent::Daemon;
use super::{History, IDS};

fn name(text: &str) -> Name {
    Name::new(text).expect("a valid name")
}

impl History {
    fn must(&mut self, side: usize, command: impl Into<Command>) {
        let reply = self.propose(side, command);
        reply.into_result().expect("a valid setup");
    }

    /// Starts a node's daemon, in place of any that runs.
    pub(super) fn start_daemon(&mut self, side: usize, has_booted: bool) {
        let replaces = self.logs[side].nodes[&FIRST_NODE].incarnation;
        let register = Command::RegisterNode {
            node: FIRST_NODE,
            incarnation: Incarnation(if has_booted {
                replaces.0 + 1
            } else {
                replaces.0
            }),
            replaces,
            address: format!("host-{side}:7440"),
            facts: NodeFacts {
                cpus: 4,
                memory_mib: 8_192,
                kvm: true,
                stream_versions: (1, 1),
                levels: LEVELS,
                ..NodeFacts::default()
            },
        };
        self.must(side, register);
        self.daemons[side] = Daemon::new(self.logs[side].applied, self.mutant);
    }

    pub(super) fn set_up(&mut self, is_shared: bool) {
        for (side, id) in IDS.into_iter().enumerate() {
            let init = Command::InitCluster {
                id: id.into(),
                name: name(id),
                broker_uid: 5_000,
                node_name: name("n1"),
                address: format!("host-{side}:7440"),
                level: LEVELS.newest,
            };
            self.must(side, init);
            self.start_daemon(side, true);
            Arc::make_mut(&mut self.logs[side]).settings.crashes_max = u8::MAX;
        }
        for side in 0..2 {
            let pair = RemoteCommand::Pair {
                name: name("other"),
                identity: protocol::own_identity(&self.logs[1 - side]).expect("a cluster"),
                allowance: Allowance {
                    volumes: [name("disks")].into(),
                    ..Allowance::default()
                },
            };
            self.must(side, pair);
        }
        for side in 0..if is_shared { 1 } else { 2 } {
            let add = Command::AddVolume {
                name: name("disks"),
                url: format!("nfs://server/{side}"),
                uuid: side.to_string(),
                fence: FenceClass::GidToken,
                settle_ms: 0,
                size_bytes: 1 << 40,
                nodes: Default::default(),
                tls_ca: None,
            };
            self.must(side, add);
        }
        if is_shared {
            let volume = self.logs[0]
                .volume_named(&name("disks"))
                .expect("a volume")
                .clone();
            let owner = self.logs[0].volume_owner(volume.id);
            let lend = RemoteCommand::Lend {
                volume: volume.id,
                cluster: IDS[1].into(),
                is_lent: true,
            };
            self.must(0, lend);
            self.must(1, RemoteCommand::Borrow { volume, owner });
        }
        let spec = r#"{"vcpus": 1, "memory_mib": 64, "boot": {"self-check": {"working_set_mib": 4, "dirty_mib_s": 0}}}"#;
        let create = Command::CreateVm {
            name: name("web"),
            spec: serde_json::from_str::<VmSpec>(spec).expect("a specification"),
            disks: vec![DiskSpec::new(name("disks"), String::new(), 1 << 20)],
            desired: Desired::Running,
        };
        self.must(0, create);
        // A backup from before its disk exists would create the disk again.
        while self.vm(0).is_some_and(|vm| !vm.ownership.activated) {
            self.schedule(0);
            self.decide(0);
            self.advance_flows(0);
        }
        self.maintain_volumes(0);
    }

    pub(super) fn recover(&mut self, side: usize) {
        let recover = Command::Recover {
            gone: Default::default(),
            heir: None,
            leaves_out: 0,
            says: "restored".into(),
        };
        self.must(side, recover);
        self.start_daemon(side, true);
    }
}

//! Reverts and merges: the broker writes a VM's files by itself, and may stall between a request and its writes.

use cluster_model::{Command, Desired, OnIsolation, SnapshotChange, SnapshotKind, Token, VmId};
use rand::RngExt;

use crate::storage::Call;
use crate::world::{Endpoint, Event, MS, Message, S, World, name};

/// The number of times that a user checks whether the VM has stopped for its revert.
const TRIES: u32 = 8;

/// A write that a daemon has requested from its broker.
#[derive(Clone, Debug)]
pub struct BrokerWrite {
    pub node: usize,
    /// The host's incarnation. The broker outlives the daemon, but not a reboot.
    pub incarnation: u64,
    pub vm: VmId,
    pub deadline_ns: u64,
    pub rpc: u64,
    pub call: Call,
}

impl World {
    /// A user takes two snapshots of the first VM, deletes the newer one, reverts to the older one, and starts over.
    pub fn use_snapshots(&mut self, step: u32) {
        let vm = self.truth.state.vms.records().next();
        let Some(vm) = vm.filter(|_| self.now < self.calm_at || self.drill.is_some() && step < 4)
        else {
            return;
        };
        let newest = vm.snapshots.iter().rfind(|snapshot| !snapshot.deleted);
        let (vm, newest) = (vm.id, newest.map(|snapshot| snapshot.id));
        let next = Event::UseSnapshots { step: step + 1 };
        let change = match (step % 4, newest) {
            (3, _) => {
                self.at(self.now + 10 * S, next);
                return self.revert_vm(vm, 0);
            }
            (2, Some(snapshot)) => SnapshotChange::Delete { snapshot },
            _ => SnapshotChange::Take {
                name: name(&format!("step{step}")),
                keeps: SnapshotKind::Contents,
            },
        };
        self.at(self.now + 2 * S, next);
        self.ask_for(Command::Snapshot { vm, change });
    }

    /// A user stops a VM, reverts it to one of its snapshots and starts it again.
    pub fn revert_vm(&mut self, vm: VmId, tries: u32) {
        let Some(known) = self
            .truth
            .state
            .vms
            .get(&vm)
            .filter(|_| self.now < self.calm_at || self.drill.is_some())
        else {
            return;
        };
        let mut wanted = known.snapshots.iter();
        let snapshot =
            wanted.find(|it| !it.deleted && it.taken && it.keeps == SnapshotKind::Contents);
        let Some(snapshot) = snapshot.map(|snapshot| snapshot.id) else {
            return;
        };
        let desire = |desired| Command::SetDesired {
            vm,
            desired,
            forced: false,
            on: None,
        };
        // Such a guest may keep writing after the log records the VM as stopped.
        let may_outlive_lease = known.spec.on_isolation == OnIsolation::RunUntilFenced;
        if may_outlive_lease && tries == 0 {
            return;
        }
        if known.reverts_to.is_some() || tries >= TRIES {
            return self.ask_for(desire(Desired::Running));
        }
        self.ask_for(match known.ownership.owner {
            Some(_) => desire(Desired::Stopped),
            None => Command::Snapshot {
                vm,
                change: SnapshotChange::Revert { snapshot },
            },
        });
        let tries = tries + 1;
        self.at(self.now + 400 * MS, Event::Revert { vm, tries });
    }

    /// Remembers what the disks hold at each snapshot that the last entry has recorded as taken.
    pub fn remember_snapshots(&mut self) {
        let mut taken = Vec::new();
        for vm in self.truth.state.vms.records() {
            for snapshot in vm.snapshots.iter().filter(|snapshot| snapshot.taken) {
                if !self.truth.snapshots.contains_key(&snapshot.id) {
                    let disks = self.files(vm).into_iter().map(|file| {
                        let disk = self.servers[file.server].disks.get(&file.name);
                        disk.map(|disk| disk.blocks).unwrap_or_default()
                    });
                    taken.push((snapshot.id, disks.collect()));
                }
            }
        }
        self.truth.snapshots.extend(taken);
    }

    /// The broker receives a request. Sometimes it stalls for longer than a lease, alone or with its daemon.
    pub fn ask_broker(&mut self, write: BrokerWrite) {
        let mut at = self.now + self.rng.random_range(MS..20 * MS);
        if let Some(until) = self.broker_stalled_by_drill(write.node, &write.call) {
            at = until;
        } else if self.now < self.calm_at && self.rng.random_ratio(1, 8) {
            at += self.rng.random_range(S..12 * S);
            if self.rng.random_ratio(1, 2) {
                let host = &mut self.hosts[write.node];
                host.paused_until = host.paused_until.max(at);
            }
        }
        self.at(at, Event::BrokerWrite(Box::new(write)));
    }

    /// The broker writes, unless its deadline has passed.
    pub fn broker_writes(&mut self, write: BrokerWrite) {
        let BrokerWrite { node, vm, rpc, .. } = write;
        let host = &self.hosts[node];
        let lives = host.up && host.incarnation == write.incarnation;
        if !lives || self.clock(node) * 1_000 >= write.deadline_ns {
            return;
        }
        crate::invariants::broker_writes(self, node, vm);
        match write.call {
            Call::Revert { token, .. } => self.forget_flushes(vm, token),
            _ => self.counts.merges += 1,
        }
        let (call, to) = (
            write.call.clone(),
            Endpoint::Server(write.call.file().server),
        );
        self.send(Endpoint::Daemon(node), to, Message::Call { rpc, call });
    }

    /// A revert discards on purpose what was flushed under earlier tokens.
    fn forget_flushes(&mut self, vm: VmId, token: Token) {
        let reverted = self.truth.reverted.entry(vm).or_default();
        if token > *reverted {
            *reverted = token;
            self.truth.witness.remove(&vm);
            self.counts.reverts += 1;
        }
    }
}

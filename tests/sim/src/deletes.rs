//! A machine is deleted by somebody who has it stopped first, and another is made in its place.
//!
//! The record goes first; the log then has what is left of the machine, and a node that reaches the volume removes it, again
//! and again until the log says that it is gone. Several may try.

use std::sync::Arc;

use cluster_model::{
    Command, Desired, Disk, DiskSource, DiskSpec, Envelope, Leftover, OnIsolation, RequestId, Vm,
    VmId,
};
use rand::Rng;

use crate::mutants::Mutant;
use crate::setup;
use crate::storage::{Answer, Call, File, named, server};
use crate::world::{Event, MS, Message, Place, S, World, node_id};

/// How often somebody tries to delete a machine.
const TRIES: u32 = 30;

/// A removal that waits for an answer.
#[derive(Clone, Debug)]
pub struct Removal {
    left: Leftover,
    /// It looks which file has the name; else the file is on its way out.
    looks: bool,
}

/// A machine's disks, and the files of its snapshots.
fn all_files(vm: &Vm) -> impl Iterator<Item = &Disk> {
    let snapshots = vm.snapshots.iter().flat_map(|known| &known.files);
    vm.disks.iter().chain(snapshots)
}

impl World {
    /// Somebody wants a machine gone, and has tried so often: it is stopped, and deleted when it has stopped.
    pub fn delete_machine(&mut self, vm: VmId, tries: u32) {
        let Some(known) = self.truth.state.vms.get(&vm).cloned() else {
            return;
        };
        if tries >= TRIES || self.now >= self.calm_at {
            return;
        }
        if tries.is_multiple_of(5) {
            let forced = self.rng.random_ratio(1, 3);
            self.ask_for(Command::SetDesired {
                vm,
                desired: Desired::Stopped,
                forced,
                on: None,
            });
        }
        let stopped = known.desired == Desired::Stopped && known.ownership.owner.is_none();
        // Whoever looks at an older state asks for what the log refuses.
        if stopped || self.rng.random_ratio(1, 8) {
            self.ask_to_delete(vm);
        }
        let next = self.now + self.rng.random_range(200 * MS..1_500 * MS);
        let tries = tries + 1;
        self.at(next, Event::Delete { vm, tries });
    }

    /// Asks some node, seldom two of them, to delete a machine.
    pub fn ask_to_delete(&mut self, vm: VmId) {
        let request = RequestId(format!("admin/delete/{}", self.number()));
        let asked = 1 + usize::from(self.rng.random_ratio(1, 4));
        for _ in 0..asked {
            let node = self.rng.random_range(0..self.hosts.len());
            let (rpc, at_ms) = (self.number(), self.wall_ms(node));
            let leader = self.hosts[node].raft.leader;
            let (Some(daemon), Some(leader)) = (self.daemon(node), leader) else {
                continue;
            };
            if !daemon.state.vms.contains_key(&vm) {
                continue;
            }
            let envelope = Arc::new(Envelope {
                request: request.clone(),
                actor: "admin".into(),
                at_ms,
                asked: None,
                command: Command::DeleteVm {
                    vm,
                    keep_disks: false,
                },
            });
            let (from, to) = (Place::Daemon(node), Place::Daemon(leader));
            self.send(from, to, Message::Propose { rpc, envelope });
        }
    }

    /// Removes what deleted machines left, as this node sees it: the leader first, others now and then.
    pub fn remove_leftovers(&mut self, node: usize) {
        let leader = self.hosts[node].raft.leader.map(node_id);
        let Some(daemon) = self.hosts[node].daemon.as_ref() else {
            return;
        };
        let state = daemon.state.clone();
        for left in state.leftovers.values().filter(|left| !left.keep) {
            let turn = state.turn_to_delete(node_id(node), leader, left);
            let Some(turn) = turn else { continue };
            if !self.rng.random_ratio(1, 4 + 60 * turn) {
                continue;
            }
            let (server, name) = (self.server(left.volume), named(&left.path));
            let made = 0;
            let file = File { server, name, made };
            let (from, to) = (Place::Daemon(node), Place::Server(server));
            let (rpc, call) = (self.number(), Call::Look { file });
            if let Some(daemon) = self.daemon(node) {
                let looks = true;
                let left = left.clone();
                daemon.removing.insert(rpc, Removal { left, looks });
            }
            self.send(from, to, Message::Call { rpc, call });
        }
    }

    /// A step of a removal was answered; says whether it was one.
    pub fn removal_answered(&mut self, node: usize, rpc: u64, answer: &Answer) -> bool {
        let removal = self
            .daemon(node)
            .and_then(|daemon| daemon.removing.remove(&rpc));
        match (removal, answer) {
            (None, _) => return false,
            (Some(Removal { left, looks: true }), Answer::Found { made, .. }) => {
                self.remove_file(node, left, *made);
            }
            (Some(Removal { left, .. }), _) => self.file_gone(node, left),
        }
        true
    }

    /// A node has looked which file has the name, and asks the log whether it is still to be removed: a confirmed read finds
    /// what is committed now, or later.
    fn remove_file(&mut self, node: usize, left: Leftover, made: u64) {
        let blind = self.mutant == Some(Mutant::RemovesByName);
        if self.hosts[node].raft.leader.is_none()
            || !(blind || self.truth.state.is_to_delete(&left))
        {
            return;
        }
        let (server, name) = (self.server(left.volume), named(&left.path));
        let call = Call::Remove {
            file: File { server, name, made },
            token: left.token,
            since: left.since,
            blind,
        };
        let (from, to) = (Place::Daemon(node), Place::Server(server));
        let rpc = self.number();
        if let Some(daemon) = self.daemon(node) {
            let looks = false;
            daemon.removing.insert(rpc, Removal { left, looks });
        }
        // A connection that broke has the call sent again, and the first may have arrived.
        if self.rng.random_ratio(1, 4) {
            let call = call.clone();
            let message = Message::Call { rpc, call };
            let late = self.now + self.rng.random_range(200 * MS..25 * S);
            self.at(late, Event::Arrive { from, to, message });
        }
        self.send(from, to, Message::Call { rpc, call });
    }

    /// A file was removed, or there is none: the log is told, whoever's the name is by now.
    fn file_gone(&mut self, node: usize, left: Leftover) {
        let Some(leader) = self.hosts[node].raft.leader else {
            return;
        };
        let (rpc, at_ms) = (self.number(), self.wall_ms(node));
        let envelope = Arc::new(Envelope {
            request: RequestId(format!("n{}/{rpc}", node + 1)),
            actor: format!("node/n{}", node + 1),
            at_ms,
            asked: None,
            command: Command::FileGone {
                volume: left.volume,
                path: left.path,
                token: left.token,
            },
        });
        let (from, to) = (Place::Daemon(node), Place::Daemon(leader));
        self.send(from, to, Message::Propose { rpc, envelope });
    }

    /// A machine was deleted: somebody makes another in its place, under its name and with its files.
    pub fn was_deleted(&mut self, vm: &Vm) {
        self.counts.deletes += 1;
        let soon = self.now + self.rng.random_range(100 * MS..6 * S);
        let volumes = &self.truth.state.volumes;
        let again = |disk: &Disk| {
            Some(DiskSpec {
                volume: volumes.get(&disk.volume)?.name.clone(),
                path: disk.path.clone(),
                size_bytes: disk.size_bytes,
                source: DiskSource::Blank,
                bus: Default::default(),
                slot: None,
                serial: None,
                read_only: false,
            })
        };
        let disks = vm.disks.iter().filter_map(again).collect();
        let name = vm.name.clone();
        self.at(soon, Event::Create { name, disks });
    }

    /// Somebody makes a machine, when nothing of the last one is in its place.
    pub fn create_machine(&mut self, event: Event) {
        let Event::Create { name, disks } = &event else {
            return;
        };
        if self.truth.state.vm_named(name).is_some() {
            self.counts.creates += 1;
            return;
        }
        let taken = disks.iter().any(|disk| {
            let disks = &self.servers[server(&disk.volume)].disks;
            disks.contains_key(&named(&disk.path))
        });
        match taken {
            true if self.rng.random_ratio(1, 4) => self.clear_away_strays(),
            true => {}
            false => self.ask_for(setup::create(
                name.as_str(),
                disks.clone(),
                OnIsolation::Freeze,
            )),
        }
        let again = self.now + self.rng.random_range(500 * MS..3 * S);
        if again + 40 * S < self.end_at {
            self.at(again, event);
        }
    }

    /// Somebody removes the files that are no machine's, after a look whether one is a disk that a machine misses.
    pub fn clear_away_strays(&mut self) {
        self.find_disks_that_moved();
        let mut strays: Vec<File> = Vec::new();
        for (server, known) in self.servers.iter().enumerate() {
            let named = known.disks.iter();
            strays.extend(
                named
                    .map(|(&name, disk)| {
                        (
                            File {
                                server,
                                name,
                                made: disk.made,
                            },
                            disk.token,
                        )
                    })
                    .filter(|(file, token)| {
                        !self.is_a_machines(*file, *token) && !self.is_in_use(*file)
                    })
                    .map(|(file, _)| file),
            );
        }
        for file in strays {
            self.servers[file.server].disks.remove(&file.name);
        }
    }

    /// Whether a machine has made a disk of that name, or one comes along there: whatever token a late claim has put the
    /// file under, it is no stray.
    fn is_in_use(&self, file: File) -> bool {
        let state = &self.truth.state;
        let made = state.vms.values().flat_map(all_files);
        let made = made.filter(|disk| disk.made);
        let coming = state.migrations.values().flat_map(|known| &known.disks);
        made.chain(coming).any(|disk| self.is_of(disk, file))
    }

    /// Whether a file under that token belongs to a machine of the log.
    pub fn is_a_machines(&self, file: File, token: cluster_model::Token) -> bool {
        let vms = self.truth.state.vms.values();
        let mut disks = vms.flat_map(all_files);
        disks.any(|disk| token >= disk.since && self.is_of(disk, file))
    }

    fn is_of(&self, disk: &Disk, file: File) -> bool {
        (self.server(disk.volume), named(&disk.path)) == (file.server, file.name)
    }
}

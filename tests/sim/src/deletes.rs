//! Simulates an administrator who stops and deletes a VM, then creates another with the same name and files.
//!
//! The VM's record is deleted first, and the log then lists its leftover files. Nodes that reach the volume retry the
//! removal until the log records it. Several nodes may try concurrently.

use std::sync::Arc;

use cluster_model::{
    Command, Desired, Disk, DiskSpec, Envelope, Leftover, OnIsolation, RequestId, Vm, VmId,
};
use rand::RngExt;

use crate::mutants::Mutant;
use crate::setup;
use crate::storage::{Answer, Call, File, named, server};
use crate::world::{Endpoint, Event, MS, Message, S, World, node_id};

/// The maximum number of attempts to delete a VM.
const TRIES: u32 = 30;

/// A file removal that awaits a reply.
#[derive(Clone, Debug)]
pub struct Removal {
    left: Leftover,
    /// True during the lookup, and false during the removal itself.
    looks: bool,
}

/// Returns a VM's disks and snapshot files.
fn all_files(vm: &Vm) -> impl Iterator<Item = &Disk> {
    let snapshots = vm.snapshots.iter().flat_map(|known| &known.files);
    vm.disks.iter().chain(snapshots)
}

impl World {
    /// Makes one attempt to delete a VM, stopping it first.
    pub fn delete_vm(&mut self, vm: VmId, tries: u32) {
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
        // A client with stale state sends requests that the log rejects.
        if stopped || self.rng.random_ratio(1, 8) {
            self.ask_to_delete(vm);
        }
        let next = self.now + self.rng.random_range(200 * MS..1_500 * MS);
        let tries = tries + 1;
        self.at(next, Event::Delete { vm, tries });
    }

    /// Asks one random node, or sometimes two, to delete a VM.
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
            let (from, to) = (Endpoint::Daemon(node), Endpoint::Daemon(leader));
            self.send(from, to, Message::Propose { rpc, envelope });
        }
    }

    /// Starts removing the files of deleted VMs. The leader tries most often, and other nodes occasionally.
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
            let (from, to) = (Endpoint::Daemon(node), Endpoint::Server(server));
            let (rpc, call) = (self.number(), Call::Look { file });
            if let Some(daemon) = self.daemon(node) {
                let looks = true;
                let left = left.clone();
                daemon.removing.insert(rpc, Removal { left, looks });
            }
            self.send(from, to, Message::Call { rpc, call });
        }
    }

    /// Handles a reply to a removal step. Returns false if `rpc` belongs to no removal.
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

    /// Removes a file after its lookup, if the log still lists it. The committed state stands in for a linearizable
    /// read.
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
        let (from, to) = (Endpoint::Daemon(node), Endpoint::Server(server));
        let rpc = self.number();
        if let Some(daemon) = self.daemon(node) {
            let looks = false;
            daemon.removing.insert(rpc, Removal { left, looks });
        }
        // A call is resent after a broken connection, although the first copy may have arrived.
        if self.rng.random_ratio(1, 4) {
            let call = call.clone();
            let message = Message::Call { rpc, call };
            let late = self.now + self.rng.random_range(200 * MS..25 * S);
            self.at(late, Event::Arrive { from, to, message });
        }
        self.send(from, to, Message::Call { rpc, call });
    }

    /// Reports to the log that a file is gone, even if its name has since been reused.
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
        let (from, to) = (Endpoint::Daemon(node), Endpoint::Daemon(leader));
        self.send(from, to, Message::Propose { rpc, envelope });
    }

    /// Schedules the creation of a VM with the name and file names of a deleted one.
    pub fn was_deleted(&mut self, vm: &Vm) {
        self.counts.deletes += 1;
        let soon = self.now + self.rng.random_range(100 * MS..6 * S);
        let volumes = &self.truth.state.volumes;
        let again = |disk: &Disk| {
            Some(DiskSpec::new(
                volumes.get(&disk.volume)?.name.clone(),
                disk.path.clone(),
                disk.size_bytes,
            ))
        };
        let disks = vm.disks.iter().filter_map(again).collect();
        let name = vm.name.clone();
        self.at(soon, Event::Create { name, disks });
    }

    /// Creates a VM once its predecessor's files are gone.
    pub fn create_vm(&mut self, event: Event) {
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

    /// Removes orphaned files as an administrator would, after checking that none is a VM's missing disk.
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
                        !self.belongs_to_vm(*file, *token) && !self.is_in_use(*file)
                    })
                    .map(|(file, _)| file),
            );
        }
        for file in strays {
            self.servers[file.server].disks.remove(&file.name);
        }
    }

    /// Whether a VM or a storage migration uses this file name. Such a file is no orphan, whichever token a late claim
    /// has set on it.
    fn is_in_use(&self, file: File) -> bool {
        let state = &self.truth.state;
        let made = state.vms.records().flat_map(all_files);
        let made = made.filter(|disk| disk.made);
        let coming = state.migrations.values().flat_map(|known| &known.disks);
        made.chain(coming).any(|disk| self.is_of(disk, file))
    }

    /// Whether a file with this token belongs to a VM in the log.
    pub fn belongs_to_vm(&self, file: File, token: cluster_model::Token) -> bool {
        let vms = self.truth.state.vms.records();
        let mut disks = vms.flat_map(all_files);
        disks.any(|disk| token >= disk.since && self.is_of(disk, file))
    }

    fn is_of(&self, disk: &Disk, file: File) -> bool {
        (self.server(disk.volume), named(&disk.path)) == (file.server, file.name)
    }
}

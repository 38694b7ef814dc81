//! Random faults and administrator requests, all derived from the seed.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster_model::node::phase;
use cluster_model::storage::migration::StorageMove;
use cluster_model::{
    Command, Desired, Envelope, MaintenanceState, MigrationCause, MigrationOptions, RequestId,
    Settings, SnapshotChange, SnapshotKind, Vm, VmId, VolumeId, Why,
};
use rand::RngExt;

use crate::storage_leases::LeaseMode;
use crate::world::{Endpoint, Event, MS, Message, S, World, name, node_id};

/// The duration of a rare, very long host suspension.
const HOUR: u64 = 3_600 * S;
/// Lease settings in ms: heartbeat, freeze and loss. The first row has the defaults.
const LEASES: [[u32; 3]; 3] = [
    [1_000, 5_000, 6_500],
    [400, 2_000, 2_800],
    [2_000, 12_000, 15_000],
];

impl World {
    /// Injects one random fault, and schedules the next.
    pub fn fault(&mut self) {
        if self.now >= self.calm_at {
            return;
        }
        self.counts.faults += 1;
        let node = self.rng.random_range(0..self.hosts.len());
        let long = self.rng.random_range(200 * MS..15 * S);
        match self.rng.random_range(0..26) {
            0 => {
                self.kill_daemon(node);
                self.at(self.now + long, Event::StartDaemon { node });
            }
            1 => {
                self.power_off(node);
                self.at(self.now + long + 2 * S, Event::Boot { node });
            }
            2 => {
                let nonces: Vec<u64> = self.hosts[node].monitors.keys().copied().collect();
                if !nonces.is_empty() {
                    let nonce = nonces[self.rng.random_range(0..nonces.len())];
                    self.end_monitor(node, nonce, "SIGKILL");
                    self.look(node);
                }
            }
            3 => {
                self.trace(|| format!("clusterd of n{} is stopped for {} ms", node + 1, long / MS));
                self.hosts[node].paused_until = self.now + long;
            }
            4 => {
                let until = self.now + long;
                self.trace(|| {
                    format!(
                        "the monitors of n{} are stopped for {} ms",
                        node + 1,
                        long / MS
                    )
                });
                for monitor in self.hosts[node].monitors.values_mut() {
                    monitor.pause(until);
                }
            }
            5 => {
                self.trace(|| format!("n{} stands still for {} ms", node + 1, long / MS));
                let until = self.now + long;
                self.hosts[node].paused_until = until;
                for monitor in self.hosts[node].monitors.values_mut() {
                    monitor.pause(until);
                }
            }
            6 => self.cut("from everybody", node, true, true, true, long),
            7 => self.cut("from the other nodes", node, true, true, false, long),
            8 => match self.servers.len() {
                2 if self.rng.random_bool(0.5) => self.cut_from_one_volume(node, long),
                _ => self.cut("from the storage", node, false, false, true, long),
            },
            9 => self.cut("one way: it is not heard", node, true, false, false, long),
            10 => self.cut(
                "one way: it does not hear",
                node,
                false,
                true,
                false,
                2 * long,
            ),
            11 => {
                let server = self.some_server();
                self.trace(|| format!("storage server {server} crashes"));
                self.servers[server].crash();
                self.at(self.now + long / 2, Event::StartServer { server });
            }
            12 | 13 => {
                let loss = self.rng.random_range(0..300);
                let delay = self.rng.random_range(MS..400 * MS);
                self.trace(|| {
                    format!(
                        "the network loses {loss} of 1000 and takes up to {} ms",
                        delay / MS
                    )
                });
                self.loss_permille = loss;
                self.delay_max = delay;
                self.at(self.now + long, Event::Heal);
            }
            16 => {
                self.trace(|| format!("no node hears another for {} ms", long / MS));
                for from in 0..self.hosts.len() {
                    for to in 0..self.hosts.len() {
                        self.links[from][to] = from == to;
                    }
                }
                self.at(self.now + long, Event::Heal);
            }
            14 | 15 => {
                let late = self.rng.random_range(500 * MS..7 * S);
                self.trace(|| format!("n{} is reached {} ms late", node + 1, late / MS));
                self.congested = Some((node, late));
                self.at(self.now + long, Event::Heal);
            }
            20 => self.cut_from_leader(node, 2 * long),
            21 | 22 => self.stop_as_planned(node),
            24 => {
                let server = self.some_server();
                self.trace(|| {
                    format!(
                        "storage server {server} refuses every claim for {} ms",
                        long / MS
                    )
                });
                self.servers[server].denies_until = self.now + long;
            }
            23 => {
                let until = self.now + 2 * long;
                self.trace(|| {
                    format!(
                        "the replica of n{} hangs for {} ms",
                        node + 1,
                        2 * long / MS
                    )
                });
                self.hosts[node].hangs_until = until;
            }
            17 => {
                let server = self.some_server();
                self.trace(|| format!("storage server {server} is full for {} ms", long / MS));
                self.servers[server].full_until = self.now + long;
            }
            25 => self.guest_fails(node),
            18 if self.rng.random_ratio(1, 80) => self.sleep_for_an_hour(node),
            18 => {
                // The daemon exits because it cannot write the Raft log, and restarts when there is space.
                self.trace(|| format!("the disk of n{} is full for {} ms", node + 1, long / MS));
                self.kill_daemon(node);
                self.at(self.now + long, Event::StartDaemon { node });
            }
            _ => {
                let off = self.rng.random_range(-7_200_000..7_200_000);
                self.trace(|| format!("the wall clock of n{} jumps to {off} ms off", node + 1));
                self.hosts[node].wall_off_ms = off;
            }
        }
        let next = self.now + self.rng.random_range(200 * MS..5 * S);
        self.at(next, Event::Fault);
    }

    /// Suspends a host for an hour. All other faults have ended when it resumes.
    fn sleep_for_an_hour(&mut self, node: usize) {
        let lost = |node| self.recovery.is_gone(node);
        if self.asleep.is_some() || (0..self.hosts.len()).any(lost) || self.now + S >= self.calm_at
        {
            return;
        }
        self.trace(|| format!("n{} stands still for an hour", node + 1));
        let until = self.now + HOUR;
        self.asleep = Some((node, until));
        self.end_at += HOUR;
        self.hosts[node].paused_until = until;
        for monitor in self.hosts[node].monitors.values_mut() {
            monitor.pause(until);
        }
        self.at(until + S, Event::Calm);
    }

    fn is_asleep(&self, node: usize) -> bool {
        self.asleep
            .is_some_and(|(asleep, until)| asleep == node && self.now < until)
    }

    pub(crate) fn kill_daemon(&mut self, node: usize) {
        self.trace(|| format!("clusterd of n{} is killed", node + 1));
        self.hosts[node].daemon = None;
        self.hosts[node].paused_until = 0;
    }

    /// Completes a planned stop of `clusterd`.
    pub fn end_daemon(&mut self, node: usize) {
        self.trace(|| format!("clusterd of n{} has stopped", node + 1));
        self.hosts[node].daemon = None;
        self.hosts[node].paused_until = 0;
    }

    /// Fails a node that has just returned from an absence, for longer than a lease.
    pub fn gone_again(&mut self, node: usize) {
        if self.now >= self.calm_at {
            return;
        }
        let long = self.rng.random_range(5 * S..25 * S);
        match self.rng.random_range(0..3) {
            0 => self.cut("from the other nodes", node, true, true, false, long),
            1 => self.kill_daemon(node),
            _ => {
                self.trace(|| format!("clusterd of n{} is stopped for {} ms", node + 1, long / MS));
                self.hosts[node].paused_until = self.now + long;
            }
        }
    }

    pub(crate) fn power_off(&mut self, node: usize) {
        self.trace(|| format!("n{} loses power", node + 1));
        let nonces: Vec<u64> = self.hosts[node].monitors.keys().copied().collect();
        for nonce in nonces {
            self.end_monitor(node, nonce, "power loss");
        }
        let host = &mut self.hosts[node];
        host.daemon = None;
        host.paused_until = 0;
        host.up = false;
    }

    /// Boots a host with a new incarnation and a reset clock.
    pub fn boot(&mut self, node: usize) {
        if self.hosts[node].up || self.recovery.is_gone(node) {
            return;
        }
        let now = self.now;
        let host = &mut self.hosts[node];
        host.up = true;
        host.booted_at = now;
        host.incarnation += 1;
        self.trace(|| format!("n{} boots", node + 1));
        self.start_daemon(node);
    }

    pub(crate) fn cut(
        &mut self,
        how: &str,
        node: usize,
        out: bool,
        into: bool,
        storage: bool,
        long: u64,
    ) {
        let line = format!("n{} is cut off {how} for {} ms", node + 1, long / MS);
        self.trace(|| line);
        for other in 0..self.hosts.len() {
            if other != node {
                self.links[node][other] &= !out;
                self.links[other][node] &= !into;
            }
        }
        if storage {
            for server in self.hosts.len()..self.links.len() {
                self.links[node][server] = false;
                self.links[server][node] = false;
            }
        }
        self.at(self.now + long, Event::Heal);
    }

    fn some_server(&mut self) -> usize {
        self.rng.random_range(0..self.servers.len())
    }

    /// Disconnects a node from one storage server.
    fn cut_from_one_volume(&mut self, node: usize, long: u64) {
        let server = self.some_server();
        self.trace(|| {
            let millis = long / MS;
            format!(
                "n{} is cut off from storage server {server} for {millis} ms",
                node + 1
            )
        });
        let place = self.hosts.len() + server;
        self.links[node][place] = false;
        self.links[place][node] = false;
        self.at(self.now + long, Event::Heal);
    }

    /// Fails a guest. Its monitor process survives and reports the failure.
    fn guest_fails(&mut self, node: usize) {
        let nonces: Vec<u64> = self.hosts[node].monitors.keys().copied().collect();
        if nonces.is_empty() {
            return;
        }
        let nonce = nonces[self.rng.random_range(0..nonces.len())];
        if let Some(monitor) = self.hosts[node].monitors.get_mut(&nonce)
            && monitor.step(phase::Event::Failed)
        {
            monitor.rekeying = None;
            self.counts.failed_monitors += 1;
            self.trace(|| format!("n{}: a guest fails", node + 1));
            self.publish(node, nonce);
        }
    }

    /// Disconnects a node from its leader only, or from a neighbor if it is the leader.
    fn cut_from_leader(&mut self, node: usize, long: u64) {
        let leader = self.hosts[node].raft.leader;
        let leader = leader.filter(|&leader| leader != node);
        let peer = leader.unwrap_or((node + 1) % self.hosts.len());
        let (there, back) = match self.rng.random_range(0..4) {
            0 => (true, false),
            1 => (false, true),
            _ => (true, true),
        };
        self.trace(|| {
            let (from, to) = (node + 1, peer + 1);
            let how = match (there, back) {
                (true, true) => format!("n{from} and n{to} do not hear each other"),
                (true, false) => format!("n{to} does not hear n{from}"),
                _ => format!("n{from} does not hear n{to}"),
            };
            format!("{how} for {} ms", long / MS)
        });
        self.links[node][peer] &= !there;
        self.links[peer][node] &= !back;
        self.at(self.now + long, Event::Heal);
    }

    pub fn heal(&mut self) {
        self.trace(|| "the network is whole".into());
        for row in &mut self.links {
            row.fill(true);
        }
        self.loss_permille = 0;
        self.congested = None;
        self.delay_max = 2 * MS;
    }

    /// Ends all faults: restarts failed components and uncordons nodes.
    pub fn calm(&mut self) {
        self.trace(|| "calm".into());
        self.heal();
        for server in &mut self.servers {
            if !server.up {
                server.start();
            }
            server.full_until = 0;
            server.denies_until = 0;
        }
        self.clear_away_strays();
        for node in 0..self.hosts.len() {
            if self.is_asleep(node) {
                continue;
            }
            self.hosts[node].paused_until = 0;
            self.hosts[node].hangs_until = 0;
            for monitor in self.hosts[node].monitors.values_mut() {
                monitor.paused_until = 0;
            }
            self.boot(node);
            self.start_daemon(node);
        }
        let state = self.truth.state.clone();
        for node in state
            .nodes
            .values()
            .filter(|node| node.duty != MaintenanceState::Active)
        {
            self.ask_for(Command::Uncordon {
                node: node.id,
                failback: false,
            });
        }
        self.set_leases(LEASES[0]);
        self.clear_rules();
        for known in state.vms.records() {
            let vm = &known.id;
            // End a disk export first; the next round starts the VM.
            self.ask_for(if known.exported {
                Command::ExportDisks {
                    vm: *vm,
                    on: None,
                    ends: true,
                }
            } else {
                Command::SetDesired {
                    vm: *vm,
                    desired: Desired::Running,
                    forced: false,
                    on: None,
                }
            });
        }
        // Repeat, in case there was no leader.
        if self.now < self.end_at.saturating_sub(30 * S) {
            let waits = self.asleep.is_some_and(|(_, until)| self.now < until);
            let next = self.now + if waits { 60 * S } else { 5 * S };
            self.at(next, Event::Calm);
        } else if state.nodes.len() > 1 {
            // No fault can block this drain, and a duplicate request has no effect.
            let node = node_id((self.end_at / MS) as usize % self.hosts.len());
            let reason = "in calm".into();
            self.ask_for(Command::StartDrain {
                node,
                reason,
                with_storage: false,
            });
        }
    }

    /// Sends one random administrator request, and schedules the next.
    pub fn operate(&mut self) {
        if self.now >= self.calm_at {
            return;
        }
        let state = self.truth.state.clone();
        let vms: Vec<VmId> = state.vms.records().map(|vm| vm.id).collect();
        let next = self.now + self.rng.random_range(300 * MS..3 * S);
        self.at(next, Event::Operate);
        if state.nodes.len() > 3 && self.rng.random_ratio(1, 25) {
            let node = self.rng.random_range(0..self.hosts.len());
            self.remove_node(node, 0);
        }
        if self.sets_leases && self.rng.random_ratio(1, 6) {
            let times = LEASES[self.rng.random_range(0..LEASES.len())];
            self.set_leases(times);
        }
        if self.lease_mode == LeaseMode::Toggled && self.rng.random_ratio(1, 3) {
            self.toggle_storage_leases();
        }
        if self.has_rules && self.rng.random_ratio(1, 3) {
            self.change_rules();
        }
        if vms.is_empty() {
            return;
        }
        let vm = vms[self.rng.random_range(0..vms.len())];
        if self.rng.random_ratio(1, 8) {
            return self.ask_for_snapshot(&state.vms[&vm]);
        }
        let node = node_id(self.rng.random_range(0..self.hosts.len()));
        match self.rng.random_range(0..27) / 2 {
            13 => self.delete_vm(vm, 0),
            10 => self.ask_for(Command::SetDesired {
                vm,
                desired: Desired::Stopped,
                forced: true,
                on: None,
            }),
            11 | 12 => {
                if let Some(migration) = state.active_migration(vm) {
                    self.ask_for(Command::AbortMigration {
                        migration: migration.id,
                        reason: "cancelled by admin".into(),
                    });
                }
            }
            0..=6 => {
                let volumes: Vec<VolumeId> = state.volumes.keys().copied().collect();
                let along = self.rng.random_ratio(1, 3);
                let to = volumes[self.rng.random_range(0..volumes.len())];
                if along || state.vms[&vm].ownership.owner != Some(node) {
                    let stays = state.vms[&vm].ownership.owner == Some(node);
                    let storage = along.then_some(StorageMove {
                        volume: Some(to),
                        // Monitors of older releases need a second monitor.
                        in_place: stays && !state.applied.0.is_multiple_of(3),
                    });
                    self.ask_for(Command::QueueMigration {
                        vm,
                        to: node,
                        options: MigrationOptions {
                            storage,
                            ..MigrationOptions::default()
                        },
                        cause: MigrationCause::Asked,
                        why: Why::rule("asked"),
                    });
                }
            }
            7 if state.vms[&vm].desired == Desired::Stopped && self.rng.random_ratio(1, 3) => {
                self.ask_for(Command::ExportDisks {
                    vm,
                    on: None,
                    ends: false,
                });
            }
            7 => {
                let desired = match state.vms[&vm].desired {
                    Desired::Running => Desired::Stopped,
                    Desired::Stopped => Desired::Running,
                };
                self.ask_for(Command::SetDesired {
                    vm,
                    desired,
                    forced: false,
                    on: None,
                });
            }
            8 => self.ask_for(Command::StartDrain {
                node,
                reason: "asked".into(),
                with_storage: false,
            }),
            _ => {
                let drained: BTreeSet<_> = state
                    .nodes
                    .values()
                    .filter(|node| node.duty != MaintenanceState::Active)
                    .map(|node| node.id)
                    .collect();
                for node in drained {
                    self.ask_for(Command::Uncordon {
                        node,
                        failback: true,
                    });
                }
            }
        }
    }

    /// Requests a snapshot, its deletion, a larger disk or a power action.
    fn ask_for_snapshot(&mut self, vm: &Vm) {
        if let Some(disk) = vm.disks.first()
            && self.rng.random_ratio(1, 4)
        {
            return self.ask_for(Command::GrowDisk {
                vm: vm.id,
                disk: 0,
                size_bytes: disk.size_bytes + (1 << 20),
            });
        }
        // Any power action delays the VM's migrations until its monitor has received it.
        if self.rng.random_ratio(1, 4) {
            return self.ask_for(Command::Wish {
                vm: vm.id,
                wish: cluster_model::replicated::state::PowerAction::Resume,
            });
        }
        let number = self.number();
        let wanted: Vec<_> = vm.snapshots.iter().filter(|known| !known.deleted).collect();
        let change = match wanted.len() {
            count if count > self.rng.random_range(0..4) => SnapshotChange::Delete {
                snapshot: wanted[self.rng.random_range(0..count)].id,
            },
            _ => SnapshotChange::Take {
                name: name(&format!("s{number}")),
                keeps: if self.rng.random_ratio(1, 3) {
                    SnapshotKind::Changes
                } else {
                    SnapshotKind::Contents
                },
            },
        };
        self.ask_for(Command::Snapshot { vm: vm.id, change });
    }

    fn set_leases(&mut self, [heartbeat_ms, freeze_ms, lost_ms]: [u32; 3]) {
        let settings = Settings {
            heartbeat_ms,
            freeze_ms,
            lost_ms,
            ..self.truth.state.settings.clone()
        };
        if settings != self.truth.state.settings {
            self.ask_for(Command::SetSettings { settings });
        }
    }

    /// Sends an administrator's command to the current leader.
    pub(crate) fn ask_for(&mut self, command: Command) {
        self.ask_except(None, command);
    }

    /// Like [`World::ask_for`], but avoids a node that may not know that it was deposed.
    pub(crate) fn ask_except(&mut self, deposed: Option<usize>, command: Command) {
        let number = self.number();
        let mut nodes = (0..self.hosts.len()).filter(|&node| Some(node) != deposed);
        let leader = nodes.find(|&node| {
            self.hosts[node].daemon.is_some() && self.hosts[node].raft.leader == Some(node)
        });
        let Some(leader) = leader else { return };
        let envelope = Arc::new(Envelope {
            request: RequestId(format!("admin/{number}")),
            actor: "admin".into(),
            at_ms: self.wall_ms(leader),
            asked: None,
            command,
        });
        let message = Message::Propose {
            rpc: number,
            envelope,
        };
        let to = Endpoint::Daemon(leader);
        // A client that gets no reply retries, possibly on another node.
        if self.rng.random_ratio(1, 4) {
            let again = self.now + self.rng.random_range(100 * MS..4 * S);
            let other = Endpoint::Daemon(self.rng.random_range(0..self.hosts.len()));
            let message = message.clone();
            let (from, to) = (to, other);
            self.at(again, Event::Arrive { from, to, message });
        }
        self.send(to, to, message);
    }
}

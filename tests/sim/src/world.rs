//! The simulated world: virtual time, hosts with their own clocks, and the event loop. *Real time* is the simulation's
//! global time, as opposed to a host's clock.

mod counts;
mod host;
mod network;

use std::collections::BTreeMap;

use cluster_model::{LEVELS, Name, NodeId, Token, Vm, VolumeId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub use self::counts::Counts;
pub use self::host::{Beat, ConfirmFor, Daemon, Host, OwnProposal, VolumeWatch};
use crate::drills::DrillState;
pub use crate::event::{Endpoint, Event, Message};
use crate::invariants::{self, GroundTruth};
use crate::matrix::Scene;
use crate::membership::group;
use crate::monitor::Monitor;
use crate::mutants::Mutant;
use crate::queue::Queue;
use crate::raft::{Config, Entry, Raft};
use crate::recovery::Recovery;
use crate::setup;
use crate::storage::{self, Disk, File, Server};
use crate::storage_leases::LeaseMode;

/// One millisecond, in microseconds.
pub const MS: u64 = 1_000;
/// One second, in microseconds.
pub const S: u64 = 1_000_000;
/// Seeds from this one on lose most voters permanently.
pub const MAJORITIES_FROM: u64 = 1_000_000_000_000;
/// Lines of the timeline that are kept.
const TIMELINE_MAX: usize = 20_000;

pub struct World {
    /// Real time, µs.
    pub now: u64,
    queue: Queue,
    /// The only source of randomness.
    pub rng: StdRng,
    pub hosts: Vec<Host>,
    /// The storage servers, one or two.
    pub servers: Vec<Server>,
    /// `links[a][b]`: whether what `a` sends reaches `b`; the last ones are the servers.
    pub links: Vec<Vec<bool>>,
    /// The message loss rate.
    pub loss_permille: u32,
    /// The maximum network delay, apart from rare outliers.
    pub delay_max: u64,
    /// An endpoint whose incoming messages are delayed, and the delay.
    pub congested: Option<(usize, u64)>,
    pub mutant: Option<Mutant>,
    pub truth: GroundTruth,
    pub counts: Counts,
    /// A readable log of the run.
    pub timeline: Vec<(u64, String)>,
    /// Whether to keep the timeline.
    pub verbose: bool,
    /// The first violated invariant.
    pub violation: Option<String>,
    /// The time at which faults end.
    pub calm_at: u64,
    /// The host that is suspended for an hour, and the time at which it resumes.
    pub asleep: Option<(usize, u64)>,
    /// The time at which the run ends.
    pub end_at: u64,
    /// Whether the lease settings change repeatedly. Other runs keep them fixed, so that slow effects have time to
    /// appear.
    pub sets_leases: bool,
    /// Whether an administrator changes the placement rules, and the leader repairs and balances.
    pub has_rules: bool,
    pub lease_mode: LeaseMode,
    /// The time until which replies to probes are delayed, and the longest delay.
    pub slow_probes: (u64, u64),
    /// A host that reaches no other host, and the end of that. Unlike a failed link, it outlasts other faults' repairs.
    pub isolated: Option<(usize, u64)>,
    /// The state of a permanent quorum loss.
    pub recovery: Recovery,
    /// The crash matrix cell, which replaces random faults.
    pub scene: Option<Scene>,
    /// The directed scenario, which replaces random faults.
    pub drill: Option<DrillState>,
    number: u64,
}

impl World {
    /// Creates a random cluster, and schedules its faults and requests.
    pub fn new(seed: u64, mutant: Option<Mutant>, verbose: bool) -> World {
        World::at_level(seed, LEVELS.newest, mutant, verbose)
    }

    /// Like [`World::new`], for a cluster that was created at `level`. The invariants hold only at the newest level.
    pub fn at_level(seed: u64, level: u32, mutant: Option<Mutant>, verbose: bool) -> World {
        let mut rng = StdRng::seed_from_u64(seed);
        let members = match rng.random_range(0..8) {
            0 | 1 => 5,
            2 => 4,
            _ => 3,
        };
        // Sometimes one more node is in the log from the start, but boots later.
        let count = members + usize::from(rng.random_ratio(1, 4));
        let machines = rng.random_range(2..=4);
        let mode = LeaseMode::of(seed, mutant);
        let mut world = World::with(
            rng,
            [members, count],
            machines,
            mode,
            level,
            mutant,
            verbose,
        );
        world.sets_leases = seed.is_multiple_of(4);
        world.has_rules = seed.is_multiple_of(3);
        world.calm_at = world.now + world.rng.random_range(20..50) * S;
        world.end_at = world.calm_at + 60 * S;
        let first = world.now + 6 * S;
        world.at(first, Event::Fault);
        world.at(first, Event::Operate);
        if seed.is_multiple_of(5) {
            world.at(first, Event::UseSnapshots { step: 0 });
        }
        if mode != LeaseMode::Off {
            world.at(first + 2 * S, Event::StorageLeaseFault);
        }
        world.at(world.calm_at, Event::Calm);
        if seed >= MAJORITIES_FROM || mutant.is_some_and(Mutant::is_of_recovery) {
            let lost = world.rng.random_range(first..world.calm_at);
            world.at(lost, Event::LoseTheMajority);
        }
        world
    }

    /// Creates a cluster of three nodes without faults or requests.
    pub fn bare(seed: u64, machines: usize, mutant: Option<Mutant>, verbose: bool) -> World {
        World::with(
            StdRng::seed_from_u64(seed),
            [3, 3],
            machines,
            LeaseMode::Off,
            LEVELS.newest,
            mutant,
            verbose,
        )
    }

    /// Creates `count` hosts, of which the first `members` form the initial Raft group.
    pub(crate) fn with(
        mut rng: StdRng,
        [members, count]: [usize; 2],
        machines: usize,
        lease_mode: LeaseMode,
        level: u32,
        mutant: Option<Mutant>,
        verbose: bool,
    ) -> World {
        let group = group(members);
        let disks = setup::disks(&mut rng, machines);
        let servers = setup::servers(&disks);
        // In a quarter of the runs, one VM has `run-until-fenced`, unless storage leases would then go unused.
        let is_needed = machines == 1 && lease_mode != LeaseMode::Off;
        let until_fenced = (rng.random_ratio(1, 4) && !is_needed).then_some(0);
        let log = setup::log(count, &disks, until_fenced, lease_mode, level);
        let server = Server {
            up: true,
            checks: mutant != Some(Mutant::OldTokensWrite),
            ..Server::default()
        };
        let mut world = World {
            now: S,
            queue: Queue::default(),
            hosts: Vec::new(),
            servers: vec![server; servers],
            links: vec![vec![true; count + servers]; count + servers],
            loss_permille: 0,
            delay_max: 2 * MS,
            congested: None,
            mutant,
            truth: GroundTruth::new(&log),
            counts: Counts::default(),
            timeline: Vec::new(),
            verbose,
            violation: None,
            calm_at: 0,
            asleep: None,
            end_at: 0,
            sets_leases: false,
            has_rules: false,
            lease_mode,
            slow_probes: (0, 0),
            isolated: None,
            recovery: Recovery::default(),
            scene: None,
            drill: None,
            number: 1_000,
            rng,
        };
        for node in 0..count {
            let drift = world.rng.random_range(-60_000..=60_000);
            let comes_later = node >= members;
            let raft = if comes_later {
                Raft::with(node, Config::default(), Vec::new())
            } else {
                Raft::with(node, group.clone(), log.clone())
            };
            if comes_later {
                let boots = world.now + world.rng.random_range(4..20) * S;
                world.at(boots, Event::Boot { node });
            }
            world.hosts.push(Host {
                up: !comes_later,
                booted_at: 0,
                drift,
                wall_off_ms: 0,
                incarnation: u64::from(!comes_later),
                raft,
                snapshot: None,
                daemon: None,
                paused_until: 0,
                hangs_until: 0,
                monitors: BTreeMap::new(),
                relays: [None; 2],
            });
            world.at(world.now, Event::StartDaemon { node });
        }
        world
    }

    /// Runs to the end, or to the first violation.
    pub fn run(&mut self) {
        while let Some((at, event)) = self.queue.pop() {
            if at > self.end_at || self.violation.is_some() {
                break;
            }
            self.now = at;
            self.counts.events += 1;
            self.happen(event);
            if self.violation.is_none() {
                invariants::after_event(self);
            }
        }
        if self.violation.is_none() {
            self.now = self.end_at;
            invariants::at_end(self);
        }
    }

    /// [`World::run`], where an assertion of the code under test counts as a violation.
    pub fn run_caught(&mut self) {
        let run = std::panic::AssertUnwindSafe(|| self.run());
        if let Err(panic) = std::panic::catch_unwind(run) {
            let text = panic.downcast_ref::<&str>().map(ToString::to_string);
            let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
            self.violate("an assertion in the code", text.unwrap_or_default());
        }
    }

    /// Schedules an event.
    pub fn at(&mut self, at: u64, event: Event) {
        self.queue.push(at.max(self.now), event);
    }

    /// Returns a unique number.
    pub fn number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Adds a line to the timeline.
    pub fn trace(&mut self, line: impl FnOnce() -> String) {
        if self.verbose && self.timeline.len() < TIMELINE_MAX {
            self.timeline.push((self.now, line()));
        }
    }

    /// Records a violation. With a mutant, only the invariants that it names count.
    pub fn violate(&mut self, invariant: &str, what: String) {
        let counts = |mutant: Mutant| mutant.harm().contains(&invariant);
        if self.violation.is_none() && self.mutant.is_none_or(counts) {
            self.violation = Some(format!("{invariant}: {what}"));
            self.trace(|| format!("VIOLATION of {invariant}"));
        }
    }

    /// Returns a host's boot clock in µs.
    pub fn clock(&self, node: usize) -> u64 {
        let host = &self.hosts[node];
        let real = self.now.saturating_sub(host.booted_at) as i64;
        (real * (1_000_000 + host.drift) / 1_000_000) as u64
    }

    /// A host's wall clock, ms.
    pub fn wall_ms(&self, node: usize) -> u64 {
        (1_700_000_000_000 + self.now / MS).saturating_add_signed(self.hosts[node].wall_off_ms)
    }

    /// Returns the real time at which `us` will have passed on a host's clock.
    pub fn after(&self, node: usize, us: u64) -> u64 {
        self.now + (us as i64 * 1_000_000 / (1_000_000 + self.hosts[node].drift)) as u64 + 1
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Arrive { from, to, message } => self.arrive(from, to, message),
            Event::Tick { node, life } => {
                if self.lives(node, life, &event) {
                    self.tick(node);
                }
            }
            Event::Beat { node, life } => {
                if self.lives(node, life, &event) {
                    self.heartbeat(node);
                }
            }
            Event::Flow {
                node,
                life,
                flow,
                wait,
            } => {
                if self.lives(node, life, &event) {
                    self.flow_waited(node, flow, wait);
                }
            }
            Event::NotFound { node, life, nonce } => {
                if self.lives(node, life, &event) {
                    self.not_found(node, nonce);
                }
            }
            Event::Guest { node, nonce } => {
                if self.monitor_lives(node, nonce, &event) {
                    self.guest_step(node, nonce);
                }
            }
            Event::Deadline { node, nonce } => {
                let monitor = self.hosts[node].monitors.get(&nonce);
                let until = monitor.map_or(0, |monitor| monitor.paused_until);
                if until > self.now {
                    // When the process resumes, its vCPUs may run before the timer's thread.
                    let late = until + self.rng.random_range(0..80 * MS);
                    return self.at(late, event);
                }
                if self.monitor_lives(node, nonce, &event) {
                    self.deadline(node, nonce);
                }
            }
            Event::CallLate { node, nonce, rpc } => {
                if self.monitor_lives(node, nonce, &event) {
                    self.call_late(node, nonce, rpc);
                }
            }
            Event::Probe { node, nonce, timer } => {
                if self.monitor_lives(node, nonce, &event) {
                    self.probe(node, nonce, timer);
                }
            }
            Event::Copied { node, nonce } => {
                if self.monitor_lives(node, nonce, &event) {
                    self.copied(node, nonce);
                }
            }
            Event::MissesMemory { node, nonce } => {
                if self.monitor_lives(node, nonce, &event) {
                    self.misses_memory(node, nonce);
                }
            }
            Event::Land {
                call,
                verifier,
                rpc,
                to,
            } => self.land(&call, verifier, rpc, to),
            Event::Delete { vm, tries } => self.delete_vm(vm, tries),
            Event::Remove { node, tries } => self.remove_node(node, tries),
            event @ Event::Create { .. } => self.create_vm(event),
            Event::BrokerWrite(write) => self.broker_writes(*write),
            Event::Revert { vm, tries } => self.revert_vm(vm, tries),
            Event::UseSnapshots { step } => self.use_snapshots(step),
            Event::Fault => self.fault(),
            Event::StorageLeaseFault => self.storage_lease_fault(),
            Event::Isolation(step) => self.isolation_step(step),
            Event::Lasting(step) => self.lasting_step(step),
            Event::Operate => self.operate(),
            Event::StartDaemon { node } => self.start_daemon(node),
            Event::Boot { node } => self.boot(node),
            Event::GoneAgain { node } => self.gone_again(node),
            Event::StartServer { server } => {
                if !self.servers[server].up {
                    self.servers[server].start();
                    self.trace(|| format!("storage server {server} starts"));
                }
            }
            Event::LoseTheMajority => self.lose_the_majority(),
            Event::StartRecovery { tries } => self.recover_alone(tries),
            Event::FinishRecovery { node, incarnation } => self.alone(node, incarnation),
            Event::ConfirmDisks => self.confirm_disks(),
            Event::Heal => self.heal(),
            Event::Calm => self.calm(),
            Event::Scene => self.begin_scene(),
            Event::SceneHeals => self.heal_scene(),
        }
    }

    /// Whether this daemon run can handle an event now. A suspended daemon's event is rescheduled.
    fn lives(&mut self, node: usize, life: u64, event: &Event) -> bool {
        let host = &self.hosts[node];
        if host
            .daemon
            .as_ref()
            .is_none_or(|daemon| daemon.life != life)
        {
            return false;
        }
        let until = host.paused_until;
        if until > self.now {
            self.at(until, event.clone());
            return false;
        }
        true
    }

    fn monitor_lives(&mut self, node: usize, nonce: u64, event: &Event) -> bool {
        let Some(monitor) = self.hosts[node].monitors.get(&nonce) else {
            return false;
        };
        let until = monitor.paused_until;
        if until > self.now {
            self.at(until, event.clone());
            return false;
        }
        true
    }

    pub fn server(&self, volume: VolumeId) -> usize {
        let known = self.truth.state.volumes.get(&volume);
        known.map_or(0, |known| storage::server(&known.name))
    }

    /// Looks up the current file of a disk.
    pub fn file(&self, disk: &cluster_model::Disk) -> File {
        let (server, name) = (self.server(disk.volume), storage::named(&disk.path));
        let known = self.servers[server].disks.get(&name);
        let made = known.map_or(0, |known: &Disk| known.made);
        File { server, name, made }
    }

    /// Whether a file exists and is under this token.
    pub fn accepts(&self, file: File, token: Token) -> bool {
        let disk = self.servers[file.server].disks.get(&file.name);
        disk.is_some_and(|disk| (disk.made, disk.token) == (file.made, token))
    }

    pub fn files(&self, vm: &Vm) -> Vec<File> {
        vm.disks.iter().map(|disk| self.file(disk)).collect()
    }

    /// Returns a node's display name.
    pub fn label(&self, node: usize) -> String {
        format!("n{}", node + 1)
    }

    /// The monitors whose guests execute now, and their nodes.
    pub fn executing(&self) -> impl Iterator<Item = (usize, &Monitor)> {
        let hosts = self.hosts.iter().enumerate();
        let hosts = hosts.filter(|(_, host)| !host.monitors.is_empty());
        hosts.flat_map(move |(node, host)| {
            let monitors = host.monitors.values();
            let runs = move |monitor: &&Monitor| monitor.executes(self.now);
            monitors.filter(runs).map(move |monitor| (node, monitor))
        })
    }

    /// Adds a node's newly committed entries to the ground truth.
    pub fn learn_commits(&mut self, node: usize) {
        if !invariants::same_log(self, node) {
            return;
        }
        let raft = &self.hosts[node].raft;
        let (commit, log) = (raft.commit, &raft.log);
        let known = self.truth.log.len();
        let new: Vec<Entry> = log[known.min(commit)..commit].to_vec();
        for entry in new {
            invariants::commit(self, entry);
        }
    }
}

/// Parses a name that is known to be valid.
pub fn name(text: &str) -> Name {
    Name::new(text).unwrap_or_else(|_| unreachable!("{text} is a name"))
}

/// Returns a node's ID: the index of its join entry, which follows the entry of its join token.
pub fn node_id(node: usize) -> NodeId {
    NodeId(2 * node as u64 + 1)
}

/// The inverse of [`node_id`].
pub fn node_of(id: NodeId) -> usize {
    (id.0 as usize - 1) / 2
}

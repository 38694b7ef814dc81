//! The simulated world: virtual time, hosts with their own clocks, and the event loop. *Real time* is the simulation's
//! global time, as opposed to a host's clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_model::node::agent::Memory;
use cluster_model::{
    ClusterState, Envelope, HeldLease, LogIndex, Loss, MonitorView, Name, NodeId, Term, Vm, VmId,
    VolumeId,
};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::deletes::Removal;
use crate::drills::Drilled;
pub use crate::event::{Event, Message, Place};
use crate::flows::Flow;
use crate::invariants::{self, Truth};
use crate::matrix::Scene;
use crate::membership::group;
use crate::monitor::Monitor;
use crate::mutants::Mutant;
use crate::queue::Queue;
use crate::raft::{Config, Entry, Raft, Vote};
use crate::recovery::Recovery;
use crate::setup;
use crate::storage::{self, Answer, Call, Disk, File, Processed, Server};

/// One millisecond, in microseconds.
pub const MS: u64 = 1_000;
/// One second, in microseconds.
pub const S: u64 = 1_000_000;
/// Seeds from this one on lose most voters permanently.
pub const MAJORITIES_FROM: u64 = 1_000_000_000_000;
/// Lines of the timeline that are kept.
const TIMELINE_MAX: usize = 20_000;

#[derive(Debug)]
pub struct Host {
    /// Whether it has power.
    pub up: bool,
    /// The real time of the last boot.
    pub booted_at: u64,
    /// The clock's drift in parts per million.
    pub drift: i64,
    /// The wall clock's offset.
    pub wall_off_ms: i64,
    /// The number of boots.
    pub incarnation: u64,
    /// The durable Raft log.
    pub raft: Raft,
    /// The last durable snapshot, with its index.
    pub snapshot: Option<(usize, Arc<ClusterState>)>,
    pub daemon: Option<Daemon>,
    /// The time until which `clusterd` is suspended (SIGSTOP).
    pub paused_until: u64,
    /// The time until which the replica receives entries without applying them.
    pub hangs_until: u64,
    pub monitors: BTreeMap<u64, Monitor>,
    /// The relay node for each storage server, or `None` for a direct path.
    pub ways: [Option<usize>; 2],
}

/// One run of `clusterd`.
#[derive(Debug)]
pub struct Daemon {
    /// Identifies this run.
    pub life: u64,
    /// The state as applied here.
    pub state: Arc<ClusterState>,
    /// Entries applied.
    pub applied: usize,
    /// A received snapshot that is not installed yet.
    pub installing: Option<(usize, Arc<ClusterState>)>,
    /// Leader: when each node's last heartbeat came, on its clock.
    pub reported: BTreeMap<NodeId, u64>,
    /// The agent's memory.
    pub memory: Memory,
    pub lease: HeldLease,
    /// The send time of each heartbeat on the host's clock, for the invariants.
    pub sent: BTreeMap<u64, u64>,
    /// The independently computed lease expiry, in µs on the host's clock.
    pub booked_until: u64,
    /// The entry that registered this run.
    pub session_since: Option<LogIndex>,
    /// The earliest time of the next registration attempt.
    pub registering: u64,
    /// Each monitor's last status, with its sequence number.
    pub sight: BTreeMap<u64, (u64, MonitorView)>,
    /// Monitors that it found at its start and that have not answered yet.
    pub finding: BTreeSet<u64>,
    /// Running flows by ID.
    pub flows: BTreeMap<u64, Flow>,
    /// The flow that waits for each RPC.
    pub rpcs: BTreeMap<u64, u64>,
    /// Leader: the proposers that wait for each entry, and the vote at the time of the proposal.
    pub waiting: BTreeMap<usize, Vec<(Place, u64, Vote)>>,
    /// The daemon's own proposals, by RPC number.
    pub own: BTreeMap<u64, Own>,
    /// The deadline of a planned stop.
    pub leaving: Option<u64>,
    /// The earliest time of the next proposal to end the absence.
    pub returning: u64,
    /// For `Mutant::LossHandedOn`: forwarded losses by RPC number.
    pub handed_on: BTreeMap<u64, Arc<Envelope>>,
    /// Leader: the purpose of each pending confirmation.
    pub confirms: BTreeMap<u64, ConfirmFor>,
    /// Leader: the local request time and commit index of the last confirmation.
    pub confirmed: Option<(u64, usize)>,
    /// Leader: the lease table of this term.
    pub term: Option<Term>,
    /// Leader: volumes that nodes do not reach.
    pub volumes_down: BTreeMap<NodeId, BTreeSet<VolumeId>>,
    /// Leader: the VMs on those nodes whose disks still respond.
    pub served: BTreeMap<NodeId, BTreeSet<VmId>>,
    /// File removals in progress, by RPC number.
    pub removing: BTreeMap<u64, Removal>,
    /// The probe state of each volume.
    pub volume_watch: [VolumeWatch; 2],
    /// The real time of the next election.
    pub election_at: u64,
    /// The local time of the last message from the leader, or on the leader, of the last request that a quorum
    /// confirmed.
    pub heard_at: Option<u64>,
    /// The time of the next planning round.
    pub planned_at: u64,
    /// The memory of its planners.
    pub scheduler: cluster_model::scheduling::controller::Scheduler,
    /// The memory of its rule repair and load balancing.
    pub optimizer: cluster_model::scheduling::controller::Optimizer,
    /// Tracks open migrations.
    pub supervisor: cluster_model::migration::supervisor::Supervisor,
    /// Tracks failed storage paths.
    pub paths: cluster_model::storage::paths::Paths,
    /// Tracks redirected storage I/O.
    pub redirects: cluster_model::storage::paths::redirects::Redirects,
}

/// A periodic volume probe that tolerates a single failure.
#[derive(Clone, Copy, Debug, Default)]
pub struct VolumeWatch {
    /// The real time of the next probe.
    pub next: u64,
    /// The number of consecutive failures.
    pub failures: u32,
}

impl Daemon {
    /// Returns the session number for monitors, which is the index of the registration entry.
    pub fn session(&self) -> u64 {
        self.session_since.map_or(0, |since| since.0)
    }
}

/// A proposal that a daemon makes outside a flow.
#[derive(Clone, Debug)]
pub enum Own {
    Registration,
    Absence,
    /// Leader: a node loss detected in `term`. The proposal times out at `until`.
    Loss {
        loss: Box<Loss>,
        term: u64,
        until: u64,
    },
}

/// A request that waits for a leadership confirmation.
#[derive(Clone, Debug)]
pub enum ConfirmFor {
    /// A flow's linearizable read.
    Read { to: Place, rpc: u64, received: u64 },
    /// A node's heartbeat.
    Lease(Beat),
}

/// A heartbeat as its leader received it.
#[derive(Clone, Copy, Debug)]
pub struct Beat {
    pub node: usize,
    pub sequence: u64,
    /// The sequence number of the newest answered heartbeat.
    pub heard: u64,
    pub incarnation: u64,
    /// The sender's applied index.
    pub applied: usize,
    /// The arrival time on the leader's clock.
    pub received: u64,
}

impl ConfirmFor {
    /// Returns the arrival time on the leader's clock.
    pub fn received(&self) -> u64 {
        match self {
            ConfirmFor::Read { received, .. } => *received,
            ConfirmFor::Lease(beat) => beat.received,
        }
    }
}

/// The statistics of a run.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    pub events: u64,
    pub faults: u64,
    pub cutovers: u64,
    /// Monitors that switched to the copies of their disks.
    pub switches: u64,
    /// Aborted migrations.
    pub aborts: u64,
    /// Nodes declared lost.
    pub losses: u64,
    /// Restarts that the failure tolerance had promised.
    pub promises_kept: u64,
    /// Run permits that were used.
    pub runs: u64,
    /// Flushes acknowledged to guests.
    pub flushes: u64,
    /// Claims of several files that some acknowledged and others did not.
    pub claims_in_part: u64,
    /// Disks copied by storage migrations.
    pub copies: u64,
    /// Changes to a monitor's set of snapshots.
    pub snapshots: u64,
    /// Reverts that began to write.
    pub reverts: u64,
    /// Steps of snapshot merges.
    pub merges: u64,
    pub deletes: u64,
    /// VMs created in place of a deleted one.
    pub creates: u64,
    /// Guests with `run-until-fenced` that outlived their lease.
    pub without_lease: u64,
    /// Guests and monitors that failed.
    pub failed_monitors: u64,
    /// Nodes removed from the cluster.
    pub removals: u64,
    /// Nodes added to the Raft group.
    pub let_in: u64,
    /// Changes of the set of voters.
    pub voter_changes: u64,
    /// Raft snapshots installed.
    pub installs: u64,
    /// Daemons that began with a snapshot and the rest of the log.
    pub from_snapshot: u64,
    /// Files that were removed.
    pub files_removed: u64,
    /// Changes of a storage path.
    pub ways_changed: u64,
    /// Recoveries from quorum loss.
    pub recoveries: u64,
    /// Completed post-copy migrations.
    pub post_copies: u64,
}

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
    pub truth: Truth,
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
    /// The state of a permanent quorum loss.
    pub recovery: Recovery,
    /// The crash matrix cell, which replaces random faults.
    pub scene: Option<Scene>,
    /// The directed scenario, which replaces random faults.
    pub drill: Option<Drilled>,
    number: u64,
}

impl World {
    /// Creates a random cluster, and schedules its faults and requests.
    pub fn new(seed: u64, mutant: Option<Mutant>, verbose: bool) -> World {
        let mut rng = StdRng::seed_from_u64(seed);
        let members = match rng.random_range(0..8) {
            0 | 1 => 5,
            2 => 4,
            _ => 3,
        };
        // Sometimes one more node is in the log from the start, but boots later.
        let count = members + usize::from(rng.random_ratio(1, 4));
        let machines = rng.random_range(2..=4);
        let mut world = World::with(rng, [members, count], machines, mutant, verbose);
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
            mutant,
            verbose,
        )
    }

    /// Creates `count` hosts, of which the first `members` form the initial Raft group.
    pub(crate) fn with(
        mut rng: StdRng,
        [members, count]: [usize; 2],
        machines: usize,
        mutant: Option<Mutant>,
        verbose: bool,
    ) -> World {
        let group = group(members);
        let disks = setup::disks(&mut rng, machines);
        let servers = setup::servers(&disks);
        // In a quarter of the runs, one VM has `run-until-fenced`.
        let until_fenced = rng.random_ratio(1, 4).then_some(0);
        let log = setup::log(count, &disks, until_fenced);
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
            truth: Truth::new(&log),
            counts: Counts::default(),
            timeline: Vec::new(),
            verbose,
            violation: None,
            calm_at: 0,
            asleep: None,
            end_at: 0,
            sets_leases: false,
            has_rules: false,
            recovery: Recovery::default(),
            scene: None,
            drill: None,
            number: 1_000,
            rng,
        };
        for node in 0..count {
            let drift = world.rng.random_range(-60_000..=60_000);
            let comes_later = node >= members;
            let raft = match comes_later {
                true => Raft::with(node, Config::default(), Vec::new()),
                false => Raft::with(node, group.clone(), log.clone()),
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
                ways: [None; 2],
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
    pub fn say(&mut self, line: impl FnOnce() -> String) {
        if self.verbose && self.timeline.len() < TIMELINE_MAX {
            self.timeline.push((self.now, line()));
        }
    }

    /// Records a violation. With a mutant, only the invariants that it names count.
    pub fn violate(&mut self, invariant: &str, what: String) {
        let counts = |mutant: Mutant| mutant.harm().contains(&invariant);
        if self.violation.is_none() && self.mutant.is_none_or(counts) {
            self.violation = Some(format!("{invariant}: {what}"));
            self.say(|| format!("VIOLATION of {invariant}"));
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

    fn index(&self, place: Place) -> usize {
        match place {
            Place::Daemon(node) | Place::Monitor(node, _) => node,
            Place::Server(server) => self.hosts.len() + server,
        }
    }

    /// Whether the direct link works in this direction.
    pub fn reaches(&self, from: Place, to: Place) -> bool {
        let (from, to) = (self.index(from), self.index(to));
        from == to || self.links[from][to] && !self.recovery.parts(from, to, self.hosts.len())
    }

    /// Whether the current path works, including any storage relay.
    fn passes(&self, from: Place, to: Place) -> bool {
        let relay = match (from, to) {
            (Place::Server(server), Place::Daemon(node) | Place::Monitor(node, _))
            | (Place::Daemon(node) | Place::Monitor(node, _), Place::Server(server)) => {
                self.hosts[node].ways[server]
            }
            _ => None,
        };
        let Some(relay) = relay else {
            return self.reaches(from, to);
        };
        let through = Place::Daemon(relay);
        self.hosts[relay].up && self.reaches(from, through) && self.reaches(through, to)
    }

    /// Sends a message, which may be delayed, lost or duplicated.
    pub fn send(&mut self, from: Place, to: Place, message: Message) {
        let local = self.index(from) == self.index(to);
        let delay = if local {
            self.rng.random_range(10..200)
        } else if self.rng.random_ratio(1, 50) {
            self.rng.random_range(0..self.delay_max * 20)
        } else {
            self.rng.random_range(100..self.delay_max.max(200))
        };
        let delay = match self.congested {
            Some((place, late)) if !local && self.index(to) == place => delay + late,
            _ => delay,
        };
        let delay = delay + self.late_by_drill(from, to, &message);
        let stream = matches!(
            message,
            Message::Call { .. } | Message::Hello { .. } | Message::Welcome { .. }
        );
        if !local && (!self.passes(from, to) || self.rng.random_ratio(self.loss_permille, 1_000)) {
            // TCP retransmits, even for a process that has since died.
            if stream && self.rng.random_ratio(2, 3) {
                let late = self.now + self.rng.random_range(200 * MS..25 * S);
                self.at(late, Event::Arrive { from, to, message });
            }
            return;
        }
        // Losses make callers retry, which duplicates RPCs. Streams and storage calls are not duplicated.
        let call = matches!(
            message,
            Message::Raft(_)
                | Message::Propose { .. }
                | Message::Proposed { .. }
                | Message::Confirm { .. }
                | Message::Confirmed { .. }
                | Message::Heartbeat { .. }
                | Message::Granted { .. }
                | Message::NotGranted { .. }
        );
        if !local && call && self.rng.random_ratio(self.loss_permille / 2, 1_000) {
            let again = self.now + delay + self.rng.random_range(0..6 * S);
            let message = message.clone();
            self.at(again, Event::Arrive { from, to, message });
        }
        self.at(self.now + delay, Event::Arrive { from, to, message });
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
            Event::Delete { vm, tries } => self.delete_machine(vm, tries),
            Event::Remove { node, tries } => self.remove_node(node, tries),
            event @ Event::Create { .. } => self.create_machine(event),
            Event::BrokerWrite(write) => self.broker_writes(*write),
            Event::Revert { vm, tries } => self.revert_machine(vm, tries),
            Event::UseSnapshots { step } => self.use_snapshots(step),
            Event::Fault => self.fault(),
            Event::Operate => self.operate(),
            Event::StartDaemon { node } => self.start_daemon(node),
            Event::Boot { node } => self.boot(node),
            Event::GoneAgain { node } => self.gone_again(node),
            Event::StartServer { server } => {
                if !self.servers[server].up {
                    self.servers[server].start();
                    self.say(|| format!("storage server {server} starts"));
                }
            }
            Event::LoseTheMajority => self.lose_the_majority(),
            Event::GoOnAlone { tries } => self.go_on_alone(tries),
            Event::Alone { node, incarnation } => self.alone(node, incarnation),
            Event::SayWhoseDisks => self.say_whose_disks(),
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

    fn arrive(&mut self, from: Place, to: Place, message: Message) {
        if !self.passes(from, to) {
            if matches!(message, Message::Call { .. }) && self.rng.random_ratio(2, 3) {
                let late = self.now + self.rng.random_range(200 * MS..25 * S);
                self.at(late, Event::Arrive { from, to, message });
            }
            return;
        }
        match to {
            Place::Server(server) => self.serve(server, from, message),
            Place::Daemon(node) => {
                let host = &self.hosts[node];
                let Some(life) = host.daemon.as_ref().map(|daemon| daemon.life) else {
                    return;
                };
                let event = Event::Arrive { from, to, message };
                if self.lives(node, life, &event)
                    && let Event::Arrive { message, .. } = event
                {
                    self.daemon_hears(node, from, message);
                }
            }
            Place::Monitor(node, nonce) => {
                let event = Event::Arrive { from, to, message };
                if self.monitor_lives(node, nonce, &event)
                    && let Event::Arrive { message, .. } = event
                    && !self.deadline_told(node, nonce, &message)
                {
                    self.monitor_hears(node, nonce, message);
                }
            }
        }
    }

    fn serve(&mut self, server: usize, from: Place, message: Message) {
        let Message::Call { rpc, call } = message else {
            return;
        };
        let here = Place::Server(server);
        let known = &self.servers[server];
        let (denies, full) = (self.now < known.denies_until, self.now < known.full_until);
        if !known.up {
            // The client sends again until the server is back, or gives up.
            if self.rng.random_ratio(1, 2) {
                let late = self.now + self.rng.random_range(100 * MS..6 * S);
                let (to, message) = (here, Message::Call { rpc, call });
                self.at(late, Event::Arrive { from, to, message });
            }
            return;
        }
        if denies && matches!(call, Call::Claim { .. } | Call::Make { .. }) {
            let answer = Answer::Denied;
            return self.send(here, from, Message::Answer { rpc, answer });
        }
        if full && matches!(call, Call::Write { .. }) {
            // The client holds the WRITE and tries it again.
            let late = self.now + self.rng.random_range(200 * MS..S);
            let (to, message) = (here, Message::Call { rpc, call });
            self.at(late, Event::Arrive { from, to, message });
            return;
        }
        let processed = self.servers[server].process(&call);
        if let (Call::Claim { file, token }, Processed::Now(Answer::Done { .. })) =
            (&call, &processed)
        {
            self.truth.claimed.insert((*file, *token));
        }
        // A snapshot's file is created under the token that its monitor already has.
        if let (Call::Make { file, token, .. }, Processed::Now(Answer::Done { .. })) =
            (&call, &processed)
            && storage::is_snapshot(file.name)
            && let Some(made) = self.servers[server].disks.get(&file.name).map(|it| it.made)
        {
            self.truth.claimed.insert((File { made, ..*file }, *token));
        }
        match processed {
            Processed::Now(answer) => {
                self.send(here, from, Message::Answer { rpc, answer });
            }
            Processed::Removed(token) => {
                self.counts.files_removed += 1;
                self.say(|| format!("{:?} under {token} is removed", call.file()));
                invariants::removed(self, call.file(), token);
                let verifier = self.servers[server].verifier;
                let answer = Answer::Done { verifier };
                self.send(here, from, Message::Answer { rpc, answer });
            }
            Processed::Lands => {
                // The delay is rarely long, and always below the settle time, which certification measures.
                let long = self.rng.random_ratio(1, 20);
                let takes = self
                    .rng
                    .random_range(20..if long { 900 * MS } else { 3 * MS });
                let verifier = self.servers[server].verifier;
                let land = Event::Land {
                    call,
                    verifier,
                    rpc,
                    to: from,
                };
                self.at(self.now + takes, land);
            }
        }
    }

    fn land(&mut self, call: &Call, verifier: u64, rpc: u64, to: Place) {
        let Call::Write {
            vm,
            file,
            token,
            sequence,
        } = *call
        else {
            return;
        };
        let server = &mut self.servers[file.server];
        if !server.up || server.verifier != verifier {
            return;
        }
        let from = Place::Server(file.server);
        match server.land(file, token, sequence) {
            Ok(answer) => self.send(from, to, Message::Answer { rpc, answer }),
            Err(newer) => invariants::late(self, vm, token, newer),
        }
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

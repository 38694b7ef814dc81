//! The simulated world: virtual time, hosts with their own clocks, links, and the queue of what happens next.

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

/// Microseconds.
pub const MS: u64 = 1_000;
/// Microseconds.
pub const S: u64 = 1_000_000;
/// In the histories of these seeds most voters are lost for good.
pub const MAJORITIES_FROM: u64 = 1_000_000_000_000;
/// Lines of the timeline that are kept.
const TIMELINE_MAX: usize = 20_000;

/// A host.
#[derive(Debug)]
pub struct Host {
    /// Whether it has power.
    pub up: bool,
    /// When it booted, real time.
    pub booted_at: u64,
    /// How much faster its clock runs, millionths.
    pub drift: i64,
    /// How wrong its wall clock is, ms.
    pub wall_off_ms: i64,
    /// The life of the host.
    pub incarnation: u64,
    /// Its log, on its disk.
    pub raft: Raft,
    /// Its last snapshot, on its disk, and after how many entries it was taken.
    pub snapshot: Option<(usize, Arc<ClusterState>)>,
    /// Its `clusterd`.
    pub daemon: Option<Daemon>,
    /// Until when `clusterd` is stopped (SIGSTOP).
    pub paused_until: u64,
    /// Until when its replica hangs: entries come in, and nothing is applied.
    pub hangs_until: u64,
    /// Its monitors.
    pub monitors: BTreeMap<u64, Monitor>,
    /// Through whom it and they reach each storage server, as its `clusterd` told them last; `None`: directly.
    pub ways: [Option<usize>; 2],
}

/// One life of a `clusterd`.
#[derive(Debug)]
pub struct Daemon {
    /// Which.
    pub life: u64,
    /// The state as applied here.
    pub state: Arc<ClusterState>,
    /// Entries applied.
    pub applied: usize,
    /// A snapshot that came and has not taken the state's place yet.
    pub installing: Option<(usize, Arc<ClusterState>)>,
    /// Leader: when each node's last heartbeat came, on its clock.
    pub reported: BTreeMap<NodeId, u64>,
    /// The agent's memory.
    pub memory: Memory,
    /// Its lease.
    pub lease: HeldLease,
    /// When each heartbeat was sent, on its own clock: for the book.
    pub sent: BTreeMap<u64, u64>,
    /// Until when its leases run, by the book: on its own clock, µs.
    pub booked_until: u64,
    /// The entry by which this life registered.
    pub session_since: Option<LogIndex>,
    /// A registration is under way, or paused until then.
    pub registering: u64,
    /// Its monitors as they last described themselves, and how often they had by then.
    pub sight: BTreeMap<u64, (u64, MonitorView)>,
    /// Monitors that it found at its start and that have not answered yet.
    pub finding: BTreeSet<u64>,
    /// Work under way.
    pub flows: BTreeMap<u64, Flow>,
    /// Which flow waits for which answer.
    pub rpcs: BTreeMap<u64, u64>,
    /// Leader: who waits for which entry, and the vote it led under.
    pub waiting: BTreeMap<usize, Vec<(Place, u64, Vote)>>,
    /// What it proposed for itself, by the number of the proposal.
    pub own: BTreeMap<u64, Own>,
    /// It was told to stop, and ends then at the latest.
    pub leaving: Option<u64>,
    /// The end of its absence is on its way into the log until then.
    pub returning: u64,
    /// The mutant's: losses that are handed on, by the number of their proposal.
    pub handed_on: BTreeMap<u64, Arc<Envelope>>,
    /// Leader: what each confirm round is for.
    pub confirms: BTreeMap<u64, ConfirmFor>,
    /// Leader: when it asked for the last confirm that it has, on its clock, and what was committed then.
    pub confirmed: Option<(u64, usize)>,
    /// Leader: what it knows of leases in its term.
    pub term: Option<Term>,
    /// Leader: volumes that nodes do not reach.
    pub volumes_down: BTreeMap<NodeId, BTreeSet<VolumeId>>,
    /// Leader: machines there whose disks answer all the same.
    pub served: BTreeMap<NodeId, BTreeSet<VmId>>,
    /// Files of deleted machines that it removes, by the number of the call.
    pub removing: BTreeMap<u64, Removal>,
    /// Its own watch of each volume.
    pub volume_watch: [VolumeWatch; 2],
    /// When an election is due, real time.
    pub election_at: u64,
    /// When it last heard its leader, or leads and last asked something that its quorum answered, on its own clock.
    pub heard_at: Option<u64>,
    /// When the controllers planned last.
    pub planned_at: u64,
    /// The memory of its planners.
    pub scheduler: cluster_model::scheduling::controller::Scheduler,
    /// The memory of its rule repair and load balancing.
    pub optimizer: cluster_model::scheduling::controller::Optimizer,
    /// What it has seen of open migrations.
    pub supervisor: cluster_model::migration::supervisor::Supervisor,
    /// The ways to volumes that it has heard are cut.
    pub paths: cluster_model::storage::paths::Paths,
    /// Who goes through whom, and since when.
    pub redirects: cluster_model::storage::paths::redirects::Redirects,
}

/// How a node finds out that it does not reach the volume: now and then, and not at the first failure.
#[derive(Clone, Copy, Debug, Default)]
pub struct VolumeWatch {
    /// When it looks next, real time.
    pub next: u64,
    /// Looks that failed in a row.
    pub failures: u32,
}

impl Daemon {
    /// Which life it is, for monitors: the entry by which it registered.
    pub fn session(&self) -> u64 {
        self.session_since.map_or(0, |since| since.0)
    }
}

/// What a daemon proposes for itself.
#[derive(Clone, Debug)]
pub enum Own {
    /// That it is there.
    Registration,
    /// That it will be away.
    Absence,
    /// Leader: that a node is lost, seen in that term; given up then.
    Loss {
        loss: Box<Loss>,
        term: u64,
        until: u64,
    },
}

/// Who waits for a confirm round.
#[derive(Clone, Debug)]
pub enum ConfirmFor {
    /// A flow somewhere: asked then.
    Read { to: Place, rpc: u64, received: u64 },
    /// A node's heartbeat.
    Lease(Beat),
}

/// A heartbeat as its leader received it.
#[derive(Clone, Copy, Debug)]
pub struct Beat {
    /// Whose.
    pub node: usize,
    /// Its number.
    pub sequence: u64,
    /// The newest of them whose reply had come.
    pub heard: u64,
    /// The life of the host.
    pub incarnation: u64,
    /// What it had applied.
    pub applied: usize,
    /// When it came, on the leader's clock.
    pub received: u64,
}

impl ConfirmFor {
    /// When it was asked for, on the leader's clock.
    pub fn received(&self) -> u64 {
        match self {
            ConfirmFor::Read { received, .. } => *received,
            ConfirmFor::Lease(beat) => beat.received,
        }
    }
}

/// What the run counted.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    /// Events.
    pub events: u64,
    /// Faults.
    pub faults: u64,
    /// Cutovers.
    pub cutovers: u64,
    /// Monitors that switched to the copies of their disks.
    pub switches: u64,
    /// Aborted migrations.
    pub aborts: u64,
    /// Nodes declared lost.
    pub losses: u64,
    /// Restarts that the failure tolerance had promised.
    pub promises_kept: u64,
    /// Guests that were let run.
    pub runs: u64,
    /// Flushes that guests were told of.
    pub flushes: u64,
    /// Claims of several files that some acknowledged and others did not.
    pub claims_in_part: u64,
    /// Disks that went along with a machine.
    pub copies: u64,
    /// Times that a monitor was told which snapshots to keep up.
    pub snapshots: u64,
    /// Reverts that began to write.
    pub reverts: u64,
    /// Steps of snapshot merges.
    pub merges: u64,
    /// Machines that were deleted.
    pub deletes: u64,
    /// Machines that were made in the place of a deleted one.
    pub creates: u64,
    /// Guests that went on without a lease, as their machines may.
    pub without_lease: u64,
    /// Guests and monitors that failed.
    pub failed_monitors: u64,
    /// Nodes that were taken out of the cluster.
    pub removals: u64,
    /// Nodes that were let into the group.
    pub let_in: u64,
    /// Changes of the set of voters.
    pub voter_changes: u64,
    /// Snapshots that took the place of a replica's state.
    pub installs: u64,
    /// Daemons that began with a snapshot and the rest of the log.
    pub from_snapshot: u64,
    /// Files that were removed.
    pub files_removed: u64,
    /// Nodes that took another way to a volume.
    pub ways_changed: u64,
    /// Nodes that went on alone.
    pub recoveries: u64,
    /// Machines whose last memory came after their cutover.
    pub post_copies: u64,
}

/// The world.
pub struct World {
    /// Real time, µs.
    pub now: u64,
    queue: Queue,
    /// The one source of chance.
    pub rng: StdRng,
    /// The hosts.
    pub hosts: Vec<Host>,
    /// The storage servers, one or two.
    pub servers: Vec<Server>,
    /// `links[a][b]`: whether what `a` sends reaches `b`; the last ones are the servers.
    pub links: Vec<Vec<bool>>,
    /// Messages lost, in a thousand.
    pub loss_permille: u32,
    /// The longest usual delay.
    pub delay_max: u64,
    /// A place that everything reaches late, and by how much.
    pub congested: Option<(usize, u64)>,
    /// What is broken on purpose.
    pub mutant: Option<Mutant>,
    /// What really happened.
    pub truth: Truth,
    /// Figures.
    pub counts: Counts,
    /// What happened, for people.
    pub timeline: Vec<(u64, String)>,
    /// Whether to keep the timeline.
    pub verbose: bool,
    /// The first thing that must not be.
    pub violation: Option<String>,
    /// Trouble goes on until then.
    pub calm_at: u64,
    /// A host that stands still for an hour, and until when.
    pub asleep: Option<(usize, u64)>,
    /// The run ends then.
    pub end_at: u64,
    /// Somebody sets the lease times again and again: elsewhere they rest, so that what takes long has the time.
    pub sets_leases: bool,
    /// Whether an administrator changes the placement rules, and the leader repairs and balances.
    pub has_rules: bool,
    /// A majority that was lost for good.
    pub recovery: Recovery,
    /// The one fault of the crash matrix, where there is no other.
    pub scene: Option<Scene>,
    /// The one interleaving that it is led to, where nothing else breaks.
    pub drill: Option<Drilled>,
    number: u64,
}

impl World {
    /// A cluster of `hosts` nodes with some machines, as it comes up.
    pub fn new(seed: u64, mutant: Option<Mutant>, verbose: bool) -> World {
        let mut rng = StdRng::seed_from_u64(seed);
        let members = match rng.random_range(0..8) {
            0 | 1 => 5,
            2 => 4,
            _ => 3,
        };
        // Seldom one more is in the log from the start and comes later.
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

    /// A cluster of three in which nothing breaks, and nobody asks for anything.
    pub fn bare(seed: u64, machines: usize, mutant: Option<Mutant>, verbose: bool) -> World {
        World::with(
            StdRng::seed_from_u64(seed),
            [3, 3],
            machines,
            mutant,
            verbose,
        )
    }

    /// Of `count` hosts the first `members` are in the group from the start.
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
        // In every fourth world one machine may run on until the storage refuses it.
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

    /// Runs to the end, or to the first thing that must not be.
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

    /// Puts something into the queue.
    pub fn at(&mut self, at: u64, event: Event) {
        self.queue.push(at.max(self.now), event);
    }

    /// A number that nobody has.
    pub fn number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// A line for people.
    pub fn say(&mut self, line: impl FnOnce() -> String) {
        if self.verbose && self.timeline.len() < TIMELINE_MAX {
            self.timeline.push((self.now, line()));
        }
    }

    /// Something that must not be. A fault put in on purpose is found by the harm that it names, and by nothing else that it
    /// breaks on the way.
    pub fn violate(&mut self, invariant: &str, what: String) {
        let counts = |mutant: Mutant| mutant.harm().contains(&invariant);
        if self.violation.is_none() && self.mutant.is_none_or(counts) {
            self.violation = Some(format!("{invariant}: {what}"));
            self.say(|| format!("VIOLATION of {invariant}"));
        }
    }

    /// A host's clock that never stops, µs since it booted.
    pub fn clock(&self, node: usize) -> u64 {
        let host = &self.hosts[node];
        let real = self.now.saturating_sub(host.booted_at) as i64;
        (real * (1_000_000 + host.drift) / 1_000_000) as u64
    }

    /// A host's wall clock, ms.
    pub fn wall_ms(&self, node: usize) -> u64 {
        (1_700_000_000_000 + self.now / MS).saturating_add_signed(self.hosts[node].wall_off_ms)
    }

    /// When, in real time, that much of a host's clock has passed.
    pub fn after(&self, node: usize, us: u64) -> u64 {
        self.now + (us as i64 * 1_000_000 / (1_000_000 + self.hosts[node].drift)) as u64 + 1
    }

    fn index(&self, place: Place) -> usize {
        match place {
            Place::Daemon(node) | Place::Monitor(node, _) => node,
            Place::Server(server) => self.hosts.len() + server,
        }
    }

    /// Whether what one sends reaches the other now.
    pub fn reaches(&self, from: Place, to: Place) -> bool {
        let (from, to) = (self.index(from), self.index(to));
        from == to || self.links[from][to] && !self.recovery.parts(from, to, self.hosts.len())
    }

    /// The same on the way that is taken: to a storage server perhaps through another node.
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

    /// Sends a message: it may be late, or lost; what goes to the server may wait in a buffer.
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
            // TCP holds it and sends again, also for a process that has died since.
            if stream && self.rng.random_ratio(2, 3) {
                let late = self.now + self.rng.random_range(200 * MS..25 * S);
                self.at(late, Event::Arrive { from, to, message });
            }
            return;
        }
        // A network that loses messages also makes callers ask twice; streams and storage calls are not doubled.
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
                    // The timer's thread is one of several that go on: its vCPUs may be quicker.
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

    /// Whether that life of a daemon is there to do something now; what a stopped process missed comes later.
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
                // Seldom long, and never as long as the settle time: that is what certification measures.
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

    /// On which server a volume is.
    pub fn server(&self, volume: VolumeId) -> usize {
        let known = self.truth.state.volumes.get(&volume);
        known.map_or(0, |known| storage::server(&known.name))
    }

    /// The file of a disk, as whoever looks it up finds it now.
    pub fn file(&self, disk: &cluster_model::Disk) -> File {
        let (server, name) = (self.server(disk.volume), storage::named(&disk.path));
        let known = self.servers[server].disks.get(&name);
        let made = known.map_or(0, |known: &Disk| known.made);
        File { server, name, made }
    }

    /// The files of a machine.
    pub fn files(&self, vm: &Vm) -> Vec<File> {
        vm.disks.iter().map(|disk| self.file(disk)).collect()
    }

    /// The name of a node, for people.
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

    /// The committed log as far as somebody knows it.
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

/// A name that is one.
pub fn name(text: &str) -> Name {
    Name::new(text).unwrap_or_else(|_| unreachable!("{text} is a name"))
}

/// The number of a node in the log: that of the entry by which it joined, each behind its token's.
pub fn node_id(node: usize) -> NodeId {
    NodeId(2 * node as u64 + 1)
}

/// Which node has that number.
pub fn node_of(id: NodeId) -> usize {
    (id.0 as usize - 1) / 2
}

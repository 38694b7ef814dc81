//! Chooses, injects and heals the faults of a chaos run.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::World;
use super::copies::run_log_of;
use super::network::{Network, NetworkFault, Traffic};

/// The processes of a node that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Daemon,
    /// One monitor.
    Monitor,
    Broker,
    All,
}

/// A fault, by node number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL. Healing restarts the processes that the node does not restart itself.
    Kill(usize, Part),
    /// SIGSTOP, and SIGCONT when it is healed.
    Stop(usize, Part),
    /// Drops packets from the second node to the first on all networks; with `true`, in both directions.
    Cut(usize, usize, bool),
    /// Cuts a node off from the other nodes.
    Isolate(usize),
    /// Cuts all nodes off from each other.
    LoseQuorum,
    /// Drops the packets to a node on one network; with `true`, also those from it.
    CutLink(usize, Network, bool),
    /// Cuts and heals a node's link to one network in turn.
    Flap(usize, Network),
    /// Drops a share of the packets on all networks.
    Loss,
    /// Cuts a node off from the storage server.
    CutStorage(usize),
    /// Limits a node's outgoing bandwidth, in Mbit/s.
    Slow(usize, u32),
    /// Kills the storage server.
    KillServer,
    /// Suspends the storage server.
    StopServer,
    /// A node's clocks step: boot time by ms, wall time by s.
    Clock(usize, i64, i64),
}

/// Boot clock steps stay below the margin between a freeze and the node's loss.
const BOOT_STEP_MS: std::ops::RangeInclusive<i64> = 50..=400;
const WALL_STEP_S: std::ops::RangeInclusive<i64> = -86_400..=86_400;
const LOSS_PERCENT: u8 = 5;

/// An injected fault that is not healed yet.
pub struct Active {
    pub fault: Fault,
    /// Identifies the fault in the timeline.
    label: String,
    network: Option<NetworkFault>,
    /// The suspended processes.
    stopped: Vec<Pid>,
    /// The time at which to heal the fault.
    pub until: tokio::time::Instant,
}

impl Fault {
    /// Chooses a random fault and its duration.
    pub fn draw(rng: &mut StdRng, nodes: usize) -> (Fault, Duration) {
        let node = rng.random_range(0..nodes);
        let other = (node + rng.random_range(1..nodes)) % nodes;
        let parts = [Part::Daemon, Part::Monitor, Part::Broker, Part::All];
        let part = *parts.choose(rng).unwrap_or(&Part::All);
        let short = Duration::from_millis(rng.random_range(100..4_000));
        let long = Duration::from_millis(rng.random_range(300..6_000));
        // Enough for a failover while the former owner is still cut off.
        let longer = Duration::from_millis(rng.random_range(300..12_000));
        let network = *Network::CLUSTER.choose(rng).unwrap_or(&Network::First);
        match rng.random_range(0..120) {
            0..22 => (Fault::Kill(node, part), long),
            22..42 => (Fault::Stop(node, part), long),
            42..50 => (Fault::Cut(node, other, rng.random_bool(0.5)), long),
            50..64 => (Fault::Isolate(node), longer),
            64..69 => (Fault::LoseQuorum, long),
            69..76 => (Fault::CutLink(node, network, rng.random_bool(0.5)), long),
            76..80 => (Fault::Flap(node, network), longer),
            80..84 => (Fault::Loss, long),
            84..94 => (Fault::CutStorage(node), long),
            94..100 => (Fault::Slow(node, rng.random_range(5..200)), long),
            100..106 => (Fault::KillServer, short),
            106..111 => (Fault::StopServer, short),
            _ => {
                let (boot_ms, wall_s) = if rng.random_bool(0.5) {
                    (rng.random_range(BOOT_STEP_MS), 0)
                } else {
                    (0, rng.random_range(WALL_STEP_S))
                };
                (Fault::Clock(node, boot_ms, wall_s), Duration::ZERO)
            }
        }
    }

    /// The kind, for counting.
    pub fn kind(&self) -> String {
        let part = |part: &Part| format!("{part:?}").to_lowercase();
        match self {
            Fault::Kill(_, which) => format!("kill {}", part(which)),
            Fault::Stop(_, which) => format!("stop {}", part(which)),
            Fault::Cut(_, _, false) => "cut one way".into(),
            Fault::Cut(_, _, true) => "cut both ways".into(),
            Fault::Isolate(_) => "isolate".into(),
            Fault::LoseQuorum => "lose quorum".into(),
            Fault::CutLink(_, _, false) => "cut link one way".into(),
            Fault::CutLink(_, _, true) => "cut link both ways".into(),
            Fault::Flap(..) => "flap link".into(),
            Fault::Loss => "lose packets".into(),
            Fault::CutStorage(_) => "cut storage".into(),
            Fault::Slow(..) => "slow link".into(),
            Fault::KillServer => "kill server".into(),
            Fault::StopServer => "stop server".into(),
            Fault::Clock(_, 0, _) => "step wall clock".into(),
            Fault::Clock(..) => "step boot clock".into(),
        }
    }

    /// Injects the fault if it is one of the switches. `nodes` has the names of all nodes.
    fn inject_in_network(&self, nodes: &[&str]) -> anyhow::Result<Option<NetworkFault>> {
        let to = |networks: &[Network], node: usize, from: &[&str], both: bool| {
            if both {
                Traffic::between(networks, from, &[nodes[node]])
            } else {
                Traffic::one_way(networks, from, &[nodes[node]])
            }
        };
        let all = &Network::CLUSTER;
        let members = [nodes, &["nfs"]].concat();
        Ok(Some(match *self {
            Fault::Cut(node, other, both) => to(all, node, &[nodes[other]], both).cut()?,
            Fault::Isolate(node) => to(all, node, nodes, true).cut()?,
            Fault::LoseQuorum => Traffic::between(all, nodes, nodes).cut()?,
            Fault::CutLink(node, network, both) => to(&[network], node, nodes, both).cut()?,
            Fault::Flap(node, network) => to(&[network], node, nodes, true).flap(),
            Fault::Loss => Traffic::between(all, &members, &members).lose(LOSS_PERCENT)?,
            Fault::CutStorage(node) => to(all, node, &["nfs"], true).cut()?,
            _ => return Ok(None),
        }))
    }

    /// Whether the two faults cannot be active together.
    fn collides(&self, other: &Fault) -> bool {
        let node = |fault: &Fault| match fault {
            Fault::Kill(node, _) | Fault::Stop(node, _) => Some(*node),
            _ => None,
        };
        let server = |fault: &Fault| matches!(fault, Fault::KillServer | Fault::StopServer);
        let slow = |fault: &Fault| match fault {
            Fault::Slow(node, _) => Some(*node),
            _ => None,
        };
        (node(self).is_some() && node(self) == node(other))
            || (slow(self).is_some() && slow(self) == slow(other))
            || (server(self) && server(other))
    }
}

/// The active faults.
#[derive(Default)]
pub struct Faults {
    active: Vec<Active>,
    count: u64,
    /// Each node's clock shifts, ns.
    shifts: BTreeMap<usize, (i64, i64)>,
}

impl Faults {
    /// Returns the time at which the next fault must be healed.
    pub fn next_end(&self) -> Option<tokio::time::Instant> {
        self.active.iter().map(|active| active.until).min()
    }

    pub fn active(&self) -> usize {
        self.active.len()
    }

    /// Injects a fault, unless it conflicts with an active one.
    pub fn inject(
        &mut self,
        world: &mut World,
        fault: Fault,
        lasts: Duration,
        rng: &mut StdRng,
    ) -> anyhow::Result<()> {
        if self
            .active
            .iter()
            .any(|active| fault.collides(&active.fault))
        {
            return Ok(());
        }
        self.count += 1;
        let label = format!("fault{}", self.count);
        let mut stopped = Vec::new();
        world.timeline.note(
            "fault",
            format!("{label} {fault:?} for {} ms", lasts.as_millis()),
        );
        world.count_fault(&fault.kind());
        let nodes = world.cluster.local.nodes.iter();
        let names: Vec<&str> = nodes.map(|node| node.name.as_str()).collect();
        let network = fault.inject_in_network(&names)?;
        match &fault {
            Fault::Kill(node, Part::All) => {
                let monitors: Vec<_> = world
                    .processes(*node, Part::All, rng)
                    .into_iter()
                    .filter_map(run_log_of)
                    .collect();
                world.cluster.local.kill_node(*node);
                world.fault_log.killed(monitors);
            }
            Fault::Kill(node, Part::Daemon) => world.cluster.local.kill_clusterd(*node),
            Fault::Kill(node, part) => {
                for pid in world.processes(*node, *part, rng) {
                    let monitor = run_log_of(pid);
                    // The process may have exited already.
                    let _ = kill(pid, Signal::SIGKILL);
                    world.fault_log.killed(monitor);
                }
            }
            Fault::Stop(node, part) => {
                stopped = world.processes(*node, *part, rng);
                // Only its monitor stops QEMU at the deadline, so the beacon would go on sending beside its successor.
                stopped.retain(|pid| !world.is_beacon_monitor(*pid));
            }
            Fault::Slow(node, mbit) => world.networks[*node].slow(*mbit)?,
            Fault::KillServer => world.server.kill(&world.cluster.local),
            Fault::StopServer => stopped = world.server.processes(&world.cluster.local),
            Fault::Clock(node, boot_ms, wall_s) => {
                let shift = self.shifts.entry(*node).or_default();
                shift.0 += boot_ms * 1_000_000;
                shift.1 = wall_s * 1_000_000_000;
                let path = world.cluster.local.nodes[*node].folder.join("clock");
                host_util::clock::write_shifts(&path, shift.0, shift.1)?;
                let name = &world.cluster.local.nodes[*node].name;
                world.fault_log.stepped(name, shift.0);
                return Ok(());
            }
            _ => {}
        }
        for pid in &stopped {
            // The process may have exited already.
            let _ = kill(*pid, Signal::SIGSTOP);
            if let Some(monitor) = run_log_of(*pid) {
                world.fault_log.stopped(monitor);
            }
        }
        self.active.push(Active {
            fault,
            label,
            network,
            stopped,
            until: tokio::time::Instant::now() + lasts,
        });
        Ok(())
    }

    /// Heals the expired faults, or all faults.
    pub fn heal(&mut self, world: &mut World, all: bool) -> anyhow::Result<()> {
        let now = tokio::time::Instant::now();
        let due = self
            .active
            .extract_if(.., |active| all || active.until <= now)
            .collect::<Vec<_>>();
        for active in due {
            world
                .timeline
                .note("healed", format!("{} {:?}", active.label, active.fault));
            active.network.map(NetworkFault::heal).transpose()?;
            match &active.fault {
                Fault::Kill(node, Part::Daemon | Part::All) => world
                    .cluster
                    .local
                    .start_node(*node)
                    .context("a killed node does not start again")?,
                Fault::Stop(..) | Fault::StopServer => {
                    for pid in &active.stopped {
                        if let Some(monitor) = run_log_of(*pid) {
                            let kicked = super::user_mode::kick_vcpus(*pid);
                            world.fault_log.resumed(&monitor, kicked);
                        }
                        // The process may have exited already.
                        let _ = kill(*pid, Signal::SIGCONT);
                    }
                }
                Fault::Slow(node, _) => world.networks[*node].fast()?,
                Fault::KillServer => world.server.start(&mut world.cluster.local)?,
                _ => {}
            }
        }
        Ok(())
    }
}

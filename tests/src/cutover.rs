//! Tests the cutover's failure table (ARCHITECTURE.md) on real processes.
//!
//! Each row holds a live migration at a failpoint or during the memory copy, injects faults, and lists the allowed
//! outcomes. Afterwards exactly one monitor must run the VM, and no flushed block may be lost. The outcome is derived
//! from the guest's own checks, the remaining processes and the Raft log.
//!
//! The source reports *quiet* once the guest is paused and its disks are flushed. The destination then *claims* the
//! disks for its fencing token. The migration is *in doubt* until the log commits a cutover or an abort.
//!
//! ```text
//!  recover, assign roles ─► arm failpoints ─► migrate ─► hold ─► actions ─► check the outcome
//!      ▲                                                                        │
//!      └───────────────── the next row reuses the cluster and VM ───────────────┘
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;

pub mod children;
mod isolation;
pub mod matrix;
mod runner;
mod table;

use matrix::{Fault, Step};
pub use runner::Guest;
use runner::Runner;

/// A node's role in a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Source,
    Destination,
    /// The uninvolved node.
    Third,
}

/// The state of the migration when a row's actions begin.
#[derive(Clone, Copy, Debug)]
pub enum Point {
    /// Memory is being copied.
    Copying,
    /// All of these failpoints are holding.
    Held(&'static [(Role, &'static str)]),
    /// The first failpoint is holding; the others are armed and hold when reached.
    HeldThen((Role, &'static str), &'static [(Role, &'static str)]),
}

/// One step of a row: a fault, a repair or a wait.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Kills all processes of the node, like a power failure.
    KillHost(Role),
    /// Kills only `clusterd`.
    KillDaemon(Role),
    StartDaemon(Role),
    KillMonitor(Role),
    /// Kills the named child process of the monitor.
    KillChild(Role, &'static str),
    /// Sends SIGSTOP to `clusterd`.
    StopDaemon(Role),
    /// Cuts both directions.
    Cut(Role, Role),
    /// Cuts only the direction from the first node to the second.
    CutOneWay(Role, Role),
    /// Cuts the node off from the other nodes and the storage.
    Isolate(Role),
    /// Cuts the node off from the other nodes only.
    IsolateFromNodes(Role),
    /// Restores all links.
    Heal,
    /// Disarms all failpoints.
    Release,
    /// Waits until the failpoint holds.
    Reached(Role, &'static str),
    /// Waits until the node has applied the cutover.
    Applied(Role),
    /// Waits until the node is declared lost.
    Lost(Role),
    /// Waits until the node is declared isolated.
    Isolated(Role),
    /// Checks that the node's guest stays paused until the other nodes have decided the migration.
    StaysStopped(Role),
    /// Checks that the node's guest stays paused for one second.
    WaitsStopped(Role),
    /// Waits until the guest is paused for the cutover. Its disks need not be drained yet.
    Stops(Role),
    StopStorage,
    StartStorage,
}

/// The VM's state after a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The migration is aborted, and the VM continues on the source without a reboot.
    Continues,
    /// Like `Continues`, but under a new fencing token, as after *quiet*.
    ContinuesRekeyed,
    /// The cutover commits, and the VM continues on the destination without a reboot.
    Moves,
    /// Failover boots the VM exactly once, and the guest finds every flushed block.
    Restarts,
}

/// The event that delays the log's decision after the last fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecisionDelay {
    /// No delay: the proposer learns of the fault at once.
    Prompt,
    /// The timeout of a silent channel or storage server, or a daemon's restart.
    ChannelTimeout,
    /// The election of another leader.
    Election,
    /// The loss of a node.
    NodeLoss,
    /// The destination's wait for the source to connect, or the source's equally long attempt to reconnect.
    ConnectTimeout,
}

impl DecisionDelay {
    /// Returns the time limit. Each includes the 3 s that the simulation allows when both sides reach the log. A node
    /// is lost after 2.8 s (fast leases) or 6.5 s. A channel times out after 1.5 s of silence or 10 s of connecting,
    /// and a destination waits 30 s for its source. The remainder allows for a busy host.
    pub fn at_most(self) -> Duration {
        Duration::from_secs(match self {
            DecisionDelay::Prompt => 6,
            DecisionDelay::Election => 10,
            DecisionDelay::NodeLoss | DecisionDelay::ChannelTimeout => 20,
            DecisionDelay::ConnectTimeout => 45,
        })
    }
}

/// A row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub name: &'static str,
    pub leader: Role,
    pub point: Point,
    pub actions: &'static [Action],
    /// The allowed outcomes. If a cutover races with an abort, the first log entry wins.
    pub outcomes: &'static [Outcome],
    pub delay: DecisionDelay,
    pub cell: Option<(Step, Fault)>,
    /// Whether pre-merge CI runs the row. The long tier runs all rows.
    pub pre_merge: bool,
    /// Whether the cluster has storage leases.
    storage_leases: bool,
}

/// The settings that a row needs. Rows with the same profile share a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Profile {
    /// A restarted daemon must return before its node is declared lost, which needs longer leases.
    restarts_daemon: bool,
    storage_leases: bool,
}

/// Returns the rows of the failure table, then the additional rows of the crash matrix and those with an isolated node.
pub fn rows() -> impl Iterator<Item = &'static Row> {
    table::ROWS
        .iter()
        .chain(matrix::ROWS)
        .chain(isolation::ROWS)
}

/// Creates a long-tier row that expects a prompt decision.
const fn row(
    name: &'static str,
    leader: Role,
    point: Point,
    actions: &'static [Action],
    outcomes: &'static [Outcome],
) -> Row {
    Row {
        name,
        leader,
        point,
        actions,
        outcomes,
        delay: DecisionDelay::Prompt,
        cell: None,
        pre_merge: false,
        storage_leases: true,
    }
}

impl Row {
    /// Assigns the row to a cell of the crash matrix.
    const fn at(self, step: Step, fault: Fault) -> Row {
        Row {
            cell: Some((step, fault)),
            ..self
        }
    }

    const fn decided(self, delay: DecisionDelay) -> Row {
        Row { delay, ..self }
    }

    /// Without storage leases, a node that reaches only the storage is lost instead of isolated.
    const fn without_storage_leases(self) -> Row {
        Row {
            storage_leases: false,
            ..self
        }
    }

    pub fn title(&self) -> String {
        match self.cell {
            Some((step, fault)) => format!("{step:?} × {fault:?}: {}", self.name),
            None => self.name.to_owned(),
        }
    }

    pub fn failpoints(&self) -> Vec<&'static str> {
        let names = |held: &[(Role, &'static str)]| held.iter().map(|(_, name)| *name).collect();
        match self.point {
            Point::Copying => Vec::new(),
            Point::Held(held) => names(held),
            Point::HeldThen((_, first), later) => {
                let mut all: Vec<_> = names(later);
                all.push(first);
                all
            }
        }
    }

    fn profile(&self) -> Profile {
        let starts = |action: &Action| matches!(action, Action::StartDaemon(_));
        Profile {
            restarts_daemon: self.actions.iter().any(starts),
            storage_leases: self.storage_leases,
        }
    }
}

/// Runs the rows, on one cluster per lease profile, and reports all that fail. A failed row keeps its cluster's logs,
/// and the next row gets a new cluster.
pub async fn play(guest: Guest, rows: &[&Row]) -> anyhow::Result<()> {
    play_over(None, guest, rows).await
}

/// Like [`play`], with that value of `migration_transport`.
pub async fn play_over(transport: Option<&str>, guest: Guest, rows: &[&Row]) -> anyhow::Result<()> {
    let mut wrong = Vec::new();
    let profiles: BTreeSet<Profile> = rows.iter().map(|row| row.profile()).collect();
    for profile in profiles {
        let mut current: Option<Runner> = None;
        for row in rows.iter().filter(|row| row.profile() == profile) {
            let begun = std::time::Instant::now();
            let mut here = match current.take() {
                Some(current) => current,
                None => Runner::set(guest, profile, transport).await?,
            };
            match here.play(row).await {
                Ok(outcome) => {
                    let took = begun.elapsed();
                    println!("{}: {outcome}, {took:.1?} in all", row.title());
                    current = Some(here);
                }
                Err(error) => {
                    let kept = here.cluster.keep_logs();
                    let line = format!("{}: {error:#} (kept: {kept:?})", row.title());
                    println!("FAILED {line}");
                    wrong.push(line);
                }
            }
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

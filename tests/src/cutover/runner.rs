//! Runs rows of the cutover failure table: assigns roles to three nodes and holds a migration at the row's point.
//!
//! `actions` then injects the faults, and `outcome` checks that one copy of the VM runs, with intact data.

mod actions;
mod outcome;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use host_util::testing::{by_tier, wait_until};
use proto::admin::{
    MigrationListRequest, MigrationState, MigrationView, NodeState, Settings, SettingsSetRequest,
    VmMigrateRequest, VmState, VmView,
};
use vmm::builtin::devices::selfcheck::witness::{self, WitnessEvent};

use super::{Outcome, Point, Profile, Role, Row};
use crate::cluster::{Leases, Setup, TestCluster, TestVm};
use crate::counter::{self, counted, counts_beyond};

const VM: &str = "vm-a";
/// A row without a failpoint begins once `1 / UNDER_WAY_DIVISOR` seconds' worth of data has been sent.
const UNDER_WAY_DIVISOR: u64 = 12;
const ROLES: [Role; 3] = [Role::Source, Role::Destination, Role::Third];

/// A cluster with one VM, reused for consecutive rows.
pub(super) struct Runner {
    pub(super) cluster: TestCluster,
    guest: Guest,
    slow_bytes_s: u64,
}

/// The guest under test, which determines how progress and reboots are observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guest {
    /// The built-in self-checking guest.
    SelfChecking,
    /// A boot record that counts on its disk, on QEMU.
    Counting,
}

impl Guest {
    /// A bandwidth limit at which its memory takes seconds to copy. The QEMU guest compresses from 33 MB to 4 MB.
    fn slow_bytes_s(self, transport: Option<&str>) -> u64 {
        match (self, transport) {
            (Guest::SelfChecking, _) | (_, Some("tcp")) => 12 << 20,
            (Guest::Counting, _) => 1 << 20,
        }
    }

    async fn boots(self, cluster: &TestCluster) -> anyhow::Result<usize> {
        Ok(match self {
            Guest::SelfChecking => boots(&cluster.witness_path(VM))?,
            Guest::Counting => counted(cluster, VM).await?.boots as usize,
        })
    }

    /// Waits until the guest makes progress.
    async fn progress(self, cluster: &TestCluster) -> anyhow::Result<()> {
        match self {
            Guest::SelfChecking => cluster.wait_progress(VM).await.map(drop),
            Guest::Counting => {
                let now = counted(cluster, VM).await?;
                counts_beyond(cluster, VM, now.number).await.map(drop)
            }
        }
    }
}

/// The number of holds at one failpoint, by log file.
type Holds = BTreeMap<PathBuf, usize>;

/// The state of one row in progress.
struct RowRun<'a> {
    cluster: &'a mut TestCluster,
    guest: Guest,
    slow_bytes_s: u64,
    /// The counting guest's counter before the row.
    number: u32,
    source: String,
    destination: String,
    third: String,
    before: VmView,
    boots: usize,
    migration: String,
    /// The hold counts of the row's failpoints before the row began.
    held: Vec<(Role, &'static str, Holds)>,
    /// The isolated node, whose view of the migration is stale.
    isolated: Option<Role>,
    /// The time of the last action that can delay the log's decision.
    delay_since: Instant,
}

/// A row's outcome, and the time that the log took to decide.
#[derive(Debug)]
pub(super) struct RowResult {
    outcome: Outcome,
    delay: Duration,
}

impl std::fmt::Display for RowResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}, decided in {:.1?}", self.outcome, self.delay)
    }
}

impl Runner {
    /// Starts the cluster and its VM.
    pub(super) async fn set(
        guest: Guest,
        profile: Profile,
        transport: Option<&str>,
    ) -> anyhow::Result<Runner> {
        let leases = if profile.restarts_daemon {
            Leases::Short
        } else {
            Leases::Fast
        };
        let setup = Setup {
            relay: true,
            ..Setup::new(3, leases)
        };
        let cluster = TestCluster::start(setup).await?;
        // Repeated kills must not quarantine a node or hold the VM.
        let request = SettingsSetRequest {
            change: Some(clusterctl::client::change(None, "test")),
            settings: Some(Settings {
                losses_max: Some(200),
                crashes_max: Some(200),
                migration_transport: transport.map(Into::into),
                ..Settings::default()
            }),
            prune: false,
        };
        cluster.api().await?.api.settings_set(request).await?;
        if !profile.storage_leases {
            cluster.turn_off_storage_leases("n1").await?;
        }
        match guest {
            Guest::SelfChecking => drop(cluster.create(&TestVm::small(VM)).await?),
            Guest::Counting => {
                counter::start(&cluster, VM, "n1").await?;
                // The guest reboots itself when it has counted to 20.
                counts_beyond(&cluster, VM, 25).await?;
            }
        }
        Ok(Runner {
            cluster,
            guest,
            slow_bytes_s: guest.slow_bytes_s(transport),
        })
    }

    pub(super) async fn play(&mut self, row: &Row) -> anyhow::Result<RowResult> {
        self.recover().await.context("before the row")?;
        let (source, destination, third) = self.assign_roles(row.leader).await?;
        let before = self.cluster.wait_running(VM).await?;
        self.guest.progress(&self.cluster).await?;
        let boots = self.guest.boots(&self.cluster).await?;
        let number = match self.guest {
            Guest::SelfChecking => 0,
            Guest::Counting => counted(&self.cluster, VM).await?.number,
        };
        let mut run = RowRun {
            cluster: &mut self.cluster,
            guest: self.guest,
            slow_bytes_s: self.slow_bytes_s,
            number,
            source,
            destination,
            third,
            before,
            boots,
            migration: String::new(),
            held: Vec::new(),
            isolated: None,
            delay_since: Instant::now(),
        };
        run.begin(row).await?;
        let logs = run.logs();
        run.delay_since = Instant::now();
        for action in row.actions {
            run.act(*action)
                .await
                .with_context(|| format!("{action:?}"))?;
        }
        run.disarm()?;
        let delay = run.decided().await?;
        let outcome = run.outcome(row.outcomes).await?;
        for log in logs {
            let log = std::io::read_to_string(log)?;
            ensure!(!has_run_by_itself(&log), "{log}");
        }
        // Only the long tier has the host to itself.
        ensure!(
            by_tier(true, delay <= row.delay.at_most()),
            "{outcome:?}, but decided only after {delay:.1?}: later than {:?} allows",
            row.delay
        );
        Ok(RowResult { outcome, delay })
    }

    /// Undoes the previous row's faults and waits for a healthy cluster.
    async fn recover(&mut self) -> anyhow::Result<()> {
        self.cluster.relay.heal_all();
        if self.cluster.local.nfs.pid == 0 {
            self.cluster.local.start_nfs()?;
        }
        for at in 0..self.cluster.local.nodes.len() {
            let node = &self.cluster.local.nodes[at];
            std::fs::write(node.folder.join("failpoints"), "")?;
            if node.pid == 0 {
                self.cluster.local.start_node(at)?;
            }
        }
        // A restarted node may still be catching up with the log.
        wait_until("every node knowing where the machine runs", async || {
            let mut seen = BTreeSet::new();
            for node in &self.cluster.local.nodes {
                let Ok(vm) = self.cluster.seen_by(VM, &node.name).await else {
                    return Ok(None);
                };
                let runs = vm.state() == VmState::Running;
                seen.insert((vm.node, vm.token, runs));
            }
            let agreed = seen.len() == 1 && seen.iter().all(|(_, _, runs)| *runs);
            Ok(agreed.then_some(()))
        })
        .await?;
        // It may not know yet that it was declared lost, so its own view is not enough.
        wait_until("every node up", async || {
            for observer in &self.cluster.local.nodes {
                let mut api = self.cluster.api_of(&observer.name).await?.api;
                let request = proto::admin::NodeListRequest {};
                let nodes = api.node_list(request).await?.into_inner().nodes;
                let up = nodes.iter().filter(|node| node.state() == NodeState::Up);
                let led = nodes.iter().any(|node| node.leader);
                if up.count() != self.cluster.local.nodes.len() || !led {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        })
        .await
    }

    /// Returns the source, destination and third node so that the leader has the given role. May migrate the VM.
    async fn assign_roles(&mut self, leader: Role) -> anyhow::Result<(String, String, String)> {
        let leads = self.cluster.leader().await?;
        let here = self.cluster.wait_running(VM).await?.node;
        let others = |not: &[&str]| -> Vec<String> {
            let names = self.cluster.local.nodes.iter().map(|node| &node.name);
            let names = names.filter(|name| !not.contains(&name.as_str()));
            names.cloned().collect()
        };
        let source = match leader {
            Role::Source => leads.clone(),
            Role::Destination | Role::Third if here != leads => here.clone(),
            Role::Destination | Role::Third => others(&[&leads])[0].clone(),
        };
        if source != here {
            let end = self.cluster.migrate(VM, &source).await?;
            ensure!(
                end.state() == MigrationState::CutOver,
                "not moved to {source}: {}",
                end.reason
            );
        }
        let destination = match leader {
            Role::Destination => leads.clone(),
            Role::Source => others(&[&source])[0].clone(),
            Role::Third => others(&[&source, &leads])[0].clone(),
        };
        let third = others(&[&source, &destination])[0].clone();
        Ok((source, destination, third))
    }
}

impl RowRun<'_> {
    fn name(&self, role: Role) -> &str {
        match role {
            Role::Source => &self.source,
            Role::Destination => &self.destination,
            Role::Third => &self.third,
        }
    }

    fn index(&self, role: Role) -> anyhow::Result<usize> {
        Ok(self.cluster.local.index_of(self.name(role))?)
    }

    fn folder(&self, role: Role) -> anyhow::Result<&Path> {
        Ok(&self.cluster.local.nodes[self.index(role)?].folder)
    }

    fn disarm(&self) -> anyhow::Result<()> {
        for role in ROLES {
            self.cluster.arm(self.name(role), "")?;
        }
        Ok(())
    }

    /// Arms the failpoints, starts the migration, and waits until it reaches the row's point.
    async fn begin(&mut self, row: &Row) -> anyhow::Result<()> {
        let (first, later): (&[_], &[_]) = match &row.point {
            Point::Copying => (&[], &[]),
            Point::Held(held) => (held, &[]),
            Point::HeldThen(first, later) => (std::slice::from_ref(first), later),
        };
        for &(role, name) in first.iter().chain(later) {
            let before = self.holds(role, name)?;
            self.held.push((role, name, before));
        }
        for role in ROLES {
            let mine = first
                .iter()
                .chain(later)
                .filter(|(whose, _)| *whose == role);
            let armed: Vec<String> = mine.map(|(_, name)| format!("{name}=hold")).collect();
            self.cluster.arm(self.name(role), &armed.join(","))?;
        }
        let slow = matches!(row.point, Point::Copying);
        let slow_bytes_s = self.slow_bytes_s;
        let request = VmMigrateRequest {
            change: Some(clusterctl::client::change(None, "test")),
            name: VM.into(),
            to: self.destination.clone(),
            bandwidth_max_bytes_s: if slow { slow_bytes_s } else { 0 },
            ..VmMigrateRequest::default()
        };
        let reply = self.cluster.api().await?.api.vm_migrate(request).await?;
        let begun = reply.into_inner().migration;
        self.migration = begun.context("the migration has no id")?.id;
        if slow {
            wait_until("memory on its way", async || {
                let view = self.view().await?;
                Ok((view.sent_bytes > slow_bytes_s / UNDER_WAY_DIVISOR).then_some(()))
            })
            .await?;
        }
        for &(role, name) in first {
            self.reached(role, name).await?;
        }
        Ok(())
    }

    /// Counts the holds at a failpoint in the log of each of the node's processes.
    fn holds(&self, role: Role, failpoint: &str) -> anyhow::Result<Holds> {
        let folder = self.folder(role)?;
        let mut logs = vec![folder.join("clusterd.log")];
        let monitors = monitors(folder).into_iter();
        logs.extend(monitors.map(|monitor| monitor.join("log")));
        let quoted = format!("\"{failpoint}\"");
        let held = |line: &&str| line.contains("failpoint holds") && line.contains(&quoted);
        let count = |log: PathBuf| {
            // A monitor's directory may disappear at any time.
            let text = std::fs::read(&log).unwrap_or_default();
            let text = String::from_utf8_lossy(&text);
            (log, text.lines().filter(held).count())
        };
        Ok(logs.into_iter().map(count).collect())
    }

    async fn reached(&self, role: Role, name: &str) -> anyhow::Result<()> {
        let known = self
            .held
            .iter()
            .find(|held| (held.0, held.1) == (role, name));
        let before = &known.context("the row does not arm it")?.2;
        wait_until(&format!("{role:?} held at {name}"), async || {
            let now = self.holds(role, name)?;
            let again = now
                .iter()
                .any(|(log, count)| count > before.get(log).unwrap_or(&0));
            Ok(again.then_some(()))
        })
        .await
    }

    async fn view(&self) -> anyhow::Result<MigrationView> {
        let request = MigrationListRequest {
            all: true,
            vm: String::new(),
            ..Default::default()
        };
        let mut api = match self.isolated {
            Some(role) => self.api_without(role).await?,
            None => self.cluster.api().await?,
        };
        let list = api.api.migration_list(request).await?.into_inner();
        let mut views = list.migrations.into_iter();
        let id = &self.migration;
        views
            .find(|view| view.id == *id)
            .with_context(|| format!("{id} is gone"))
    }

    /// Opens the current monitors' logs, so that they stay readable after their deletion.
    fn logs(&self) -> Vec<File> {
        let all = self
            .cluster
            .local
            .nodes
            .iter()
            .flat_map(|node| monitors(&node.folder));
        all.filter_map(|folder| File::open(folder.join("log")).ok())
            .collect()
    }
}

/// Whether QEMU resumed the guest on its own, which is allowed only when a cutover is abandoned before *quiet*.
fn has_run_by_itself(log: &str) -> bool {
    log.match_indices("resumed the guest unexpectedly")
        .any(|(at, _)| {
            let last = log[..at].rsplit(" event=").next().unwrap_or_default();
            !last.starts_with("pausing for a cutover") && !last.starts_with("abandoning a cutover")
        })
}

fn monitors(node: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(node.join("vms")) else {
        return Vec::new();
    };
    entries.flatten().map(|entry| entry.path()).collect()
}

fn boots(witness: &Path) -> anyhow::Result<usize> {
    let events = witness::read(witness)?;
    let boots = events
        .iter()
        .filter(|event| matches!(event, WitnessEvent::Found { .. }));
    Ok(boots.count())
}

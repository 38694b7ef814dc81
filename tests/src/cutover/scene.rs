//! Runs rows of the cutover failure table: assigns roles to three nodes and holds a migration at the row's point.
//!
//! `actions` then injects the faults, and `outcome` checks that one copy of the VM runs, with intact data.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use proto::admin::{
    MigrationListRequest, MigrationState, MigrationView, NodeListRequest, NodeState, Settings,
    SettingsSetRequest, VmMigrateRequest, VmState, VmView,
};
use proto::monitor as wire;
use proto::monitor::monitor_client::MonitorClient;
use vmm::builtin::devices::selfcheck::witness::{self, WitnessEvent};

use super::{Deed, Outcome, Party, Point, Row};
use crate::cluster::{Machine, Setup, TestCluster};
use crate::counter::{self, counted, counts_beyond};
use crate::ensure_data;

const VM: &str = "vm-a";
/// A row without a failpoint begins once `1 / UNDER_WAY_DIVISOR` seconds' worth of data has been sent.
const UNDER_WAY_DIVISOR: u64 = 12;
const PARTIES: [Party; 3] = [Party::Source, Party::Destination, Party::Third];

/// A cluster with one VM, reused for consecutive rows.
pub(super) struct Stage {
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
struct Scene<'a> {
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
    held: Vec<(Party, &'static str, Holds)>,
    /// The isolated node, whose view of the migration is stale.
    away: Option<Party>,
    /// The time of the last action that can delay the log's decision.
    doubt_since: Instant,
}

/// A row's outcome, and the time that the log took to decide.
#[derive(Debug)]
pub(super) struct Played {
    outcome: Outcome,
    doubt: Duration,
}

impl std::fmt::Display for Played {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}, decided in {:.1?}", self.outcome, self.doubt)
    }
}

impl Stage {
    /// Starts the cluster and its VM. `patient` selects the default leases instead of the fast ones.
    pub(super) async fn set(
        guest: Guest,
        patient: bool,
        transport: Option<&str>,
    ) -> anyhow::Result<Stage> {
        let setup = Setup {
            fast: !patient,
            ..Setup::default()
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
        };
        cluster.api().await?.api.settings_set(request).await?;
        match guest {
            Guest::SelfChecking => drop(cluster.create(&Machine::small(VM)).await?),
            Guest::Counting => {
                counter::start(&cluster, VM, "n1").await?;
                // The guest reboots itself when it has counted to 20.
                counts_beyond(&cluster, VM, 25).await?;
            }
        }
        Ok(Stage {
            cluster,
            guest,
            slow_bytes_s: guest.slow_bytes_s(transport),
        })
    }

    pub(super) async fn play(&mut self, row: &Row) -> anyhow::Result<Played> {
        self.recover().await.context("before the row")?;
        let (source, destination, third) = self.cast(row.leader).await?;
        let before = self.cluster.wait_running(VM).await?;
        self.guest.progress(&self.cluster).await?;
        let boots = self.guest.boots(&self.cluster).await?;
        let number = match self.guest {
            Guest::SelfChecking => 0,
            Guest::Counting => counted(&self.cluster, VM).await?.number,
        };
        let mut scene = Scene {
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
            away: None,
            doubt_since: Instant::now(),
        };
        scene.begin(row).await?;
        let logs = scene.logs();
        scene.doubt_since = Instant::now();
        for deed in row.deeds {
            scene
                .act(*deed)
                .await
                .with_context(|| format!("{deed:?}"))?;
        }
        scene.disarm()?;
        let doubt = scene.decided().await?;
        let outcome = scene.outcome(row.outcomes).await?;
        for log in logs {
            let log = std::io::read_to_string(log)?;
            ensure!(!has_run_by_itself(&log), "{log}");
        }
        ensure!(
            doubt <= row.doubt.at_most(),
            "{outcome:?}, but decided only after {doubt:.1?}: later than {:?} allows",
            row.doubt
        );
        Ok(Played { outcome, doubt })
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
        self.cluster
            .wait("every node knowing where the machine runs", async || {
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
        self.cluster
            .wait("every node up", async || {
                let nodes = self.cluster.nodes().await?;
                let up = nodes
                    .iter()
                    .filter(|node| node.state() == NodeState::Up)
                    .count();
                let led = nodes.iter().any(|node| node.leader);
                Ok((up == self.cluster.local.nodes.len() && led).then_some(()))
            })
            .await
    }

    /// Returns the source, destination and third node so that the leader has the given role. May migrate the VM.
    async fn cast(&mut self, leader: Party) -> anyhow::Result<(String, String, String)> {
        let leads = self.cluster.leader().await?;
        let here = self.cluster.wait_running(VM).await?.node;
        let others = |not: &[&str]| -> Vec<String> {
            let names = self.cluster.local.nodes.iter().map(|node| &node.name);
            let names = names.filter(|name| !not.contains(&name.as_str()));
            names.cloned().collect()
        };
        let source = match leader {
            Party::Source => leads.clone(),
            Party::Destination | Party::Third if here != leads => here.clone(),
            Party::Destination | Party::Third => others(&[&leads])[0].clone(),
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
            Party::Destination => leads.clone(),
            Party::Source => others(&[&source])[0].clone(),
            Party::Third => others(&[&source, &leads])[0].clone(),
        };
        let third = others(&[&source, &destination])[0].clone();
        Ok((source, destination, third))
    }
}

impl Scene<'_> {
    fn name(&self, party: Party) -> &str {
        match party {
            Party::Source => &self.source,
            Party::Destination => &self.destination,
            Party::Third => &self.third,
        }
    }

    fn index(&self, party: Party) -> anyhow::Result<usize> {
        Ok(self.cluster.local.index_of(self.name(party))?)
    }

    fn folder(&self, party: Party) -> anyhow::Result<&Path> {
        Ok(&self.cluster.local.nodes[self.index(party)?].folder)
    }

    fn disarm(&self) -> anyhow::Result<()> {
        for party in PARTIES {
            self.cluster.arm(self.name(party), "")?;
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
        for &(party, name) in first.iter().chain(later) {
            let before = self.holds(party, name)?;
            self.held.push((party, name, before));
        }
        for party in PARTIES {
            let mine = first
                .iter()
                .chain(later)
                .filter(|(whose, _)| *whose == party);
            let armed: Vec<String> = mine.map(|(_, name)| format!("{name}=hold")).collect();
            self.cluster.arm(self.name(party), &armed.join(","))?;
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
            self.cluster
                .wait("memory on its way", async || {
                    let view = self.view().await?;
                    Ok((view.sent_bytes > slow_bytes_s / UNDER_WAY_DIVISOR).then_some(()))
                })
                .await?;
        }
        for &(party, name) in first {
            self.reached(party, name).await?;
        }
        Ok(())
    }

    /// Counts the holds at a failpoint in the log of each of the node's processes.
    fn holds(&self, party: Party, failpoint: &str) -> anyhow::Result<Holds> {
        let folder = self.folder(party)?;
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

    async fn reached(&self, party: Party, name: &str) -> anyhow::Result<()> {
        let known = self
            .held
            .iter()
            .find(|held| (held.0, held.1) == (party, name));
        let before = &known.context("the row does not arm it")?.2;
        self.cluster
            .wait(&format!("{party:?} held at {name}"), async || {
                let now = self.holds(party, name)?;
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
        let mut api = match self.away {
            Some(party) => self.api_without(party).await?,
            None => self.cluster.api().await?,
        };
        let list = api.api.migration_list(request).await?.into_inner();
        let mut views = list.migrations.into_iter();
        let id = &self.migration;
        views
            .find(|view| view.id == *id)
            .with_context(|| format!("{id} is gone"))
    }

    async fn act(&mut self, deed: Deed) -> anyhow::Result<()> {
        self.carry_out(deed).await?;
        // Waiting and healing do not extend the time limit.
        match deed {
            Deed::KillHost(_)
            | Deed::KillDaemon(_)
            | Deed::StartDaemon(_)
            | Deed::KillMonitor(_)
            | Deed::KillChild(..)
            | Deed::StopDaemon(_)
            | Deed::Cut(..)
            | Deed::CutOneWay(..)
            | Deed::Isolate(_)
            | Deed::IsolateFromNodes(_)
            | Deed::Release
            | Deed::StopStorage
            | Deed::StartStorage => self.doubt_since = Instant::now(),
            Deed::Heal
            | Deed::Reached(..)
            | Deed::Applied(_)
            | Deed::Lost(_)
            | Deed::StaysStopped(_)
            | Deed::WaitsStopped(_)
            | Deed::Stops(_) => {}
        }
        Ok(())
    }

    async fn carry_out(&mut self, deed: Deed) -> anyhow::Result<()> {
        match deed {
            Deed::KillHost(party) => {
                let at = self.index(party)?;
                self.cluster.local.kill_node(at);
            }
            Deed::KillDaemon(party) => {
                let at = self.index(party)?;
                self.cluster.local.kill_clusterd(at);
            }
            Deed::StartDaemon(party) => {
                let at = self.index(party)?;
                self.cluster.local.start_node(at)?;
            }
            Deed::KillMonitor(party) => self.kill_monitors(party).await?,
            Deed::KillChild(party, program) => self.kill_child(party, program).await?,
            Deed::StopDaemon(party) => {
                let pid = self.cluster.local.nodes[self.index(party)?].pid;
                let pid = nix::unistd::Pid::from_raw(pid);
                nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGSTOP)?;
            }
            Deed::Cut(one, other) => {
                self.cut_one_way(one, other);
                self.cut_one_way(other, one);
            }
            Deed::CutOneWay(from, to) => self.cut_one_way(from, to),
            Deed::Isolate(party) => self.isolate(party, true),
            Deed::IsolateFromNodes(party) => self.isolate(party, false),
            Deed::Heal => self.heal(),
            Deed::Release => self.disarm()?,
            Deed::Reached(party, name) => self.reached(party, name).await?,
            Deed::Applied(party) => {
                let node = self.name(party);
                self.cluster
                    .wait("the cutover applied", async || {
                        let seen = self.cluster.seen_by(VM, node).await?;
                        Ok((seen.node == self.destination).then_some(()))
                    })
                    .await?;
            }
            Deed::Lost(party) => {
                let lost = self.name(party);
                self.cluster
                    .wait("the loss", async || {
                        let mut api = self.api_without(party).await?;
                        let request = NodeListRequest {};
                        let nodes = api.api.node_list(request).await?.into_inner().nodes;
                        let seen = nodes.into_iter().find(|node| node.name == lost);
                        Ok(seen
                            .filter(|node| node.state() == NodeState::Lost)
                            .map(|_| ()))
                    })
                    .await?;
            }
            Deed::StaysStopped(party) => {
                self.stopped_until(party, async || {
                    let request = MigrationListRequest {
                        all: true,
                        vm: String::new(),
                        ..Default::default()
                    };
                    let mut api = self.api_without(party).await?;
                    let list = api.api.migration_list(request).await?.into_inner();
                    let mut views = list.migrations.into_iter();
                    let view = views.find(|view| view.id == self.migration);
                    Ok(view
                        .filter(|view| view.state() != MigrationState::Active)
                        .map(|_| ()))
                })
                .await?;
            }
            Deed::WaitsStopped(party) => {
                let until = tokio::time::Instant::now() + Duration::from_secs(1);
                self.stopped_until(party, async || {
                    Ok((tokio::time::Instant::now() > until).then_some(()))
                })
                .await?;
            }
            Deed::Stops(party) => {
                self.cluster
                    .wait("its guest standing still", async || {
                        let statuses = self.monitors_of(party).await?;
                        ensure!(!statuses.is_empty(), "it has no monitor to look at");
                        Ok(statuses.iter().all(stands_still).then_some(()))
                    })
                    .await?;
            }
            Deed::StopStorage => {
                let server = &mut self.cluster.local.nfs;
                let pid = nix::unistd::Pid::from_raw(server.pid);
                nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL)?;
                nix::sys::wait::waitpid(pid, None)?;
                server.pid = 0;
            }
            Deed::StartStorage => self.cluster.local.start_nfs()?,
        }
        Ok(())
    }

    /// Cuts one direction of both the daemons' link and the migration channel.
    fn cut_one_way(&self, from: Party, to: Party) {
        let relay = &self.cluster.relay;
        let ip = |party| self.cluster.ip(self.name(party));
        relay.cut_one_way(ip(from), ip(to));
        // A monitor binds no source address, so the relay sees 127.0.0.1.
        let monitor = IpAddr::from([127, 0, 0, 1]);
        match (from, to) {
            (Party::Source, Party::Destination) => relay.cut_one_way(monitor, ip(to)),
            (Party::Destination, Party::Source) => relay.cut_one_way(ip(from), monitor),
            _ => {}
        }
    }

    fn heal(&mut self) {
        self.cluster.relay.heal_all();
        self.away = None;
    }

    fn isolate(&mut self, party: Party, storage_too: bool) {
        self.away = Some(party);
        for other in PARTIES.into_iter().filter(|other| *other != party) {
            self.cut_one_way(party, other);
            self.cut_one_way(other, party);
        }
        if storage_too {
            self.cluster.cut(self.name(party), "nfs");
        }
    }

    /// Connects to a running node other than `party`.
    async fn api_without(&self, party: Party) -> anyhow::Result<clusterctl::client::Connection> {
        let nodes = &self.cluster.local.nodes;
        let other = nodes
            .iter()
            .position(|node| node.name != self.name(party) && node.pid != 0)
            .context("nobody else lives")?;
        Ok(self.cluster.local.connect(other).await?)
    }

    /// Queries each of the node's monitors on its control socket.
    async fn monitors_of(&self, party: Party) -> anyhow::Result<Vec<wire::MonitorStatus>> {
        let mut all = Vec::new();
        for folder in monitors(self.folder(party)?) {
            let channel = proto::unix::channel(folder.join("ctl"));
            let asked = MonitorClient::new(channel)
                .describe(wire::DescribeRequest {})
                .await;
            // The directory of an exited monitor may remain.
            if let Ok(status) = asked {
                all.push(status.into_inner());
            }
        }
        Ok(all)
    }

    /// Waits for a condition, and fails if a guest runs on the node in the meantime.
    async fn stopped_until(
        &self,
        party: Party,
        mut until: impl AsyncFnMut() -> anyhow::Result<Option<()>>,
    ) -> anyhow::Result<()> {
        let looked = self
            .cluster
            .wait("the others' decision", async || {
                let statuses = self.monitors_of(party).await?;
                if statuses.is_empty() {
                    return Ok(Some(Err(format!("{party:?} has no monitor to look at"))));
                }
                if let Some(status) = statuses.iter().find(|status| runs(status)) {
                    return Ok(Some(Err(format!("{party:?}'s guest runs: {status:?}"))));
                }
                Ok(until().await?.map(Ok))
            })
            .await?;
        looked.map_err(anyhow::Error::msg)
    }

    /// Kills a monitor's child process and waits until the monitor has noticed.
    async fn kill_child(&self, party: Party, program: &str) -> anyhow::Result<()> {
        let children = counter::children(self.cluster, self.name(party), program)?;
        let child = *children.first().context("it has no such child")?;
        let before = self.monitors_of(party).await?;
        nix::sys::signal::kill(child, nix::sys::signal::Signal::SIGKILL)?;
        let heard = async || {
            let now = self.monitors_of(party).await?;
            // After *quiet*, the child's death does not affect the state that was sent.
            let unaware = |it: &wire::MonitorStatus| {
                before.iter().any(|was| was.nonce == it.nonce)
                    && !matches!(it.phase(), wire::Phase::Failed | wire::Phase::Quiet)
            };
            Ok((!now.iter().any(unaware)).then_some(()))
        };
        self.cluster.wait("its monitor to hear of it", heard).await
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

    async fn kill_monitors(&self, party: Party) -> anyhow::Result<()> {
        let folder = self.folder(party)?.join("vms");
        let killed = clusterctl::local::processes_of(&folder);
        for &pid in &killed {
            let pid = nix::unistd::Pid::from_raw(pid);
            // The process may have exited already.
            let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL);
        }
        self.cluster
            .wait("the monitor's end", async || {
                let left = clusterctl::local::processes_of(&folder);
                // A new monitor may have started already.
                let ended = !left.iter().any(|pid| killed.contains(pid));
                Ok(ended.then_some(()))
            })
            .await
    }

    /// Waits for the cutover or abort, and returns the time since the last action that could delay it.
    async fn decided(&self) -> anyhow::Result<Duration> {
        self.cluster
            .wait("the log's decision", async || {
                let view = self.view().await?;
                Ok((view.state() != MigrationState::Active
                    && view.state() != MigrationState::Queued)
                    .then_some(()))
            })
            .await?;
        Ok(self.doubt_since.elapsed())
    }

    /// Waits until one monitor runs the VM and the guest makes progress, then classifies the outcome.
    async fn outcome(&mut self, allowed: &[Outcome]) -> anyhow::Result<Outcome> {
        // An isolated node keeps its paused copy until it learns of the decision.
        self.heal();
        let decided = self.view().await?;
        let cut_over = decided.state() == MigrationState::CutOver;
        let restarts = allowed.contains(&Outcome::Restarts);
        let guest = self.guest;
        // If a restart is required, wait for the boot: the old copy may still run for a moment.
        let vm = self
            .cluster
            .wait(&format!("one of {allowed:?}"), async || {
                let vm = self.cluster.vm(VM).await?;
                let again = guest.boots(self.cluster).await? > self.boots;
                let speaks = guest == Guest::Counting || vm.guest.is_some();
                let there = vm.state() == VmState::Running && speaks;
                let settled = again || allowed != [Outcome::Restarts];
                Ok((there && settled).then_some(vm))
            })
            .await?;
        guest.progress(self.cluster).await?;
        match guest {
            Guest::SelfChecking => self.cluster.no_loss(VM)?,
            Guest::Counting => {
                let now = counted(self.cluster, VM).await?.number;
                ensure_data!(
                    now > self.number,
                    "its disk went back: {now} after {}",
                    self.number
                );
            }
        }
        let vm = self.one_monitor_left(vm).await?;
        let again = guest.boots(self.cluster).await? - self.boots;
        let outcome = match (again, cut_over) {
            (0, true) if vm.node == self.destination => Outcome::Moves,
            (0, false) if vm.node == self.source && vm.token > self.before.token => {
                Outcome::ContinuesRekeyed
            }
            (0, false) if vm.node == self.source => Outcome::Continues,
            (1, _) if restarts && vm.token > self.before.token => Outcome::Restarts,
            _ => bail!(
                "booted {again} times since, {} on {} under t{} (it was t{} on {}); the migration: {} {}",
                vm.state(),
                vm.node,
                vm.token,
                self.before.token,
                self.source,
                decided.state(),
                decided.reason
            ),
        };
        ensure!(
            allowed.contains(&outcome),
            "{outcome:?}, which is none of {allowed:?}; the migration: {} {}",
            decided.state(),
            decided.reason
        );
        Ok(outcome)
    }

    /// Waits until the cluster has exactly one monitor, on the VM's owner.
    async fn one_monitor_left(&self, vm: VmView) -> anyhow::Result<VmView> {
        self.cluster
            .wait(&format!("one monitor, on {}", vm.node), async || {
                let mut found = Vec::new();
                for member in &self.cluster.local.nodes {
                    let processes = clusterctl::local::processes_of(&member.folder.join("vms"));
                    found.extend(processes.iter().map(|_| member.name.clone()));
                }
                let vm = self.cluster.vm(VM).await?;
                Ok((vm.state() == VmState::Running && found == [vm.node.clone()]).then_some(vm))
            })
            .await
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

fn runs(status: &wire::MonitorStatus) -> bool {
    status.phase() == wire::Phase::Running
}

/// Whether a monitor has paused its guest for a cutover. The disks need not be drained yet.
fn stands_still(status: &wire::MonitorStatus) -> bool {
    let progress = status.migration.as_ref();
    let timings = progress.and_then(|progress| progress.timings.as_ref());
    timings.is_some_and(|timings| timings.vcpus_stopped_ns != 0)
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

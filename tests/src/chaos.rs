//! The chaos test: injects random faults into a real cluster in network namespaces, while simulated administrators keep
//! working. Periods of faults (*storms*) alternate with checks of the healed cluster (*calms*).
//!
//! ```text
//!  operators ──► clusterd n1…n5, monitors, brokers ──► storage server
//!                   ▲ kill, stop, cut, flap, slow, clock ▲ kill, stop
//!                 faults (from the seed)
//!  calm: heal all ─► every VM runs ─► check copies, frames, logs, events, guests, witnesses, disks, groups
//! ```

pub mod checker;
mod copies;
mod faults;
pub(crate) mod logs;
pub mod network;
mod operators;
mod qemu_guest;
pub mod server;
mod timeline;
mod user_mode;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clusterctl::client::change;
use clusterctl::local::processes_of;
use host_util::testing::wait_until;
use nix::unistd::Pid;
use proto::admin::{
    MigrationListRequest, NodeState, NodeUncordonRequest, Settings, SettingsSetRequest,
    VmListRequest, VmStartRequest, VmState, VmView, VolumeAddRequest,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use crate::beacon;
use crate::cluster::{Leases, Setup, TestCluster, TestVm};
use checker::Checker;
use copies::FaultLog;
use faults::{Fault, Faults, Part};
use network::{GUEST_BRIDGE, Namespace, Network, SUBNET};
use operators::Operators;
use server::{Ganesha, Server, ServerKind};
use timeline::Timeline;

/// What is run.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// How long faults are put in, minutes.
    #[arg(long, default_value_t = 30.0, value_parser = minutes)]
    pub minutes: f64,
    /// Nodes: 3 or 5.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=5))]
    pub nodes: u8,
    /// The storage server.
    #[arg(long, value_enum, default_value = "embedded")]
    pub server: ServerKind,
    /// Draws the faults and what the administrators do; a new one each time if none is given.
    #[arg(long)]
    pub seed: Option<u64>,
}

fn minutes(text: &str) -> Result<f64, String> {
    let minutes: f64 = text
        .parse()
        .map_err(|_| "give a number of minutes".to_owned())?;
    (minutes > 0.0 && minutes <= 10_080.0)
        .then_some(minutes)
        .ok_or_else(|| "from 0.1 to 10080 (a week)".into())
}

/// The statistics of a successful run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    pub seed: u64,
    /// The total duration.
    pub seconds: u64,
    /// The number of checks of the healed cluster.
    pub calms: u64,
    /// Faults by kind.
    pub faults: BTreeMap<String, u64>,
    /// Events of the cluster's journal by kind.
    pub events: BTreeMap<String, u64>,
    /// Disks read from the server's side.
    pub disks_read: u64,
    /// All requests by the administrators.
    pub requests: u64,
    /// The requests that were refused or timed out.
    pub refused: u64,
    /// The monitors whose execution intervals were checked for overlaps.
    pub monitors: u64,
    /// The frames, and the boots that sent them, that were checked for overlaps.
    pub frames: u64,
    pub beacon_boots: usize,
    /// Freezes at a lease deadline.
    pub freezes: u64,
    /// The time for which guests executed past their deadlines.
    pub freeze_late_p99_ms: f64,
    pub freeze_late_max_ms: f64,
}

impl Report {
    pub fn faults_total(&self) -> u64 {
        self.faults.values().sum()
    }

    fn event(&self, kind: &str) -> u64 {
        self.events.get(kind).copied().unwrap_or(0)
    }

    pub fn summary(&self) -> String {
        format!(
            "{} s of chaos, seed {}: {} faults, {} migrations cut over ({} before all memory had come, which then came, and {} where it never did) and {} aborted, {} failovers, {} isolations, {} checks in calm, {} disks read at the server; one copy at a time in {} monitors and in {} frames of {} boots, {} freezes late by {:.3} ms (p99) and {:.3} ms at most; nothing lost",
            self.seconds,
            self.seed,
            self.faults_total(),
            self.event("migration.cut-over"),
            self.event("migration.memory-whole"),
            self.event("vm.memory-lost"),
            self.event("migration.aborted"),
            self.failovers(),
            self.event("node.isolated"),
            self.calms,
            self.disks_read,
            self.monitors,
            self.frames,
            self.beacon_boots,
            self.freezes,
            self.freeze_late_p99_ms,
            self.freeze_late_max_ms
        )
    }

    /// Counts VM placements, which include restarts after a node loss or a monitor crash.
    pub fn failovers(&self) -> u64 {
        self.event("vm.placed")
    }
}

/// The cluster with its networks and storage server.
pub struct World {
    cluster: TestCluster,
    networks: Vec<Namespace>,
    server: Server,
    _storage_network: Namespace,
    beacon: beacon::Listener,
    beacon_id: Option<u64>,
    timeline: Arc<Timeline>,
    faults: BTreeMap<String, u64>,
    fault_log: FaultLog,
}

/// Each VM's name, memory (MiB), working set (MiB) and dirty rate (MiB/s).
const VMS: [(&str, u64, u32, u32); 3] = [
    ("vm-a", 192, 64, 40),
    ("vm-b", 128, 32, 10),
    ("vm-c", 128, 16, 5),
];
/// These guests ignore the power button.
const QEMU_VMS: [&str; 2] = [qemu_guest::NAME, beacon::NAME];
/// The VM that the administrators stop and start.
const POWER_CYCLED: &str = "vm-c";
/// The limit of simultaneous faults.
const ACTIVE_MAX: usize = 2;
/// The pause between two faults.
const PAUSE_MS: std::ops::Range<u64> = 500..6_000;
/// The length of a storm.
const STORM_S: std::ops::Range<u64> = 25..60;
/// The number of storms between two checks of the disks. The disks are also checked at the end.
const DISKS_EVERY: u64 = 6;

/// The names of all VMs; a host without QEMU has no QEMU guests.
fn vm_names() -> impl Iterator<Item = &'static str> {
    let qemu = crate::counter::has_qemu().then_some(QEMU_VMS);
    let builtin = VMS.iter().map(|machine| machine.0);
    builtin.chain(qemu.into_iter().flatten())
}

/// Runs the test. Call [`network::enter`] before starting the runtime. An error names the directory with the logs.
pub async fn run(options: &Options, mut tell: impl FnMut(&str)) -> anyhow::Result<Report> {
    let seed = options.seed.unwrap_or_else(rand::random);
    tell(&format!("seed {seed}"));
    let mut world = World::start(options).await?;
    let outcome = storms(&mut world, options, seed, &mut tell).await;
    match outcome {
        Ok(report) => Ok(report),
        Err(error) => {
            let kept = world.cluster.keep_logs();
            let kept = kept.map_or_else(String::new, |path| path.display().to_string());
            world.timeline.note("violation", format!("{error:#}"));
            Err(error.context(format!("seed {seed}; logs and timeline: {kept}")))
        }
    }
}

async fn storms(
    world: &mut World,
    options: &Options,
    seed: u64,
    tell: &mut impl FnMut(&str),
) -> anyhow::Result<Report> {
    let begun = Instant::now();
    let end = begun + Duration::from_secs_f64(options.minutes * 60.0);
    let mut rng = StdRng::seed_from_u64(seed);
    let mut checker = Checker::default();
    let nodes = &world.cluster.local.nodes;
    let shared = Arc::new(Operators {
        nodes: nodes
            .iter()
            .map(|node| (node.name.clone(), node.address))
            .collect(),
        token: world.cluster.local.token()?,
        machines: vm_names().map(str::to_owned).collect(),
        power_cycled: POWER_CYCLED.to_owned(),
        has_two_volumes: world.server.second().is_some(),
        gate: tokio::sync::RwLock::new(()),
        timeline: Arc::clone(&world.timeline),
    });
    let mut operators = operators::start(&shared, seed);
    let mut report = Report {
        seed,
        ..Report::default()
    };
    let mut faults = Faults::default();
    while Instant::now() < end {
        let storm = Duration::from_secs(rng.random_range(STORM_S));
        let until = (Instant::now() + storm).min(end);
        while Instant::now() < until {
            faults.heal(world, false)?;
            if faults.active() < ACTIVE_MAX {
                let (fault, lasts) = Fault::draw(&mut rng, usize::from(options.nodes));
                faults.inject(world, fault, lasts, &mut rng)?;
            }
            let pause = Duration::from_millis(rng.random_range(PAUSE_MS));
            let next = tokio::time::Instant::now() + pause;
            let next = faults.next_end().map_or(next, |end| end.min(next));
            tokio::select! {
                () = tokio::time::sleep_until(next) => {}
                Some(ended) = operators.join_next() => {
                    ended.context("an administrator ended")?;
                }
            }
        }
        let _at_rest = shared.gate.write().await;
        faults.heal(world, true)?;
        let calmed = Instant::now();
        let vms = world.calm().await?;
        let calm_ms = calmed.elapsed().as_millis();
        checker.check(world, &vms).await?;
        report.calms += 1;
        if report.calms % DISKS_EVERY == 1 || Instant::now() >= end {
            let vms = world.stop_all().await?;
            checker.check_disks(world, &vms).await?;
            world.start_all().await?;
        }
        let kinds = checker.kinds();
        let of = |kind: &str| kinds.get(kind).copied().unwrap_or(0);
        tell(&format!(
            "{:5} s: {} faults, {} migrations cut over, {} aborted, {} placed anew; calm after {calm_ms} ms",
            begun.elapsed().as_secs(),
            world.faults.values().sum::<u64>(),
            of("migration.cut-over"),
            of("migration.aborted"),
            of("vm.placed"),
        ));
    }
    let counts = world.timeline.counts();
    let count = |kind: &str| counts.get(kind).copied().unwrap_or(0);
    report.requests = count("asked") + count("refused");
    report.refused = count("refused");
    report.seconds = begun.elapsed().as_secs();
    report.faults = std::mem::take(&mut world.faults);
    report.events = checker.kinds();
    report.disks_read = checker.disks_read;
    (report.frames, report.beacon_boots) = (world.beacon.frames(), world.beacon.boots());
    report.monitors = checker.copies.monitors();
    ensure!(
        report.monitors > 0,
        "no monitor wrote down when its guest executed"
    );
    (
        report.freezes,
        report.freeze_late_p99_ms,
        report.freeze_late_max_ms,
    ) = checker.copies.lateness_ms();
    Ok(report)
}

impl World {
    async fn start(options: &Options) -> anyhow::Result<World> {
        let setup = Setup {
            clocks: true,
            bridge: Some(GUEST_BRIDGE.into()),
            ..Setup::new(options.nodes, Leases::Fast)
        };
        let started = TestCluster::start_with(setup, |plan| {
            plan.subnet = SUBNET;
            plan.environment
                .insert(vmm::run_log::VARIABLE.into(), "1".into());
            std::fs::create_dir_all(&plan.folder)?;
            Network::Second.add()?;
            network::add_guest_switch()?;
            let mut networks = Vec::new();
            for number in 1..=options.nodes {
                let name = format!("n{number}");
                let network = Namespace::make(&name, plan.ip(number))?;
                network.join(Network::Second)?;
                network.add_guest_bridge()?;
                plan.enter.insert(name, network.prefix());
                networks.push(network);
            }
            let storage_network = Namespace::make("nfs", plan.ip(0))?;
            plan.enter.insert("nfs".into(), storage_network.prefix());
            let server = match options.server {
                ServerKind::Embedded => Server::Embedded,
                ServerKind::Ganesha => {
                    let address = (plan.ip(0), clusterctl::local::NFS_PORT).into();
                    let files = plan.folder.join("nfs");
                    let mut ganesha = Ganesha::prepare(&files, storage_network.prefix(), address)?;
                    plan.volume = Some(ganesha.url());
                    ganesha.start()?;
                    Server::Ganesha(ganesha)
                }
            };
            let timeline = Timeline::create(plan.folder.parent().context("no parent directory")?)?;
            Ok((networks, storage_network, server, Arc::new(timeline)))
        });
        let (cluster, (networks, storage_network, server, timeline)) = started.await?;
        let request = SettingsSetRequest {
            change: Some(change(None, "chaos")),
            // Quarantines and restart limits would end the run.
            settings: Some(Settings {
                losses_max: Some(250),
                crashes_max: Some(250),
                balance_cooldown_s: Some(5),
                cluster_networks: Some(Network::CLUSTER.map(Network::name).join(",")),
                ..Settings::default()
            }),
            prune: false,
        };
        cluster.api().await?.api.settings_set(request).await?;
        if let Some(url) = server.second() {
            let request = VolumeAddRequest {
                change: Some(change(None, "chaos")),
                protected_cache: true,
                name: server::SECOND_VOLUME.into(),
                url,
                ..VolumeAddRequest::default()
            };
            cluster.api().await?.api.volume_add(request).await?;
        }
        for (name, memory_mib, working_set_mib, dirty_mib_s) in VMS {
            let machine = TestVm {
                memory_mib,
                working_set_mib,
                dirty_mib_s,
                ..TestVm::small(name)
            };
            cluster.create(&machine).await?;
        }
        let mut beacon_id = None;
        if vm_names().any(|name| name == qemu_guest::NAME) {
            crate::counter::start(&cluster, qemu_guest::NAME, "n1").await?;
            beacon::start(&cluster, GUEST_BRIDGE, "n2").await?;
            beacon_id = Some(cluster.vm(beacon::NAME).await?.id);
        }
        Ok(World {
            cluster,
            networks,
            server,
            _storage_network: storage_network,
            beacon: beacon::Listener::open()?,
            beacon_id,
            timeline,
            faults: BTreeMap::new(),
            fault_log: FaultLog::default(),
        })
    }

    fn count_fault(&mut self, kind: &str) {
        *self.faults.entry(kind.to_owned()).or_default() += 1;
    }

    /// Returns the selected processes of a node. `Part::Monitor` chooses one monitor at random.
    fn processes(&self, node: usize, part: Part, rng: &mut StdRng) -> Vec<Pid> {
        let wanted = match part {
            Part::Daemon => "clusterd",
            Part::Monitor => "vmm",
            Part::Broker => "storage-broker",
            Part::All => "",
        };
        let named = |pid: &i32| {
            std::fs::read_to_string(format!("/proc/{pid}/comm"))
                .is_ok_and(|name| wanted.is_empty() || name.trim() == wanted)
        };
        let mut pids: Vec<i32> = processes_of(&self.cluster.local.nodes[node].folder)
            .into_iter()
            .filter(named)
            .collect();
        if part == Part::Monitor {
            pids = pids.choose(rng).copied().into_iter().collect();
        }
        pids.into_iter().map(Pid::from_raw).collect()
    }

    fn is_beacon_monitor(&self, pid: Pid) -> bool {
        let monitor = copies::run_log_of(pid).zip(self.beacon_id);
        monitor.is_some_and(|(path, id)| path.to_string_lossy().contains(&format!("/vm-{id}-")))
    }

    /// Waits until all nodes are in service, all VMs run, and no migration is active.
    async fn calm(&self) -> anyhow::Result<Vec<VmView>> {
        for node in &self.cluster.local.nodes {
            ensure!(
                is_alive(node.pid),
                "{}'s clusterd ended, and nobody killed it. Its last words:\n{}",
                node.name,
                log_tail(&node.folder.join("clusterd.log"))
            );
        }
        let mut seen = String::new();
        wait_until("every node in service", async || {
            let nodes = self.cluster.nodes().await?;
            for node in &nodes {
                if matches!(
                    node.state(),
                    NodeState::Draining | NodeState::Drained | NodeState::Quarantined
                ) {
                    let request = NodeUncordonRequest {
                        change: Some(change(None, "chaos")),
                        node: node.name.clone(),
                        failback: false,
                    };
                    self.cluster.api().await?.api.node_uncordon(request).await?;
                }
            }
            let states: Vec<_> = nodes.iter().map(|node| node.state().word()).collect();
            seen = states.join(", ");
            let up = states.iter().all(|state| *state == "up");
            Ok((up && nodes.len() == self.cluster.local.nodes.len()).then_some(()))
        })
        .await
        .with_context(|| format!("the nodes' states: {seen}"))?;
        self.start_all().await
    }

    /// Starts stopped and held VMs, then waits for every guest's progress and the end of all migrations.
    async fn start_all(&self) -> anyhow::Result<Vec<VmView>> {
        for name in vm_names() {
            wait_until(&format!("{name} running"), async || {
                let vm = self.cluster.vm(name).await?;
                if vm.desired != "running" || !vm.held.is_empty() {
                    let request = VmStartRequest {
                        skip_admission: false,
                        change: Some(change(None, "chaos")),
                        name: name.into(),
                        node: String::new(),
                    };
                    self.cluster.api().await?.api.vm_start(request).await?;
                    return Ok(None);
                }
                Ok((vm.state() == VmState::Running && vm.impaired.is_none()).then_some(()))
            })
            .await?;
            match name {
                qemu_guest::NAME => qemu_guest::wait_progress(self).await?,
                beacon::NAME => self.beacon.wait_frame().await?,
                _ => drop(self.cluster.wait_progress(name).await?),
            }
        }
        wait_until("every migration to end", async || {
            let request = MigrationListRequest {
                all: false,
                vm: String::new(),
                ..Default::default()
            };
            let mut api = self.cluster.api().await?;
            let open = api.api.migration_list(request).await?.into_inner();
            Ok(open.migrations.is_empty().then_some(()))
        })
        .await?;
        self.machines().await
    }

    async fn stop_all(&self) -> anyhow::Result<Vec<VmView>> {
        for (name, ..) in VMS {
            self.cluster.stop(name).await?;
        }
        for name in vm_names().filter(|name| QEMU_VMS.contains(name)) {
            let stop = format!("vm stop {name} --force");
            self.cluster.does(&stop).await?;
        }
        self.machines().await
    }

    async fn machines(&self) -> anyhow::Result<Vec<VmView>> {
        let request = VmListRequest::default();
        let mut api = self.cluster.api().await?;
        Ok(api.api.vm_list(request).await?.into_inner().vms)
    }
}

/// Returns the last lines of a log.
fn log_tail(log: &Path) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(20)..].join("\n")
}

fn is_alive(pid: i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| {
        stat.rsplit(") ")
            .next()
            .is_some_and(|rest| !rest.starts_with(['Z', 'X']))
    })
}

//! Runs 30 guests on mixed storage for hours, with balancing, backups, snapshots, replication, rolling maintenance and the
//! faults of the table. Then deletes everything, and looks for leftovers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clusterctl::local::{processes_of, program};
use host_util::testing::{PATIENCE, wait_until};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use serde_json::Value;

use super::mixed_site::{MixedSite, VOLUMES};
use super::site::FAULTY;
use super::table::{Action, FAULTS, Fault, Guest, Impact};
use super::usage::{self, Measure, Usage};
use super::{faults, guest, storage};
use crate::cluster::TestCluster;
use crate::figures;

const GUESTS: usize = 30;
/// The first guests, one on each volume.
const REPLICATED: [&str; 4] = ["g1", "g2", "g3", "g4"];
/// Each round begins with a fault.
const ROUND: Duration = Duration::from_secs(180);
/// Outlasts the deadlines after which a VM is restarted.
const FAULT: Duration = Duration::from_secs(50);
const ROUNDS_PER_MAINTENANCE: u32 = 5;
/// A shorter run is not judged by its growth, because the histories of events and operations take an hour to fill.
const LEVELING: Duration = Duration::from_secs(2 * 3_600);
/// An alert that has often recurred takes five minutes to end.
const ALERT_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// A node keeps the directories of this many exited monitors.
const MONITOR_LOGS: usize = 64;

/// Fails if a guest loses a write, runs twice, stays down or restarts needlessly, or if something leaks.
pub async fn run(duration: Duration, seed: u32) -> anyhow::Result<figures::Result> {
    let site = MixedSite::start(&program("clusterd")?.with_file_name("")).await?;
    let mut run = Run {
        site,
        usage: Usage::default(),
        events: BTreeMap::new(),
        counted_index: 0,
    };
    let ended = run.run(duration, seed).await;
    eprint!("{}", run.usage.table());
    run.site.explain(ended).await
}

struct Run {
    site: MixedSite,
    usage: Usage,
    /// The number of events of each kind, up to the log entry `counted_index`.
    events: BTreeMap<String, u32>,
    counted_index: u64,
}

impl Run {
    fn cluster(&self) -> &TestCluster {
        self.site.cluster()
    }

    async fn run(&mut self, duration: Duration, seed: u32) -> anyhow::Result<figures::Result> {
        let before = self.inventory().await?;
        self.set_up().await?;
        let mut random = StdRng::seed_from_u64(seed.into());
        let mut faults = Vec::from_iter(FAULTS.iter().filter(|it| suits(it)));
        faults.shuffle(&mut random);
        let (began, mut rounds) = (Instant::now(), 0u32);
        for fault in faults.into_iter().cycle() {
            let round = Instant::now();
            let volume = *fault.volumes.choose(&mut random).context("no volume")?;
            let minutes = began.elapsed().as_secs() / 60;
            eprintln!("minute {minutes}: {} ({volume:?})", fault.name);
            self.site.site.volume = volume;
            self.survive(fault).await.context(fault.name)?;
            if rounds % ROUNDS_PER_MAINTENANCE == 0 {
                self.maintain().await.context("rolling maintenance")?;
            }
            self.idle(ROUND.saturating_sub(round.elapsed())).await?;
            self.sample().await?;
            rounds += 1;
            if began.elapsed() >= duration {
                break;
            }
        }
        let boots = self.site.wait_writes().await?;
        self.check_copies().await?;
        self.delete_everything().await?;
        self.check_leftovers(&before).await?;
        let growing = self.usage.growing();
        ensure!(duration < LEVELING || growing.is_empty(), "{growing:#?}");

        let mut result = figures::Result::new("endurance");
        result.add("faults", rounds.into(), "faults");
        let restarts = boots.iter().sum::<usize>() - GUESTS;
        result.add("restarts", restarts as f64, "boots");
        for (name, kind) in [
            ("migrations", "migration.cut-over"),
            ("balancing_migrations", "balance"),
            ("drains", "drain.done"),
            ("operations", "operation.succeeded"),
        ] {
            let count = self.events.get(kind);
            let count = count.with_context(|| format!("no {name} in {:?}", self.events))?;
            result.add(name, (*count).into(), "events");
        }
        Ok(result)
    }

    async fn set_up(&mut self) -> anyhow::Result<()> {
        // One host fails too often for the default limits, and hours of balancing must fit into minutes.
        let limits = "losses_max=255 crashes_max=255 trash_retention_s=600";
        let balancing = "balance_level=high balance_interval_s=60 balance_cooldown_s=60";
        let settings = format!("-y cluster set {limits} {balancing} balance_hold_s=10");
        self.cluster().does(&settings).await?;
        self.site.import_images().await?;
        for at in 0..GUESTS {
            let options = match at / VOLUMES.len() {
                0 => "--tag replicated --tag snapshots",
                1 => "--linked --tag snapshots",
                2 | 3 => "--linked",
                _ => "",
            };
            let (volume, _) = VOLUMES[at % VOLUMES.len()];
            self.site.add_guest(volume, options).await?;
        }
        for line in [
            "backup schedule set all --all-vms --to-volume vol-a --every 3m --keep-last 3",
            "vm snapshot schedule set often --tag snapshots --every 2m --keep-last 2",
            "replica create --tag replicated --to-cluster west --to-volume vol-a --every 30s",
        ] {
            self.cluster().does(line).await?;
        }
        self.wait_replicas().await?;
        let retention = format!(
            "-y replica set {} --keep 3 --keep-every 2m",
            REPLICATED.join(" ")
        );
        self.site.peer.does(&retention).await?;
        self.site.wait_writes().await.map(drop)
    }

    async fn survive(&mut self, fault: &Fault) -> anyhow::Result<()> {
        // Each fault meets at least one guest on every volume.
        let first = usize::from(self.site.site.volume as u8) * VOLUMES.len() + 1;
        for name in (first..).take(VOLUMES.len()).map(|it| format!("g{it}")) {
            let arrive = async || {
                if self.cluster().vm(&name).await?.node != FAULTY {
                    let line = format!("migrate {name} --to {FAULTY}");
                    self.cluster().does(&line).await?;
                }
                Ok(Some(()))
            };
            // The balancer may be moving it, or the host may still be avoided after the previous fault.
            wait_until(&format!("{name} on {FAULTY}"), arrive).await?;
        }
        let boots = self.site.wait_writes().await?;
        faults::inject(&mut self.site.site, fault.actions).await?;
        self.idle(FAULT).await?;
        faults::repair(&mut self.site.site, fault.actions).await?;
        let after = self.site.wait_writes().await?;
        let may_restart = fault.response.impact == Impact::Restart;
        ensure!(
            may_restart || after == boots,
            "boots: {boots:?}, then {after:?}"
        );
        Ok(())
    }

    /// The hosts do not reboot, because that would hide the daemons' leaks.
    async fn maintain(&mut self) -> anyhow::Result<()> {
        let is_up = async || {
            let status = self.site.site.status().await?;
            Ok((status.nodes_up == status.nodes_all).then_some(()))
        };
        wait_until("all nodes", is_up).await?;
        let boots = self.site.wait_writes().await?;
        let words = Vec::from_iter("node maintain --all --run true --timeout 10m".split(' '));
        let output = self.cluster().ctl_open(&words)?.wait_with_output().await?;
        ensure!(output.status.success(), "{output:?}");
        let after = self.site.wait_writes().await?;
        ensure!(after == boots, "boots: {boots:?}, then {after:?}");
        Ok(())
    }

    async fn idle(&mut self, duration: Duration) -> anyhow::Result<()> {
        let began = Instant::now();
        while began.elapsed() < duration {
            self.site.site.tick().await?;
        }
        Ok(())
    }

    async fn sample(&mut self) -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        for (name, cluster) in [("east", &self.site.site.cluster), ("west", &self.site.peer)] {
            for node in &cluster.local.nodes {
                let host = format!("{name} {}", node.name);
                self.usage.add_processes(&host, &node.folder);
            }
            let server = &cluster.local.nfs.folder;
            self.usage.add_processes(&format!("{name} vol-a"), server);
            let file = folder.path().join(name);
            let backup = format!("cluster backup create --to {}", file.display());
            cluster.does(&backup).await?;
            let kib = usage::state_kib(&fs::read(file)?)?;
            let subject = format!("{name} state");
            self.usage.add(subject, Measure::FileKib, kib);
        }
        let events = self.cluster().events().await?;
        for event in events.iter().filter(|it| it.index > self.counted_index) {
            let is_balancing =
                event.kind == "migration.queued" && event.actor.ends_with("/balance");
            let kind = if is_balancing { "balance" } else { &event.kind };
            *self.events.entry(kind.into()).or_default() += 1;
        }
        self.counted_index = events.iter().map(|it| it.index).max().unwrap_or(0);
        Ok(())
    }

    /// Checks that every guest has an intact backup, and that each replica takes over with all flushed writes.
    async fn check_copies(&mut self) -> anyhow::Result<()> {
        for number in 1..=GUESTS {
            let verify = async || {
                let names = self.backups(&format!("g{number} ")).await?;
                let newest = names.last().context("no backup")?;
                let line = format!("backup verify {newest} --volume vol-a");
                self.cluster().does(&line).await.map(Some)
            };
            wait_until(&format!("a backup of g{number}"), verify).await?;
        }
        self.wait_replicas().await?;
        let names = REPLICATED.join(" ");
        let switch = format!("-y replica switch {names}");
        self.cluster().does(&switch).await?;
        self.site.wait_writes().await.map(drop)
    }

    async fn wait_replicas(&self) -> anyhow::Result<()> {
        for name in REPLICATED {
            let peer = &self.site.peer;
            peer.replica_when(name, "a recent point", |it| it.state == "current")
                .await?;
        }
        Ok(())
    }

    /// Returns the names of the backups, oldest first. `vm` is empty, or a name and a space.
    async fn backups(&self, vm: &str) -> anyhow::Result<Vec<String>> {
        let line = format!("-o json backup list {vm}--volume vol-a");
        let listed: Vec<Value> = serde_json::from_str(&self.cluster().does(&line).await?)?;
        let names = listed.iter().filter_map(|it| it["name"].as_str());
        Ok(Vec::from_iter(BTreeSet::from_iter(names.map(String::from))))
    }

    /// A deletion is refused while a backup, a merge or a migration still uses its object.
    async fn delete_everything(&self) -> anyhow::Result<()> {
        let (east, west) = (self.cluster(), &self.site.peer);
        let once_accepted = async |cluster: &TestCluster, line: String| {
            wait_until(&line, async || cluster.does(&line).await.map(Some)).await
        };
        east.does("-y backup schedule remove all").await?;
        east.does("-y vm snapshot schedule remove often").await?;
        for cluster in [east, west] {
            once_accepted(
                cluster,
                format!("-y replica delete {}", REPLICATED.join(" ")),
            )
            .await?;
        }
        for cluster in [east, west] {
            let removed = async || guest::remove_all(cluster).await.map(Some);
            wait_until("the removal of the guests", removed).await?;
        }
        for name in self.backups("").await?.iter().rev() {
            east.does(&format!("-y backup delete {name} --volume vol-a"))
                .await?;
        }
        east.does("-y backup trash empty --volume vol-a").await?;
        for (volume, _) in VOLUMES {
            once_accepted(east, format!("-y volume trash empty {volume}")).await?;
            once_accepted(east, format!("-y image delete os-{volume} --purge")).await?;
        }
        for cluster in [east, west] {
            cluster.does("-y cluster set trash_retention_s=1").await?;
            let listed = cluster.does("-o json volume trash list").await?;
            let files: Vec<proto::admin::TrashedFile> = serde_json::from_str(&listed)?;
            for volume in BTreeSet::from_iter(files.into_iter().map(|it| it.volume)) {
                cluster
                    .does(&format!("-y volume trash empty {volume}"))
                    .await?;
            }
        }
        Ok(())
    }

    async fn check_leftovers(&mut self, before: &BTreeSet<String>) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let now = self.inventory().await?;
            let left = Vec::from_iter(now.difference(before));
            if left.is_empty() {
                return self.site.site.check_health().await;
            }
            let has_only_alerts = left.iter().all(|it| it.contains(" alert "));
            let timeout = if has_only_alerts {
                ALERT_TIMEOUT
            } else {
                PATIENCE
            };
            ensure!(began.elapsed() < timeout, "left over: {left:#?}");
            self.idle(Duration::from_secs(5)).await?;
        }
    }

    /// Lists the alerts, files, taps and programs of both clusters.
    async fn inventory(&self) -> anyhow::Result<BTreeSet<String>> {
        let site = &self.site.site;
        let mut found = BTreeSet::new();
        for (name, volume) in VOLUMES {
            let files = site.stores[&volume].files()?.into_iter();
            found.extend(files.map(|file| format!("{name} has {file}")));
            let line = format!("-o json volume files {name}");
            found.insert(format!(
                "{name} lists {}",
                self.cluster().does(&line).await?
            ));
        }
        for (name, cluster) in [("east", self.cluster()), ("west", &self.site.peer)] {
            let status: Value = serde_json::from_str(&cluster.does("-o json status").await?)?;
            let alerts = status["alerts"].as_array().context("no alerts")?;
            found.extend(
                alerts
                    .iter()
                    .map(|it| format!("{name} alert {}", it["text"])),
            );
            let files = storage::files_below(&cluster.local.nfs.folder).into_iter();
            // This file identifies the repository for as long as the volume exists.
            let files = files.filter(|file| !file.ends_with("/.repository.json"));
            found.extend(files.map(|file| format!("{name} vol-a has {file}")));
            for node in &cluster.local.nodes {
                let at = format!("{name} {}", node.name);
                let monitors = fs::read_dir(node.folder.join("vms")).into_iter().flatten();
                let surplus = monitors.flatten().skip(MONITOR_LOGS);
                found.extend(surplus.map(|it| format!("{at} has {:?}", it.path())));
                let mut programs = BTreeMap::<String, u32>::new();
                for pid in processes_of(&node.folder) {
                    let program = fs::read_to_string(format!("/proc/{pid}/comm"));
                    *programs.entry(program.unwrap_or_default()).or_default() += 1;
                }
                found.insert(format!("{at} runs {programs:?}"));
                let mut links = Command::new("nsenter");
                links.args(["--net", "--target", &node.pid.to_string()]);
                let taps = test_servers::host::run(links.args(["ip", "tuntap", "list"]));
                found.extend(taps.lines().map(|tap| format!("{at} has {tap}")));
            }
        }
        Ok(found)
    }
}

/// The other faults need guests of their own.
fn suits(fault: &Fault) -> bool {
    let delays_a_guest = |action: &Action| matches!(action, Action::KillBrokerAfterSlowWrite);
    fault.guests.contains(&Guest::Plain) && !fault.actions.iter().any(delays_a_guest)
}

//! Random steps on a replicated VM, with kills at both sites. Every point is compared with a model, byte for byte.
//!
//! The test writes through exports. A point must equal the disks after one of those writes, and must never change. The
//! test guest runs after a failover and owns disk 0, so the model knows only the other disks.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::{ReplicaSelection, ReplicaTestRequest, VmState};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt, SeedableRng};

use crate::cluster::{Setup, TestCluster};
use crate::invariants::recoverable::Watch;
use crate::pair::Pair;
use crate::pair::replicas::{Disks, Export, are_equal};

const VM: &str = "db";
const DISKS_MAX: usize = 4;
const DISK_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Write,
    Discard,
    /// Makes a pass due, and continues while it runs.
    Tick,
    /// Waits for a point that has every write.
    CatchUp,
    KillDaemon,
    KillBroker,
    KillNode,
    Cut,
    Stop,
    Resize,
    AddDisk,
    Revert,
    Backup,
    Test,
    Switch,
    FailOver,
}

#[rustfmt::skip]
const WEIGHTS: [(Action, u32); 16] = [
    (Action::Write, 90), (Action::Discard, 10), (Action::Tick, 30), (Action::CatchUp, 20), (Action::KillDaemon, 6),
    (Action::KillBroker, 4), (Action::KillNode, 4), (Action::Cut, 4), (Action::Stop, 4), (Action::Resize, 2),
    (Action::AddDisk, 1), (Action::Revert, 2), (Action::Backup, 2), (Action::Test, 2), (Action::Switch, 3),
    (Action::FailOver, 3),
];

struct Run {
    pair: Pair,
    random: StdRng,
    primary: usize,
    export: Option<Export>,
    shift_s: i64,
    /// The primary's disks after each write that a new point may still show; the last is the present.
    history: Vec<Disks>,
    /// The points that have been seen at each site.
    points: [BTreeMap<String, Disks>; 2],
    compared: usize,
}

/// Disk 0 belongs to the guest.
fn is_same_data(one: &Disks, other: &Disks) -> bool {
    one.len() == other.len()
        && one
            .iter()
            .zip(other)
            .skip(1)
            .all(|(one, other)| are_equal(one, other))
}

pub(super) async fn play(seed: u64, steps: usize) -> anyhow::Result<String> {
    let setup = Setup {
        relay: true,
        clocks: true,
        ..Setup::nodes(2)
    };
    let mut run = Run {
        pair: Pair::start(setup, "").await?,
        random: StdRng::seed_from_u64(seed),
        primary: 0,
        export: None,
        shift_s: 0,
        history: vec![vec![Vec::new(), vec![0; 2 << 20]]],
        points: Default::default(),
        compared: 0,
    };
    let mut counts: BTreeMap<Action, usize> = BTreeMap::new();
    let outcome = async {
        run.begin().await?;
        let mut watches = run.watches().await?;
        for step in 1..=steps {
            let action = WEIGHTS.choose_weighted(&mut run.random, |it| it.1)?.0;
            *counts.entry(action).or_default() += 1;
            eprintln!("step {step}: {action:?} at site {}", run.primary);
            let done = async {
                run.act(action).await?;
                // These start no pass, and the next check finds any damage that they do.
                if matches!(action, Action::Write | Action::Discard) {
                    return Ok(());
                }
                run.check_points().await?;
                // A change of roles ends one site's series of points.
                if matches!(action, Action::Switch | Action::FailOver) {
                    watches = run.watches().await?;
                }
                for watch in &mut watches {
                    // These steps delete the snapshots and clones that they create, and nothing older.
                    watch.compare().await?;
                    watch.verdict()?;
                }
                anyhow::Ok(())
            };
            done.await
                .with_context(|| format!("step {step} ({action:?}) of seed {seed}"))?;
        }
        run.act(Action::CatchUp).await
    };
    let outcome = outcome.await;
    let compared = run.compared;
    run.pair.finish(outcome)?;
    Ok(format!(
        "{steps} steps passed, with {compared} comparisons of points: {counts:?}"
    ))
}

impl Run {
    fn site(&self) -> &TestCluster {
        &self.pair.0[self.primary]
    }

    /// Starts to follow what each site can recover.
    async fn watches(&self) -> anyhow::Result<Vec<Watch>> {
        let mut watches = Vec::new();
        for site in &self.pair.0 {
            watches.push(Watch::start(&site.local.nodes[0].folder.join("clusterd.sock")).await?);
        }
        Ok(watches)
    }

    fn present(&self) -> Disks {
        self.history.last().cloned().unwrap_or_default()
    }

    async fn begin(&mut self) -> anyhow::Result<()> {
        let create = "--self-check --memory 32MiB --working-set 1MiB --disk vol-a:1MiB --disk vol-a:2MiB --no-start";
        self.site()
            .does(&format!("vm create {VM} {create}"))
            .await?;
        self.site()
            .does(&format!(
                "replica create {VM} --to-cluster west --every 30s"
            ))
            .await?;
        self.pair.next_point(1, VM, &mut self.shift_s).await?;
        for site in &self.pair.0 {
            site.does(&format!("replica set {VM} --keep 3 --keep-every 2m"))
                .await?;
        }
        Ok(())
    }

    async fn export(&mut self) -> anyhow::Result<&Export> {
        if self.export.is_none() {
            let export = Export::open(self.site(), VM).await?;
            ensure!(
                is_same_data(&export.read().await?, &self.present()),
                "the primary's disks are wrong"
            );
            self.export = Some(export);
        }
        self.export.as_ref().context("no export")
    }

    /// Ends the export or the guest.
    async fn stop(&mut self) -> anyhow::Result<()> {
        if let Some(export) = self.export.take() {
            export.close().await?;
        }
        let stop = async || self.site().does(&format!("vm stop {VM}")).await.map(Some);
        wait_until("the stop", stop).await.map(drop)
    }

    fn tick(&mut self) -> anyhow::Result<()> {
        self.shift_s += 31;
        self.pair.shift_clocks(self.shift_s)
    }

    async fn act(&mut self, action: Action) -> anyhow::Result<()> {
        let mut disks = self.present();
        let disk = self.random.random_range(1..disks.len());
        match action {
            Action::Write | Action::Discard => {
                let start = self.random.random_range(0..disks[disk].len() / 512) * 512;
                let end = disks[disk]
                    .len()
                    .min(start + self.random.random_range(1..=512) * 512);
                let range = &mut disks[disk][start..end];
                if action == Action::Write {
                    self.random.fill_bytes(range);
                    self.export()
                        .await?
                        .write(disk, start as u64, range)
                        .await?;
                } else {
                    range.fill(0);
                    let target = &self.export().await?.disks[disk];
                    target
                        .write_zeroes(start as u64, range.len() as u64, true)
                        .await?;
                    target.flush().await?;
                }
                self.history.push(disks);
            }
            Action::Tick => self.tick()?,
            Action::CatchUp => self.catch_up().await?,
            Action::KillDaemon | Action::KillBroker | Action::KillNode | Action::Cut => {
                self.fail(action).await?
            }
            Action::Stop => self.stop().await?,
            Action::Resize if disks[disk].len() < DISK_BYTES_MAX => {
                self.stop().await?;
                let size = disks[disk].len() + self.random.random_range(1..=600) * 512;
                self.site()
                    .does(&format!("vm resize {VM} {size}B --disk {disk}"))
                    .await?;
                disks[disk].resize(size, 0);
                self.history.push(disks);
            }
            Action::AddDisk if disks.len() < DISKS_MAX => {
                self.stop().await?;
                self.site()
                    .does(&format!("vm set {VM} --add-disk vol-a:1MiB"))
                    .await?;
                self.site().does(&format!("vm prepare {VM}")).await?;
                disks.push(vec![0; 1 << 20]);
                self.history.push(disks);
            }
            Action::Resize | Action::AddDisk => {}
            Action::Revert => {
                self.site()
                    .does(&format!("vm snapshot create {VM} before"))
                    .await?;
                Box::pin(self.act(Action::Write)).await?;
                self.tick()?;
                self.stop().await?;
                self.site()
                    .does(&format!("-y vm snapshot revert {VM} before"))
                    .await?;
                self.history.push(disks);
                self.export().await?;
                self.site()
                    .does(&format!("-y vm snapshot delete {VM} before"))
                    .await?;
            }
            Action::Backup => {
                self.tick()?;
                self.site()
                    .does(&format!("vm backup {VM} --to-volume vol-a"))
                    .await?;
            }
            Action::Test => self.test().await?,
            Action::Switch => {
                self.catch_up().await?;
                Box::pin(self.act(Action::Write)).await?;
                self.stop().await?;
                self.site().does(&format!("-y replica switch {VM}")).await?;
                self.primary = 1 - self.primary;
                self.export().await?;
            }
            Action::FailOver => self.fail_over().await?,
        }
        Ok(())
    }

    async fn catch_up(&mut self) -> anyhow::Result<()> {
        let replica = 1 - self.primary;
        // A pass that was under way may have taken its snapshot before the last write.
        for _ in 0..2 {
            let point = self.pair.next_point(replica, VM, &mut self.shift_s).await?;
            if is_same_data(
                &self.pair.0[replica].read_point(VM, &point).await?,
                &self.present(),
            ) {
                self.check_points().await?;
                self.history.drain(..self.history.len() - 1);
                return Ok(());
            }
        }
        bail!("the newest point lacks a write")
    }

    /// Strikes during a pass.
    async fn fail(&mut self, action: Action) -> anyhow::Result<()> {
        Box::pin(self.act(Action::Write)).await?;
        self.tick()?;
        tokio::time::sleep(Duration::from_millis(self.random.random_range(0..600))).await;
        let (at, node) = (
            self.random.random_range(0..2),
            self.random.random_range(0..2),
        );
        let local = &mut self.pair.0[at].local;
        match action {
            Action::KillBroker => {
                let named = |pid: &i32| {
                    std::fs::read_to_string(format!("/proc/{pid}/comm"))
                        .is_ok_and(|it| it.starts_with("storage-broker"))
                };
                for pid in clusterctl::local::processes_of(&local.nodes[node].folder)
                    .into_iter()
                    .filter(named)
                {
                    kill(Pid::from_raw(pid), Signal::SIGKILL)?;
                }
                return Ok(());
            }
            Action::Cut => {
                self.pair.cut();
                Box::pin(self.act(Action::Write)).await?;
                tokio::time::sleep(Duration::from_millis(self.random.random_range(0..6_000))).await;
                self.pair.heal();
                return Ok(());
            }
            Action::KillNode => local.kill_node(node),
            _ => local.kill_clusterd(node),
        }
        local.start_node(node)?;
        local.connect_socket(node).await?;
        let has_quorum = async || self.pair.0[at].does("node list").await.map(Some);
        wait_until("the quorum", has_quorum).await?;
        // An export ends with its daemon.
        if at == self.primary {
            self.stop().await
        } else {
            Ok(())
        }
    }

    /// Clones a retained point while a pass runs.
    async fn test(&mut self) -> anyhow::Result<()> {
        self.catch_up().await?;
        let (site, clone) = (&self.pair.0[1 - self.primary], format!("{VM}-test"));
        let request = ReplicaTestRequest {
            change: Some(clusterctl::client::change(None, "test")),
            selection: Some(ReplicaSelection {
                vms: vec![VM.into()],
                tags: Vec::new(),
            }),
            ..ReplicaTestRequest::default()
        };
        let plan = site
            .api()
            .await?
            .replicas
            .replica_test(request)
            .await?
            .into_inner()
            .vms
            .remove(0);
        let expected = self.present();
        self.tick()?;
        let site = &self.pair.0[1 - self.primary];
        site.does(&format!("operation wait {}", plan.operation))
            .await?;
        let export = Export::open(site, &clone).await?;
        ensure!(
            is_same_data(&export.read().await?, &expected),
            "the clone differs from its point"
        );
        export.close().await?;
        site.does(&format!("vm stop {clone}")).await?;
        site.does(&format!("-y vm delete {clone}")).await.map(drop)
    }

    /// Fails over to any point while the sites are apart, and checks the former primary's own writes.
    async fn fail_over(&mut self) -> anyhow::Result<()> {
        self.catch_up().await?;
        Box::pin(self.act(Action::Write)).await?;
        self.tick()?;
        tokio::time::sleep(Duration::from_millis(self.random.random_range(0..600))).await;
        self.pair.cut();
        Box::pin(self.act(Action::Write)).await?;
        self.stop().await?;
        let (former, own) = (self.primary, self.present());
        let site = &self.pair.0[1 - former];
        let points = site.replica(VM).await?.points;
        let older = points
            .iter()
            .filter(|it| it.kind == "retained")
            .collect::<Vec<_>>();
        let choice = older
            .choose(&mut self.random)
            .filter(|_| self.random.random());
        let choice = choice.map_or(String::new(), |it| format!(" --point {}", it.name));
        let plan: serde_json::Value = serde_json::from_str(
            &site
                .does(&format!("-y -o json replica failover {VM}{choice}"))
                .await?,
        )?;
        let point = plan["vms"][0]["point"]["name"]
            .as_str()
            .context("no point")?;
        let mut expected = site.read_point(VM, point).await?;
        self.check_points().await?;
        self.primary = 1 - former;
        // A failover withdraws the consent, which the next one needs.
        self.site()
            .does(&format!("replica set {VM} --allow-stop"))
            .await?;
        self.stop().await?;
        let export = Export::open(self.site(), VM).await?;
        let found = export.read().await?;
        // A disk that was added after the point stays as it is.
        expected.extend(found.iter().skip(expected.len()).cloned());
        ensure!(
            is_same_data(&found, &expected),
            "the disks differ from {point}"
        );
        (self.export, self.history) = (Some(export), vec![own.clone(), found]);
        self.pair.heal();
        let is_kept = |it: &proto::admin::ReplicaPoint| it.kind == "unreplicated";
        let site = &self.pair.0[former];
        let view = site
            .replica_when(VM, "the kept writes", |it| it.points.iter().any(is_kept))
            .await?;
        let kept = view
            .points
            .into_iter()
            .find(is_kept)
            .context("no point")?
            .name;
        ensure!(site.vm(VM).await?.state() == VmState::Stopped);
        self.catch_up().await?;
        let site = &self.pair.0[former];
        ensure!(
            is_same_data(&site.read_point(VM, &kept).await?, &own),
            "unreplicated writes were lost"
        );
        site.does(&format!("-y vm snapshot delete {VM} {kept}"))
            .await
            .map(drop)
    }

    /// Compares each point with the history when it appears, and with its own bytes afterwards.
    async fn check_points(&mut self) -> anyhow::Result<()> {
        for (site, seen) in self.pair.0.iter().zip(&mut self.points) {
            let names = async || {
                Ok(Some(Vec::from_iter(
                    site.replica(VM).await?.points.into_iter().map(|it| it.name),
                )))
            };
            let listed = wait_until("the points", names).await?;
            seen.retain(|name, _| listed.contains(name));
            for name in listed {
                // A point may expire during the read, and a restarting broker interrupts it.
                let read = async || match site.read_point(VM, &name).await {
                    Err(_)
                        if site
                            .replica(VM)
                            .await?
                            .points
                            .iter()
                            .all(|it| it.name != name) =>
                    {
                        Ok(Some(None))
                    }
                    read => read.map(|disks| Some(Some(disks))),
                };
                let Some(disks) = wait_until("a point's data", read).await? else {
                    continue;
                };
                self.compared += 1;
                match seen.get(&name) {
                    Some(before) => ensure!(
                        before.len() == disks.len()
                            && before
                                .iter()
                                .zip(&disks)
                                .all(|(one, other)| are_equal(one, other)),
                        "{name} has changed"
                    ),
                    None => {
                        let is_known = self.history.iter().any(|it| is_same_data(it, &disks));
                        ensure!(is_known, "{name} shows no state that the disks have had");
                        seen.insert(name, disks);
                    }
                }
            }
        }
        Ok(())
    }
}

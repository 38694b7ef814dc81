//! The rows for Ceph on the cluster's own hosts. Each begins with a healthy site that has one guest on each host.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use host_util::testing::{PATIENCE, wait_until};
use nix::sys::signal::Signal;
use proto::admin::{VmState, VmView};
use serde_json::json;
use test_servers::ceph::POOL;
use test_servers::ceph::hosted::{DAEMONS, OSD};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::ceph_site::CephSite;
use super::frames::Observation;
use super::guest;
use super::outcome::{Outcome, Problem, Time};
use super::table::{Guest, Impact};
use crate::chaos::logs::Logs;
use crate::network_lab::NODES;

/// The first row needs a new site, on which n1 leads everything.
const ROWS: [&str; 9] = [
    "ceph-hosts/host-loss",
    "ceph-hosts/maintenance",
    "ceph-hosts/degraded-drain",
    "ceph-hosts/recovery-wait",
    "ceph-hosts/noout",
    "ceph-hosts/reboot",
    "ceph-hosts/blocked-pool",
    "ceph-hosts/cold-start",
    "ceph-hosts/shutdown",
];

const HOSTS: [usize; 3] = [0, 1, 2];
/// Outlasts the deadlines after which a VM is re-keyed or restarted.
const BLOCKED: Duration = Duration::from_secs(50);
/// Outlasts the deadlines of a sign-in and of a claim.
const CEPH_DELAY: Duration = Duration::from_secs(25);
/// An emulated guest's frames may be this far apart without a pause.
const JITTER: Duration = Duration::from_millis(500);
/// A row fails at three times the target, which leaves room for a loaded host.
const TIME_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SAFE: &str = "is drained and safe to power off";

/// Returns the rows that begin with one of the prefixes.
pub fn select(prefixes: &[String]) -> anyhow::Result<VecDeque<&'static str>> {
    for prefix in prefixes {
        let exists = ROWS.iter().any(|row| row.starts_with(prefix));
        ensure!(
            exists,
            "no row matches `{prefix}`; see --only ceph-hosts --list"
        );
    }
    let is_wanted = |row: &&str| prefixes.iter().any(|prefix| row.starts_with(prefix));
    Ok(ROWS.into_iter().filter(is_wanted).collect())
}

/// Starts a site, and runs rows until one leaves it in an unknown state.
pub async fn run_on_one_site(
    pending: &mut VecDeque<&'static str>,
    mut record: impl FnMut(&str, Outcome) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut site = CephSite::start().await?;
    while let Some(name) = pending.pop_front() {
        let began = Instant::now();
        let mut trial = Trial {
            site: &mut site,
            before: Vec::new(),
            restarted: Vec::new(),
            outcome: Outcome::default(),
        };
        let ended = trial.run(name).await;
        let mut outcome = trial.outcome;
        if let Err(error) = &ended {
            outcome.add(Problem::Incomplete, format!("{error:#}"));
        }
        eprintln!("{name} ({} s): {outcome}", began.elapsed().as_secs());
        if !outcome.has_passed() {
            site.explain_failure().await;
        }
        record(name, outcome)?;
        if ended.is_err() {
            break;
        }
    }
    Ok(())
}

struct Trial<'a> {
    site: &'a mut CephSite,
    /// Each host's guest, and its number of boots, when the row began.
    before: Vec<(VmView, usize)>,
    /// The hosts whose guests had to restart.
    restarted: Vec<usize>,
    outcome: Outcome,
}

impl Trial<'_> {
    async fn run(&mut self, name: &str) -> anyhow::Result<()> {
        self.prepare().await.context("before the row")?;
        let events = self.site.cluster().events().await?;
        let earlier_index = events.iter().map(|it| it.index).max().unwrap_or(0);
        self.site.0.frames.reset();
        match name.trim_start_matches("ceph-hosts/") {
            "host-loss" => self.host_loss().await?,
            "maintenance" => self.maintenance().await?,
            "degraded-drain" => self.degraded_drain().await?,
            "recovery-wait" => self.recovery_wait().await?,
            "reboot" => self.reboot().await?,
            "noout" => self.noout().await?,
            "blocked-pool" => self.blocked_pool().await?,
            "cold-start" => self.cold_start().await?,
            "shutdown" => self.shutdown().await?,
            other => unreachable!("there is no row {other}"),
        }
        self.wait_healthy().await.context("after the row")?;
        for at in HOSTS {
            let mut seen = self.seen(at);
            seen.boots -= self.before[at].1 - 1;
            let impact = if self.restarted.contains(&at) {
                Impact::Restart
            } else {
                Impact::DiskWaits
            };
            self.outcome.check_impact(&seen, impact);
        }
        for event in self.site.cluster().events().await? {
            if event.index > earlier_index && event.kind == "volume.redirected" {
                self.outcome.add(Problem::NeedlessPause, event.detail);
            }
        }
        Logs::default().check(&self.site.cluster().local.plan.folder)
    }

    async fn prepare(&mut self) -> anyhow::Result<()> {
        while usize::from(self.site.0.guests) < HOSTS.len() {
            let number = guest::start(&mut self.site.0, Guest::Plain).await?;
            // The guest ignores the power button.
            self.does(&format!("vm set g{number} --shutdown-timeout 3s"))
                .await?;
        }
        self.wait_healthy().await?;
        for at in HOSTS {
            let (cluster, name) = (self.site.cluster(), format!("g{}", at + 1));
            let vm = wait_until("the guest's return", async || {
                let vm = cluster.vm(&name).await?;
                if vm.node == NODES[at] {
                    return Ok(Some(vm));
                }
                cluster.migrate(&name, NODES[at]).await.map(|_| None)
            });
            let guest = (vm.await?, self.seen(at).boots);
            self.before.push(guest);
        }
        self.site.0.frames.reset();
        self.wait_for_writes().await
    }

    /// The host with the leading monitor and the active manager loses power.
    async fn host_loss(&mut self) -> anyhow::Result<()> {
        let leader = [("/quorum_leader_name", json!("n1"))];
        self.site.wait_for("quorum_status", &leader).await?;
        let manager = [("/active_name", json!("n1"))];
        self.site.wait_for("mgr stat", &manager).await?;
        self.site.power_off(0)?;
        self.check_failover(0).await
    }

    /// A host loses power while another one's OSD is down, which leaves one copy.
    async fn blocked_pool(&mut self) -> anyhow::Result<()> {
        self.lose_last_osd().await?;
        self.site.power_off(1)?;
        sleep(BLOCKED).await;
        ensure!(!self.seen(0).works, "the pool is not blocked");
        self.site.ceph().start_daemons(2, &[OSD]);
        self.check_failover(1).await
    }

    async fn cold_start(&mut self) -> anyhow::Result<()> {
        HOSTS
            .into_iter()
            .try_for_each(|at| self.site.power_off(at))?;
        self.start_site(CEPH_DELAY).await
    }

    async fn maintenance(&mut self) -> anyhow::Result<()> {
        self.site.maintain_all().await?;
        let stall = HOSTS.into_iter().map(|at| self.seen(at).stall).max();
        self.record(Time::MaintenanceStall, stall.unwrap_or_default());
        Ok(())
    }

    /// A host is safe to power off only after another one's OSD has returned.
    async fn degraded_drain(&mut self) -> anyhow::Result<()> {
        self.lose_last_osd().await?;
        let drain = ["--yes", "drain", "n2", "--timeout", "12s"];
        let output = self.site.cluster().ctl(&drain).await?.ended(7)?;
        let is_refused = output.out.contains("cannot spare") && !output.out.contains(SAFE);
        ensure!(is_refused, "{output:?}");
        let cluster = self.site.cluster();
        cluster.refuses("--yes node remove n2", "Ceph").await?;
        self.site.ceph().start_daemons(2, &[OSD]);
        self.drain("n2").await?;
        self.does("uncordon n2").await?;
        self.site.wait_for_noout(&[]).await
    }

    /// Rolling maintenance names an OSD that does not return, and continues only on request.
    async fn recovery_wait(&mut self) -> anyhow::Result<()> {
        self.lose_last_osd().await?;
        let line = "node maintain n3 --run true --timeout 30s";
        let words = Vec::from_iter(line.split(' '));
        let output = self.site.cluster().ctl(&words).await?.ended(7)?;
        let progress = "waiting for the storage: Ceph (volume store) waits for osd.2";
        ensure!(output.err.contains(progress), "{output:?}");
        self.does(&format!("{line} --no-recovery-wait")).await?;
        self.site.ceph().start_daemons(2, &[OSD]);
        self.site.wait_for_noout(&[]).await
    }

    /// A reboot without a drain sets `noout` too, and leaves neither the flag nor a drain behind.
    async fn reboot(&mut self) -> anyhow::Result<()> {
        self.restarted = vec![1];
        self.site.hook(1, &["host-stops", "--by", "reboot"]).await?;
        self.site.wait_for_noout(&["n2"]).await?;
        self.site.halt(1).await?;
        self.site.power_on(1)?;
        self.site.hook(1, &["host-started"]).await?;
        self.site.wait_for_noout(&[]).await
    }

    /// Baton clears its own flags after a cancellation and a leader's crash, and leaves an administrator's.
    async fn noout(&mut self) -> anyhow::Result<()> {
        self.site.ask("osd set-group noout n3").await?;
        self.drain("n3").await?;
        self.does("uncordon n3").await?;

        guest::hold_work(&self.site.0)?;
        self.does("--yes drain n2 --no-wait").await?;
        self.site.wait_for_noout(&["n2", "n3"]).await?;
        self.does("uncordon n2").await?;
        guest::continue_work(&self.site.0)?;
        self.site.wait_for_noout(&["n3"]).await?;

        self.site.ask("osd unset-group noout n3").await?;
        self.drain("n1").await?;
        self.site.wait_for_noout(&["n1"]).await?;
        let leader = self.site.cluster().leader().await?;
        let local = &mut self.site.0.cluster.local;
        let at = local.index_of(&leader)?;
        local.kill_clusterd(at);
        local.start_node(at)?;
        wait_until("the next leader", async || {
            self.does("uncordon n1").await.map(Some)
        })
        .await?;
        self.site.wait_for_noout(&[]).await
    }

    /// No host stops its share of Ceph while a guest runs, even if nobody waits for `cluster shutdown`.
    async fn shutdown(&mut self) -> anyhow::Result<()> {
        self.does("--yes cluster shutdown --no-wait").await?;
        for at in HOSTS {
            self.site
                .hook(at, &["host-stops", "--by", "power-off"])
                .await?;
            for (vm, _) in &self.before {
                let vm = self.site.cluster().vm(&vm.name).await?;
                ensure!(vm.node.is_empty(), "{} still runs", vm.name);
            }
        }
        self.site.wait_for_noout(&NODES).await?;
        for at in HOSTS {
            self.site.halt(at).await?;
        }
        self.start_site(Duration::ZERO).await?;
        self.site.wait_for_noout(&[]).await
    }

    async fn start_site(&mut self, ceph_delay: Duration) -> anyhow::Result<()> {
        HOSTS
            .into_iter()
            .try_for_each(|at| self.site.start_baton(at))?;
        sleep(ceph_delay).await;
        for at in HOSTS {
            self.site.ceph().start_daemons(at, &DAEMONS);
        }
        self.time_boots(&HOSTS, Time::Resume).await?;
        for at in HOSTS {
            self.site.hook(at, &["host-started"]).await?;
        }
        Ok(())
    }

    /// Checks that only the lost host's guest is affected, and powers that host on again.
    async fn check_failover(&mut self, lost: usize) -> anyhow::Result<()> {
        self.time_boots(&[lost], Time::FailoverAfterCeph).await?;
        self.wait_for_writes().await?;
        let mut pause = Duration::ZERO;
        for at in HOSTS.into_iter().filter(|at| *at != lost) {
            let (before, Observation { silence, stall, .. }) = (&self.before[at].0, self.seen(at));
            let vm = self.site.cluster().vm(&before.name).await?;
            eprintln!(
                "  {}: no write for {stall:.1?}, no frame for {silence:.1?}",
                vm.name
            );
            // Every re-key, migration and restart takes a token.
            if vm.token != before.token {
                let evidence = format!("{} has a new token: {}", vm.name, vm.cause);
                self.outcome.add(Problem::NeedlessPause, evidence);
            }
            if silence > JITTER {
                pause = pause.max(silence);
            }
        }
        self.record(Time::BystanderPause, pause);
        self.site.power_on(lost)
    }

    /// Records the time from the first write of Ceph's own client until these hosts' VMs run again.
    async fn time_boots(&mut self, hosts: &[usize], time: Time) -> anyhow::Result<()> {
        self.restarted = hosts.to_vec();
        let mut rados = Command::from(self.site.ceph().command("rados"));
        rados.args([
            "--objecter-tick-interval=0.2",
            "--objecter-timeout=0.2",
            "--ms-max-backoff=0.5",
            "--mon-client-hunt-interval=1",
        ]);
        rados.args(["-p", POOL, "put", "probe", "ceph.conf"]);
        let written = async {
            let output = timeout(PATIENCE, rados.kill_on_drop(true).output()).await;
            let output = output.context("Ceph serves no writes")??;
            ensure!(output.status.success(), "{output:?}");
            anyhow::Ok(Instant::now())
        };
        let booted = wait_until("the guests' boots", async || {
            sleep(POLL_INTERVAL).await;
            for &at in hosts {
                let before = &self.before[at].0;
                let vm = self.site.cluster().vm(&before.name).await?;
                ensure!(
                    vm.token > before.token && vm.state() == VmState::Running,
                    "{} is {:?}",
                    vm.name,
                    vm.state()
                );
            }
            Ok(Some(Instant::now()))
        });
        let (written, booted) = tokio::try_join!(written, booted)?;
        self.record(time, booted.saturating_duration_since(written));
        Ok(())
    }

    fn record(&mut self, time: Time, took: Duration) {
        self.outcome.seconds.insert(time, took.as_secs_f64());
        if took > TIME_MAX {
            let evidence = format!("{time:?} exceeds {TIME_MAX:?}");
            self.outcome.add(Problem::Unrecovered, evidence);
        }
    }

    async fn lose_last_osd(&mut self) -> anyhow::Result<()> {
        self.site.ceph().stop_daemons(2, &[OSD], Signal::SIGKILL);
        let down = [("/osds/2/up", json!(0))];
        self.site.wait_for("osd dump", &down).await?;
        self.site.0.frames.reset();
        self.wait_for_writes().await
    }

    async fn drain(&self, node: &str) -> anyhow::Result<()> {
        let output = self
            .does(&format!("--yes drain {node} --timeout 2m"))
            .await?;
        ensure!(output.contains(SAFE), "{output}");
        Ok(())
    }

    async fn wait_healthy(&mut self) -> anyhow::Result<()> {
        self.site.wait_healthy().await?;
        self.wait_for_writes().await
    }

    async fn wait_for_writes(&self) -> anyhow::Result<()> {
        wait_until("the guests' writes", async || {
            let seen = HOSTS.map(|at| self.seen(at));
            ensure!(seen.iter().all(|it| it.works), "{seen:?}");
            Ok(Some(()))
        })
        .await
    }

    async fn does(&self, line: &str) -> anyhow::Result<String> {
        self.site.cluster().does(line).await
    }

    /// Observes the guest that began the row on this host.
    fn seen(&self, at: usize) -> Observation {
        self.site.0.frames.of(at as u8 + 1)
    }
}

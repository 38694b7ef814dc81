//! Three hosts whose only storage is the Ceph that runs on them. The main job uses this site too.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use host_util::testing::{PATIENCE, wait_until};
use nix::sys::signal::Signal;
use proto::admin::NodeState;
use serde_json::{Value, json};
use test_servers::ceph::hosted::{DAEMONS, HostedCeph, MANAGER};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::faults;
use super::site::{Site, print_end};
use super::storage::Storage;
use super::table::Volume;
use crate::cluster::TestCluster;
use crate::ctl;
use crate::network_lab::NODES;

/// The time for which a rebooting host is off. Both Baton and Ceph notice its absence.
const REBOOT: Duration = Duration::from_secs(10);
/// The time for which a host's network outlives its services.
const HALT: Duration = Duration::from_secs(1);
/// Each start of `ceph` takes CPU time from the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// The volume is `store`, and the guests' network is `prod`. Hosts are addressed by their index.
pub struct CephSite(pub(super) Site);

impl CephSite {
    /// Call this in a private network namespace that has the first bridge.
    pub async fn start() -> anyhow::Result<CephSite> {
        let site = Site::start(Volume::CephHosts).await?;
        // The hosts fail often, and each guest must stay where a test has put it.
        let settings = "cluster set losses_max=255 balance_auto=false --yes";
        site.cluster.does(settings).await?;
        site.cluster.does("volume remove vol-a --yes").await?;
        Ok(CephSite(site))
    }

    pub fn cluster(&self) -> &TestCluster {
        &self.0.cluster
    }

    pub(super) fn ceph(&mut self) -> &mut HostedCeph {
        match self.0.store() {
            Storage::CephHosts(ceph) => ceph,
            _ => unreachable!("the site was started with Ceph on its hosts"),
        }
    }

    /// Runs a `ceph` command as the administrator. The result is null if it prints no JSON.
    pub(super) async fn ask(&mut self, line: &str) -> anyhow::Result<Value> {
        let mut command = Command::from(self.ceph().command("ceph"));
        command.args(line.split(' ')).arg("--format=json");
        let output = timeout(COMMAND_TIMEOUT, command.kill_on_drop(true).output()).await;
        let output = output.with_context(|| format!("ceph {line}"))??;
        ensure!(output.status.success(), "ceph {line}: {output:?}");
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

    /// Waits until the answer to a `ceph` command has these values at these JSON pointers.
    pub(super) async fn wait_for(
        &mut self,
        line: &str,
        wanted: &[(&str, Value)],
    ) -> anyhow::Result<()> {
        wait_until(&format!("ceph {line}"), async || {
            sleep(POLL_INTERVAL).await;
            let answer = self.ask(line).await?;
            for (pointer, value) in wanted {
                let found = answer.pointer(pointer).unwrap_or(&Value::Null);
                ensure!(found == value, "{pointer} is {found}, not {value}");
            }
            Ok(Some(()))
        })
        .await
    }

    /// Waits until exactly these hosts have the flag `noout`.
    pub(super) async fn wait_for_noout(&mut self, hosts: &[&str]) -> anyhow::Result<()> {
        let flags = hosts.iter().map(|host| (*host, json!(["noout"])));
        let wanted = [("/crush_node_flags", Value::from_iter(flags))];
        self.wait_for("osd dump", &wanted).await
    }

    /// Waits until Ceph has all its daemons and copies, and Baton knows that each node serves it.
    pub async fn wait_healthy(&mut self) -> anyhow::Result<()> {
        let clean = json!([{"state_name": "active+clean", "count": 8}]);
        let wanted = [
            ("/quorum_names", json!(NODES)),
            ("/osdmap/num_up_osds", json!(NODES.len())),
            ("/pgmap/pgs_by_state", clean),
        ];
        self.wait_for("status", &wanted).await?;
        wait_until("the nodes", async || {
            for node in self.cluster().nodes().await? {
                let serves = node.storage.iter().any(|it| it.daemons_down.is_empty());
                ensure!(node.state() == NodeState::Up && serves, "{node:?}");
            }
            Ok(Some(()))
        })
        .await
    }

    pub fn power_off(&mut self, at: usize) -> anyhow::Result<()> {
        faults::power_off(&mut self.0, NODES[at], true)?;
        self.ceph().stop_daemons(at, &DAEMONS, Signal::SIGKILL);
        Ok(())
    }

    /// Boots a host with a new boot ID, but does not start its share of Ceph.
    pub(super) fn start_baton(&mut self, at: usize) -> anyhow::Result<()> {
        let (plan, node) = (&mut self.0.cluster.local.plan, NODES[at]);
        let file = plan.folder.join(format!("{node}.boot-id"));
        std::fs::write(&file, rand::random::<u64>().to_string())?;
        let script = r#"mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@""#;
        let mut prefix = self.0.hosts[node].prefix();
        prefix.extend(["unshare", "--mount", "sh", "-c", script].map(String::from));
        prefix.push(file.display().to_string());
        plan.enter.insert(node.into(), prefix);
        faults::power_off(&mut self.0, node, false)
    }

    pub(super) fn power_on(&mut self, at: usize) -> anyhow::Result<()> {
        self.start_baton(at)?;
        self.ceph().start_daemons(at, &DAEMONS);
        Ok(())
    }

    /// Runs a command of `baton-host.service`.
    pub(super) async fn hook(&self, at: usize, words: &[&str]) -> anyhow::Result<()> {
        let local = &self.cluster().local;
        local.connect_socket(at).await?;
        let folder = local.nodes[at].folder.display().to_string();
        let mut arguments = vec!["--data-dir", &folder, "--name", NODES[at]];
        arguments.extend_from_slice(words);
        let output = ctl::run("clusterd", &arguments).await?.ended(0)?;
        eprint!("{}{}", output.err, output.out);
        Ok(())
    }

    /// Stops a host's services in systemd's order.
    pub(super) async fn halt(&mut self, at: usize) -> anyhow::Result<()> {
        self.cluster().stop_daemon(NODES[at]).await?;
        self.ceph().stop_daemons(at, &[MANAGER], Signal::SIGKILL);
        self.ceph().stop_daemons(at, &DAEMONS, Signal::SIGTERM);
        sleep(HALT).await;
        self.power_off(at)
    }

    /// Runs `node maintain --all`, and reboots each host when it asks for that.
    pub async fn maintain_all(&mut self) -> anyhow::Result<()> {
        let requests = tempfile::tempdir()?;
        let run = format!("touch {}/$BATON_NODE", requests.path().display());
        let mut words =
            Vec::from_iter("node maintain --all --reboot --timeout 2m --run".split(' '));
        words.push(&run);
        let servers = self.cluster().local.endpoint_of_all()?.servers;
        let variables = [("CLUSTERCTL_SERVER", servers.as_str())];
        let mut command = self.cluster().ctl_open_with(&words, &variables)?;
        for _ in NODES {
            let next = wait_until("the next reboot", async || {
                let is_due = |node: &&str| std::fs::remove_file(requests.path().join(node)).is_ok();
                Ok(NODES.iter().position(is_due))
            });
            let at = tokio::select! {
                at = next => at?,
                status = command.wait() => anyhow::bail!("`node maintain` has ended early: {status:?}"),
            };
            self.ask(&format!("osd ok-to-stop {at}")).await?;
            self.wait_for_noout(&[NODES[at]]).await?;
            self.hook(at, &["host-stops", "--by", "reboot"]).await?;
            self.halt(at).await?;
            sleep(REBOOT).await;
            self.power_on(at)?;
            self.hook(at, &["host-started"]).await?;
        }
        let status = timeout(PATIENCE, command.wait()).await;
        let status = status.context("`node maintain` does not end")??;
        ensure!(status.success(), "`node maintain` has failed: {status}");
        self.wait_for_noout(&[]).await
    }

    /// Prints the state of Baton and Ceph, and keeps the logs.
    pub async fn explain_failure(&mut self) {
        self.0.print_state().await;
        let log = self.ceph().log();
        let noise = [
            "audit",
            "[DBG]",
            "     ",
            "log_channel",
            "MGR_MODULE",
            "MON_DISK",
        ];
        let is_news = |line: &&str| !noise.iter().any(|it| line.contains(*it));
        // Every monitor repeats the cluster log.
        let mut seen = BTreeSet::new();
        let lines = log.lines().filter(is_news).filter(|it| seen.insert(*it));
        print_end("Ceph's log", &Vec::from_iter(lines).join("\n"));
        eprintln!("  logs: {}", self.0.keep_logs());
    }
}

//! Performs a row's actions while its migration is held: injects faults, repairs them, and waits for their effects.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{MigrationListRequest, MigrationState, NodeListRequest, NodeState};
use proto::monitor as wire;
use proto::monitor::monitor_client::MonitorClient;

use super::{ROLES, RowRun, VM, monitors};
use crate::counter;
use crate::cutover::{Action, Role};

impl RowRun<'_> {
    pub(super) async fn act(&mut self, action: Action) -> anyhow::Result<()> {
        self.perform(action).await?;
        // Waiting and healing do not extend the time limit.
        match action {
            Action::KillHost(_)
            | Action::KillDaemon(_)
            | Action::StartDaemon(_)
            | Action::KillMonitor(_)
            | Action::KillChild(..)
            | Action::StopDaemon(_)
            | Action::Cut(..)
            | Action::CutOneWay(..)
            | Action::Isolate(_)
            | Action::IsolateFromNodes(_)
            | Action::Release
            | Action::StopStorage
            | Action::StartStorage => self.delay_since = Instant::now(),
            Action::Heal
            | Action::Reached(..)
            | Action::Applied(_)
            | Action::Lost(_)
            | Action::Isolated(_)
            | Action::StaysStopped(_)
            | Action::WaitsStopped(_)
            | Action::Stops(_) => {}
        }
        Ok(())
    }

    /// Waits until the other nodes report the node in that state.
    async fn declared(&self, role: Role, state: NodeState) -> anyhow::Result<()> {
        let name = self.name(role);
        wait_until(&format!("{name} to be {state:?}"), async || {
            let mut api = self.api_without(role).await?;
            let reply = api.api.node_list(NodeListRequest {}).await?;
            let mut nodes = reply.into_inner().nodes.into_iter();
            Ok((nodes.any(|it| it.name == name && it.state() == state)).then_some(()))
        })
        .await
    }

    async fn perform(&mut self, action: Action) -> anyhow::Result<()> {
        match action {
            Action::KillHost(role) => {
                let at = self.index(role)?;
                self.cluster.local.kill_node(at);
            }
            Action::KillDaemon(role) => {
                let at = self.index(role)?;
                self.cluster.local.kill_clusterd(at);
            }
            Action::StartDaemon(role) => {
                let at = self.index(role)?;
                self.cluster.local.start_node(at)?;
            }
            Action::KillMonitor(role) => self.kill_monitors(role).await?,
            Action::KillChild(role, program) => self.kill_child(role, program).await?,
            Action::StopDaemon(role) => {
                let pid = self.cluster.local.nodes[self.index(role)?].pid;
                let pid = nix::unistd::Pid::from_raw(pid);
                nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGSTOP)?;
            }
            Action::Cut(one, other) => {
                self.cut_one_way(one, other);
                self.cut_one_way(other, one);
            }
            Action::CutOneWay(from, to) => self.cut_one_way(from, to),
            Action::Isolate(role) => self.isolate(role, true),
            Action::IsolateFromNodes(role) => self.isolate(role, false),
            Action::Heal => self.heal(),
            Action::Release => self.disarm()?,
            Action::Reached(role, name) => self.reached(role, name).await?,
            Action::Applied(role) => {
                let node = self.name(role);
                wait_until("the cutover applied", async || {
                    let seen = self.cluster.seen_by(VM, node).await?;
                    Ok((seen.node == self.destination).then_some(()))
                })
                .await?;
            }
            Action::Lost(role) => self.declared(role, NodeState::Lost).await?,
            Action::Isolated(role) => self.declared(role, NodeState::Isolated).await?,
            Action::StaysStopped(role) => {
                self.stopped_until(role, async || {
                    let request = MigrationListRequest {
                        all: true,
                        vm: String::new(),
                        ..Default::default()
                    };
                    let mut api = self.api_without(role).await?;
                    let list = api.api.migration_list(request).await?.into_inner();
                    let mut views = list.migrations.into_iter();
                    let view = views.find(|view| view.id == self.migration);
                    Ok(view
                        .filter(|view| view.state() != MigrationState::Active)
                        .map(|_| ()))
                })
                .await?;
            }
            Action::WaitsStopped(role) => {
                let until = tokio::time::Instant::now() + Duration::from_secs(1);
                self.stopped_until(role, async || {
                    Ok((tokio::time::Instant::now() > until).then_some(()))
                })
                .await?;
            }
            Action::Stops(role) => {
                wait_until("its guest standing still", async || {
                    let statuses = self.monitors_of(role).await?;
                    ensure!(!statuses.is_empty(), "it has no monitor to look at");
                    Ok(statuses.iter().all(is_paused).then_some(()))
                })
                .await?;
            }
            Action::StopStorage => {
                let server = &mut self.cluster.local.nfs;
                let pid = nix::unistd::Pid::from_raw(server.pid);
                nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL)?;
                nix::sys::wait::waitpid(pid, None)?;
                server.pid = 0;
            }
            Action::StartStorage => self.cluster.local.start_nfs()?,
        }
        Ok(())
    }

    /// Cuts one direction of both the daemons' link and the migration channel.
    fn cut_one_way(&self, from: Role, to: Role) {
        let relay = &self.cluster.relay;
        let ip = |role| self.cluster.ip(self.name(role));
        relay.cut_one_way(ip(from), ip(to));
        // A monitor binds no source address, so the relay sees 127.0.0.1.
        let monitor = IpAddr::from([127, 0, 0, 1]);
        match (from, to) {
            (Role::Source, Role::Destination) => relay.cut_one_way(monitor, ip(to)),
            (Role::Destination, Role::Source) => relay.cut_one_way(ip(from), monitor),
            _ => {}
        }
    }

    pub(super) fn heal(&mut self) {
        self.cluster.relay.heal_all();
        self.isolated = None;
    }

    fn isolate(&mut self, role: Role, storage_too: bool) {
        self.isolated = Some(role);
        for other in ROLES.into_iter().filter(|other| *other != role) {
            self.cut_one_way(role, other);
            self.cut_one_way(other, role);
        }
        if storage_too {
            self.cluster.cut(self.name(role), "nfs");
        }
    }

    /// Connects to a running node other than `role`.
    pub(super) async fn api_without(
        &self,
        role: Role,
    ) -> anyhow::Result<clusterctl::client::Connection> {
        let nodes = &self.cluster.local.nodes;
        let other = nodes
            .iter()
            .position(|node| node.name != self.name(role) && node.pid != 0)
            .context("nobody else lives")?;
        Ok(self.cluster.local.connect(other).await?)
    }

    /// Queries each of the node's monitors on its control socket.
    async fn monitors_of(&self, role: Role) -> anyhow::Result<Vec<wire::MonitorStatus>> {
        let mut all = Vec::new();
        for folder in monitors(self.folder(role)?) {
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
        role: Role,
        mut until: impl AsyncFnMut() -> anyhow::Result<Option<()>>,
    ) -> anyhow::Result<()> {
        let looked = wait_until("the others' decision", async || {
            let statuses = self.monitors_of(role).await?;
            if statuses.is_empty() {
                return Ok(Some(Err(format!("{role:?} has no monitor to look at"))));
            }
            if let Some(status) = statuses.iter().find(|status| runs(status)) {
                return Ok(Some(Err(format!("{role:?}'s guest runs: {status:?}"))));
            }
            Ok(until().await?.map(Ok))
        })
        .await?;
        looked.map_err(anyhow::Error::msg)
    }

    /// Kills a monitor's child process and waits until the monitor has noticed.
    async fn kill_child(&self, role: Role, program: &str) -> anyhow::Result<()> {
        let children = counter::children(self.cluster, self.name(role), program)?;
        let child = *children.first().context("it has no such child")?;
        let before = self.monitors_of(role).await?;
        nix::sys::signal::kill(child, nix::sys::signal::Signal::SIGKILL)?;
        let heard = async || {
            let now = self.monitors_of(role).await?;
            // After *quiet*, the child's death does not affect the state that was sent.
            let unaware = |it: &wire::MonitorStatus| {
                before.iter().any(|was| was.nonce == it.nonce)
                    && !matches!(it.phase(), wire::Phase::Failed | wire::Phase::Quiet)
            };
            Ok((!now.iter().any(unaware)).then_some(()))
        };
        wait_until("its monitor to hear of it", heard).await
    }

    async fn kill_monitors(&self, role: Role) -> anyhow::Result<()> {
        let folder = self.folder(role)?.join("vms");
        let killed = clusterctl::local::processes_of(&folder);
        for &pid in &killed {
            let pid = nix::unistd::Pid::from_raw(pid);
            // The process may have exited already.
            let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL);
        }
        wait_until("the monitor's end", async || {
            let left = clusterctl::local::processes_of(&folder);
            // A new monitor may have started already.
            let ended = !left.iter().any(|pid| killed.contains(pid));
            Ok(ended.then_some(()))
        })
        .await
    }
}

fn runs(status: &wire::MonitorStatus) -> bool {
    status.phase() == wire::Phase::Running
}

/// Whether a monitor has paused its guest for a cutover. The disks need not be drained yet.
fn is_paused(status: &wire::MonitorStatus) -> bool {
    let progress = status.migration.as_ref();
    let timings = progress.and_then(|progress| progress.timings.as_ref());
    timings.is_some_and(|timings| timings.vcpus_stopped_ns != 0)
}

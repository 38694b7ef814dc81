//! Implements the admin API's backend on a running node.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_model::access::{Activity, Authority};
use cluster_model::ceph::hosts::HostIdentity;
use cluster_model::cluster::links::LinkReport;
use cluster_model::replicated::level::AUDIT_DETAILS;
use cluster_model::{
    ClusterState, Envelope, Name, NodeId, Observed, Rejection, Reply, Settings, VmId,
};
use proto::admin::admin_client::AdminClient;
use proto::admin::{
    MonitorCheck, NodeCheckReply, NodeCheckRequest, VmBackupRequest, VmConsoleInput,
    VmConsoleOutput, VmDisksInput, VmDisksOutput,
};
use proto::monitor::{ConsoleInput, DiskBytes};
use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::backend::{
    Backend, BackendError, ConsoleChunks, DiskAnswers, DiskParts, Served, Wanted,
};
use super::principal::Principal;
use super::soft_state::{NodeSoftState, SoftState};
use super::storage::disk_parts;
use super::views::vm_reference;
use crate::base::log::PROPOSE_TIMEOUT;
use crate::member::{AskError, BeginError, NewCluster, NodeHandle, OldVolume};
use crate::raft::{COMMAND_BYTES_MAX, ProposeError, RaftStatus};
use crate::resources::backup::Backups;
use crate::resources::certificates::{NodeCertificates, RecoveryKey};
use crate::resources::check;
use crate::resources::host::broker::Broker;
use crate::resources::lease::report::{NodeReport, Reporter, Reports};
use crate::resources::trust::{self, Prepared};

/// The time allowed for this replica to apply an entry after the leader has.
const APPLY_TIMEOUT: Duration = Duration::from_secs(8);
/// A slower linearizable read is reported as a lack of quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
const REPORTS_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a plan waits for a leader's reports.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Volume probes take most of a node check's time.
const CHECK_TIMEOUT: Duration = Duration::from_secs(25);
/// Chunks of console output that wait for a slow reader.
const CONSOLE_QUEUE: usize = 64;

pub struct NodeBackend {
    node: NodeHandle,
    /// Shown as the state of a node that is in no cluster yet.
    empty: watch::Sender<Arc<ClusterState>>,
}

impl NodeBackend {
    pub fn new(node: NodeHandle) -> NodeBackend {
        NodeBackend {
            node,
            empty: watch::channel(Arc::default()).0,
        }
    }

    /// The nodes' soft state, after a quorum has confirmed the replicated state. `None` without a quorum.
    pub(crate) async fn confirmed_soft_state(&self) -> Option<SoftState> {
        self.confirm().await.ok()?;
        Some(self.soft_of(&[]).await)
    }

    /// The observations that the alerts about Ceph need. `None` if the leader does not answer.
    pub(crate) async fn storage_observations(&self) -> Option<Observed> {
        observed_storage(&self.node).await
    }

    fn soft_from(&self, reports: Result<Reports, LeaderError>) -> SoftState {
        let heartbeat_ms = self.node.state().settings.heartbeat_ms;
        let mut soft = SoftState::default();
        match reports {
            Ok(reports) => {
                soft.nodes = reports
                    .iter()
                    .map(|(&id, report)| (id, soft_node(report, heartbeat_ms)))
                    .collect();
                // A leader that was elected after a node stopped has no report that could grow old.
                let state = self.node.state();
                for absent in state.nodes.values().filter(|node| node.absence.is_some()) {
                    soft.nodes.entry(absent.id).or_insert(NodeSoftState {
                        suspect: true,
                        ..NodeSoftState::default()
                    });
                }
            }
            Err(why) => {
                soft.unknown = Some(why.to_string());
                // Missing reports are the first sign of a failed leader.
                let raft = self.raft();
                let leader = raft.and_then(|raft| raft.leadership.leader);
                if let Some(leader) = leader {
                    let suspect = NodeSoftState {
                        suspect: true,
                        ..NodeSoftState::default()
                    };
                    soft.nodes.insert(leader, suspect);
                }
            }
        }
        // This node's own status is newer than its last heartbeat.
        if let Some(member) = self.node.member() {
            let report = Reporter::default().report(member.seen());
            let mut own = soft_node(&report, heartbeat_ms);
            if let Some(reported) = soft.nodes.get(&member.me.node) {
                own.cannot_renew = reported.cannot_renew && report.lease_left_ms == 0;
                own.suspect = own.cannot_renew;
                own.cpu_load = reported.cpu_load;
                own.vm_cpu_milli = reported.vm_cpu_milli.clone();
            }
            soft.nodes.insert(member.me.node, own);
        }
        soft
    }

    fn begin_failed(&self, error: BeginError) -> BackendError {
        match error {
            BeginError::AlreadyMember { .. } => {
                BackendError::InCluster(format!("as {}", self.name()))
            }
            other => BackendError::Failed(other.to_string()),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum LeaderError {
    #[error(transparent)]
    Request(#[from] AskError),
    #[error("the leader did not answer within {} s", REPORTS_TIMEOUT.as_secs())]
    TimedOut,
}

/// Applies the timeout for requests to the leader.
async fn in_time<T>(asked: impl Future<Output = Result<T, AskError>>) -> Result<T, LeaderError> {
    let reply = tokio::time::timeout(REPORTS_TIMEOUT, asked).await;
    Ok(reply.map_err(|_| LeaderError::TimedOut)??)
}

/// Fetches the observations that show impaired VMs. Unlike [`Backend::observed`], this neither waits for an election
/// nor, as a rule, transfers the load of every VM.
pub(crate) async fn observed_health(node: &NodeHandle) -> Option<Observed> {
    let state = node.state();
    // Only the leader reads the reports on shared storage.
    if !state.scheduling.isolated.is_empty() {
        return in_time(node.observed()).await.ok();
    }
    // Only the leader polls Ceph.
    if state.rbd_volumes().next().is_some() {
        return in_time(node.observed_with(false)).await.ok();
    }
    let reports = in_time(node.reports_of(&Default::default())).await.ok()?;
    Some(crate::resources::lease::report::observed(&state, &reports))
}

/// Like [`observed_health`], but asks the leader only if Ceph runs on the nodes.
pub(super) async fn observed_storage(node: &NodeHandle) -> Option<Observed> {
    let state = node.state();
    if (state.volume_servers.values()).all(|it| it.fsid.is_none() || it.nodes.is_empty()) {
        return Some(Observed::default());
    }
    observed_health(node).await
}

/// Fetches the names and addresses of the nodes' hosts from the leader.
pub(super) async fn host_identities(node: &NodeHandle) -> Option<BTreeMap<NodeId, HostIdentity>> {
    let reports = in_time(node.reports_of(&Default::default())).await.ok()?;
    let hosts = reports
        .iter()
        .map(|(id, it)| (*id, HostIdentity::clone(&it.host)));
    Some(hosts.collect())
}

/// Converts a heartbeat report for the views.
fn soft_node(report: &NodeReport, heartbeat_ms: u32) -> NodeSoftState {
    let age_ms = report.age_ms;
    let is_late = report.is_late(heartbeat_ms);
    let cannot_renew = !is_late && report.cannot_renew(heartbeat_ms);
    let left = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    NodeSoftState {
        monitors: report.monitors.clone(),
        vm_cpu_milli: report.vm_cpu_milli.clone(),
        vm_memory_mib: report.vm_memory_mib.clone(),
        volumes_down: report.volumes_down.clone(),
        disarmed_since: report.disarmed_since,
        retries: report.retries.clone(),
        lease_left_ms: Some(left(report.lease_left_ms) - left(age_ms)),
        lease_slack_ms: report.lease_slack_ms.map(left),
        cpu_load: f64::from(report.cpu_permille) / 1_000.0,
        suspect: is_late || cannot_renew,
        cannot_renew,
    }
}

#[async_trait]
impl Backend for NodeBackend {
    fn name(&self) -> String {
        self.node.name().to_string()
    }

    async fn started(&self) {
        self.node.started().await;
    }

    fn wall_ms(&self) -> u64 {
        self.node.clock().wall_ms()
    }

    fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.node
            .member()
            .map_or_else(|| self.empty.subscribe(), |member| member.log.raft.state())
    }

    fn raft(&self) -> Option<RaftStatus> {
        self.node.member().map(|member| member.log.raft.metrics())
    }

    async fn soft(&self) -> SoftState {
        self.soft_from(in_time(self.node.reports()).await)
    }

    async fn soft_of(&self, vms: &[VmId]) -> SoftState {
        let vms = vms.iter().copied().collect();
        self.soft_from(in_time(self.node.reports_of(&vms)).await)
    }

    async fn link_reports(&self) -> Vec<(NodeId, Vec<LinkReport>)> {
        let state = self.node.state();
        if state.scheduling.addresses.is_empty() {
            return Vec::new();
        }
        let reports = in_time(self.node.reports_of(&Default::default()))
            .await
            .unwrap_or_default();
        let current = (reports.iter()).filter(|(_, it)| !it.is_late(state.settings.heartbeat_ms));
        current
            .map(|(node, it)| (*node, it.links.clone()))
            .collect()
    }

    async fn observed(&self) -> Result<Observed, BackendError> {
        let member = self.node.member().ok_or(BackendError::NoCluster)?;
        let mut leadership = member.log.raft.leadership();
        let until = tokio::time::Instant::now() + LEADER_TIMEOUT;
        // Like a change, a plan waits for an election to finish.
        loop {
            let why = match in_time(self.node.observed()).await {
                Ok(observed) => return Ok(observed),
                Err(error) => error.to_string(),
            };
            if tokio::time::Instant::now() >= until {
                return Err(BackendError::NoReports(why));
            }
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() {
                    return Err(BackendError::NoReports(why));
                },
                () = tokio::time::sleep(RETRY_INTERVAL) => {}
            }
        }
    }

    async fn propose(
        &self,
        mut envelope: Envelope,
        credential: Option<&str>,
    ) -> Result<Reply, BackendError> {
        let member = self.node.member().ok_or(BackendError::NoCluster)?;
        if let Some(asked) = &mut envelope.asked
            && member.state().level < AUDIT_DETAILS
        {
            asked.token.clear();
        }
        let proposed = (member.log.raft).propose_for(&envelope, credential, PROPOSE_TIMEOUT);
        let applied = match proposed.await {
            Ok(applied) => applied,
            // Nothing was written, and a retry cannot succeed.
            Err(ProposeError::TooLarge { bytes }) => {
                return Ok(Reply::Rejected(Rejection::TooLarge {
                    what: format!(
                        "bytes in one change; this one has {bytes}, so shorten its texts and lists"
                    ),
                    max: COMMAND_BYTES_MAX as u64,
                }));
            }
            Err(error) => return Err(BackendError::NoQuorum(error.to_string())),
        };
        member
            .log
            .raft
            .wait_applied(applied.index, APPLY_TIMEOUT)
            .await
            .map_err(|error| BackendError::NoQuorum(error.to_string()))?;
        Ok(applied.reply)
    }

    fn record(&self, activity: Activity) {
        self.node.record(activity);
    }

    async fn confirm(&self) -> Result<(), BackendError> {
        let member = self.node.member().ok_or(BackendError::NoCluster)?;
        let read = async {
            let index = member
                .log
                .raft
                .read_index()
                .await
                .map_err(|error| error.to_string())?;
            member
                .log
                .raft
                .wait_applied(index, CONFIRM_TIMEOUT)
                .await
                .map_err(|error| error.to_string())
        };
        match tokio::time::timeout(CONFIRM_TIMEOUT, read).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(why)) => Err(BackendError::NoQuorum(why)),
            Err(_) => Err(BackendError::NoQuorum(format!(
                "no answer in {} s",
                CONFIRM_TIMEOUT.as_secs()
            ))),
        }
    }

    async fn init_cluster(
        &self,
        name: Name,
        fast: bool,
        takes_over: Option<OldVolume>,
        actor: &str,
    ) -> Result<NewCluster, BackendError> {
        let settings = if fast {
            Settings::fast()
        } else {
            Settings::default()
        }
        .for_new_cluster();
        self.node
            .init_cluster(actor, name, settings, takes_over.as_ref())
            .await
            .map_err(|error| self.begin_failed(error))
    }

    async fn join(&self, token: &str) -> Result<NodeId, BackendError> {
        self.node
            .join(token)
            .await
            .map(|(node, _)| node)
            .map_err(|error| self.begin_failed(error))
    }

    fn papers(&self) -> Option<NodeCertificates> {
        self.node.member()?.keeper.papers()
    }

    async fn certificate_generations(&self) -> Vec<(NodeId, u64)> {
        match in_time(self.node.reports_of(&Default::default())).await {
            Ok(reports) => reports
                .iter()
                .map(|(node, report)| (*node, report.trust.generation))
                .collect(),
            Err(why) => {
                tracing::info!(
                    why = why.to_string(),
                    "the nodes' certificates are unavailable"
                );
                Vec::new()
            }
        }
    }

    async fn prepare_rotation(
        &self,
        authority: &Authority,
        recovery: &RecoveryKey,
        new_root: bool,
    ) -> Result<Prepared, BackendError> {
        let member = self.node.member().ok_or(BackendError::NoCluster)?;
        let now_ms = member.host.clock.wall_ms();
        let (cert_store, node) = (&member.keeper, member.me.node);
        trust::prepare_rotation(cert_store, node, now_ms, authority, recovery, new_root)
            .map_err(|error| BackendError::Failed(error.to_string()))
    }

    fn address(&self) -> String {
        self.node.config().advertise.clone()
    }

    fn has_bridge(&self, name: &str) -> bool {
        crate::resources::host::bridges::missing(self.node.config(), [name])
            .next()
            .is_none()
    }

    fn majority_heard_ms(&self) -> u64 {
        let Some(member) = self.node.member() else {
            return 0;
        };
        // Each lease grant proves that the leader had a quorum at that time.
        let freeze_ms = u64::from(member.state().settings.freeze_ms);
        let granted_ms = (member.lease.view().deadline_ns / 1_000_000).saturating_sub(freeze_ms);
        let clock = &member.host.clock;
        let ago_ms = (clock.boottime_ns() / 1_000_000).saturating_sub(granted_ms);
        clock.wall_ms().saturating_sub(ago_ms)
    }

    fn backups(&self) -> Backups {
        Backups::of(&self.node.config().data_dir)
    }

    async fn restore(
        &self,
        backup: &Path,
        recovery: &RecoveryKey,
        reason: &str,
        hosts_are_off: bool,
    ) -> Result<Arc<ClusterState>, BackendError> {
        self.node
            .restore(backup, recovery, reason, hosts_are_off)
            .await
            .map_err(|error| self.begin_failed(error))
    }

    fn node(&self) -> Result<NodeHandle, BackendError> {
        Ok(self.node.clone())
    }

    fn broker(&self) -> Result<Broker, BackendError> {
        self.node
            .member()
            .map(|member| member.host.broker.clone())
            .ok_or(BackendError::NoCluster)
    }

    async fn node_check(
        &self,
        principal: &Principal,
        node: NodeId,
    ) -> Result<NodeCheckReply, BackendError> {
        let member = self.node.member().ok_or(BackendError::NoCluster)?;
        let state = member.state();
        let label = state.node_label(node);
        if node == member.me.node {
            let checked = check::node::check(
                &member.me,
                &member.log,
                &member.host,
                &member.dialer,
                &member.keeper,
            );
            let optional = check::optional_parts::check(
                &member.me.config,
                &state,
                (self.node.faults(), &self.node.shared.fence_probes),
                self.node.clock().wall_ms(),
            );
            let (mut checked, optional) = tokio::join!(checked, optional);
            checked.findings.extend(optional);
            return Ok(NodeCheckReply {
                node: label,
                checks: checked.findings.into_iter().map(Into::into).collect(),
                monitors: checked
                    .monitors
                    .into_iter()
                    .map(|monitor| MonitorCheck {
                        vm: state
                            .vms
                            .get(&monitor.vm)
                            .map_or_else(|| monitor.vm.to_string(), |vm| vm.name.to_string()),
                        pid: monitor.pid,
                        measures: monitor.measures.into_iter().map(Into::into).collect(),
                    })
                    .collect(),
            });
        }
        let silent = |why: String| {
            BackendError::Failed(format!(
                "cannot contact {label}: {why}; on that host, check the firewall and run: systemctl status clusterd"
            ))
        };
        let channel = self
            .node
            .node_channel(node)
            .map_err(|error| silent(error.to_string()))?;
        // An empty name makes the node check itself, so the request is never forwarded twice.
        let mut request = tonic::Request::new(NodeCheckRequest {
            node: String::new(),
        });
        principal.forward_credentials(request.metadata_mut());
        let mut client = AdminClient::new(channel);
        let asked = tokio::time::timeout(CHECK_TIMEOUT, client.node_check(request)).await;
        match asked {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(silent(status.message().to_owned())),
            Err(_) => Err(silent(format!(
                "no answer within {} s",
                CHECK_TIMEOUT.as_secs()
            ))),
        }
    }

    async fn disk_parts(
        &self,
        principal: &Principal,
        wanted: Wanted,
        request: VmBackupRequest,
    ) -> Result<DiskParts, BackendError> {
        disk_parts::disk_parts(&self.node, principal, wanted, request).await
    }

    async fn console(
        &self,
        principal: &Principal,
        vm: VmId,
        typed: mpsc::Receiver<Vec<u8>>,
    ) -> Result<ConsoleChunks, BackendError> {
        let failed = |status: Status| {
            BackendError::Failed(format!("cannot reach the console: {}", status.message()))
        };
        if let Some(monitor) = self.node.monitor_of(vm) {
            let input = ReceiverStream::new(typed).map(|data| ConsoleInput { data });
            let output = monitor.console(input).await.map_err(failed)?;
            return Ok(pass_on(output, |chunk| VmConsoleOutput {
                data: chunk.data,
                taken: chunk.taken,
                position: chunk.position,
            }));
        }
        let message = |name, data| VmConsoleInput { name, data };
        let mut request = tonic::Request::new(for_owner(&self.node.state(), vm, typed, message));
        principal.forward_credentials(request.metadata_mut());
        let mut owner = AdminClient::new(self.channel_to_owner(vm)?);
        let output = owner.vm_console(request).await.map_err(failed)?;
        Ok(pass_on(output.into_inner(), |chunk| chunk))
    }

    async fn serve(
        &self,
        principal: &Principal,
        (vm, what): (VmId, Served),
        asks: mpsc::Receiver<Vec<u8>>,
    ) -> Result<DiskAnswers, BackendError> {
        let failed = |status: Status| BackendError::Failed(status.message().to_owned());
        if let Some(monitor) = self.node.monitor_of(vm) {
            let input = ReceiverStream::new(asks).map(|data| DiskBytes { data });
            let output = match what {
                Served::Disks => monitor.disks(input).await,
                Served::Screen => monitor.screen(input).await,
            };
            let output = output.map_err(failed)?;
            return Ok(pass_on(output, |sent| VmDisksOutput { data: sent.data }));
        }
        let message = |name, data| VmDisksInput { name, data };
        let mut request = tonic::Request::new(for_owner(&self.node.state(), vm, asks, message));
        principal.forward_credentials(request.metadata_mut());
        let mut owner = AdminClient::new(self.channel_to_owner(vm)?);
        let output = match what {
            Served::Disks => owner.vm_disks(request).await,
            Served::Screen => owner.vm_screen(request).await,
        };
        let output = output.map_err(failed)?;
        Ok(pass_on(output.into_inner(), |sent| sent))
    }
}

impl NodeBackend {
    fn channel_to_owner(&self, vm: VmId) -> Result<Channel, BackendError> {
        let channel = self.node.owner_channel(vm);
        let channel = channel.map_err(|error| BackendError::Failed(error.to_string()))?;
        channel.ok_or_else(|| BackendError::Failed("the VM is not running yet".into()))
    }
}

/// Builds the stream to forward to a VM's owner. The first message names the VM.
fn for_owner<T>(
    state: &ClusterState,
    vm: VmId,
    data: mpsc::Receiver<Vec<u8>>,
    message: fn(String, Vec<u8>) -> T,
) -> impl futures::Stream<Item = T> + Send + use<T>
where
    T: Send + 'static,
{
    let first = tokio_stream::once(message(vm_reference(state, vm), Vec::new()));
    first.chain(ReceiverStream::new(data).map(move |data| message(String::new(), data)))
}

/// Carries a stream of chunks into a channel.
fn pass_on<T: Send + 'static, O: Send + 'static>(
    mut from: Streaming<T>,
    output: fn(T) -> O,
) -> mpsc::Receiver<Result<O, Status>> {
    let (sender, receiver) = mpsc::channel(CONSOLE_QUEUE);
    host_util::spawn(async move {
        loop {
            let chunk = match from.message().await {
                Ok(Some(chunk)) => Ok(output(chunk)),
                Ok(None) => return,
                // A transport error has no code of the API.
                Err(status) if std::error::Error::source(&status).is_some() => {
                    let message = "the connection to the VM was lost; it has stopped or moved, or its node has failed";
                    Err(BackendError::Failed(message.into()).into())
                }
                Err(status) => Err(status),
            };
            let ended = chunk.is_err();
            if sender.send(chunk).await.is_err() || ended {
                return;
            }
        }
    });
    receiver
}

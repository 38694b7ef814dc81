//! Handles this host's VMs when the host shuts down and after it boots.
//!
//! ```text
//!  host stops ─► migrate: drain, shut down the rest ─► host is back: uncordon, VMs return
//!             ├► stay:    shut down the VMs ─────────► host is back: start them here
//!             └► failover: nothing; the lease expires and other nodes start them
//! ```
//! `baton-host.service` runs this before the network and storage stop, and again after the next boot. Each step is
//! recorded in the data directory before it is taken. On a learner, the daemon proposes the changes as the node's own.
//! During a cluster shutdown, every host waits for the cluster to stop the VMs, and then acts as for `stay`.
//! Finally, a host that serves storage waits until the other hosts' guests can do without it.

mod record;
mod storage;

use std::path::PathBuf;
use std::time::Duration;

use cluster_model::replicated::state::QemuConfig;
use cluster_model::{NodeId, VmId};
use proto::admin::admin_client::AdminClient;
use proto::admin::{
    ClusterStatusRequest, DrainState, NodeDrainRequest, NodeDrainStatusRequest, NodeListRequest,
    NodeUncordonRequest, NodeView, VmListRequest, VmStartRequest, VmState, VmStopRequest, VmView,
};
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use self::record::Record;
use crate::api::admin::{HOST_HOOK, has_code};
use crate::base::config::{Config, OnHostStop, Stop};
use crate::node::{kept_identity, reserve};
use crate::resources::host::monitors::shut_down_guests;
use crate::subcommands::local_client::{self, NoDaemon};
use crate::tasks::service::shutdown;

/// Added to a guest's shutdown timeout, for flushing its disks.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(120);
/// Long enough for an election or a daemon restart.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(600);
/// The time that a booted host waits for its cluster.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The reasons in the audit log.
const STOPS: &str = "host shutdown";
const BACK: &str = "host startup";

#[derive(Debug, thiserror::Error)]
pub enum HostStopError {
    #[error(transparent)]
    NoDaemon(#[from] NoDaemon),
    #[error("{}", .0.message())]
    Refused(Box<Status>),
    #[error("cannot use {}: {source}", path.display())]
    File {
        path: PathBuf,
        source: std::io::Error,
    },
}

impl From<Status> for HostStopError {
    fn from(status: Status) -> HostStopError {
        HostStopError::Refused(Box::new(status))
    }
}

/// Returns whether the VMs migrate or stay, or `None` if the policy takes no action.
fn moves(policy: OnHostStop, stop: Stop) -> Option<bool> {
    match (policy, stop) {
        (OnHostStop::Migrate, _) | (OnHostStop::Conditional, Stop::PowerOff) => Some(true),
        (OnHostStop::Stay, _) | (OnHostStop::Conditional, Stop::Reboot) => Some(false),
        (OnHostStop::Failover, _) => None,
    }
}

fn file_error(config: &Config) -> impl FnOnce(std::io::Error) -> HostStopError {
    let path = Record::path(&config.data_dir);
    |source| HostStopError::File { path, source }
}

fn save(config: &Config, record: &Record) -> Result<(), HostStopError> {
    let mut saved = record.save(&config.data_dir);
    if saved
        .as_ref()
        .is_err_and(|it| it.kind() == std::io::ErrorKind::StorageFull)
        && reserve::release_part(&config.data_dir).is_ok()
    {
        saved = record.save(&config.data_dir);
    }
    saved.map_err(file_error(config))
}

/// A full disk must not keep the guests from shutting down.
fn save_or_warn(config: &Config, record: &Record) {
    if let Err(error) = save(config, record) {
        eprintln!("{error}; after the boot, uncordon this node and start its VMs yourself");
    }
}

/// Reads this node's ID. Its name is not reliable, because the host or the node may have been renamed.
fn own_id(config: &Config) -> Result<NodeId, Status> {
    let id = kept_identity(&config.data_dir);
    let id = id.map_err(|error| Status::failed_precondition(error.to_string()))?;
    id.ok_or_else(|| {
        let directory = config.data_dir.display();
        Status::failed_precondition(format!("the node in {directory} is not in a cluster"))
    })
}

/// Looks this node up. Its absence is an error, because it would otherwise seem to run no VMs.
async fn own_node(api: &mut AdminClient<Channel>, me: NodeId) -> Result<NodeView, Status> {
    let reply = api.node_list(stale_ok(NodeListRequest::default())).await?;
    let mut nodes = reply.into_inner().nodes.into_iter();
    nodes.find(|node| node.id == me.0).ok_or_else(|| {
        Status::unavailable(format!(
            "the cluster does not list this host ({me}), so its VMs are unknown; see: clusterctl node list"
        ))
    })
}

/// Applies the policy before the host stops, and returns a summary. Without `stop`, systemd provides the type of
/// shutdown.
pub async fn before(config: &Config, stop: Option<Stop>) -> Result<String, HostStopError> {
    let stop = match stop {
        Some(stop) => Some(stop),
        None => shutdown::of_host().await,
    };
    let Some(stop) = stop else {
        return Ok("this host is not shutting down; its VMs are unaffected".into());
    };
    let is_shut_down = follow_cluster_shutdown(config).await;
    let policy = if is_shut_down {
        OnHostStop::Stay
    } else {
        config.on_host_stop
    };
    let Some(moves) = moves(policy, stop) else {
        // A drain would migrate the VMs.
        storage::wait(config, false).await;
        return Ok("other nodes will restart this host's VMs after it stops".into());
    };
    let result = evacuate(config, moves).await;
    if result.is_err() {
        // The host stops anyway, and its guests may be running without the daemon.
        let timeout_s = |_| Some(QemuConfig::SHUTDOWN_TIMEOUT_S);
        let stopped = shut_down_guests(&config.data_dir, timeout_s, FLUSH_TIMEOUT).await;
        eprintln!("VMs shut down without the cluster: {}", stopped.len());
    }
    storage::wait(config, !moves && !is_shut_down && result.is_ok()).await;
    result
}

/// Migrates the VMs if `moves`, and shuts down those that remain.
async fn evacuate(config: &Config, moves: bool) -> Result<String, HostStopError> {
    let mut api = local_client::api(config).await?;
    let me = own_id(config)?;
    let node = retry(async || own_node(&mut api, me).await).await?.name;
    // The last boot may not have restarted everything.
    let mut record = Record::load(&config.data_dir).unwrap_or_else(|error| {
        eprintln!("{}", file_error(config)(error));
        Record::default()
    });
    let mut migrated = None;
    if moves {
        // The hook ends only its own drain, so a host that was drained for a repair stays drained after its boot.
        let is_drained = retry(async || is_drained(&mut api, &node).await).await;
        if !is_drained.unwrap_or(false) {
            record.drained = true;
            save_or_warn(config, &record);
        }
        match drain(&mut api, &node).await {
            Ok(count) => migrated = Some(count),
            Err(error) if is_temporary(&error) && confirm_quorum(&mut api).await.is_err() => {
                return shut_down_alone(config, &mut api, me, &mut record).await;
            }
            Err(error) => eprintln!("cannot drain {node}: {error}"),
        }
    }
    let stopped = match shut_down(config, &mut api, me, &mut record).await {
        Err(HostStopError::Refused(status)) if is_temporary(&status) => {
            return shut_down_alone(config, &mut api, me, &mut record).await;
        }
        stopped => stopped?,
    };
    for vm in stopped
        .iter()
        .filter(|vm| migrated.is_some() && vm.failover)
    {
        // A VM that cannot migrate live may still be able to boot elsewhere. The cluster starts it when a node can run it.
        if record.stopped.contains(&vm.name) {
            retry(async || start(&mut api, &vm.name, "", STOPS).await).await?;
            record.stopped.remove(&vm.name);
            save_or_warn(config, &record);
        }
    }
    serve_to_the_end(&mut api, me).await?;
    Ok(format!(
        "VMs migrated: {}, shut down: {}",
        migrated.unwrap_or(0),
        stopped.len()
    ))
}

/// Waits while a cluster shutdown stops VMs, and returns whether there is one. A host without VMs waits too, because
/// the others need its vote.
async fn follow_cluster_shutdown(config: &Config) -> bool {
    let Ok(mut api) = local_client::api(config).await else {
        return false;
    };
    let started = Instant::now();
    let (mut confirmed, mut is_shut_down) = (started, false);
    while started.elapsed() < DRAIN_TIMEOUT && confirmed.elapsed() < RETRY_TIMEOUT {
        let reply = api.cluster_status(stale_ok(ClusterStatusRequest {})).await;
        match reply.map(tonic::Response::into_inner) {
            Ok(status) => {
                is_shut_down = status.shutdown_vms_left.is_some();
                if status.shutdown_vms_left() == 0 {
                    break;
                }
                if status.quorum {
                    confirmed = Instant::now();
                }
            }
            Err(error) if is_temporary(&error) => {}
            Err(_) => break,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    is_shut_down
}

/// Shuts down the guests without the cluster, which still wants them to run and starts them when it returns.
async fn shut_down_alone(
    config: &Config,
    api: &mut AdminClient<Channel>,
    me: NodeId,
    record: &mut Record,
) -> Result<String, HostStopError> {
    let here = retry(async || running(api, me).await).await?;
    // The cluster holds a VM without failover if it returns before this host.
    let needs_start =
        |vm: &&VmView| !vm.failover && vm.desired == "running" && vm.state() != VmState::Exported;
    (record.stopped).extend(here.iter().filter(needs_start).map(|vm| vm.name.clone()));
    save_or_warn(config, record);
    let timeout_s = |id: VmId| Some(here.iter().find(|vm| vm.id == id.0)?.shutdown_timeout_s);
    let stopped = shut_down_guests(&config.data_dir, timeout_s, FLUSH_TIMEOUT).await;
    for vm in here.iter().filter(|vm| !stopped.contains(&VmId(vm.id))) {
        eprintln!(
            "{} did not shut down; without a quorum, a guest runs only on a storage lease",
            vm.name
        );
    }
    if confirm_quorum(api).await.is_ok() {
        // The cluster has returned meanwhile, and may have started guests here again.
        shut_down(config, api, me, record).await?;
        serve_to_the_end(api, me).await?;
    }
    Ok(format!(
        "the cluster had no quorum; VMs shut down: {} of {}",
        stopped.len(),
        here.len()
    ))
}

async fn confirm_quorum(api: &mut AdminClient<Channel>) -> Result<(), Status> {
    api.node_list(NodeListRequest::default()).await.map(drop)
}

fn is_temporary(status: &Status) -> bool {
    use tonic::Code::{Cancelled, DeadlineExceeded, Unavailable, Unknown};
    matches!(
        status.code(),
        Cancelled | DeadlineExceeded | Unavailable | Unknown
    )
}

/// Repeats a request while the cluster is unavailable.
async fn retry<T>(mut request: impl AsyncFnMut() -> Result<T, Status>) -> Result<T, Status> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match request().await {
            Err(status) if is_temporary(&status) && Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            result => return result,
        }
    }
}

/// A host must be able to stop its VMs while the other nodes are already off.
fn stale_ok<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request
        .metadata_mut()
        .insert(proto::confirm::STALE_OK, 1.into());
    request
}

/// Marks a change as this hook's, which a learner may make without an access token.
fn from_hook<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert(HOST_HOOK, 1.into());
    request
}

/// Whether the node is being drained, or was drained and has not been uncordoned.
async fn is_drained(api: &mut AdminClient<Channel>, node: &str) -> Result<bool, Status> {
    let request = NodeDrainStatusRequest {
        node: node.to_owned(),
    };
    let status = api.node_drain_status(stale_ok(request)).await?;
    Ok(status.into_inner().state() != DrainState::NotDraining)
}

/// Drains the node and returns the number of VMs that have left it.
async fn drain(api: &mut AdminClient<Channel>, node: &str) -> Result<u32, Status> {
    let request = NodeDrainRequest {
        change: local_client::change(STOPS),
        node: node.to_owned(),
        ..Default::default()
    };
    retry(async || api.node_drain(from_hook(request.clone())).await).await?;
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    loop {
        let request = NodeDrainStatusRequest {
            node: node.to_owned(),
        };
        // A drain cannot end without a quorum, so a stale status is of no use.
        let status = retry(async || api.node_drain_status(request.clone()).await)
            .await?
            .into_inner();
        if status.state() != DrainState::Draining || Instant::now() > deadline {
            return Ok(status.gone);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn all_vms(api: &mut AdminClient<Channel>) -> Result<Vec<VmView>, Status> {
    proto::pages::all(async |page| {
        let request = VmListRequest {
            page,
            ..Default::default()
        };
        let reply = api.vm_list(stale_ok(request)).await?.into_inner();
        Ok::<_, Status>((reply.vms, reply.next_page))
    })
    .await
}

/// The VMs that run on this node.
async fn running(api: &mut AdminClient<Channel>, me: NodeId) -> Result<Vec<VmView>, Status> {
    let node = own_node(api, me).await?.name;
    let all = all_vms(api).await?;
    if own_node(api, me).await?.name != node {
        return Err(Status::unavailable("this node is being renamed"));
    }
    let here = all.into_iter().filter(|vm| vm.node == node);
    Ok(here.collect())
}

/// Shuts down every VM on this node, including those that arrive meanwhile. Returns those that stopped in time.
async fn shut_down(
    config: &Config,
    api: &mut AdminClient<Channel>,
    me: NodeId,
    record: &mut Record,
) -> Result<Vec<VmView>, HostStopError> {
    let mut asked: Vec<VmView> = Vec::new();
    let mut last_request = Instant::now();
    loop {
        let here = retry(async || running(api, me).await).await?;
        if !here.is_empty() {
            // Without a quorum, this list never changes.
            retry(async || confirm_quorum(api).await).await?;
        }
        for vm in here.iter().filter(|vm| vm.desired == "running") {
            // Starting a VM whose disks were only exported would boot its guest.
            if vm.state() != VmState::Exported {
                record.stopped.insert(vm.name.clone());
                save_or_warn(config, record);
            }
            let request = VmStopRequest {
                change: local_client::change(STOPS),
                name: vm.name.clone(),
                ..Default::default()
            };
            match retry(async || api.vm_stop(from_hook(request.clone())).await).await {
                Ok(_) => asked.push(vm.clone()),
                // Deleted or renamed since it was listed.
                Err(status) if status.code() == tonic::Code::NotFound => {}
                Err(status) => return Err(status.into()),
            }
            last_request = Instant::now();
        }
        if here
            .iter()
            .all(|vm| last_request.elapsed() > shutdown_timeout(vm) + FLUSH_TIMEOUT)
        {
            for vm in &here {
                eprintln!("{} did not stop in time; check its storage", vm.name);
                asked.retain(|other| other.id != vm.id);
            }
            return Ok(asked);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the time that the VM's monitor waits for the guest to shut down.
fn shutdown_timeout(vm: &VmView) -> Duration {
    Duration::from_secs(vm.shutdown_timeout_s.into())
}

/// Starts a VM, and returns false if it was deleted or a learner may no longer start it. An empty `node` lets the
/// cluster choose.
async fn start(
    api: &mut AdminClient<Channel>,
    name: &str,
    node: &str,
    reason: &str,
) -> Result<bool, Status> {
    let request = VmStartRequest {
        change: local_client::change(reason),
        name: name.to_owned(),
        node: node.to_owned(),
        // The VM was running before the host stopped it.
        skip_admission: true,
    };
    match api.vm_start(from_hook(request)).await {
        Ok(reply) => {
            let vm = reply.into_inner().vm;
            let starts = vm.is_some_and(|vm| vm.desired == "running");
            if !starts {
                eprintln!(
                    "{name} stays stopped, because it is held or was changed meanwhile; to start it: clusterctl vm start {name}"
                );
            }
            Ok(starts)
        }
        // The same code reports a node that has just been renamed.
        Err(status) if status.code() == tonic::Code::NotFound => {
            let reply = api.node_list(stale_ok(NodeListRequest::default())).await?;
            let nodes = reply.into_inner().nodes;
            let is_known = node.is_empty() || nodes.iter().any(|it| it.name == node);
            if is_known { Ok(false) } else { Err(status) }
        }
        Err(status) => Err(status),
    }
}

/// Waits for post-copy migrations that still read memory from this host, because their VMs would otherwise restart.
async fn serve_to_the_end(api: &mut AdminClient<Channel>, me: NodeId) -> Result<(), HostStopError> {
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    loop {
        if own_node(api, me).await?.serves.is_empty() || Instant::now() > deadline {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Undoes [`before`] after a boot, and waits for the cluster if necessary.
pub async fn after(config: &Config) -> Result<String, HostStopError> {
    let mut record = Record::load(&config.data_dir).map_err(file_error(config))?;
    if record == Record::default() {
        return Ok("nothing to do".into());
    }
    let had_drained = record.drained;
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    let (mut started, mut reported) = (0, String::new());
    let stays_drained = loop {
        let error = match undo(config, &mut record, &mut started).await {
            Ok(stays_drained) => break stays_drained,
            Err(error) => error,
        };
        let needs_upgrade =
            matches!(&error, HostStopError::Refused(status) if has_code(status, "E-LEVEL"));
        if needs_upgrade || Instant::now() > deadline {
            return Err(error);
        }
        if reported != error.to_string() {
            reported = error.to_string();
            eprintln!("retrying: {reported}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    Ok(if had_drained && !stays_drained {
        format!("this node is uncordoned and its migrated VMs return; VMs started: {started}")
    } else {
        format!("VMs started: {started}")
    })
}

/// Undoes as much as possible and removes that from the record. One VM that cannot start does not block the others.
/// Returns whether the node stays drained.
async fn undo(
    config: &Config,
    record: &mut Record,
    started: &mut usize,
) -> Result<bool, HostStopError> {
    let mut api = local_client::api(config).await?;
    let own = own_node(&mut api, own_id(config)?).await?;
    let node = own.name.as_str();
    if record.drained {
        let request = NodeUncordonRequest {
            change: local_client::change(BACK),
            node: node.to_owned(),
            failback: true,
        };
        // Only an administrator ends a cordon.
        if !own.cordoned {
            api.node_uncordon(from_hook(request)).await?;
        }
        record.drained = false;
        save(config, record)?;
    }
    // A node that an administrator drained or cordoned takes no VMs, so the cluster chooses one.
    let stays_drained = own.cordoned || is_drained(&mut api, node).await?;
    let node = if stays_drained { "" } else { node };
    let mut result = Ok(stays_drained);
    for name in record.stopped.clone() {
        match start(&mut api, &name, node, BACK).await {
            Ok(starts) => {
                *started += usize::from(starts);
                record.stopped.remove(&name);
                save(config, record)?;
            }
            Err(status) if status.code() == tonic::Code::Unavailable => return Err(status.into()),
            Err(status) => result = Err(status.into()),
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_decides_whether_vms_migrate() {
        use OnHostStop::{Conditional, Failover, Migrate, Stay};
        let of = |policy| [Stop::PowerOff, Stop::Reboot].map(|stop| moves(policy, stop));
        assert_eq!(of(Migrate), [Some(true); 2]);
        assert_eq!(of(Stay), [Some(false); 2]);
        assert_eq!(of(Failover), [None; 2]);
        assert_eq!(of(Conditional), [Some(true), Some(false)]);
    }
}

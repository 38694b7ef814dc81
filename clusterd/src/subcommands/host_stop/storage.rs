//! Delays the shutdown of a host whose storage the guests of other hosts still need.

use std::time::Duration;

use cluster_model::NodeId;
use proto::admin::admin_client::AdminClient;
use proto::admin::{NodeDrainStatusRequest, NodeListRequest, NodeView};
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use super::record::Record;
use super::{
    HostStopError, confirm_quorum, drain, file_error, from_hook, is_drained, own_id, own_node,
    retry, save_or_warn, stale_ok,
};
use crate::base::config::Config;
use crate::subcommands::local_client;

/// Exceeds a guest's default shutdown timeout, and fits into `TimeoutStopSec` of `baton-host.service`.
const TIMEOUT: Duration = Duration::from_secs(360);
/// Without guests on other hosts, only the `noout` flag is worth a wait.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Each poll sends several commands to Ceph.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits for a limited time until the storage can spare this host. The host stops in any case, so this cannot fail.
pub(super) async fn wait(config: &Config, may_drain: bool) {
    match tokio::time::timeout(TIMEOUT, get_consent(config, may_drain)).await {
        Ok(Ok(true)) => {}
        Ok(Ok(false)) | Err(_) => eprintln!("the host stops without the storage's consent"),
        Ok(Err(error)) => eprintln!("cannot check whether this host serves storage: {error}"),
    }
}

async fn get_consent(config: &Config, may_drain: bool) -> Result<bool, HostStopError> {
    let mut api = local_client::api(config).await?;
    let me = own_id(config)?;
    let node = retry(async || own_node(&mut api, me).await).await?;
    if node.storage.is_empty() {
        return Ok(true);
    }
    if may_drain
        && can_take_turn(&node)
        && let Err(error) = take_turn(config, &mut api, &node).await
    {
        eprintln!("cannot drain {}: {error}", node.name);
    }
    let (mut needed_at, mut reported) = (Instant::now(), String::new());
    while needed_at.elapsed() < IDLE_TIMEOUT {
        let problem = retry(async || storage_problem(&mut api, me).await).await?;
        if problem.is_empty() {
            return Ok(true);
        }
        if problem != reported {
            eprintln!("waiting for the storage: {problem}");
            reported = problem;
        }
        if retry(async || others_have_vms(&mut api, me).await).await? {
            needed_at = Instant::now();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}

/// A cordoned node would keep its drain, and so its flag, after the boot. A drain would migrate any remaining VMs.
fn can_take_turn(node: &NodeView) -> bool {
    let has_ceph = node.storage.iter().any(|it| !it.daemons.is_empty());
    has_ceph && !node.cordoned && node.vms == 0
}

/// Drains the emptied node, which gives it the `noout` flag and its turn among the hosts that want to stop.
async fn take_turn(
    config: &Config,
    api: &mut AdminClient<Channel>,
    node: &NodeView,
) -> Result<(), HostStopError> {
    let mut record = Record::load(&config.data_dir).map_err(file_error(config))?;
    // A stale state may lack an administrator's drain, which the next boot must not end.
    retry(async || confirm_quorum(api).await).await?;
    if is_drained(api, &node.name).await? {
        return Ok(());
    }
    record.drained = true;
    save_or_warn(config, &record);
    drain(api, &node.name).await?;
    Ok(())
}

async fn storage_problem(api: &mut AdminClient<Channel>, me: NodeId) -> Result<String, Status> {
    let node = own_node(api, me).await?.name;
    let mut request = from_hook(NodeDrainStatusRequest { node });
    request
        .metadata_mut()
        .insert(proto::confirm::STALE_OK, 1.into());
    let status = api.node_drain_status(request).await?.into_inner();
    Ok(status.storage.unwrap_or_default().problem)
}

async fn others_have_vms(api: &mut AdminClient<Channel>, me: NodeId) -> Result<bool, Status> {
    let reply = api.node_list(stale_ok(NodeListRequest::default())).await?;
    let nodes = reply.into_inner().nodes;
    Ok(nodes.iter().any(|node| node.id != me.0 && node.vms > 0))
}

#[cfg(test)]
mod tests {
    use proto::admin::StorageServer;

    use super::*;

    #[test]
    fn only_an_empty_uncordoned_node_is_drained() {
        for (cordoned, vms, expected) in [(false, 0, true), (true, 0, false), (false, 1, false)] {
            let storage = vec![StorageServer {
                daemons: vec!["osd.0".into()],
                ..StorageServer::default()
            }];
            let node = NodeView {
                cordoned,
                vms,
                storage,
                ..NodeView::default()
            };
            assert_eq!(can_take_turn(&node), expected);
        }
    }
}

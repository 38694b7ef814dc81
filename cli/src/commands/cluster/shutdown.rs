//! `clusterctl cluster shutdown` and `resume`: stop all VMs before the hosts lose power, and start them again.

use std::process::ExitCode;
use std::time::Duration;

use proto::admin::{ClusterResumeRequest, ClusterShutdownRequest, ClusterStatusRequest};
use tokio::time::Instant;

use crate::client::CliError;
use crate::{Context, output};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Allows several start orders to use their shutdown timeouts.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
#[error("the cluster was resumed before all VMs had stopped")]
struct Resumed;

pub(crate) async fn run(c: &Context) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    if !output::confirm(c.yes, "Shut down every VM of the cluster?")? {
        return Ok(ExitCode::FAILURE);
    }
    let request = ClusterShutdownRequest { change: c.change() };
    let done = connection.api.cluster_shutdown(request).await?.into_inner();
    if c.no_wait {
        return c.print(&done, "the VMs are shutting down; see: clusterctl status");
    }
    let timeout = if c.timeout_given {
        c.timeout
    } else {
        DEFAULT_TIMEOUT
    };
    let started = Instant::now();
    loop {
        let status = connection
            .api
            .cluster_status(ClusterStatusRequest {})
            .await?
            .into_inner();
        match status.shutdown_vms_left {
            Some(0) => {
                return c.print(
                    &done,
                    "✔ all VMs are shut down; you can power off the hosts",
                );
            }
            None if status.quorum => return Err(CliError::local(Resumed)),
            _ if started.elapsed() > timeout => {
                let vms = output::counted(status.shutdown_vms_left(), "VM");
                return Err(CliError::timed_out(format!(
                    "the shutdown continues, with {vms} left; see: clusterctl vm list"
                )));
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

pub(crate) async fn resume(c: &Context) -> Result<ExitCode, CliError> {
    let mut api = c.connect().await?.api;
    let before = api
        .cluster_status(ClusterStatusRequest {})
        .await?
        .into_inner();
    let reply = api
        .cluster_resume(ClusterResumeRequest { change: c.change() })
        .await?;
    let text = if before.quorum && before.shutdown_vms_left.is_none() {
        "the cluster is not shut down; nothing changed"
    } else {
        "✔ the cluster starts its waiting VMs; see: clusterctl vm list"
    };
    c.print(&reply.into_inner(), text)
}

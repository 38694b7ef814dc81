//! Shuts guests down through their monitors alone. That changes no owner, so it needs no quorum.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_model::VmId;
use proto::monitor::{self as wire, Phase};

use super::directory::{client, vm_of};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Shuts down the running guests that have a timeout, and returns those that have stopped. Each gets its timeout, and then
/// `flush_timeout` for its disks.
pub(crate) async fn shut_down_guests(
    data_dir: &Path,
    timeout_s: impl Fn(VmId) -> Option<u32>,
    flush_timeout: Duration,
) -> Vec<VmId> {
    let folders = std::fs::read_dir(data_dir.join("vms"))
        .into_iter()
        .flatten();
    let stops = (folders.flatten()).map(|entry| shut_down(entry.path(), &timeout_s, flush_timeout));
    let stopped = futures::future::join_all(stops).await;
    stopped.into_iter().flatten().collect()
}

async fn shut_down(
    folder: PathBuf,
    timeout_s: impl Fn(VmId) -> Option<u32>,
    flush_timeout: Duration,
) -> Option<VmId> {
    let vm = vm_of(&folder)?;
    let (timeout_s, mut client) = (timeout_s(vm)?, client(&folder));
    let stop = async {
        let mut is_asked = false;
        loop {
            let Ok(status) = client.describe(wire::DescribeRequest {}).await else {
                // The daemon may end a monitor as soon as its guest has stopped.
                return is_asked;
            };
            match status.get_ref().phase() {
                Phase::Stopped => return true,
                Phase::Running if !is_asked => {
                    let request = wire::StopRequest {
                        token: status.get_ref().token,
                        force: false,
                        shutdown_timeout_s: Some(timeout_s),
                    };
                    is_asked = client.stop(request).await.is_ok();
                }
                Phase::Failed => return false,
                // A frozen guest cannot shut down, but a storage lease may resume it.
                Phase::Frozen if status.get_ref().storage_lease == Some(true) => {}
                _ if is_asked => {}
                _ => return false,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let timeout = Duration::from_secs(timeout_s.into()) + flush_timeout;
    tokio::time::timeout(timeout, stop)
        .await
        .ok()?
        .then_some(vm)
}

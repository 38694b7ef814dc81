//! The demo's step in which the guests keep running while the cluster has no quorum.
//!
//! The cluster cannot report on its VMs meanwhile, so the step queries their monitors directly.

use std::time::{Duration, Instant};

use proto::admin::{ClusterStatusRequest, SettingsGetRequest, VmView};
use proto::monitor::monitor_client::MonitorClient;
use proto::monitor::{DescribeRequest, MonitorStatus, Phase};
use tonic::transport::Channel;

use super::guests;
use super::narration::narrate;
use super::report::{QuorumLoss, Report, Survivor};
use super::{FIRST, POLL_INTERVAL, STEP_TIMEOUT, VMS};
use crate::client::{CliError, Connection};
use crate::commands::vm;
use crate::local::LocalCluster;
use crate::output;

/// How long the guests run after their nodes' leases have expired. It is longer than one storage lease.
const WITHOUT_NODE_LEASE: Duration = Duration::from_secs(2);

/// Kills the daemons of all nodes but one, watches the guests, and starts the daemons again.
pub(super) async fn perform(
    report: &mut Report,
    cluster: &mut LocalCluster,
    connection: &mut Connection,
) -> Result<(), CliError> {
    let reply = connection.api.settings_get(SettingsGetRequest {}).await?;
    let settings = reply.into_inner().settings.unwrap_or_default();
    let node_lease = Duration::from_millis(settings.freeze_ms().into());
    let mut guests = Vec::new();
    for (name, ..) in VMS {
        guests.push(Guest::find(cluster, vm::find(connection, name).await?).await?);
    }
    let remaining = cluster.index_of(&vm::find(connection, FIRST).await?.node)?;
    let others: Vec<usize> = (0..cluster.nodes.len())
        .filter(|at| *at != remaining)
        .collect();
    let nodes: Vec<String> = (others.iter())
        .map(|at| cluster.nodes[*at].name.clone())
        .collect();

    narrate(&format!("  killing clusterd on {}", nodes.join(" and ")));
    for at in &others {
        cluster.kill_clusterd(*at);
    }
    let killed = Instant::now();
    tokio::time::sleep(node_lease).await;
    narrate(&format!(
        "  after {}, every node's lease has expired; the VMs run on for as long as the storage accepts their tokens",
        output::millis(node_lease.as_millis() as u64)
    ));
    let flushed = count_flushes(&mut guests).await?;
    let duration_ms = killed.elapsed().as_millis() as u64;

    for at in &others {
        cluster.start_node(*at)?;
    }
    for at in 0..cluster.nodes.len() {
        wait_for_quorum(&mut cluster.connect(at).await?).await?;
    }
    narrate(&format!(
        "  clusterd is started again after {}, and the quorum is back",
        output::millis(duration_ms)
    ));
    let mut connection = cluster.connect(remaining).await?;
    let mut machines = Vec::new();
    for (guest, flushed) in guests.into_iter().zip(flushed) {
        machines.push(guest.verify(&mut connection, flushed).await?);
    }
    report.quorum_loss = Some(QuorumLoss {
        nodes,
        duration_ms,
        machines,
    });
    Ok(())
}

/// A VM, and its monitor's status before the loss of quorum.
struct Guest {
    view: VmView,
    monitor: MonitorClient<Channel>,
    before: MonitorStatus,
}

impl Guest {
    async fn find(cluster: &LocalCluster, view: VmView) -> Result<Guest, CliError> {
        let node = &cluster.nodes[cluster.index_of(&view.node)?];
        for entry in std::fs::read_dir(node.folder.join("vms"))? {
            let mut monitor = MonitorClient::new(proto::unix::channel(entry?.path().join("ctl")));
            // The directory of an exited monitor may remain.
            let Ok(reply) = monitor.describe(DescribeRequest {}).await else {
                continue;
            };
            let before = reply.into_inner();
            if before.vm_id == view.id && before.token == view.token {
                return Ok(Guest {
                    view,
                    monitor,
                    before,
                });
            }
        }
        Err(CliError::Local(format!(
            "cannot find the monitor of {} on {}",
            view.name, view.node
        )))
    }

    async fn status(&mut self) -> Result<MonitorStatus, CliError> {
        match self.monitor.describe(DescribeRequest {}).await {
            Ok(reply) => Ok(reply.into_inner()),
            Err(error) => Err(CliError::Local(format!(
                "the monitor of {} does not answer: {}",
                self.view.name,
                error.message()
            ))),
        }
    }

    /// Checks that the guest never paused and still runs in the same monitor, and prints the result.
    async fn verify(
        mut self,
        connection: &mut Connection,
        flushed: u64,
    ) -> Result<Survivor, CliError> {
        let name = self.view.name.clone();
        let progress = guests::wait_for_progress(connection, &name, None).await;
        let (view, after) = (vm::find(connection, &name).await?, self.status().await?);
        let pauses = (after.lease_expirations).saturating_sub(self.before.lease_expirations);
        let stayed = view.token == self.view.token && after.nonce == self.before.nonce;
        let problem = match progress {
            Err(error) => Some(error.to_string()),
            Ok(_) if !stayed => Some("its monitor or fencing token has changed".to_owned()),
            Ok(_) if pauses > 0 => Some(format!("it paused {}", output::counted(pauses, "time"))),
            Ok(_) if flushed == 0 => Some("it wrote nothing without a quorum".to_owned()),
            Ok(_) => None,
        };
        narrate(&match &problem {
            None => format!(
                "  {name} never paused, and flushed {} on its storage lease; it still runs on {} with fencing token t{}",
                output::counted(flushed, "block"),
                view.node,
                view.token
            ),
            Some(problem) => format!("  {name}: {problem}"),
        });
        Ok(Survivor {
            vm: name,
            node: view.node,
            flushed,
            pauses,
            verified: problem.is_none(),
        })
    }
}

/// Returns the number of blocks that each guest flushes in [`WITHOUT_NODE_LEASE`]. A slow guest gets more time for its
/// first block.
async fn count_flushes(guests: &mut [Guest]) -> Result<Vec<u64>, CliError> {
    let flushed = |status: &MonitorStatus| status.guest.as_ref().map_or(0, |guest| guest.flushed);
    let mut counts = Vec::new();
    for guest in guests.iter_mut() {
        counts.push(flushed(&guest.status().await?));
    }
    tokio::time::sleep(WITHOUT_NODE_LEASE).await;
    let deadline = Instant::now() + STEP_TIMEOUT;
    for (guest, count) in guests.iter_mut().zip(&mut counts) {
        *count = loop {
            let status = guest.status().await?;
            let blocks = flushed(&status).saturating_sub(*count);
            if blocks > 0 || status.phase() != Phase::Running || Instant::now() > deadline {
                break blocks;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
    }
    Ok(counts)
}

/// Waits until the connection's node is part of a quorum, and all nodes are up.
async fn wait_for_quorum(connection: &mut Connection) -> Result<(), CliError> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        // Requests fail while the daemon starts.
        if let Ok(reply) = connection.api.cluster_status(ClusterStatusRequest {}).await {
            let status = reply.into_inner();
            if status.quorum && status.nodes_up == status.nodes_all {
                return Ok(());
            }
        }
        if Instant::now() > deadline {
            return Err(CliError::Local(format!(
                "the quorum has not returned after {} s",
                STEP_TIMEOUT.as_secs()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

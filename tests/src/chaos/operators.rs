//! Simulated administrators that migrate, drain, stop, start, balance and change the isolation response during the faults.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use clusterctl::client::{Connection, Endpoint, change};
use proto::admin::{
    BalanceRunRequest, HotGuest, MigrationCancelRequest, MigrationListRequest, NodeDrainRequest,
    NodeUncordonRequest, Settings, SettingsSetRequest, VmMigrateRequest, VmStartRequest,
    VmStopRequest,
};
use proto::token::AccessToken;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::RwLock;
use tokio::task::JoinSet;

use super::server::SECOND_VOLUME;
use super::timeline::Timeline;

/// The connection timeout. A whole job may take twice as long.
const PATIENCE: Duration = Duration::from_secs(8);

/// The state that the administrators share.
pub struct Operators {
    /// Every node's name and address.
    pub nodes: Vec<(String, SocketAddr)>,
    pub token: AccessToken,
    /// The VMs to migrate.
    pub machines: Vec<String>,
    /// The VM to stop and start.
    pub power_cycled: String,
    /// Enables storage migrations.
    pub has_two_volumes: bool,
    /// Each job holds a read lock, so the write lock pauses all administrators.
    pub gate: RwLock<()>,
    pub timeline: Arc<Timeline>,
}

/// A task that one administrator repeats.
#[derive(Clone, Copy, Debug)]
enum Job {
    Migrate,
    Cancel,
    StopAndStart,
    Drain,
    Balance,
    MoveDisks,
    SetIsolationResponse,
}

/// Starts the administrators. Dropping the set stops them.
pub fn start(shared: &Arc<Operators>, seed: u64) -> JoinSet<()> {
    let mut set = JoinSet::new();
    let jobs = [
        (Job::Migrate, 400..1_200),
        (Job::Migrate, 400..1_500),
        (Job::Cancel, 2_000..6_000),
        (Job::StopAndStart, 4_000..9_000),
        (Job::Drain, 8_000..20_000),
        (Job::Balance, 5_000..15_000),
        (Job::MoveDisks, 3_000..9_000),
        (Job::SetIsolationResponse, 2_000..12_000),
    ];
    let possible = |job: &Job| shared.has_two_volumes || !matches!(job, Job::MoveDisks);
    for (nth, (job, pause_ms)) in jobs.into_iter().enumerate() {
        if !possible(&job) {
            continue;
        }
        let shared = Arc::clone(shared);
        let mut rng = StdRng::seed_from_u64(seed ^ (nth as u64 + 1) << 40);
        set.spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(rng.random_range(pause_ms.clone()))).await;
                let _working = shared.gate.read().await;
                let work = shared.work(job, &mut rng);
                let outcome = tokio::time::timeout(PATIENCE * 2, work).await;
                let (kind, output) = match outcome {
                    Ok(Ok(done)) => ("asked", done),
                    Ok(Err(error)) => ("refused", format!("{job:?}: {error:#}")),
                    Err(_) => ("refused", format!("{job:?}: no answer")),
                };
                shared.timeline.note(kind, output);
            }
        });
    }
    set
}

impl Operators {
    async fn connect(&self, rng: &mut StdRng) -> anyhow::Result<Connection> {
        let (name, address) = &self.nodes[rng.random_range(0..self.nodes.len())];
        let endpoint = Endpoint {
            servers: address.to_string(),
            token: Some(self.token.clone()),
        };
        let opened = tokio::time::timeout(PATIENCE, Connection::open(&endpoint)).await;
        opened
            .map_err(|_| anyhow::anyhow!("{name} does not answer"))?
            .map_err(anyhow::Error::from)
    }

    fn node(&self, rng: &mut StdRng) -> String {
        self.nodes[rng.random_range(0..self.nodes.len())].0.clone()
    }

    async fn work(&self, job: Job, rng: &mut StdRng) -> anyhow::Result<String> {
        let mut api = self.connect(rng).await?.api;
        let change = || Some(change(None, "chaos"));
        match job {
            Job::Migrate => {
                let name = self.machines.choose(rng).cloned().unwrap_or_default();
                let to = self.node(rng);
                // No migration meets a downtime limit of 1 ms, so many switch to post-copy.
                let post_copy = rng.random_bool(0.3);
                let output = if post_copy {
                    format!("migrate {name} to {to}, post-copy")
                } else {
                    format!("migrate {name} to {to}")
                };
                let request = VmMigrateRequest {
                    change: change(),
                    name,
                    to,
                    downtime_max_ms: u32::from(post_copy),
                    hot_guest: if post_copy {
                        HotGuest::PostCopy.into()
                    } else {
                        HotGuest::Usual.into()
                    },
                    ..VmMigrateRequest::default()
                };
                let reply = api.vm_migrate(request).await?.into_inner();
                let id = reply.migration.map(|migration| migration.id);
                Ok(format!("{output}: {}", id.unwrap_or_default()))
            }
            Job::Cancel => {
                let list = api
                    .migration_list(MigrationListRequest {
                        all: false,
                        vm: String::new(),
                        ..Default::default()
                    })
                    .await?
                    .into_inner()
                    .migrations;
                let Some(some) = list.choose(rng) else {
                    return Ok("nothing to cancel".into());
                };
                let request = MigrationCancelRequest {
                    change: change(),
                    migration: some.id.clone(),
                };
                api.migration_cancel(request).await?;
                Ok(format!("cancel {}", some.id))
            }
            Job::StopAndStart => {
                let name = self.power_cycled.clone();
                if rng.random_bool(0.5) {
                    let request = VmStopRequest {
                        change: change(),
                        name: name.clone(),
                        force: rng.random_bool(0.3),
                        timeout_s: None,
                    };
                    api.vm_stop(request).await?;
                    Ok(format!("stop {name}"))
                } else {
                    let request = VmStartRequest {
                        skip_admission: false,
                        change: change(),
                        name: name.clone(),
                        node: String::new(),
                    };
                    api.vm_start(request).await?;
                    Ok(format!("start {name}"))
                }
            }
            Job::Drain => {
                let node = self.node(rng);
                let request = NodeDrainRequest {
                    change: change(),
                    node: node.clone(),
                    allow_quorum_loss: true,
                    ..Default::default()
                };
                api.node_drain(request).await?;
                self.timeline.note("asked", format!("drain {node}"));
                // The simulated maintenance.
                tokio::time::sleep(Duration::from_millis(rng.random_range(500..6_000))).await;
                let request = NodeUncordonRequest {
                    change: change(),
                    node: node.clone(),
                    failback: rng.random_bool(0.3),
                };
                let mut api = self.connect(rng).await?.api;
                api.node_uncordon(request).await?;
                Ok(format!("uncordon {node}"))
            }
            Job::MoveDisks => {
                let name = self.machines.choose(rng).cloned().unwrap_or_default();
                let volume = ["vol-a", SECOND_VOLUME][usize::from(rng.random_bool(0.5))];
                // If this is the VM's current node, only the disks move.
                let to = self.node(rng);
                let request = VmMigrateRequest {
                    change: change(),
                    name: name.clone(),
                    to: to.clone(),
                    to_volume: volume.into(),
                    ..VmMigrateRequest::default()
                };
                api.vm_migrate(request).await?;
                Ok(format!("move {name} to {to} with its disks, to {volume}"))
            }
            Job::SetIsolationResponse => {
                let response = ["keep", "restart"][usize::from(rng.random_bool(0.6))];
                let delay_s = rng.random_range(0..3);
                let request = SettingsSetRequest {
                    change: change(),
                    settings: Some(Settings {
                        isolation_response: Some(response.into()),
                        isolation_delay_s: Some(delay_s),
                        ..Settings::default()
                    }),
                    prune: false,
                };
                api.settings_set(request).await?;
                Ok(format!("on isolation {response}, after {delay_s} s"))
            }
            Job::Balance => {
                let request = BalanceRunRequest {
                    change: change(),
                    dry_run: false,
                };
                let plan = api.balance_run(request).await?.into_inner();
                Ok(format!("balance: {} moves", plan.moves.len()))
            }
        }
    }
}

//! Checks the demo's guests, and reads which writes they had flushed before a failure.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use proto::admin::{GuestView, NodeListRequest, NodeState, VmListRequest, VmState, VmView};

use super::liveness::Liveness;
use super::narration::{detail, narrate};
use super::{POLL_INTERVAL, STEP_TIMEOUT};
use crate::client::{CliError, Connection};
use crate::commands::vm;
use crate::output;

/// The method of checking a guest's health.
pub enum Check {
    /// The guest verifies itself and reports the result.
    SelfCheck,
    /// The guest shows the same sign of life as after its boot. Its disk is in the directory `volume`.
    External {
        volume: PathBuf,
        shown: fn(&Liveness) -> bool,
    },
}

impl Check {
    /// Checks the guest, and prints the result.
    pub async fn passes(&self, connection: &mut Connection, name: &str) -> bool {
        let found = match self {
            Check::SelfCheck => wait_for_progress(connection, name, None)
                .await
                .map(|guest| {
                    format!(
                        "reports {} memory and {} disk checks without errors; its longest pause was {}",
                        guest.memory_checks,
                        guest.disk_checks,
                        output::micros(guest.longest_gap_us)
                    )
                }).map_err(|error| error.to_string()),
            Check::External { volume, shown } => {
                match Liveness::watch(connection, name, volume, *shown).await {
                    Ok(signs) if shown(&signs) => Ok(format!("is alive: {signs}")),
                    Ok(signs) => Err(signs.to_string()),
                    Err(error) => Err(error.to_string()),
                }
            }
        };
        match &found {
            Ok(words) => detail(&format!("  {name} {words}")),
            Err(problem) => narrate(&format!("  {name}: {problem}")),
        }
        found.is_ok()
    }
}

/// The file to which a monitor appends every number that its guest has flushed.
pub struct Witness {
    path: PathBuf,
}

impl Witness {
    pub fn new(path: PathBuf) -> Witness {
        Witness { path }
    }

    pub fn path(&self) -> String {
        self.path.display().to_string()
    }

    /// Returns the highest flushed number, or 0 if there is none yet.
    pub fn last(&self) -> Result<u64, CliError> {
        let text = match std::fs::read_to_string(&self.path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(0),
            Err(error) => return Err(error.into()),
        };
        Ok(text
            .lines()
            .filter_map(|line| {
                line.strip_prefix("flushed ")?
                    .split(' ')
                    .next()?
                    .parse()
                    .ok()
            })
            .max()
            .unwrap_or(0))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ProgressError {
    #[error(transparent)]
    Request(#[from] CliError),
    #[error("the guest reports {count} errors: {message}")]
    Guest { count: u64, message: String },
    #[error("the guest made no progress in {seconds} s (state {0})", seconds = STEP_TIMEOUT.as_secs())]
    Stalled(VmState),
}

/// Waits until a guest has checked and flushed more than it had, and reports no error.
pub async fn wait_for_progress(
    connection: &mut Connection,
    name: &str,
    at_least_steps: Option<u64>,
) -> Result<GuestView, ProgressError> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    let mut first: Option<GuestView> = None;
    loop {
        let view = vm::find(connection, name).await?;
        let state = view.state();
        if let Some(guest) = view.guest {
            if guest.errors > 0 {
                return Err(ProgressError::Guest {
                    count: guest.errors,
                    message: guest.error,
                });
            }
            let base = first.get_or_insert_with(|| guest.clone());
            let went_on = guest.steps > base.steps
                && guest.memory_checks > base.memory_checks
                && guest.disk_checks > base.disk_checks
                && guest.flushed > base.flushed;
            if went_on && guest.steps >= at_least_steps.unwrap_or(0) {
                return Ok(guest);
            }
        }
        if Instant::now() > deadline {
            return Err(ProgressError::Stalled(state));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the node that runs the most VMs, and their names.
pub async fn busiest_node(connection: &mut Connection) -> Result<(String, Vec<String>), CliError> {
    let vms = connection
        .api
        .vm_list(VmListRequest {
            name: String::new(),
            ..Default::default()
        })
        .await?
        .into_inner()
        .vms;
    let mut by_node: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for vm in vms.into_iter().filter(|vm| vm.state() == VmState::Running) {
        by_node.entry(vm.node).or_default().push(vm.name);
    }
    by_node
        .into_iter()
        .max_by_key(|(_, names)| names.len())
        .ok_or_else(|| CliError::Local("no VM is running".into()))
}

/// Waits until the node is declared lost, and returns that time.
pub async fn wait_for_loss(
    connection: &mut Connection,
    node: &str,
    timeout: Duration,
) -> Result<Instant, CliError> {
    let deadline = Instant::now() + timeout;
    loop {
        // Requests fail during a leader election.
        if let Ok(reply) = connection.api.node_list(NodeListRequest {}).await {
            let lost = reply.into_inner().nodes.iter().any(|known| {
                known.name == node
                    && matches!(known.state(), NodeState::Lost | NodeState::Quarantined)
            });
            if lost {
                return Ok(Instant::now());
            }
        }
        if Instant::now() > deadline {
            return Err(CliError::Local(format!(
                "{node} was not declared lost within {} s",
                timeout.as_secs()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the VM runs on a node other than `node`.
pub async fn wait_elsewhere(
    connection: &mut Connection,
    name: &str,
    node: &str,
    timeout: Duration,
) -> Result<VmView, CliError> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Ok(view) = vm::find(connection, name).await
            && view.state() == VmState::Running
            && view.node != node
        {
            return Ok(view);
        }
        if Instant::now() > deadline {
            return Err(CliError::Local(format!(
                "{name} has not restarted on another node after {} s; see: clusterctl why vm/{name}",
                timeout.as_secs()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

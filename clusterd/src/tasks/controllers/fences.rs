//! Periodically tests that storage servers still reject former owners, because an export can be reconfigured without
//! notice.
//!
//! The fence test runs only on the leader. The storage broker changes a test file's fencing token (a *swap*) and checks that
//! writes under the old token fail. A changed result goes into the log, where the volume's *fence class* determines
//! whether its VMs may fail over before their host is known to be off.
//!
//! Every node also tests the flushes and encryption of the volumes that have no such result yet, as after an upgrade.

use std::time::Duration;

use cluster_model::replicated::command::VolumeChange;
use cluster_model::{Command, Volume};

use super::{leads, propose};
use crate::base::log::Log;
use crate::resources::host::broker::Broker;
use crate::resources::host::certify::{certify, test_risks};

/// The pause between rounds.
const PAUSE: Duration = Duration::from_secs(600);
/// One swap costs only a few dozen NFS calls.
const SWAPS: u32 = 1;

/// Tests the volumes in turn while this node leads.
pub async fn run(log: Log, broker: Broker) {
    let mut led = 0;
    loop {
        tokio::time::sleep(PAUSE).await;
        test_new_volumes(&log, &broker).await;
        let state = log.state();
        // On a share or pool, each takeover proves its own eviction, and a test could try a refused password.
        let needs_test = |it: &&Volume| it.can_be_redirected() && !it.capabilities().has_account;
        for volume in state.volumes.values().filter(needs_test) {
            if !leads(&log, &mut led).await {
                break;
            }
            match certify(&broker, &state, volume, SWAPS).await {
                Ok(tried) => {
                    if let Some(command) = tried.command {
                        tracing::warn!(volume = %volume.name, report = tried.report, "the volume's fence class has changed");
                        propose(&log, led, &state, "fences", command).await;
                    }
                }
                // An unreachable volume keeps its recorded class.
                Err(error) => {
                    tracing::info!(volume = %volume.name, %error, "cannot test the volume's fence")
                }
            }
        }
    }
}

async fn test_new_volumes(log: &Log, broker: &Broker) {
    let state = log.state();
    let untested = Vec::from_iter(state.untested_volumes(log.raft.node()));
    for known in untested {
        let risks = match test_risks(broker, &state, known).await {
            Ok(risks) => risks,
            Err(error) => {
                tracing::info!(volume = %known.name, %error, "cannot test the volume");
                continue;
            }
        };
        let (volume, change) = (known.id, VolumeChange::RisksTested { risks });
        if let Err(error) = log.propose_own(Command::Volume { volume, change }).await {
            tracing::info!(volume = %known.name, %error, "cannot report the volume's test");
        }
    }
}

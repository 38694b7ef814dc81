//! Periodically tests that storage servers still reject former owners, because an export can be reconfigured without
//! notice.

use std::time::Duration;

use cluster_model::Volume;

use super::{leads, propose};
use crate::host::broker::Broker;
use crate::host::certify::certify;
use crate::log::Log;

/// Between two rounds.
const PAUSE: Duration = Duration::from_secs(600);
/// One file, and one swap of its token: some tens of calls.
const SWAPS: u32 = 1;

/// Tries one volume after another while this node leads.
pub async fn run(log: Log, broker: Broker) {
    let mut led = 0;
    loop {
        tokio::time::sleep(PAUSE).await;
        let state = log.state();
        for volume in state
            .volumes
            .values()
            .filter(|one| Volume::can_be_redirected(one))
        {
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
                // One that is not reached keeps what was known of it.
                Err(error) => {
                    tracing::info!(volume = %volume.name, %error, "cannot test the volume's fence")
                }
            }
        }
    }
}

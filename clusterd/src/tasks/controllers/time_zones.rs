//! Replaces the offsets in backup schedules when the leader's time zone database has others.

use std::time::Duration;

use cluster_model::operations::time_zones;

use super::{leads, propose};
use crate::base::log::Log;

/// A pass computes 75 years of offsets for each zone that is in use.
const PAUSE: Duration = Duration::from_secs(60);

/// Compares the zones while this node leads.
pub(crate) async fn run(log: Log) {
    let mut led = 0;
    loop {
        tokio::time::sleep(PAUSE).await;
        if !leads(&log, &mut led).await {
            continue;
        }
        let state = log.state();
        for command in time_zones::updates(&state, |name| crate::base::time_zones::read(name).ok())
        {
            propose(&log, led, &state, "time-zones", command).await;
        }
    }
}

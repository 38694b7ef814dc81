//! Computes the settle time: the wait between a takeover's claim and its confirmation, during which WRITEs that the
//! server had already accepted from the former owner complete.
//!
//! ```text
//!  the largest of   SETTLE_MS_MIN · what certification measured · the setting · ten times the p99.9 of WRITEs
//!                   · after a loss, where time alone protects a disk, the lost host's watchdog (crate::ownership::watchdog)
//! ```
//!
//! Configured and certified times are waited in full, because values above [`SETTLE_MS_MAX`] are rejected when they
//! are set. Only a monitor's measurement is capped here, at [`MEASURED_MS_MAX`]; [`Settle::is_bounded`] reports that.

#[cfg(test)]
mod tests;

use crate::ownership::watchdog::TAKEOVER_MS;
use crate::replicated::settings::{SETTLE_MS_MAX, SETTLE_MS_MIN, Settings};
use crate::replicated::state::{ClusterState, Vm, Volume};

/// What monitors measured counts for this long at most, ms. A WRITE that waited for a server that was away
/// looks like one that the server let in and landed late; without a bound an outage of a minute would freeze
/// each re-keyed machine for ten.
pub const MEASURED_MS_MAX: u32 = 120_000;
/// The settle time covers this many times the slowest of a thousand WRITEs, and of the late landings seen.
const TIMES: u64 = 10;

/// How long to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settle {
    /// This long, ms.
    pub ms: u64,
    /// Ten times the p99.9 of the machine's WRITEs, ms.
    pub measured_ms: u64,
}

impl Settle {
    /// Whether it is shorter than what was measured asks for: to be said where it is waited.
    pub fn is_bounded(&self) -> bool {
        self.measured_ms > self.ms
    }
}

/// The settle time that a server needs whose late WRITEs landed up to `lag_us` after the group had changed, ms.
///
/// # Errors
/// It is over [`SETTLE_MS_MAX`]: what it would be.
pub fn certified_ms(lag_us: u64) -> Result<u32, u64> {
    let ms = times(lag_us);
    u32::try_from(ms)
        .ok()
        .filter(|&ms| ms <= SETTLE_MS_MAX)
        .map(|ms| ms.max(SETTLE_MS_MIN))
        .ok_or(ms)
}

/// Ten times that, ms, rounded up.
fn times(us: u64) -> u64 {
    us.saturating_mul(TIMES).div_ceil(1_000)
}

impl Volume {
    fn settle_ms(&self, settings: &Settings) -> u32 {
        self.settle_ms
            .max(settings.settle_ms_min)
            .max(SETTLE_MS_MIN)
    }
}

impl ClusterState {
    /// The settle time after the loss of a node that had machines on that volume, as far as it is known beforehand, ms.
    pub fn settle_ms_after_loss(&self, volume: &Volume) -> u32 {
        let known = volume.settle_ms(&self.settings);
        match self.has_watchdogs(volume) {
            true => known.max(TAKEOVER_MS),
            false => known,
        }
    }

    /// How long the start of a machine settles whose last owner did not end it in order: as [`ClusterState::settle`], and until that
    /// one's host has been reset, where nothing else kept it from writing.
    pub fn settle_to_start(&self, vm: &Vm, write_latency_p999_us: u64) -> Settle {
        let settle = self.settle(vm, write_latency_p999_us);
        let volumes = vm
            .disks
            .iter()
            .filter_map(|disk| self.volumes.get(&disk.volume));
        let after_loss = volumes
            .map(|volume| self.settle_ms_after_loss(volume))
            .max();
        Settle {
            ms: settle.ms.max(after_loss.unwrap_or(0).into()),
            ..settle
        }
    }

    /// How long a takeover of this machine settles. `write_latency_p999_us`: what its monitor measured; 0
    /// where there is none to ask, as after the loss of its node.
    pub fn settle(&self, vm: &Vm, write_latency_p999_us: u64) -> Settle {
        let promised = vm
            .disks
            .iter()
            .filter_map(|disk| self.volumes.get(&disk.volume))
            .map(|volume| volume.settle_ms(&self.settings))
            .max()
            .unwrap_or(0)
            .max(self.settings.settle_ms_min)
            .max(SETTLE_MS_MIN);
        let measured_ms = times(write_latency_p999_us);
        Settle {
            ms: u64::from(promised).max(measured_ms.min(u64::from(MEASURED_MS_MAX))),
            measured_ms,
        }
    }
}

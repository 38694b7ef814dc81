//! Defines the power actions requested for a running VM. They are in the log, so they survive daemon restarts and
//! migrations.

use serde::{Deserialize, Serialize};

use crate::ids::LogIndex;

/// A power action on a running VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PowerAction {
    /// Pauses the vCPUs. The VM keeps its node, memory and leases.
    Pause,
    Resume,
    /// Resets the VM immediately, like a reset button.
    Reset,
    /// Asks the guest to shut down.
    Shutdown,
    /// Asks the guest to shut down, then starts it again.
    Reboot,
}

/// A power action that is performed once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneShotPowerAction {
    pub wish: PowerAction,
    /// The requesting entry. A monitor that has seen it has performed the action.
    pub entry: LogIndex,
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// The power actions and balloon size requested since the VM started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerRequests {
    /// The last entry that changed these requests or the VM's CD media.
    pub since: LogIndex,
    pub paused: bool,
    /// The memory that the balloon leaves to the guest; `None`: all.
    pub balloon_mib: Option<u64>,
    /// The last reset, shutdown or reboot.
    pub pressed: Option<OneShotPowerAction>,
}

impl PowerRequests {
    /// Returns the action that a monitor has yet to perform if it has seen the entries up to `heard`.
    pub fn one_shot_after(&self, heard: LogIndex) -> Option<PowerAction> {
        let new = self.pressed.filter(|pressed| pressed.entry > heard);
        new.map(|pressed| pressed.wish)
    }
}

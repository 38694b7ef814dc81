//! Defines the power actions requested for a running VM. They are in the log, so they survive daemon restarts and
//! migrations.

use serde::{Deserialize, Serialize};

use crate::ids::LogIndex;

/// A power action on a running VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PowerAction {
    /// Its processors stand still; it keeps its node, its memory and its leases.
    Pause,
    /// They go on.
    Resume,
    /// It begins anew at once, as by a reset button.
    Reset,
    /// Its guest is asked to shut down.
    Shutdown,
    /// The same, and then it is started again.
    Reboot,
}

/// A wish that is carried out once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneShotPowerAction {
    /// Which.
    pub wish: PowerAction,
    /// By which entry: a monitor that has heard of that one has done it.
    pub entry: LogIndex,
    /// When, ms since the Unix epoch.
    pub at_ms: u64,
}

/// The power actions and balloon size requested since the VM started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerRequests {
    /// The last entry that changed any of it, or what is in the machine's CD drives.
    pub since: LogIndex,
    /// Whether its processors stand still.
    pub paused: bool,
    /// How much of its memory its balloon is to leave to the guest, MiB; `None`: all.
    pub balloon_mib: Option<u64>,
    /// The last reset, shutdown or reboot.
    pub pressed: Option<OneShotPowerAction>,
}

impl PowerRequests {
    /// What a monitor that has heard everything up to `heard` is yet to do once.
    pub fn one_shot_after(&self, heard: LogIndex) -> Option<PowerAction> {
        let new = self.pressed.filter(|pressed| pressed.entry > heard);
        new.map(|pressed| pressed.wish)
    }
}

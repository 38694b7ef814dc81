//! Defines the record of a stopped VM's *preparation*, which creates or grows its disk files without starting it.

use serde::{Deserialize, Serialize};

use super::{Desired, Vm};
use crate::ids::{DiskId, NodeId};

/// The progress of a preparation. A start resets it, because the owner then does the same work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preparation {
    /// The node that may use the VM's current fencing token.
    pub(crate) runner: Option<NodeId>,
    /// The node of each failed attempt.
    pub(crate) failed_on: Vec<NodeId>,
    /// The cause of the last failure.
    pub(crate) failure: Option<String>,
    /// Whether the preparation waits for a request: it has failed, or the disks predate an upgrade or a recovery.
    pub(crate) is_suspended: bool,
    /// Whether a log that was lost in a recovery may have created the missing files, and moved them.
    pub(crate) may_have_moved: bool,
    /// The NVRAM that a preparation has created, and no guest has written.
    pub(crate) blank_nvram: Option<DiskId>,
}

impl Vm {
    /// Whether a disk has no file yet, or is smaller than requested.
    pub(crate) fn has_unprepared_disks(&self) -> bool {
        (self.disks.iter()).any(|disk| !disk.made || disk.grows_to.is_some())
    }

    /// Whether the VM is stopped, and has disks to create or grow.
    pub(crate) fn needs_preparation(&self) -> bool {
        self.desired == Desired::Stopped
            && self.ownership.owner.is_none()
            && self.has_unprepared_disks()
    }

    /// Whether an attempt of a preparation would fill a disk. Creating and growing files come first.
    pub fn preparation_fills(&self) -> bool {
        self.ownership.owner.is_none()
            && !self.has_unprepared_disks()
            && self.unfilled_disks().next().is_some()
    }

    /// Whether the VM is stopped, and has disks to create, grow or fill.
    pub(crate) fn is_preparation_due(&self) -> bool {
        self.needs_preparation() || (self.desired == Desired::Stopped && self.preparation_fills())
    }
}

//! Defines the records of hot-plugging; [`crate::node::hotplug`] describes the steps.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::compute::Additions;
use super::disks::Disk;
use super::qemu_config::{Bus, is_default};
use crate::ids::LogIndex;
use crate::text::text;

/// A disk or NIC of a QEMU guest, by its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Device {
    Disk(u8),
    Nic(u8),
}

impl fmt::Display for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Device::Disk(slot) => f.write_str(&text!(DiskInSlot, slot)),
            Device::Nic(slot) => f.write_str(&text!(NicInSlot, slot)),
        }
    }
}

impl Disk {
    /// The device that the guest sees; `None` for the NVRAM, and without a slot.
    pub fn device(&self) -> Option<Device> {
        let slot = self.slot.filter(|_| self.bus != Bus::Nvram);
        slot.map(Device::Disk)
    }
}

/// The progress of a running VM's device changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hotplug {
    /// The device that the VM's record has and its monitor may still lack, and the entry that added it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attaching: Option<(Device, LogIndex)>,
    /// The reason that the last device could not be added. No other is tried until the VM is changed again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The vCPUs and memory that were added since the guest booted. [`crate::Vm::spec`] includes them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub added: Additions,
}

/// A step that a VM's owner records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HotplugStep {
    /// Deletes the change trackers, and re-keys the VM if a new disk's file needs a newer token.
    Prepare,
    /// Adds a pending device to the VM's record. A disk's file exists by now.
    Attach {
        device: Device,
        /// The [`crate::Vm::defined`] for which the file was created.
        defined: LogIndex,
    },
    /// The guest has the device that was added.
    Attached,
    /// A device could not be added, and waits for the next start.
    Failed { why: String },
    /// The guest has released a device, which leaves the VM's record.
    Detach { device: Device },
}

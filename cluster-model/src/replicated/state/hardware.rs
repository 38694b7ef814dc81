//! The parts of a QEMU guest's virtual hardware that the cluster records, so that every node builds the same VM.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::compute::HugePages;
use super::cpu_catalog::CpuCatalog;
use crate::ids::Name;
use crate::text::text;

/// A version of the QEMU command line. Any change that a guest can observe needs a new revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub enum HardwareRevision {
    /// The hardware of level 2.
    #[default]
    V1 = 1,
    /// No HPET; [`CpuExtras`]; an MTU for virtio NICs; a recorded flash size; more vCPUs and disks.
    V2 = 2,
    /// Network offloads, multiqueue NICs and I/O threads.
    V3 = 3,
    /// Virtio disks and NICs are on PCI bridges that support hot-plugging.
    V4 = 4,
    /// KVM's and Hyper-V's accelerations, and crash reporting.
    V5 = 5,
}

/// A revision number that this release does not know.
#[derive(Debug, thiserror::Error)]
#[error("unknown hardware revision {0}; use 1 to {newest}", newest = HardwareRevision::NEWEST)]
pub struct UnknownRevision(u32);

impl HardwareRevision {
    /// The newest revision of this release.
    pub const NEWEST: HardwareRevision = HardwareRevision::V5;
}

impl TryFrom<u32> for HardwareRevision {
    type Error = UnknownRevision;

    fn try_from(number: u32) -> Result<Self, UnknownRevision> {
        match number {
            1 => Ok(HardwareRevision::V1),
            2 => Ok(HardwareRevision::V2),
            3 => Ok(HardwareRevision::V3),
            4 => Ok(HardwareRevision::V4),
            5 => Ok(HardwareRevision::V5),
            other => Err(UnknownRevision(other)),
        }
    }
}

impl From<HardwareRevision> for u32 {
    fn from(revision: HardwareRevision) -> u32 {
        revision as u32
    }
}

impl fmt::Display for HardwareRevision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", u32::from(*self))
    }
}

/// The differences between a CPU and a named QEMU model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuExtras {
    /// Features that are added to the model, by QEMU's names.
    pub flags: BTreeSet<String>,
    /// The width of physical addresses; 0 if unknown.
    pub phys_bits: u8,
    /// Features that are removed from the model.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub disabled: BTreeSet<String>,
}

impl CpuExtras {
    /// Returns what both hosts provide. A host that has not reported yet is ignored.
    #[must_use]
    pub fn common(mut self, other: &CpuExtras) -> CpuExtras {
        if *other != CpuExtras::default() {
            self.flags.retain(|flag| other.flags.contains(flag));
            self.phys_bits = self.phys_bits.min(other.phys_bits);
        }
        self
    }

    /// Lists what a guest with these properties would miss on `host`.
    pub fn missing_on(&self, host: &CpuExtras) -> Vec<String> {
        let bits = (self.phys_bits > host.phys_bits)
            .then(|| text!(AddressBits, phys_bits = self.phys_bits));
        let flags = self.flags.difference(&host.flags).cloned();
        flags.chain(bits).collect()
    }
}

/// The facts about a node's QEMU that hardware revisions depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardwareFacts {
    /// The features that the host CPU can add to a named model.
    pub cpu: CpuExtras,
    /// Flash sizes of the installed UEFI builds in KiB, preferred build first.
    pub uefi_kib: Vec<u32>,
    /// The same for builds with Secure Boot.
    pub uefi_secure_kib: Vec<u32>,
    /// Whether QEMU was built without the HPET device, as on Enterprise Linux.
    pub lacks_hpet: bool,
    /// The CPU features and models that guests can get; `None` below level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_catalog: Option<Arc<CpuCatalog>>,
    /// Whether QEMU uses KVM, but `/dev/vhost-net` cannot be opened.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_vhost_net: bool,
    /// The Fibre Channel fabrics in which the node can create virtual ports.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub fabrics: BTreeSet<Name>,
    /// The host's pools of static huge pages.
    #[serde(default, skip_serializing_if = "super::qemu_config::is_default")]
    pub huge_pages: HugePages,
}

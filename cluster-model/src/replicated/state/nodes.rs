//! Defines a node's record: its role, liveness and capabilities.

use serde::{Deserialize, Serialize};

use super::compute::HugePages;
use super::qemu_config::QemuFacts;
use crate::feature_levels::{
    COMPUTE, CPU_BASELINES, CPU_FEATURES, DISK_BOOTS, HARDWARE_REVISIONS, Levels,
    MIGRATION_SUPPORT, PASSED_LUNS, TRANSPORTS,
};
use crate::ids::{Incarnation, LogIndex, Name, NodeId, NodeRole};
use crate::replicated::cpu::CpuFeatures;
use crate::replicated::settings::Transport;
use crate::replicated::trust::Sha256;

/// A node's liveness, as recorded in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Liveness {
    /// Added, but not yet registered.
    Joining,
    /// Holds its lease as far as the log knows.
    Up,
    /// The node's lease expired, and it lost the ownership of its VMs.
    Lost,
    /// Was lost too often; runs nothing until it is uncordoned.
    Quarantined,
}

/// Whether a node accepts VMs. Only an active one does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MaintenanceState {
    Active,
    Draining,
    /// The node was empty when its drain ended.
    Drained,
    /// The node is removed as soon as it has no vote.
    Leaving,
}

/// The facts that a node reports when it registers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// Logical CPUs offered to VMs.
    pub cpus: u32,
    /// Memory offered to VMs.
    pub memory_mib: u64,
    /// CPUID vendor, e.g. `AuthenticAMD`.
    pub cpu_vendor: String,
    /// Model name.
    pub cpu_model: String,
    /// Baton's version.
    pub version: String,
    /// Migration stream versions: oldest and newest spoken.
    pub stream_versions: (u16, u16),
    /// Whether a hardware watchdog is armed (fence class `time`).
    pub watchdog: bool,
    /// Whether /dev/kvm can be used.
    pub kvm: bool,
    /// The levels that it can work at.
    pub levels: Levels,
    /// The CPU features available to guests.
    #[serde(default, skip_serializing_if = "CpuFeatures::is_unknown")]
    pub cpu_features: CpuFeatures,
    /// The default transport for outgoing migrations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration_transport: Option<Transport>,
    /// Optional migration features of the node; `None`: not reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration_support: Option<MigrationSupport>,
    /// The speed of the fastest link that migrations may use; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub link_mbit_s: u32,
    /// `None` if the node has no QEMU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qemu: Option<Box<QemuFacts>>,
}

/// Migration features that depend on the host or on the build.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationSupport {
    /// Monitors may use userfaultfd, which a post-copy destination needs.
    pub post_copy: bool,
    /// The build supports RDMA and the host has a device.
    pub rdma: bool,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl NodeFacts {
    /// Removes the facts that nodes at `level` cannot read.
    #[must_use]
    pub fn at_level(mut self, level: u32) -> NodeFacts {
        if level < CPU_FEATURES {
            self.cpu_features = CpuFeatures::default();
        }
        if level < HARDWARE_REVISIONS {
            self.cpu_features = self.cpu_features.with_arch_capabilities(None);
            if let Some(qemu) = &mut self.qemu {
                qemu.hardware = Default::default();
            }
        }
        if level < CPU_BASELINES
            && let Some(qemu) = &mut self.qemu
        {
            qemu.hardware.cpu_catalog = None;
            qemu.hardware.lacks_vhost_net = false;
        }
        if level < PASSED_LUNS
            && let Some(qemu) = &mut self.qemu
        {
            qemu.hardware.fabrics.clear();
        }
        if level < COMPUTE
            && let Some(qemu) = &mut self.qemu
        {
            qemu.hardware.huge_pages = HugePages::default();
        }
        if level < DISK_BOOTS {
            self.qemu = None;
        }
        if level < MIGRATION_SUPPORT {
            self.migration_support = None;
        }
        if level < TRANSPORTS {
            self.migration_transport = None;
            self.link_mbit_s = 0;
        }
        self
    }

    /// The host's pools of static huge pages, which `memory_mib` does not include.
    pub fn huge_pages(&self) -> HugePages {
        let pools = self.qemu.as_ref().map(|qemu| qemu.hardware.huge_pages);
        pools.unwrap_or_default()
    }

    /// Returns the number of concurrent migrations per direction that the link and CPUs support.
    pub fn migrations_at_once(&self) -> u32 {
        /// The throughput of one migration, at which encryption saturates a CPU.
        const ONE_MBIT_S: u32 = 10_000;
        /// One migration that does not converge must not block all others.
        const LEAST: u32 = 2;
        const MOST: u32 = 8;
        let (link, processors) = (self.link_mbit_s / ONE_MBIT_S, self.cpus / 2);
        link.min(processors).clamp(LEAST, MOST)
    }
}

/// A planned absence of a node's `clusterd`: its monitors may run on for that much longer than its lease.
///
/// Registering again does not end the absence: monitors keep their own deadlines, and the daemon may fail again
/// immediately. The absence ends with [`crate::Command::Returned`], once every monitor has acknowledged a deadline
/// within the lease; with the host's incarnation; or when the leader has waited as long as the monitors may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    /// The entry that announced it last.
    pub since: LogIndex,
    /// The extension beyond the lease.
    pub duration_ms: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub name: Name,
    /// The `host:port` for peers and `clusterctl`.
    pub address: String,
    /// Identifies the host's current boot; 0 before the first registration.
    pub incarnation: Incarnation,
    pub role: NodeRole,
    pub liveness: Liveness,
    /// The entry by which it last came up.
    #[serde(default)]
    pub up_since: LogIndex,
    pub duty: MaintenanceState,
    /// An administrator has made the node refuse further VMs. This outlasts the drain of a host shutdown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cordoned: bool,
    pub facts: NodeFacts,
    /// The AUTH_SYS uid of its data calls; never the broker's.
    pub uid: u32,
    /// An announced absence, until the node reports that no monitor relies on it.
    #[serde(default)]
    pub absence: Option<Absence>,
    /// The times of the latest losses (`at_ms`).
    pub losses: Vec<u64>,
    /// The hash of the node's public key. The first node has none until the CA is created.
    #[serde(default)]
    pub key: Option<Sha256>,
}

//! Defines a node's record: its role, liveness and capabilities.

use serde::{Deserialize, Serialize};

use super::qemu_config::QemuFacts;
use crate::feature_levels::{
    CPU_BASELINES, CPU_FEATURES, DISK_BOOTS, HARDWARE_REVISIONS, Levels, MIGRATION_SUPPORT,
    TRANSPORTS,
};
use crate::ids::{Incarnation, LogIndex, Name, NodeId, NodeRole};
use crate::replicated::cpu::CpuFeatures;
use crate::replicated::settings::Transport;
use crate::replicated::trust::Sha256;

/// Whether the log counts a node among the living.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Liveness {
    /// Added, but has not spoken yet.
    Joining,
    /// Holds its lease as far as the log knows.
    Up,
    /// Its lease ran out and its machines were taken from it.
    Lost,
    /// Was lost too often; runs nothing until it is uncordoned.
    Quarantined,
}

/// Whether a node takes machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MaintenanceState {
    /// Takes machines.
    Active,
    /// Takes none and is being emptied.
    Draining,
    /// Takes none; it was empty when the drain ended.
    Drained,
    /// Takes none and is on its way out of the cluster: it goes as soon as it has no vote.
    Leaving,
}

/// What a node says of itself when it registers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// Logical processors offered to machines.
    pub cpus: u32,
    /// Memory offered to machines, MiB.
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
    /// What its processor can do, as its monitors may tell their guests.
    #[serde(default, skip_serializing_if = "CpuFeatures::is_unknown")]
    pub cpu_features: CpuFeatures,
    /// How memory leaves it in migrations, where neither they nor their machines say it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration_transport: Option<Transport>,
    /// Optional migration features of the node; `None`: not reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration_support: Option<MigrationSupport>,
    /// How much the fastest link carries that its memory may move over, Mbit/s; 0: not known.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub link_mbit_s: u32,
    /// What it has for machines that boot from their disks; `None`: no QEMU.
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
    /// As nodes of that level can read them.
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

    /// How many migrations at once its link and its processors are good for, each way.
    pub fn migrations_at_once(&self) -> u32 {
        /// What one migration gets through a link that carries more, Mbit/s: then a processor is busy with sealing it.
        const ONE_MBIT_S: u32 = 10_000;
        /// Two at least, so that a machine that does not converge holds up nobody.
        const LEAST: u32 = 2;
        const MOST: u32 = 8;
        let (link, processors) = (self.link_mbit_s / ONE_MBIT_S, self.cpus / 2);
        link.min(processors).clamp(LEAST, MOST)
    }
}

/// A planned absence of a node's `clusterd`: its monitors may run on for that much longer than its lease.
///
/// It does not end when the node registers again: monitors hold their deadlines themselves, and a node that
/// is back may be gone again a moment later. It ends with [`crate::Command::Returned`], which the node
/// proposes when each of its monitors has acknowledged a deadline within the lease; with the end of that
/// life of the host; or when the leader has waited for as long as the monitors may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    /// The entry that announced it last.
    pub since: LogIndex,
    /// How much longer.
    pub duration_ms: u32,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// Number.
    pub id: NodeId,
    /// Name.
    pub name: Name,
    /// Where peers and `clusterctl` reach it, `host:port`.
    pub address: String,
    /// Its present life; 0 before it first registered.
    pub incarnation: Incarnation,
    /// Vote and duty.
    pub role: NodeRole,
    /// Living or lost.
    pub liveness: Liveness,
    /// The entry by which it last came up.
    #[serde(default)]
    pub up_since: LogIndex,
    /// Takes machines or not.
    pub duty: MaintenanceState,
    /// What it said of itself.
    pub facts: NodeFacts,
    /// The AUTH_SYS uid of its data calls; never the broker's.
    pub uid: u32,
    /// An announced absence, until the node says that none of its monitors goes by it any more.
    #[serde(default)]
    pub absence: Option<Absence>,
    /// When it was lost, the last few times (`at_ms`).
    pub losses: Vec<u64>,
    /// Of the public key that its certificates carry; the first node has none until trust was founded.
    #[serde(default)]
    pub key: Option<Sha256>,
}

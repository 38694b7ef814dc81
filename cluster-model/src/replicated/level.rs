//! Assigns each command a format level, so that a cluster with mixed versions writes only what every node can read.
//!
//! A node must stop at an entry that it cannot read, because skipping it would make the replicas diverge. New
//! commands and fields are therefore written only after all nodes support them *and* an administrator has ruled out a
//! downgrade ([`crate::Command::RaiseLevel`]). docs/how-to/upgrade.md#releases-and-format-levels lists the levels.
//!
//! ```text
//!  nodes of levels 1–1 1–1 1–1   level 1
//!            ──► 1–2 1–2 1–1     level 1: whatever 2 brought is refused, any node may go back
//!            ──► 1–2 1–2 1–2     level 1, until it is finalized
//!                                level 2: a node of 1–1 is not let in any more
//! ```

mod cluster;
mod commands;
mod replicas;
mod sign_in;
mod table;
mod vms;
mod workflows;

use self::table::Leveled;
pub use crate::feature_levels::AUDIT_TARGETS;
use crate::feature_levels::HARDWARE_REVISION_5;
pub use crate::feature_levels::PORT_SECURITY;
pub use crate::feature_levels::TEMPLATES;
pub use crate::feature_levels::UUID_LOOKUP;
pub use crate::feature_levels::{
    ASKS_FOR_DISKS, AUDIT_DETAILS, CPU_FEATURES, DAILY_VERBS, DEVICE_OPTIONS, DEVICES, DISCARDS,
    DISK_BOOTS, EXCLUSIVE_EXPORTS, EXPORTS, FENCING, FIRST, FREE_PAGES, GROWTH, GUEST_ANNOUNCES,
    GUEST_TIMEOUTS, HARDWARE_REVISIONS, HEARTBEAT_FAULTS, HOT_GUESTS, HOTPLUG, IDENTITY, IMAGES,
    IN_PLACE_MOVES, LARGE_MEMBERSHIP, LEVELS, LOSSLESS_RECOVERY, LUNS, Levels, MIGRATION_SUPPORT,
    OPERATIONS, PENDING_DISKS_FOLLOW, POST_COPY, REDIRECTS, REMOTES, RETAINED_EVENTS,
    REVISED_WORDING, SCHEDULER, SIGN_IN, SNAPSHOT_MERGES, SNAPSHOTS, STORAGE_ACCOUNTS,
    STORAGE_MOVES, TEMPORARY_SNAPSHOTS, TRANSPORTS, TRASH, UNIQUE_FILE_NAMES, USED_TRANSPORTS,
    WATCHDOGS,
};
pub use crate::feature_levels::{BLANK_TEST_DISKS, FILE_RECORDS, REPLICAS, SAFE_DEFAULTS};
use crate::replicated::command::Command;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, HardwareRevision, Node, VolumeKind};

impl Command {
    /// The lowest level whose nodes can read this command: the maximum over all of its variants and fields.
    ///
    /// The level is checked before a command enters the log. `apply` does not use it.
    pub fn level(&self) -> u32 {
        match self {
            // An older node could read the address, but would not create the LUN's record.
            Command::AddVolume { url, .. } if VolumeKind::of(url).has_lun_server() => {
                LUNS.max(self.min_level())
            }
            Command::AddVolume { url, .. } if VolumeKind::of(url).has_account() => {
                STORAGE_ACCOUNTS.max(self.min_level())
            }
            _ => self.min_level(),
        }
    }

    /// Whether this command shows that a level 0 cluster has been upgraded.
    pub(crate) fn ends_level0(&self) -> bool {
        match self {
            Command::RegisterNode { facts, .. } => facts.levels.include(FIRST),
            Command::Recover { .. } => true,
            _ => false,
        }
    }
}

impl HardwareRevision {
    /// The newest revision that every node of a cluster at `level` can run.
    pub fn newest_at(level: u32) -> HardwareRevision {
        match level {
            HARDWARE_REVISION_5.. => HardwareRevision::V5,
            HARDWARE_REVISIONS => HardwareRevision::V4,
            _ => HardwareRevision::V1,
        }
    }
}

impl ClusterState {
    /// Whether the cluster was created before levels existed and no upgraded node has registered yet.
    pub(crate) fn is_level0(&self) -> bool {
        self.level == 0 && self.cluster.is_some()
    }

    /// Whether every node can read that command.
    ///
    /// # Errors
    /// [`Rejection::TooNew`], or a refusal that `apply` cannot make at an older level.
    pub fn may_write(&self, command: &Command) -> Result<(), Rejection> {
        self.check_sizes_for(command)?;
        self.check_uncreated_disks(command)?;
        self.check_fence_holds(command)?;
        self.check_attachments(command)?;
        let mut needs = command.level();
        // Older entries must replay unchanged, so the collision is refused here instead of in `apply`.
        if self.level < UNIQUE_FILE_NAMES && self.would_share_a_file(command) {
            needs = UNIQUE_FILE_NAMES;
        }
        // Before the cluster exists, no other node reads the log.
        if needs <= self.level
            || self.cluster.is_none()
            || (needs == FIRST && command.ends_level0())
        {
            return Ok(());
        }
        Err(Rejection::TooNew {
            needs,
            level: self.level,
        })
    }

    /// The newest level that every node can work at.
    pub fn common_level(&self) -> u32 {
        let newest = self.nodes.values().map(|node| node.facts.levels.newest);
        newest.min().unwrap_or(self.level)
    }

    /// Returns the nodes that have not reported support for `level`.
    pub fn behind(&self, level: u32) -> impl Iterator<Item = &Node> {
        let nodes = self.nodes.values();
        nodes.filter(move |node| !node.facts.levels.include(level))
    }
}

#[cfg(test)]
mod tests;

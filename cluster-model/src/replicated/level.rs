//! Assigns each command a format level, so that a cluster with mixed versions writes only what every node can read.
//!
//! A node must stop at an entry that it cannot read, because skipping it would make the replicas diverge. New
//! commands and fields are therefore written only after all nodes support them *and* an administrator has ruled out a
//! downgrade ([`crate::Command::RaiseLevel`]). docs/levels.md lists the levels.
//!
//! ```text
//!  nodes of levels 1–1 1–1 1–1   level 1
//!            ──► 1–2 1–2 1–1     level 1: whatever 2 brought is refused, any node may go back
//!            ──► 1–2 1–2 1–2     level 1, until it is finalized
//!                                level 2: a node of 1–1 is not let in any more
//! ```

mod guests;
mod range;

pub use self::range::{
    ASKS_FOR_DISKS, CPU_FEATURES, DAILY_VERBS, DEVICE_OPTIONS, DEVICES, DISCARDS, DISK_BOOTS,
    EXCLUSIVE_EXPORTS, EXPORTS, FENCING, FIRST, FREE_PAGES, GROWTH, GUEST_ANNOUNCES,
    GUEST_TIMEOUTS, HARDWARE_REVISIONS, HOT_GUESTS, HOTPLUG, IDENTITY, IMAGES, IN_PLACE_MOVES,
    LARGE_MEMBERSHIP, LEVELS, LOSSLESS_RECOVERY, Levels, MIGRATION_SUPPORT, OPERATIONS,
    PENDING_DISKS_FOLLOW, POST_COPY, REDIRECTS, REMOTES, RETAINED_EVENTS, REVISED_WORDING,
    SCHEDULER, SNAPSHOT_MERGES, SNAPSHOTS, STORAGE_MOVES, TEMPORARY_SNAPSHOTS, TRANSPORTS,
    UNIQUE_FILE_NAMES, USED_TRANSPORTS, WATCHDOGS,
};
use crate::replicated::command::{Command, ReleaseReason};
use crate::replicated::event::AlertKind;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{Bus, ClusterState, MigrationCause, NicModel, Node, Rule};

impl Command {
    /// The level that brought this command, or a field that it uses: nodes of an older one cannot read it.
    pub fn level(&self) -> u32 {
        // The first match wins, so newer levels come first.
        if let Some(level) = guests::level_of(self) {
            return level;
        }
        match self {
            Command::Remote(_) => REMOTES,
            Command::Hotplug { .. } => HOTPLUG,
            Command::SwitchDisks { .. } => IN_PLACE_MOVES,
            Command::QueueMigration { options, .. } if options.is_in_place() => IN_PLACE_MOVES,
            Command::Operation(_) => OPERATIONS,
            Command::Scheduling(_)
            | Command::SetRule {
                rule: Some(Rule::General(_)),
                ..
            }
            | Command::QueueMigration {
                cause: MigrationCause::MakeRoom(_) | MigrationCause::Repair,
                ..
            }
            | Command::SetAlert {
                kind: AlertKind::FailoverCapacity | AlertKind::RuleViolated(_),
                ..
            } => SCHEDULER,
            Command::SetSettings { settings } if settings.configures_scheduler() => SCHEDULER,
            Command::CreateVm { spec, .. } | Command::DefineVm { spec, .. }
                if spec.scheduling != Default::default() =>
            {
                SCHEDULER
            }
            Command::ReportMigration { summary, .. } if summary.transport.is_some() => {
                USED_TRANSPORTS
            }
            Command::VolumeMeasured { .. } => LOSSLESS_RECOVERY,
            Command::EndExport { .. } => EXCLUSIVE_EXPORTS,
            Command::CreateVm { spec, disks, .. } | Command::DefineVm { spec, disks, .. }
                if spec.uuid.is_some() || disks.iter().any(|disk| disk.slot.is_some()) =>
            {
                IDENTITY
            }
            Command::Snapshot { change, .. } => change.level(),
            Command::RegisterNode { facts, .. } if facts.migration_support.is_some() => {
                MIGRATION_SUPPORT
            }
            Command::ChangeVm { change, .. } if change.accept_disks => ASKS_FOR_DISKS,
            Command::Release {
                reason: ReleaseReason::NotItsDisks(_),
                ..
            } => ASKS_FOR_DISKS,
            Command::AddVolume { url, .. } if crate::replicated::state::is_device(url) => DEVICES,
            Command::CreateVm { spec, .. } if spec.boot.pc().is_some() => DISK_BOOTS,
            Command::RegisterNode { facts, .. } if facts.qemu.is_some() => DISK_BOOTS,
            Command::CreateVm { disks, .. } if disks.iter().any(|disk| disk.bus != Bus::Virtio) => {
                DISK_BOOTS
            }
            Command::CreateVm { spec, .. }
                if spec.nics.iter().any(|nic| {
                    (nic.vlan, nic.slot, nic.model) != (None, None, NicModel::Virtio)
                }) =>
            {
                DAILY_VERBS
            }
            Command::DefineVm { .. } | Command::Wish { .. } | Command::SetNetwork { .. } => {
                DAILY_VERBS
            }
            Command::CreateVm { spec, .. } if spec.hot_guest.is_some() => HOT_GUESTS,
            Command::ChangeVm { change, .. } if change.hot_guest.is_some() => HOT_GUESTS,
            Command::QueueMigration { options, .. } if options.hot_guest.is_some() => HOT_GUESTS,
            Command::SetSettings { settings } if !settings.hot_guest.is_usual() => HOT_GUESTS,
            Command::CreateVm { spec, .. } if !spec.cpu_model.is_usual() => CPU_FEATURES,
            Command::ChangeVm { change, .. } if change.cpu_model.is_some() => CPU_FEATURES,
            Command::RegisterNode { facts, .. } if !facts.cpu_features.is_unknown() => CPU_FEATURES,
            Command::CreateVm { spec, .. } if spec.migration_transport.is_some() => TRANSPORTS,
            Command::ChangeVm { change, .. } if change.migration_transport.is_some() => TRANSPORTS,
            Command::RegisterNode { facts, .. }
                if facts.migration_transport.is_some() || facts.link_mbit_s != 0 =>
            {
                TRANSPORTS
            }
            Command::QueueMigration { options, .. } if options.transport.is_some() => TRANSPORTS,
            Command::SetSettings { settings }
                if settings.migrations_out_max == 0
                    || settings.migrations_in_max == 0
                    || !settings.migration_transport.is_usual()
                    || settings.migration_bandwidth_mib_s != 0
                    || !settings.migration_networks.is_empty() =>
            {
                TRANSPORTS
            }
            Command::SetAlert {
                kind: AlertKind::OffNetworks(_),
                ..
            }
            | Command::LimitMigration { .. } => TRANSPORTS,
            Command::Cutover {
                post_copy: true, ..
            }
            | Command::Release {
                reason: ReleaseReason::MemoryLost(_),
                ..
            }
            | Command::EndPostCopy { .. } => POST_COPY,
            Command::QueueMigration { options, .. } if options.storage.is_some() => STORAGE_MOVES,
            Command::StartDrain {
                with_storage: true, ..
            }
            | Command::LeaveCopies { .. } => STORAGE_MOVES,
            Command::Redirect { .. } => REDIRECTS,
            Command::HostOff { .. } | Command::CertifyVolume { .. } => FENCING,
            Command::Image { .. } => IMAGES,
            Command::ExportDisks { .. } => EXPORTS,
            Command::GrowDisk { .. } | Command::DisksGrown { .. } => GROWTH,
            _ => FIRST,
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
        let mut needs = command.level();
        // Older entries must replay unchanged, so the collision is refused here instead of in `apply`.
        if self.level < UNIQUE_FILE_NAMES && self.would_share_a_file(command) {
            needs = UNIQUE_FILE_NAMES;
        }
        // A cluster begins at some level: nothing is read by anybody else before.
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

    /// Nodes that cannot work at that level, or have not said so yet.
    pub fn behind(&self, level: u32) -> impl Iterator<Item = &Node> {
        let nodes = self.nodes.values();
        nodes.filter(move |node| !node.facts.levels.include(level))
    }
}

#[cfg(test)]
mod tests;

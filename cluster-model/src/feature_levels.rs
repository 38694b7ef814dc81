//! Defines the range of levels that this build supports, and the level of each feature.

use serde::{Deserialize, Serialize};

/// An inclusive range of format levels that a build supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Levels {
    pub oldest: u32,
    pub newest: u32,
}

/// The first numbered format level.
pub const FIRST: u32 = 1;

/// A deletion or creation can have a precondition.
pub(crate) const PRECONDITIONS: u32 = 4;

/// A disk records the image that it was created from.
pub(crate) const DISK_ORIGINS: u32 = 4;

/// A disk from an image reads its missing blocks from that image, and is filled while its VM runs.
pub(crate) const BACKED_DISKS: u32 = 4;

/// An operation can own a test VM.
pub(crate) const VALIDATION: u32 = 4;

/// An operation uploads the disks of an imported VM, and creates the VM.
pub(crate) const VM_IMPORTS: u32 = 4;

/// Nodes report CPU catalogs, and a guest's CPU is a model plus and minus features.
pub(crate) const CPU_BASELINES: u32 = 4;

/// The log tracks which QEMU runs each VM, and keeps VMs off nodes that have lost KVM.
pub(crate) const QEMU_CHANGES: u32 = 4;

/// VMs can have hardware revision 5.
pub(crate) const HARDWARE_REVISION_5: u32 = 4;

/// Events, rejections and reasons are stored as a kind with its facts.
pub(crate) const STORED_FACTS: u32 = 4;

/// A record that may be older than its files is compared with the storage before it is used.
pub(crate) const COMPARED_RECORDS: u32 = 4;

/// A restore can replace the disks of an existing VM, and read an encrypted backup.
pub(crate) const RESTORE_OPTIONS: u32 = 4;

/// The cluster stores keys that encrypt VM backups.
pub(crate) const BACKUP_KEYS: u32 = 4;

/// Schedules verify backups.
pub(crate) const SCHEDULED_VERIFICATION: u32 = 4;

/// A snapshot revert that has begun cannot be cancelled.
pub(crate) const BEGUN_REVERTS: u32 = 4;

/// Schedules follow VMs by UUID and record the state of their backups, and a single backup can be deleted.
pub(crate) const BACKUP_HEALTH: u32 = 4;

/// A verification that finds damage ends the pause before the schedule's next backup.
pub(crate) const PROMPT_REPLACEMENTS: u32 = 5;

/// Every node accepts a VM's UUID in place of its name.
pub const UUID_LOOKUP: u32 = 4;

/// A volume records the cluster that owns each VM ([`crate::storage::owner`]).
pub(crate) const OWNER_RECORDS: u32 = 4;

/// Snapshots of backups and clones are marked as temporary.
pub const TEMPORARY_SNAPSHOTS: u32 = 3;

/// The file names of moved disks and of snapshots contain the disk's id.
pub const UNIQUE_FILE_NAMES: u32 = 3;

/// Clones, backups, restores and other workflows run as [operations](crate::operations).
pub const OPERATIONS: u32 = 3;

/// VMs record their UUID and generation, and a specification can state device slots.
pub const IDENTITY: u32 = 3;

/// A recovery keeps every file, and adopts the real sizes of disks.
pub const LOSSLESS_RECOVERY: u32 = 3;

/// Clusters can be paired, share volumes, and [move VMs](crate::remote) to each other.
pub const REMOTES: u32 = 3;

/// A VM has one export at a time, which only its own client ends.
pub const EXCLUSIVE_EXPORTS: u32 = 3;

/// A pending new disk follows a VM that has moved away from its volume.
pub const PENDING_DISKS_FOLLOW: u32 = 3;

/// Deleted snapshots are merged, and snapshots move with their disks.
pub const SNAPSHOT_MERGES: u32 = 3;

/// A VM keeps its latest events when the event history overflows.
pub const RETAINED_EVENTS: u32 = 3;

/// Events, hold reasons and rejections are stored in their revised wording.
pub const REVISED_WORDING: u32 = 3;

/// The scheduler keeps [records](crate::replicated::state::Scheduling), moves affinity groups, and may move VMs to make room.
pub const SCHEDULER: u32 = 3;

/// The Raft membership may be larger than 64 KiB before compression.
pub const LARGE_MEMBERSHIP: u32 = 3;

/// Nodes report which optional migration features they support.
pub const MIGRATION_SUPPORT: u32 = 3;

/// QEMU guests use every transport, and a migration's summary records the transport that was really used.
pub const USED_TRANSPORTS: u32 = 3;

/// VMs and disks can have serial numbers, disks can be read-only, and NICs can be disconnected.
pub const DEVICE_OPTIONS: u32 = 3;

/// Disks and NICs can be added to and removed from a running VM.
pub const HOTPLUG: u32 = 3;

/// A storage move on one node copies no memory.
pub const IN_PLACE_MOVES: u32 = 3;

/// The log tracks disks that may belong to another VM after a recovery ([`crate::cluster::recovery::UnknownTokens`]).
pub const ASKS_FOR_DISKS: u32 = 2;

/// Migrations have a policy for guests that dirty memory faster than it can be sent ([`crate::HotGuest`]).
pub const HOT_GUESTS: u32 = 2;

/// The log records the CPU features of hosts and guests ([`crate::scheduling::cpu`]).
pub const CPU_FEATURES: u32 = 2;

/// Migrations have a selectable transport ([`crate::Transport`]).
pub const TRANSPORTS: u32 = 2;

/// Guests can be asked to announce themselves on the network. Such a guest cannot migrate to an older monitor.
pub const GUEST_ANNOUNCES: u32 = 2;

/// Guests can report free pages to a balloon device. Such a guest cannot migrate to an older monitor.
pub const FREE_PAGES: u32 = 2;

/// A VM can resume before all of its memory has arrived ([`crate::replicated::state::PostCopySource`]).
pub const POST_COPY: u32 = 2;

/// A VM's disks can migrate with it ([`crate::storage::migration`]).
pub const STORAGE_MOVES: u32 = 2;

/// A volume can be a block device, whose disk has special rules ([`crate::Volume::is_device`]).
pub const DEVICES: u32 = 2;

/// A node can reach a volume through another node ([`crate::replicated::state::Redirect`]).
pub const REDIRECTS: u32 = 2;

/// The log records which hosts are powered off ([`crate::ownership::fencing`]).
pub const FENCING: u32 = 2;

/// VMs can have snapshots ([`crate::storage::snapshots`]).
pub const SNAPSHOTS: u32 = 2;

/// The cluster stores images ([`crate::replicated::state::Image`]).
pub const IMAGES: u32 = 2;

/// Disks can grow ([`crate::replicated::state::Disk::grows_to`]).
pub const GROWTH: u32 = 2;

/// VMs can boot from their disks ([`crate::Boot::Disk`]).
pub const DISK_BOOTS: u32 = 2;

/// VMs have hardware revisions ([`crate::replicated::state::HardwareRevision`]). The built-in VMM hides nested
/// virtualization and is placed only on nodes with KVM.
pub const HARDWARE_REVISIONS: u32 = 3;

/// A failback waits for VMs that are still migrating away from its node.
pub(crate) const FAILBACK_IN_FLIGHT: u32 = 4;

/// A VM can be protected from deletion.
pub(crate) const DELETION_PROTECTION: u32 = 4;

/// A VM can have notes.
pub(crate) const NOTES: u32 = 4;

/// cloud-init can be made to run again in an existing VM.
pub(crate) const CLOUD_INIT_GENERATIONS: u32 = 4;

/// A stopped VM's storage move names snapshot files after their disks.
pub(crate) const MOVED_SNAPSHOT_NAMES: u32 = 4;

/// Deleted disks stay in a trash, from which they can be restored.
pub const TRASH: u32 = 4;

/// A volume's address can change.
pub(crate) const VOLUME_ADDRESSES: u32 = 4;

/// A VM that arrives with the derived UUID of another VM gets a qualified one.
pub(crate) const QUALIFIED_UUIDS: u32 = 4;

/// Hosts can share a LUN ([`crate::storage::lun`]).
pub const LUNS: u32 = 4;

/// A file on a LUN releases the segments that discards have emptied.
pub(crate) const LUN_TRIMS: u32 = 5;

/// Volumes can be SMB shares and RBD pools, which have accounts.
pub const STORAGE_ACCOUNTS: u32 = 4;

/// Broken optional parts and expiring certificates raise alerts.
pub(crate) const FAULT_ALERTS: u32 = 4;

/// The log has local users, sessions and the cluster's identity providers.
pub const SIGN_IN: u32 = 4;

/// Tags can have quotas, and user data can be hidden from viewers.
pub(crate) const TEAMS: u32 = 4;

/// Teams have lists of networks, VLANs and volumes, and a share of each bounded table.
pub(crate) const TEAM_ISOLATION: u32 = 5;

/// The audit log has people, tokens and changed fields, and also refusals, consoles and downloads.
pub const AUDIT_DETAILS: u32 = 4;

/// Audit records have the ID of their object, and say what becomes of deleted files.
pub const AUDIT_TARGETS: u32 = 5;

/// An event can require a role.
pub(crate) const EVENT_ROLES: u32 = 5;

/// VMs can run on storage leases, and an isolated node keeps them ([`crate::ownership::storage_lease`]).
pub(crate) const STORAGE_LEASES: u32 = 4;

/// A node can have several cluster addresses ([`crate::cluster::links`]).
pub(crate) const CLUSTER_NETWORKS: u32 = 4;

/// VMs leave a node whose uplink is down.
pub(crate) const PROTECTED_NETWORKS: u32 = 4;

/// The text of an active alert can change.
pub(crate) const ALERT_UPDATES: u32 = 4;

/// A node can be renamed.
pub(crate) const NODE_NAMES: u32 = 4;

/// A learner can drain itself and stop its VMs when its host shuts down, and undo that after the boot.
pub(crate) const LEARNER_SHUTDOWN: u32 = 4;

/// The disk files of a stopped VM are created and grown without starting it.
pub(crate) const PREPARED_DISKS: u32 = 4;

/// VMs can have pass-through LUNs and virtual Fibre Channel adapters.
pub(crate) const PASSED_LUNS: u32 = 4;

/// Disks and NICs have limits, NICs have VLAN trunks, and both change while a VM runs.
pub(crate) const LIVE_DEVICE_OPTIONS: u32 = 4;

/// Networks and NICs have port security.
pub const PORT_SECURITY: u32 = 5;

/// VMs can boot from the network.
pub(crate) const NETWORK_BOOT: u32 = 4;

/// Images are made from VMs and URLs, and snapshots have descriptions and schedules.
pub const TEMPLATES: u32 = 4;

/// Disks can be grown and added while a VM has snapshots.
pub(crate) const SNAPSHOT_LAYOUTS: u32 = 4;

/// VMs have CPU and memory options and can grow while they run. Nodes report huge pages and can overcommit memory.
pub(crate) const COMPUTE: u32 = 4;

/// Alerts can be sent by mail.
pub(crate) const MAIL: u32 = 4;

/// A silent guest agent can count as a crash.
pub(crate) const AGENT_TIMEOUT: u32 = 4;

/// VMs have shutdown and freeze timeouts, and the log records when they expire.
pub const GUEST_TIMEOUTS: u32 = 3;

/// A VM's disks can be exported instead of running its guest ([`crate::Vm::exported`]).
pub const EXPORTS: u32 = 2;

/// Guests can discard unused disk blocks. Such a guest cannot migrate to an older monitor.
pub const DISCARDS: u32 = 2;

/// Host watchdogs protect shared directories ([`crate::ownership::watchdog`]).
pub const WATCHDOGS: u32 = 2;

/// Running VMs can be redefined, paused and reset, and VMs can use named networks and VLANs.
pub const DAILY_VERBS: u32 = 2;

/// The test guest starts on a disk with other data only by permission ([`crate::VmSpec::overwrite_disks`]).
pub const BLANK_TEST_DISKS: u32 = 5;

/// The backups on a volume have a trash, and a record of the key that they require.
pub(crate) const BACKUP_REPOSITORIES: u32 = 5;

/// The log records each VM's last backups, and schedules have [options](crate::operations::ScheduleOptions).
pub(crate) const BACKUP_COVERAGE: u32 = 5;

/// A node can refuse further VMs without a drain.
pub(crate) const CORDONS: u32 = 5;

/// Every new monitor can start while the volume of a CD is down.
pub(crate) const OPTIONAL_CDS: u32 = 5;

/// Volumes store records of their images, incomplete files and snapshots. Images can be repaired, moved and restored.
pub const FILE_RECORDS: u32 = 5;

/// An ended download forgets its URL's query, and a rejection omits the SMBIOS serial number.
pub(crate) const DISCARDED_SECRETS: u32 = 5;

/// A VM records when it was created, which tells its backups from those of an earlier VM with its UUID.
pub(crate) const CREATION_TIMES: u32 = 5;

/// A stopped VM is unlinked in place, by its preparation.
pub(crate) const STOPPED_UNLINK: u32 = 5;

/// All VMs can be shut down until their hosts have been powered off and on.
pub(crate) const CLUSTER_SHUTDOWN: u32 = 5;

/// Alerts can be silenced, and the loss of a node in maintenance is no failure.
pub(crate) const PLANNED_MAINTENANCE: u32 = 5;

/// A failback also returns the VMs that made room for the drain.
pub(crate) const DISPLACED_FAILBACK: u32 = 5;

/// A VM's address layout decides its hosts, its address width and the step of its added memory.
pub(crate) const ADDRESS_LAYOUTS: u32 = 5;

/// A heartbeat on shared storage lists its node's faults.
pub const HEARTBEAT_FAULTS: u32 = 5;

/// A VM that leaves a faulty host before it has run there records that host in `failed_on`.
pub(crate) const FAILED_HOSTS: u32 = 5;

/// Nodes limit their own starting monitors, so a failover places all of its VMs at once.
pub(crate) const START_QUEUES: u32 = 5;

/// The log records the nodes that serve each volume, and Baton's `noout` flags in Ceph.
pub(crate) const VOLUME_SERVERS: u32 = 5;

/// A VM can have a [replica](crate::replica) in a paired cluster.
pub const REPLICAS: u32 = 5;

/// A snapshot whose files are too large for their volume is refused or deleted.
pub(crate) const REFUSED_SNAPSHOTS: u32 = 5;

/// A storage migration takes the volume of a backup schedule only if it has no other choice.
pub(crate) const BACKUP_VOLUMES_LAST: u32 = 5;

/// The levels that this build supports.
pub const LEVELS: Levels = Levels {
    oldest: FIRST,
    newest: SAFE_DEFAULTS,
};

/// The range assumed for a node that has not reported one.
impl Default for Levels {
    fn default() -> Levels {
        Levels {
            oldest: FIRST,
            newest: FIRST,
        }
    }
}

impl Levels {
    /// Whether `level` is in the range.
    pub fn include(self, level: u32) -> bool {
        (self.oldest..=self.newest).contains(&level)
    }
}

/// The event of a changed setting names both values, instead of calling one the default.
pub(crate) const SETTING_VALUES: u32 = 5;

/// No default loses or exposes data: the trash keeps its promise, rules outlive their VMs, access ends with its holder,
/// and an upgraded cluster has the protections of a new one.
pub const SAFE_DEFAULTS: u32 = 6;

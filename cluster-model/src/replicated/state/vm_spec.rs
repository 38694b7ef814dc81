//! Defines a VM's specification, its ownership and its record in the state.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::device_options::VlanSet;
use super::disks::{Disk, first_path, own_ending};
use super::hardware::CpuExtras;
use super::hotplug::{Device, Hotplug};
use super::identity::VmUuid;
use super::port_security::{DefaultGuards, PortSecurity};
use super::power_actions::PowerRequests;
use super::qemu_config::{NicModel, QemuConfig, is_default};
use super::scheduling::SchedulingPolicy;
use super::{Leftover, Snapshot};
use crate::feature_levels::BLANK_TEST_DISKS;
use crate::ids::{LogIndex, MigrationId, Name, NodeId, SnapshotId, Token, VmId, VolumeId};
use crate::replicated::cpu::{CpuFeatures, CpuModel};
use crate::replicated::event::Event;
use crate::replicated::settings::{HotGuest, Transport};
use crate::replicated::state::fencing::Unfenced;
use crate::replicated::state::recovery::UnknownTokens;
use crate::text::text;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NicSpec {
    /// The name of a cluster network, or else of a bridge on each node.
    pub bridge: String,
    /// Formatted as `aa:bb:cc:dd:ee:ff`.
    pub mac: String,
    /// `None`: the network's VLAN.
    #[serde(default, skip_serializing_if = "is_default")]
    pub vlan: Option<u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub model: NicModel,
    /// The device slot, like [`Disk::slot`]. `apply` assigns it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slot: Option<u8>,
    /// The MTU that a virtio NIC advertises to the guest.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mtu: Option<u16>,
    /// Whether it is disconnected: the guest sees no link, and no traffic passes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub link_down: bool,
    /// The VLANs whose frames the guest sends and receives with their tags.
    #[serde(default, skip_serializing_if = "is_default")]
    pub trunks: VlanSet,
    /// The highest rate in each direction.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rate_bytes_s: Option<u64>,
    /// Only in a command: the running monitor cannot change this NIC in place, so the change is left pending, for
    /// hot-plugging or the next start. `apply` clears the flag.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replug: bool,
    /// Applies in addition to the network's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub security: PortSecurity,
    #[serde(default, skip_serializing_if = "is_default")]
    pub guards: DefaultGuards,
}

impl NicSpec {
    /// The device that the guest sees; `None` without a slot.
    pub fn device(&self) -> Option<Device> {
        self.slot.map(Device::Nic)
    }
}

/// A VM's boot method.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Boot {
    /// The self-checking guest that Baton carries.
    SelfCheck {
        /// Memory it dirties and checks, MiB.
        working_set_mib: u32,
        /// The rate of dirtying; 0: the guest only checks.
        dirty_mib_s: u32,
    },
    /// A Linux kernel; the files lie at the same path on every node that may run it.
    Linux {
        /// An ELF `vmlinux` or a bzImage.
        kernel: String,
        /// An initramfs, or none.
        initrd: Option<String>,
        /// The kernel command line.
        cmdline: String,
    },
    /// Boots from disk through firmware, on QEMU.
    Disk(Box<QemuConfig>),
}

impl Boot {
    /// Returns the virtual hardware of a QEMU guest.
    pub fn pc(&self) -> Option<&QemuConfig> {
        match self {
            Boot::Disk(pc) => Some(pc),
            Boot::SelfCheck { .. } | Boot::Linux { .. } => None,
        }
    }
}

/// The policy for a running VM whose node has lost its lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnIsolation {
    /// Stop its vCPUs until the lease is back.
    #[default]
    Freeze,
    /// Let it run until the storage server refuses it (storage-enforced fences only).
    RunUntilFenced,
}

/// The action after a guest reboots or crashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnEnd {
    #[default]
    Restart,
    /// Leaves the VM stopped, as after a guest shutdown.
    Stop,
}

/// A VM's requested configuration, without its disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VmSpec {
    pub vcpus: u32,
    pub memory_mib: u64,
    pub boot: Boot,
    #[serde(default)]
    pub nics: Vec<NicSpec>,
    /// Higher is started, moved and kept first; 0 to 1000.
    #[serde(default = "default_priority")]
    pub priority: u16,
    /// Restarted elsewhere when its node is lost.
    #[serde(default = "default_true")]
    pub failover: bool,
    #[serde(default)]
    pub on_isolation: OnIsolation,
    /// The action when the guest resets itself.
    #[serde(default)]
    pub on_reboot: OnEnd,
    /// The action when the guest or its monitor crashes.
    #[serde(default)]
    pub on_crash: OnEnd,
    /// The downtime target of migrations.
    #[serde(default)]
    pub downtime_max_ms: Option<u32>,
    /// The convergence policy of migrations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hot_guest: Option<HotGuest>,
    /// `None`: the node's or the cluster's transport.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration_transport: Option<Transport>,
    #[serde(default, skip_serializing_if = "CpuModel::is_usual")]
    pub cpu_model: CpuModel,
    /// A host file to which the self-checking guest's flushed numbers are appended (tests).
    #[serde(default)]
    pub witness: Option<String>,
    /// An access token that is restricted to any of these tags may access the VM.
    #[serde(default)]
    pub tags: BTreeSet<Name>,
    /// The VM's permanent identity. `None`: see [`Vm::uuid`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uuid: Option<VmUuid>,
    /// The policy for drains, balancing and failover.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scheduling: SchedulingPolicy,
    /// Whether the VM is protected from deletion.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protected: bool,
    /// Free text for people, of any number of lines.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub notes: String,
    /// Allows the test guest to start on a disk that contains other data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overwrite_disks: bool,
}

impl VmSpec {
    /// Disconnects the chosen NICs. The built-in VMM cannot do that, so it loses them.
    pub(crate) fn disconnect_nics(&mut self, is_chosen: impl Fn(&NicSpec) -> bool) {
        for nic in self.nics.iter_mut().filter(|it| is_chosen(it)) {
            nic.link_down = true;
        }
        if self.boot.pc().is_none() {
            self.nics.retain(|it| !it.link_down);
        }
    }

    /// Creates a specification whose other fields have the defaults of the stored format.
    pub fn new(vcpus: u32, memory_mib: u64, boot: Boot) -> VmSpec {
        VmSpec {
            vcpus,
            memory_mib,
            boot,
            nics: Vec::new(),
            priority: default_priority(),
            failover: true,
            on_isolation: OnIsolation::default(),
            on_reboot: OnEnd::default(),
            on_crash: OnEnd::default(),
            downtime_max_ms: None,
            hot_guest: None,
            migration_transport: None,
            cpu_model: CpuModel::default(),
            witness: None,
            tags: BTreeSet::new(),
            uuid: None,
            scheduling: SchedulingPolicy::default(),
            protected: false,
            notes: String::new(),
            overwrite_disks: false,
        }
    }

    /// Applies the parts of `wanted` that need no restart.
    #[must_use]
    pub fn at_once(&self, wanted: &VmSpec) -> VmSpec {
        let mut boot = self.boot.clone();
        if let (Boot::Disk(pc), Some(wanted)) = (&mut boot, wanted.boot.pc()) {
            pc.cdroms.clone_from(&wanted.cdroms);
            pc.shutdown_timeout_s = wanted.shutdown_timeout_s;
            pc.freeze_timeout_s = wanted.freeze_timeout_s;
            pc.agent_timeout_s = wanted.agent_timeout_s;
            pc.compute.cpu_weight = wanted.compute.cpu_weight;
        }
        VmSpec {
            boot,
            priority: wanted.priority,
            failover: wanted.failover,
            on_crash: wanted.on_crash,
            downtime_max_ms: wanted.downtime_max_ms,
            hot_guest: wanted.hot_guest,
            migration_transport: wanted.migration_transport,
            tags: wanted.tags.clone(),
            scheduling: wanted.scheduling,
            protected: wanted.protected,
            notes: wanted.notes.clone(),
            overwrite_disks: wanted.overwrite_disks,
            ..self.clone()
        }
    }
}

/// A VM's complete requested configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    pub spec: VmSpec,
    /// For existing disks, only the guest-visible device options count, because the files may move or grow meanwhile.
    pub disks: Vec<Disk>,
}

/// A partial update of a [`VmSpec`]. `None` leaves a field unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VmChange {
    pub vcpus: Option<u32>,
    pub memory_mib: Option<u64>,
    pub priority: Option<u16>,
    pub failover: Option<bool>,
    pub on_reboot: Option<OnEnd>,
    pub on_crash: Option<OnEnd>,
    pub downtime_max_ms: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hot_guest: Option<HotGuest>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration_transport: Option<Transport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_model: Option<CpuModel>,
    /// Confirms, after a recovery, that the disk files belong to this VM.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accept_disks: bool,
}

impl VmChange {
    /// Returns `spec` with the change applied.
    #[must_use]
    pub fn of(&self, spec: &VmSpec) -> VmSpec {
        VmSpec {
            vcpus: self.vcpus.unwrap_or(spec.vcpus),
            memory_mib: self.memory_mib.unwrap_or(spec.memory_mib),
            priority: self.priority.unwrap_or(spec.priority),
            failover: self.failover.unwrap_or(spec.failover),
            on_reboot: self.on_reboot.unwrap_or(spec.on_reboot),
            on_crash: self.on_crash.unwrap_or(spec.on_crash),
            downtime_max_ms: self.downtime_max_ms.or(spec.downtime_max_ms),
            hot_guest: self.hot_guest.or(spec.hot_guest),
            migration_transport: self.migration_transport.or(spec.migration_transport),
            cpu_model: self.cpu_model.unwrap_or(spec.cpu_model),
            ..spec.clone()
        }
    }

    /// Formats the change, such as `vcpus 2, memory_mib 512`.
    pub fn in_words(&self) -> String {
        let fields = serde_json::to_value(self).unwrap_or_default();
        let fields = fields.as_object().into_iter().flatten();
        let changed = fields.filter(|(_, value)| !value.is_null());
        let words: Vec<String> = changed
            .map(|(field, value)| {
                text!(FieldSet, field, value = value.to_string().trim_matches('"'))
            })
            .collect();
        words.join(", ")
    }

    /// Whether the change affects a value that the monitor receives at its start.
    pub(crate) fn requires_restart(&self) -> bool {
        self.vcpus.is_some()
            || self.memory_mib.is_some()
            || self.on_reboot.is_some()
            || self.on_crash.is_some()
            || self.cpu_model.is_some()
    }
}

/// Whether a VM should run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Desired {
    Running,
    Stopped,
}

/// The event that gave a VM its current owner and token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OwnershipCause {
    /// The VM was created and has no owner yet.
    Created,
    /// A node was told to start it.
    Start,
    /// The VM stopped, or its monitor exited.
    Release,
    /// A migration's cutover.
    Cutover,
    /// The same owner took a fresh token.
    Rekey,
    /// The owner was lost.
    NodeLost,
    /// The owner's host rebooted, so the old guest is gone.
    NodeRebooted,
}

/// The ownership of a VM, from which every lease, credential and permit derives.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ownership {
    /// The owner, or nobody.
    pub owner: Option<NodeId>,
    /// The fencing token; grows with every change.
    pub token: Token,
    /// The entry that established this ownership.
    pub since: LogIndex,
    pub cause: OwnershipCause,
    /// Whether the next run must wait the settle time after its claim: an earlier owner may have
    /// writes inside the storage server.
    pub settle: bool,
    /// Whether the owner has reported that the VM runs under this token.
    pub activated: bool,
    /// The token of the start or cutover that created the current image of the guest's memory. A re-key keeps it. A
    /// monitor with an older token must never run again.
    pub image: Token,
}

/// The source of a post-copy migration, which serves the VM's remaining memory on demand.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PostCopySource {
    pub migration: MigrationId,
    /// The node with the remaining memory.
    pub with: NodeId,
    /// The reason that the memory is lost. The VM must then restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
}

/// A VM's record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Vm {
    pub id: VmId,
    pub name: Name,
    pub spec: VmSpec,
    /// The disks, in the order in which the guest sees them.
    pub disks: Vec<Disk>,
    pub desired: Desired,
    pub ownership: Ownership,
    /// The times of the latest crashes (`at_ms`), for detecting a crash loop.
    pub crashes: Vec<u64>,
    /// The reason that restarts are blocked although the VM should run. Show it with [`crate::worded`].
    pub held: Option<String>,
    /// The lost host that may still run the VM; see [`crate::ownership::fencing`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfenced: Option<Unfenced>,
    /// The time of the last migration, for the balancer's cooldown.
    pub moved_at_ms: u64,
    /// The time of its creation. 0 if it was created below level 5, or by another cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created_at_ms: u64,
    /// The node that the VM was drained from, or that a user requested. Cleared when the VM gets there, a user migrates
    /// it, or the node is uncordoned without it.
    pub home: Option<NodeId>,
    /// Nodes that could not start it since it last ran, or since a person last asked for it.
    #[serde(default)]
    pub failed_on: BTreeSet<NodeId>,
    /// Whether to stop immediately, without waiting for outstanding writes.
    #[serde(default)]
    pub stop_forced: bool,
    /// Whether the disks are served to clients instead of the guest, until the VM has no owner.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exported: bool,
    /// The entry that began the current export; not recorded below level 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export: Option<LogIndex>,
    /// Whether the owner must end and release the VM, because only other nodes reach its storage.
    #[serde(default)]
    pub leaves: bool,
    /// The reported number of guest reboots in the current monitor.
    #[serde(default)]
    pub reboots: u32,
    /// The guest's CPU features at its last start; unknown means all of the host's.
    #[serde(default, skip_serializing_if = "CpuFeatures::is_unknown")]
    pub cpu: CpuFeatures,
    /// Set from a recovery until the VM runs. A file with one of these tokens may now belong to another VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unheard: Option<UnknownTokens>,
    /// Set while the record may be older than the VM's files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<Box<super::StaleRecord>>,
    /// Set while a post-copy migration is incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remainder: Option<PostCopySource>,
    /// The source files of a storage migration, which are deleted once the VM runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_behind: Vec<Leftover>,
    /// Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<Snapshot>,
    /// The snapshot to revert the disks to before the VM runs again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reverts_to: Option<SnapshotId>,
    /// Whether an owner may have carried out part of that revert.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revert_begun: bool,
    /// The snapshot whose memory the next start restores instead of booting.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resumes_from: Option<SnapshotId>,
    /// The latest event and last few decisions that have left the cluster's history, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retained_events: Vec<Arc<Event>>,
    /// The definition for the next start, if it differs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pending: Option<Box<Definition>>,
    /// The entry that last redefined the VM.
    #[serde(default, skip_serializing_if = "is_default")]
    pub defined: LogIndex,
    /// The entry that last started a QEMU guest, by which clients detect a completed reboot.
    #[serde(default, skip_serializing_if = "is_default")]
    pub started: LogIndex,
    #[serde(default, skip_serializing_if = "is_default")]
    pub wishes: PowerRequests,
    /// QEMU's processor model that it last started with; `None`: all that its node had.
    #[serde(default, skip_serializing_if = "is_default")]
    pub qemu_cpu: Option<String>,
    /// The differences from that model.
    #[serde(default, skip_serializing_if = "is_default")]
    pub qemu_cpu_extras: CpuExtras,
    /// The QEMU that runs the VM, if its node has installed another one since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_qemu: Option<super::qemu_config::Qemu>,
    /// Overrides the shutdown timeout for the stop in progress.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_timeout_s: Option<u32>,
    /// Whether its last run ended in a power-off because the guest did not shut down in time.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shutdown_timed_out: bool,
    /// The token of the last start that reverted it to a snapshot, from which its generation ID is derived.
    /// Unlike a log index, a token is not reused after a recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<Token>,
    /// The progress of its device changes while it runs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hotplug: Hotplug,
    /// The token with which this cluster last took the VM back from another one; see [`crate::storage::owner`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acquired: Option<Token>,
    /// Whether the host that was lost with the VM is known not to use its disks. Any new owner or loss resets it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost_host_is_off: bool,
    /// The progress of creating or growing its disk files while it is stopped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub preparation: super::Preparation,
    /// The port names that its Fibre Channel adapters use on its owner.
    #[serde(default, skip_serializing_if = "is_default")]
    pub wwpn_set: super::WwpnSet,
    /// The VM beside which it was restored as an isolated copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<VmId>,
    /// Set if the VM has a replica in another cluster, or is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<Box<super::replicas::Replica>>,
}

impl Vm {
    /// The UUID that its guest sees.
    pub fn uuid(&self) -> VmUuid {
        self.spec.uuid.unwrap_or(VmUuid::derived(self.id))
    }

    /// Whether all disk names were generated, so that no other VM can have files with them.
    pub(crate) fn has_generated_disk_names(&self) -> bool {
        let own = |disk: &Disk| first_path(&disk.path).ends_with(&own_ending(disk.id));
        self.disks.iter().all(own)
    }

    /// Returns the definition for the next start.
    pub fn wanted(&self) -> Definition {
        let Some(pending) = &self.pending else {
            return Definition {
                spec: self.spec.clone(),
                disks: self.disks.clone(),
            };
        };
        let as_it_is = |wanted: &Disk| {
            let known = self.disks.iter().find(|known| known.id == wanted.id);
            Disk {
                bus: wanted.bus,
                slot: wanted.slot,
                serial: wanted.serial.clone(),
                read_only: wanted.read_only,
                limits: wanted.limits,
                ..known.unwrap_or(wanted).clone()
            }
        };
        Definition {
            spec: pending.spec.clone(),
            disks: pending.disks.iter().map(as_it_is).collect(),
        }
    }

    /// Returns the current and pending disks.
    pub fn reserved_disks(&self) -> impl Iterator<Item = &Disk> {
        let wanted = self.pending.iter().flat_map(|pending| &pending.disks);
        let is_new = |disk: &&Disk| self.disks.iter().all(|known| known.id != disk.id);
        self.disks.iter().chain(wanted.filter(is_new))
    }

    /// Returns the current specification and any pending one.
    pub(crate) fn specs(&self) -> impl Iterator<Item = &VmSpec> {
        let pending = self.pending.iter().map(|pending| &pending.spec);
        std::iter::once(&self.spec).chain(pending)
    }

    /// Returns the effective shutdown timeout; `None` if the VM has no power button.
    pub fn shutdown_timeout_s(&self) -> Option<u32> {
        let chosen = self.stop_timeout_s.or(self.pc()?.shutdown_timeout_s);
        Some(chosen.unwrap_or(QemuConfig::SHUTDOWN_TIMEOUT_S))
    }

    /// Returns the time that a snapshot waits for the guest agent; `None` if the VM cannot have one.
    pub fn freeze_timeout_s(&self) -> Option<u32> {
        Some(
            self.pc()?
                .freeze_timeout_s
                .unwrap_or(QemuConfig::FREEZE_TIMEOUT_S),
        )
    }

    /// Returns the QEMU configuration; `None` if the monitor needs no QEMU, as during an export.
    pub fn pc(&self) -> Option<&QemuConfig> {
        self.spec.boot.pc().filter(|_| !self.exported)
    }
}

impl Vm {
    /// Returns the disks, then all snapshot files, then the detached disks.
    pub fn files(&self) -> impl Iterator<Item = &Disk> {
        let snapshots = self.snapshots.iter().flat_map(|known| &known.files);
        let files = self.disks.iter().chain(snapshots);
        files.chain(self.detached_disks())
    }

    /// Returns each disk that only the snapshots still have, once.
    pub fn detached_disks(&self) -> impl Iterator<Item = &Disk> {
        let mut seen = BTreeSet::new();
        let all = self.snapshots.iter().flat_map(|known| &known.detached);
        all.filter(move |it| seen.insert(it.number))
            .map(|it| &it.disk)
    }

    /// Returns the current, pending and detached disks.
    pub fn held_disks(&self) -> impl Iterator<Item = &Disk> {
        self.reserved_disks().chain(self.detached_disks())
    }

    /// Returns the disk through which a snapshot's disk with that index is read.
    pub fn disk_of<'v>(&'v self, snapshot: &'v Snapshot, index: usize) -> Option<&'v Disk> {
        let number = snapshot.disk_number(index)?;
        let mut detached = snapshot.detached.iter();
        let detached = detached.find(|it| it.number as usize == number);
        detached.map(|it| &it.disk).or(self.disks.get(number))
    }

    /// Whether a start must first check that the test guest would overwrite nothing but its own blocks. Below the
    /// `level` that stores [`VmSpec::overwrite_disks`], nobody could allow a start that the check refuses.
    pub fn needs_blank_disk(&self, level: u32) -> bool {
        let runs_test_guest = matches!(self.spec.boot, Boot::SelfCheck { .. }) && !self.exported;
        let is_allowed = self.spec.overwrite_disks || level < BLANK_TEST_DISKS;
        runs_test_guest && !is_allowed && !self.disks.is_empty()
    }

    /// Whether all disk files exist.
    pub fn disks_made(&self) -> bool {
        self.disks.iter().all(|disk| disk.made)
    }
}

/// One lease: the right to use a disk under the owner's token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub vm: VmId,
    pub volume: VolumeId,
    pub path: String,
    /// The VM's owner, if any.
    pub holder: Option<NodeId>,
    pub token: Token,
}

/// The priority of a VM that specifies none.
pub const DEFAULT_PRIORITY: u16 = 500;

fn default_priority() -> u16 {
    DEFAULT_PRIORITY
}

fn default_true() -> bool {
    true
}

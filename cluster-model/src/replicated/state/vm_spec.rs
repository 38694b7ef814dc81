//! Defines a VM's specification, its ownership and its record in the state.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::disks::{Disk, first_path, own_ending};
use super::hardware::CpuExtras;
use super::hotplug::{Device, Hotplug};
use super::identity::VmUuid;
use super::power_actions::PowerRequests;
use super::qemu_config::{NicModel, QemuConfig, is_default};
use super::scheduling::SchedulingPolicy;
use super::{Leftover, Snapshot};
use crate::ids::{LogIndex, MigrationId, Name, NodeId, SnapshotId, Token, VmId, VolumeId};
use crate::replicated::cpu::{CpuFeatures, CpuModel};
use crate::replicated::event::Event;
use crate::replicated::settings::{HotGuest, Transport};
use crate::replicated::state::fencing::Unfenced;
use crate::replicated::state::recovery::UnknownTokens;
use crate::text::text;

/// A network interface of a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NicSpec {
    /// What it is plugged into: the cluster's network of that name, or else that bridge of each node.
    pub bridge: String,
    /// Its MAC address, `aa:bb:cc:dd:ee:ff`.
    pub mac: String,
    /// The VLAN that it is in; `None`: as its network says.
    #[serde(default, skip_serializing_if = "is_default")]
    pub vlan: Option<u16>,
    /// What it is to the guest.
    #[serde(default, skip_serializing_if = "is_default")]
    pub model: NicModel,
    /// Where a PC has it, as [`Disk::slot`]; the log finds it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slot: Option<u8>,
    /// The MTU that a virtio NIC advertises to the guest.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mtu: Option<u16>,
    /// Whether it is disconnected: the guest sees no link, and no traffic passes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub link_down: bool,
}

impl NicSpec {
    /// The device that the guest sees; `None` without a slot.
    pub fn device(&self) -> Option<Device> {
        self.slot.map(Device::Nic)
    }
}

/// What a machine boots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Boot {
    /// The self-checking guest that Baton carries.
    SelfCheck {
        /// Memory it dirties and checks, MiB.
        working_set_mib: u32,
        /// How fast it dirties it, MiB/s; 0: it only checks.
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
    /// What its first disk has, as on a PC: it runs on QEMU.
    Disk(Box<QemuConfig>),
}

impl Boot {
    /// What it is made of, where it runs on QEMU.
    pub fn pc(&self) -> Option<&QemuConfig> {
        match self {
            Boot::Disk(pc) => Some(pc),
            Boot::SelfCheck { .. } | Boot::Linux { .. } => None,
        }
    }
}

/// What to do with a running machine whose node lost its lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnIsolation {
    /// Stop its vCPUs until the lease is back.
    #[default]
    Freeze,
    /// Let it run until the storage server refuses it (storage-enforced fences only).
    RunUntilFenced,
}

/// What follows when a guest ends by itself otherwise than by switching itself off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnEnd {
    /// It begins anew.
    #[default]
    Restart,
    /// It stays off, as if it had switched itself off.
    Stop,
}

/// What a person asked a machine to be, its disks apart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VmSpec {
    /// Virtual processors.
    pub vcpus: u32,
    /// Memory, MiB.
    pub memory_mib: u64,
    /// What it boots.
    pub boot: Boot,
    /// Its network interfaces.
    #[serde(default)]
    pub nics: Vec<NicSpec>,
    /// Higher is started, moved and kept first; 0 to 1000.
    #[serde(default = "default_priority")]
    pub priority: u16,
    /// Restarted elsewhere when its node is lost.
    #[serde(default = "default_true")]
    pub failover: bool,
    /// What to do when its node is isolated.
    #[serde(default)]
    pub on_isolation: OnIsolation,
    /// What to do when its guest resets itself.
    #[serde(default)]
    pub on_reboot: OnEnd,
    /// What to do when its guest crashes, or its monitor does.
    #[serde(default)]
    pub on_crash: OnEnd,
    /// The blackout that a migration of it may cost, ms.
    #[serde(default)]
    pub downtime_max_ms: Option<u32>,
    /// What becomes of a migration of it while it writes faster than its memory gets across.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hot_guest: Option<HotGuest>,
    /// How its memory gets across in migrations; `None`: as its node or the setting says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration_transport: Option<Transport>,
    /// What its guest is told of its processor.
    #[serde(default, skip_serializing_if = "CpuModel::is_usual")]
    pub cpu_model: CpuModel,
    /// A host file to which the self-checking guest's flushed numbers are appended (tests).
    #[serde(default)]
    pub witness: Option<String>,
    /// What access tokens are narrowed by: who may only touch one of these tags may touch this machine.
    #[serde(default)]
    pub tags: BTreeSet<Name>,
    /// Its identity, which never changes. `None`: see [`Vm::uuid`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uuid: Option<VmUuid>,
    /// How drains, the balancer and failover treat it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scheduling: SchedulingPolicy,
}

impl VmSpec {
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
        }
    }

    /// The machine as it is when all of `wanted` holds that needs no new monitor.
    #[must_use]
    pub fn at_once(&self, wanted: &VmSpec) -> VmSpec {
        let mut boot = self.boot.clone();
        if let (Boot::Disk(pc), Some(wanted)) = (&mut boot, wanted.boot.pc()) {
            pc.cdroms.clone_from(&wanted.cdroms);
            pc.shutdown_timeout_s = wanted.shutdown_timeout_s;
            pc.freeze_timeout_s = wanted.freeze_timeout_s;
            pc.agent_timeout_s = wanted.agent_timeout_s;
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
            ..self.clone()
        }
    }
}

/// All that a machine is to be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// Its disks apart.
    pub spec: VmSpec,
    /// Its disks. Of those that it has already only what the guest sees of the device counts here: they may move or grow meanwhile.
    pub disks: Vec<Disk>,
}

/// What of a machine is to be otherwise; `None`: it stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VmChange {
    /// Virtual processors.
    pub vcpus: Option<u32>,
    /// Memory, MiB.
    pub memory_mib: Option<u64>,
    /// Higher is started, moved and kept first.
    pub priority: Option<u16>,
    /// Whether it is restarted elsewhere when its node is lost.
    pub failover: Option<bool>,
    /// What to do when its guest resets itself.
    pub on_reboot: Option<OnEnd>,
    /// What to do when its guest crashes, or its monitor does.
    pub on_crash: Option<OnEnd>,
    /// The blackout that a migration of it may cost, ms.
    pub downtime_max_ms: Option<u32>,
    /// What becomes of a migration of it while it writes faster than its memory gets across.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hot_guest: Option<HotGuest>,
    /// How its memory gets across in migrations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration_transport: Option<Transport>,
    /// What its guest is told of its processor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_model: Option<CpuModel>,
    /// A person says that the files of its disks' names are its own, after a recovery.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accept_disks: bool,
}

impl VmChange {
    /// The machine as it will be.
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

    /// What changes, as `vcpus 2, memory_mib 512`.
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

    /// Whether it takes a new monitor: what it says is told to the monitor when it starts.
    pub(crate) fn requires_restart(&self) -> bool {
        self.vcpus.is_some()
            || self.memory_mib.is_some()
            || self.on_reboot.is_some()
            || self.on_crash.is_some()
            || self.cpu_model.is_some()
    }
}

/// Whether a machine should run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Desired {
    /// It should run.
    Running,
    /// It should not.
    Stopped,
}

/// Which entry gave a machine its present owner and token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OwnershipCause {
    /// The machine was created and has no owner yet.
    Created,
    /// A node was told to start it.
    Start,
    /// It stopped, or its monitor ended.
    Release,
    /// A migration's cutover.
    Cutover,
    /// The same owner took a fresh token.
    Rekey,
    /// Its node was lost.
    NodeLost,
    /// Its node came back as another life of its host: the old guest is gone.
    NodeRebooted,
}

/// Who owns a machine: the record that every lease, credential and permit follows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ownership {
    /// The owner, or nobody.
    pub owner: Option<NodeId>,
    /// The fencing token; grows with every change.
    pub token: Token,
    /// The entry that made it so.
    pub since: LogIndex,
    /// Why.
    pub cause: OwnershipCause,
    /// Whether the next run must wait the settle time after its claim: an earlier owner may have
    /// writes inside the storage server.
    pub settle: bool,
    /// Whether the owner said that the machine runs under this token.
    pub activated: bool,
    /// The token of the start or cutover that began the present image of the guest's memory; a re-key
    /// keeps it. A monitor that stands under an older one is void for ever.
    pub image: Token,
}

/// What of a machine's memory has not come along with it: the source of its last move serves it page by page (post-copy).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PostCopySource {
    /// By which migration it came.
    pub migration: MigrationId,
    /// Who has the rest.
    pub with: NodeId,
    /// Why it will never come: the machine has to begin anew.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
}

/// A machine.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Vm {
    /// Number.
    pub id: VmId,
    /// Name.
    pub name: Name,
    /// What was asked for.
    pub spec: VmSpec,
    /// Its disks, in the order in which the guest sees them.
    pub disks: Vec<Disk>,
    /// Whether it should run.
    pub desired: Desired,
    /// Who owns it.
    pub ownership: Ownership,
    /// When its monitor ended by itself, the last few times (`at_ms`), for holding a machine that cannot live.
    pub crashes: Vec<u64>,
    /// Why it is not started again although it should run.
    /// Show it with [`crate::worded`].
    pub held: Option<String>,
    /// It is held since its host may still run it: see [`crate::ownership::fencing`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfenced: Option<Unfenced>,
    /// When it last moved (`at_ms`), for the balancer's cooldown.
    pub moved_at_ms: u64,
    /// The node that it belongs to: a drain took it from there, or a person wants it there. Until it is there, a person
    /// moved it, or that node was taken back into duty without it.
    pub home: Option<NodeId>,
    /// Nodes that could not start it since it last ran, or since a person last asked for it.
    #[serde(default)]
    pub failed_on: BTreeSet<NodeId>,
    /// Whether it is to stop at once: writes that are not on disk yet are left behind.
    #[serde(default)]
    pub stop_forced: bool,
    /// Whether its disks are served to programs in place of its guest, until it has no owner any more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exported: bool,
    /// The entry that began the current export; not recorded below level 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export: Option<LogIndex>,
    /// Whether its owner is to end it and let go of it: its storage is reached elsewhere, and not there.
    #[serde(default)]
    pub leaves: bool,
    /// How often its guest has rebooted in its present monitor, as far as its node has said.
    #[serde(default)]
    pub reboots: u32,
    /// What its guest was told of its processor when it last started; unknown: all that there was.
    #[serde(default, skip_serializing_if = "CpuFeatures::is_unknown")]
    pub cpu: CpuFeatures,
    /// Since the cluster was recovered it has not run, and a file of it that is under one of these may be another's by now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unheard: Option<UnknownTokens>,
    /// What of its memory is not where it runs yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remainder: Option<PostCopySource>,
    /// Its disks as they were where it came from, with their disks along: to be deleted when it runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_behind: Vec<Leftover>,
    /// What its disks held at some moments, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<Snapshot>,
    /// Its disks are to be as they were then, before it runs again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reverts_to: Option<SnapshotId>,
    /// Its next start goes on with the memory of that snapshot, and boots nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resumes_from: Option<SnapshotId>,
    /// Of its events that left the cluster's history, the latest and the last few decisions, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retained_events: Vec<Arc<Event>>,
    /// What it is to be from its next start on, where that is otherwise.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pending: Option<Box<Definition>>,
    /// The entry that defined it anew last.
    #[serde(default, skip_serializing_if = "is_default")]
    pub defined: LogIndex,
    /// The entry that started it last, of a machine on QEMU: whoever has asked it to reboot sees by this that it has.
    #[serde(default, skip_serializing_if = "is_default")]
    pub started: LogIndex,
    /// What is wanted of it while it runs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub wishes: PowerRequests,
    /// QEMU's processor model that it last started with; `None`: all that its node had.
    #[serde(default, skip_serializing_if = "is_default")]
    pub qemu_cpu: Option<String>,
    /// What was added to that model.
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
}

impl Vm {
    /// The UUID that its guest sees.
    pub fn uuid(&self) -> VmUuid {
        self.spec.uuid.unwrap_or(VmUuid::derived(self.id))
    }

    /// Whether only this machine can have files of these names: the cluster found the names.
    pub(crate) fn has_generated_disk_names(&self) -> bool {
        let own = |disk: &Disk| first_path(&disk.path).ends_with(&own_ending(disk.id));
        self.disks.iter().all(own)
    }

    /// What it is to be from its next start on.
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
                ..known.unwrap_or(wanted).clone()
            }
        };
        Definition {
            spec: pending.spec.clone(),
            disks: pending.disks.iter().map(as_it_is).collect(),
        }
    }

    /// Its disks, and those that it is to get at its next start.
    pub fn reserved_disks(&self) -> impl Iterator<Item = &Disk> {
        let wanted = self.pending.iter().flat_map(|pending| &pending.disks);
        let is_new = |disk: &&Disk| self.disks.iter().all(|known| known.id != disk.id);
        self.disks.iter().chain(wanted.filter(is_new))
    }

    /// What it is, and what it is to be where that is otherwise.
    pub(crate) fn specs(&self) -> impl Iterator<Item = &VmSpec> {
        let pending = self.pending.iter().map(|pending| &pending.spec);
        std::iter::once(&self.spec).chain(pending)
    }

    /// How long a stop waits for the guest; `None` if the VM has no power button.
    pub fn shutdown_timeout_s(&self) -> Option<u32> {
        let chosen = self.stop_timeout_s.or(self.pc()?.shutdown_timeout_s);
        Some(chosen.unwrap_or(QemuConfig::SHUTDOWN_TIMEOUT_S))
    }

    /// How long a snapshot waits for the guest agent; `None` if the VM cannot have one.
    pub fn freeze_timeout_s(&self) -> Option<u32> {
        Some(
            self.pc()?
                .freeze_timeout_s
                .unwrap_or(QemuConfig::FREEZE_TIMEOUT_S),
        )
    }

    /// What QEMU is to be for it; nothing where its monitor needs no QEMU.
    pub fn pc(&self) -> Option<&QemuConfig> {
        self.spec.boot.pc().filter(|_| !self.exported)
    }
}

impl Vm {
    /// Its disks, then the files of all its snapshots.
    pub fn files(&self) -> impl Iterator<Item = &Disk> {
        let snapshots = self.snapshots.iter().flat_map(|known| &known.files);
        self.disks.iter().chain(snapshots)
    }

    /// Whether the file of each of its disks is there.
    pub fn disks_made(&self) -> bool {
        self.disks.iter().all(|disk| disk.made)
    }
}

/// One lease: the right to use a disk under the owner's token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Whose disk.
    pub vm: VmId,
    /// On which volume.
    pub volume: VolumeId,
    /// Which file.
    pub path: String,
    /// Who may use it; nobody while the machine has no owner.
    pub holder: Option<NodeId>,
    /// Under which token.
    pub token: Token,
}

fn default_priority() -> u16 {
    500
}

fn default_true() -> bool {
    true
}

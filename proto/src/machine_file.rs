//! The machine file, in which `clusterd` describes a VM to its monitor. All monitor drivers read the same format.
//!
//! Compatibility rules:
//!
//! - A monitor refuses an unknown version before it reads anything else.
//! - Within a version, fields are only added, and only if a monitor can safely ignore them. A field that a monitor must not
//!   miss, or a change of meaning, needs the next [`VERSION`].
//! - A monitor refuses an unknown kind of [`Boot`].
//!
//! The monitor validates the values.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use cluster_model::ids::{LogIndex, MigrationId, NodeId, SnapshotId, Token, VmId};
use cluster_model::replicated::state::{
    Additions, Boot, Bus, CpuExtras, Device, NicModel, OnEnd, OnIsolation, PowerRequests,
    SnapshotKind, VmUuid,
};
use cluster_model::replicated::state::{DiskLimits, VlanSet};
use cluster_model::scheduling::cpu::CpuFeatures;
use serde::{Deserialize, Serialize};

/// The base version, for a VM that needs none of the later ones.
pub const VERSION: u32 = 1;

/// The version for a VM with snapshots: an older monitor would overwrite their data.
pub const VERSION_WITH_SNAPSHOTS: u32 = 2;

/// The version for a VM with exported disks: an older monitor would run the guest.
pub const VERSION_OF_EXPORTS: u32 = 3;

/// The version for a VM that uses QEMU or a VLAN, or is paused: an older monitor would give it other hardware or
/// another network, or let it run.
pub const VERSION_OF_PCS: u32 = 4;

/// The version for a VM with a recorded UUID: an older monitor would give the guest another identity.
pub const VERSION_WITH_UUID: u32 = 5;

/// The version for a VM with a serial number, a read-only disk or a disconnected NIC: an older monitor would ignore
/// them.
pub const VERSION_WITH_DEVICE_OPTIONS: u32 = 6;

/// The version for a VM with pass-through LUNs or Fibre Channel adapters, which an older monitor cannot provide.
pub const VERSION_WITH_SAN: u32 = 7;

/// The version for a VM with I/O limits or a VLAN trunk: an older monitor would ignore them.
pub const VERSION_WITH_LIMITS: u32 = 8;

/// The version for a VM with a backed disk: an older monitor would take its file for complete.
pub const VERSION_WITH_BACKING: u32 = 9;

/// The error that a monitor logs when it exits because of [`MachineFile::needs_blank_disk`].
pub const DISK_HAS_DATA: &str = "the test guest would overwrite data on disk 0";
/// The error that a monitor logs when the storage keeps it from that check.
pub const DISK_UNREADABLE: &str = "cannot read disk 0 to check it for data";

/// The file's contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineFile {
    /// See [`VERSION`].
    pub version: u32,
    pub vm_id: VmId,
    /// The VM's ID in the cluster that created it, if that is another cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub birth_id: Option<VmId>,
    pub vm_name: String,
    pub node_id: NodeId,
    /// The node's uid on storage servers.
    pub node_uid: u32,
    /// The address that connections to storage servers come from.
    #[serde(default)]
    pub node_address: Option<IpAddr>,
    /// The fencing token that the VM will run under.
    pub token: Token,
    pub memory_mib: u64,
    pub vcpus: u32,
    /// The CPU features that the guest may see; if unknown, all of the host's.
    #[serde(default, skip_serializing_if = "CpuFeatures::is_unknown")]
    pub cpu: CpuFeatures,
    pub boot: Boot,
    /// In the guest's order.
    #[serde(default)]
    pub disks: Vec<MachineDisk>,
    /// In the guest's order, after the disks.
    #[serde(default)]
    pub nics: Vec<MachineNic>,
    /// Enables free page reporting. Set only once every monitor that the VM may migrate to supports it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub free_pages: bool,
    /// Enables discard, under the same condition as `free_pages`.
    #[serde(default, skip_serializing_if = "is_false")]
    pub discards: bool,
    /// Serve the disks over NBD instead of running the guest.
    #[serde(default, skip_serializing_if = "is_false")]
    pub exported: bool,
    /// Exit with [`DISK_HAS_DATA`] if the test guest would overwrite data other than its own.
    #[serde(default, skip_serializing_if = "is_false")]
    pub needs_blank_disk: bool,
    /// The file that the self-checking guest's flushed numbers are appended to.
    #[serde(default)]
    pub witness: Option<PathBuf>,
    /// The action when the node's lease expires.
    #[serde(default)]
    pub on_isolation: OnIsolation,
    /// The action when the guest reboots.
    #[serde(default)]
    pub on_reboot: OnEnd,
    /// Set on a migration's destination.
    #[serde(default)]
    pub incoming: Option<Incoming>,
    /// A log filter in the syntax of `RUST_LOG`, which overrides it.
    #[serde(default)]
    pub log: Option<String>,
    #[serde(default)]
    pub confinement: Confinement,
    /// The initial runtime settings. One-shot power actions in them count as already performed.
    #[serde(default)]
    pub wishes: MachineWishes,
    /// Set for a VM that boots from disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qemu: Option<MachineQemu>,
}

/// A VM's power actions and runtime settings, delivered in its machine file and then by `TellWishes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineWishes {
    pub wishes: PowerRequests,
    /// The images in the CD drives.
    pub cdroms: Vec<MachineImage>,
    /// The longest tolerated silence of the guest agent; `None`: unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent_timeout_s: Option<u32>,
    /// The vCPUs and memory that were added since the guest booted, which the machine file's sizes include. Only a VM
    /// with options that an older monitor refuses can have any.
    #[serde(default, skip_serializing_if = "Additions::is_empty")]
    pub added: Additions,
    /// The disks and NICs, whose limits, networks and link states apply at once. Unset in a machine file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub devices: Option<MachineDevices>,
}

/// A VM's QEMU configuration on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineQemu {
    /// The program: a path, or a name in PATH.
    pub program: PathBuf,
    /// Whether to use KVM instead of emulation.
    pub kvm: bool,
    /// The CPU model; `None`: all available features.
    pub cpu: Option<String>,
    /// Adjustments to that model.
    #[serde(default)]
    pub cpu_extras: CpuExtras,
    /// A firmware image that replaces the host's.
    pub firmware: Option<MachineImage>,
    /// A snapshot's memory, from which the VM resumes instead of booting.
    pub memory: Option<MachineImage>,
    /// The guest's UUID; `None`: derived from the VM's number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uuid: Option<VmUuid>,
    /// The VM generation ID, from hardware revision 2 on; `None`: QEMU picks a random one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation_id: Option<VmUuid>,
    /// The block devices of each pass-through LUN, one for each path that the guest sees.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lun_devices: Vec<Vec<PathBuf>>,
}

/// A file that a VM only reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineImage {
    pub file: MachineDisk,
    /// The file's fencing token.
    pub token: Token,
}

/// The monitor's sandbox settings. Measures that need no privilege always apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confinement {
    /// The user and group ID to switch to, which requires root. `None`: keep the current user.
    #[serde(default)]
    pub uid: Option<u32>,
    /// The measures that `clusterd` has already attempted. The monitor includes them in its status.
    #[serde(default)]
    pub measures: Vec<Measure>,
}

/// The result of one sandbox measure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measure {
    /// For example `uid`, `seccomp` or `memory-limit`.
    pub name: String,
    pub applied: bool,
    /// The measure's effect, or the reason that it is not applied.
    pub detail: String,
}

impl Measure {
    pub fn applied(name: &str, detail: impl Into<String>) -> Measure {
        Measure {
            name: name.to_owned(),
            applied: true,
            detail: detail.into(),
        }
    }

    pub fn missing(name: &str, why: impl Into<String>) -> Measure {
        Measure {
            name: name.to_owned(),
            applied: false,
            detail: why.into(),
        }
    }
}

impl From<Measure> for crate::monitor::Measure {
    fn from(measure: Measure) -> crate::monitor::Measure {
        crate::monitor::Measure {
            name: measure.name,
            applied: measure.applied,
            detail: measure.detail,
        }
    }
}

impl From<Measure> for crate::admin::MeasureView {
    fn from(measure: Measure) -> crate::admin::MeasureView {
        crate::admin::MeasureView {
            name: measure.name,
            applied: measure.applied,
            detail: measure.detail,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineDisk {
    /// The volume's address: `nfs://…`, `dir:/…` or `dev:/…`.
    pub volume: String,
    /// The file on the volume.
    pub path: String,
    /// The cluster that the volume belongs to.
    pub cluster_id: String,
    /// The uid that owns disk files.
    pub broker_uid: u32,
    /// `gid-token`, `time` or `none`.
    pub fence_class: String,
    /// The size in the cluster state. The file must not be smaller.
    pub size_bytes: u64,
    /// The file must not be larger either, because the log was recovered and may have missed a resize.
    #[serde(default, skip_serializing_if = "is_false")]
    pub exact_size: bool,
    /// The server's CA certificates (PEM). If set, every connection requires TLS.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tls_ca: String,
    /// The initial relay; `None` for a direct connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<MachineRelay>,
    /// The snapshots that the monitor must maintain.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<MachineSnapshot>,
    /// Set while the file lacks blocks that are in an image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backing: Option<Box<MachineBacking>>,
    #[serde(default)]
    pub bus: Bus,
    /// The position on the bus; `None`: the disk's index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u8>,
    /// The serial number that the guest sees; `None`: `disk-SLOT`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// Whether the guest can only read it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub read_only: bool,
    #[serde(default, skip_serializing_if = "DiskLimits::is_unlimited")]
    pub limits: DiskLimits,
}

/// The image that holds the missing blocks of a disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineBacking {
    pub image: MachineImage,
    /// The block map: a file on the disk's volume, under the VM's token.
    pub map: String,
}

/// A snapshot of a disk: its file is on the disk's volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineSnapshot {
    pub id: SnapshotId,
    pub keeps: SnapshotKind,
    pub path: String,
    /// The disk's size at the time of the snapshot, if it has grown since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_bytes: Option<u64>,
}

/// Another node that relays connections to a storage server.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineRelay {
    /// `ip:port`.
    pub address: String,
    /// The relay's pinned certificate (PEM).
    pub certificate: String,
    /// 64 hexadecimal digits.
    pub ticket: String,
}

impl std::fmt::Debug for MachineRelay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("MachineRelay").field(&self.address).finish()
    }
}

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineNic {
    /// The tap device on this host.
    pub tap: String,
    /// The bridge that the tap is plugged into.
    pub bridge: String,
    /// `aa:bb:cc:dd:ee:ff`.
    pub mac: String,
    /// Enables guest announcements. Set only once every monitor that the VM may migrate to supports them.
    #[serde(default, skip_serializing_if = "is_false")]
    pub guest_announces: bool,
    /// The VLAN of the bridge that the tap is in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vlan: Option<u16>,
    #[serde(default)]
    pub model: NicModel,
    /// The MTU advertised to the guest; the bridge must have at least that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Whether it is disconnected: the guest sees no link, and no traffic passes.
    #[serde(default, skip_serializing_if = "is_false")]
    pub link_down: bool,
    /// The VLANs whose frames keep their tags.
    #[serde(default, skip_serializing_if = "VlanSet::is_empty")]
    pub trunks: VlanSet,
    /// The highest rate in each direction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_bytes_s: Option<u64>,
    /// The position on the bus; `None`: the NIC's index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u8>,
}

/// The disks and NICs of a running VM, which its monitor receives after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineDevices {
    /// All disks, in order.
    pub disks: Vec<MachineDisk>,
    pub nics: Vec<MachineNic>,
    /// The devices that the guest should release.
    pub removed: Vec<Device>,
    /// The one that is being added, and the log entry that added it.
    pub attaching: Option<(Device, LogIndex)>,
    /// The error from passing that device's file or tap to the monitor, or from changing a tap.
    pub problem: Option<String>,
}

impl MachineDevices {
    /// Lists the devices that the guest sees.
    pub fn devices(&self) -> impl Iterator<Item = Device> + '_ {
        let nics = self.nics.iter().filter_map(MachineNic::device);
        self.disks
            .iter()
            .filter_map(MachineDisk::device)
            .chain(nics)
    }

    /// Finds a disk and its number.
    pub fn disk(&self, device: Device) -> Option<(usize, &MachineDisk)> {
        let mut disks = self.disks.iter().enumerate();
        disks.find(|(_, disk)| disk.device() == Some(device))
    }
}

impl MachineDisk {
    /// The device that the guest sees; `None` for the NVRAM, and without a slot.
    pub fn device(&self) -> Option<Device> {
        let slot = self.slot.filter(|_| self.bus != Bus::Nvram);
        slot.map(Device::Disk)
    }
}

impl MachineNic {
    /// The device that the guest sees; `None` without a slot.
    pub fn device(&self) -> Option<Device> {
        self.slot.map(Device::Nic)
    }
}

fn is_false(flag: &bool) -> bool {
    !flag
}

/// The migration that a destination waits for.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incoming {
    pub migration_id: MigrationId,
    /// The source's number for it, if the source is in another cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_migration_id: Option<MigrationId>,
    /// The secret that the source must present: 64 hexadecimal digits.
    pub ticket: String,
    /// The addresses for the memory stream; port 0 selects a free port.
    pub listen: Vec<SocketAddr>,
    /// Whether the VM may run before all memory has arrived. Set only once every node can read post-copy log entries.
    #[serde(default, skip_serializing_if = "is_false")]
    pub post_copy: bool,
    /// The numbers of the blank disks that the migration fills.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<usize>,
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Incoming")
            .field("migration_id", &self.migration_id)
            .field("ticket", &"(secret)")
            .field("listen", &self.listen)
            .field("post_copy", &self.post_copy)
            .field("disks", &self.disks)
            .finish()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ReadMachineFileError {
    #[error("malformed: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error(
        "of version {found}, but this monitor supports versions up to {VERSION_WITH_BACKING}; install `clusterd` and `vmm` from the same release"
    )]
    Version { found: u32 },
}

impl MachineFile {
    /// The number from which the guest's serial numbers and addresses are derived. It never changes.
    pub fn guest_id(&self) -> VmId {
        self.birth_id.unwrap_or(self.vm_id)
    }

    /// Reads a file.
    pub fn from_json(text: &[u8]) -> Result<MachineFile, ReadMachineFileError> {
        /// The one field that every version has.
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let Versioned { version } = serde_json::from_slice(text)?;
        if !(VERSION..=VERSION_WITH_BACKING).contains(&version) {
            return Err(ReadMachineFileError::Version { found: version });
        }
        Ok(serde_json::from_slice(text)?)
    }

    pub fn to_json(&self) -> Vec<u8> {
        // Serializing plain data with string keys cannot fail.
        serde_json::to_vec_pretty(self).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn least() -> Value {
        json!({
            "version": 1, "vm_id": 7, "vm_name": "db-1", "node_id": 2, "node_uid": 60002, "token": 12,
            "memory_mib": 64, "vcpus": 1,
            "boot": {"self-check": {"working_set_mib": 16, "dirty_mib_s": 10}},
        })
    }

    fn full() -> Value {
        let mut file = least();
        file["disks"] = json!([{"volume": "dir:/v", "path": "0.raw", "cluster_id": "c", "broker_uid": 60000,
            "fence_class": "none", "size_bytes": 1048576}]);
        file["nics"] = json!([{"tap": "tap0", "bridge": "br0", "mac": "52:54:00:12:34:56"}]);
        file["incoming"] =
            json!({"migration_id": 9, "ticket": "ab".repeat(32), "listen": ["127.0.0.2:0"]});
        file["confinement"] =
            json!({"uid": 5, "measures": [{"name": "uid", "applied": true, "detail": ""}]});
        file
    }

    fn read(file: &Value) -> Result<MachineFile, ReadMachineFileError> {
        MachineFile::from_json(file.to_string().as_bytes())
    }

    #[test]
    fn file_survives_a_round_trip() {
        for file in [least(), full()] {
            let file = read(&file).unwrap();
            assert_eq!(MachineFile::from_json(&file.to_json()).unwrap(), file);
        }
    }

    #[test]
    fn unknown_fields_are_ignored() {
        let mut newer = full();
        newer["driver"] = json!("kvm");
        for place in [
            "/disks/0",
            "/nics/0",
            "/incoming",
            "/confinement",
            "/confinement/measures/0",
        ] {
            newer.pointer_mut(place).unwrap()["weight"] = json!({"any": ["thing"]});
        }
        assert_eq!(read(&newer).unwrap(), read(&full()).unwrap());
    }

    #[test]
    fn unknown_version_is_refused_first() {
        for found in [0, VERSION_WITH_BACKING + 1, 77] {
            let refused = read(&json!({"version": found, "machine": "of another kind"}));
            let error = refused.unwrap_err();
            assert!(matches!(error, ReadMachineFileError::Version { found: it } if it == found));
            let expected = format!("version {found}");
            assert!(error.to_string().contains(&expected), "{error}");
        }
    }

    #[test]
    fn missing_or_mistyped_fields_are_refused() {
        for key in least().as_object().unwrap().keys() {
            let mut file = least();
            file.as_object_mut().unwrap().remove(key);
            let error = read(&file).unwrap_err().to_string();
            assert!(error.contains(key.as_str()), "{key}: {error}");
        }
        let wrong = [
            ("/version", json!("1")),
            ("/vm_id", json!(-1)),
            ("/vcpus", json!("one")),
            ("/boot", json!({"cd-rom": {}})),
            ("/boot/self-check/working_set_mib", json!({})),
            ("/disks", json!({})),
            ("/disks/0/size_bytes", json!(0.5)),
            ("/incoming/listen/0", json!("nowhere")),
        ];
        for (place, value) in wrong {
            let mut file = full();
            *file.pointer_mut(place).unwrap() = value;
            let error = read(&file).unwrap_err();
            assert!(
                matches!(error, ReadMachineFileError::Malformed(_)),
                "{place}: {error}"
            );
        }
    }

    #[test]
    fn debug_output_hides_the_ticket() {
        assert!(!format!("{:?}", read(&full()).unwrap()).contains("abab"));
    }
}

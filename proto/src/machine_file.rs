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
    Boot, Bus, CpuExtras, Device, Keeps, NicModel, OnEnd, OnIsolation, VmUuid, Wishes,
};
use cluster_model::scheduling::cpu::CpuFeatures;
use serde::{Deserialize, Serialize};

/// The version that is written of most machines, and the newest that is read.
pub const VERSION: u32 = 1;

/// Of a machine that has snapshots: a monitor that knew nothing of them would write over what they keep.
pub const VERSION_WITH_SNAPSHOTS: u32 = 2;

/// Of a machine whose disks are served in place of its guest: a monitor that knew nothing of that would run the guest.
pub const VERSION_OF_EXPORTS: u32 = 3;

/// Of a machine on QEMU, in a VLAN, or paused: a monitor that knew nothing of that would give it other hardware, another network,
/// or let it run.
pub const VERSION_OF_PCS: u32 = 4;

/// Of a VM with a recorded UUID: an older monitor would give the guest another identity.
pub const VERSION_WITH_UUID: u32 = 5;

/// Of a VM with a serial number, a read-only disk or a disconnected NIC: an older monitor would ignore them.
pub const VERSION_WITH_DEVICE_OPTIONS: u32 = 6;

/// The file's contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineFile {
    /// See [`VERSION`].
    pub version: u32,
    /// The machine.
    pub vm_id: VmId,
    /// Its number in the cluster that created it, if that is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub birth_id: Option<VmId>,
    /// Its name.
    pub vm_name: String,
    /// The node it runs on.
    pub node_id: NodeId,
    /// The node's uid on storage servers.
    pub node_uid: u32,
    /// The address that connections to storage servers come from.
    #[serde(default)]
    pub node_address: Option<IpAddr>,
    /// The token it is to run under.
    pub token: Token,
    /// Memory, MiB.
    pub memory_mib: u64,
    /// Virtual processors.
    pub vcpus: u32,
    /// What its guest is told of its processor; unknown: all that there is.
    #[serde(default, skip_serializing_if = "CpuFeatures::is_unknown")]
    pub cpu: CpuFeatures,
    /// What it boots.
    pub boot: Boot,
    /// Its disks, in the guest's order.
    #[serde(default)]
    pub disks: Vec<MachineDisk>,
    /// Its network interfaces, in the guest's order, behind the disks.
    #[serde(default)]
    pub nics: Vec<MachineNic>,
    /// Whether the guest can say which memory it does not use: told once every monitor that it may move to knows how.
    #[serde(default, skip_serializing_if = "is_false")]
    pub free_pages: bool,
    /// Whether the guest can give back what it does not need of its disks; from when on, as above.
    #[serde(default, skip_serializing_if = "is_false")]
    pub discards: bool,
    /// Its disks are served to programs, and there is no guest.
    #[serde(default, skip_serializing_if = "is_false")]
    pub exported: bool,
    /// The file that the self-checking guest's flushed numbers are appended to.
    #[serde(default)]
    pub witness: Option<PathBuf>,
    /// What follows when the lease runs out.
    #[serde(default)]
    pub on_isolation: OnIsolation,
    /// What follows when the guest resets itself.
    #[serde(default)]
    pub on_reboot: OnEnd,
    /// Set on a migration's destination.
    #[serde(default)]
    pub incoming: Option<Incoming>,
    /// What to log, as in `RUST_LOG`; the environment's variable goes first.
    #[serde(default)]
    pub log: Option<String>,
    /// How it is confined.
    #[serde(default)]
    pub confinement: Confinement,
    /// What is wanted of it as it begins; what is done once counts as done.
    #[serde(default)]
    pub wishes: MachineWishes,
    /// How a machine that boots from its disk runs here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qemu: Option<MachineQemu>,
}

/// What is wanted of a machine while it runs: in its file at first, and by `TellWishes` from then on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineWishes {
    /// As the log has them.
    pub wishes: Wishes,
    /// What is in its CD drives.
    pub cdroms: Vec<MachineImage>,
    /// How long its guest agent may be silent; `None`: forever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent_timeout_s: Option<u32>,
}

/// A machine's QEMU on its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineQemu {
    /// The program: a path, or a name in PATH.
    pub program: PathBuf,
    /// Whether the processor is the host's, and not emulated.
    pub kvm: bool,
    /// The processor model; `None`: all that there is.
    pub cpu: Option<String>,
    /// What is added to that model.
    #[serde(default)]
    pub cpu_extras: CpuExtras,
    /// Its firmware, where that is not the host's.
    pub firmware: Option<MachineImage>,
    /// The memory that it goes on with, in place of a boot.
    pub memory: Option<MachineImage>,
    /// The guest's UUID; `None`: derived from the VM's number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uuid: Option<VmUuid>,
    /// The VM generation ID, from hardware revision 2 on; `None`: QEMU picks a random one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation_id: Option<VmUuid>,
}

/// A file that a machine only reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineImage {
    /// Where it is.
    pub file: MachineDisk,
    /// The token that it is under.
    pub token: Token,
}

/// What a monitor gives up before its guest's first instruction. What takes no privilege it gives up in any case.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confinement {
    /// The user and group (one number) that it becomes; takes root. Without it the monitor stays who it is.
    #[serde(default)]
    pub uid: Option<u32>,
    /// What whoever started it has done to it already, or could not: told on in its status.
    #[serde(default)]
    pub measures: Vec<Measure>,
}

/// One measure of confinement, as it came out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measure {
    /// Its name: `uid`, `seccomp`, `memory-limit`, …
    pub name: String,
    /// Whether it holds.
    pub applied: bool,
    /// What was done, or why it could not be.
    pub detail: String,
}

impl Measure {
    /// One that holds.
    pub fn applied(name: &str, detail: impl Into<String>) -> Measure {
        Measure {
            name: name.to_owned(),
            applied: true,
            detail: detail.into(),
        }
    }

    /// One that could not be taken.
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

/// A disk.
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
    /// How far the volume's server enforces tokens.
    pub fence_class: String,
    /// Bytes, as the log has it; the file must have as many.
    pub size_bytes: u64,
    /// The file must not be larger either, because the log was recovered and may have missed a resize.
    #[serde(default, skip_serializing_if = "is_false")]
    pub exact_size: bool,
    /// The certificates (PEM) that vouch for the volume's server; with them the disk is reached under TLS only.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tls_ca: String,
    /// Through whom its server is reached at first; absent: directly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<MachineRelay>,
    /// Snapshots of it that it keeps up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<MachineSnapshot>,
    /// How the guest reaches it.
    #[serde(default)]
    pub bus: Bus,
    /// Where on that bus; `None`: by its place among the disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u8>,
    /// The serial number that the guest sees; `None`: `disk-SLOT`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// Whether the guest can only read it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub read_only: bool,
}

/// A snapshot of a disk: its file is on the disk's volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineSnapshot {
    /// Number.
    pub id: SnapshotId,
    /// What it keeps.
    pub keeps: Keeps,
    /// Its file.
    pub path: String,
}

/// Another node's way to a storage server.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineRelay {
    /// `ip:port`.
    pub address: String,
    /// The only certificate that it may show (PEM).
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
    /// Whether its guest can be asked to announce itself: told once every monitor that it may move to knows how.
    #[serde(default, skip_serializing_if = "is_false")]
    pub guest_announces: bool,
    /// The VLAN of the bridge that the tap is in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vlan: Option<u16>,
    /// What it is to the guest.
    #[serde(default)]
    pub model: NicModel,
    /// The MTU advertised to the guest; the bridge must have at least that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Whether it is disconnected: the guest sees no link, and no traffic passes.
    #[serde(default, skip_serializing_if = "is_false")]
    pub link_down: bool,
    /// Where the guest has it; `None`: by its place among the interfaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u8>,
}

/// The disks and NICs of a running VM, as its monitor is told them after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineDevices {
    /// All disks, in order.
    pub disks: Vec<MachineDisk>,
    /// All NICs.
    pub nics: Vec<MachineNic>,
    /// Of those, the ones that the guest should release.
    pub removed: Vec<Device>,
    /// The one that is being added, and the log entry that added it.
    pub attaching: Option<(Device, LogIndex)>,
    /// Why its file or tap could not be passed to the monitor.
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

/// What a destination waits for.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incoming {
    /// The migration.
    pub migration_id: MigrationId,
    /// The source's number for it, if the source is in another cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_migration_id: Option<MigrationId>,
    /// Its ticket: 64 hexadecimal digits.
    pub ticket: String,
    /// Where the memory stream is accepted; port 0 takes a free one.
    pub listen: Vec<SocketAddr>,
    /// Whether the machine may run before all of its memory is there: told once every node can read of it in the log.
    #[serde(default, skip_serializing_if = "is_false")]
    pub post_copy: bool,
    /// Which of its disks come along, by their number: they are blank, and it has to let their contents in.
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

/// Why a text is no machine file that can be read here.
#[derive(Debug, thiserror::Error)]
pub enum ReadMachineFileError {
    /// It does not read as one.
    #[error("malformed: {0}")]
    Malformed(#[from] serde_json::Error),
    /// Another version wrote it.
    #[error(
        "of version {found}, but this monitor supports versions up to {VERSION_WITH_DEVICE_OPTIONS}; install `clusterd` and `vmm` from the same release"
    )]
    Version {
        /// The version that it says.
        found: u32,
    },
}

impl MachineFile {
    /// The number from which the guest's serial numbers and addresses are derived. It never changes.
    pub fn guest_id(&self) -> VmId {
        self.birth_id.unwrap_or(self.vm_id)
    }

    /// Reads a file.
    ///
    /// # Errors
    /// See [`ReadMachineFileError`].
    pub fn from_json(text: &[u8]) -> Result<MachineFile, ReadMachineFileError> {
        /// The one field that every version has.
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let Versioned { version } = serde_json::from_slice(text)?;
        if !(VERSION..=VERSION_WITH_DEVICE_OPTIONS).contains(&version) {
            return Err(ReadMachineFileError::Version { found: version });
        }
        Ok(serde_json::from_slice(text)?)
    }

    /// The file, as it is written.
    pub fn to_json(&self) -> Vec<u8> {
        // Plain data with text keys: it always has a JSON form.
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
    fn what_is_written_is_what_is_read() {
        for file in [least(), full()] {
            let file = read(&file).unwrap();
            assert_eq!(MachineFile::from_json(&file.to_json()).unwrap(), file);
        }
    }

    #[test]
    fn a_file_that_a_newer_clusterd_of_the_same_version_added_to_is_read_for_what_is_known_of_it() {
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
    fn another_version_is_refused_by_its_number_whatever_else_the_file_says() {
        for found in [0, VERSION_WITH_DEVICE_OPTIONS + 1, 77] {
            let refused = read(&json!({"version": found, "machine": "of another kind"}));
            let error = refused.unwrap_err();
            assert!(matches!(error, ReadMachineFileError::Version { found: it } if it == found));
            let told = format!("version {found}");
            assert!(error.to_string().contains(&told), "{error}");
        }
    }

    #[test]
    fn what_is_missing_or_of_another_kind_is_refused_and_named() {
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
    fn the_ticket_is_no_part_of_what_is_shown() {
        assert!(!format!("{:?}", read(&full()).unwrap()).contains("abab"));
    }
}

//! Defines the records of volumes and disks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::device_options::DiskLimits;
use super::qemu_config::{Bus, is_default};
use crate::ids::{DiskId, MigrationId, Name, NodeId, Token, VolumeId};

/// The mechanism that keeps a former owner from writing to a volume, strongest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FenceClass {
    /// The file's group ID is the fencing token, so the server rejects other tokens.
    GidToken,
    /// The SMB server ends the old owner's session, and lets one session at a time write a disk.
    SmbSession,
    /// Ceph refuses the old owner's client for good, and lets one client at a time write a disk.
    RbdBlocklist,
    /// The array refuses the writes of a host whose SCSI reservation key has been preempted.
    #[serde(rename = "scsi-pr")]
    Reservation,
    /// Freeze, kill and hardware watchdog bound the old owner in time.
    Time,
    /// No fencing, and therefore no automatic failover.
    None,
}

impl FenceClass {
    /// The class's name, as users see it.
    pub fn as_str(self) -> &'static str {
        match self {
            FenceClass::GidToken => "gid-token",
            FenceClass::SmbSession => "smb-session",
            FenceClass::RbdBlocklist => "rbd-blocklist",
            FenceClass::Reservation => "scsi-pr",
            FenceClass::Time => "time",
            FenceClass::None => "none",
        }
    }

    /// The class of that name.
    pub fn parse(text: &str) -> Option<FenceClass> {
        use FenceClass::{GidToken, RbdBlocklist, Reservation, SmbSession, Time};
        [
            GidToken,
            SmbSession,
            RbdBlocklist,
            Reservation,
            Time,
            FenceClass::None,
        ]
        .into_iter()
        .find(|class| class.as_str() == text)
    }

    /// Whether the storage itself refuses a former owner's writes.
    pub fn is_enforced(self) -> bool {
        self.stores_tokens() || self == FenceClass::Reservation
    }

    /// Whether the storage keeps each disk's token, so that a claim stops its former owner, in whichever cluster.
    pub fn stores_tokens(self) -> bool {
        use FenceClass::{GidToken, RbdBlocklist, SmbSession};
        matches!(self, GidToken | SmbSession | RbdBlocklist)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Volume {
    pub id: VolumeId,
    pub name: Name,
    /// `nfs://…`, `smb://…`, `rbd:…`, `lun:/…`, `dir:/…` or `dev:/…`.
    pub url: String,
    /// The identity that its identity file carries.
    pub uuid: String,
    /// Certified when it was added.
    pub fence: FenceClass,
    /// The wait after fencing for writes that the server had already accepted, as certified.
    pub settle_ms: u32,
    /// Nodes that reach it; empty means all (shared storage).
    pub nodes: BTreeSet<NodeId>,
    /// Bytes in all, when it was added.
    pub size_bytes: u64,
    /// The server's CA certificates, as PEM. Connections use TLS if and only if this is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_ca: Option<String>,
    /// The nodes that have lost their direct path to the server.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub redirected: BTreeMap<NodeId, Redirect>,
    /// An administrator has declared that its write cache survives a power failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_protected_cache: bool,
    /// An administrator has declared that it compresses or deduplicates data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compresses: bool,
    /// `None` until it has been tested at its current address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub risks: Option<super::VolumeRisks>,
}

/// A temporary route to a volume's server through another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    /// The gateway.
    pub through: NodeId,
    /// Authorizes the node at the gateway: 32 random bytes in hex, chosen by the proposer.
    pub ticket: String,
    /// Milliseconds since the Unix epoch.
    pub since_ms: u64,
}

impl Volume {
    /// Whether that node reaches this volume, as far as its record says.
    pub fn reaches(&self, node: NodeId) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&node)
    }

    /// Whether a node can reach its server through another one: a directory's file system is its host's.
    pub fn can_be_redirected(&self) -> bool {
        self.capabilities().can_redirect
    }

    /// Whether the volume is a whole block device, which serves as one VM's disk.
    pub fn is_device(&self) -> bool {
        self.kind().is_device()
    }

    /// Whether both volumes are the same device, by the identity after `?` in their URLs. They must also share a node,
    /// because local devices that are identified only by size can look alike.
    pub(crate) fn is_same_device(&self, other: &Volume) -> bool {
        fn identity(volume: &Volume) -> &str {
            let parts = volume.url.split_once('?');
            let identity = parts.and_then(|(_, options)| options.split('&').next());
            identity.unwrap_or(&volume.url)
        }
        let meet = self.nodes.is_empty()
            || other.nodes.is_empty()
            || !self.nodes.is_disjoint(&other.nodes);
        let is_block = |it: &Volume| it.kind().is_block_storage();
        is_block(self) && is_block(other) && meet && identity(self) == identity(other)
    }
}

/// The name of a device volume's only disk.
pub const DEVICE_DISK: &str = "device";

/// The source of a disk's initial content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskSource {
    /// A new disk that reads as zeros.
    #[default]
    Blank,
    /// The name of an [`Image`](crate::replicated::state::Image), or the absolute path of a raw or qcow2 file on the
    /// node that creates the disk.
    Image(String),
    /// An existing file that belongs to no VM.
    Existing,
    /// The name of an image that the disk keeps sharing.
    Linked(String),
    /// The name of an image that is copied in full when the disk is created.
    Copied(String),
}

/// A requested disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskSpec {
    pub volume: Name,
    /// The file name within the volume; empty to generate one. [`DEVICE_DISK`] on a device.
    pub path: String,
    /// Bytes, a multiple of 512.
    pub size_bytes: u64,
    #[serde(default)]
    pub source: DiskSource,
    #[serde(default, skip_serializing_if = "is_default")]
    pub bus: Bus,
    /// See [`Disk::slot`]; `None`: the slot that the disk has, or the lowest free one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slot: Option<u8>,
    /// The serial number that the guest sees; `None`: `disk-SLOT`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub serial: Option<String>,
    /// Whether the guest can only read it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: DiskLimits,
}

impl DiskSpec {
    /// Creates the specification of a blank, writable disk on the default bus.
    pub fn new(volume: Name, path: String, size_bytes: u64) -> DiskSpec {
        DiskSpec {
            volume,
            path,
            size_bytes,
            source: DiskSource::default(),
            bus: Bus::default(),
            slot: None,
            serial: None,
            read_only: false,
            limits: DiskLimits::default(),
        }
    }

    /// The image that it is filled from at first: a name, or a path.
    pub fn image(&self) -> Option<&str> {
        match &self.source {
            DiskSource::Image(path) | DiskSource::Linked(path) | DiskSource::Copied(path) => {
                Some(path)
            }
            DiskSource::Blank | DiskSource::Existing => None,
        }
    }
}

/// Generates a disk's file name, which differs from those of a later VM with the same name.
pub fn own_file(name: &Name, disk: DiskId) -> String {
    format!("{name}{}", own_ending(disk))
}

/// Returns the unique suffix: the entry that requested the disk, and the disk's position in it.
pub(crate) fn own_ending(disk: DiskId) -> String {
    format!("-{}-{}.raw", disk.0 / DiskId::EACH, disk.0 % DiskId::EACH)
}

/// Generates a new file name for a disk that `migration` moves to another volume.
pub fn moved_file(path: &str, migration: MigrationId) -> String {
    /// Leaves space for the suffix within the file name limit.
    const KEPT_BYTES_MAX: usize = 96;
    let first = first_path(path);
    let stem = first.strip_suffix(".raw").unwrap_or(&first);
    let kept: String = stem.chars().take(KEPT_BYTES_MAX).collect();
    format!("{kept}.m{}.raw", migration.0)
}

/// The file name that a disk had before it moved.
pub fn first_path(path: &str) -> String {
    let moved = path.strip_suffix(".raw").and_then(|stem| {
        let (first, number) = stem.rsplit_once(".m")?;
        let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| format!("{first}.raw"))
    });
    moved.unwrap_or_else(|| path.to_owned())
}

/// A file on a volume that serves as a VM's block device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    pub id: DiskId,
    pub volume: VolumeId,
    /// File name within the volume.
    pub path: String,
    pub size_bytes: u64,
    /// Whether the file exists. A preparation or the first start creates it.
    pub made: bool,
    /// The image to fill it from, until it is made: a name, or a path.
    pub image: Option<String>,
    /// The image that it was created from; empty if it was created blank, and `None` if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// The requested size, until the file has grown and the guest is notified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grows_to: Option<u64>,
    /// The token under which it has grown last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grown_under: Option<Token>,
    /// Set while the file lacks blocks that are still in an image. Never read such a file on its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backing: Option<Box<super::Backing>>,
    /// The oldest token that the file can have. A file with an older token belongs to another disk.
    pub since: Token,
    #[serde(default, skip_serializing_if = "is_default")]
    pub bus: Bus,
    /// The stable device slot in a QEMU guest; `None`: the disk's position in the list.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slot: Option<u8>,
    /// The serial number that the guest sees; `None`: `disk-SLOT`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub serial: Option<String>,
    /// Whether the guest can only read it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: DiskLimits,
}

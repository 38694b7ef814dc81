//! Defines the records of volumes and disks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::qemu_config::{Bus, is_default};
use crate::ids::{DiskId, MigrationId, Name, NodeId, Token, VolumeId};

/// How a volume's server enforces the fence, strongest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FenceClass {
    /// The file's group is the token.
    GidToken,
    /// Freeze, kill and hardware watchdog bound the old owner in time.
    Time,
    /// Nothing: no automatic failover.
    None,
}

impl FenceClass {
    /// The class's name, as users see it.
    pub fn as_str(self) -> &'static str {
        match self {
            FenceClass::GidToken => "gid-token",
            FenceClass::Time => "time",
            FenceClass::None => "none",
        }
    }

    /// The class of that name.
    pub fn parse(text: &str) -> Option<FenceClass> {
        [FenceClass::GidToken, FenceClass::Time, FenceClass::None]
            .into_iter()
            .find(|class| class.as_str() == text)
    }
}

/// A volume.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Volume {
    /// Number.
    pub id: VolumeId,
    /// Name.
    pub name: Name,
    /// `nfs://…`, `dir:/…` or `dev:/…`.
    pub url: String,
    /// The identity that its identity file carries.
    pub uuid: String,
    /// Certified when it was added.
    pub fence: FenceClass,
    /// What certification measured, milliseconds.
    pub settle_ms: u32,
    /// Nodes that reach it; empty means all (shared storage).
    pub nodes: BTreeSet<NodeId>,
    /// Bytes in all, when it was added.
    pub size_bytes: u64,
    /// The certificates (PEM) that vouch for its server. With them every connection to it is under TLS, or
    /// there is none; without, none is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_ca: Option<String>,
    /// Nodes that have lost their way to its server, and through whom they reach it meanwhile.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub redirected: BTreeMap<NodeId, Redirect>,
}

/// The way of a node to a volume's server, as long as it has none of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    /// Through whom.
    pub through: NodeId,
    /// By which that one knows who may: 32 random bytes in hex, drawn by the proposer.
    pub ticket: String,
    /// Since when, ms since the Unix epoch.
    pub since_ms: u64,
}

impl Volume {
    /// Whether that node reaches this volume, as far as its record says.
    pub fn reaches(&self, node: NodeId) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&node)
    }

    /// Whether a node can reach its server through another one: a directory's file system is its host's.
    pub fn can_be_redirected(&self) -> bool {
        self.url.starts_with("nfs:")
    }

    /// Whether it is one whole block device of its nodes, and so the disk of one machine.
    pub fn is_device(&self) -> bool {
        is_device(&self.url)
    }

    /// Where its nodes have it, if it is a device.
    pub fn device_path(&self) -> Option<&str> {
        self.url.strip_prefix("dev:")?.split('?').next()
    }

    /// Whether both are one device: what tells a device from others stands behind its path. Local devices that have nothing
    /// but a size may be told the same on different nodes.
    pub(crate) fn is_same_device(&self, other: &Volume) -> bool {
        fn told(volume: &Volume) -> &str {
            let told = volume.url.split_once('?');
            told.map_or(&volume.url, |(_, told)| told)
        }
        let meet = self.nodes.is_empty()
            || other.nodes.is_empty()
            || !self.nodes.is_disjoint(&other.nodes);
        self.is_device() && other.is_device() && meet && told(self) == told(other)
    }
}

/// Whether a volume of that address is a device.
pub(crate) fn is_device(url: &str) -> bool {
    url.starts_with("dev:")
}

/// What the one disk of a device is called.
pub const DEVICE_DISK: &str = "device";

/// Where a disk's first content comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskSource {
    /// It is new, and reads as zeroes.
    #[default]
    Blank,
    /// An image: the cluster's of that name ([`Image`](crate::replicated::state::Image)), or one (raw or qcow2) at that absolute path on the node that
    /// starts the machine first.
    Image(String),
    /// The file is there already: one that belongs to no machine.
    Existing,
}

/// A disk as it is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskSpec {
    /// On which volume.
    pub volume: Name,
    /// File name within the volume; empty: the cluster finds one. [`DEVICE_DISK`] on a device.
    pub path: String,
    /// Bytes, a multiple of 512.
    pub size_bytes: u64,
    /// What is on it at first.
    #[serde(default)]
    pub source: DiskSource,
    /// How the guest reaches it.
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
        }
    }

    /// The image that it is filled from at first: a name, or a path.
    pub fn image(&self) -> Option<&str> {
        match &self.source {
            DiskSource::Image(path) => Some(path),
            DiskSource::Blank | DiskSource::Existing => None,
        }
    }
}

/// The file name that the cluster finds for a machine's disk: another machine of the same name, later, has another.
pub fn own_file(name: &Name, disk: DiskId) -> String {
    format!("{name}{}", own_ending(disk))
}

/// What makes it the only one: the entry that asked for the disk, and which of that entry's it is.
pub(crate) fn own_ending(disk: DiskId) -> String {
    format!("-{}-{}.raw", disk.0 / DiskId::EACH, disk.0 % DiskId::EACH)
}

/// The file name of a disk that has moved to another volume by that migration: no other has had it.
pub fn moved_file(path: &str, migration: MigrationId) -> String {
    /// With what is added it is no longer than a name may be.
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

/// A disk: a file on a volume that is a machine's block device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// Number.
    pub id: DiskId,
    /// On which volume.
    pub volume: VolumeId,
    /// File name within the volume.
    pub path: String,
    /// Bytes.
    pub size_bytes: u64,
    /// Whether its file is there: the first owner's broker makes it before the first start.
    pub made: bool,
    /// The image to fill it from, until it is made: a name, or a path.
    pub image: Option<String>,
    /// How large it is to be, until it is and its guest knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grows_to: Option<u64>,
    /// The token under which it has grown last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grown_under: Option<Token>,
    /// The oldest token that its file may be under: under an older one it is another's.
    pub since: Token,
    /// How the guest reaches it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bus: Bus,
    /// Where a PC has it, whichever disks come and go beside it; `None`: by its place among them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slot: Option<u8>,
    /// The serial number that the guest sees; `None`: `disk-SLOT`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub serial: Option<String>,
    /// Whether the guest can only read it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
}

//! Defines *backed* disks, whose files lack the blocks that are still in an image.
//!
//! ```text
//!  created from an image ─┬► filling ── the VM's monitor has copied every block ─► an ordinary disk
//!                         │    ▲ │ cancel                                              ▲
//!                         │    │ ▼                                                     │
//!                         └► linked ─────────────── a storage move ────────────────────┘
//! ```
//!
//! A *block map* beside the disk's file lists the blocks that the file has. The map has no record of its own: it is
//! claimed with the disk, and becomes a leftover when the disk no longer needs it or is gone.

use serde::{Deserialize, Serialize};

use super::qemu_config::is_default;
use super::{ClusterState, Disk, Image, Leftover, Vm, Volume};
use crate::ids::{Name, VolumeId};

/// A map has one bit for each 64 KiB of the image, and its size is a multiple of 64 KiB.
const UNIT_BYTES: u64 = 64 << 10;

/// The digits of an image's checksum in the name of a map.
const DIGEST_DIGITS: usize = 16;

const MAP_SUFFIX: &str = ".fill";
/// With a digest, this stands for the name of an image that the cluster does not have.
const UNKNOWN_IMAGE: &str = "sha256-";

/// The image that holds the missing blocks of a disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backing {
    pub image: Name,
    pub image_bytes: u64,
    /// The start of the image's checksum. The map's name has it, so the image can be found without the log.
    pub digest: String,
    /// Whether the disk keeps sharing the image. Otherwise it is filled while its VM runs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub linked: bool,
}

impl Backing {
    /// Describes a complete image.
    pub(crate) fn of(name: &Name, image: &Image, linked: bool) -> Option<Backing> {
        let checksum = image.content?.to_string();
        Some(Backing {
            image: name.clone(),
            image_bytes: image.size_bytes,
            digest: checksum.chars().take(DIGEST_DIGITS).collect(),
            linked,
        })
    }

    /// Describes an image that is known only by its digest, and perhaps by its size.
    pub(crate) fn unknown(digest: &str, image_bytes: u64) -> Option<Backing> {
        let image = Name::new(format!("{UNKNOWN_IMAGE}{digest}")).ok()?;
        Some(Backing {
            image,
            image_bytes,
            digest: digest.to_owned(),
            linked: true,
        })
    }

    /// Whether the name is reserved for [`Backing::unknown`].
    pub(crate) fn reserves(name: &Name) -> bool {
        name.as_str()
            .strip_prefix(UNKNOWN_IMAGE)
            .is_some_and(|rest| rest.len() == DIGEST_DIGITS)
    }

    /// Whether the image of `other` can serve this disk.
    pub(crate) fn accepts(&self, other: &Backing) -> bool {
        self.digest == other.digest && [0, other.image_bytes].contains(&self.image_bytes)
    }

    /// Names the map of the disk file `path`.
    pub fn map_path(&self, path: &str) -> String {
        format!("{path}.{}{MAP_SUFFIX}", self.digest)
    }

    pub(crate) fn map_bytes(&self) -> u64 {
        self.image_bytes
            .div_ceil(8 * UNIT_BYTES * UNIT_BYTES)
            .max(1)
            * UNIT_BYTES
    }
}

/// Splits the name of a block map into its disk's file name and its image's digest. Returns `None` for other files.
pub fn split_map_path(path: &str) -> Option<(&str, &str)> {
    let (disk, digest) = path.strip_suffix(MAP_SUFFIX)?.rsplit_once('.')?;
    let is_digest =
        digest.len() == DIGEST_DIGITS && digest.bytes().all(|it| it.is_ascii_hexdigit());
    is_digest.then_some((disk, digest))
}

impl Disk {
    /// Describes the block map of a backed disk as a file of its own.
    pub fn map_file(&self) -> Option<Disk> {
        let backing = self.backing.as_deref()?;
        Some(Disk {
            path: backing.map_path(&self.path),
            size_bytes: backing.map_bytes(),
            image: None,
            grows_to: None,
            backing: None,
            ..self.clone()
        })
    }
}

impl Vm {
    /// Lists the block maps of its disks. They are claimed together with [`Vm::written`].
    pub fn map_files(&self) -> Vec<Disk> {
        self.disks.iter().filter_map(Disk::map_file).collect()
    }

    /// Lists the disks that its monitor has to fill.
    pub fn unfilled_disks(&self) -> impl Iterator<Item = (&Disk, &Backing)> {
        let made = self.disks.iter().filter(|disk| disk.made);
        let backed = made.filter_map(|disk| Some((disk, disk.backing.as_deref()?)));
        backed.filter(|(_, backing)| !backing.linked)
    }
}

impl Volume {
    /// Whether a node may fill a stopped VM's disk here. The VM has no owner whose loss would hold it, so a node that is
    /// cut off must be either fenced by the storage or the only one that can use the file.
    pub(crate) fn allows_stopped_fill(&self) -> bool {
        self.fence.is_enforced() || self.nodes.len() == 1
    }
}

impl ClusterState {
    /// Whether all unfilled disks of a VM can be filled while it is stopped.
    pub(crate) fn allows_stopped_fill(&self, vm: &Vm) -> bool {
        vm.unfilled_disks().all(|(disk, _)| {
            let volume = self.volumes.get(&disk.volume);
            volume.is_some_and(Volume::allows_stopped_fill)
        })
    }

    /// Finds the kept or trashed disk whose block map is the file `path`.
    pub fn leftover_with_map(&self, volume: VolumeId, path: &str) -> Option<&Leftover> {
        let (disk, digest) = split_map_path(path)?;
        let file = self.leftovers.get(&Leftover::key(volume, disk))?;
        file.backing.as_ref().filter(|it| it.digest == digest)?;
        Some(file)
    }

    /// Finds the block map that was adopted together with the disk file `path`, and its digest.
    pub(crate) fn adopted_map(&self, volume: VolumeId, path: &str) -> Option<(&Leftover, &str)> {
        let prefix = Leftover::key(volume, &format!("{path}."));
        let beside = self.leftovers.range(prefix.clone()..);
        let mut beside = beside.take_while(|(key, _)| key.starts_with(&prefix));
        beside.find_map(|(_, file)| {
            let (disk, digest) = split_map_path(&file.path)?;
            (disk == path && file.keep).then_some((file, digest))
        })
    }
}

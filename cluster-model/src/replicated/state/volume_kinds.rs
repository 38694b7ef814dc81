//! Lists the kinds of volume, and what each can do. Decisions use these, and never the text of an address.

use super::{FenceClass, Volume};

/// The option with which a `dev:` volume asks for SCSI reservations.
const RESERVED_DEVICE: &str = "fence=scsi-pr";

/// The kind of storage behind a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeKind {
    /// An NFSv3 export.
    Nfs,
    /// An SMB share.
    Smb,
    /// A Ceph RBD pool.
    Rbd,
    /// A shared block device that holds files in Baton's layout.
    Lun,
    /// A block device that is one disk, fenced with SCSI reservations.
    ReservedDevice,
    /// A block device that is one disk, without a fence.
    Device,
    /// A directory of the host.
    Directory,
    /// A malformed address, or one that a newer server reports to this client.
    Unknown,
}

impl VolumeKind {
    /// Classifies an address without validating it. Log replay depends on the result.
    pub fn of(url: &str) -> VolumeKind {
        let (scheme, rest) = url.split_once(':').unwrap_or_default();
        let mut options = rest.split(['?', '&']).skip(1);
        match scheme {
            "nfs" => Self::Nfs,
            "smb" => Self::Smb,
            "rbd" => Self::Rbd,
            "lun" => Self::Lun,
            "dev" if options.any(|it| it == RESERVED_DEVICE) => Self::ReservedDevice,
            "dev" => Self::Device,
            "dir" => Self::Directory,
            _ => Self::Unknown,
        }
    }

    /// Whether the whole volume is one disk, so that Baton creates no files on it.
    pub fn is_device(self) -> bool {
        match self {
            Self::ReservedDevice | Self::Device => true,
            Self::Nfs | Self::Smb | Self::Rbd | Self::Lun | Self::Directory | Self::Unknown => {
                false
            }
        }
    }

    /// Whether the address names a block device, with or without files on it.
    pub(crate) fn is_block_storage(self) -> bool {
        self.is_device() || self.has_lun_server()
    }

    /// Whether each host's storage broker runs a LUN server for it, and the log has a [`LunRecord`](super::LunRecord).
    pub fn has_lun_server(self) -> bool {
        self.io_path() == IoPath::LunServer
    }

    /// Whether each host's storage broker signs in with an [`Account`](super::Account).
    pub fn has_account(self) -> bool {
        self.io_path() == IoPath::SessionServer
    }

    /// Whether monitors reach the volume through a storage broker.
    pub fn needs_broker(self) -> bool {
        self.has_lun_server() || self.has_account()
    }

    /// Whether its disks are reached over a connection, so that a monitor needs no file descriptor for them.
    pub fn is_served(self) -> bool {
        self.io_path() != IoPath::Local
    }

    fn io_path(self) -> IoPath {
        match self {
            Self::Nfs => IoPath::NfsServer,
            Self::Smb | Self::Rbd => IoPath::SessionServer,
            Self::Lun | Self::ReservedDevice => IoPath::LunServer,
            Self::Device | Self::Directory | Self::Unknown => IoPath::Local,
        }
    }
}

/// The receiver of a monitor's disk requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IoPath {
    NfsServer,
    SessionServer,
    LunServer,
    Local,
}

/// The properties of a volume that follow from its kind and its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capabilities {
    /// Baton creates files on it. Otherwise the whole volume is one disk.
    pub has_files: bool,
    /// A request under any fencing token but the claimed one is refused.
    pub checks_tokens: bool,
    /// A node without a path can reach it through another node.
    pub can_redirect: bool,
    /// Paired clusters can share it, so it records the cluster that owns each VM.
    pub can_share: bool,
    /// The storage broker performs the I/O.
    pub needs_broker: bool,
    /// Each host's storage broker signs in with an [`Account`](super::Account), and performs the I/O.
    pub has_account: bool,
}

impl Capabilities {
    /// Returns the capabilities of an address. An unknown kind has those of a directory.
    pub fn of(url: &str, fence: FenceClass) -> Capabilities {
        let kind = VolumeKind::of(url);
        let is_nfs = kind == VolumeKind::Nfs;
        Capabilities {
            has_files: !kind.is_device(),
            checks_tokens: kind.is_served(),
            // The coordinator must be able to evict the node, whose kernel may still have writes queued.
            can_redirect: is_nfs || (kind.needs_broker() && fence.is_enforced()),
            can_share: is_nfs || kind.has_account(),
            needs_broker: kind.needs_broker(),
            has_account: kind.has_account(),
        }
    }
}

impl Volume {
    pub fn kind(&self) -> VolumeKind {
        VolumeKind::of(&self.url)
    }

    pub fn capabilities(&self) -> Capabilities {
        Capabilities::of(&self.url, self.fence)
    }

    /// Returns the host path, if the volume is a device.
    pub fn device_path(&self) -> Option<&str> {
        self.url.strip_prefix("dev:")?.split('?').next()
    }

    /// Returns the host path, if the volume is a directory.
    pub(crate) fn directory_path(&self) -> Option<&str> {
        self.url.strip_prefix("dir:")
    }

    /// Returns the scheme of the address, which also distinguishes unknown kinds.
    pub(crate) fn scheme(&self) -> &str {
        self.url.split(':').next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_keeps_its_released_capabilities() {
        for (url, kind, expected) in [
            ("nfs://h/e", VolumeKind::Nfs, "files tokens share"),
            ("smb://h/s", VolumeKind::Smb, "files tokens share account"),
            ("rbd:vms", VolumeKind::Rbd, "files tokens share account"),
            ("lun:/dev/a", VolumeKind::Lun, "files tokens lun"),
            (
                "dev:/dev/a?id=1&fence=scsi-pr",
                VolumeKind::ReservedDevice,
                "tokens lun",
            ),
            ("dev:/dev/a?id=1", VolumeKind::Device, ""),
            ("dir:/a?fence=scsi-pr", VolumeKind::Directory, "files"),
            ("nvme:a", VolumeKind::Unknown, "files"),
            ("dev", VolumeKind::Unknown, "files"),
        ] {
            let expected = Capabilities {
                has_files: expected.contains("files"),
                checks_tokens: expected.contains("tokens"),
                can_redirect: kind == VolumeKind::Nfs,
                can_share: expected.contains("share"),
                needs_broker: expected.contains("lun") || expected.contains("account"),
                has_account: expected.contains("account"),
            };
            assert_eq!(VolumeKind::of(url), kind, "{url}");
            assert_eq!(Capabilities::of(url, FenceClass::None), expected, "{url}");
            let fenced = Capabilities::of(url, FenceClass::Reservation);
            assert_eq!(fenced.can_redirect, expected.checks_tokens, "{url}");
        }
    }
}

//! Lists what each kind of volume can do. Decisions use these capabilities, and never a volume's address.

use super::{FenceClass, Volume};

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
    /// Each host's storage broker performs the I/O, and the log has a [`LunRecord`](super::LunRecord) of it.
    pub is_brokered: bool,
    /// Each host's storage broker signs in with an [`Account`](super::Account), and performs the I/O.
    pub has_account: bool,
}

/// The option with which a `dev:` volume asks for SCSI reservations.
const RESERVED_DEVICE: &str = "fence=scsi-pr";

impl Capabilities {
    /// Returns the capabilities of an address. An unknown kind has those of a directory.
    pub fn of(url: &str, fence: FenceClass) -> Capabilities {
        let (scheme, rest) = url.split_once(':').unwrap_or_default();
        let mut options = rest.split(['?', '&']).skip(1);
        let is_brokered =
            scheme == "lun" || (scheme == "dev" && options.any(|it| it == RESERVED_DEVICE));
        let is_nfs = scheme == "nfs";
        let has_account = matches!(scheme, "smb" | "rbd");
        Capabilities {
            has_files: scheme != "dev",
            checks_tokens: is_nfs || is_brokered || has_account,
            // The coordinator must be able to evict the node, whose kernel may still have writes queued.
            can_redirect: is_nfs || ((is_brokered || has_account) && fence.is_enforced()),
            can_share: is_nfs || has_account,
            is_brokered,
            has_account,
        }
    }

    /// Whether monitors reach the volume through a storage broker.
    pub fn needs_broker(&self) -> bool {
        self.is_brokered || self.has_account
    }
}

impl Volume {
    pub fn capabilities(&self) -> Capabilities {
        Capabilities::of(&self.url, self.fence)
    }
}

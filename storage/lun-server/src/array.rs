//! The interface to a shared device, which tests replace with a simulated array. All calls block.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use cluster_model::storage::lun::HostKey;
use lun_layout::{Buffer, Device};
use storage_disk::aio::Queue;

use crate::error::ServerError;

/// The reservation state of a LUN.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registrations {
    pub keys: BTreeSet<HostKey>,
    /// Whether only registered paths may write.
    pub is_reserved: bool,
}

/// One host's access to a LUN. A write from an unregistered host fails with `EBADE`.
pub trait Array: Device {
    /// Returns `None` if the device has no persistent reservations.
    fn registrations(&self) -> io::Result<Option<Registrations>>;

    /// Registers the key on every working path in place of any other, and reserves the LUN for all registrants.
    fn register(&self, key: HostKey) -> io::Result<()>;

    /// Writes to the scratch area through each working path, and names those that report a reservation conflict. Fails
    /// only if a path leads to another LUN.
    fn refused_paths(&self) -> io::Result<BTreeSet<String>> {
        Ok(BTreeSet::new())
    }

    /// Asks each working path for the LUN's identifier. Fails only if a path leads to another LUN.
    fn verify_paths(&self) -> io::Result<()> {
        Ok(())
    }

    /// Unregisters a path and registers it again. Fails unless another path of this host keeps the reservation.
    fn renew(&self, _path: &str, _key: HostKey) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether the array would keep the registrations through a power loss.
    fn is_persistent(&self) -> io::Result<bool>;

    /// Removes a key. The caller must read the keys back, because a refusal proves nothing.
    fn preempt(&self, key: HostKey, victim: HostKey) -> io::Result<()>;

    /// Names the paths that work at the moment, without any I/O on them.
    fn paths(&self) -> BTreeSet<String>;

    /// Whether the volume's address now leads to another device node, as after a new iSCSI login.
    fn is_replaced(&self) -> bool;

    /// Returns the device's queue for asynchronous I/O, without blocking. Without one, every request takes a thread.
    fn queue(&self) -> Option<Arc<Queue<Buffer>>> {
        None
    }
}

/// Opens a LUN for a server.
pub trait Attach: Send + Sync {
    /// Must fail while an earlier process of this host may still write to the LUN.
    fn attach(&self) -> Result<Arc<dyn Array>, ServerError>;
}

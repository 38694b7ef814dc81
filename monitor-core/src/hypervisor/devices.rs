//! The optional interfaces of a driver whose disks and NICs can change while the VM runs.

use std::sync::Arc;

use async_trait::async_trait;
use cluster_model::ids::Token;
use cluster_model::replicated::state::Device;
use migration_core::HostError;
use proto::machine_file::{MachineDisk, MachineNic};

use crate::guest::{Disk, WatchedDisk};

/// Opens disk files that the machine file does not list.
#[async_trait]
pub trait DiskFiles: Send + Sync {
    /// Opens a file that is under `token`.
    ///
    /// # Errors
    /// If it cannot be opened, or has another size.
    async fn open(&self, file: &MachineDisk, token: Token) -> Result<Arc<dyn Disk>, HostError>;

    /// Like [`DiskFiles::open`], for the copy of `disk` or of one of its snapshots in a storage move.
    async fn open_copy(
        &self,
        _disk: usize,
        file: &MachineDisk,
        token: Token,
    ) -> Result<Arc<dyn Disk>, HostError> {
        self.open(file, token).await
    }

    /// Records a disk's new volume, where its later snapshots will be.
    fn relocate(&self, disk: usize, file: &MachineDisk);
}

/// Whether the guest has a device whose file or tap is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlugState {
    Plugged,
    /// The guest has the device and was asked to release it.
    Unplugging,
    /// The guest does not have the device, and all its writes are durable.
    Unplugged,
}

#[derive(Debug, thiserror::Error)]
pub enum PlugError {
    /// The guest does not have the device.
    #[error(transparent)]
    Refused(HostError),
    /// The hypervisor did not respond, and may still plug it in.
    #[error(transparent)]
    Unknown(HostError),
}

/// Adds and removes devices. The monitor makes one change at a time.
#[async_trait]
pub trait Hotplug: Send + Sync {
    /// Lists the open devices.
    fn devices(&self) -> Vec<(Device, PlugState)>;

    /// Adds an unplugged disk, as disk number `number`.
    ///
    /// # Errors
    /// If its configuration is invalid.
    fn insert_disk(
        &self,
        number: usize,
        config: &MachineDisk,
        disk: Arc<WatchedDisk>,
    ) -> Result<(), HostError>;

    /// Adds an unplugged NIC.
    ///
    /// # Errors
    /// If its tap has not been passed to the monitor.
    fn insert_nic(&self, config: &MachineNic) -> Result<(), HostError>;

    /// Gives an unplugged device to the guest.
    async fn plug(&self, device: Device) -> Result<(), PlugError>;

    /// Keeps asking the guest to release these devices, and no others.
    fn request_removal(&self, devices: &[Device]);

    /// Closes an unplugged device without waiting for the hypervisor. Returns it if it is a disk.
    fn close(&self, device: Device) -> Option<Arc<WatchedDisk>>;
}

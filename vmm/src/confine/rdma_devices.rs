//! Finds the RDMA devices, the only files that are opened after confinement. The kernel rejects a device that was opened before the
//! process changed its user or privileges, so their files stay accessible to the monitor.

use std::path::{Path, PathBuf};

use migration_core::tls::rdma::{self, DeviceList, Devices};

/// The directory of the device files.
const FOLDER: &str = "/dev/infiniband";
const NAME: &str = "uverbs";

/// The host's RDMA devices, and the files through which they are opened.
#[derive(Debug, Default)]
pub struct RdmaDevices {
    found: Option<DeviceList>,
    files: Vec<PathBuf>,
}

impl RdmaDevices {
    /// Finds the devices. A build without the feature `rdma` has none.
    pub fn look() -> RdmaDevices {
        let Ok(found) = rdma::look() else {
            return RdmaDevices::default();
        };
        let entries = std::fs::read_dir(FOLDER).into_iter().flatten().flatten();
        let files = entries
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(NAME))
            .map(|entry| entry.path());
        RdmaDevices {
            files: files.collect(),
            found: Some(found),
        }
    }

    /// Opens the devices for the rest of the process's lifetime.
    pub fn open(self) -> Option<Devices> {
        self.found.map(Devices::open)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.found.is_none()
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(PathBuf::as_path)
    }
}

//! Temporary files for uploads that need random access.

use std::path::PathBuf;

use axum::http::StatusCode;
use tokio::sync::Semaphore;

use crate::error::ApiError;

/// The space that a stored upload leaves for the Raft log on the same file system.
pub(crate) const RESERVE_BYTES: u64 = 2 << 30;

/// Temporary storage for uploads.
pub struct Spool {
    directory: PathBuf,
    /// One upload at a time, so that the free space that was measured is still there.
    pub slot: Semaphore,
}

impl Spool {
    /// Removes what an earlier run left in `directory`.
    pub fn new(directory: PathBuf) -> Spool {
        let _ = std::fs::remove_dir_all(&directory);
        Spool {
            directory,
            slot: Semaphore::new(1),
        }
    }

    pub(crate) fn create(&self, length: u64) -> Result<tempfile::NamedTempFile, ApiError> {
        std::fs::create_dir_all(&self.directory).map_err(ApiError::internal)?;
        let space = nix::sys::statvfs::statvfs(&self.directory).map_err(ApiError::internal)?;
        let free = space
            .blocks_available()
            .saturating_mul(space.fragment_size());
        if length.saturating_add(RESERVE_BYTES) > free {
            return Err(ApiError::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "E-LARGE",
                "this node's data directory has too little space to convert the file; upload a raw image, or use: clusterctl image import",
            ));
        }
        tempfile::NamedTempFile::new_in(&self.directory).map_err(ApiError::internal)
    }
}

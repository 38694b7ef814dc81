//! Takes one step of a fill, which copies the missing blocks of a disk from its image.

use std::time::Duration;

use cluster_model::ids::Token;
use storage_disk::backed::FillProgress;
use storage_disk::disk::DiskError;

use super::Monitor;
use super::migration::Side;
use crate::phase::Phase;

/// The duration of a step. Each ends with a flush, and a crash repeats at most one.
const STEP: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum FillError {
    #[error("the call has fencing token {offered}, but the disks use {disks}")]
    OtherToken { offered: Token, disks: Token },
    #[error("no disk has the block map {0}")]
    UnknownMap(String),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl Monitor {
    /// Fills the next part of the disk whose block map is the file `map`.
    pub(crate) async fn fill_disk(
        &self,
        token: Token,
        map: &str,
    ) -> Result<FillProgress, FillError> {
        let disks = self.machine.current_disks();
        let disk = disks.iter().find_map(|disk| disk.backed(map));
        let disk = disk.ok_or_else(|| FillError::UnknownMap(map.to_owned()))?;
        {
            // A stop or a migration that begins after this check drains the disk, which ends the step.
            let _operation = self.operation.lock().await;
            let state = self.lock();
            if state.disk_token != token {
                return Err(FillError::OtherToken {
                    offered: token,
                    disks: state.disk_token,
                });
            }
            let side = state.migration.as_ref().map(|it| &it.side);
            let is_sending =
                matches!(side, Some(Side::Sending { over, .. }) if !over.is_cancelled());
            if state.phase == Phase::Running && !is_sending {
                disk.allow_fill();
            }
        }
        Ok(disk.fill(STEP).await?)
    }
}

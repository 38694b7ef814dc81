//! Presents the UEFI variables to QEMU as an in-memory disk that never blocks.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cluster_model::ids::Token;
use storage_disk::disk::{
    Disk, DiskError, DiskState, DiskStatistics, DiskStatus, DrainError, Drained, RekeyError,
};
use tokio::sync::watch;

use super::{Nvram, Part};

/// The flash device for UEFI variables. On a migration's destination it reads as zeroes until QEMU writes the whole
/// contents at once, which it does when it resumes the guest.
#[derive(Debug)]
pub struct VariableFlash {
    nvram: Arc<Nvram>,
    size_bytes: usize,
}

impl VariableFlash {
    /// Creates the device. `size_bytes` must match the variables in `nvram`, if it has any.
    pub fn new(nvram: Arc<Nvram>, size_bytes: usize) -> VariableFlash {
        VariableFlash { nvram, size_bytes }
    }

    fn range(&self, offset: u64, length: u64) -> Result<Range<usize>, DiskError> {
        let size_bytes = self.size_bytes();
        let end = offset.checked_add(length).filter(|end| *end <= size_bytes);
        let end = end.ok_or(DiskError::OutOfRange {
            offset,
            length,
            size_bytes,
        })?;
        Ok(offset as usize..end as usize)
    }
}

#[async_trait]
impl Disk for VariableFlash {
    fn size_bytes(&self) -> u64 {
        self.size_bytes as u64
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Bytes, DiskError> {
        let range = self.range(offset, length.into())?;
        let present = self.nvram.present();
        let known = present[Part::Variables as usize].content.get(range);
        Ok(known
            .map_or_else(|| vec![0; length as usize], <[u8]>::to_vec)
            .into())
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), DiskError> {
        let range = self.range(offset, data.len() as u64)?;
        self.nvram.change(Part::Variables, |content| {
            if data.len() == self.size_bytes {
                content.resize(self.size_bytes, 0);
            }
            let place = content.get_mut(range).filter(|place| !place.is_empty());
            place.map(|place| place.copy_from_slice(&data)).is_some()
        });
        Ok(())
    }

    // The remaining methods do nothing: the gate applies them to the NVRAM's file instead.

    async fn flush(&self) -> Result<(), DiskError> {
        Ok(())
    }

    fn hold(&self) {}

    fn release(&self) {}

    fn is_held(&self) -> bool {
        false
    }

    fn give_back(&self, _: bool) {}

    fn watch(&self) -> watch::Receiver<DiskStatus> {
        watch::channel(DiskStatus {
            state: DiskState::Ready,
            token: Token::NONE,
        })
        .1
    }

    fn writes_unanswered(&self) -> bool {
        false
    }

    async fn rekey(&self, _: Token, _: Duration) -> Result<(), RekeyError> {
        Ok(())
    }

    async fn drain(&self, _: Duration) -> Result<Drained, DrainError> {
        Ok(Drained)
    }

    fn statistics(&self) -> DiskStatistics {
        DiskStatistics::default()
    }
}

//! Method names of earlier releases. New code does not use them.

use std::sync::Arc;

use crate::disk::DiskError;
use crate::snapshot::{CowDisk, SnapshotView, ViewError, WritePause};
use crate::store::VolumeError;
use crate::volume::{LunUrl, SessionUrl, VolumeUrl};
use crate::watched::{DirtyBitmap, WatchedDisk};

impl CowDisk {
    #[doc(hidden)]
    pub async fn stand_still(&self) -> Result<WritePause, DiskError> {
        self.pause_writes().await
    }
}

impl SnapshotView {
    #[doc(hidden)]
    pub async fn put_onto(&self, disk: &CowDisk, offset: u64) -> Result<Option<u64>, ViewError> {
        self.restore_onto(disk, offset).await
    }
}

impl VolumeError {
    #[doc(hidden)]
    pub fn is_for_good(&self) -> bool {
        self.is_permanent()
    }

    #[doc(hidden)]
    pub fn is_silence(&self) -> bool {
        self.is_unreachable()
    }
}

impl VolumeUrl {
    #[doc(hidden)]
    pub fn lun(&self) -> Option<LunUrl> {
        self.address().into_lun()
    }

    #[doc(hidden)]
    pub fn session(&self) -> Option<SessionUrl> {
        self.address().into_session()
    }

    #[doc(hidden)]
    pub fn is_brokered(&self) -> bool {
        self.kind().needs_broker()
    }

    #[doc(hidden)]
    pub fn is_served(&self) -> bool {
        self.kind().is_served()
    }
}

impl WatchedDisk {
    #[doc(hidden)]
    pub fn look(&self) -> Arc<DirtyBitmap> {
        self.start_tracking()
    }

    #[doc(hidden)]
    pub fn look_away(&self) {
        self.stop_tracking();
    }

    #[doc(hidden)]
    pub fn keeping(&self) -> &CowDisk {
        self.cow_disk()
    }
}

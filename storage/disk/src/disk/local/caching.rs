//! Switches an open file between direct I/O and the page cache.
//!
//! Unaligned requests need the page cache, and a confined monitor cannot open its file a second time. The two kinds of
//! request must take turns anyway: a cached page that is modified during a direct write would later undo that write.

use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;
use rustix::fs::{AtFlags, OFlags, StatxFlags, fcntl_getfl, fcntl_setfl, statx};
use tokio::sync::{OwnedRwLockReadGuard, RwLock, RwLockReadGuard};

use crate::device::ALIGNMENT;

/// The `O_DIRECT` flag, which all duplicates of a descriptor share.
///
/// Only threads wait here. A waiting future that its owner stopped polling would block the whole disk.
#[derive(Debug)]
pub(super) struct Caching {
    /// Each request holds a read lock until it has left the kernel.
    is_direct: Arc<RwLock<bool>>,
    turn: Mutex<()>,
}

impl Caching {
    pub(super) fn new(is_direct: bool) -> Arc<Caching> {
        Arc::new(Caching {
            is_direct: Arc::new(RwLock::new(is_direct)),
            turn: Mutex::new(()),
        })
    }

    /// Sets the flag, and keeps it until the result is dropped. Blocks while requests of the other kind are running.
    pub(super) fn enter(&self, file: &File, direct: bool) -> io::Result<RwLockReadGuard<'_, bool>> {
        let _turn = self.turn.locked();
        if *self.is_direct.blocking_read() != direct {
            let mut is_direct = self.is_direct.blocking_write();
            let mut flags = fcntl_getfl(file)?;
            flags.set(OFlags::DIRECT, direct);
            fcntl_setfl(file, flags)?;
            *is_direct = direct;
        }
        Ok(self.is_direct.blocking_read())
    }

    /// Keeps direct I/O on, unless it is off or a request is waiting to turn it off.
    pub(super) fn try_direct(&self) -> Option<OwnedRwLockReadGuard<bool>> {
        let is_direct = self.is_direct.clone().try_read_owned().ok()?;
        (*is_direct).then_some(is_direct)
    }
}

/// Returns the unit of direct I/O, if the file system reports one (Linux 6.1). Some others, such as tmpfs, accept
/// `O_DIRECT` but would run one AIO request at a time.
pub(super) fn direct_unit_bytes(file: &File) -> Option<u64> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let status = statx(file, "", flags, StatxFlags::DIOALIGN).ok()?;
    let (unit, memory) = (status.stx_dio_offset_align, status.stx_dio_mem_align);
    (unit > 0 && memory as usize <= ALIGNMENT).then_some(u64::from(unit.max(memory)))
}

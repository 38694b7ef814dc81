//! Reads files that this host does not hold, such as images and the sources of backups.
//!
//! ```text
//!  locate in the map ─► read the data ─► check the map on the LUN ─► reply, if the location is the same
//! ```
//!
//! Another host can give a segment to another file at any time, so the check must begin after the read has ended. Reads
//! overlap, and one check covers all that ended before it began.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster_model::storage::lun::LunFileId;
use lun_layout::{Buffer, MapCheck, Reader, SEGMENT_BYTES};
use tokio::sync::{Mutex, OwnedMutexGuard, RwLock};

use super::{Session, Slot};
use crate::content::Content;
use crate::error::Result;

/// From 8 GiB of data on, a map takes long enough to load that it is kept for the file's next user.
const LARGE_SEGMENTS: u32 = 256;

/// The map that all readers of a file share, and that its next writer takes over.
#[derive(Default)]
pub(crate) struct SharedMap {
    /// Held during a check or a load. Locked after the slot's state, and before `reader`.
    passed: Arc<Mutex<Passed>>,
    /// The number of checks that have begun.
    begun: AtomicU64,
    reader: Arc<RwLock<Option<Reader>>>,
    /// Increases while a load advances.
    pub(crate) progress: Arc<AtomicU64>,
}

/// The number of the last successful check of each kind.
#[derive(Default)]
struct Passed {
    head: u64,
    tail: u64,
}

impl SharedMap {
    /// Removes the map, after any load has ended.
    pub(super) async fn take(&self) -> Option<Reader> {
        let mut passed = self.passed.lock().await;
        *passed = Passed::default();
        self.reader.write().await.take()
    }

    /// Keeps a former writer's map if it is large, unless the readers have their own.
    pub(super) fn offer(&self, reader: Reader) {
        if reader.segment_count() >= LARGE_SEGMENTS
            && let Ok(mut known) = self.reader.try_write()
            && known.is_none()
        {
            *known = Some(reader);
        }
    }

    pub(super) fn is_large(&self) -> bool {
        let reader = self.reader.try_read();
        reader.is_ok_and(|it| it.as_ref().map_or(0, Reader::segment_count) >= LARGE_SEGMENTS)
    }

    async fn ask<T>(&self, question: impl FnOnce(&Reader) -> T) -> Option<T> {
        self.reader.read().await.as_ref().map(question)
    }
}

impl Session {
    /// Returns the space that a file occupies. Afterwards, this host has its current map.
    pub(super) async fn measure(&self, slot: &Arc<Slot>, id: LunFileId) -> Result<u64> {
        if matches!(self.content, Content::Whole(_)) {
            return Ok(0);
        }
        // A claim waits for this lock, and then takes the map instead of loading a second one.
        let state = slot.state.read().await;
        let since = self.record().file(id).map(|it| it.held_since);
        let segments = match since.and_then(|since| state.writer(since)) {
            Some(writer) => writer.segment_count(),
            None => {
                self.ask_map(slot, id, MapCheck::HeadAndTail, Reader::segment_count)
                    .await?
            }
        };
        Ok(u64::from(segments) * SEGMENT_BYTES)
    }

    /// Reads without holding the file.
    pub(super) async fn read_unheld(
        &self,
        slot: &Arc<Slot>,
        id: LunFileId,
        (offset, length): (u64, usize),
    ) -> Result<Buffer> {
        let mut data = Buffer::zeroed(length);
        if let Content::Whole(device) = &self.content {
            let device = device.clone();
            let read = self.work(move |_| Ok(device.read_at(&mut data, offset).map(|()| data)?));
            return read.await;
        }
        let locate = move |reader: &Reader| reader.locate(offset, length as u64);
        let mut location = match slot.map.ask(locate).await {
            Some(Ok(location)) => location,
            // The map is not loaded, or the file may have grown.
            _ => {
                self.ask_map(slot, id, MapCheck::HeadAndTail, locate)
                    .await??
            }
        };
        loop {
            let place = location.clone();
            let read = self.work(move |content| {
                place.read_unverified(content.lun()?, &mut data)?;
                Ok(data)
            });
            data = read.await?;
            let current = self.ask_map(slot, id, location.check, locate).await??;
            if current == location {
                return Ok(data);
            }
            location = current;
        }
    }

    /// Answers from a map whose check began after this call.
    pub(super) async fn ask_map<T>(
        &self,
        slot: &Arc<Slot>,
        id: LunFileId,
        check: MapCheck,
        question: impl FnOnce(&Reader) -> T,
    ) -> Result<T> {
        let begun = slot.map.begun.load(Ordering::SeqCst);
        let mut passed = slot.map.passed.clone().lock_owned().await;
        let last = match check {
            MapCheck::Head => passed.head,
            MapCheck::HeadAndTail => passed.tail,
        };
        if last <= begun {
            passed = self.check_map(slot, id, check, passed).await?;
        }
        let answer = slot.map.ask(question).await;
        drop(passed);
        Ok(answer.expect("a map that has passed a check is loaded"))
    }

    /// Only a map that has changed is locked against new reads. A load continues if its caller gives up.
    async fn check_map(
        &self,
        slot: &Arc<Slot>,
        id: LunFileId,
        check: MapCheck,
        passed: OwnedMutexGuard<Passed>,
    ) -> Result<OwnedMutexGuard<Passed>> {
        let (reader, own) = (slot.map.reader.clone().read_owned().await, slot.clone());
        let compared = self.work(move |_| {
            let number = own.map.begun.fetch_add(1, Ordering::SeqCst) + 1;
            let is_current = reader
                .as_ref()
                .map_or(Ok(false), |it| it.is_current(check))?;
            Ok((number, is_current, passed))
        });
        let (number, is_current, mut passed) = compared.await?;
        if !is_current {
            let (mut reader, own) = (slot.map.reader.clone().write_owned().await, slot.clone());
            let loaded = self.work(move |content| {
                match &mut *reader {
                    Some(reader) => reader.refresh()?,
                    empty => *empty = Some(content.load(id, &own.map.progress)?),
                }
                Ok(())
            });
            loaded.await?;
        }
        passed.head = number;
        if check == MapCheck::HeadAndTail {
            passed.tail = number;
        }
        Ok(passed)
    }
}

//! Reads an image without its lock.
//!
//! The handle is read-only, so librbd loads no object map and never takes the lock. It also does not watch, and so
//! learns nothing of growth or deletion. This module checks for both where they could change a result.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use host_util::lock::MutexExt;
use session_store::Result;

use crate::catalog::{Header, require_image};
use crate::connection::Connection;
use crate::ffi::{Answer, Entries, Geometry, Image};

/// `RBD_FEATURE_FAST_DIFF`.
const FAST_DIFF: u64 = 1 << 4;
/// The objects in one search that asks the OSDs about each.
const SLOW_WINDOW_OBJECTS: u64 = 256;
/// The objects in one search of the object map. If the map is invalid, the search must still meet the deadline.
const FAST_WINDOW_OBJECTS: u64 = 2048;

pub(crate) struct Reader {
    connection: Arc<Connection>,
    id: String,
    view: Mutex<Option<Arc<View>>>,
}

/// A handle, and the header as it was just before the handle was opened.
struct View {
    image: Arc<Image>,
    geometry: Geometry,
    layout: Entries,
}

impl Reader {
    /// The image is opened on first use.
    pub(crate) fn new(connection: &Arc<Connection>, id: &str) -> Reader {
        Reader {
            connection: connection.clone(),
            id: id.to_owned(),
            view: Mutex::default(),
        }
    }

    pub(crate) async fn open_now(&self) -> Result<()> {
        self.connection.query(self.current_view()).await.map(drop)
    }

    pub(crate) async fn read(&self, offset: u64, length: u32) -> Result<Bytes> {
        let cached = self.view.locked().clone();
        let end = offset.saturating_add(length.into());
        let view = match cached.filter(|it| end <= it.geometry.size_bytes) {
            Some(view) => view,
            None => self.connection.read(self.current_view()).await?,
        };
        let length = end.min(view.geometry.size_bytes).saturating_sub(offset);
        let data = match length {
            0 => Bytes::new(),
            _ => {
                self.connection
                    .read(view.image.read(offset, length as usize))
                    .await?
            }
        };
        if data.is_empty() || may_lack_objects(&view.geometry, offset, &data) {
            self.connection
                .read(require_image(&self.connection.client, &self.id))
                .await?;
        }
        Ok(data)
    }

    pub(crate) async fn next_data(&self, offset: u64) -> Result<Option<Range<u64>>> {
        let view = self.connection.query(self.current_view()).await?;
        let Geometry {
            size_bytes,
            parent_bytes,
            stripe_count,
            ..
        } = view.geometry;
        // librbd's reports for parents and interleaved stripes differ between releases, so these count as data.
        let found = if offset >= size_bytes {
            None
        } else if stripe_count > 1 {
            Some(offset..size_bytes)
        } else if offset < parent_bytes {
            Some(offset..parent_bytes)
        } else {
            let (allocated, end) = self.search(&view, offset).await?;
            first_run(allocated, offset..end).or((end < size_bytes).then_some(end..end))
        };
        self.connection
            .query(require_image(&self.connection.client, &self.id))
            .await?;
        Ok(found)
    }

    /// Counts whole objects, like `rbd du`.
    pub(crate) async fn used_bytes(&self) -> Result<u64> {
        let view = self.connection.query(self.current_view()).await?;
        let (mut offset, mut used_bytes) = (0, 0);
        while offset < view.geometry.size_bytes {
            let (allocated, end) = self.search(&view, offset).await?;
            used_bytes += allocated.iter().map(|it| it.end - it.start).sum::<u64>();
            offset = end;
        }
        Ok(used_bytes.min(view.geometry.size_bytes))
    }

    /// Returns the allocated ranges of a window of whole objects around `offset`, and the window's end.
    async fn search(&self, view: &View, offset: u64) -> Result<(Vec<Range<u64>>, u64)> {
        let Geometry {
            size_bytes,
            features,
            stripe_bytes,
            ..
        } = view.geometry;
        let objects = if features & FAST_DIFF == 0 {
            SLOW_WINDOW_OBJECTS
        } else {
            FAST_WINDOW_OBJECTS
        };
        let start = offset - offset % stripe_bytes;
        let (image, end) = (
            view.image.clone(),
            size_bytes.min(start.saturating_add(objects * stripe_bytes)),
        );
        let allocated = self
            .connection
            .blocking(move |_| image.allocated(start..end));
        Ok((self.connection.query(allocated).await?, end))
    }

    async fn current_view(&self) -> Answer<Arc<View>> {
        let layout = Header::read(&self.connection.client, &self.id)
            .await?
            .layout;
        let cached = self.view.locked().clone();
        if let Some(view) = cached.filter(|it| it.layout == layout) {
            return Ok(view);
        }
        let id = self.id.clone();
        let opened = self.connection.blocking(move |client| {
            let image = client.open_image(&id, false)?;
            Ok(Arc::new(View {
                geometry: image.geometry()?,
                image,
                layout,
            }))
        });
        opened
            .await
            .inspect(|view| *self.view.locked() = Some(view.clone()))
    }
}

/// Whether librbd may have filled part of `data` in for an object that it did not find. Otherwise an OSD has
/// answered for every byte, and the read needs no further check.
pub(crate) fn may_lack_objects(geometry: &Geometry, offset: u64, data: &[u8]) -> bool {
    static ZEROES: [u8; 4096] = [0; 4096];
    let is_zero = |piece: &[u8]| {
        piece
            .chunks(ZEROES.len())
            .all(|it| it == &ZEROES[..it.len()])
    };
    let first_length = geometry.stripe_bytes - offset % geometry.stripe_bytes;
    let (first, rest) = data.split_at(data.len().min(first_length as usize));
    offset < geometry.parent_bytes
        || is_zero(first)
        || rest.chunks(geometry.stripe_bytes as usize).any(is_zero)
}

/// Joins the first of the sorted `ranges` that adjoin each other within `window`.
pub(crate) fn first_run(
    ranges: impl IntoIterator<Item = Range<u64>>,
    window: Range<u64>,
) -> Option<Range<u64>> {
    let clipped = ranges
        .into_iter()
        .map(|it| it.start.max(window.start)..it.end.min(window.end));
    let mut ranges = clipped.filter(|it| !it.is_empty());
    let mut run = ranges.next()?;
    for range in ranges {
        if range.start > run.end {
            break;
        }
        run.end = run.end.max(range.end);
    }
    Some(run)
}

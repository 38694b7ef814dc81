//! RBD images.

use std::ffi::{CStr, c_int, c_void};
use std::ops::Range;
use std::ptr::{null, null_mut};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use host_util::lock::MutexExt;
use tokio::sync::watch;

use super::completion::{Kind, Slot};
use super::library::Watcher;
use super::{Answer, Client, Errno, Handle, c_string, check, close_in_background, plain_address};

/// `RBD_FEATURE_EXCLUSIVE_LOCK`.
pub(crate) const EXCLUSIVE_LOCK: u64 = 1 << 2;
/// `RBD_IMAGE_OPTION_FEATURES_SET`.
const ADD_FEATURES: c_int = 8;
/// `RBD_LOCK_MODE_EXCLUSIVE`.
const EXCLUSIVE_MODE: c_int = 0;
/// `LIBRADOS_OP_FLAG_FADVISE_FUA`. A pool's or image's own settings can enable the cache; this writes through it.
const WRITE_THROUGH: c_int = 0x80;

/// An open image. Closing it releases its lock.
pub(crate) struct Image {
    client: Arc<Client>,
    handle: Handle,
    closed: watch::Sender<()>,
}

/// The layout of an image, as its handle last saw it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Geometry {
    pub(crate) size_bytes: u64,
    pub(crate) features: u64,
    /// The length of the part that a clone can read from its parent.
    pub(crate) parent_bytes: u64,
    /// The length of an aligned range that is stored in one object.
    pub(crate) stripe_bytes: u64,
    /// The number of objects over which consecutive ranges rotate.
    pub(crate) stripe_count: u64,
}

impl Client {
    /// Creates an image with the pool's default features and the exclusive lock.
    pub(crate) fn create_image(&self, name: &str, size_bytes: u64) -> Answer<()> {
        let (library, name, mut options) = (self.library, c_string(name)?, Handle::NULL);
        // SAFETY: `options` is writable.
        unsafe { (library.rbd_image_options_create)(&mut options) };
        // SAFETY: the options are open.
        let set = unsafe {
            (library.rbd_image_options_set_uint64)(options, ADD_FEATURES, EXCLUSIVE_LOCK)
        };
        let created = check(set).and_then(|()| {
            // SAFETY: the handles are open, and the name is NUL-terminated.
            check(unsafe { (library.rbd_create4)(self.pool(), name.as_ptr(), size_bytes, options) })
        });
        // SAFETY: the options are not used again.
        unsafe { (library.rbd_image_options_destroy)(options) };
        created
    }

    pub(crate) fn rename_image(&self, from: &str, to: &str) -> Answer<()> {
        let (from, to) = (c_string(from)?, c_string(to)?);
        // SAFETY: the context is open, and the names are NUL-terminated.
        check(unsafe { (self.library.rbd_rename)(self.pool(), from.as_ptr(), to.as_ptr()) })
    }

    pub(crate) fn remove_image(&self, name: &str) -> Answer<()> {
        let name = c_string(name)?;
        // SAFETY: the context is open, and the name is NUL-terminated.
        check(unsafe { (self.library.rbd_remove)(self.pool(), name.as_ptr()) })
    }

    /// Only a writable image watches its header, and so learns of changes.
    pub(crate) fn open_image(self: &Arc<Self>, id: &str, is_writable: bool) -> Answer<Arc<Image>> {
        let (id, mut handle) = (c_string(id)?, Handle::NULL);
        let open = if is_writable {
            self.library.rbd_open_by_id
        } else {
            self.library.rbd_open_by_id_read_only
        };
        // SAFETY: the context is open, the ID is NUL-terminated, `handle` is writable, and the snapshot is optional.
        check(unsafe { open(self.pool(), id.as_ptr(), &mut handle, null()) })?;
        let closed = watch::Sender::new(());
        Ok(Arc::new(Image {
            client: self.clone(),
            handle,
            closed,
        }))
    }
}

impl Image {
    /// Reads `length` bytes, or fewer at the end of the image.
    pub(crate) async fn read(self: &Arc<Self>, offset: u64, length: usize) -> Answer<Bytes> {
        let slot = Slot::reserve(&self.client).await;
        let mut buffer = Vec::<u8>::with_capacity(length);
        let answer = {
            let (read, target) = (self.client.library.rbd_aio_read, buffer.as_mut_ptr());
            // SAFETY: the handles are open, and the buffer has this capacity.
            let mut start = |done| unsafe { read(self.handle, offset, length, target, done) };
            // SAFETY: `start` makes one librbd call, which later uses only the image and the buffer's heap memory.
            unsafe { slot.submit(Kind::Rbd, (self.clone(), buffer), &mut start) }
        };
        let (filled, (_, mut buffer)) = answer.await?;
        // SAFETY: librbd has written this many bytes, with zeroes for holes, and they are within the capacity.
        unsafe { buffer.set_len(filled.min(length)) };
        Ok(buffer.into())
    }

    /// librbd ignores any part beyond the end of the image.
    pub(crate) async fn write(self: &Arc<Self>, offset: u64, data: Bytes) -> Answer<()> {
        let (slot, write) = (
            Slot::reserve(&self.client).await,
            self.client.library.rbd_aio_write2,
        );
        let resources = (self.clone(), data.clone());
        // SAFETY: the handles are open, and the data has this length.
        let mut start = |done| unsafe {
            write(
                self.handle,
                offset,
                data.len(),
                data.as_ptr(),
                done,
                WRITE_THROUGH,
            )
        };
        // SAFETY: `start` makes one librbd call, which later uses only the image and the data that the clone shares.
        unsafe { slot.submit(Kind::Rbd, resources, &mut start) }
            .await
            .map(drop)
    }

    /// Unlike a discard, this also clears parts of objects.
    pub(crate) async fn write_zeroes(self: &Arc<Self>, offset: u64, length: usize) -> Answer<()> {
        let (slot, zero) = (
            Slot::reserve(&self.client).await,
            self.client.library.rbd_aio_write_zeroes,
        );
        // SAFETY: the handles are open.
        let mut start = |done| unsafe { zero(self.handle, offset, length, done, 0, 0) };
        // SAFETY: `start` makes one librbd call, which later uses only the image.
        unsafe { slot.submit(Kind::Rbd, self.clone(), &mut start) }
            .await
            .map(drop)
    }

    /// Waits for all earlier writes.
    pub(crate) async fn flush(self: &Arc<Self>) -> Answer<()> {
        let slot = Slot::reserve(&self.client).await;
        // SAFETY: the handles are open.
        let mut start = |done| unsafe { (self.client.library.rbd_aio_flush)(self.handle, done) };
        // SAFETY: `start` makes one librbd call, which later uses only the image.
        unsafe { slot.submit(Kind::Rbd, self.clone(), &mut start) }
            .await
            .map(drop)
    }

    /// Drops this reference, and waits until the others are dropped and the image is closed.
    pub(crate) async fn close(self: Arc<Self>) {
        let mut closed = self.closed.subscribe();
        drop(self);
        // Nothing is ever sent, so this fails when the last sender is dropped.
        let _ = closed.changed().await;
    }

    pub(crate) fn geometry(&self) -> Answer<Geometry> {
        let library = self.client.library;
        let get = |getter: unsafe extern "C" fn(Handle, *mut u64) -> c_int| {
            let mut value = 0;
            // SAFETY: the image is open, and each of these functions writes one number.
            check(unsafe { getter(self.handle, &mut value) }).map(|()| value)
        };
        Ok(Geometry {
            size_bytes: get(library.rbd_get_size)?,
            features: get(library.rbd_get_features)?,
            parent_bytes: get(library.rbd_get_overlap)?,
            stripe_bytes: get(library.rbd_get_stripe_unit)?,
            stripe_count: get(library.rbd_get_stripe_count)?,
        })
    }

    pub(crate) fn enable_exclusive_lock(&self) -> Answer<()> {
        // SAFETY: the image is open.
        check(unsafe { (self.client.library.rbd_update_features)(self.handle, EXCLUSIVE_LOCK, 1) })
    }

    /// Takes the lock. From now on, librbd neither hands it to a peer nor takes it for a write.
    pub(crate) fn acquire_lock(&self) -> Answer<()> {
        // SAFETY: the image is open.
        check(unsafe { (self.client.library.rbd_lock_acquire)(self.handle, EXCLUSIVE_MODE) })
    }

    pub(crate) fn release_lock(&self) -> Answer<()> {
        // SAFETY: the image is open.
        check(unsafe { (self.client.library.rbd_lock_release)(self.handle) })
    }

    /// Fails like a write without the lock, where librbd would take the lock by itself.
    pub(crate) fn resize(&self, size_bytes: u64, may_shrink: bool) -> Answer<()> {
        extern "C" fn ignore_progress(_: u64, _: u64, _: *mut c_void) -> c_int {
            0
        }
        let (library, mut is_owner) = (self.client.library, 0);
        // SAFETY: the image is open, and `is_owner` is writable.
        check(unsafe { (library.rbd_is_exclusive_lock_owner)(self.handle, &mut is_owner) })?;
        if is_owner == 0 {
            return Err(Errno(libc::EROFS));
        }
        // SAFETY: the image is open, and the callback ignores its argument.
        check(unsafe {
            (library.rbd_resize2)(
                self.handle,
                size_bytes,
                may_shrink,
                ignore_progress,
                null_mut(),
            )
        })
    }

    /// Returns the addresses of the clients that have the image open for writing.
    pub(crate) fn watchers(&self) -> Answer<Vec<String>> {
        let library = self.client.library;
        let (mut watchers, mut length) = (Vec::new(), 16);
        loop {
            watchers.resize(
                length,
                Watcher {
                    address: null_mut(),
                    id: 0,
                    cookie: 0,
                },
            );
            // SAFETY: the image is open, and the array has this length.
            match check(unsafe {
                (library.rbd_watchers_list)(self.handle, watchers.as_mut_ptr(), &mut length)
            }) {
                Err(Errno(libc::ERANGE)) => {}
                listed => break listed?,
            }
        }
        let addresses = watchers[..length].iter().map(|watcher| {
            // SAFETY: librbd has filled this entry with a NUL-terminated string.
            plain_address(&unsafe { CStr::from_ptr(watcher.address) }.to_string_lossy())
        });
        let addresses = addresses.collect();
        // SAFETY: librbd has filled this many entries, and they are not used again.
        unsafe { (library.rbd_watchers_list_cleanup)(watchers.as_mut_ptr(), length) };
        Ok(addresses)
    }

    /// Returns the parts of `range` whose objects may exist in this image, sorted. A parent's objects do not count.
    pub(crate) fn allocated(&self, range: Range<u64>) -> Answer<Vec<Range<u64>>> {
        type Found = Mutex<Vec<Range<u64>>>;
        unsafe extern "C" fn note(
            offset: u64,
            length: usize,
            _: c_int,
            found: *mut c_void,
        ) -> c_int {
            // SAFETY: the argument is the list below, which outlives the iteration.
            let found = unsafe { &*found.cast::<Found>() };
            found.locked().push(offset..offset + length as u64);
            0
        }
        let found = Found::default();
        let (iterate, argument) = (
            self.client.library.rbd_diff_iterate2,
            (&raw const found).cast_mut().cast(),
        );
        // SAFETY: the image is open, the snapshot is optional, and the callback has the argument's type.
        check(unsafe {
            iterate(
                self.handle,
                null(),
                range.start,
                range.end - range.start,
                0,
                1,
                note,
                argument,
            )
        })?;
        let mut found = std::mem::take(&mut *found.locked());
        found.sort_by_key(|it| it.start);
        Ok(found)
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        let (client, handle, closed) = (self.client.clone(), self.handle, self.closed.clone());
        close_in_background(move || {
            // SAFETY: every request keeps its image, so nothing uses the handle any more. Its client is still open.
            if let Err(error) = check(unsafe { (client.library.rbd_close)(handle) }) {
                tracing::debug!(%error, "closed an RBD image with an error");
            }
            drop(closed);
        });
    }
}

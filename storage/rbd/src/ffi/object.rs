//! Reads and changes RADOS objects and their key-value maps (omaps).

use std::collections::BTreeMap;
use std::ffi::{CStr, c_char, c_int};
use std::ptr::{null, null_mut};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU8, Ordering};

use futures::FutureExt;

use super::completion::{Kind, Slot};
use super::{Answer, Client, Errno, Handle, Library, c_string, check};

/// The default of `osd_max_omap_entries_per_request`.
const PAGE_ENTRIES: u64 = 1024;
/// `LIBRADOS_CMPXATTR_OP_EQ`.
const EQUAL: u8 = 1;
/// A comparison of contents fails with this number plus the offset of the difference.
const MISMATCH_BASE: c_int = 4095;

/// Entries of an omap.
pub(crate) type Entries = BTreeMap<String, Vec<u8>>;

/// One step of an atomic update.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// Fails unless the object exists. Most other steps would create it.
    RequireObject,
    /// Creates the object unless it exists.
    Create,
    /// Requires an omap value. An empty value matches a missing key.
    Expect(&'a str, &'a [u8]),
    /// Requires the object to begin with these bytes.
    ExpectContents(&'a [u8]),
    Set(&'a str, &'a [u8]),
    Unset(&'a str),
    Write(u64, &'a [u8]),
    /// Calls a method of the OSD's `rbd` class.
    CallRbd(&'a CStr, &'a [u8]),
    Remove,
}

struct WriteOperation {
    library: &'static Library,
    handle: Handle,
    /// Receives the result of a comparison of contents. librados requires a place for it.
    compared: Arc<AtomicI32>,
}

struct OmapRead {
    library: &'static Library,
    handle: Handle,
    iterator: Handle,
    has_more: Arc<AtomicU8>,
}

impl Client {
    /// Applies all `changes` or none. Returns `false` if an expectation was not met.
    pub(crate) async fn update(
        self: &Arc<Self>,
        object: &str,
        changes: &[Change<'_>],
    ) -> Answer<bool> {
        self.send_update(object, changes).await?.await
    }

    /// Sends an update, and returns the future of its answer. The OSD applies a client's changes to one object in order.
    pub(crate) async fn send_update(
        self: &Arc<Self>,
        object: &str,
        changes: &[Change<'_>],
    ) -> Answer<impl Future<Output = Answer<bool>> + use<>> {
        let (slot, object, library) = (Slot::reserve(self).await, c_string(object)?, self.library);
        // SAFETY: the call has no preconditions.
        let handle = unsafe { (library.rados_create_write_op)() };
        let mut operation = WriteOperation {
            library,
            handle,
            compared: Arc::default(),
        };
        changes.iter().try_for_each(|it| operation.add(*it))?;
        let operate = library.rados_aio_write_op_operate;
        // SAFETY: the handles are open, the name is NUL-terminated, and the time is optional.
        let mut start =
            |done| unsafe { operate(handle, self.pool(), done, object.as_ptr(), null_mut(), 0) };
        // SAFETY: `start` makes one librados call. The operation has copied its inputs, and owns its output.
        let answer = unsafe { slot.submit(Kind::Rados, operation, &mut start) };
        Ok(answer.map(|answer| match answer {
            Ok(_) => Ok(true),
            Err(Errno(libc::ECANCELED | MISMATCH_BASE..)) => Ok(false),
            Err(error) => Err(error),
        }))
    }

    /// Reads `length` bytes, or fewer at the end of the object.
    pub(crate) async fn read(
        self: &Arc<Self>,
        object: &str,
        offset: u64,
        length: usize,
    ) -> Answer<Vec<u8>> {
        let (slot, object) = (Slot::reserve(self).await, c_string(object)?);
        let mut buffer = vec![0; length];
        let answer = {
            let (read, target) = (self.library.rados_aio_read, buffer.as_mut_ptr());
            // SAFETY: the handles are open, the name is NUL-terminated, and the buffer has this length.
            let mut start =
                |done| unsafe { read(self.pool(), object.as_ptr(), done, target, length, offset) };
            // SAFETY: `start` makes one librados call, which later uses only the buffer's heap memory.
            unsafe { slot.submit(Kind::Rados, buffer, &mut start) }
        };
        let (length, mut buffer) = answer.await?;
        buffer.truncate(length);
        Ok(buffer)
    }

    /// Reads those of `keys` that exist, in one step.
    pub(crate) async fn values(self: &Arc<Self>, object: &str, keys: &[&str]) -> Answer<Entries> {
        let mut read = OmapRead::new(self.library);
        let keys = keys
            .iter()
            .map(|it| c_string(it))
            .collect::<Answer<Vec<_>>>()?;
        {
            let pointers: Vec<_> = keys.iter().map(|it| it.as_ptr()).collect();
            let get = self.library.rados_read_op_omap_get_vals_by_keys;
            // SAFETY: the operation is open and copies the NUL-terminated keys. The step's own status is optional.
            unsafe {
                get(
                    read.handle,
                    pointers.as_ptr(),
                    pointers.len(),
                    &mut read.iterator,
                    null_mut(),
                )
            };
        }
        Ok(self.read_omap(object, read).await?.0)
    }

    pub(crate) async fn value(
        self: &Arc<Self>,
        object: &str,
        key: &str,
    ) -> Answer<Option<Vec<u8>>> {
        Ok(self.values(object, &[key]).await?.remove(key))
    }

    /// Reads the next entries whose keys begin with `prefix` and follow `after`, and whether there are more.
    pub(crate) async fn page(
        self: &Arc<Self>,
        object: &str,
        prefix: &str,
        after: &str,
    ) -> Answer<(Entries, bool)> {
        let (prefix, after) = (c_string(prefix)?, c_string(after)?);
        let mut read = OmapRead::new(self.library);
        // SAFETY: the operation is open, copies the NUL-terminated strings, and owns the flag's heap memory.
        unsafe {
            (self.library.rados_read_op_omap_get_vals2)(
                read.handle,
                after.as_ptr(),
                prefix.as_ptr(),
                PAGE_ENTRIES,
                &mut read.iterator,
                read.has_more.as_ptr(),
                null_mut(),
            );
        }
        self.read_omap(object, read).await
    }

    async fn read_omap(self: &Arc<Self>, object: &str, read: OmapRead) -> Answer<(Entries, bool)> {
        let (slot, object) = (Slot::reserve(self).await, c_string(object)?);
        let (operate, handle) = (self.library.rados_aio_read_op_operate, read.handle);
        // SAFETY: the handles are open, and the name is NUL-terminated.
        let mut start = |done| unsafe { operate(handle, self.pool(), done, object.as_ptr(), 0) };
        // SAFETY: `start` makes one librados call, and the operation owns its outputs.
        let (_, mut read) = unsafe { slot.submit(Kind::Rados, read, &mut start) }.await?;
        let mut entries = Entries::new();
        while let Some((key, value)) = read.next_entry()? {
            entries.insert(key, value);
        }
        Ok((entries, read.has_more.load(Ordering::Relaxed) != 0))
    }
}

impl WriteOperation {
    /// librados copies every input before the call returns.
    fn add(&mut self, change: Change<'_>) -> Answer<()> {
        let (library, handle) = (self.library, self.handle);
        match change {
            // SAFETY: the operation is open.
            Change::RequireObject => unsafe { (library.rados_write_op_assert_exists)(handle) },
            // SAFETY: the operation is open, and the category is unused.
            Change::Create => unsafe { (library.rados_write_op_create)(handle, 0, null()) },
            Change::Expect(key, value) => {
                let (key, compare) = (c_string(key)?, library.rados_write_op_omap_cmp);
                // SAFETY: the operation is open, the key is NUL-terminated, and the value has this length.
                unsafe {
                    compare(
                        handle,
                        key.as_ptr(),
                        EQUAL,
                        value.as_ptr(),
                        value.len(),
                        null_mut(),
                    )
                };
            }
            Change::ExpectContents(data) => {
                let compare = library.rados_write_op_cmpext;
                // SAFETY: the operation is open and owns the result's heap memory, and the data has this length.
                unsafe { compare(handle, data.as_ptr(), data.len(), 0, self.compared.as_ptr()) };
            }
            Change::Set(key, value) => {
                let (key, set) = (c_string(key)?, library.rados_write_op_omap_set);
                // SAFETY: the operation is open, and each array has one element.
                unsafe { set(handle, &key.as_ptr(), &value.as_ptr(), &value.len(), 1) };
            }
            Change::Unset(key) => {
                let key = c_string(key)?;
                // SAFETY: the operation is open, and there is one NUL-terminated key.
                unsafe { (library.rados_write_op_omap_rm_keys)(handle, &key.as_ptr(), 1) };
            }
            Change::Write(offset, data) => {
                // SAFETY: the operation is open, and the data has this length.
                unsafe {
                    (library.rados_write_op_write)(handle, data.as_ptr(), data.len(), offset)
                };
            }
            Change::CallRbd(method, input) => {
                let (call, class) = (library.rados_write_op_exec, c"rbd".as_ptr());
                // SAFETY: the operation is open, the names are NUL-terminated, and the input has this length.
                unsafe {
                    call(
                        handle,
                        class,
                        method.as_ptr(),
                        input.as_ptr(),
                        input.len(),
                        null_mut(),
                    )
                };
            }
            // SAFETY: the operation is open.
            Change::Remove => unsafe { (library.rados_write_op_remove)(handle) },
        }
        Ok(())
    }
}

impl Drop for WriteOperation {
    fn drop(&mut self) {
        // SAFETY: the operation was never submitted, or has been answered.
        unsafe { (self.library.rados_release_write_op)(self.handle) };
    }
}

impl OmapRead {
    fn new(library: &'static Library) -> OmapRead {
        // SAFETY: the call has no preconditions.
        let handle = unsafe { (library.rados_create_read_op)() };
        OmapRead {
            library,
            handle,
            iterator: Handle::NULL,
            has_more: Arc::default(),
        }
    }

    /// The operation must have succeeded.
    fn next_entry(&mut self) -> Answer<Option<(String, Vec<u8>)>> {
        let (mut key, mut value, mut key_length, mut value_length) = (null_mut(), null_mut(), 0, 0);
        let next = self.library.rados_omap_get_next2;
        // SAFETY: the operation has filled the iterator, and the outputs are writable.
        check(unsafe {
            next(
                self.iterator,
                &mut key,
                &mut value,
                &mut key_length,
                &mut value_length,
            )
        })?;
        let copy = |bytes: *mut c_char, length| match length {
            0 => Vec::new(),
            // SAFETY: the iterator owns this many bytes until it is closed.
            _ => unsafe { std::slice::from_raw_parts(bytes.cast::<u8>(), length) }.to_vec(),
        };
        Ok((!key.is_null()).then(|| {
            let key = String::from_utf8_lossy(&copy(key, key_length)).into_owned();
            (key, copy(value, value_length))
        }))
    }
}

impl Drop for OmapRead {
    fn drop(&mut self) {
        // SAFETY: the operation was never submitted, or has been answered.
        unsafe { (self.library.rados_release_read_op)(self.handle) };
        if !self.iterator.0.is_null() {
            // SAFETY: nothing refers to the iterator any more.
            unsafe { (self.library.rados_omap_get_end)(self.iterator) };
        }
    }
}

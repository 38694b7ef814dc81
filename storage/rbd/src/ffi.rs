//! A safe interface to librados and librbd.
//!
//! | Module | Purpose |
//! |---|---|
//! | `library` | Loads both libraries |
//! | `exit` | Keeps the process's exit from crashing in Ceph's threads |
//! | `client` | A connection to one pool |
//! | `completion` | Turns an asynchronous call into a future |
//! | `object` | Reads and changes RADOS objects |
//! | `image` | RBD images |
//!
//! Functions that are not `async` wait for the cluster unless they say otherwise. Every request owns its buffers and
//! handles until Ceph has answered it, so its future may be dropped. Handles are closed on a thread of their own.

#![allow(unsafe_code, reason = "librados and librbd are C libraries")]

mod client;
mod completion;
mod exit;
mod image;
mod library;
mod object;

use std::ffi::{CStr, CString, c_int, c_void};
use std::fmt;

pub(crate) use client::{Client, Cluster, LockOwner};
pub(crate) use image::{EXCLUSIVE_LOCK, Geometry, Image};
pub(crate) use library::Library;
pub(crate) use object::{Change, Entries};

/// The outcome of a call to Ceph.
pub(crate) type Answer<T> = Result<T, Errno>;

/// The outcome of a command. A failure includes Ceph's message.
pub(crate) type Explained<T> = Result<T, (Errno, String)>;

/// A positive error number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Errno(pub c_int);

impl Errno {
    /// Ceph's `EBLOCKLISTED`.
    pub(crate) const BLOCKLISTED: Errno = Errno(libc::ESHUTDOWN);
    pub(crate) const NOT_FOUND: Errno = Errno(libc::ENOENT);

    pub(crate) fn is_denial(self) -> bool {
        matches!(self.0, libc::EPERM | libc::EACCES)
    }
}

impl fmt::Display for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        std::io::Error::from_raw_os_error(self.0).fmt(f)
    }
}

/// Turns "not found" into `None`.
pub(crate) fn optional<T>(answer: Answer<T>) -> Answer<Option<T>> {
    match answer {
        Err(Errno::NOT_FOUND) => Ok(None),
        other => other.map(Some),
    }
}

/// An opaque handle of either library.
#[derive(Clone, Copy)]
#[repr(transparent)]
struct Handle(*mut c_void);

// SAFETY: no handle is bound to a thread.
unsafe impl Send for Handle {}
// SAFETY: clusters, I/O contexts and images lock internally. Other handles are never shared.
unsafe impl Sync for Handle {}

impl Handle {
    const NULL: Handle = Handle(std::ptr::null_mut());
}

fn check(status: c_int) -> Answer<()> {
    count(status as isize).map(drop)
}

fn count(status: isize) -> Answer<usize> {
    usize::try_from(status).map_err(|_| Errno(-status as c_int))
}

fn c_string(text: &str) -> Answer<CString> {
    CString::new(text).map_err(|_| Errno(libc::EINVAL))
}

/// Returns the text before the first NUL.
fn text_of(buffer: &[u8]) -> String {
    let text = CStr::from_bytes_until_nul(buffer).unwrap_or_default();
    text.to_string_lossy().into_owned()
}

/// Removes the protocol from a client's address, because only some of Ceph's interfaces print it.
pub(crate) fn plain_address(address: &str) -> String {
    let mut protocols = ["v1:", "v2:", "any:"].iter();
    let plain = protocols.find_map(|protocol| address.strip_prefix(protocol));
    plain.unwrap_or(address).to_owned()
}

/// Closing waits for the cluster, and would deadlock on one of Ceph's callback threads.
fn close_in_background(close: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new().name("rbd-close".into());
    if let Err(error) = thread.spawn(close) {
        tracing::warn!(%error, "cannot start a thread to close a Ceph handle");
    }
}

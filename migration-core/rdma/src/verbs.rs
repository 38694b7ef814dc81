//! Safe wrappers for the devices and queue pairs of libibverbs. Uses `unsafe` to call that C library.
//!
//! A queue pair owns its buffers and tracks whether each is posted to the card or lent to the caller, so that no caller reads a
//! buffer while the card writes it.
#![allow(unsafe_code)]

mod abi;
mod library;
mod pair;

use std::ffi::CStr;
use std::fmt;
use std::io;
use std::ptr::NonNull;
use std::sync::Arc;

use abi::{Context, DeviceEntry, GID_ROCE_V2, GidEntry, Operations, PORT_ACTIVE, PortAttributes};
use library::Library;

pub use library::Unavailable;
pub use pair::{Done, Peer, QueuePair};

/// Addresses of one device that are looked at.
const GIDS_MAX: usize = 1_024;

/// An open device.
pub struct Device {
    library: &'static Library,
    context: NonNull<Context>,
    operations: Operations,
    name: String,
}

// SAFETY: libibverbs may be called from any thread (ibv_open_device(3) and the others say nothing else, and its own locks are there).
unsafe impl Send for Device {}
// SAFETY: as above; nothing here changes after the device was opened.
unsafe impl Sync for Device {}

/// One of a device's addresses that RoCE v2 can be spoken from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gid {
    /// The address: an IPv6 one, or an IPv4 one in IPv6's form.
    pub gid: [u8; 16],
    /// Its number in the device's table.
    pub index: u8,
    /// The port that has it.
    pub port: u8,
}

/// The devices that the library has found, none of them open.
#[derive(Debug)]
pub struct Found {
    library: &'static Library,
    /// The library's list; null where the kernel has no module for any.
    list: *mut *mut DeviceEntry,
    count: usize,
}

// SAFETY: the list is this object's own, and libibverbs may be called from any thread.
unsafe impl Send for Found {}
// SAFETY: as above; nothing here changes it.
unsafe impl Sync for Found {}

impl Found {
    /// Has the library look; it reads the host's files for it, and loads drivers.
    ///
    /// # Errors
    /// When there is no library to ask.
    pub fn look() -> Result<Found, Unavailable> {
        let library = Library::get()?;
        let mut count = 0;
        // SAFETY: the function writes the number of devices there, and gives a list that is freed when this is dropped.
        let list = unsafe { (library.get_device_list)(&raw mut count) };
        Ok(Found {
            library,
            list,
            count: usize::try_from(count).unwrap_or(0),
        })
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.list.is_null() || self.count == 0
    }

    /// Opens those that this process may use.
    pub fn open(self) -> Vec<Arc<Device>> {
        let places = if self.is_empty() { 0 } else { self.count };
        (0..places).filter_map(|at| self.open_one(at)).collect()
    }

    fn open_one(&self, at: usize) -> Option<Arc<Device>> {
        let library = self.library;
        // SAFETY: the list has `count` entries, and `at` is one of them.
        let entry = unsafe { self.list.add(at) };
        // SAFETY: as above: a pointer to a device, good until the list is freed.
        let entry = unsafe { entry.read() };
        // SAFETY: a device of that list; the name is a part of it.
        let name = unsafe { (library.get_device_name)(entry) };
        // SAFETY: a string that ends in a zero, as ibv_get_device_name(3) promises.
        let name = unsafe { CStr::from_ptr(name) };
        let name = name.to_string_lossy().into_owned();
        // SAFETY: a device of that list; what is open stays so after the list was freed.
        let context = unsafe { (library.open_device)(entry) };
        let Some(context) = NonNull::new(context) else {
            let error = io::Error::last_os_error();
            tracing::warn!(device = name, %error, "cannot open an RDMA device");
            return None;
        };
        // SAFETY: an open device's context, whose operations do not change.
        let operations = unsafe { context.read() }.operations;
        Some(Arc::new(Device {
            library,
            context,
            operations,
            name,
        }))
    }
}

impl Drop for Found {
    fn drop(&mut self) {
        if !self.list.is_null() {
            // SAFETY: the library's list, freed once.
            unsafe { (self.library.free_device_list)(self.list) };
        }
    }
}

impl Device {
    /// Its addresses as they are now, of ports that are up.
    pub fn gids(&self) -> Vec<Gid> {
        let mut entries = vec![GidEntry::default(); GIDS_MAX];
        // SAFETY: an open device, and room for as many entries of that size as are said.
        let found = unsafe {
            (self.library.query_gid_table)(
                self.context.as_ptr(),
                entries.as_mut_ptr(),
                entries.len(),
                0,
                size_of::<GidEntry>(),
            )
        };
        entries.truncate(usize::try_from(found).unwrap_or(0));
        let usable = |entry: &GidEntry| {
            let (index, port) = (entry.index.try_into().ok()?, entry.port.try_into().ok()?);
            (entry.kind == GID_ROCE_V2 && self.mtu(port).is_some()).then_some(Gid {
                gid: entry.gid,
                index,
                port,
            })
        };
        entries.iter().filter_map(usable).collect()
    }

    /// The largest packet that a port carries, as the verbs count them: 1 is 256 bytes, each more twice as much. None where
    /// it is down.
    pub fn mtu(&self, port: u8) -> Option<u8> {
        let mut attributes = PortAttributes::default();
        // SAFETY: an open device, and room for the answer.
        let failed =
            unsafe { (self.library.query_port)(self.context.as_ptr(), port, &raw mut attributes) };
        let up = failed == 0 && attributes.state == PORT_ACTIVE;
        up.then_some(attributes.mtu.try_into().ok()?)
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        // SAFETY: opened by `open_one`; queue pairs hold the device, so there are none any more.
        unsafe { (self.library.close_device)(self.context.as_ptr()) };
    }
}

impl fmt::Debug for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Device({})", self.name)
    }
}

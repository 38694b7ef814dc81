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
pub use pair::{Peer, QueuePair, WorkCompletion};

/// The most addresses that are read from one device.
const GIDS_MAX: usize = 1_024;

/// An open device.
pub struct Device {
    library: &'static Library,
    context: NonNull<Context>,
    operations: Operations,
    name: String,
}

// SAFETY: libibverbs has its own locks, and ibv_open_device(3) and its other pages do not restrict the calling thread.
unsafe impl Send for Device {}
// SAFETY: as above; nothing here changes after the device was opened.
unsafe impl Sync for Device {}

/// A device address that supports RoCE v2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gid {
    /// An IPv6 or IPv4-mapped address.
    pub gid: [u8; 16],
    /// The index in the device's address table.
    pub index: u8,
    pub port: u8,
}

/// The host's RDMA devices, not yet opened.
#[derive(Debug)]
pub struct DeviceList {
    library: &'static Library,
    /// Null if the kernel has no RDMA support.
    list: *mut *mut DeviceEntry,
    count: usize,
}

// SAFETY: the list is this object's own, and libibverbs may be called from any thread.
unsafe impl Send for DeviceList {}
// SAFETY: as above; nothing here changes it.
unsafe impl Sync for DeviceList {}

impl DeviceList {
    /// Lists the devices. The library reads host files and loads drivers for this.
    ///
    /// # Errors
    /// If libibverbs is missing or too old.
    pub fn look() -> Result<DeviceList, Unavailable> {
        let library = Library::get()?;
        let mut count = 0;
        // SAFETY: the function writes the number of devices there, and returns a list that is freed when this is dropped.
        let list = unsafe { (library.get_device_list)(&raw mut count) };
        Ok(DeviceList {
            library,
            list,
            count: usize::try_from(count).unwrap_or(0),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_null() || self.count == 0
    }

    /// Opens the devices that this process may use.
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
        // SAFETY: ibv_get_device_name(3) returns a NUL-terminated string.
        let name = unsafe { CStr::from_ptr(name) };
        let name = name.to_string_lossy().into_owned();
        // SAFETY: `entry` is in the live list. An open device stays valid after the list is freed.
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

impl Drop for DeviceList {
    fn drop(&mut self) {
        if !self.list.is_null() {
            // SAFETY: the library's list, freed once.
            unsafe { (self.library.free_device_list)(self.list) };
        }
    }
}

impl Device {
    /// Returns the current addresses of the ports that are up.
    pub fn gids(&self) -> Vec<Gid> {
        let mut entries = vec![GidEntry::default(); GIDS_MAX];
        // SAFETY: the device is open, and `entries` has the given length and entry size.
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

    /// Returns a port's MTU code (1 is 256 bytes, and each step doubles it), or `None` if the port is down.
    pub fn mtu(&self, port: u8) -> Option<u8> {
        let mut attributes = PortAttributes::default();
        // SAFETY: the device is open, and `attributes` is valid for writes.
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

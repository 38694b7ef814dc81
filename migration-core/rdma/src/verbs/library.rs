//! Loads libibverbs on first use, so that the program also runs on hosts without it.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::fmt;
use std::sync::OnceLock;

use super::abi::{
    CompletionQueue, Context, DeviceEntry, Domain, EventChannel, GidEntry, PairAttributes,
    PairEntry, PairInit, PortAttributes, Region,
};

/// Debian's package `libibverbs1` has it; the drivers are in `ibverbs-providers`.
const NAME: &CStr = c"libibverbs.so.1";

impl fmt::Debug for Library {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Library")
    }
}

/// The reason why libibverbs cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// Not installed.
    #[error("cannot load libibverbs.so.1: install libibverbs1 and ibverbs-providers")]
    NoLibrary,
    /// A function is missing.
    #[error("libibverbs is too old (version 32 is required): {0} is missing")]
    TooOld(&'static str),
}

macro_rules! functions {
    ($($field:ident = $symbol:literal: fn($($argument:ty),*) $(-> $result:ty)?;)*) => {
        /// The library's functions, named without the `ibv_` prefix.
        pub struct Library {
            $(pub $field: unsafe extern "C" fn($($argument),*) $(-> $result)?,)*
        }

        impl Library {
            fn find(library: *mut c_void) -> Result<Library, Unavailable> {
                Ok(Library {
                    $($field: {
                        let found = address(library, $symbol)
                            .ok_or(Unavailable::TooOld($symbol.to_str().unwrap_or_default()))?;
                        // SAFETY: `infiniband/verbs.h` declares this symbol with this signature, and function and data
                        // pointers have the same size.
                        unsafe {
                            std::mem::transmute::<
                                *mut c_void,
                                unsafe extern "C" fn($($argument),*) $(-> $result)?,
                            >(found)
                        }
                    },)*
                })
            }
        }
    };
}

functions! {
    get_device_list = c"ibv_get_device_list": fn(*mut c_int) -> *mut *mut DeviceEntry;
    free_device_list = c"ibv_free_device_list": fn(*mut *mut DeviceEntry);
    get_device_name = c"ibv_get_device_name": fn(*mut DeviceEntry) -> *const c_char;
    open_device = c"ibv_open_device": fn(*mut DeviceEntry) -> *mut Context;
    close_device = c"ibv_close_device": fn(*mut Context) -> c_int;
    query_port = c"ibv_query_port": fn(*mut Context, u8, *mut PortAttributes) -> c_int;
    query_gid_table = c"_ibv_query_gid_table": fn(*mut Context, *mut GidEntry, usize, u32, usize) -> isize;
    alloc_pd = c"ibv_alloc_pd": fn(*mut Context) -> *mut Domain;
    dealloc_pd = c"ibv_dealloc_pd": fn(*mut Domain) -> c_int;
    reg_mr = c"ibv_reg_mr": fn(*mut Domain, *mut c_void, usize, c_int) -> *mut Region;
    dereg_mr = c"ibv_dereg_mr": fn(*mut Region) -> c_int;
    create_comp_channel = c"ibv_create_comp_channel": fn(*mut Context) -> *mut EventChannel;
    destroy_comp_channel = c"ibv_destroy_comp_channel": fn(*mut EventChannel) -> c_int;
    create_cq = c"ibv_create_cq": fn(*mut Context, c_int, *mut c_void, *mut EventChannel, c_int) -> *mut CompletionQueue;
    destroy_cq = c"ibv_destroy_cq": fn(*mut CompletionQueue) -> c_int;
    get_cq_event = c"ibv_get_cq_event": fn(*mut EventChannel, *mut *mut CompletionQueue, *mut *mut c_void) -> c_int;
    ack_cq_events = c"ibv_ack_cq_events": fn(*mut CompletionQueue, u32);
    create_qp = c"ibv_create_qp": fn(*mut Domain, *mut PairInit) -> *mut PairEntry;
    modify_qp = c"ibv_modify_qp": fn(*mut PairEntry, *mut PairAttributes, c_int) -> c_int;
    destroy_qp = c"ibv_destroy_qp": fn(*mut PairEntry) -> c_int;
}

fn address(library: *mut c_void, name: &CStr) -> Option<*mut c_void> {
    // SAFETY: the library stays loaded, and the name is NUL-terminated. Like a linker, dlsym selects the default symbol
    // version.
    let found = unsafe { libc::dlsym(library, name.as_ptr()) };
    (!found.is_null()).then_some(found)
}

impl Library {
    /// Loads the library once. It is never unloaded, because callers keep its function pointers.
    pub fn get() -> Result<&'static Library, Unavailable> {
        static LIBRARY: OnceLock<Result<Library, Unavailable>> = OnceLock::new();
        let opened = LIBRARY.get_or_init(|| {
            // SAFETY: the name is NUL-terminated, and the library's initializers are safe to run in any program.
            let library = unsafe { libc::dlopen(NAME.as_ptr(), libc::RTLD_NOW) };
            if library.is_null() {
                return Err(Unavailable::NoLibrary);
            }
            Library::find(library)
        });
        opened.as_ref().map_err(Clone::clone)
    }
}

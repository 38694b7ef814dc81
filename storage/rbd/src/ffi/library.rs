//! Loads librados and librbd on first use, so that the program also runs on hosts without Ceph.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::OnceLock;

use super::Handle;

/// The reason why Ceph's libraries cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("cannot load {0}: install the packages librbd1 and librados2")]
    Missing(String),
    #[error("librbd is too old ({0} is missing): upgrade the package librbd1 to Ceph 16 or later")]
    TooOld(&'static str),
}

type Text = *const c_char;
pub(super) type Callback = unsafe extern "C" fn(Handle, *mut c_void);
type ExtentCallback = unsafe extern "C" fn(u64, usize, c_int, *mut c_void) -> c_int;
type ProgressCallback = extern "C" fn(u64, u64, *mut c_void) -> c_int;

/// `rbd_image_watcher_t`.
#[derive(Clone, Copy)]
#[repr(C)]
pub(super) struct Watcher {
    pub(crate) address: *mut c_char,
    pub(crate) id: i64,
    pub(crate) cookie: u64,
}

macro_rules! functions {
    ($($name:ident($($argument:ty),*) $(-> $result:ty)?;)*) => {
        /// The functions of both libraries.
        pub(crate) struct Library {
            $(pub(super) $name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)*
        }

        impl Library {
            fn find(libraries: [Handle; 2]) -> Result<Library, LoadError> {
                Ok(Library {
                    $($name: {
                        let found = address(libraries, stringify!($name))?;
                        // SAFETY: `librados.h` or `librbd.h` declares this symbol with this signature, and function
                        // and data pointers have the same size.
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
    rados_create2(*mut Handle, Text, Text, u64) -> c_int;
    rados_conf_read_file(Handle, Text) -> c_int;
    rados_conf_set(Handle, Text, Text) -> c_int;
    rados_connect(Handle) -> c_int;
    rados_shutdown(Handle);
    rados_getaddrs(Handle, *mut *mut c_char) -> c_int;
    rados_wait_for_latest_osdmap(Handle) -> c_int;
    rados_mon_command(Handle, *const Text, usize, Text, usize, *mut *mut c_char, *mut usize, *mut *mut c_char, *mut usize) -> c_int;
    rados_buffer_free(*mut c_char);
    rados_ioctx_create(Handle, Text, *mut Handle) -> c_int;
    rados_ioctx_set_namespace(Handle, Text);
    rados_ioctx_destroy(Handle);
    rados_set_pool_full_try(Handle);
    rados_stat(Handle, Text, *mut u64, *mut libc::time_t) -> c_int;
    rados_list_lockers(Handle, Text, Text, *mut c_int, *mut u8, *mut usize, *mut u8, *mut usize, *mut u8, *mut usize, *mut u8, *mut usize) -> isize;
    rados_break_lock(Handle, Text, Text, Text, Text) -> c_int;

    rados_aio_create_completion2(*mut c_void, Callback, *mut Handle) -> c_int;
    rados_aio_get_return_value(Handle) -> c_int;
    rados_aio_release(Handle);
    rados_aio_read(Handle, Text, Handle, *mut u8, usize, u64) -> c_int;
    rados_create_read_op() -> Handle;
    rados_release_read_op(Handle);
    rados_read_op_omap_get_vals2(Handle, Text, Text, u64, *mut Handle, *mut u8, *mut c_int);
    rados_read_op_omap_get_vals_by_keys(Handle, *const Text, usize, *mut Handle, *mut c_int);
    rados_aio_read_op_operate(Handle, Handle, Handle, Text, c_int) -> c_int;
    rados_omap_get_next2(Handle, *mut *mut c_char, *mut *mut c_char, *mut usize, *mut usize) -> c_int;
    rados_omap_get_end(Handle);
    rados_create_write_op() -> Handle;
    rados_release_write_op(Handle);
    rados_write_op_assert_exists(Handle);
    rados_write_op_create(Handle, c_int, Text);
    rados_write_op_cmpext(Handle, *const u8, usize, u64, *mut c_int);
    rados_write_op_write(Handle, *const u8, usize, u64);
    rados_write_op_remove(Handle);
    rados_write_op_exec(Handle, Text, Text, *const u8, usize, *mut c_int);
    rados_write_op_omap_cmp(Handle, Text, u8, *const u8, usize, *mut c_int);
    rados_write_op_omap_set(Handle, *const Text, *const *const u8, *const usize, usize);
    rados_write_op_omap_rm_keys(Handle, *const Text, usize);
    rados_aio_write_op_operate(Handle, Handle, Handle, Text, *mut libc::time_t, c_int) -> c_int;

    rbd_image_options_create(*mut Handle);
    rbd_image_options_set_uint64(Handle, c_int, u64) -> c_int;
    rbd_image_options_destroy(Handle);
    rbd_create4(Handle, Text, u64, Handle) -> c_int;
    rbd_rename(Handle, Text, Text) -> c_int;
    rbd_remove(Handle, Text) -> c_int;
    rbd_open_by_id(Handle, Text, *mut Handle, Text) -> c_int;
    rbd_open_by_id_read_only(Handle, Text, *mut Handle, Text) -> c_int;
    rbd_close(Handle) -> c_int;
    rbd_get_size(Handle, *mut u64) -> c_int;
    rbd_get_features(Handle, *mut u64) -> c_int;
    rbd_get_overlap(Handle, *mut u64) -> c_int;
    rbd_get_stripe_unit(Handle, *mut u64) -> c_int;
    rbd_get_stripe_count(Handle, *mut u64) -> c_int;
    rbd_update_features(Handle, u64, u8) -> c_int;
    rbd_resize2(Handle, u64, bool, ProgressCallback, *mut c_void) -> c_int;
    rbd_lock_acquire(Handle, c_int) -> c_int;
    rbd_lock_release(Handle) -> c_int;
    rbd_is_exclusive_lock_owner(Handle, *mut c_int) -> c_int;
    rbd_watchers_list(Handle, *mut Watcher, *mut usize) -> c_int;
    rbd_watchers_list_cleanup(*mut Watcher, usize);
    rbd_diff_iterate2(Handle, Text, u64, u64, u8, u8, ExtentCallback, *mut c_void) -> c_int;

    rbd_aio_create_completion(*mut c_void, Callback, *mut Handle) -> c_int;
    rbd_aio_get_return_value(Handle) -> isize;
    rbd_aio_release(Handle);
    rbd_aio_read(Handle, u64, usize, *mut u8, Handle) -> c_int;
    rbd_aio_write2(Handle, u64, usize, *const u8, Handle, c_int) -> c_int;
    rbd_aio_write_zeroes(Handle, u64, usize, Handle, c_int, c_int) -> c_int;
    rbd_aio_flush(Handle, Handle) -> c_int;
}

impl Library {
    /// Loads the libraries. They are never unloaded. A failure is not remembered, so installing them needs no restart.
    pub(crate) fn get() -> Result<&'static Library, LoadError> {
        static LIBRARY: OnceLock<Library> = OnceLock::new();
        if let Some(library) = LIBRARY.get() {
            return Ok(library);
        }
        let library = Library::find([load(c"librados.so.2")?, load(c"librbd.so.1")?])?;
        Ok(LIBRARY.get_or_init(|| library))
    }
}

fn load(name: &CStr) -> Result<Handle, LoadError> {
    // SAFETY: the name is NUL-terminated, and the library's initializers are safe to run in any program.
    let library = unsafe { libc::dlopen(name.as_ptr(), libc::RTLD_NOW) };
    if library.is_null() {
        return Err(LoadError::Missing(name.to_string_lossy().into_owned()));
    }
    Ok(Handle(library))
}

fn address(libraries: [Handle; 2], name: &'static str) -> Result<*mut c_void, LoadError> {
    let symbol = format!("{name}\0");
    // SAFETY: the libraries stay loaded, and the name is NUL-terminated. dlsym selects the default symbol version.
    let look_up = |library: Handle| unsafe { libc::dlsym(library.0, symbol.as_ptr().cast()) };
    let found = libraries.into_iter().map(look_up).find(|it| !it.is_null());
    found.ok_or(LoadError::TooOld(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_old_library_names_the_package() {
        let missing = load(c"librbd-absent.so.1").err().unwrap();
        let other = load(c"libc.so.6").unwrap();
        let old = Library::find([other, other]).err().unwrap();
        assert!(matches!(old, LoadError::TooOld(_)));
        for error in [missing, old] {
            assert!(error.to_string().contains("librbd1"), "{error}");
        }
    }
}

//! Keeps the process's exit from crashing in Ceph's threads.
//!
//! `exit` runs the libraries' C++ destructors, and a client's thread that then reads an option aborts the process. A
//! client cannot be shut down first while its cluster hangs. So if one is left, the process ends before the destructors.

use std::ffi::{c_int, c_void};
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};

static CLIENTS: AtomicUsize = AtomicUsize::new(0);

type Handler = extern "C" fn(c_int, *mut c_void);
type OnExit = unsafe extern "C" fn(Handler, *mut c_void) -> c_int;

/// Counts a client whose threads may be running.
pub(super) struct ExitGuard(());

impl ExitGuard {
    /// The libraries must be loaded, because the handler that is registered last runs first.
    pub(super) fn new() -> ExitGuard {
        static REGISTERED: Once = Once::new();
        REGISTERED.call_once(register);
        CLIENTS.fetch_add(1, Ordering::SeqCst);
        ExitGuard(())
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        CLIENTS.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Unlike `atexit`, `on_exit` passes the exit status. It is looked up because only glibc has it.
fn register() {
    // SAFETY: the name is NUL-terminated.
    let found = unsafe { libc::dlsym(libc::RTLD_DEFAULT, c"on_exit".as_ptr()) };
    // SAFETY: `stdlib.h` declares this signature, and a null pointer becomes `None`.
    if let Some(on_exit) = unsafe { std::mem::transmute::<*mut c_void, Option<OnExit>>(found) } {
        // SAFETY: the handler ignores its argument.
        unsafe { on_exit(skip_destructors, std::ptr::null_mut()) };
    }
}

extern "C" fn skip_destructors(status: c_int, _: *mut c_void) {
    if CLIENTS.load(Ordering::SeqCst) > 0 {
        // SAFETY: the process is already exiting, and Rust has flushed its standard output.
        unsafe { libc::_exit(status) };
    }
}

//! Work that must go on while other work waits for guest memory.
//!
//! A machine may run before all of its memory is there ([`migration_core::PostCopyPages`]). Whoever touches what is missing waits, with its
//! thread, until that has come. So what brings it never shares a thread with what may wait for it.

use std::io;

use tokio::runtime::{Builder, Handle};

/// Threads of one kind of work: with one of them waiting there is another.
const THREADS: usize = 2;

/// Threads of their own for one kind of work, until the process ends.
///
/// # Errors
/// When the host has none left.
pub fn threads(name: &str) -> io::Result<Handle> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(THREADS)
        .thread_name(name)
        .enable_all()
        .build()?;
    // What runs there may wait for ever, and nobody could wait for its end.
    let runtime = Box::leak(Box::new(runtime));
    Ok(runtime.handle().clone())
}

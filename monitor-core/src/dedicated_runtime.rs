//! Dedicated threads for work that must continue while other threads wait for guest memory.
//!
//! With post-copy ([`migration_core::PostCopyPages`]), a thread that touches a missing page blocks until the page arrives. The code
//! that fetches pages must therefore never share a thread with code that may touch them.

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

//! Dedicated threads for work that must continue while other threads wait for guest memory.
//!
//! With post-copy ([`migration_core::PostCopyPages`]), a thread that touches a missing page blocks until the page arrives. The code
//! that fetches pages must therefore never share a thread with code that may touch them.

use std::io;

use tokio::runtime::{Builder, Handle};

/// One thread stays available while the other blocks.
const THREADS: usize = 2;

/// Starts a runtime that lasts until the process exits.
pub fn threads(name: &str) -> io::Result<Handle> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(THREADS)
        .thread_name(name)
        .enable_all()
        .build()?;
    // Tasks may block forever, so dropping the runtime could hang.
    let runtime = Box::leak(Box::new(runtime));
    Ok(runtime.handle().clone())
}

//! `clusterctl`, the command line of Baton.

#![forbid(unsafe_code)]

use std::process::ExitCode;

/// glibc returns large blocks to the kernel at once, so bulk data would fault in fresh pages for every message.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    clusterctl::main(build_version::version!())
}

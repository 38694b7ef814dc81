//! Host utilities that all programs share. For hexadecimal text, use the `hex` crate.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`lock`] | Locking that ignores poisoning |
//! | [`error_chain`] | An error with its causes |
//! | [`file_fault`] | A file server's failures that no retry cures |
//! | [`atomic_file`] | Crash-safe file replacement |
//! | [`clock`] | Host clocks, which tests can shift |
//! | [`core_dump`] | Disables core dumps |
//! | [`failpoint`] | Fault injection for tests |
//! | [`guests`] | Detects KVM and user mode |
//! | `task` | [`spawn`] and [`spawn_blocking`], which generate less code than tokio's |
//! | [`testing`] | Waits in tests, and skips them |

#![forbid(unsafe_code)]

pub mod atomic_file;
pub mod clock;
pub mod core_dump;
pub mod error_chain;
pub mod failpoint;
pub mod file_fault;
pub mod guests;
pub mod lock;
mod task;
pub mod testing;

pub use task::{spawn, spawn_blocking};

//! Disables core dumps, because a daemon's memory contains keys, tickets and guest memory.

use nix::sys::resource::{Resource, setrlimit};

/// Disables core dumps for this process and its children (RLIMIT_CORE). Call this at startup.
pub fn rule_out() {
    if let Err(error) = setrlimit(Resource::RLIMIT_CORE, 0, 0) {
        // Logging has not started yet. Lowering a limit should never fail.
        eprintln!("cannot disable core dumps: {error}");
    }
}

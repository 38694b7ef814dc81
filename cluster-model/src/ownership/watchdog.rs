//! Decides when a host arms and feeds its watchdog to protect shared directories, such as those of a cluster file
//! system.
//!
//! No server rejects a former owner there, so hosts fence themselves (fence class `time`). A host pauses its VMs when
//! its lease expires, and its hardware watchdog resets it if that fails.
//!
//! ```text
//!  last renewal        lease runs out: machines stop      reset, if one did not       others may write
//!       |------- freeze -------|---------- up to WATCHDOG_MS_MAX ------|                      |
//!                              |-- counted as lost --|------- a takeover's settle time -------|
//! ```

/// A watchdog that was not fed resets its host after this long at most, ms.
pub const WATCHDOG_MS_MAX: u32 = 60_000;
/// `clusterd` has at least this long to restart before its host is reset, ms.
pub const WATCHDOG_MS_MIN: u32 = 30_000;
/// The settle time after the loss of a host with a watchdog. The lease expired before the loss, so the reset precedes
/// the end of this wait.
pub const TAKEOVER_MS: u32 = WATCHDOG_MS_MAX + 5_000;

/// The device timeout that Baton requests, ms.
pub const DEVICE_TIMEOUT_MS: u32 = 10_000;
/// A safety check that began at most this long ago permits one keepalive with any timeout, ms. [`TAKEOVER_MS`] has room for it.
pub const FRESH_MS: u32 = 2_000;

/// How long after the last successful safety check a device with this timeout is still fed, ms.
///
/// The timeout counts twice, because the kernel feeds the device once more if the process that holds it dies.
pub fn grace_ms(timeout_ms: u32) -> u32 {
    WATCHDOG_MS_MAX.saturating_sub(timeout_ms.saturating_mul(2))
}

/// The required state of a host's watchdog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchdogState {
    /// No VM needs the watchdog, and no write is in flight.
    Disarmed,
    /// Armed and fed.
    Fed,
    /// Armed but not fed, because a write without a lease is possible. The host resets if this lasts.
    Left,
}

/// Returns the required watchdog state.
///
/// - `machines`: a VM on this host has a disk in a shared directory.
/// - `safe`: every such VM without a lease is paused, and all its writes have left the host.
pub fn dog(machines: bool, safe: bool) -> WatchdogState {
    match (machines, safe) {
        (false, true) => WatchdogState::Disarmed,
        (true, true) => WatchdogState::Fed,
        (_, false) => WatchdogState::Left,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::ids::NodeId;
    use crate::replicated::command::Command;
    use crate::replicated::state::{ClusterState, FenceClass};
    use crate::testing::{World, name};

    #[test]
    fn watchdog_is_fed_only_while_safe() {
        for (machines, safe, due) in [
            (false, true, WatchdogState::Disarmed),
            (true, true, WatchdogState::Fed),
            // The last VM is gone, but its writes are still in flight.
            (false, false, WatchdogState::Left),
            (true, false, WatchdogState::Left),
        ] {
            assert_eq!(dog(machines, safe), due);
        }
    }

    #[test]
    fn reset_falls_between_restart_and_takeover() {
        for timeout_ms in (1_000..=WATCHDOG_MS_MAX).step_by(1_000) {
            let reset_ms = grace_ms(timeout_ms).max(FRESH_MS) + timeout_ms;
            assert!(
                (WATCHDOG_MS_MIN..TAKEOVER_MS).contains(&reset_ms),
                "{timeout_ms}"
            );
            let after_holder_death_ms = reset_ms + timeout_ms;
            assert!(timeout_ms > WATCHDOG_MS_MIN || after_holder_death_ms < TAKEOVER_MS);
        }
    }

    #[test]
    fn time_fence_needs_watchdogs_on_all_nodes() {
        let mut world = World::new(3, 1_024);
        let mut add = |label: &str, nodes: &[u64]| {
            let nodes: BTreeSet<NodeId> = nodes.iter().map(|node| NodeId(*node)).collect();
            world.done(Command::AddVolume {
                name: name(label),
                url: format!("dir:/mnt/{label}"),
                uuid: label.into(),
                // The broker reports this for every directory.
                fence: FenceClass::None,
                settle_ms: 0,
                size_bytes: 1 << 40,
                nodes,
                tls_ca: None,
            });
        };
        add("everywhere", &[]);
        add("two", &[1, 2]);
        add("own", &[1]);
        let state = &mut world.state;
        let fences = |state: &ClusterState| {
            let fence = |label: &str| {
                let volume = state.volumes.values().find(|one| one.name == name(label));
                state.fence_of(volume.unwrap())
            };
            ["everywhere", "two", "own", "shared"].map(fence)
        };
        let (none, time, token) = (FenceClass::None, FenceClass::Time, FenceClass::GidToken);
        assert_eq!(fences(state), [none, none, none, token]);
        for (node, due) in [
            (1, [none, none, none, token]),
            (2, [none, time, none, token]),
            (3, [time, time, none, token]),
        ] {
            state.nodes.get_mut(&NodeId(node)).unwrap().facts.watchdog = true;
            assert_eq!(fences(state), due, "n{node}");
        }
    }
}

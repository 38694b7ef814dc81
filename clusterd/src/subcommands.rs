//! The subcommands of `clusterd`, which run beside the daemon or in its place.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`local_client`] | Calls the daemon from another process on its host |
//! | [`join`] | `clusterd join` |
//! | [`announce`] | `clusterd announce` |
//! | [`recover`] | Recovery of trust or quorum |
//! | [`host_stop`] | Evacuates or stops VMs when the host shuts down |

pub mod announce;
pub mod host_stop;
pub mod join;
pub mod local_client;
pub mod recover;

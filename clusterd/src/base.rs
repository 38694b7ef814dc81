//! The configuration, the clock, the Raft log and other parts that depend on no running service.
//!
//! | Module | Purpose |
//! |---|---|
//! | `grpc_methods` | Macros that implement gRPC services |
//! | [`clock`] | Boot time and wall time |
//! | `time_zones` | Reads the host's time zone database |
//! | `shortage` | Reads facts about the host despite a lack of file descriptors |
//! | `faults` | Broken optional parts and expiring certificates |
//! | [`fencing`] | Runs fence agents |
//! | [`watchdog_device`] | The Linux watchdog API |
//! | [`option_types`] | Option types that `config` shares with higher layers |
//! | [`config`] | Command line and configuration file |
//! | [`identity`] | The node's ID and incarnation |
//! | [`log`] | Proposals to the Raft log, and reads of its state |
//! | [`telemetry`] | Logging and traces |

pub mod clock;
pub mod config;
pub(crate) mod faults;
pub mod fencing;
pub(crate) mod grpc_methods;
pub mod identity;
pub mod log;
pub mod option_types;
pub(crate) mod shortage;
pub mod telemetry;
pub(crate) mod time_zones;
pub mod watchdog_device;

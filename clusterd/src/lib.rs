//! The node daemon, which replicates the cluster state and runs this host's VMs accordingly.
//!
//! ```text
//!  node                startup, cluster creation, joining and shutdown
//!  ├ raft, net         the Raft log; all connections between nodes
//!  ├ trust             certificates, the TLS listener and the issuing key
//!  ├ lease             both sides of the node lease, and node reports
//!  ├ agent             reconciles this host with the state; only `permit` lets a guest run
//!  ├ host              monitors, their confinement and the storage broker
//!  ├ controllers       the leader's background decisions
//!  ├ check, join       host checks, before and after joining
//!  ├ backup            backups of the cluster state
//!  ├ operations        copies the data of clones, VM backups and restores
//!  ├ remote            communicates with paired clusters
//!  ├ volume_files      private files on volumes, through the storage broker
//!  ├ event_logger      writes events and audit records to the daemon log
//!  ├ metrics, load     Prometheus metrics; the recent load of each VM
//!  ├ telemetry         logging and traces
//!  ├ webhook           notifications about alerts
//!  ├ service           notifications to systemd
//!  ├ https               connects the REST API and web console of the `web` crate
//!  ├ peer_service      the API for other nodes
//!  └ admin             the API for clusterctl
//! ```
//! `join`, `recover` and `host_stop` run as separate processes, and call the daemon through `local_client`.

pub mod admin;
pub mod agent;
pub mod backup;
pub mod check;
pub mod clock;
pub mod config;
pub mod controllers;
pub mod event_logger;
pub mod fencing;
pub mod host;
pub mod host_stop;
pub mod https;
pub mod identity;
pub mod join;
pub mod lease;
mod load;
pub mod local_client;
pub mod log;
pub mod metrics;
pub mod net;
pub mod node;
mod operations;
pub mod peer_service;
pub mod recover;
mod remote;
pub mod service;
pub mod telemetry;
pub mod trust;
pub mod volume_files;
pub mod webhook;

pub use raft;

// Former names, kept for programs that use them.
#[doc(hidden)]
pub use {event_logger as chronicle, local_client as own_daemon};

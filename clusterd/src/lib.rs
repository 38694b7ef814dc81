//! The node daemon: the replicated log, and what a node does with it.
//!
//! ```text
//!  node        uninitialised or member; what the admin API works with
//!  ├ raft, net         the log; the one place where nodes connect
//!  ├ trust             who is at the other end: certificates, the door, the issuing key
//!  ├ lease             the node's lease, from both sides, and its reports
//!  ├ agent             makes this host agree with the log; `permit` is the one way by which a guest runs
//!  ├ host              its means: monitors, their confinement, the storage broker
//!  ├ controllers       what the leader does by itself
//!  ├ check, join       whether this host is fit to be a node, before it joins and after
//!  ├ backup            copies of the cluster's state, and what can be made of them
//!  ├ operations        copies the data of clones, VM backups and restores
//!  ├ volume_files      private files on volumes, through the storage broker
//!  ├ chronicle         what happened, in the node's own log
//!  ├ service           what the service manager hears of it
//!  ├ peer_service      what other nodes ask
//!  └ admin             what people ask
//! ```
//! `join`, `recover` and `host_stop` are other processes of this program: they ask the daemon by `local_client`.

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
pub mod identity;
pub mod join;
pub mod lease;
pub mod local_client;
pub mod log;
pub mod metrics;
pub mod net;
pub mod node;
mod operations;
pub mod peer_service;
pub mod recover;
pub mod service;
pub mod telemetry;
pub mod trust;
pub mod volume_files;

pub use raft;

// Former names, kept for programs that use them.
#[doc(hidden)]
pub use {event_logger as chronicle, local_client as own_daemon};

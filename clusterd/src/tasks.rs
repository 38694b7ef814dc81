//! The background work of a member.
//!
//! | Module | Purpose |
//! |---|---|
//! | `load` | Shares the balancer's load statistics with the leader |
//! | `history` | A month of the resource usage of VMs, hosts and volumes |
//! | `remote` | Sends requests to paired clusters |
//! | [`agent`] | Reconciles this host with the state; only `permit` lets a guest run |
//! | [`controllers`] | The leader's background decisions |
//! | `operations` | Copies the data of clones, VM backups and restores |
//! | `replica` | Sends and receives the disks of replicas |
//! | `file_restore` | Reads files from VM backups through a disposable VM |
//! | `fault_monitor` | Checks the optional parts and certificates of this node |
//! | [`event_logger`] | Writes events and audit records to the daemon log |
//! | [`service`] | Communicates with systemd |

pub mod agent;
pub mod controllers;
pub mod event_logger;
pub(crate) mod fault_monitor;
pub(crate) mod file_restore;
pub(crate) mod history;
pub(crate) mod load;
pub(crate) mod operations;
pub(crate) mod remote;
pub(crate) mod replica;
pub mod service;

//! The node daemon, which replicates the cluster state and runs this host's VMs accordingly.
//!
//! | Module | Purpose | Layer |
//! |---|---|---|
//! | `grpc_methods` | Macros that implement gRPC services | Base |
//! | [`clock`] | Boot time and wall time | Base |
//! | `time_zones` | Reads the host's time zone database | Base |
//! | `shortage` | Reads facts about the host despite a lack of file descriptors | Base |
//! | `faults` | Broken optional parts and expiring certificates | Base |
//! | [`fencing`] | Runs fence agents | Base |
//! | [`watchdog_device`] | The Linux watchdog API | Base |
//! | [`option_types`] | Option types that `config` shares with higher layers | Base |
//! | [`config`] | Command line and configuration file | Base |
//! | [`identity`] | The node's ID and incarnation | Base |
//! | [`log`] | Proposals to the Raft log, and reads of its state | Base |
//! | [`telemetry`] | Logging and traces | Base |
//! | [`certificates`] | Keys, certificates and the certificate authority | Resources |
//! | [`net`] | All connections between nodes, and the TLS listener | Resources |
//! | [`node_lease`] | The lease that this node holds | Resources |
//! | [`host`] | Monitors, their confinement, the storage broker and the watchdog | Resources |
//! | [`lease`] | Renews and grants leases; node reports | Resources |
//! | [`trust`] | Joins, certificate renewal and peer authorization | Resources |
//! | [`check`] | Host checks, before and after joining | Resources |
//! | [`backup`] | Backups of the cluster state | Resources |
//! | `activity` | Audits refusals, consoles and downloads | Resources |
//! | [`member`] | Handles that the tasks and APIs of a running node share | Member |
//! | `secrets` | Decrypts the stored secrets for external servers | Clients |
//! | `ldap` | Finds accounts and groups in a directory | Clients |
//! | `smtp` | Sends one mail | Clients |
//! | `load` | Shares the balancer's load statistics with the leader | Tasks |
//! | `history` | A month of the resource usage of VMs, hosts and volumes | Tasks |
//! | `remote` | Sends requests to paired clusters | Tasks |
//! | [`agent`] | Reconciles this host with the state; only `permit` lets a guest run | Tasks |
//! | [`controllers`] | The leader's background decisions | Tasks |
//! | `operations` | Copies the data of clones, VM backups and restores | Tasks |
//! | `replica` | Sends and receives the disks of replicas | Tasks |
//! | `file_restore` | Reads files from VM backups through a disposable VM | Tasks |
//! | `fault_monitor` | Checks the optional parts and certificates of this node | Tasks |
//! | [`event_logger`] | Writes events and audit records to the daemon log | Tasks |
//! | [`service`] | Communicates with systemd | Tasks |
//! | [`peer_service`] | The API for other nodes | APIs |
//! | `remote_service` | The API for paired clusters | APIs |
//! | [`admin`] | The API for `clusterctl` | APIs |
//! | [`https`] | Connects the REST API and console of the `web` crate | APIs |
//! | [`metrics`] | Prometheus metrics | APIs |
//! | [`webhook`] | Notifications about alerts | APIs |
//! | `mail` | Alerts by mail | APIs |
//! | [`node`] | Startup, cluster creation, joining and shutdown | Startup |
//! | [`local_client`] | Calls the daemon from another process on its host | Subcommands |
//! | [`join`] | `clusterd join` | Subcommands |
//! | [`announce`] | `clusterd announce` | Subcommands |
//! | [`recover`] | Recovery of trust or quorum | Subcommands |
//! | [`host_stop`] | Evacuates or stops VMs when the host shuts down | Subcommands |
//!
//! Each module imports only from earlier rows.

mod activity;
pub mod admin;
pub mod agent;
pub mod announce;
pub mod backup;
pub mod certificates;
pub mod check;
pub mod clock;
pub mod config;
pub mod controllers;
pub mod event_logger;
mod fault_monitor;
mod faults;
pub mod fencing;
mod file_restore;
mod grpc_methods;
mod history;
pub mod host;
pub mod host_stop;
pub mod https;
pub mod identity;
pub mod join;
mod ldap;
pub mod lease;
mod load;
pub mod local_client;
pub mod log;
mod mail;
pub mod member;
pub mod metrics;
pub mod net;
pub mod node;
pub mod node_lease;
mod operations;
pub mod option_types;
pub mod peer_service;
pub mod recover;
mod remote;
mod remote_service;
mod replica;
mod secrets;
pub mod service;
mod shortage;
mod smtp;
pub mod telemetry;
mod time_zones;
pub mod trust;
pub mod watchdog_device;
pub mod webhook;

pub use raft;

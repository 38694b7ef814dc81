//! What a node holds and operates: its certificates, connections, lease, monitors and broker.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`certificates`] | Keys, certificates and the certificate authority |
//! | [`net`] | All connections between nodes, and the TLS listener |
//! | [`node_lease`] | The lease that this node holds |
//! | [`host`] | Monitors, their confinement, the storage broker and the watchdog |
//! | [`lease`] | Renews and grants leases; node reports |
//! | [`trust`] | Joins, certificate renewal and peer authorization |
//! | [`check`] | Host checks, before and after joining |
//! | [`backup`] | Backups of the cluster state |
//! | `activity` | Audits refusals, consoles and downloads |

pub(crate) mod activity;
pub mod backup;
pub mod certificates;
pub mod check;
pub mod host;
pub mod lease;
pub mod net;
pub mod node_lease;
pub mod trust;

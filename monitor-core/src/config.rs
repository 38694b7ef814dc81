//! The hypervisor-independent configuration of a monitor. The driver reads the rest of the machine file.

use std::net::SocketAddr;

use cluster_model::ids::{MigrationId, Token, VmId};
use cluster_model::replicated::state::{OnEnd, PowerRequests};
use migration_core::Ticket;

/// The hypervisor-independent part of a monitor's configuration.
#[derive(Clone, Debug)]
pub struct MonitorConfig {
    pub vm: VmId,
    pub vm_name: String,
    /// The token that its disks were opened under.
    pub token: Token,
    /// The action to take when the guest resets itself.
    pub on_reboot: OnEnd,
    /// The power actions in effect at startup.
    pub wishes: PowerRequests,
    /// Set on a migration's destination.
    pub incoming: Option<Incoming>,
}

/// The migration that a destination expects.
#[derive(Clone, Debug)]
pub struct Incoming {
    pub migration: MigrationId,
    /// The number that the source presents. It differs if the source is in another cluster.
    pub source_migration: MigrationId,
    /// The single-use secret that admits the source.
    pub ticket: Ticket,
    /// The addresses for migration connections. Port 0 selects a free port.
    pub listen: Vec<SocketAddr>,
}

//! The hypervisor-independent configuration of a monitor. The driver reads the rest of the machine file.

use std::net::SocketAddr;

use cluster_model::ids::{MigrationId, Token, VmId};
use cluster_model::replicated::state::{OnEnd, Wishes};
use migration_core::Ticket;

// Former name, kept for compatibility.
#[doc(hidden)]
pub use self::MonitorConfig as Told;

/// The hypervisor-independent part of a monitor's configuration.
#[derive(Clone, Debug)]
pub struct MonitorConfig {
    /// The machine.
    pub vm: VmId,
    /// Its name.
    pub vm_name: String,
    /// The token that its disks were opened under.
    pub token: Token,
    /// What follows when its guest resets itself.
    pub on_reboot: OnEnd,
    /// What is wanted of it as it begins.
    pub wishes: Wishes,
    /// Set on a migration's destination.
    pub incoming: Option<Incoming>,
}

/// What a destination waits for.
#[derive(Clone, Debug)]
pub struct Incoming {
    /// The migration.
    pub migration: MigrationId,
    /// The number that the source presents. It differs if the source is in another cluster.
    pub source_migration: MigrationId,
    /// Who shows it is let in, once.
    pub ticket: Ticket,
    /// Where the memory stream is accepted; port 0 takes a free one.
    pub listen: Vec<SocketAddr>,
}

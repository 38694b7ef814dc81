//! The resources of a node that is in a cluster. Each task receives only the parts that it uses.

pub(crate) mod deferred_service;
mod handle;
mod measurements;
mod startup;

pub(crate) use handle::Shared;
pub use handle::{AskError, NodeHandle};
pub use measurements::{Handover, Measured, Measurements};
pub(crate) use startup::BEGIN_TIMEOUT;
pub use startup::{BeginError, MetricsError, NewCluster, NodeError, OldVolume};

use std::sync::Arc;

use cluster_model::ClusterState;

use crate::certificates::CertificateStore;
use crate::host::Host;
use crate::host::networks::addresses_on;
use crate::identity::Identity;
use crate::lease::leader::Leader;
use crate::lease::report::Seen;
use crate::log::Log;
use crate::net::Dialer;
use crate::node_lease::Lease;
use crate::{check, trust};

/// A node that belongs to a cluster.
#[derive(Clone, Debug)]
pub struct Member {
    /// Who it is.
    pub me: Identity,
    /// Its log.
    pub log: Log,
    /// Its means on its host.
    pub host: Host,
    /// Its lease.
    pub lease: Lease,
    /// What it keeps for when it leads.
    pub leader: Leader,
    /// Its way to other nodes.
    pub dialer: Dialer,
    /// Its certificate, and whom it believes.
    pub keeper: CertificateStore,
    /// What it measured of migrations.
    pub measured: Measurements,
}

impl Member {
    /// The newest state applied here.
    pub fn state(&self) -> Arc<ClusterState> {
        self.log.state()
    }

    /// Whether the node holds its lease now.
    pub fn lease_is_valid(&self) -> bool {
        self.lease.is_valid(self.host.clock.boottime_ns())
    }

    /// Whether it has had no address on the migration networks for a while.
    fn is_off_networks(&self) -> bool {
        let networks = self.state().migration_networks();
        let is_off = !networks.none_named() && addresses_on(&networks).is_empty();
        self.host.off_networks.lasts(is_off)
    }

    /// What it sees of itself now, for a report.
    pub fn seen(&self) -> Seen {
        let table = self.host.monitors.table().borrow().clone();
        let state = self.state();
        Seen {
            pressure: Arc::default(),
            vcpus: state
                .owned_by(self.me.node)
                .map(|vm| (vm.id, vm.spec.vcpus))
                .collect(),
            window_ms: u64::from(state.settings.balance_hold_s) * 1_000,
            disarmed_since: self.lease.disarmed_since(),
            acknowledged_digest: 0,
            monotonic_ns: self.host.clock.monotonic_ns(),
            boottime_ns: self.host.clock.boottime_ns(),
            lease: self.lease.view(),
            cpus: self.me.config.cpus,
            volumes_down: self.host.volumes_down.borrow().clone(),
            off_networks: self.is_off_networks(),
            disk_permille: check::host::disk_permille(&self.me.config.data_dir),
            monitors: table
                .values()
                .map(|monitor| monitor.status.clone())
                .collect(),
            retries: self.host.retries.report(std::time::Instant::now()),
            trust: trust::report(&self.keeper),
        }
    }
}

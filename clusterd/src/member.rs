//! The resources and handles that the tasks and APIs of a running node share.

mod ceph;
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

use crate::base::identity::Identity;
use crate::base::log::Log;
use crate::resources::certificates::CertificateStore;
use crate::resources::host::Host;
use crate::resources::host::networks::addresses_on;
use crate::resources::lease::leader::Leader;
use crate::resources::lease::report::Seen;
use crate::resources::net::Dialer;
use crate::resources::node_lease::Lease;
use crate::resources::{check, trust};

/// A node that belongs to a cluster.
#[derive(Clone, Debug)]
pub struct Member {
    pub me: Identity,
    pub log: Log,
    pub host: Host,
    pub lease: Lease,
    pub leader: Leader,
    pub dialer: Dialer,
    pub keeper: CertificateStore,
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

    /// Whether the host has lacked an address on the migration networks for a while.
    fn is_off_networks(&self) -> bool {
        let networks = self.state().migration_networks();
        let is_off = !networks.none_named() && addresses_on(&networks).is_empty();
        self.host.off_networks.lasts(is_off)
    }

    /// Samples the node's status for a heartbeat report.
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

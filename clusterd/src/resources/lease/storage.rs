//! This node's part in storage leases: it tells its monitors whether to use them, and shows on the shared volumes that
//! it is alive. Neither needs a quorum.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use cluster_model::ownership::isolation::{
    HEARTBEAT_INTERVAL_MS, StorageHeartbeat, heartbeat_volumes,
};
use cluster_model::{NodeId, NodeLoad, Token};
use proto::monitor::Phase;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tokio_util::task::AbortOnDropHandle;

use super::{report, storage_heartbeat};
use crate::base::log::Log;
use crate::resources::host::Host;
use crate::resources::node_lease::Lease;

/// The time within which monitors follow a change of the setting, or a failed call is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// At most one task for each key, so that a monitor or a volume that hangs delays no other.
pub(super) struct Calls<K>(HashMap<K, AbortOnDropHandle<()>>);

impl<K: Eq + std::hash::Hash> Calls<K> {
    pub(super) fn new() -> Calls<K> {
        Calls(HashMap::new())
    }

    /// Drops `call` if an earlier one for this key is still running.
    pub(super) fn start(&mut self, key: K, call: impl Future<Output = ()> + Send + 'static) {
        self.0.retain(|_, task| !task.is_finished());
        (self.0.entry(key)).or_insert_with(|| AbortOnDropHandle::new(host_util::spawn(call)));
    }
}

/// Keeps each monitor's permission to use a storage lease current, until the task is dropped.
pub(crate) async fn allow(log: Log, host: Host, lease: Lease) {
    let mut table = host.monitors.table();
    let mut calls = Calls::new();
    loop {
        let (state, monitors) = (log.state(), table.borrow_and_update().clone());
        // Without a lease, this replica may be too old to withdraw a permission.
        let is_current = lease.is_valid(host.clock.boottime_ns());
        for monitor in monitors.values() {
            let Some(vm) = state.vms.get(&monitor.vm()) else {
                continue;
            };
            let is_allowed = state.allows_storage_lease(vm);
            if monitor.status.storage_lease == Some(!is_allowed) && (is_allowed || is_current) {
                let monitor = monitor.clone();
                calls.start(monitor.nonce(), async move {
                    if let Err(error) = monitor.allow_storage_lease(is_allowed).await {
                        tracing::debug!(%error, "cannot set a monitor's storage lease yet");
                    }
                });
            }
        }
        drop((state, monitors));
        if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL, table.changed()).await {
            return;
        }
    }
}

/// Writes this node's heartbeat to its shared volumes, until the task is dropped.
pub(crate) async fn write_heartbeats(
    me: NodeId,
    log: Log,
    host: Host,
    uplinks: watch::Receiver<BTreeMap<String, Option<u64>>>,
) {
    let broker = host.broker.with_own_connection();
    let mut ticks = tokio::time::interval(Duration::from_millis(HEARTBEAT_INTERVAL_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut calls = Calls::new();
    loop {
        ticks.tick().await;
        let state = log.state();
        if !state.settings.storage_leases || state.nodes.len() < 2 {
            continue;
        }
        let monitors = host.monitors.table().borrow().clone();
        let running = (monitors.values().map(|monitor| &monitor.status)).filter(|status| {
            status.phase() == Phase::Running && status.storage_lease == Some(true)
        });
        let heartbeat = StorageHeartbeat {
            counter: host.clock.boottime_ns(),
            running: running.map(|status| Token(status.token)).collect(),
        };
        let mut faults = NodeLoad {
            uplinks: uplinks.borrow().clone(),
            volumes_down: host.volumes_down.borrow().clone(),
            processes: host.processes(),
            ..NodeLoad::default()
        };
        if !faults.volumes_down.is_empty() {
            faults.served = monitors
                .values()
                .filter_map(|it| report::served(&it.status))
                .collect();
        }
        let bytes = storage_heartbeat::encode(&state, me, &heartbeat, &faults);
        for volume in heartbeat_volumes(&state, me) {
            let (state, volume) = (state.clone(), volume.clone());
            let (broker, bytes) = (broker.clone(), bytes.clone());
            calls.start(volume.id, async move {
                if let Err(error) = broker.write_heartbeat(&state, &volume, me, bytes).await {
                    tracing::debug!(volume = %volume.name, %error, "cannot write this node's heartbeat");
                }
            });
        }
    }
}

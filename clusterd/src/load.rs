//! Samples the load of this node's VMs, and keeps a day of it in memory for the web console's graphs.
//! [`sharing`] passes the load statistics that the balancer needs between this node and the leader.

mod history;
mod link_test;
pub(crate) mod sharing;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use cluster_model::VmId;
use host_util::lock::MutexExt;

use self::history::{Histories, Reading};
use crate::host::taps;
use crate::member::{Member, NodeHandle};

pub use self::history::{COARSE, FINE, Resolution, Sample, resolution};

/// The load history of the VMs that ran on this node. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct LoadHistory(Arc<Mutex<Histories>>);

impl LoadHistory {
    /// A VM's samples after `after_ms`, oldest first.
    pub fn samples(&self, vm: VmId, resolution: Resolution, after_ms: u64) -> Vec<Sample> {
        self.lock().samples(vm, resolution, after_ms)
    }

    fn lock(&self) -> MutexGuard<'_, Histories> {
        self.0.locked()
    }
}

/// Adds samples to `history` until it is dropped.
pub async fn record(node: NodeHandle, history: LoadHistory) {
    let mut ticks = tokio::time::interval(Duration::from_secs(FINE.step_s.into()));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(member) = node.member() else {
            continue;
        };
        let history = history.clone();
        let sampling = tokio::task::spawn_blocking(move || {
            let (readings, state) = (read(&member), member.state());
            let exists = |vm: VmId| state.vms.get(&vm).is_some();
            let now_ms = member.host.clock.wall_ms();
            history.lock().record(readings, now_ms, exists);
        });
        if let Err(error) = sampling.await {
            tracing::debug!(%error, "cannot sample the load of the VMs");
        }
    }
}

/// The counters of the VMs that this node runs.
fn read(member: &Member) -> BTreeMap<VmId, Reading> {
    let (state, traffic) = (member.state(), taps::traffic());
    let monitors = member.host.monitors.by_vm();
    let running = state.owned_by(member.me.node);
    let running = running.filter(|vm| vm.ownership.activated);
    let readings = running.filter_map(|vm| {
        let monitor = monitors.get(&vm.id)?;
        let usage = monitor.status.usage.as_ref()?;
        let reading = Reading {
            monitor: monitor.nonce(),
            monotonic_ns: member.host.clock.monotonic_ns(),
            vcpus: vm.spec.vcpus,
            cpu_ns: usage.cpu_ns,
            memory_bytes: usage.memory_resident_bytes,
            disk_read_bytes: usage.disk_read_bytes,
            disk_written_bytes: usage.disk_written_bytes,
            taps: taps::of_vm(vm, monitor.pid, &traffic),
        };
        Some((vm.id, reading))
    });
    readings.collect()
}

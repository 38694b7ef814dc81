//! Attaches the taps of running guests again after their bridge was deleted, as in a restart of the host's networking.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::machine_file::{MachineDevices, MachineNic};

use super::monitor_config;
use super::monitors::{Monitor, Monitors};
use super::uplinks::netlink::{self, Link};
use crate::base::faults::{Faults, OptionalPart};
use crate::base::identity::Identity;
use crate::base::log::Log;

const INTERVAL: Duration = Duration::from_secs(2);

/// This host's interfaces, by name.
type Links = BTreeMap<String, Link>;

/// Repairs taps, and reports those that stay disconnected, until the task is dropped.
pub(crate) async fn run(me: Identity, log: Log, monitors: Monitors, faults: Faults) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Ok(Ok(links)) = host_util::spawn_blocking(netlink::links).await else {
            continue;
        };
        let links: Links = links.into_iter().map(|it| (it.name.clone(), it)).collect();
        let table = monitors.table().borrow().clone();
        let mut problems = Vec::new();
        for monitor in table.values() {
            problems.extend(repair(&me, &log, &monitors, monitor, &links).await);
        }
        let cause = problems.first().map(|first| match problems.len() {
            1 => first.clone(),
            count => format!("{first} ({count} VMs are affected)"),
        });
        faults.set(OptionalPart::GuestNetwork, cause);
    }
}

/// Returns the reason if a NIC of this monitor stays disconnected.
async fn repair(
    me: &Identity,
    log: &Log,
    monitors: &Monitors,
    monitor: &Monitor,
    links: &Links,
) -> Option<String> {
    let taps = &monitor.status.taps.as_ref()?.names;
    // An interrupted repair leaves the tap attached, but down.
    let is_loose = |tap: &String| {
        links
            .get(tap)
            .is_some_and(|it| it.master.is_none() || !it.is_enabled)
    };
    if !taps.values().any(is_loose) {
        return None;
    }
    let _repair = monitors.tap_lock().write().await;
    let state = log.state();
    // A replica that lags behind the monitor could put the guest into its former VLAN.
    if monitor.status.wishes > Some(state.applied.0) {
        return None;
    }
    let vm = state.vms.get(&monitor.vm())?;
    let mut nics = monitor_config::nics(&state, vm, (me.node, monitor.token()), &me.config.bridges);
    nics.retain(|nic| taps.get(&nic.mac).is_some_and(is_loose));
    let (nics, bridgeless): (Vec<MachineNic>, Vec<MachineNic>) = nics
        .into_iter()
        .partition(|nic| links.contains_key(&nic.bridge));
    let mut wanted = MachineDevices {
        nics,
        problem: bridgeless
            .first()
            .map(|nic| format!("the bridge {} does not exist", nic.bridge)),
        ..Default::default()
    };
    monitors.configure_taps(monitor, &mut wanted).await;
    if wanted.problem.is_none() && !wanted.nics.is_empty() {
        tracing::warn!(vm = %vm.name, "attached a disconnected NIC to its bridge again");
    }
    Some(format!(
        "VM {} is disconnected: {}",
        vm.name, wanted.problem?
    ))
}

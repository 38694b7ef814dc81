//! Enforces the port security of this node's VMs, in an nftables table of its own.
//!
//! Rules match a tap by name, so the agent loads them before the tap is created. They stay in the kernel without the
//! daemon. A periodic check applies changed settings, and restores the table after a firewall has flushed it.
//!
//! Monitors take no part: the kernel identifies their taps, so this works for every driver and for older monitors.

mod kernel;
mod ruleset;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cluster_model::{ClusterState, NicSpec, Vm, VmId, parse_mac};
use proto::machine_file::MachineNic;
use tokio::sync::Mutex;

use self::kernel::Table;
pub(crate) use self::kernel::{FilterError, probe};
use super::monitors::Monitors;
use super::taps;
use super::uplinks::netlink::{self, Link};
use crate::base::faults::{Faults, OptionalPart};
use crate::base::log::Log;

/// The time for which a flushed table stays away. Each check runs `nft` once, if any port has security.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long a flush is reported, so that it reaches the leader and raises an alert.
const FLUSH_REPORTED: Duration = Duration::from_secs(60);

/// Limits each attempt to confirm the replica with a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// Listing the interfaces fails if one changes meanwhile.
const LIST_TRIES: usize = 10;

/// The table, and the taps that it covers.
#[derive(Debug)]
pub(crate) struct PortFilter {
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    table: Table,
    /// By the name of the tap.
    ports: BTreeMap<String, Port>,
    /// The indexes of the bridges that ignore link-local sources.
    bridges: BTreeSet<u32>,
}

#[derive(Debug)]
struct Port {
    vm: VmId,
    /// `None` if the tap's monitor is too old to have labeled it.
    mac: Option<[u8; 6]>,
    /// The VM's NICs with that address, normally one. They stay if the tap outlives their record.
    nics: Vec<NicSpec>,
    reservation: Weak<()>,
}

/// Keeps the rules of taps that do not exist yet.
pub(crate) type Reservation = Arc<()>;

impl PortFilter {
    pub(crate) fn new(data_dir: &Path) -> PortFilter {
        PortFilter {
            known: Mutex::new(Known {
                table: Table::of(data_dir),
                ports: BTreeMap::new(),
                bridges: BTreeSet::new(),
            }),
        }
    }
}

/// Loads the rules for taps of `vm` that are about to be created.
pub(crate) async fn prepare(
    log: &Log,
    monitors: &Monitors,
    vm: &Vm,
    new: &[MachineNic],
) -> Result<Reservation, FilterError> {
    let reservation = Reservation::default();
    if new.is_empty() || !is_secured(&log.state(), vm.id) {
        return Ok(reservation);
    }
    let mut known = monitors.port_filter().known.lock().await;
    for nic in new {
        let mac = parse_mac(&nic.mac);
        let port = Port {
            vm: vm.id,
            mac,
            nics: nics_with(vm, mac),
            reservation: Arc::downgrade(&reservation),
        };
        known.ports.insert(nic.tap.clone(), port);
    }
    known.enforce(log, monitors, new).await?;
    Ok(reservation)
}

/// Keeps the table current, and reports when it is not, until the task is dropped.
pub(crate) async fn run(log: Log, monitors: Monitors, faults: Faults) {
    let filter = monitors.port_filter();
    // A restarted daemon's replica may lag behind the table, and must not bring back older rules. After a recovery,
    // the table may come from a longer log, whose index a current replica need never reach.
    loop {
        let applied = filter.known.lock().await.table.find().await;
        if applied <= Some(log.state().applied.0)
            || processes(&monitors).is_empty()
            || is_current(&log).await
        {
            break;
        }
        tokio::time::sleep(INTERVAL).await;
    }
    loop {
        let problem = check(&log, &monitors).await;
        faults.set(OptionalPart::PortSecurity, problem);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Whether a quorum confirms that this replica has all committed entries.
async fn is_current(log: &Log) -> bool {
    match tokio::time::timeout(CONFIRM_TIMEOUT, log.raft.read_index()).await {
        Ok(Ok(index)) => log.raft.wait_applied(index, CONFIRM_TIMEOUT).await.is_ok(),
        _ => false,
    }
}

/// Returns the reason if some port security is not in force, or recently was not.
async fn check(log: &Log, monitors: &Monitors) -> Option<String> {
    let mut known = monitors.port_filter().known.lock().await;
    let is_needed = processes(monitors)
        .iter()
        .any(|(vm, _)| is_secured(&log.state(), *vm));
    if !is_needed && !known.table.may_exist {
        return None;
    }
    if let Err(error) = known.enforce(log, monitors, &[]).await {
        return Some(error.to_string());
    }
    let lost_at = known.table.lost_at;
    if lost_at.is_some_and(|at| at.elapsed() < FLUSH_REPORTED) {
        return Some(
            "its rules were missing, as after a firewall reload, and were restored".into(),
        );
    }
    let state = log.state();
    let unlabeled = known
        .ports
        .values()
        .find(|it| it.mac.is_none() && is_secured(&state, it.vm))?;
    let name = &state.vms.get(&unlabeled.vm)?.name;
    Some(format!(
        "the monitor of VM {name} is too old for port security"
    ))
}

impl Known {
    async fn enforce(
        &mut self,
        log: &Log,
        monitors: &Monitors,
        new: &[MachineNic],
    ) -> Result<(), FilterError> {
        // A tap may be created, and its reservation end, right after the interfaces are listed.
        let reserved = self.reserved();
        let links = host_util::spawn_blocking(list_links)
            .await
            .map_err(io::Error::other)??;
        self.ports
            .retain(|tap, _| reserved.contains(tap) || links.contains_key(tap));
        self.discover(&links, &processes(monitors));
        let state = log.state();
        self.refresh(&state);
        let mut taps: Vec<(&str, &[NicSpec])> = Vec::new();
        for (tap, port) in &self.ports {
            taps.push((tap.as_str(), port.nics.as_slice()));
        }
        self.table.update(&state, &taps).await?;
        let bridges = self.secured_bridges(&state, &links, new);
        for link in links.values() {
            if bridges.contains(&link.index) && !self.bridges.contains(&link.index) {
                kernel::ignore_link_local_sources(&link.name).await?;
            }
        }
        self.bridges = bridges;
        Ok(())
    }

    fn reserved(&self) -> BTreeSet<String> {
        let ports = self
            .ports
            .iter()
            .filter(|(_, it)| it.reservation.strong_count() > 0);
        ports.map(|(tap, _)| tap.clone()).collect()
    }

    /// Adds the taps that were created without port security, or under an earlier daemon.
    fn discover(&mut self, links: &BTreeMap<String, Link>, processes: &[(VmId, u32)]) {
        let is_ours = |link: &&Link| {
            link.kind == "tun"
                && link.name.starts_with("bt")
                && link.name.bytes().all(|it| it.is_ascii_alphanumeric())
        };
        // A tap has no label while it is attached to a bridge again, so those without one are looked up each time.
        self.ports.retain(|_, port| port.mac.is_some());
        if links
            .values()
            .filter(is_ours)
            .all(|it| self.ports.contains_key(&it.name))
        {
            return;
        }
        for &(vm, pid) in processes {
            for link in taps::held_by(pid)
                .filter_map(|tap| links.get(&tap))
                .filter(is_ours)
            {
                self.ports.entry(link.name.clone()).or_insert_with(|| Port {
                    vm,
                    // See `label` in vmm/src/tap/port.rs.
                    mac: link.alias.split(' ').next().and_then(parse_mac),
                    nics: Vec::new(),
                    reservation: Weak::new(),
                });
            }
        }
    }

    /// Updates the ports from the VMs' records.
    fn refresh(&mut self, state: &ClusterState) {
        for port in self.ports.values_mut() {
            let nics = state.vms.get(&port.vm).map(|vm| nics_with(vm, port.mac));
            if let Some(nics) = nics.filter(|it| !it.is_empty()) {
                port.nics = nics;
            }
        }
    }

    fn secured_bridges(
        &self,
        state: &ClusterState,
        links: &BTreeMap<String, Link>,
        new: &[MachineNic],
    ) -> BTreeSet<u32> {
        let secured = self
            .ports
            .iter()
            .filter(|(_, it)| it.nics.iter().any(|nic| state.is_filtered(nic)));
        let bridges = secured.filter_map(|(tap, _)| match new.iter().find(|nic| nic.tap == *tap) {
            Some(nic) => links.get(&nic.bridge).map(|it| it.index),
            None => links.get(tap)?.master,
        });
        bridges.collect()
    }
}

fn list_links() -> io::Result<BTreeMap<String, Link>> {
    let links = (1..LIST_TRIES)
        .find_map(|_| netlink::links().ok())
        .map_or_else(netlink::links, Ok)?;
    Ok(links.into_iter().map(|it| (it.name.clone(), it)).collect())
}

/// Lists the VM and the process ID of each monitor.
fn processes(monitors: &Monitors) -> Vec<(VmId, u32)> {
    let table = monitors.table().borrow().clone();
    table.values().map(|it| (it.vm(), it.pid)).collect()
}

/// Whether any network or VM of the cluster has port security or default guards.
pub(crate) fn is_used(state: &ClusterState) -> bool {
    let mut nics = state.vms.records().flat_map(|vm| &vm.spec.nics);
    state.networks.values().any(|it| !it.security.is_empty())
        || nics.any(|it| state.is_filtered(it))
}

fn is_secured(state: &ClusterState, vm: VmId) -> bool {
    let vm = state.vms.get(&vm);
    vm.is_some_and(|vm| vm.spec.nics.iter().any(|nic| state.is_filtered(nic)))
}

fn nics_with(vm: &Vm, mac: Option<[u8; 6]>) -> Vec<NicSpec> {
    let nics = vm.spec.nics.iter();
    nics.filter(|nic| parse_mac(&nic.mac) == mac)
        .cloned()
        .collect()
}

//! Lists what a VM needs from its host, and judges each need by the host's report.
//!
//! Placement, the [ladder](super::ladder) of remedies and the views all use this list. A CD is not a need.

use crate::ids::{NodeId, VolumeId};
use crate::replicated::state::{ClusterState, Vm};
use crate::scheduling::fleet::{Fleet, NodeLoad, Observed, VmDemand};

/// One thing without which a guest cannot run, send or write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need<'s> {
    /// The storage broker, which claims all disks, and performs the I/O of some.
    Broker,
    /// The time and resources to start a monitor.
    Start,
    /// A direct path to a volume.
    Volume(VolumeId),
    /// The uplink of this bridge.
    Uplink(&'s str),
    /// The VM's own monitor.
    Monitor,
    /// Storage that completes the VM's own requests.
    Disks,
}

/// Lists a VM's needs on a node, causes before their effects. The order is the same on every node.
pub(crate) fn needs<'s>(
    state: &'s ClusterState,
    vm: &'s Vm,
    node: NodeId,
) -> impl Iterator<Item = Need<'s>> {
    let nics = vm.spec.nics.iter().filter(|nic| !nic.link_down);
    [Need::Broker, Need::Start]
        .into_iter()
        .chain(volumes_of(state, vm).map(Need::Volume))
        .chain(nics.map(move |nic| Need::Uplink(state.port_of(nic, node).0)))
        .chain([Need::Monitor, Need::Disks])
}

/// Lists the volumes of a VM's disks, and of the images that they still read.
pub(crate) fn volumes_of<'s>(
    state: &'s ClusterState,
    vm: &'s Vm,
) -> impl Iterator<Item = VolumeId> {
    let images =
        (vm.disks.iter()).filter_map(|disk| state.images.get(&disk.backing.as_ref()?.image));
    (vm.disks.iter().map(|disk| disk.volume)).chain(images.map(|image| image.volume))
}

impl Need<'_> {
    /// Whether a host offers this to a VM that arrives; `None` if that is not known.
    pub(crate) fn is_offered(self, load: &NodeLoad) -> Option<bool> {
        match self {
            Need::Broker => Some(!load.processes.is_broker_down),
            Need::Start => Some(load.processes.unstarted.is_empty()),
            Need::Volume(volume) => load.reaches(volume),
            Need::Uplink(bridge) => load.uplinks.get(bridge).map(Option::is_none),
            Need::Monitor | Need::Disks => Some(true),
        }
    }

    /// Whether a VM lacks this now, on the host that owns it.
    pub(crate) fn is_unmet(self, vm: &Vm, load: &NodeLoad) -> bool {
        let is_down = self.is_offered(load) == Some(false);
        let is_blocked = load.processes.blocked.contains(&vm.id);
        match self {
            Need::Broker => is_down && (is_blocked || !vm.ownership.activated),
            Need::Start => !vm.ownership.activated && load.processes.unstarted.contains(&vm.id),
            // A responding disk overrides the probe, which may be wrong, and ignores redirection.
            Need::Volume(_) => is_down && !load.served.contains(&vm.id),
            // An uplink that has just returned works, although it is not trusted yet.
            Need::Uplink(bridge) => load.uplinks.get(bridge) > Some(&Some(0)),
            Need::Monitor => load.processes.silent.contains(&vm.id),
            Need::Disks => is_blocked,
        }
    }

    /// Describes the lack of this, for a sentence about the VM.
    pub(crate) fn describe(self, state: &ClusterState) -> String {
        match self {
            Need::Broker => "its node's storage broker does not respond".into(),
            Need::Start => "its node cannot start VMs".into(),
            Need::Volume(id) => format!("its node cannot reach volume {}", state.volume_label(id)),
            Need::Uplink(bridge) => format!("the uplink of bridge {bridge} is down"),
            Need::Monitor => "its monitor process does not respond".into(),
            Need::Disks => "its disks are waiting for their storage".into(),
        }
    }
}

/// Lists the needs that a VM's owner does not meet.
pub(crate) fn unmet<'s>(
    state: &'s ClusterState,
    observed: &'s Observed,
    vm: &'s Vm,
) -> impl Iterator<Item = Need<'s>> {
    let report = (vm.ownership.owner).and_then(|node| Some((node, observed.report(node)?)));
    report.into_iter().flat_map(move |(node, load)| {
        needs(state, vm, node).filter(move |need| need.is_unmet(vm, load))
    })
}

/// Explains why a VM that has a node cannot run, send or write.
pub fn impairment(state: &ClusterState, observed: &Observed, vm: &Vm) -> Option<String> {
    unmet(state, observed, vm)
        .next()
        .map(|need| need.describe(state))
}

impl Fleet<'_> {
    /// For each of a VM's needs, whether a host offers it.
    fn offers(&self, vm: &Vm, host: usize) -> Vec<Option<bool>> {
        let node = self.node_id(host);
        let load = self.observed.report(node);
        let offer = |need: Need<'_>| {
            let unstarted = &load?.processes.unstarted;
            // The failed start of one other VM may be that VM's fault.
            let is_excused =
                need == Need::Start && unstarted.len() == 1 && !unstarted.contains(&vm.id);
            Some(need.is_offered(load?)? || is_excused)
        };
        needs(self.state, vm, node).map(offer).collect()
    }

    /// Whether a host is known to lack something that the item needs.
    pub(crate) fn is_unfit(&self, item: &VmDemand<'_>, host: usize) -> bool {
        self.hosts[host].has_fault
            && item
                .vm
                .is_some_and(|vm| self.offers(vm, host).contains(&Some(false)))
    }

    /// Whether a migration to a host would cost a VM something that it has now.
    pub(crate) fn disconnects(&self, unit: &[VmDemand<'_>], to: usize) -> bool {
        self.hosts[to].has_fault
            && self.any_need(unit, to, |here, there| {
                here != Some(false) && there == Some(false)
            })
    }

    /// Returns a need that a host lacks, unlike the VM's owner.
    pub(crate) fn lost_need<'a>(&'a self, vm: &'a Vm, to: usize) -> Option<Need<'a>> {
        let owner = vm.ownership.owner.filter(|_| self.hosts[to].has_fault)?;
        let mut offers =
            std::iter::zip(self.offers(vm, self.position(owner)?), self.offers(vm, to));
        let at = offers.position(|(here, there)| here != Some(false) && there == Some(false))?;
        needs(self.state, vm, self.node_id(to)).nth(at)
    }

    /// Whether a host is known to offer all that a unit needs. A bridge may have no uplink on any host.
    pub(crate) fn serves(&self, unit: &[VmDemand<'_>], to: usize) -> bool {
        !self.hosts[to].is_silent
            && !self.any_need(unit, to, |here, there| !there.unwrap_or(here.is_none()))
    }

    /// Tests each need on the unit's host and on another one.
    fn any_need(
        &self,
        unit: &[VmDemand<'_>],
        to: usize,
        test: impl Fn(Option<bool>, Option<bool>) -> bool,
    ) -> bool {
        let mut migrating = unit.iter().filter_map(|item| item.vm.zip(item.source));
        migrating.any(|(vm, from)| {
            std::iter::zip(self.offers(vm, from), self.offers(vm, to))
                .any(|(here, there)| test(here, there))
        })
    }
}

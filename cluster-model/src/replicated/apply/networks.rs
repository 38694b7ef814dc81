//! Applies the commands that define and remove VM networks.

use super::specs::{bad, check_bridge, check_vlan};
use super::{Applied, Entry};
use crate::ids::{Name, NodeId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::limits::check_port_security;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{ClusterState, Network, Vm};
use crate::text::text;

/// Allows one network for each VLAN.
const NETWORKS_MAX: usize = 4_096;

impl ClusterState {
    /// Lists the VMs with a current or pending NIC on this network or bridge.
    pub fn plugged_into<'s>(&'s self, name: &'s Name) -> impl Iterator<Item = &'s Vm> {
        self.vms.records().filter(move |vm| {
            let mut nics = vm.specs().flat_map(|spec| &spec.nics);
            nics.any(|nic| nic.bridge == name.as_str())
        })
    }

    pub(super) fn set_network(
        &mut self,
        entry: &mut Entry<'_>,
        name: &Name,
        network: Option<&Network>,
    ) -> Applied {
        let before = self.networks.get(name);
        let detail = match network {
            Some(network) => {
                self.check_network(name, network)?;
                let vlan = network.vlan.map(|vlan| text!(WithVlan, vlan));
                text!(
                    NetworkSet,
                    name,
                    bridge = network.bridge,
                    vlan = vlan.unwrap_or_default()
                )
            }
            None if before.is_some() => text!(NetworkRemoved, name),
            None => {
                return Err(Rejection::Unknown {
                    kind: "network".into(),
                    what: name.to_string(),
                });
            }
        };
        // A migration must not change a guest's network. Per-node bridge names may change, because nodes can be added.
        let meaning = |network: Option<&Network>| {
            network.map_or((name.to_string(), None), |it| (it.bridge.clone(), it.vlan))
        };
        let minds = |vm: &&Vm| network.is_none() || vm.ownership.owner.is_some();
        if meaning(before) != meaning(network)
            && let Some(vm) = self.plugged_into(name).find(minds)
        {
            let problem = text!(NetworkInUse, vm = vm.name, name);
            return bad("network", problem);
        }
        match network {
            Some(network) => self.networks.insert(name.clone(), network.clone()),
            None => self.networks.remove(name),
        };
        if network.is_none() {
            self.revoke_network(name);
            self.disconnect_trashed_nics(name);
        }
        self.note(
            entry,
            Severity::Info,
            vec![Object::Cluster],
            "network.changed",
            detail,
            None,
        );
        Ok(Outcome::Nothing)
    }

    fn check_network(&self, name: &Name, network: &Network) -> Result<(), Rejection> {
        if self.networks.len() >= NETWORKS_MAX && !self.networks.contains_key(name) {
            return Err(Rejection::TooLarge {
                what: "networks".into(),
                max: NETWORKS_MAX as u64,
            });
        }
        for (node, bridge) in &network.elsewhere {
            self.node(*node)?;
            check_bridge("bridge", bridge)?;
        }
        check_bridge("bridge", &network.bridge)?;
        check_port_security("security", &network.security)?;
        check_vlan("vlan", network.vlan)
    }

    /// The bridge and the VLAN that a network interface is in on a node.
    pub fn port_of<'s>(
        &'s self,
        nic: &'s crate::replicated::state::NicSpec,
        node: NodeId,
    ) -> (&'s str, Option<u16>) {
        match self.network_named(&nic.bridge) {
            Some(network) => (network.bridge_on(node), network.vlan.or(nic.vlan)),
            None => (&nic.bridge, nic.vlan),
        }
    }
}

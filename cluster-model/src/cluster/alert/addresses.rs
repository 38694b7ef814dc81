//! Finds guests that use the same IP address on one network.

use core::net::IpAddr;
use std::collections::BTreeMap;

use super::{ActiveAlert, Reader};
use crate::replicated::event::Object;
use crate::replicated::state::{ClusterState, Vm};

/// Compares the address of each guest's first NIC, which `address_of` knows from the guest agent. An agent also reports
/// the guest's internal bridges, such as Docker's, and many guests rightly share those addresses. So do all guests on
/// `nat_bridge`.
pub fn of_guest_addresses(
    state: &ClusterState,
    reader: &dyn Reader,
    nat_bridge: &str,
    address_of: &dyn Fn(&Vm) -> Option<IpAddr>,
) -> Vec<ActiveAlert> {
    let mut users: BTreeMap<_, Vec<&Vm>> = BTreeMap::new();
    for vm in state.vms.records().filter(|vm| reader.sees(vm)) {
        let nic = vm.spec.nics.first().filter(|nic| !nic.link_down);
        let Some((nic, address)) = nic.zip(address_of(vm)) else {
            continue;
        };
        let network = state.network_named(&nic.bridge);
        let bridge = network.map_or(&nic.bridge, |it| &it.bridge);
        let vlan = nic.vlan.or(network.and_then(|it| it.vlan));
        if bridge != nat_bridge {
            users.entry((bridge, vlan, address)).or_default().push(vm);
        }
    }
    let shared = users.into_iter().filter(|(_, vms)| vms.len() > 1);
    let alerts = shared.map(|((.., address), vms)| {
        let names = Vec::from_iter(vms.iter().map(|vm| vm.name.as_str()));
        let objects = Vec::from_iter(vms.iter().map(|vm| Object::Vm(vm.id)));
        let text = format!(
            "{} use the address {address} on the same network; change it in a guest, or disconnect one: clusterctl vm set {} --nic-link 0=down",
            names.join(" and "),
            names[names.len() - 1]
        );
        ActiveAlert::new("duplicate-address", &objects, text)
    });
    alerts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::alert::Unrestricted;
    use crate::replicated::state::NicSpec;
    use crate::testing::World;

    #[test]
    fn only_connected_guests_on_one_network_conflict() {
        let mut world = World::new(1, 1024);
        for (name, bridge, vlan, link_down) in [
            ("db", "br0", None, false),
            ("twin", "br0", None, false),
            ("other", "br0", None, false),
            ("unplugged", "br0", None, true),
            ("tagged", "br0", Some(20), false),
            ("guest-1", "nat", None, false),
            ("guest-2", "nat", None, false),
        ] {
            let vm = world.create(name, 32);
            world.state.vms.get_mut(&vm).unwrap().spec.nics = vec![NicSpec {
                bridge: bridge.into(),
                vlan,
                link_down,
                ..NicSpec::default()
            }];
        }
        let address = |vm: &Vm| Some([10, 0, 0, u8::from(vm.name.as_str() == "other")].into());
        let alerts = of_guest_addresses(&world.state, &Unrestricted, "nat", &address);
        assert_eq!(alerts.len(), 1);
        assert!(
            alerts[0]
                .says
                .starts_with("db and twin use the address 10.0.0.0 ")
        );
    }
}

//! Keeps the addresses of NICs with port security unique. A check before the proposal would let concurrent requests pass.

use super::specs::bad;
use crate::ids::VmId;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::{ClusterState, NicSpec, VmSpec, parse_mac};
use crate::text::text;

impl ClusterState {
    pub(super) fn check_secured_nic(
        &self,
        (vm, spec): (VmId, &VmSpec),
        number: usize,
        nic: &NicSpec,
    ) -> Result<(), Rejection> {
        let field = format!("nics[{number}]");
        // A host tells a VM's taps apart by their MAC addresses, so each would get the rules of both.
        let twins = spec
            .nics
            .iter()
            .filter(|it| parse_mac(&it.mac) == parse_mac(&nic.mac));
        if self.has_port_security(nic) && twins.count() > 1 {
            return bad(&field, text!(PortMacShared, mac = nic.mac));
        }
        if !nic.security.set_by_team {
            return Ok(());
        }
        // A team lists only single addresses.
        for address in nic.security.addresses.iter().map(|it| it.first) {
            let is_kept = |it: &NicSpec| {
                (&it.bridge, it.vlan, &it.trunks) == (&nic.bridge, nic.vlan, &nic.trunks)
                    && it.security.lists(address)
            };
            let takes = |it: &NicSpec| it.security.lists(address) && self.are_neighbors(it, nic);
            let own = self.vms.get(&vm).into_iter().flat_map(|it| it.specs());
            // VMs with the same tags have the same operators, who may move an address between them.
            let others = self
                .vms
                .records()
                .filter(|it| it.id != vm && it.spec.tags != spec.tags);
            let others = others.flat_map(|it| it.specs());
            if !own.flat_map(|it| &it.nics).any(is_kept)
                && others.flat_map(|it| &it.nics).any(takes)
            {
                return bad(
                    &field,
                    text!(PortAddressTaken, address = address.to_string()),
                );
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::command::Command;
    use crate::replicated::state::Desired;
    use crate::testing::{World, disk, name, network, pc, qemu};

    fn claim(tag: &str, bridge: &str, mac: u8) -> VmSpec {
        let mut nic = NicSpec {
            bridge: bridge.into(),
            mac: format!("52:54:00:00:00:{mac:02x}"),
            ..NicSpec::default()
        };
        nic.security.addresses.push("10.0.0.7".parse().unwrap());
        nic.security.set_by_team = true;
        VmSpec {
            nics: vec![nic],
            tags: [name(tag), name("prod")].into(),
            ..pc(|_| ())
        }
    }

    #[test]
    fn the_log_refuses_a_second_claim_to_an_address() {
        let mut world = World::with_qemus(&[Some(qemu(10))]);
        for (label, vlan) in [("lan", 20), ("alias", 20), ("far", 30)] {
            world
                .state
                .networks
                .insert(name(label), network(Some(vlan)));
        }
        world.create_with("first", claim("shop", "lan", 1));
        world.create_with("standby", claim("shop", "lan", 2));
        world.create_with("distant", claim("hr", "far", 3));
        let mut twins = claim("shop", "lan", 4);
        twins.nics.extend(claim("shop", "br1", 4).nics);
        for (spec, expected) in [
            (claim("hr", "lan", 4), "10.0.0.7"),
            (claim("hr", "alias", 4), "10.0.0.7"),
            (twins, "52:54:00:00:00:04"),
        ] {
            let why = world.refused(Command::CreateVm {
                name: name("late"),
                spec,
                disks: vec![disk("late")],
                desired: Desired::Running,
            });
            assert!(why.to_string().contains(expected), "{why}");
        }
    }
}

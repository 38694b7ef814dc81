//! Keeps a team from loosening port security, and from choosing addresses that its network does not offer.

use crate::access::CallerIdentity;
use crate::ids::Name;
use crate::replicated::state::{
    ClusterState, DefaultGuards, Key, NicSpec, PortGuard, PortSecurity, Vm, VmSpec, parse_mac,
};

/// The start of generated MAC addresses. No physical router or server has such an address.
const GENERATED_PREFIX: [u8; 3] = [0x52, 0x54, 0x00];

/// The reason that a caller that is limited to tags may not have a NIC.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PortRefusal {
    #[error(
        "it cannot change the port security that an admin gave the NIC {mac}, remove that NIC, or add another on its network; ask an admin"
    )]
    Locked { mac: String },
    #[error(
        "it cannot reach the network {network} without its port security; connect the NIC to {network}"
    )]
    Bypass { network: Name },
    #[error("it cannot choose the MAC address {mac}; omit it to get a generated one")]
    Mac { mac: String },
    #[error(
        "it may list only single addresses within those of the network, not {address}; give the NIC one from `clusterctl network list`, or ask an admin"
    )]
    AddressNotOffered { address: String },
    #[error("it cannot make the NIC {mac} trusted; ask an admin")]
    Trust { mac: String },
}

impl VmSpec {
    /// Records `who` as the author of each NIC's port security, unless the NIC had the same `before`.
    pub fn attribute_port_security(&mut self, who: &CallerIdentity, before: Option<&VmSpec>) {
        for nic in &mut self.nics {
            let mut known = before.into_iter().flat_map(|it| &it.nics);
            let kept = known.find(|it| is_unchanged(it, nic));
            let is_teams = who.narrowed_to().is_some() && !nic.security.is_empty();
            nic.security.set_by_team = kept.map_or(is_teams, |it| it.security.set_by_team);
        }
    }
}

impl ClusterState {
    /// Gives each new NIC its default guards. One that the VM had `before` keeps its own, unless the request chooses.
    pub fn choose_default_guards(
        &self,
        who: &CallerIdentity,
        before: Option<&VmSpec>,
        spec: &mut VmSpec,
    ) -> Result<(), PortRefusal> {
        let is_team = who.narrowed_to().is_some();
        let usual = if is_team || self.team_tags().iter().any(|it| spec.tags.contains(*it)) {
            DefaultGuards::Team
        } else {
            DefaultGuards::Mac
        };
        for nic in &mut spec.nics {
            // A team cannot carry an exemption to another network.
            let is_known = |it: &&NicSpec| {
                it.mac.eq_ignore_ascii_case(&nic.mac) && (!is_team || it.bridge == nic.bridge)
            };
            let known = before.into_iter().flat_map(|it| &it.nics).find(is_known);
            nic.guards = match (nic.guards, known.map(|it| it.guards)) {
                (DefaultGuards::Unset, Some(kept)) => kept,
                // An explicit choice is refused by its level.
                (DefaultGuards::Unset, None)
                    if self.level < crate::feature_levels::SAFE_DEFAULTS =>
                {
                    DefaultGuards::Unset
                }
                (DefaultGuards::Trusted, had) if is_team && had != Some(DefaultGuards::Trusted) => {
                    let mac = nic.mac.clone();
                    return Err(PortRefusal::Trust { mac });
                }
                (DefaultGuards::Trusted, _) => DefaultGuards::Trusted,
                (_, Some(kept @ (DefaultGuards::Mac | DefaultGuards::Team))) => kept,
                _ => usual,
            };
        }
        Ok(())
    }

    /// Checks the NICs with which the caller creates a VM, or changes one from `before`. What a NIC already has may stay.
    pub fn check_team_ports(
        &self,
        who: &CallerIdentity,
        before: Option<&VmSpec>,
        spec: &VmSpec,
    ) -> Result<(), PortRefusal> {
        if who.narrowed_to().is_none() {
            return Ok(());
        }
        if let Some(before) = before {
            check_locks(before, spec)?;
        }
        spec.nics
            .iter()
            .try_for_each(|nic| self.check_port_claims(who, nic))
    }

    fn check_port_claims(&self, who: &CallerIdentity, nic: &NicSpec) -> Result<(), PortRefusal> {
        // The log refuses an invalid address.
        let Some(mac) = parse_mac(&nic.mac) else {
            return Ok(());
        };
        let existing: Vec<&NicSpec> = self
            .vms
            .with(Key::Mac(mac))
            .filter(|vm| who.sees(vm))
            .flat_map(nics_of)
            .filter(|it| is_same_nic(it, nic) && it.vlan == nic.vlan && it.trunks == nic.trunks)
            .collect();
        let network = self.network_security(nic);
        if existing.is_empty() {
            let is_guarded = network.is_some_and(|it| it.guards.contains(&PortGuard::Mac));
            if is_guarded && !mac.starts_with(&GENERATED_PREFIX) {
                return Err(PortRefusal::Mac {
                    mac: nic.mac.clone(),
                });
            }
            if let Some(network) = self.bypassed_network(nic).cloned() {
                return Err(PortRefusal::Bypass { network });
            }
        }
        for range in &nic.security.addresses {
            if existing
                .iter()
                .any(|it| it.security.addresses.contains(range))
            {
                continue;
            }
            let address = range.first;
            let offers = |it: &PortSecurity| {
                it.lists(address)
                    || (it.addresses.is_empty() && !it.guards.contains(&PortGuard::Ip))
            };
            if address != range.last || !network.is_none_or(offers) {
                return Err(PortRefusal::AddressNotOffered {
                    address: range.to_string(),
                });
            }
        }
        Ok(())
    }
}

/// Refuses a change to, or a way around, the port security that an administrator gave a NIC.
fn check_locks(before: &VmSpec, spec: &VmSpec) -> Result<(), PortRefusal> {
    let is_locked = |nic: &&NicSpec| !nic.security.is_empty() && !nic.security.set_by_team;
    for locked in before.nics.iter().filter(is_locked) {
        let is_added = |nic: &NicSpec| {
            nic.bridge == locked.bridge && !before.nics.iter().any(|it| is_same_nic(it, nic))
        };
        if spec.nics.iter().any(is_added) || !spec.nics.iter().any(|it| is_unchanged(it, locked)) {
            return Err(PortRefusal::Locked {
                mac: locked.mac.clone(),
            });
        }
    }
    Ok(())
}

fn is_same_nic(one: &NicSpec, other: &NicSpec) -> bool {
    one.bridge == other.bridge && one.mac.eq_ignore_ascii_case(&other.mac)
}

/// Whether this is the same NIC with the same port security. Ignores `set_by_team`.
fn is_unchanged(one: &NicSpec, other: &NicSpec) -> bool {
    let (a, b) = (&one.security, &other.security);
    is_same_nic(one, other)
        && (&a.guards, &a.addresses, &a.rules) == (&b.guards, &b.addresses, &b.rules)
}

fn nics_of(vm: &Vm) -> impl Iterator<Item = &NicSpec> {
    vm.specs().flat_map(|spec| &spec.nics)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Bearer, Role};
    use crate::replicated::state::VlanSet;
    use crate::testing::{World, name, network, pc, qemu};

    fn caller(tags: &[&str]) -> CallerIdentity {
        CallerIdentity::Bearer(Bearer {
            token: "t".into(),
            user: name("ann"),
            role: Role::Operator,
            tags: tags.iter().map(|tag| name(tag)).collect(),
        })
    }

    fn spec(bridge: &str, mac: &str, address: &str) -> VmSpec {
        let mut nic = NicSpec {
            bridge: bridge.into(),
            mac: mac.into(),
            ..NicSpec::default()
        };
        nic.security.addresses.push(address.parse().unwrap());
        VmSpec {
            nics: vec![nic],
            ..pc(|_| ())
        }
    }

    const OWN: &str = "52:54:00:00:00:01";
    const FOREIGN: &str = "52:54:00:00:00:0a";

    #[test]
    fn a_team_gets_only_addresses_of_its_network() {
        let mut world = World::with_qemus(&[Some(qemu(10))]);
        let mut lan = network(Some(20));
        lan.security.guards.extend(PortGuard::ALL);
        world.state.networks.insert(name("closed"), lan.clone());
        lan.security
            .addresses
            .push("10.0.0.2-10.0.0.99".parse().unwrap());
        world.state.networks.insert(name("lan"), lan);
        let mut trunk = spec("br0", OWN, "10.0.0.8");
        trunk.nics[0].trunks = VlanSet(vec![(10, 30)]);
        for (asked, expected) in [
            (spec("lan", OWN, "10.0.0.8"), "Ok"),
            (spec("br0", OWN, "10.0.0.7"), "Ok"),
            (spec("lan", OWN, "10.0.0.1"), "AddressNotOffered"),
            (spec("lan", OWN, "10.0.0.4/30"), "AddressNotOffered"),
            (spec("closed", OWN, "10.0.0.8"), "AddressNotOffered"),
            (spec("lan", "00:00:5e:00:01:01", "10.0.0.8"), "Mac"),
            (trunk, "Bypass"),
        ] {
            let check = |tags: &[&str]| world.state.check_team_ports(&caller(tags), None, &asked);
            let result = format!("{:?}", check(&["shop"]));
            assert!(result.contains(expected), "{:?}: {result}", asked.nics);
            assert_eq!(check(&[]), Ok(()));
        }
    }

    #[test]
    fn every_new_nic_is_guarded_unless_an_admin_trusts_it() {
        use DefaultGuards::{Mac, Team, Trusted, Unset};
        let world = World::new(1, 1_024);
        let with = |guards| {
            let mut spec = spec("br0", OWN, "10.0.0.8");
            spec.nics[0].guards = guards;
            spec
        };
        for (had, asked, by_admin, by_team) in [
            (None, Unset, Mac, Some(Team)),
            (None, Trusted, Trusted, None),
            (Some(Unset), Unset, Unset, Some(Unset)),
            (Some(Unset), Mac, Mac, Some(Team)),
            (Some(Team), Mac, Team, Some(Team)),
            (Some(Team), Trusted, Trusted, None),
            (Some(Trusted), Unset, Trusted, Some(Trusted)),
            (Some(Trusted), Trusted, Trusted, Some(Trusted)),
        ] {
            let chosen = [&[][..], &["shop"]].map(|tags| {
                let (before, mut spec) = (had.map(with), with(asked));
                let result =
                    (world.state).choose_default_guards(&caller(tags), before.as_ref(), &mut spec);
                result.ok().map(|()| spec.nics[0].guards)
            });
            assert_eq!(chosen, [Some(by_admin), by_team], "{had:?} {asked:?}");
        }
    }

    #[test]
    fn a_team_changes_only_the_port_security_that_it_set() {
        let edits: [fn(&mut Vec<NicSpec>); 4] = [
            |nics| nics[0].security.addresses.clear(),
            |nics| nics[0].bridge = "br1".into(),
            |nics| nics.extend(spec("br0", FOREIGN, "10.0.0.9").nics),
            Vec::clear,
        ];
        let (state, team) = (ClusterState::default(), caller(&["shop"]));
        for (author, is_allowed) in [(caller(&[]), false), (caller(&["shop"]), true)] {
            let mut first = spec("br0", OWN, "10.0.0.8");
            let mut before = first.clone();
            first.attribute_port_security(&author, None);
            // Repeating the settings does not make them the team's.
            before.attribute_port_security(&team, Some(&first));
            assert_eq!(state.check_team_ports(&team, Some(&first), &before), Ok(()));
            for edit in edits {
                let mut after = before.clone();
                edit(&mut after.nics);
                let result = state.check_team_ports(&team, Some(&before), &after);
                assert_eq!(result.is_ok(), is_allowed, "{:?}", after.nics);
            }
        }
    }
}

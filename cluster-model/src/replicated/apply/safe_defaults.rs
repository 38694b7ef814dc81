//! Gives an upgraded cluster the protections of a new one, when it reaches level 6. No VM changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::teams::LIST_MAX;
use crate::ids::Name;
use crate::replicated::state::{ClusterState, Team, VlanSet, Vm};

impl ClusterState {
    pub(super) fn adopt_safe_defaults(&mut self) {
        // Below this level, 2 stands for an automatic number.
        let channels = Some(self.settings.migration_channels).filter(|it| *it != 2);
        if !self.settings.restrict_teams {
            self.list_what_teams_use();
        }
        self.settings.restrict_teams = true;
        self.settings.storage_leases = true;
        self.scheduling.had_storage_leases = true;
        self.settings.migration_channels = channels.unwrap_or(0);
        self.infer_token_creators();
        self.guarantee_trash();
    }

    /// Gives each team without lists those of what its VMs use.
    fn list_what_teams_use(&mut self) {
        let tags = self.team_tags().into_iter();
        let unlisted = tags.filter(|tag| !self.teams.contains_key(*tag));
        let lists = Vec::from_iter(unlisted.map(|tag| (tag.clone(), Arc::new(self.used_by(tag)))));
        self.teams.extend(lists);
    }

    /// A bridge without a network cannot be listed. The NICs that are on one stay there.
    fn used_by(&self, tag: &Name) -> Team {
        let (mut networks, mut vlans, mut volumes) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for vm in self.vms.records().filter(|vm| vm.spec.tags.contains(tag)) {
            for nic in vm.specs().flat_map(|spec| &spec.nics) {
                let name = Name::new(nic.bridge.as_str()).ok();
                if let Some(name) = name.filter(|it| self.networks.contains_key(it)) {
                    networks.insert(name);
                    vlans.extend(nic.trunks.ids().chain(nic.vlan));
                }
            }
            volumes.extend(vm.disks.iter().map(|disk| disk.volume));
            volumes.extend(self.volumes_with_backups_of(vm));
        }
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for vlan in vlans {
            match ranges.last_mut() {
                Some((_, last)) if *last + 1 == vlan => *last = vlan,
                _ => ranges.push((vlan, vlan)),
            }
        }
        ranges.truncate(LIST_MAX);
        Team {
            networks: networks.into_iter().take(LIST_MAX).collect(),
            vlans: VlanSet(ranges),
            volumes: volumes.into_iter().take(LIST_MAX).collect(),
        }
    }

    fn volumes_with_backups_of(&self, vm: &Vm) -> impl Iterator<Item = crate::ids::VolumeId> {
        let backups = self.operations.last_backups.get(&vm.id).into_iter();
        let volumes = backups.flatten().map(|backup| backup.volume);
        volumes.filter(|volume| self.volumes.contains_key(volume))
    }
}

#[cfg(test)]
mod tests {
    use crate::access::{Bearer, CallerIdentity, Role};
    use crate::feature_levels::SAFE_DEFAULTS;
    use crate::ids::NodeId;
    use crate::replicated::command::Command;
    use crate::replicated::state::{Desired, NicSpec, VmSpec};
    use crate::testing::{World, disk, hash, name, network, pc, qemu};

    fn on(bridge: &str, vlan: u16) -> VmSpec {
        VmSpec {
            nics: vec![NicSpec {
                bridge: bridge.into(),
                mac: format!("52:54:00:00:00:{vlan}"),
                vlan: Some(vlan),
                ..NicSpec::default()
            }],
            tags: [name("shop")].into(),
            ..pc(|_| ())
        }
    }

    #[test]
    fn finalizing_confines_a_team_to_what_its_vms_use() {
        let mut world = World::with_qemus(&[Some(qemu(10))]);
        world.state.level = SAFE_DEFAULTS - 1;
        for label in ["lan", "storage"] {
            world.state.networks.insert(name(label), network(None));
        }
        world.done(Command::CreateAccessToken {
            id: "t".into(),
            user: name("ann"),
            role: Role::Operator,
            tags: [name("shop")].into(),
            secret_hash: hash("t"),
            expires_at_ms: u64::MAX,
        });
        let vm = world.running_with("till", on("lan", 20), NodeId(1));
        let who = CallerIdentity::Bearer(Bearer {
            token: "t".into(),
            user: name("ann"),
            role: Role::Operator,
            tags: [name("shop")].into(),
        });
        let allowed = |world: &World| {
            [("lan", 20), ("lan", 21), ("storage", 20), ("br9", 20)].map(|(bridge, vlan)| {
                let create = Command::CreateVm {
                    name: name("new"),
                    spec: on(bridge, vlan),
                    disks: vec![disk("new")],
                    desired: Desired::Stopped,
                };
                world.state.check_team_request(&who, &create).is_ok()
            })
        };
        assert_eq!(allowed(&world), [true; 4]);
        let before = world.vm(vm).clone();
        world.done(Command::RaiseLevel { to: SAFE_DEFAULTS });
        assert_eq!(allowed(&world), [true, false, false, false]);
        assert_eq!(*world.vm(vm), before);
        assert!(world.state.settings.storage_leases && world.state.scheduling.had_storage_leases);
    }
}

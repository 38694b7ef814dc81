//! Stores the VMs with indexes by owner and by name, so that a lookup does not scan up to 100,000 records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Ownership, Vm};
use crate::ids::{Name, NodeId, VmId};

/// Every machine by its number. In JSON and in comparisons it is that map alone.
#[derive(Clone, Debug, Default)]
pub struct Vms {
    all: BTreeMap<VmId, Vm>,
    owned: BTreeMap<NodeId, BTreeSet<VmId>>,
    named: BTreeMap<Name, VmId>,
}

impl Vms {
    /// Adds a machine.
    pub fn insert(&mut self, id: VmId, vm: Vm) {
        self.remove(&id);
        if let Some(owner) = vm.ownership.owner {
            self.owned.entry(owner).or_default().insert(id);
        }
        self.named.insert(vm.name.clone(), id);
        self.all.insert(id, vm);
    }

    /// Takes a machine out.
    pub fn remove(&mut self, id: &VmId) -> Option<Vm> {
        let vm = self.all.remove(id)?;
        self.forget_owner(*id, vm.ownership.owner);
        self.named.remove(&vm.name);
        Some(vm)
    }

    /// A machine, to change anything but its name and whose it is: that is [`Vms::give`]'s.
    pub fn get_mut(&mut self, id: &VmId) -> Option<&mut Vm> {
        self.all.get_mut(id)
    }

    /// All of them, as [`Vms::get_mut`] gives one.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Vm> {
        self.all.values_mut()
    }

    /// Writes down whose a machine is; says whether it is there.
    pub fn give(&mut self, id: VmId, ownership: Ownership) -> bool {
        let Some(vm) = self.all.get_mut(&id) else {
            return false;
        };
        let owner = ownership.owner;
        let before = std::mem::replace(&mut vm.ownership, ownership).owner;
        self.forget_owner(id, before);
        if let Some(owner) = owner {
            self.owned.entry(owner).or_default().insert(id);
        }
        true
    }

    fn forget_owner(&mut self, id: VmId, owner: Option<NodeId>) {
        let Some(owner) = owner else { return };
        if let Some(owned) = self.owned.get_mut(&owner) {
            owned.remove(&id);
            if owned.is_empty() {
                self.owned.remove(&owner);
            }
        }
    }

    /// Those that a node owns.
    pub fn owned_by(&self, node: NodeId) -> impl Iterator<Item = &Vm> + '_ {
        let owned = self.owned.get(&node).into_iter().flatten();
        owned.filter_map(|id| self.all.get(id))
    }

    /// The one of that name.
    pub fn named(&self, name: &Name) -> Option<&Vm> {
        self.all.get(self.named.get(name)?)
    }
}

impl Deref for Vms {
    type Target = BTreeMap<VmId, Vm>;

    fn deref(&self) -> &BTreeMap<VmId, Vm> {
        &self.all
    }
}

impl PartialEq for Vms {
    fn eq(&self, other: &Vms) -> bool {
        self.all == other.all
    }
}

impl Serialize for Vms {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.all.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Vms {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Vms, D::Error> {
        let mut vms = Vms::default();
        for (id, vm) in BTreeMap::deserialize(from)? {
            vms.insert(id, vm);
        }
        Ok(vms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, name};

    #[test]
    fn the_index_says_what_looking_through_all_would() {
        let mut world = World::new(3, 1_024);
        let nodes: Vec<NodeId> = world.state.nodes.keys().copied().collect();
        let a = world.running("a", 64, nodes[0]);
        world.running("b", 64, nodes[1]);
        world.create("c", 64);
        world.lose(nodes[1]);
        let text = serde_json::to_string(&world.state.vms).unwrap();
        let read: Vms = serde_json::from_str(&text).unwrap();
        for vms in [&world.state.vms, &read] {
            for node in &nodes {
                let through_all = vms.values().filter(|vm| vm.ownership.owner == Some(*node));
                assert!(vms.owned_by(*node).eq(through_all));
            }
            assert_eq!(vms.named(&name("a")).map(|vm| vm.id), Some(a));
        }
        world.state.vms.remove(&a);
        assert!(world.state.vms.named(&name("a")).is_none());
        assert_eq!(world.state.vms.owned_by(nodes[0]).count(), 0);
    }
}

//! Stores the VMs with indexes, so that a lookup does not scan up to 100,000 records.
//!
//! Clones share their records, and a change copies only the record that it touches.

mod indexing;
mod keys;

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::iter::Map;
use std::ops::Index;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::indexing::keys_of;
pub(crate) use self::keys::{Key, digest};
use super::{Ownership, Vm};
use crate::ids::{Name, NodeId, VmId};

// Unlike `impl Iterator`, this keeps the traits of the map's iterator, and ends its borrow at its last use.
type Records<'a> = Map<btree_map::Values<'a, VmId, Arc<Vm>>, fn(&Arc<Vm>) -> &Vm>;

/// All VMs by ID. Serialization and comparison ignore the indexes.
#[derive(Clone, Debug, Default)]
pub struct Vms {
    all: BTreeMap<VmId, Arc<Vm>>,
    owned: BTreeMap<NodeId, BTreeSet<VmId>>,
    named: Arc<BTreeMap<Name, VmId>>,
    /// The keys of every VM that is not in `borrowed`.
    index: BTreeSet<(Key, VmId)>,
    /// VMs that were borrowed mutably since the last [`Vms::reindex`]. Lookups compute their keys.
    borrowed: BTreeSet<VmId>,
}

impl Vms {
    pub fn get<Q: Ord + ?Sized>(&self, id: &Q) -> Option<&Vm>
    where
        VmId: Borrow<Q>,
    {
        self.all.get(id).map(|vm| &**vm)
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, id: &Q) -> bool
    where
        VmId: Borrow<Q>,
    {
        self.all.contains_key(id)
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// All VMs, by ID.
    pub fn records(&self) -> Records<'_> {
        let record: fn(&Arc<Vm>) -> &Vm = |vm| vm.as_ref();
        self.all.values().map(record)
    }

    pub fn insert(&mut self, id: VmId, vm: Vm) {
        self.remove(&id);
        if let Some(owner) = vm.ownership.owner {
            self.owned.entry(owner).or_default().insert(id);
        }
        Arc::make_mut(&mut self.named).insert(vm.name.clone(), id);
        self.index.extend(keys_of(&vm).map(|key| (key, id)));
        self.all.insert(id, Arc::new(vm));
    }

    pub fn remove(&mut self, id: &VmId) -> Option<Vm> {
        self.unindex(*id);
        self.borrowed.remove(id);
        let vm = self.all.remove(id)?;
        self.forget_owner(*id, vm.ownership.owner);
        Arc::make_mut(&mut self.named).remove(&vm.name);
        Some(Arc::unwrap_or_clone(vm))
    }

    /// Borrows a VM mutably. The caller must not change its name or owner; use [`Vms::give`] for the owner.
    pub fn get_mut(&mut self, id: &VmId) -> Option<&mut Vm> {
        self.unindex(*id);
        self.all.get_mut(id).map(Arc::make_mut)
    }

    /// Borrows all VMs, with the restrictions of [`Vms::get_mut`].
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Vm> {
        self.index.clear();
        self.borrowed = self.all.keys().copied().collect();
        self.all.values_mut().map(Arc::make_mut)
    }

    /// Changes the VMs that [`Vms::with`] returns.
    pub(crate) fn update(&mut self, key: Key, mut change: impl FnMut(&mut Vm)) {
        let ids: Vec<VmId> = self.with(key).map(|vm| vm.id).collect();
        for id in ids {
            if let Some(vm) = self.get_mut(&id) {
                change(vm);
            }
        }
    }

    fn unindex(&mut self, id: VmId) {
        if let Some(vm) = self.all.get(&id)
            && self.borrowed.insert(id)
        {
            for key in keys_of(vm) {
                self.index.remove(&(key, id));
            }
        }
    }

    /// Indexes the VMs that may have changed. Lookups are correct without it, but slower.
    pub(crate) fn reindex(&mut self) {
        for id in std::mem::take(&mut self.borrowed) {
            if let Some(vm) = self.all.get(&id) {
                self.index.extend(keys_of(vm).map(|key| (key, id)));
            }
        }
    }

    /// The VMs that have a key, by ID. Keys that hold a digest can collide, so their callers check the result.
    pub(crate) fn with(&self, key: Key) -> impl Iterator<Item = &Vm> + '_ {
        let indexed = self.index.range((key, VmId(0))..=(key, VmId(u64::MAX)));
        let mut indexed = indexed.map(|(_, id)| *id).peekable();
        let has_key = move |id: &VmId| {
            let vm = self.get(id);
            vm.is_some_and(|vm| keys_of(vm).any(|other| other == key))
        };
        let mut borrowed = self.borrowed.iter().copied().filter(has_key).peekable();
        let merged = std::iter::from_fn(move || match (indexed.peek(), borrowed.peek()) {
            (Some(one), Some(other)) if other < one => borrowed.next(),
            (Some(_), _) => indexed.next(),
            (None, _) => borrowed.next(),
        });
        merged.filter_map(|id| self.get(&id))
    }

    /// VMs that should run and have no owner, including held ones.
    pub fn unowned(&self) -> impl Iterator<Item = &Vm> + '_ {
        self.with(Key::Unowned)
    }

    /// Whether a NIC of any VM, present or pending, has this address.
    pub fn has_mac(&self, mac: [u8; 6]) -> bool {
        self.with(Key::Mac(mac)).next().is_some()
    }

    /// The names of the networks and bridges that NICs are connected to.
    pub fn bridges(&self) -> BTreeSet<&str> {
        let mut users = self.borrowed.clone();
        let mut from = Some(0);
        while let Some(digest) = from
            && let Some((Key::Bridge(digest), id)) =
                self.index.range((Key::Bridge(digest), VmId(0))..).next()
        {
            users.insert(*id);
            from = digest.checked_add(1);
        }
        let users = users.iter().filter_map(|id| self.get(id));
        let nics = users.flat_map(Vm::specs).flat_map(|spec| &spec.nics);
        nics.map(|nic| nic.bridge.as_str()).collect()
    }

    /// Sets a VM's ownership, and returns whether the VM exists.
    pub fn give(&mut self, id: VmId, ownership: Ownership) -> bool {
        let Some(vm) = self.get_mut(&id) else {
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

    /// Returns the VMs that a node owns.
    pub fn owned_by(&self, node: NodeId) -> impl Iterator<Item = &Vm> + '_ {
        self.ids_owned_by(node).filter_map(|id| self.get(&id))
    }

    /// The IDs of the VMs that a node owns.
    pub fn ids_owned_by(&self, node: NodeId) -> impl Iterator<Item = VmId> + '_ {
        self.owned.get(&node).into_iter().flatten().copied()
    }

    pub fn named(&self, name: &Name) -> Option<&Vm> {
        self.get(self.named.get(name)?)
    }
}

impl<Q: Ord + ?Sized> Index<&Q> for Vms
where
    VmId: Borrow<Q>,
{
    type Output = Vm;

    fn index(&self, id: &Q) -> &Vm {
        &self.all[id]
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
    fn indexes_agree_with_a_full_scan() {
        let mut world = World::new(3, 1_024);
        let nodes: Vec<NodeId> = world.state.nodes.keys().copied().collect();
        let a = world.running("a", 64, nodes[0]);
        world.running("b", 64, nodes[1]);
        world.create("c", 64);
        world.lose(nodes[1]);
        let text = serde_json::to_string(&world.state.vms).unwrap();
        let read: Vms = crate::json::decode(text.as_bytes()).unwrap();
        for vms in [&world.state.vms, &read] {
            for node in &nodes {
                let through_all = vms.records().filter(|vm| vm.ownership.owner == Some(*node));
                assert!(vms.owned_by(*node).eq(through_all));
            }
            assert_eq!(vms.named(&name("a")).map(|vm| vm.id), Some(a));
        }
        let unowned = |vms: &Vms| {
            vms.unowned()
                .map(|vm| vm.name.to_string())
                .collect::<Vec<_>>()
        };
        assert_eq!(unowned(&world.state.vms), ["b", "c"]);
        assert_eq!(unowned(&read), ["b", "c"]);
        // A change is visible before and after the index is brought up to date.
        let mut changed = read.clone();
        let mut ownership = changed[&a].ownership.clone();
        ownership.owner = None;
        changed.give(a, ownership);
        assert_eq!(unowned(&changed), ["a", "b", "c"]);
        changed.reindex();
        assert_eq!(unowned(&changed), ["a", "b", "c"]);
        changed
            .values_mut()
            .for_each(|vm| vm.desired = crate::Desired::Stopped);
        assert_eq!(changed.unowned().count(), 0);
        world.state.vms.remove(&a);
        assert!(world.state.vms.named(&name("a")).is_none());
        assert_eq!(world.state.vms.owned_by(nodes[0]).count(), 0);
    }

    #[test]
    fn an_entry_copies_only_the_record_that_it_changes() {
        for count in [4, 40] {
            let mut world = World::new(1, 100_000);
            let vms = Vec::from_iter((0..count).map(|it| world.create(&format!("v{it}"), 64)));
            let before = world.state.clone();
            world.start(vms[0], NodeId(1));
            world.activate(vms[0]);
            let is_copied = |id: &&VmId| !std::ptr::eq(&before.vms[*id], &world.state.vms[*id]);
            assert_eq!(vms.iter().filter(is_copied).count(), 1);
            assert_eq!(before.vms[&vms[0]].ownership.owner, None);
        }
    }
}

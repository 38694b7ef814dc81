//! A planner's working copy of the cluster: each host's capacity, and which VMs occupy it.
//!
//! A [`Fleet`] is built in one pass over the VMs. A planner then adds and removes items on it, so that two VMs are never
//! promised the same capacity. Hosts are addressed by their position, which follows the order of node IDs.

mod item;
mod occupancy;

use std::collections::BTreeMap;

pub(crate) use self::item::{Allocation, VmDemand};
use self::occupancy::Occupancy;
use crate::ids::{NodeId, VmId, VolumeId};
use crate::replicated::state::{ClusterState, HugePages, Node, Vm};
pub use crate::scheduling::observed::{NodeLoad, Observed, Reported};

/// Selects the migrations that reserve capacity at their destinations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Count {
    /// Active migrations only, as in `apply`.
    Active,
    /// Queued migrations too, for planners that queue more.
    Open,
}

/// The resources allocated on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Use {
    pub memory_mib: u64,
    pub vcpus: u64,
    /// Resident and incoming VMs.
    pub machines: u32,
    /// Migrations out of it.
    pub moves_out: u32,
    /// Migrations into it.
    pub moves_in: u32,
}

/// A node, with what it offers and what is allocated on it.
#[derive(Clone, Debug)]
pub(crate) struct Host<'s> {
    pub(crate) node: &'s Node,
    pub(crate) load: Option<&'s NodeLoad>,
    /// Whether the plan may place VMs on it.
    pub(crate) accepts: bool,
    pub(crate) is_silent: bool,
    pub(crate) has_fault: bool,
    /// Whether explanations leave it out.
    pub(crate) is_hidden: bool,
    /// The position of the first host in its fault domain.
    pub(crate) domain: usize,
    /// Includes overcommit, unless the host is short of memory.
    pub(crate) memory_mib: u64,
    /// The lower limit that leaves Ceph's OSDs their memory, if they need any.
    limit_beside_osds_mib: Option<u64>,
    pub(crate) vcpus: u64,
    pub(crate) used: Use,
    pub(crate) huge_pages_used: HugePages,
    /// The CPU demand of its VMs, in thousandths of a CPU. Reports that disagree can make it negative.
    pub(crate) cpu_milli: i64,
    pub(crate) owned: Vec<&'s Vm>,
}

impl Host<'_> {
    pub(crate) fn memory_free_mib(&self) -> u64 {
        self.memory_mib.saturating_sub(self.used.memory_mib)
    }

    /// Whether its VMs, with this much more, would have memory that Ceph's OSDs need.
    pub(crate) fn takes_osd_memory(&self, added_mib: u64) -> bool {
        (self.limit_beside_osds_mib).is_some_and(|limit| self.used.memory_mib + added_mib > limit)
    }

    pub(crate) fn vcpus_free(&self) -> u64 {
        self.vcpus.saturating_sub(self.used.vcpus)
    }

    pub(crate) fn huge_pages_free(&self) -> HugePages {
        self.node.facts.huge_pages() - self.huge_pages_used
    }

    pub(crate) fn has_room(&self, memory_mib: u64, vcpus: u64) -> bool {
        memory_mib <= self.memory_free_mib() && vcpus <= self.vcpus_free()
    }

    pub(crate) fn cpu_permille(&self) -> u16 {
        let cpus = u64::from(self.node.facts.cpus.max(1));
        permille(self.cpu_milli.try_into().unwrap_or(0), cpus * 1_000)
    }
}

/// A migration that is open, or that the plan has promised. Its VM occupies both hosts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transit<'s> {
    pub(crate) item: VmDemand<'s>,
    pub(crate) from: usize,
    pub(crate) to: usize,
}

/// The state as a planner sees it, including the plan's own promises.
#[derive(Clone, Debug)]
pub struct Fleet<'s> {
    /// The state that it was built from.
    pub state: &'s ClusterState,
    pub observed: &'s Observed,
    pub(crate) hosts: Vec<Host<'s>>,
    pub(crate) transits: Vec<Transit<'s>>,
    /// The host that each migrating or starting VM is going to.
    coming: BTreeMap<VmId, usize>,
    rules: Occupancy<'s>,
}

impl<'s> Fleet<'s> {
    pub fn new(state: &'s ClusterState, observed: &'s Observed, count: Count) -> Fleet<'s> {
        let hosts = hosts(state, observed);
        let mut fleet = Fleet {
            state,
            observed,
            rules: Occupancy::new(state, &hosts),
            hosts,
            transits: Vec::new(),
            coming: BTreeMap::new(),
        };
        for vm in state.vms.records() {
            if let Some(at) = vm.ownership.owner.and_then(|owner| fleet.position(owner)) {
                // The node's reported load already includes the VM's demand.
                fleet.add(&fleet.unmeasured_item(vm), at);
                fleet.hosts[at].owned.push(vm);
            }
            if let Some(at) = vm
                .remainder
                .as_ref()
                .and_then(|left| fleet.position(left.with))
            {
                let host = &mut fleet.hosts[at];
                host.used.memory_mib += state.footprint_mib(vm);
                host.huge_pages_used = host.huge_pages_used + vm.spec.huge_pages();
            }
        }
        for migration in state.migrations.values() {
            let counts = match count {
                Count::Active => migration.is_active(),
                Count::Open => migration.is_open(),
            };
            if let Some(vm) = state.vms.get(&migration.vm).filter(|_| counts) {
                fleet.promise_migration(vm, migration);
            }
        }
        fleet
    }

    /// The fleet with the open migrations, and with these starts promised.
    pub(crate) fn with_starts(
        state: &'s ClusterState,
        observed: &'s Observed,
        starts: &BTreeMap<VmId, NodeId>,
    ) -> Fleet<'s> {
        let mut fleet = Fleet::new(state, observed, Count::Open);
        for (vm, node) in starts {
            fleet.promise_start(&state.vms[vm], *node);
        }
        fleet
    }

    /// Keeps all further placements out of the memory that Ceph's OSDs need.
    pub(crate) fn reserve_osd_memory(&mut self) {
        for host in &mut self.hosts {
            host.memory_mib = host.limit_beside_osds_mib.unwrap_or(host.memory_mib);
        }
    }

    pub(crate) fn position(&self, node: NodeId) -> Option<usize> {
        self.hosts
            .binary_search_by_key(&node, |host| host.node.id)
            .ok()
    }

    pub(crate) fn node_id(&self, host: usize) -> NodeId {
        self.hosts[host].node.id
    }

    fn host(&self, node: NodeId) -> Option<&Host<'s>> {
        self.position(node).map(|at| &self.hosts[at])
    }

    /// Allocates an item on a host, without any check.
    pub(crate) fn add(&mut self, item: &VmDemand<'_>, at: usize) {
        let host = &mut self.hosts[at];
        host.used.memory_mib += item.memory_mib;
        host.used.vcpus += item.vcpus;
        host.huge_pages_used = host.huge_pages_used + item.huge_pages;
        host.used.machines += 1;
        host.cpu_milli += i64::from(item.cpu_milli);
        self.rules.enter(item, at, |_| true);
    }

    /// Reverses [`Fleet::add`].
    pub(crate) fn remove(&mut self, item: &VmDemand<'_>, at: usize) {
        let host = &mut self.hosts[at];
        host.used.memory_mib -= item.memory_mib;
        host.used.vcpus -= item.vcpus;
        host.huge_pages_used = host.huge_pages_used - item.huge_pages;
        host.used.machines -= 1;
        host.cpu_milli -= i64::from(item.cpu_milli);
        self.rules.leave(item, at, |_| true);
    }

    /// Remembers that the plan starts `vm` on `node`.
    pub fn promise_start(&mut self, vm: &Vm, node: NodeId) {
        if let Some(at) = self.position(node) {
            self.add(&self.item(vm), at);
            self.coming.insert(vm.id, at);
        }
    }

    /// Remembers that the plan migrates `vm`, which occupies both nodes until the cutover.
    pub fn promise_move(&mut self, vm: &Vm, from: NodeId, to: NodeId) {
        let (Some(vm), Some(from), Some(to)) = (
            self.state.vms.get(&vm.id),
            self.position(from),
            self.position(to),
        ) else {
            return;
        };
        let item = self.item(vm);
        self.hosts[from].used.moves_out += 1;
        self.hosts[to].used.moves_in += 1;
        self.resume(Transit { item, from, to });
        self.transits.push(Transit { item, from, to });
    }

    /// Counts a queued or active migration. A move in place takes slots, but no memory.
    pub(crate) fn promise_migration(&mut self, vm: &Vm, migration: &crate::Migration) {
        if migration.remote.is_some() {
            self.promise_remote_move(vm.id, migration);
        } else if !migration.options.is_in_place() {
            self.promise_move(vm, migration.from, migration.to);
        } else if let Some(at) = self.position(migration.from) {
            self.hosts[at].used.moves_out += 1;
            self.hosts[at].used.moves_in += 1;
        }
    }

    /// Counts this cluster's end of a move between clusters. Only the other cluster can end it, so it is no [`Transit`].
    fn promise_remote_move(&mut self, vm: VmId, migration: &crate::Migration) {
        let node = migration.from.max(migration.to);
        let (Some(vm), Some(at)) = (self.state.vms.get(&vm), self.position(node)) else {
            return;
        };
        if migration.is_export() {
            self.hosts[at].used.moves_out += 1
        } else {
            self.hosts[at].used.moves_in += 1
        }
        if migration.is_import() && migration.is_live() {
            self.add(&self.item(vm), at);
        }
        self.coming.insert(vm.id, at);
    }

    /// Frees a migration's destination, as its abort would.
    pub(crate) fn suspend(&mut self, transit: Transit<'_>) {
        self.remove(&transit.item, transit.to);
        self.coming.remove(&transit.item.id);
    }

    /// Reverses [`Fleet::suspend`].
    pub(crate) fn resume(&mut self, transit: Transit<'_>) {
        self.add(&transit.item, transit.to);
        self.coming.insert(transit.item.id, transit.to);
    }

    /// Advances to the time at which every migration has succeeded. Their VMs still count as moving.
    pub(crate) fn finish_moves(&mut self) {
        for Transit { item, from, to } in std::mem::take(&mut self.transits) {
            self.relocate(&item, from, to);
            self.remove(&item, to);
            // Within one host, the removal has also taken the VM's remaining copy out of its rules.
            self.rules.enter(&item, to, |_| true);
        }
    }

    /// Moves an item that a host owns to another host, without any check.
    pub(crate) fn relocate(&mut self, item: &VmDemand<'s>, from: usize, to: usize) {
        self.remove(item, from);
        self.add(item, to);
        self.hosts[from].owned.retain(|vm| vm.id != item.id);
        self.hosts[to].owned.extend(item.vm);
    }

    pub fn used(&self, node: NodeId) -> Use {
        self.host(node).map(|host| host.used).unwrap_or_default()
    }

    /// The VMs that a node owns.
    pub fn owned(&self, node: NodeId) -> &[&'s Vm] {
        self.host(node).map_or(&[], |host| &host.owned)
    }

    /// The memory that a node offers to VMs, after the reserve and with overcommit.
    pub fn memory_offered_mib(&self, node: &Node) -> u64 {
        match self.host(node.id) {
            Some(host) => host.memory_mib,
            None => offered_mib(self.state, self.observed, node),
        }
    }

    /// The memory that a node has left.
    pub fn memory_free_mib(&self, node: &Node) -> u64 {
        self.memory_offered_mib(node)
            .saturating_sub(self.used(node.id).memory_mib)
    }

    pub(crate) fn huge_pages_free(&self, node: &Node) -> HugePages {
        let host = self.host(node.id);
        host.map_or(node.facts.huge_pages(), Host::huge_pages_free)
    }

    /// The vCPUs that a node has left.
    pub fn vcpus_free(&self, node: &Node) -> u64 {
        offered_vcpus(self.state, node).saturating_sub(self.used(node.id).vcpus)
    }

    /// A VM's owner, and the node that it is going to.
    pub fn places(&self, vm: VmId) -> (Option<NodeId>, Option<NodeId>) {
        let owner = self.state.vms.get(&vm).and_then(|vm| vm.ownership.owner);
        (owner, self.coming.get(&vm).map(|at| self.node_id(*at)))
    }

    /// Whether the VM has a migration that counts, or the plan moves it.
    pub fn is_moving(&self, vm: VmId) -> bool {
        self.coming.contains_key(&vm)
    }

    /// The CPU demand of a node's VMs, in thousandths of its CPUs; 0 if it reported none.
    pub fn cpu_permille(&self, node: NodeId) -> u16 {
        self.host(node).map_or(0, Host::cpu_permille)
    }

    /// Whether a node reported that it does not reach a volume.
    pub fn volume_down(&self, node: NodeId, volume: VolumeId) -> bool {
        let load = self.observed.nodes.get(&node);
        load.is_some_and(|load| load.volumes_down.contains(&volume))
    }
}

fn offered_mib(state: &ClusterState, observed: &Observed, node: &Node) -> u64 {
    if observed.is_short_of_memory(state, node) {
        state.memory_physical_mib(node)
    } else {
        state.memory_limit_mib(node)
    }
}

fn offered_vcpus(state: &ClusterState, node: &Node) -> u64 {
    u64::from(node.facts.cpus) * u64::from(state.settings.cpu_overcommit)
}

fn hosts<'s>(state: &'s ClusterState, observed: &'s Observed) -> Vec<Host<'s>> {
    let mut domains = BTreeMap::new();
    let host = |(at, node): (usize, &'s Node)| {
        let load = observed.nodes.get(&node.id);
        let domain = state.scheduling.domain_of(node.id);
        let memory_mib = offered_mib(state, observed, node);
        Host {
            node,
            load,
            accepts: state.accepts_vms(node),
            is_hidden: false,
            is_silent: observed.silent.contains(&node.id),
            has_fault: load.is_some_and(NodeLoad::has_fault),
            domain: domain.map_or(at, |name| *domains.entry(name).or_insert(at)),
            memory_mib,
            limit_beside_osds_mib: observed.limit_beside_osds_mib(state, node, memory_mib),
            vcpus: offered_vcpus(state, node),
            used: Use::default(),
            huge_pages_used: HugePages::default(),
            cpu_milli: load.map_or(0, |load| {
                i64::from(load.cpu_permille) * i64::from(node.facts.cpus)
            }),
            owned: Vec::new(),
        }
    };
    state.nodes.values().enumerate().map(host).collect()
}

/// Returns `part / whole` in thousandths, or 1000 if `whole` is zero.
pub(crate) fn permille(part: u64, whole: u64) -> u16 {
    if whole == 0 {
        return 1_000;
    }
    u16::try_from(part.saturating_mul(1_000) / whole).unwrap_or(u16::MAX)
}

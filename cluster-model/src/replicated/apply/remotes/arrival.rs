//! Validates a VM that another cluster offers, chooses its node, and builds its local record.
//!
//! The offer is untrusted. It must stay within the sender's *allowance*: the volumes, networks, directories and quotas
//! that an administrator granted. The record gets a fencing token above those of both clusters.
//!
//! Planning changes no state. The protocol uses it to answer a peer, and `apply` repeats it to prepare the import.

mod files;
mod replica;
mod spec;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::super::name_taken;
use super::pairing::is_plain;
use super::refuse;
use crate::feature_levels::{QUALIFIED_UUIDS, SAFE_DEFAULTS};
use crate::ids::{DiskId, LogIndex, NodeId, Token, VmId, VolumeId};
use crate::replicated::command::remote::Offer;
use crate::replicated::rejection::Rejection;
use crate::replicated::rules::{placement, requirements};
use crate::replicated::state::remotes::{Allowance, Export};
use crate::replicated::state::team_shares::VMS_MAX;
use crate::replicated::state::{
    ClusterState, Definition, Desired, Node, NodeRole, PowerRequests, Vm, VmSpec, VmUuid,
};
use crate::text::text;

/// The refusals of this many nodes are reported.
const REFUSALS_MAX: usize = 4;

/// The plan for importing an offered VM.
pub(crate) struct Arrival {
    pub(crate) node: NodeId,
    /// The VM's record. Files to be copied do not exist yet.
    pub(crate) vm: Vm,
    pub(crate) copied: BTreeSet<VolumeId>,
    pub(crate) sources: BTreeMap<DiskId, DiskId>,
    pub(crate) mappings: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

/// The inputs of one import.
#[derive(Clone, Copy)]
struct Importer<'a> {
    state: &'a ClusterState,
    index: LogIndex,
    offer: &'a Offer,
    allowance: &'a Allowance,
}

impl ClusterState {
    /// Plans the import that the entry `index` would prepare, on `node` or on the best one: it reaches the VM's volumes or
    /// those of the same names, and has the most free memory.
    pub(crate) fn plan_arrival(
        &self,
        index: LogIndex,
        cluster: &str,
        offer: &Offer,
        node: Option<NodeId>,
    ) -> Result<Arrival, Rejection> {
        let peer = self.paired(cluster)?;
        if peer.receipt(offer.key).is_some() {
            return refuse(text!(MoveEnded));
        }
        if peer.allowance.volumes.is_empty() {
            let name = self.remotes.label(cluster);
            return refuse(text!(RemoteAcceptsNoVms, name));
        }
        if offer.level > self.level {
            return refuse(text!(
                RemoteLevelTooLow,
                level = self.level,
                source_level = offer.level
            ));
        }
        if peer.must_ask {
            return super::busy(text!(RemoteUnconfirmed));
        }
        let importer = Importer {
            state: self,
            index,
            offer,
            allowance: &peer.allowance,
        };
        let (vm, mappings, warnings) = importer.record()?;
        importer.check_quotas(cluster, None)?;
        let mut nodes: Vec<&Node> = match (node, &offer.target.node) {
            (Some(node), _) => vec![self.node(node)?],
            (None, Some(name)) => match self.node_named(name) {
                Some(node) => vec![node],
                None => return refuse(text!(RemoteLacksNode, name)),
            },
            (None, None) => (self
                .nodes
                .values()
                .filter(|it| it.role != NodeRole::Witness))
            .collect(),
        };
        nodes.sort_by_cached_key(|node| {
            let is_busy = self.migration_slot(node.id, false).is_err();
            let free_mib = self.memory_free_mib(node);
            (
                importer.substitutes(node),
                is_busy,
                Reverse(free_mib),
                node.id,
            )
        });
        let mut refusals: Vec<String> = Vec::new();
        for node in nodes {
            match importer.on_node(&vm, node) {
                Ok(mut arrival) => {
                    self.check_quotas_for(&arrival.vm)?;
                    arrival.mappings.extend(mappings);
                    arrival.warnings.extend(warnings);
                    return Ok(arrival);
                }
                Err(rejection) => {
                    let why = (rejection.in_words(self))
                        .replace(&vm.id.to_string(), vm.name.as_str())
                        .replace(&self.node_label(NodeId::REMOTE), text!(TheSource));
                    if !refusals.contains(&why) && refusals.len() < REFUSALS_MAX {
                        refusals.push(why);
                    }
                }
            }
        }
        refuse(refusals.join("; "))
    }
}

impl Importer<'_> {
    /// Builds the VM's record without its files, and the mappings and warnings that are the same on every node.
    fn record(&self) -> Result<(Vm, Vec<String>, Vec<String>), Rejection> {
        let (state, offer, id) = (self.state, self.offer, VmId(self.index.0));
        let name = offer.target.name.as_ref().unwrap_or(&offer.name);
        let Some(uuid) = offer.spec.uuid.filter(|_| self.is_well_formed()) else {
            return refuse(text!(InvalidOffer));
        };
        if !offer.added.are_part_of(&offer.spec) {
            return refuse(text!(InvalidOffer));
        }
        let uuid = self.local_uuid(uuid)?;
        if let Some(other) = state.vm_known_as(uuid) {
            let problem = match other.replica {
                Some(_) => text!(ReplicaRemains, other = other.name),
                None => text!(RemoteUuidTaken, other = other.name, uuid),
            };
            // An aborted attempt remains until its decision arrives.
            return match state.remotes.import_of(other.id) {
                Some(_) => super::busy(problem),
                None => refuse(problem),
            };
        }
        if state.vm_named(name).is_some() {
            return refuse(text!(RemoteNameTaken, problem = name_taken("VM", name)));
        }
        if state.vms.len() >= VMS_MAX {
            return refuse(text!(RemoteFull));
        }
        let floor = state.token_last.max(offer.last_token).max(offer.token);
        state.check_foreign_token(floor)?;
        if floor.0 + 2 >= Token::LIMIT {
            return Err(Rejection::TokensUsedUp);
        }
        let (mut mappings, mut warnings) = (Vec::new(), Vec::new());
        let with_uuid = |spec| VmSpec {
            uuid: Some(uuid),
            ..spec
        };
        if offer.spec.uuid != Some(uuid) {
            mappings.push(text!(UuidQualified, uuid, former = uuid.in_guest()));
        }
        let spec = with_uuid(self.map_spec(&offer.spec, &mut mappings, &mut warnings)?);
        let pending = offer.pending.as_ref();
        let pending = pending.map(|spec| self.map_spec(spec, &mut Vec::new(), &mut Vec::new()));
        let pending = pending.transpose()?.map(|spec| Definition {
            spec: with_uuid(spec),
            disks: Vec::new(),
        });
        let definition = Definition {
            spec,
            disks: Vec::new(),
        };
        let vm = Vm {
            pending: pending.map(Box::new),
            cpu: offer.cpu.clone(),
            qemu_cpu: offer.qemu_cpu.clone(),
            qemu_cpu_extras: offer.qemu_cpu_extras.clone(),
            generation: offer.generation,
            hotplug: crate::replicated::state::Hotplug {
                added: offer.added.clone(),
                ..Default::default()
            },
            started: self.index,
            wishes: PowerRequests {
                since: self.index,
                paused: offer.paused,
                balloon_mib: offer.balloon_mib,
                pressed: None,
            },
            ..Vm::created(id, name, definition, Desired::Stopped, Token(floor.0 + 1))
        };
        self.check_vsock(&vm)?;
        let (rules, schedules) = state.policies_of(&vm);
        let rules = rules.iter().map(|name| text!(RuleLabel, name));
        let policies = rules.chain(schedules.iter().map(|name| text!(ScheduleLabel, name)));
        mappings.extend(policies.map(|policy| text!(RemotePolicyApplies, policy)));
        Ok((vm, mappings, warnings))
    }

    /// Chooses the VM's UUID in this cluster. Upgraded clusters derive the same UUIDs, so one that is taken is qualified.
    fn local_uuid(&self, offered: VmUuid) -> Result<VmUuid, Rejection> {
        let (state, global) = (self.state, offered.qualified(&self.offer.birth.cluster));
        if state.level < QUALIFIED_UUIDS || global == offered {
            return Ok(offered);
        }
        // A VM that has left keeps its UUID here for as long as it can be taken back.
        let exports = state.remotes.exports.values();
        let others = exports.filter(|it| it.global_uuid(state.cluster_id()) != Some(global));
        let departed = others.filter_map(Export::record);
        let mut holders = state.vm_known_as(offered).into_iter().chain(departed);
        let holder = holders.find(|vm| vm.uuid() == offered);
        match (state.vm_known_as(global), holder) {
            // The same VM is here already, which the caller refuses.
            (Some(same), _) => Ok(same.uuid()),
            (None, None) => Ok(offered),
            // After a recovery, the source must recognize the VM by the qualified UUID.
            (None, Some(other)) if self.offer.level < QUALIFIED_UUIDS => {
                refuse(text!(UuidNeedsUpgrade, other = other.name))
            }
            (None, Some(_)) => Ok(global),
        }
    }

    /// Checks the fields that no other validation covers. The CPU description ends up on QEMU's command line.
    fn is_well_formed(&self) -> bool {
        let offer = self.offer;
        let saved = offer.snapshots.iter().filter_map(|it| it.memory.as_ref());
        let saved: Vec<_> = saved
            .map(|it| (&it.qemu_cpu, &it.qemu_cpu_extras))
            .collect();
        let cpus = serde_json::to_value((&offer.qemu_cpu, &offer.qemu_cpu_extras, saved));
        let pending = offer.pending.as_ref();
        cpus.is_ok_and(|cpus| has_only_names(&cpus))
            && is_plain(&offer.node.address)
            && is_plain(&offer.birth.cluster)
            && pending.is_none_or(|it| it.uuid == offer.spec.uuid && it.nics == offer.spec.nics)
    }

    /// A vsock address is the VM's number in the cluster that created it, and must be unique on a host.
    fn check_vsock(&self, vm: &Vm) -> Result<(), Rejection> {
        let has_vsock = |vm: &Vm| vm.pc().is_some_and(|pc| pc.vsock);
        let (state, address) = (self.state, self.offer.birth.vm);
        let mut others = state
            .vms
            .records()
            .filter(|other| has_vsock(vm) && has_vsock(other));
        match others.find(|other| state.birth_of(other.id).vm == address) {
            Some(other) => refuse(text!(RemoteVsockTaken, other = other.name)),
            None => Ok(()),
        }
    }

    /// `replaced` is the replica that takes the offered definition. Only its growth counts.
    fn check_quotas(&self, cluster: &str, replaced: Option<&Vm>) -> Result<(), Rejection> {
        let (offer, allowance) = (self.offer, self.allowance);
        let size = |specs: &mut dyn Iterator<Item = &VmSpec>, disks: &[crate::Disk]| {
            let (memory_mib, vcpus) = specs.fold((0, 0), |(memory_mib, vcpus), spec| {
                (
                    spec.memory_mib.max(memory_mib),
                    u64::from(spec.vcpus).max(vcpus),
                )
            });
            let sizes = disks
                .iter()
                .map(|disk| disk.grows_to.unwrap_or(0).max(disk.size_bytes));
            [memory_mib, vcpus, sizes.fold(0, u64::saturating_add) >> 20]
        };
        let growing = replaced.filter(|_| self.state.level < SAFE_DEFAULTS);
        let disks = growing.map_or_else(|| offer.disks.clone(), |vm| offer.disks_with(vm));
        let needed = size(
            &mut std::iter::once(&offer.spec).chain(&offer.pending),
            &disks,
        );
        let present = self.state.received_from(cluster);
        let present = present.filter(|vm| Some(vm.id) != replaced.map(|it| it.id));
        let had = replaced.map(|vm| size(&mut vm.specs(), &vm.disks));
        let present: Vec<_> = present.map(|vm| size(&mut vm.specs(), &vm.disks)).collect();
        let quotas = [
            (text!(QuotaMemory), allowance.memory_mib),
            (text!(QuotaVcpus), allowance.vcpus),
            (
                text!(QuotaStorage),
                allowance.storage_bytes.map(|bytes| bytes >> 20),
            ),
        ];
        for (at, (what, max)) in quotas.into_iter().enumerate() {
            let (used, needed): (u64, u64) = (present.iter().map(|it| it[at]).sum(), needed[at]);
            let grows = had.is_none_or(|had| needed > had[at]);
            if let Some(max) = max.filter(|max| grows && used.saturating_add(needed) > *max) {
                return refuse(text!(QuotaExceeded, max, what, used, needed));
            }
        }
        Ok(())
    }

    fn on_node(&self, vm: &Vm, node: &Node) -> Result<Arrival, Rejection> {
        let (state, source) = (self.state, &self.offer.node);
        if release_of(source) > release_of(node) {
            return refuse(text!(
                RemoteNodeTooOld,
                node = node.name,
                version = node.facts.version,
                source_version = super::printable(&source.facts.version)
            ));
        }
        let arrival = self.with_files(vm.clone(), node)?;
        // The owner of shared files is recorded under the VM's UUID, so both clusters must use the same one.
        let mut disks = self.offer.disks.iter();
        if vm.spec.uuid != self.offer.spec.uuid
            && let Some(disk) = disks.find(|disk| !arrival.copied.contains(&disk.volume))
            && let Some(volume) = self.offer.volumes.get(&disk.volume)
        {
            return refuse(text!(UuidNeedsCopy, volume = volume.name));
        }
        state.check_arriving(&arrival.vm)?;
        match placement::may_run(state, &arrival.vm, node) {
            Err(Rejection::NoRoom { .. }) if !self.offer.is_live => {}
            result => result?,
        }
        if self.offer.is_live {
            requirements::compatible(&arrival.vm, source, node)?;
            requirements::on_networks(state, &[node.id])?;
        }
        Ok(arrival)
    }
}

/// Orders the releases that nodes run.
fn release_of(node: &Node) -> (u32, Vec<u64>) {
    let numbers = node.facts.version.split(['.', '-', '+', ' ']).take(3);
    let numbers = numbers.map_while(|number| number.parse().ok());
    (node.facts.levels.newest, numbers.collect())
}

fn has_only_names(value: &serde_json::Value) -> bool {
    let is_name = |text: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        is_plain(text) && text.bytes().all(is_allowed)
    };
    match value {
        serde_json::Value::String(text) => is_name(text),
        serde_json::Value::Array(items) => items.iter().all(has_only_names),
        serde_json::Value::Object(fields) => {
            (fields.iter()).all(|(key, value)| is_name(key) && has_only_names(value))
        }
        _ => true,
    }
}

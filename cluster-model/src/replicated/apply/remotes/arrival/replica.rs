//! Maps the definition of another cluster's VM to that of its replica. The offer is as untrusted as that of a move.
//!
//! A replica has exactly the primary's disks. Each keeps the file of its slot unless that is too large, because a pass
//! then sends only the differences. The other files stay with the points that include them.
//!
//! Below level 6, a replica's disks never shrink or go: a pass zeroes what the primary no longer has.

use std::collections::BTreeMap;

use super::super::refuse;
use super::{Arrival, Importer};
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{LogIndex, Token, VolumeId};
use crate::replicated::command::remote::Offer;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::operations::NewVm;
use crate::replicated::state::{
    Boot, Bus, ClusterState, Desired, Disk, DiskSpec, NicSpec, Vm, VmSpec,
};
use crate::text::text;

/// The files that must grow, and their new sizes in bytes.
type Sizes = Vec<(VolumeId, String, u64)>;

impl Offer {
    /// A digest of everything that decides a replica's definition, which includes the receiver's level.
    pub(crate) fn digest(&self, level: u32) -> u64 {
        let options = |it: &Disk| {
            (
                it.size_bytes,
                it.bus,
                it.slot,
                it.serial.clone(),
                it.read_only,
                it.limits,
            )
        };
        let disks: Vec<_> = self.disks.iter().map(options).collect();
        let json = crate::json::encode(&(&self.spec, disks, &self.images, self.generation));
        crate::replicated::state::digest(&json.unwrap_or_default())
            ^ u64::from(level >= SAFE_DEFAULTS)
    }

    /// The index of the offered disk that each of a replica's disks copies.
    pub(crate) fn sources(&self, replica: &Vm) -> Vec<Option<u32>> {
        let source = |(number, disk): (usize, &Disk)| {
            let mut offered = self.disks.iter().enumerate();
            let found = offered.position(|(at, it)| it.replica_key(at) == disk.replica_key(number));
            found.map(|index| index as u32)
        };
        replica.disks.iter().enumerate().map(source).collect()
    }

    /// The disks that a replica has below level 6, after it has taken this definition.
    pub(super) fn disks_with(&self, replica: &Vm) -> Vec<Disk> {
        let mut disks = self.disks.clone();
        for (own, source) in replica.disks.iter().zip(self.sources(replica)) {
            match source.and_then(|index| disks.get_mut(index as usize)) {
                Some(disk) => disk.size_bytes = disk.size_bytes.max(own.size_bytes),
                None => disks.push(own.clone()),
            }
        }
        disks
    }

    /// Whether the offer describes nothing but a stopped VM with plain disks.
    fn is_for_replica(&self) -> bool {
        let is_plain = |it: &Disk| it.backing.is_none() && it.grows_to.is_none();
        let mut volumes = self.volumes.values();
        !self.is_live
            && !self.paused
            && self.balloon_mib.is_none()
            && self.added.is_empty()
            && self.pending.is_none()
            && self.snapshots.is_empty()
            && self.token.max(self.last_token) == Token::NONE
            && !self.disks.is_empty()
            && self.disks.iter().all(is_plain)
            && volumes.all(|it| it.shared_uuid.is_none())
    }
}

impl ClusterState {
    /// Plans the replica that the entry `index` would create.
    pub(crate) fn plan_replica(
        &self,
        index: LogIndex,
        cluster: &str,
        offer: &Offer,
    ) -> Result<Arrival, Rejection> {
        if !offer.is_for_replica() {
            return refuse(text!(InvalidOffer));
        }
        let arrival = self.plan_arrival(index, cluster, offer, None)?;
        match self.replica_volume_problem(&arrival.vm) {
            Some(problem) => refuse(problem),
            None => Ok(arrival),
        }
    }

    /// Returns the definition that a replica needs for an offer. The VM may keep using what it has, whatever the allowance.
    pub(in crate::replicated::apply) fn replica_definition(
        &self,
        index: LogIndex,
        vm: &Vm,
        offer: &Offer,
    ) -> Result<(NewVm, Sizes), Rejection> {
        let cluster = &self.replica_of(vm.id)?.1.target.cluster;
        let mut allowance = self.paired(cluster)?.allowance.clone();
        for nic in &vm.spec.nics {
            let vlans = nic.trunks.ids().chain(nic.vlan);
            (allowance.networks).extend(vlans.map(|id| format!("{}:{id}", nic.bridge)));
            (allowance.networks).extend(nic.vlan.is_none().then(|| nic.bridge.clone()));
        }
        let importer = Importer {
            state: self,
            index,
            offer,
            allowance: &allowance,
        };
        if !offer.is_for_replica() || !importer.is_well_formed() {
            return refuse(text!(InvalidOffer));
        }
        importer.check_quotas(cluster, Some(vm))?;
        let (disks, sizes) = importer.replica_disks(vm)?;
        let definition = NewVm {
            name: vm.name.clone(),
            spec: importer.replica_spec(vm)?,
            disks,
            desired: Desired::Stopped,
        };
        if definition
            .spec
            .boot
            .pc()
            .is_some_and(|pc| pc.san != Default::default())
        {
            return refuse(text!(SanCannotLeave, vm = vm.name));
        }
        Ok((definition, sizes))
    }
}

impl Importer<'_> {
    fn replica_spec(&self, vm: &Vm) -> Result<VmSpec, Rejection> {
        let (mut offered, own) = (self.offer.spec.clone(), &vm.spec);
        let files = |boot: &Boot| match boot {
            Boot::Linux { kernel, initrd, .. } => Some((kernel.clone(), initrd.clone())),
            Boot::SelfCheck { .. } | Boot::Disk(_) => None,
        };
        // Files and networks that stay the same bypass the mapping.
        let witness = offered
            .witness
            .take_if(|it| Some(&*it) == own.witness.as_ref());
        let keeps_boot = files(&own.boot).is_some() && files(&own.boot) == files(&offered.boot);
        let without_files = Boot::SelfCheck {
            working_set_mib: 0,
            dirty_mib_s: 0,
        };
        let boot = keeps_boot.then(|| std::mem::replace(&mut offered.boot, without_files));
        let nics = std::mem::take(&mut offered.nics);
        let mut spec = self.map_spec(&offered, &mut Vec::new(), &mut Vec::new())?;
        for mut nic in nics {
            match self.unmapped_nic(vm, &nic) {
                Some(own) => (nic.bridge, nic.vlan) = (own.bridge.clone(), own.vlan),
                None => drop(self.map_nic(&mut nic)?),
            }
            spec.nics.push(nic);
        }
        Ok(VmSpec {
            uuid: own.uuid,
            witness: witness.or(spec.witness),
            boot: boot.unwrap_or(spec.boot),
            ..spec
        })
    }

    /// The first site's NIC that an offered one was mapped from. A mapping can drop a VLAN, and merge networks.
    fn unmapped_nic<'v>(&self, vm: &'v Vm, offered: &NicSpec) -> Option<&'v NicSpec> {
        let replica = vm.replica.as_ref().filter(|it| it.is_first_site)?;
        vm.spec.nics.iter().find(|own| {
            let mapped = replica.target.networks.get(&own.bridge);
            (&own.mac, &own.trunks) == (&offered.mac, &offered.trunks)
                && *mapped.unwrap_or(&own.bridge) == offered.bridge
                && offered.vlan.is_none_or(|vlan| Some(vlan) == own.vlan)
        })
    }

    fn replica_disks(&self, vm: &Vm) -> Result<(Vec<DiskSpec>, Sizes), Rejection> {
        let (offered, mut sources) = (&self.offer.disks, self.offer.sources(vm));
        let is_exact = self.state.level >= SAFE_DEFAULTS;
        let spec_of = |file: &Disk, options: &Disk| {
            let volume = self.state.volumes.get(&file.volume)?.name.clone();
            Some(DiskSpec {
                bus: options.bus,
                slot: options.slot,
                serial: options.serial.clone(),
                read_only: options.read_only,
                limits: options.limits,
                ..DiskSpec::new(volume, file.path.clone(), file.size_bytes)
            })
        };
        let (mut disks, mut sizes) = (Vec::new(), Sizes::new());
        let mut replaced = BTreeMap::new();
        for (own, index) in vm.disks.iter().zip(&mut sources) {
            let source = index.and_then(|index| offered.get(index as usize));
            let own_bytes = own.grows_to.unwrap_or(own.size_bytes);
            if is_exact && source.is_none_or(|it| it.size_bytes < own_bytes) {
                replaced.extend(index.take().map(|index| (index, own.volume)));
                continue;
            }
            if let Some(larger) = source.filter(|it| it.size_bytes > own.size_bytes) {
                sizes.push((own.volume, own.path.clone(), larger.size_bytes));
            }
            let position = source.and_then(|it| offered.iter().position(|other| other == it));
            disks.push((position, spec_of(own, source.unwrap_or(own))));
        }
        for (index, disk) in offered.iter().enumerate() {
            if !sources.contains(&Some(index as u32)) {
                let file = Disk {
                    volume: match replaced.get(&(index as u32)) {
                        Some(volume) => *volume,
                        None => self.volume_for_new(vm, disk)?,
                    },
                    path: String::new(),
                    ..disk.clone()
                };
                disks.push((Some(index), spec_of(&file, disk)));
            }
        }
        // The order is the primary's. Below level 6, the first disk stays first.
        if (is_exact || vm.pc().is_some())
            && let Some(others) = disks.get_mut(usize::from(!is_exact)..)
        {
            others.sort_by_key(|(position, _)| position.unwrap_or(usize::MAX));
        }
        let disks: Option<Vec<DiskSpec>> = disks.into_iter().map(|(_, disk)| disk).collect();
        match disks {
            Some(disks) => Ok((disks, sizes)),
            None => refuse(text!(VolumeMissing)),
        }
    }

    /// A new disk goes where its volume is mapped to, or else beside the first disk.
    fn volume_for_new(&self, vm: &Vm, disk: &Disk) -> Result<VolumeId, Rejection> {
        let (state, target) = (self.state, &self.offer.target);
        let name = self.offer.volumes.get(&disk.volume).map(|it| &it.name);
        let wanted = name.and_then(|it| target.volumes.get(it));
        let wanted = wanted.filter(|_| disk.bus != Bus::Nvram);
        let allowed = wanted.filter(|it| self.allowance.volumes.contains(it));
        let mapped = allowed.and_then(|it| state.volume_named(it));
        let mapped = mapped
            .filter(|it| !it.is_device() && it.allows_stopped_fill() && !state.is_shared(it.id));
        match mapped
            .map(|it| it.id)
            .or(vm.disks.first().map(|it| it.volume))
        {
            Some(volume) => Ok(volume),
            None => refuse(text!(VolumeMissing)),
        }
    }
}

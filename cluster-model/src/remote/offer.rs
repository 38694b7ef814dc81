//! Builds the *offer* that describes a VM to the destination of a move between clusters, and lists what stays behind.
//!
//! The offer includes the source's newest fencing token, so that the destination can reserve a higher one.

use super::{MoveKey, Offer, OfferedVolume, Target};
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{NodeId, VmId};
use crate::replicated::rejection::Rejection;
use crate::replicated::settings::HotGuest;
use crate::replicated::state::{ClusterState, MigrationOptions, Node, SnapshotKind, Vm, VmSpec};

impl ClusterState {
    /// Builds an offer from the VM's current record.
    ///
    /// # Errors
    /// If the VM cannot leave the cluster now.
    pub fn offer(
        &self,
        vm: VmId,
        key: MoveKey,
        target: &Target,
        options: &MigrationOptions,
    ) -> Result<Offer, Rejection> {
        let vm = self.vm(vm)?;
        let node = self.node(self.may_export(vm, target)?)?;
        Ok(self.offer_from(vm, node, key, target, options))
    }

    /// Describes a VM that `node` would send, without checking that it can.
    pub(crate) fn offer_from(
        &self,
        vm: &Vm,
        node: &Node,
        key: MoveKey,
        target: &Target,
        options: &MigrationOptions,
    ) -> Offer {
        let with_uuid = |spec: &VmSpec| VmSpec {
            uuid: Some(vm.uuid()),
            // A destination at an older level could not read it.
            overwrite_disks: false,
            ..spec.clone()
        };
        let volumes = vm.files().filter_map(|file| self.volumes.get(&file.volume));
        let volumes = volumes.map(|volume| {
            let offered = OfferedVolume {
                name: volume.name.clone(),
                shared_uuid: self.is_shared(volume.id).then(|| volume.uuid.clone()),
            };
            (volume.id, offered)
        });
        let pcs = vm.specs().filter_map(|spec| spec.boot.pc());
        let images = pcs.flat_map(|pc| pc.cdroms.iter().chain(&pc.firmware_image));
        let images =
            images.filter_map(|name| Some((name.clone(), self.images.get(name)?.content?)));
        let snapshots = vm
            .snapshots
            .iter()
            .filter(|it| it.keeps == SnapshotKind::Contents);
        let mut node = node.clone();
        if let Some(facts) = &mut node.facts.qemu {
            facts.qemu = vm.replaced_qemu.unwrap_or(facts.qemu);
            // The destination checks the VM's CPU, and the catalog would take a quarter of the log entry.
            facts.hardware.cpu_catalog = None;
            // A destination at an older level could not read them.
            facts.hardware.huge_pages = Default::default();
        }
        Offer {
            key,
            level: self.level,
            last_token: self.token_last,
            token: vm.ownership.token,
            target: target.clone(),
            transport: options.in_force(vm, self).transport,
            node: Node {
                id: NodeId::REMOTE,
                // It does not concern the destination, which may be at an older level.
                cordoned: false,
                ..node
            },
            is_live: vm.ownership.owner.is_some(),
            name: vm.name.clone(),
            birth: self.birth_of(vm.id),
            spec: with_uuid(&vm.spec),
            pending: vm.pending.as_ref().map(|pending| with_uuid(&pending.spec)),
            disks: vm.disks.clone(),
            snapshots: snapshots.cloned().collect(),
            volumes: volumes.collect(),
            images: images.collect(),
            cpu: vm.cpu.clone(),
            qemu_cpu: vm.qemu_cpu.clone(),
            qemu_cpu_extras: vm.qemu_cpu_extras.clone(),
            generation: vm.generation,
            reverts_to: vm.reverts_to,
            resumes_from: vm.resumes_from,
            paused: vm.wishes.paused,
            balloon_mib: vm.wishes.balloon_mib,
            added: vm.hotplug.added.clone(),
            used_bytes: Default::default(),
        }
    }

    /// Lists what a VM loses when it leaves this cluster.
    pub fn departure_warnings(&self, vm: &Vm, options: &MigrationOptions) -> Vec<String> {
        let (rules, schedules) = self.policies_of(vm);
        let rules = rules.into_iter().map(|name| {
            let mut rule = self.rules[name].clone();
            if self.level >= SAFE_DEFAULTS {
                format!("rule {name} stays behind, and applies again if the VM returns")
            } else if !rule.forget(vm.id) {
                format!("rule {name} will be removed, because it has no effect without this VM; set it again if the VM returns")
            } else if rule.terms().covers(vm.id, &vm.spec.tags) {
                format!("rule {name} stays behind")
            } else {
                format!("rule {name} stays behind without this VM; add the VM again if it returns")
            }
        });
        let schedules = schedules.iter();
        let schedules = schedules.map(|name| format!("backup schedule {name} stays behind"));
        let mut warnings: Vec<String> = rules.chain(schedules).collect();
        if vm
            .snapshots
            .iter()
            .any(|it| it.keeps == SnapshotKind::Changes)
        {
            warnings.push("its backups stay behind, and its next backup is a full one".into());
        }
        let is_live = vm.ownership.owner.is_some();
        if is_live && options.in_force(vm, self).hot_guest == Some(HotGuest::PostCopy) {
            warnings.push(
                "post-copy is not available between clusters; a busy guest is throttled instead"
                    .into(),
            );
        }
        warnings
    }
}

//! Applies the steps of a replica: its creation, its definition, and the passes that write its disks.
//!
//! Every block is written through the newest point's snapshot, so no pass can change an existing point.

use std::collections::BTreeSet;

use super::super::{Applied, Entry};
use super::points::NewPoint;
use super::{expect, wait_for};
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{LogIndex, NodeId, SnapshotId, Token, VmId};
use crate::replicated::command::remote::Offer;
use crate::replicated::event::Severity;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::remotes::{Origin, Target};
use crate::replicated::state::replicas::{
    IncomingPass, PassId, PassMethod, PassPosition, Replica, ReplicaId,
};
use crate::replicated::state::{Boot, ClusterState, Desired, Disk, Ownership, Vm};
use crate::text::text;

impl Vm {
    /// Ends a node's right to write the replica. Returns whether one of its writes may still be in flight.
    pub(in crate::replicated::apply) fn interrupt_receiving(&mut self) -> bool {
        let receiving = self.replica.as_mut().map(|it| &mut it.receiving);
        receiving.is_some_and(|it| it.writer.take().is_some() && it.pass.is_some())
    }

    /// Gives the present definition to the points that have none of their own.
    pub(super) fn pin_definition(&mut self) {
        let points = self.points().filter_map(|it| Some(it.point()?.0));
        let (mut points, definition): (BTreeSet<PassId>, _) = (points.collect(), self.wanted());
        if let Some(earlier) = self.replica.as_mut().map(|it| &mut it.earlier) {
            points.retain(|id| earlier.iter().all(|(pinned, _)| !pinned.contains(id)));
            if !points.is_empty() {
                earlier.push((points, definition));
            }
        }
    }
}

impl ClusterState {
    pub(super) fn accept_replica(
        &mut self,
        entry: &mut Entry<'_>,
        cluster: &str,
        id: ReplicaId,
        offer: &Offer,
    ) -> Applied {
        expect(self.replica_with(cluster, id).is_none())?;
        self.check_replica_count()?;
        offer.target.check_mappings()?;
        let mut vm = self.plan_replica(entry.index, cluster, offer)?.vm;
        let networks = offer.target.networks.iter();
        let target = Target {
            cluster: cluster.to_owned(),
            networks: networks
                .map(|(from, to)| (to.clone(), from.clone()))
                .collect(),
            ..Target::default()
        };
        let mut replica = Replica::new(id, target, false, true);
        (replica.receiving.is_blank, replica.receiving.digest) = (true, offer.digest(self.level));
        (vm.replica, vm.created_at_ms) = (Some(Box::new(replica)), entry.at_ms);
        let origin = Origin {
            cluster: cluster.to_owned(),
            // The VM has not left that cluster, so a recovery there must keep it.
            token: Token::NONE,
            birth: offer.birth.clone(),
        };
        let id = vm.id;
        self.token_last = vm.ownership.token;
        self.remotes.origins.insert(id, origin);
        self.vms.insert(id, vm);
        self.rejoin_rules(id);
        let (name, cluster) = self.replica_labels(id);
        let detail = text!(ReplicaAccepted, name, cluster);
        self.note_replica(entry, id, (Severity::Info, "replica.created"), detail);
        Ok(Outcome::Vm(id))
    }

    pub(super) fn define_replica(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        offer: &Offer,
    ) -> Applied {
        let known = self.vm(vm)?;
        wait_for(self.receiving_wait(known))?;
        let (definition, sizes) = self.replica_definition(entry.index, known, offer)?;
        let disks_before = known.disks.clone();
        // A write of an unfinished pass may be in flight.
        self.renew_stopped_token(entry, vm)?;
        let known = self.vm_mut(vm)?;
        known.pin_definition();
        known.preparation.blank_nvram = None;
        known.generation = offer.generation;
        let (is_exact, digest) = (self.level >= SAFE_DEFAULTS, offer.digest(self.level));
        if is_exact {
            let staying = definition.disks.iter();
            let staying = staying.filter_map(|it| self.own_disk(vm, it).cloned());
            let staying: Vec<Disk> = staying.collect();
            self.set_disks(entry, vm, staying)?;
        }
        let revision = self.vm(vm)?.defined;
        self.update_vm(entry, (vm, revision), &definition, &sizes)?;
        let known = self.vm_mut(vm)?;
        expect(known.pending.is_none())?;
        // Only QEMU's devices are given slots, but those of a former QEMU guest still identify its disks.
        if is_exact && known.pc().is_none() {
            for (disk, offered) in known.disks.iter_mut().zip(&offer.disks) {
                disk.slot = offered.slot;
            }
        }
        // The variables that the primary sends fit only its own flash size.
        if let (Boot::Disk(pc), Some(wanted)) = (&mut known.spec.boot, definition.spec.boot.pc()) {
            pc.flash_kib = wanted.flash_kib;
        }
        let disks = known.disks.iter().map(|it| (it.id, it.grows_to));
        let has_same_disks = disks.eq(disks_before.iter().map(|it| (it.id, None)));
        let receiving = &mut self.replica_mut(vm)?.receiving;
        (receiving.digest, receiving.pass) = (digest, None);
        receiving.base = receiving.base.filter(|_| has_same_disks);
        Ok(Outcome::Nothing)
    }

    /// An unfinished pass has written only blocks that the base's tracker lists, so the base outlasts it.
    pub(super) fn begin_incoming(
        &mut self,
        entry: &Entry<'_>,
        (vm, term): (VmId, u64),
        (id, method): (PassId, PassMethod),
        (age_ms, quiesced): (u64, Option<bool>),
    ) -> Applied {
        let (known, replica) = self.replica_of(vm)?;
        wait_for(self.receiving_wait(known))?;
        let receiving = &replica.receiving;
        expect(replica.role.term == term && receiving.base != Some(id))?;
        expect(match method {
            PassMethod::Data => receiving.is_blank,
            PassMethod::Changes(since) => receiving.base == Some(since),
            PassMethod::Comparison => true,
        })?;
        // The sender cannot date a point before the previous one.
        let previous_ms = known.newest_point_at_ms().unwrap_or(0).min(entry.at_ms);
        let receiving = &mut self.replica_mut(vm)?.receiving;
        receiving.is_blank = false;
        receiving.base = (receiving.base).filter(|it| method == PassMethod::Changes(*it));
        receiving.pass = Some(IncomingPass {
            id,
            since: entry.index,
            method,
            at_ms: entry.at_ms.saturating_sub(age_ms).max(previous_ms),
            quiesced,
            checkpoint: PassPosition::default(),
            is_exact: true,
        });
        Ok(Outcome::Nothing)
    }

    pub(super) fn pass_written(
        &mut self,
        entry: &mut Entry<'_>,
        (vm, token): (VmId, Token),
        since: LogIndex,
        (position, is_exact): (PassPosition, bool),
    ) -> Result<(), Rejection> {
        let (known, replica) = self.replica_of(vm)?;
        let Some(mut pass) = replica.receiving.pass.filter(|it| it.since == since) else {
            return expect(false);
        };
        expect(known.ownership.token == token && replica.receiving.writer.is_some())?;
        pass.checkpoint = pass.checkpoint.max(position);
        pass.is_exact &= is_exact;
        let is_complete = pass.checkpoint.disk as usize >= known.disks.len();
        if is_complete && pass.is_exact {
            let point = NewPoint {
                id: pass.id,
                kind: None,
                at_ms: pass.at_ms,
                quiesced: pass.quiesced,
            };
            self.add_point(entry, vm, point)?;
        }
        let receiving = &mut self.replica_mut(vm)?.receiving;
        receiving.pass = (!is_complete).then_some(pass);
        if is_complete {
            receiving.base = Some(pass.id);
            self.pass_verified(entry, vm, &pass)?;
        }
        Ok(())
    }

    /// Gives a stopped VM a new token, with which a node locks out the last writer.
    pub(super) fn claim_stopped(
        &mut self,
        entry: &Entry<'_>,
        (vm, node): (VmId, NodeId),
        expects: Token,
        above: Option<Token>,
    ) -> Result<Token, Rejection> {
        let known = self.vm(vm)?;
        let is_replica = known.is_replica();
        wait_for(if is_replica {
            self.receiving_wait(known)
        } else {
            self.sending_wait(known)
        })?;
        expect(known.ownership.token == expects && known.desired == Desired::Stopped)?;
        self.skip_tokens_to(above);
        let token = self.renew_stopped_token(entry, vm)?;
        self.replica_mut(vm)?.receiving.writer = is_replica.then_some(node);
        Ok(token)
    }

    /// Unlike a release, this keeps the record of how the VM last stopped.
    pub(super) fn renew_stopped_token(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
    ) -> Result<Token, Rejection> {
        if let Some(owner) = self.vm(vm)?.ownership.owner {
            return Err(Rejection::Owned { vm, owner });
        }
        let token = self.take_token()?;
        let known = self.vm_mut(vm)?;
        let ownership = Ownership {
            token,
            since: entry.index,
            settle: known.interrupt_preparation() || known.ownership.settle,
            image: token,
            ..known.ownership.clone()
        };
        self.vms.give(vm, ownership);
        Ok(token)
    }

    pub(super) fn files_ready(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
        token: Token,
        until: LogIndex,
    ) -> Result<(), Rejection> {
        let known = self.vm_mut(vm)?;
        expect(known.ownership.token == token && known.ownership.owner.is_none())?;
        known.ownership.settle = false;
        known.preparation.blank_nvram = None;
        let requested = known.snapshots.iter_mut();
        let requested = requested.filter(|it| it.id <= SnapshotId::of(until));
        for file in requested.flat_map(|it| &mut it.files) {
            file.made = true;
        }
        self.advance_merges(entry.at_ms, vm);
        Ok(())
    }
}

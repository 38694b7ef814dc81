//! Gives a recovered VM the replica that its definition names, and holds it while another cluster may run it.
//!
//! The log may be older than the replica, or belong to a new cluster. The definition then acts as a newer backup of the
//! record, and the role file corrects it as after any restore.

use super::super::Entry;
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{Token, VmId};
use crate::replicated::event::Severity;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::remotes::Origin;
use crate::replicated::state::replicas::{PointKind, Replica};
use crate::replicated::state::{
    Boot, ClaimBasis, ClusterState, Desired, FoundReplica, PeerPrimary, RoleDoubt, SnapshotSearch,
    StoredReplica, Vm,
};
use crate::text::text;

impl SnapshotSearch {
    /// Several volumes report, and their definitions may lag behind each other.
    pub(in crate::replicated::apply) fn add_replica(&mut self, found: &FoundReplica) {
        match found {
            FoundReplica::Record(stored) => {
                let known = self.replica.as_ref();
                if known.is_none_or(|it| it.role.revision <= stored.role.revision) {
                    self.replica = Some(stored.clone());
                }
            }
            FoundReplica::Hardware { points, definition } => {
                let mut points = points.clone();
                points.retain(|id| self.hardware.iter().all(|(known, _)| !known.contains(id)));
                if !points.is_empty() {
                    self.hardware.push((points, definition.as_ref().clone()));
                }
            }
            FoundReplica::Texts {
                points,
                notes,
                cloud_init,
            } => {
                let records = self.hardware.iter_mut();
                for (_, definition) in records.filter(|(known, _)| known.is_subset(points)) {
                    definition.spec.notes.clone_from(notes);
                    if let Boot::Disk(pc) = &mut definition.spec.boot {
                        pc.cloud_init.clone_from(cloud_init);
                    }
                }
            }
            FoundReplica::Reordered => self.is_reordered = true,
            FoundReplica::Deleted => self.role_doubt = Some(RoleDoubt::FormerReplica),
            FoundReplica::Unknown => self.role_doubt = Some(RoleDoubt::Unknown),
        }
    }
}

impl Vm {
    /// Ends the hold for another cluster's claim once the VM's record accounts for it.
    pub(super) fn review_claim(&mut self) {
        let doubt = self.stale.as_ref().and_then(|it| it.role_doubt.as_ref());
        if let Some(RoleDoubt::Claimed { cluster, claim, .. }) = doubt
            && claim.is_known_to(self, cluster)
            && let Some(stale) = self.stale.as_mut()
        {
            stale.role_doubt = None;
            self.review_staleness();
        }
    }
}

impl ClusterState {
    /// Applies what the VM's volumes have reported about its replica.
    pub(in crate::replicated::apply) fn recover_replica(
        &mut self,
        vm: VmId,
        search: &SnapshotSearch,
    ) -> Result<(), Rejection> {
        if let Some(stored) = &search.replica {
            self.adopt_replica(vm, stored)?;
            let mut earlier = search.hardware.clone();
            // A scan has given the VM another ID, from which its UUID may have been derived.
            for (_, definition) in &mut earlier {
                definition.spec.uuid = self.vm(vm)?.spec.uuid;
            }
            self.replica_mut(vm)?.earlier = earlier;
        } else if let Some(doubt) = &search.role_doubt {
            let known = self.vm_mut(vm)?;
            known.replica = None;
            if let Some(stale) = &mut known.stale {
                stale.role_doubt.get_or_insert_with(|| doubt.clone());
            }
        }
        Ok(())
    }

    /// A VM that already has this replica keeps its role, which only the role file replaces.
    pub(in crate::replicated::apply) fn adopt_replica(
        &mut self,
        vm: VmId,
        stored: &StoredReplica,
    ) -> Result<(), Rejection> {
        let known = self.vm_mut(vm)?;
        let same = known.replica.take().filter(|it| it.id == stored.id);
        let mut replica = same.unwrap_or_else(|| {
            let target = stored.target.clone();
            let mut new = Replica::new(stored.id, target, stored.is_first_site, stored.allows_stop);
            (new.role, new.must_read_role) = (stored.role, true);
            new.receiving.must_keep = stored.must_keep.then_some(PointKind::Unverified);
            Box::new(new)
        });
        (replica.options, replica.retention) = (stored.options, stored.retention);
        replica.allows_stop = stored.allows_stop;
        replica.sending.point_at_ms = stored.point_at_ms;
        if !replica.is_primary() {
            known.desired = Desired::Stopped;
        }
        known.replica = Some(replica);
        if !stored.is_first_site {
            self.remotes.origins.entry(vm).or_insert_with(|| Origin {
                cluster: stored.target.cluster.clone(),
                token: Token::NONE,
                birth: stored.birth.clone(),
            });
        }
        Ok(())
    }

    /// Removes the record of a replica that has other disks by now. Nobody may correct it, and a scan finds all of it.
    pub(in crate::replicated::apply) fn forget_outdated_replica(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
    ) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        let added = known.stale.as_ref().and_then(|it| it.changes.added.first());
        let added = added.and_then(|it| Some(it.split_once(':')?.0.to_owned()));
        let former = known.disks.first().map(|it| self.volume_label(it.volume));
        let volume = added.or(former).unwrap_or_default();
        let detail = text!(ReplicaOutdated, name = known.name, volume);
        self.note_replica(entry, vm, (Severity::Error, "replica.outdated"), detail);
        self.forget_vm(vm);
        Ok(())
    }

    /// The VM that must not start because of this claim of `cluster`, unless it is held for that already.
    pub(crate) fn claimed_vm(&self, cluster: &str, claim: PeerPrimary) -> Option<&Vm> {
        self.vm_known_as(claim.vm).filter(|vm| {
            let doubt = vm.stale.as_ref().and_then(|it| it.role_doubt.as_ref());
            vm.ownership.owner.is_none()
                && !matches!(doubt, Some(RoleDoubt::Claimed { .. }))
                && !claim.is_known_to(vm, cluster)
        })
    }

    pub(in crate::replicated::apply) fn hold_claimed(
        &mut self,
        entry: &Entry<'_>,
        cluster: &str,
        claim: PeerPrimary,
    ) {
        let Some(vm) = self.claimed_vm(cluster, claim).map(|it| it.id) else {
            return;
        };
        let (cluster, label) = (cluster.to_owned(), self.remotes.label(cluster));
        if let Some(known) = self.vms.get_mut(&vm) {
            known.mark_stale(entry).role_doubt = Some(RoleDoubt::Claimed {
                cluster,
                label,
                claim,
            });
        }
    }

    /// Holds a recovered primary whose first news is a takeover to which it does not consent.
    pub(super) fn hold_disputed(&mut self, entry: &Entry<'_>, vm: VmId) {
        if let Ok((known, replica)) = self.replica_of(vm)
            && self.level >= SAFE_DEFAULTS
            && let Some(peer) = replica.peer.filter(|_| replica.is_disputed())
        {
            let basis = ClaimBasis::Term {
                replica: replica.id,
                term: peer.term,
            };
            let (vm, cluster) = (known.uuid(), replica.target.cluster.clone());
            self.hold_claimed(entry, &cluster, PeerPrimary { vm, basis });
        }
    }
}

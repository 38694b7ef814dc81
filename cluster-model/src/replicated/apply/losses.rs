//! Applies the commands that take VMs from a node whose lease has expired.
//!
//! ```text
//!  up ── NodeLost ──────────────────────────────────────────────► lost, without VMs
//!   └─── NodeIsolated ──► lost, with some VMs ── UpdateIsolation ──┘
//! ```
//!
//! An isolated node counts as lost for every decision except the ownership of the VMs that it keeps. It gets no lease
//! until it registers again, so those VMs can be taken at any time.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::{Applied, Entry};
use crate::feature_levels::{FENCING, PLANNED_MAINTENANCE, STORED_FACTS};
use crate::ids::{Incarnation, LogIndex, NodeId, Token, VmId};
use crate::replicated::event::{Object, Severity, Why, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::fencing::Unfenced;
use crate::replicated::state::{
    ClusterState, FormerOwner, Isolation, Key, LOSSES_MAX, Liveness, OwnershipCause,
};
use crate::text::text;

/// Losses older than this do not count towards quarantine, ms.
const LOSS_WINDOW_MS: u64 = 3_600_000;

impl ClusterState {
    pub(super) fn node_lost(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        incarnation: Incarnation,
        why: &Why,
    ) -> Applied {
        if !self.begin_loss(node, incarnation)? {
            return Ok(Outcome::Nothing);
        }
        let owned: Vec<VmId> = self.vms.ids_owned_by(node).collect();
        if self.level >= PLANNED_MAINTENANCE && self.is_in_maintenance(self.node(node)?) {
            let detail = text!(NodeInMaintenance, name = self.node_label(node));
            let (objects, why) = (vec![Object::Node(node)], Some(why.clone()));
            self.note(entry, Severity::Info, objects, "node.lost", detail, why);
        } else {
            self.note_loss(entry, node, &owned, why);
            self.count_loss(entry, node)?;
        }
        self.record_former_owner(node, &owned);
        self.revoke_vms_of(entry, node, OwnershipCause::NodeLost)?;
        self.hold_unfenced_fills(entry, node)?;
        self.abort_migrations_of(
            entry,
            node,
            &text!(NodeWasLost, name = self.node_label(node)),
        );
        Ok(Outcome::Nothing)
    }

    /// Marks a node as lost. Returns `false` if it already is.
    fn begin_loss(&mut self, node: NodeId, incarnation: Incarnation) -> Result<bool, Rejection> {
        let known = self.node(node)?;
        if known.incarnation != incarnation {
            return Err(Rejection::OtherIncarnation { node });
        }
        if matches!(known.liveness, Liveness::Lost | Liveness::Quarantined) {
            return Ok(false);
        }
        let owned = self.vms.ids_owned_by(node).count();
        self.tokens_left(owned + self.unfenced_fills(node).len())?;
        let known = self.node_mut(node)?;
        known.absence = None;
        known.liveness = Liveness::Lost;
        Ok(true)
    }

    fn note_loss(&mut self, entry: &mut Entry<'_>, node: NodeId, taken: &[VmId], why: &Why) {
        let detail = text!(
            NodeLostWithVms,
            name = self.node_label(node),
            vms = counted(taken.len(), text!(NounVm))
        );
        let (objects, why) = (objects(node, taken), Some(why.clone()));
        self.note(entry, Severity::Error, objects, "node.lost", detail, why);
    }

    /// Counts the loss, and quarantines a node that has had too many.
    fn count_loss(&mut self, entry: &mut Entry<'_>, node: NodeId) -> Result<(), Rejection> {
        let losses_max = usize::from(self.settings.losses_max);
        let at_ms = entry.at_ms;
        let known = self.node_mut(node)?;
        known.losses.push(at_ms);
        let surplus = known.losses.len().saturating_sub(LOSSES_MAX);
        known.losses.drain(..surplus);
        let is_recent = |lost: &&u64| at_ms.saturating_sub(**lost) < LOSS_WINDOW_MS;
        let recent = known.losses.iter().filter(is_recent).count();
        if recent >= losses_max {
            known.liveness = Liveness::Quarantined;
            let detail = text!(NodeQuarantined, name = known.name, recent);
            let objects = vec![Object::Node(node)];
            self.note(
                entry,
                Severity::Warn,
                objects,
                "node.quarantined",
                detail,
                None,
            );
        }
        Ok(())
    }

    pub(super) fn node_isolated(
        &mut self,
        entry: &mut Entry<'_>,
        (node, incarnation): (NodeId, Incarnation),
        is_alive: bool,
        keep: &BTreeSet<VmId>,
        why: &Why,
    ) -> Applied {
        if !self.begin_loss(node, incarnation)? {
            return Ok(Outcome::Nothing);
        }
        let isolation = Isolation {
            since: entry.index,
            is_alive,
            is_counted: false,
        };
        self.scheduling.isolated.insert(node, isolation);
        let (kept, taken): (Vec<VmId>, Vec<VmId>) =
            (self.vms.ids_owned_by(node)).partition(|vm| keep.contains(vm));
        if is_alive {
            self.note_isolation(entry, node, &kept, why)
        } else {
            let (name, vms) = (self.node_label(node), counted(kept.len(), text!(NounVm)));
            let detail = text!(NodeLostUnobserved, name, vms);
            let (objects, why) = (objects(node, &kept), Some(why.clone()));
            self.note(entry, Severity::Error, objects, "node.lost", detail, why);
        }
        self.take_from_isolated(entry, node, &taken, why)?;
        self.hold_unfenced_fills(entry, node)?;
        self.abort_migrations_of(
            entry,
            node,
            &text!(NodeWasLost, name = self.node_label(node)),
        );
        Ok(Outcome::Nothing)
    }

    fn note_isolation(&mut self, entry: &mut Entry<'_>, node: NodeId, kept: &[VmId], why: &Why) {
        let (name, vms) = (self.node_label(node), counted(kept.len(), text!(NounVm)));
        let detail = text!(NodeIsolated, name, vms);
        let (objects, why) = (objects(node, kept), Some(why.clone()));
        self.note(entry, Severity::Warn, objects, "node.isolated", detail, why);
    }

    pub(super) fn update_isolation(
        &mut self,
        entry: &mut Entry<'_>,
        (node, since): (NodeId, LogIndex),
        is_alive: bool,
        release: &BTreeSet<VmId>,
        why: &Why,
    ) -> Applied {
        let (taken, kept): (Vec<VmId>, Vec<VmId>) =
            (self.vms.ids_owned_by(node)).partition(|vm| release.contains(vm));
        self.tokens_left(taken.len())?;
        // A node that has registered since holds a lease again.
        let isolation = self.scheduling.isolated.get_mut(&node);
        let Some(isolation) = isolation.filter(|it| it.since == since) else {
            return Ok(Outcome::Nothing);
        };
        match (
            std::mem::replace(&mut isolation.is_alive, is_alive),
            is_alive,
        ) {
            (false, true) => self.note_isolation(entry, node, &kept, why),
            (true, false) => self.note_loss(entry, node, &taken, why),
            (false, false) | (true, true) => {}
        }
        self.take_from_isolated(entry, node, &taken, why)?;
        Ok(Outcome::Nothing)
    }

    /// Takes all VMs from an isolated node whose host is off.
    pub(super) fn end_isolation(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        why: &Why,
    ) -> Applied {
        let Some(since) = self.scheduling.isolated.get(&node).map(|it| it.since) else {
            return Ok(Outcome::Nothing);
        };
        let owned = self.vms.ids_owned_by(node).collect();
        self.update_isolation(entry, (node, since), false, &owned, why)
    }

    fn take_from_isolated(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        taken: &[VmId],
        why: &Why,
    ) -> Result<(), Rejection> {
        for &vm in taken {
            let detail = text!(
                VmTakenFrom,
                vm = self.vm_label(vm),
                node = self.node_label(node)
            );
            let (objects, why) = (vec![Object::Vm(vm), Object::Node(node)], Some(why.clone()));
            self.note(entry, Severity::Warn, objects, "vm.taken", detail, why);
        }
        self.record_former_owner(node, taken);
        // Retiring a host's key ends the storage leases of all its VMs on that LUN.
        let is_on_lun = |volume| {
            self.volumes
                .get(volume)
                .is_some_and(|it| it.kind().has_lun_server())
        };
        let needs_keys = (self.owned_by(node).filter(|vm| !taken.contains(&vm.id)))
            .any(|vm| vm.disks.iter().any(|disk| is_on_lun(&disk.volume)));
        if !needs_keys {
            self.retire_lun_keys(entry.index, node, false);
        }
        self.revoke_vms(entry, node, OwnershipCause::NodeLost, taken)?;
        let is_empty = self.vms.ids_owned_by(node).next().is_none();
        let Some(isolation) = self.scheduling.isolated.get_mut(&node).filter(|_| is_empty) else {
            return Ok(());
        };
        // An isolation that has cost no VM is no reason for a quarantine.
        let counts = !isolation.is_counted && (!isolation.is_alive || !taken.is_empty());
        isolation.is_counted |= counts;
        if !isolation.is_alive {
            self.scheduling.isolated.remove(&node);
        }
        if counts {
            self.count_loss(entry, node)?;
        }
        Ok(())
    }

    /// Records the VMs that `node` can keep running until their disks are claimed.
    fn record_former_owner(&mut self, node: NodeId, vms: &[VmId]) {
        if !self.scheduling.had_storage_leases {
            return;
        }
        for vm in vms.iter().filter_map(|vm| self.vms.get(vm)) {
            if self.has_only_fenced_disks(vm) {
                let token = vm.ownership.token;
                // An owner that has not run the VM may not have ended the lease of the one before it.
                let former = self.scheduling.former_owners.entry(vm.id);
                let former = former.or_insert(FormerOwner {
                    node,
                    token,
                    has_others: false,
                });
                former.token = token;
                former.has_others |= former.node != node;
            }
        }
    }

    pub(super) fn lease_revoked(&mut self, vm: VmId, token: Token) -> Applied {
        let former = &mut self.scheduling.former_owners;
        if former.get(&vm).is_some_and(|it| it.token == token) {
            former.remove(&vm);
        }
        Ok(Outcome::Nothing)
    }

    /// Revokes all VMs of a node with new tokens. Their next starts wait for in-flight writes to settle.
    pub(super) fn revoke_vms_of(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        cause: OwnershipCause,
    ) -> Result<(), Rejection> {
        self.retire_lun_keys(entry.index, node, cause == OwnershipCause::NodeRebooted);
        self.scheduling.isolated.remove(&node);
        let owned: Vec<VmId> = self.vms.ids_owned_by(node).collect();
        self.revoke_vms(entry, node, cause, &owned)
    }

    /// Lists the stopped VMs that `node` may still be filling on a volume that has lost its fence.
    ///
    /// A VM's definition can change during an attempt, so it does not tell whether that attempt fills or creates a disk.
    fn unfenced_fills(&self, node: NodeId) -> Vec<VmId> {
        let vms = self.vms.with(Key::Unfilled);
        vms.filter(|vm| vm.preparation.runner == Some(node) && !self.allows_stopped_fill(vm))
            .map(|vm| vm.id)
            .collect()
    }

    /// Treats a lost node as the owner of those VMs, because a late copy would overwrite a guest's data.
    fn hold_unfenced_fills(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
    ) -> Result<(), Rejection> {
        for vm in self.unfenced_fills(node) {
            self.change_owner(entry, vm, None, OwnershipCause::NodeLost, true)?;
            self.hold_after_loss(entry, vm, node)?;
            self.record_lost_writer(vm, node)?;
        }
        Ok(())
    }

    fn revoke_vms(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        cause: OwnershipCause,
        vms: &[VmId],
    ) -> Result<(), Rejection> {
        for &vm in vms {
            self.change_owner(entry, vm, None, cause, true)?;
            if cause == OwnershipCause::NodeLost {
                self.hold_after_loss(entry, vm, node)?;
                self.record_lost_writer(vm, node)?;
            }
        }
        self.open_failover(entry, node, cause, vms);
        Ok(())
    }

    /// Blocks automatic restart if the storage cannot fence the lost owner or failover is disabled.
    fn hold_after_loss(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        node: NodeId,
    ) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        let unfenced = !self.fence_allows_failover(known);
        let reason = if unfenced && self.level >= STORED_FACTS {
            text!(HeldUnfenced, vm = known.name, node = self.node_label(node))
        } else if unfenced {
            Rejection::NoFence { vm }.to_string()
        } else if !known.spec.failover && self.scheduling.shutdown.is_none() {
            text!(FailoverDisabled).to_owned()
        } else {
            return Ok(());
        };
        // With failover disabled, only a user restarts the VM, even after the host is confirmed off.
        let waits = unfenced && known.spec.failover && self.level >= FENCING;
        let name = known.name.clone();
        let host = self.nodes.get(&node).map(|host| Unfenced {
            node,
            incarnation: host.incarnation,
        });
        let known = self.vm_mut(vm)?;
        known.held = Some(reason.clone());
        known.unfenced = host.filter(|_| waits);
        self.note(
            entry,
            Severity::Error,
            vec![Object::Vm(vm)],
            "vm.held",
            text!(HeldAfterLoss, name, reason),
            None,
        );
        Ok(())
    }

    pub(super) fn abort_migrations_of(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        reason: &str,
    ) {
        let open: Vec<_> = self
            .migrations
            .values()
            .filter(|migration| {
                migration.is_open() && (migration.from == node || migration.to == node)
            })
            .map(|migration| migration.id)
            .collect();
        for migration in open {
            self.end_migration_aborted(entry, migration, reason);
        }
    }
}

fn objects(node: NodeId, vms: &[VmId]) -> Vec<Object> {
    let vms = vms.iter().map(|&vm| Object::Vm(vm));
    std::iter::once(Object::Node(node)).chain(vms).collect()
}

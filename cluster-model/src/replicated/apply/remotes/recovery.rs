//! Reconciles a recovered cluster with its paired clusters (*peers*), which know of moves that its log has lost.
//!
//! After a disaster recovery, the state may list a VM that now runs in a peer. So every VM is *held*, which blocks its
//! start, until all peers have reported the VMs that they received. A VM that arrived there under a newer fencing token
//! than the recovered one is removed here, and one whose primary is there stays held.
//!
//! Each recovery begins a new *epoch*, which distinguishes new moves and reports from those of the lost log.

use std::collections::BTreeSet;

use super::super::{Applied, Entry};
use crate::feature_levels::{COMPARED_RECORDS, REMOTES, STORED_FACTS};
use crate::ids::{MigrationId, VmId};
use crate::replicated::command::remote::{Decision, Received};
use crate::replicated::event::{Object, Severity};
use crate::replicated::reply::Outcome;
use crate::replicated::state::ClusterState;
use crate::replicated::state::remotes::{ExportState, MoveKey};
use crate::text::{store_at, text};

/// Whether a VM is held only until every peer has answered. The level may have been raised since the recovery.
fn awaits_confirmation(held: &str) -> bool {
    [REMOTES, STORED_FACTS].into_iter().any(|level| {
        let _storing = store_at(level);
        held == text!(HeldUntilConfirmed)
    })
}

impl ClusterState {
    /// Marks every VM as unconfirmed. Runs first in a recovery, while the VMs still have their old tokens.
    pub(in super::super) fn distrust_ownership(&mut self, entry: &Entry<'_>) {
        if self.remotes == Default::default() {
            return;
        }
        let remotes = &mut self.remotes;
        remotes.epoch = entry.at_ms.max(remotes.epoch + 1);
        remotes.drains.clear();
        for import in remotes.imports.values_mut() {
            import.is_recovered = true;
        }
        for peer in remotes.peers.values_mut() {
            peer.must_ask = true;
        }
        for vm in self.vms.records().filter(|_| !remotes.peers.is_empty()) {
            remotes
                .unconfirmed
                .entry(vm.id)
                .or_insert(vm.ownership.token);
        }
    }

    /// Holds the unconfirmed VMs. Runs last in a recovery.
    pub(in super::super) fn hold_unconfirmed(&mut self) {
        for id in self.remotes.unconfirmed.keys() {
            if let Some(vm) = self.vms.get_mut(id) {
                vm.held
                    .get_or_insert_with(|| text!(HeldUntilConfirmed).to_owned());
            }
        }
        // A leftover file on a shared volume may now belong to a VM in another cluster.
        let shares = &self.remotes.shares;
        self.leftovers
            .retain(|_, file| !shares.contains_key(&file.volume));
    }

    pub(super) fn confirm_with_peer(
        &mut self,
        entry: &mut Entry<'_>,
        cluster: &str,
        epoch: u64,
        received: &Received,
    ) -> Applied {
        if !self.paired(cluster)?.must_ask || epoch != self.remotes.epoch {
            return Ok(Outcome::Nothing);
        }
        if let Some(primaries) = &received.primaries {
            for claim in primaries {
                self.hold_claimed(entry, cluster, *claim);
            }
            return Ok(Outcome::Nothing);
        }
        self.check_foreign_token(received.last_token)?;
        self.token_last = self.token_last.max(received.last_token);
        for (uuid, arrival) in &received.vms {
            let vm = self.vm_known_as(*uuid);
            let had = vm.and_then(|vm| Some((vm.id, *self.remotes.unconfirmed.get(&vm.id)?)));
            if let Some((vm, _)) = had.filter(|(_, token)| token < arrival) {
                self.forget_departed_vm(entry, vm, cluster);
            }
        }
        if let Some(peer) = self.peer_mut(cluster) {
            peer.must_ask = false;
        }
        self.release_confirmed();
        Ok(Outcome::Nothing)
    }

    /// Forgets a VM that left after the recovered state. Any copy of its disks that is still here is kept.
    fn forget_departed_vm(&mut self, entry: &mut Entry<'_>, id: VmId, cluster: &str) {
        self.remotes
            .imports
            .retain(|migration, _| migration.0 != id.0);
        let Some(vm) = self.forget_vm(id) else {
            return;
        };
        let own = vm.disks.iter().filter(|disk| !self.is_shared(disk.volume));
        let own: Vec<_> = own.cloned().collect();
        self.keep_disks(entry, &vm, &own);
        if self.level >= COMPARED_RECORDS {
            // The recovery has aborted the VM's open move, which may be the one that completed.
            let is_its =
                |export: &MigrationId| self.migrations.get(export).is_some_and(|it| it.vm == id);
            (self.remotes.exports)
                .retain(|key, it| it.state != ExportState::Aborted || !is_its(key));
        }
        let detail = text!(
            MovedBeforeRecovery,
            vm = vm.name,
            cluster = self.remotes.label(cluster)
        );
        self.note(
            entry,
            Severity::Warn,
            vec![Object::Vm(id)],
            "vm.moved-away",
            detail,
            None,
        );
    }

    /// Lets the VMs start once no peer is left to ask.
    pub(super) fn release_confirmed(&mut self) {
        if self.remotes.peers.values().any(|peer| peer.must_ask) {
            return;
        }
        for id in std::mem::take(&mut self.remotes.unconfirmed).into_keys() {
            if let Some(vm) = self.vms.get_mut(&id) {
                vm.held.take_if(|held| awaits_confirmation(held));
            }
        }
    }

    /// Discards the imports that a recovered source will treat as never committed, so that none of them can still complete.
    pub(super) fn abandon_imports(
        &mut self,
        entry: &mut Entry<'_>,
        cluster: &str,
        epoch: u64,
        committed: &BTreeSet<MoveKey>,
    ) -> Applied {
        let imports = self
            .remotes
            .imports
            .values()
            .filter(|it| it.cluster == cluster);
        let lost = imports.filter(|it| it.key.epoch != epoch && !committed.contains(&it.key));
        for key in lost.map(|import| import.key).collect::<Vec<_>>() {
            self.decide_import(entry, cluster, key, &Decision::Unknown)?;
        }
        Ok(Outcome::Nothing)
    }
}

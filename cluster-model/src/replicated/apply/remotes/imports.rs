//! Applies the log entries of an *import*: the destination's part of a VM's move from another cluster.
//!
//! `prepare_import` records the offered VM without an owner, and reserves a fencing token above those of both clusters.
//! The VM must not run until the source has committed the move with that token. `decide_import` records the source's
//! decision, and adopts or discards the VM. A local failure never removes the import, because the source may already
//! have committed.
//!
//! Each decision leaves a *receipt*, so that a delayed offer cannot start the same move again.

use super::super::migrations::is_ticket;
use super::super::{Applied, Entry};
use super::{busy, printable, refuse};
use crate::feature_levels::COMPARED_RECORDS;
use crate::ids::{MigrationId, NodeId, Token, VmId};
use crate::replicated::command::remote::{Decision, Offer};
use crate::replicated::event::Severity;
use crate::replicated::reply::Outcome;
use crate::replicated::settings::HotGuest;
use crate::replicated::state::remotes::{Import, MoveKey, Origin, Receipt, RemoteEnd};
use crate::replicated::state::{
    ClusterState, Desired, Migration, MigrationCause, MigrationOptions, MigrationState,
    OwnershipCause,
};
use crate::text::text;

/// The receipts kept for each peer. They answer repeated requests, and a peer that was restored from a backup.
const RECEIPTS_MAX: usize = 1_024;

impl ClusterState {
    pub(super) fn prepare_import(
        &mut self,
        entry: &mut Entry<'_>,
        cluster: &str,
        offer: &Offer,
        node: NodeId,
        ticket: &str,
    ) -> Applied {
        if let Some((id, _)) = self.remotes.import(cluster, offer.key) {
            return Ok(Outcome::Migration(id));
        }
        if !is_ticket(ticket) {
            return refuse(text!(MalformedTicket));
        }
        // Arriving snapshots are numbered from 1, and must precede those that this log numbers. Each attempt adds an entry.
        if entry.index.0 <= offer.snapshots.len() as u64 {
            return busy(text!(LogTooShort));
        }
        self.migration_slot(node, false)?;
        let arrival = self.plan_arrival(entry.index, cluster, offer, Some(node))?;
        let (id, vm) = (MigrationId(entry.index.0), arrival.vm.id);
        let reserved = Token(arrival.vm.ownership.token.0 + 1);
        self.token_last = reserved;
        let remote = RemoteEnd {
            cluster: cluster.to_owned(),
            key: offer.key,
            node: Some(offer.node.name.clone()),
            address: offer.node.address.clone(),
            vm: arrival.vm.name.clone(),
            is_live: offer.is_live,
            is_same_host: self.node(node)?.incarnation == offer.node.incarnation,
        };
        let migration = Migration {
            id,
            vm,
            from: NodeId::REMOTE,
            to: node,
            state: MigrationState::Active {
                expects: offer.token,
                reserved,
                reserved_at: entry.index,
                renewals: 0,
                ticket: ticket.to_owned(),
            },
            options: MigrationOptions {
                transport: offer.transport,
                hot_guest: Some(HotGuest::Slow),
                ..MigrationOptions::default()
            },
            cause: MigrationCause::Asked,
            actor: format!("remote/{}", self.remotes.label(cluster)),
            queued_at_ms: entry.at_ms,
            started_at_ms: entry.at_ms,
            ended_at_ms: 0,
            summary: None,
            disks: Vec::new(),
            remote: Some(Box::new(remote)),
        };
        let import = Import {
            cluster: cluster.to_owned(),
            key: offer.key,
            expects: offer.token,
            reserved,
            copied: arrival.copied,
            sources: arrival.sources,
            is_complete: false,
            is_recovered: false,
            obstacle: None,
        };
        let origin = Origin {
            cluster: cluster.to_owned(),
            token: reserved,
            birth: offer.birth.clone(),
        };
        self.vms.insert(vm, arrival.vm);
        let [name, from, to] = self.migration_labels(&migration);
        self.migrations.insert(id, migration);
        self.remotes.imports.insert(id, import);
        self.remotes.origins.insert(vm, origin);
        self.rejoin_rules(vm);
        let detail = text!(
            ImportStarted,
            name,
            from,
            expects = offer.token,
            to,
            reserved
        );
        self.note_move(entry, id, Severity::Info, "migration.started", detail);
        Ok(Outcome::Migration(id))
    }

    pub(super) fn decide_import(
        &mut self,
        entry: &mut Entry<'_>,
        cluster: &str,
        key: MoveKey,
        decision: &Decision,
    ) -> Applied {
        let arrived = match (self.remotes.import(cluster, key), decision) {
            (None, Decision::Aborted(_)) => None,
            (None, _) => return Ok(Outcome::Nothing),
            (Some((_, import)), Decision::Committed(token)) if *token != import.reserved => {
                return refuse(text!(DecisionTokenDiffers));
            }
            (Some((id, _)), Decision::Committed(token)) => {
                self.adopt(entry, id, *token)?;
                Some((self.vm(VmId(id.0))?.uuid(), *token))
            }
            // The VM may have run here after the backup, and its files may be the only copy.
            (Some((_, import)), Decision::Unknown) if import.is_recovered => {
                return Ok(Outcome::Nothing);
            }
            (Some((id, _)), Decision::Unknown) => {
                self.discard(entry, id, text!(SourceLacksMove));
                None
            }
            (Some((id, _)), Decision::Aborted(reason)) => {
                self.discard(entry, id, &printable(reason));
                None
            }
        };
        if let Some(peer) = self.peer_mut(cluster)
            && peer.receipt(key).is_none()
        {
            if peer.receipts.len() >= RECEIPTS_MAX {
                peer.receipts.pop_front();
            }
            peer.receipts.push_back(Receipt {
                key,
                arrived,
                returned: false,
            });
        }
        self.forget_old_migrations();
        Ok(Outcome::Nothing)
    }

    /// Takes ownership of an imported VM. A running VM resumes if its migration is still active, and otherwise restarts
    /// from its disks.
    fn adopt(&mut self, entry: &mut Entry<'_>, id: MigrationId, token: Token) -> Applied {
        let migration = self.migration(id)?;
        let (vm, node, [name, from, to]) =
            (migration.vm, migration.to, self.migration_labels(migration));
        let was_running = migration.is_live();
        let resumes = was_running && migration.is_active();
        if resumes {
            self.grant(entry, vm, Some(node), OwnershipCause::Cutover, false, token)?;
        } else {
            self.change_owner(entry, vm, None, OwnershipCause::Release, true)?;
        }
        let known = self.vm_mut(vm)?;
        known.moved_at_ms = entry.at_ms;
        known.home = (!resumes).then_some(node);
        if was_running {
            known.desired = Desired::Running;
        }
        let snapshot_files = known.snapshots.iter_mut().flat_map(|it| &mut it.files);
        for file in known.disks.iter_mut().chain(snapshot_files) {
            file.made = true;
        }
        let expects = self
            .remotes
            .imports
            .remove(&id)
            .map_or(token, |it| it.expects);
        if let Some(migration) = self.migrations.get_mut(&id) {
            let at = entry.index;
            migration.state = MigrationState::CutOver { at, expects, token };
            migration.ended_at_ms = entry.at_ms;
        }
        let (severity, restart) = if was_running && !resumes {
            (Severity::Warn, text!(RestartsWithoutMemory))
        } else {
            (Severity::Info, "")
        };
        let detail = text!(ImportCommitted, name, from, expects, to, token, restart);
        self.note_move(entry, id, severity, "migration.cut-over", detail);
        Ok(Outcome::Nothing)
    }

    /// Forgets an imported VM. Its node releases the copies for deletion when it has stopped creating them.
    fn discard(&mut self, entry: &mut Entry<'_>, id: MigrationId, reason: &str) {
        self.end_migration_aborted(entry, id, reason);
        let import = self.remotes.imports.remove(&id);
        let vm = self.forget_vm(VmId(id.0));
        let Some((vm, migration)) = vm.zip(self.migrations.get_mut(&id)) else {
            return;
        };
        let copies: Vec<_> = vm.files().filter(|file| !file.made).cloned().collect();
        if self.level >= COMPARED_RECORDS && import.is_some_and(|it| it.is_recovered) {
            // The lost log may have adopted the VM and run it on these files.
            migration.disks.clear();
            return self.keep_unverified_files(entry, &vm, &copies);
        }
        migration.disks = copies;
        let node = migration.to;
        if !self.nodes.contains_key(&node) {
            self.leave_copies_on(entry, node);
        }
    }
}

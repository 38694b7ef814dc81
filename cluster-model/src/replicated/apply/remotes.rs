//! Dispatches the log entries that concern paired clusters (*peers*); see [`crate::remote`] for the protocol.
//!
//! A VM's move is an *export* in the source's log and an *import* in the destination's. Only the source's log decides
//! whether it commits or aborts, so the VM never runs in both clusters. If that decision cannot be delivered, the move
//! waits until the peer responds or an administrator resolves it.

mod arrival;
mod exports;
mod imports;
mod owners;
mod pairing;
mod recovery;
mod shares;

use super::{Applied, Entry, REASON_BYTES_MAX, clip};
use crate::ids::{MigrationId, Token, VmId};
use crate::replicated::command::remote::{Decision, RemoteCommand};
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::remotes::{Export, ExportState};
use crate::replicated::state::{ClusterState, Desired};
use crate::text::text;

/// A peer can raise this cluster's token counter only up to here, so that it cannot use the counter up.
const FOREIGN_TOKEN_MAX: Token = Token(Token::LIMIT / 4 * 3);

/// Shortens a peer's text and replaces its control characters, which could steer a terminal or forge a log line.
pub fn printable(text: &str) -> String {
    let text = text.replace(char::is_control, " ");
    clip(text, REASON_BYTES_MAX)
}

fn refuse<T>(problem: impl Into<String>) -> Result<T, Rejection> {
    let problem = problem.into();
    Err(Rejection::Remote { problem })
}

fn busy<T>(problem: impl Into<String>) -> Result<T, Rejection> {
    let problem = problem.into();
    Err(Rejection::RemoteBusy { problem })
}

impl ClusterState {
    pub(super) fn apply_remote(
        &mut self,
        entry: &mut Entry<'_>,
        command: &RemoteCommand,
    ) -> Applied {
        match command {
            RemoteCommand::Invite {
                name,
                secret_hash,
                expires_at_ms,
                allowance,
            } => self.invite(entry, name, (*secret_hash, *expires_at_ms), allowance),
            RemoteCommand::Accept {
                name,
                secret_hash,
                identity,
            } => self.accept_peer(entry, name, secret_hash, identity),
            RemoteCommand::Pair {
                name,
                identity,
                allowance,
            } => self.pair(entry, name, identity, allowance),
            RemoteCommand::Allow { name, allowance } => self.allow(entry, name, allowance),
            RemoteCommand::Update { identity } => self.update_peer(identity),
            RemoteCommand::Remove { name, force } => self.remove_peer(entry, name, *force),
            RemoteCommand::Lend {
                volume,
                cluster,
                is_lent,
            } => self.lend(entry, *volume, cluster, *is_lent),
            RemoteCommand::Borrow { volume, owner } => self.borrow_volume(entry, volume, owner),
            RemoteCommand::Drain {
                node,
                reason,
                target,
            } => self.start_remote_drain(entry, *node, reason, target),
            RemoteCommand::Export {
                vm,
                target,
                options,
                cause,
            } => self.open_export(entry, *vm, target, options, cause),
            RemoteCommand::Reserve {
                migration,
                prepared,
            } => self.reserve_export(entry, *migration, prepared),
            RemoteCommand::Copied { migration, bytes } => {
                if let Some(export) = self.remotes.exports.get_mut(migration) {
                    export.copied_bytes = *bytes;
                }
                Ok(Outcome::Nothing)
            }
            RemoteCommand::Commit {
                cluster,
                key,
                token,
            } => self.commit_export(entry, cluster, *key, *token),
            RemoteCommand::Forget { migration } => self.forget_export(entry, *migration, false),
            RemoteCommand::TakeBack { migration } => {
                self.reacquire(entry, *migration, text!(DestinationDiscarded))
            }
            RemoteCommand::Confirm {
                cluster,
                epoch,
                received,
            } => self.confirm_with_peer(entry, cluster, *epoch, received),
            RemoteCommand::Prepare {
                cluster,
                offer,
                node,
                ticket,
            } => self.prepare_import(entry, cluster, offer, *node, ticket),
            RemoteCommand::Complete { migration } => {
                if let Some(import) = self.remotes.imports.get_mut(migration) {
                    import.is_complete = true;
                }
                Ok(Outcome::Nothing)
            }
            RemoteCommand::Decide {
                cluster,
                key,
                decision,
            } => self.decide_import(entry, cluster, *key, decision),
            RemoteCommand::Abandon {
                cluster,
                epoch,
                committed,
            } => self.abandon_imports(entry, cluster, *epoch, committed),
            RemoteCommand::Stall { migration, why } => self.stall(entry, *migration, why),
            RemoteCommand::Resolve {
                migration,
                keep,
                force,
            } => self.resolve(entry, *migration, *keep, *force),
            RemoteCommand::ForgetVm { vm } => self.forget_duplicate(entry, *vm),
            RemoteCommand::AcquireVm { vm, above } => self.acquire_vm(entry, *vm, *above),
            RemoteCommand::TakeOver { cluster, above } => self.take_over(entry, cluster, *above),
            RemoteCommand::AdoptFile {
                volume,
                path,
                size_bytes,
                token,
                since,
            } => self.adopt_own_file(entry, *volume, path, (*size_bytes, *token), *since),
            RemoteCommand::ForgetFile {
                volume,
                path,
                cluster,
            } => self.forget_foreign_file(entry, *volume, path, cluster),
        }
    }

    /// Refuses to change a VM that has been offered to another cluster, or that another cluster may own.
    pub(super) fn check_not_locked(&self, command: &Command) -> Result<(), Rejection> {
        let vm = match command {
            Command::Snapshot { vm, change } if !change.is_owners() => vm,
            // Stopping a VM that is leaving aborts its move.
            Command::StopVm { vm, .. }
            | Command::SetDesired {
                vm,
                desired: Desired::Stopped,
                ..
            } if self.remotes.import_of(*vm).is_none() => return Ok(()),
            // A queued move waits for the fill.
            Command::Prepare { vm, .. }
                if self.is_export_queued(*vm)
                    && self.vm(*vm).is_ok_and(|known| {
                        known.preparation_fills() || known.preparation.runner.is_some()
                    }) =>
            {
                return Ok(());
            }
            // A failover needs no answer from the other cluster, but may need this.
            Command::ChangeVm { vm, change }
                if change.accept_disks && self.vm(*vm).is_ok_and(|it| it.is_replica()) =>
            {
                return Ok(());
            }
            Command::ChangeVm { vm, .. }
            | Command::DefineVm { vm, .. }
            | Command::DeleteVm { vm, .. }
            | Command::ExportDisks { vm, .. }
            | Command::GrowDisk { vm, .. }
            | Command::Prepare { vm, .. }
            | Command::SetDesired { vm, .. }
            | Command::StopVm { vm, .. }
            | Command::StartVm { vm, .. }
            | Command::Wish { vm, .. }
            | Command::Scheduling(SchedulingCommand::Admit { vm }) => vm,
            _ => return Ok(()),
        };
        self.check_unlocked(*vm)
    }

    pub(super) fn check_unlocked(&self, vm: VmId) -> Result<(), Rejection> {
        match self.locked_by_remote(vm) {
            Some(why) => refuse(text!(VmLocked, vm = self.vm_label(vm), why)),
            None => Ok(()),
        }
    }

    fn check_foreign_token(&self, token: Token) -> Result<(), Rejection> {
        if token <= self.token_last.max(FOREIGN_TOKEN_MAX) {
            Ok(())
        } else {
            refuse(text!(ForeignTokenTooHigh, token))
        }
    }

    fn stall(&mut self, entry: &mut Entry<'_>, id: MigrationId, why: &str) -> Applied {
        let (remotes, why) = (&mut self.remotes, printable(why));
        let export = remotes.exports.get_mut(&id).map(|it| &mut it.obstacle);
        let import = remotes.imports.get_mut(&id).map(|it| &mut it.obstacle);
        if let Some(obstacle) = export.or(import) {
            *obstacle = Some(why.clone());
            let detail = text!(MoveStalled, id, why);
            self.note_move(entry, id, Severity::Warn, "migration.stalled", detail);
        }
        Ok(Outcome::Nothing)
    }

    fn resolve(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        keep: bool,
        force: bool,
    ) -> Applied {
        let reason = text!(MoveResolved);
        if let Some(import) = self.remotes.imports.get(&id) {
            let has_data = import.is_complete || import.sources.is_empty();
            if keep && !has_data && !force {
                return refuse(text!(MoveMayBeIncomplete, id));
            }
            let decision = if keep {
                Decision::Committed(import.reserved)
            } else {
                Decision::Aborted(reason.into())
            };
            // A paused guest's memory is stale if the source has resumed it since, so the VM starts from its disks.
            let (cluster, key) = (import.cluster.clone(), import.key);
            self.end_migration_aborted(entry, id, reason);
            if keep {
                self.leave_peer_tokens(entry);
            }
            let outcome = self.decide_import(entry, &cluster, key, &decision)?;
            if keep {
                self.keep_import(entry, VmId(id.0));
            }
            return Ok(outcome);
        }
        match self.remotes.exports.get(&id).map(|export| &export.state) {
            Some(ExportState::Committed { .. }) if keep => {
                // The export stays as an aborted one, so that a destination that returns with the VM is noticed.
                let reversed = self.remotes.exports.get(&id).map(|export| Export {
                    state: ExportState::Aborted,
                    ..export.clone()
                });
                let outcome = self.reacquire(entry, id, reason)?;
                self.remotes.exports.extend(reversed.map(|it| (id, it)));
                Ok(outcome)
            }
            Some(ExportState::Committed { .. }) => self.forget_export(entry, id, true),
            Some(ExportState::Aborted) if keep => self.forget_export(entry, id, true),
            Some(ExportState::Aborted) => refuse(text!(MoveWasAborted, id)),
            Some(ExportState::Open) => refuse(text!(MoveInProgress, id)),
            None => refuse(text!(MoveNotWaiting, id)),
        }
    }

    /// Records an event of a move, for its migration, VM and local node.
    fn note_move(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        severity: Severity,
        kind: &str,
        detail: String,
    ) {
        let mut objects = vec![Object::Migration(id)];
        if let Some(migration) = self.migrations.get(&id) {
            let node = migration.from.max(migration.to);
            objects.extend([Object::Vm(migration.vm), Object::Node(node)]);
        }
        self.note(entry, severity, objects, kind, detail, None);
    }
}

//! Applies the log entries that settle which cluster owns a VM or file; see [`crate::storage::owner`].

use super::super::{Applied, Entry};
use crate::feature_levels::OWNER_RECORDS;
use crate::ids::{MigrationId, Token, VmId, VolumeId};
use crate::replicated::event::{Object, Severity, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{ClusterState, LEFTOVERS_MAX, Leftover};
use crate::text::text;

/// The least number of tokens that a cluster skips when it keeps a VM without its peer's consent. Both counters
/// continue from the token of the move, and equal tokens would let both clusters write.
const TOKENS_APART: u32 = 1 << 16;

impl ClusterState {
    /// Skips the tokens that a peer may be using. The distance varies, because the peer may skip too.
    pub(super) fn leave_peer_tokens(&mut self, entry: &Entry<'_>) {
        if self.level >= OWNER_RECORDS {
            let apart = TOKENS_APART + (entry.at_ms % u64::from(TOKENS_APART)) as u32;
            self.token_last.0 += apart.min((Token::LIMIT - self.token_last.0) / 2);
        }
    }

    /// Takes back a VM whose move was committed, so that it outranks any copy on the destination.
    pub(super) fn reacquire(
        &mut self,
        entry: &mut Entry<'_>,
        id: MigrationId,
        reason: &str,
    ) -> Applied {
        let outcome = self.take_back(entry, id, reason)?;
        if let Outcome::Vm(vm) = outcome
            && self.level >= OWNER_RECORDS
        {
            let vm = self.vm_mut(vm)?;
            vm.acquired = Some(vm.ownership.token);
            self.leave_peer_tokens(entry);
        }
        Ok(outcome)
    }

    /// Stops trusting the record of a VM that another cluster may have run. Returns the end of the event's message.
    pub(super) fn distrust_shared_record(&mut self, entry: &Entry<'_>, id: VmId) -> String {
        match self.distrust_record(entry, id) {
            0 => String::new(),
            count => text!(SnapshotsDiscarded, snapshots = counted(count, "snapshot")),
        }
    }

    /// Settles an import that an administrator has kept without the source's decision.
    pub(super) fn keep_import(&mut self, entry: &mut Entry<'_>, id: VmId) {
        if self.level >= OWNER_RECORDS && self.vm(id).is_ok_and(|vm| self.has_shared_disk(vm)) {
            // The source may have aborted the move, and run the VM since.
            let discarded = self.distrust_shared_record(entry, id);
            let vm = self.vm_label(id);
            let detail = text!(VmAcquired, vm) + &discarded;
            let objects = vec![Object::Vm(id)];
            self.note(entry, Severity::Warn, objects, "vm.acquired", detail, None);
        }
    }

    fn check_idle(&self, id: VmId) -> Result<(), Rejection> {
        self.check_unlocked(id)?;
        match self.vm(id)?.ownership.owner {
            Some(owner) => Err(Rejection::Owned { vm: id, owner }),
            None => Ok(()),
        }
    }

    fn take_token_above(&mut self, entry: &Entry<'_>, above: Token) -> Result<Token, Rejection> {
        self.check_foreign_token(above)?;
        self.tokens_left(2)?;
        self.token_last = self.token_last.max(above);
        self.leave_peer_tokens(entry);
        self.take_token()
    }

    pub(super) fn acquire_vm(&mut self, entry: &mut Entry<'_>, id: VmId, above: Token) -> Applied {
        self.check_idle(id)?;
        let token = self.take_token_above(entry, above)?;
        let vm = self.vm_mut(id)?;
        vm.acquired = Some(token);
        vm.unheard = None;
        // The other cluster's last writes may still be in the server.
        vm.ownership.settle = true;
        if vm.unfenced.is_none() {
            vm.held = None;
        }
        let detail = text!(VmAcquired, vm = vm.name);
        let detail = detail + &self.distrust_shared_record(entry, id);
        let objects = vec![Object::Vm(id)];
        self.note(entry, Severity::Warn, objects, "vm.acquired", detail, None);
        Ok(Outcome::Token(token))
    }

    pub(super) fn take_over(
        &mut self,
        entry: &mut Entry<'_>,
        cluster: &str,
        above: Token,
    ) -> Applied {
        let token = self.take_token_above(entry, above)?;
        let detail = text!(RemoteTakenOver, cluster = self.remotes.label(cluster));
        let (objects, kind) = (vec![Object::Cluster], "remote.taken-over");
        self.note(entry, Severity::Warn, objects, kind, detail, None);
        Ok(Outcome::Token(token))
    }

    /// Removes a VM. Its files on shared volumes become unknown to this log, and the others are kept.
    pub(super) fn forget_duplicate(&mut self, entry: &mut Entry<'_>, id: VmId) -> Applied {
        self.check_idle(id)?;
        let vm = self.vm(id)?;
        vm.check_unprotected()?;
        let files = vm.files().cloned().chain(vm.files_promised());
        let kept: Vec<_> = files
            .filter(|file| file.made && !self.is_shared(file.volume))
            .collect();
        if self.leftovers.len() + kept.len() > LEFTOVERS_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitLeftovers).into(),
                max: LEFTOVERS_MAX as u64,
            });
        }
        let detail = text!(VmForgotten, vm = vm.name);
        // An aborted export would go on telling the destination that the VM is here.
        let migrations = &self.migrations;
        let exports = &mut self.remotes.exports;
        exports.retain(|export, _| migrations.get(export).is_none_or(|it| it.vm != id));
        if let Some(vm) = self.forget_vm(id) {
            self.keep_disks(entry, &vm, &kept);
        }
        let objects = vec![Object::Vm(id)];
        self.note(entry, Severity::Info, objects, "vm.forgotten", detail, None);
        Ok(Outcome::Nothing)
    }

    pub(super) fn adopt_own_file(
        &mut self,
        entry: &mut Entry<'_>,
        volume: VolumeId,
        path: &str,
        found: (u64, Token),
        since: Token,
    ) -> Applied {
        self.check_foreign_token(since)?;
        self.leave_file(entry, volume, path, found, (true, true))?;
        // The next cluster that receives the VM must outrank the record.
        self.token_last = self.token_last.max(since);
        Ok(Outcome::Nothing)
    }

    pub(super) fn forget_foreign_file(
        &mut self,
        entry: &mut Entry<'_>,
        volume: VolumeId,
        path: &str,
        cluster: &str,
    ) -> Applied {
        if self
            .leftovers
            .remove(&Leftover::key(volume, path))
            .is_some()
        {
            let detail = text!(
                FileForgotten,
                path,
                volume = self.volume_label(volume),
                cluster = super::printable(&self.remotes.label(cluster))
            );
            let (objects, kind) = (vec![Object::Volume(volume)], "file.forgotten");
            self.note(entry, Severity::Warn, objects, kind, detail, None);
        }
        Ok(Outcome::Nothing)
    }
}

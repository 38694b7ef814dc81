//! Applies the commands that change a VM's owner or fencing token (start, release, re-key), and the owner's reports.
//!
//! Every replica calls these rules through `dispatch`. A VM has at most one owner, each change gives it a higher token,
//! and commands with a stale token are rejected. A *re-key* renews the token for the same owner. `settle` makes the
//! next activation wait for earlier writes that the storage server may still execute. `image` identifies one instance
//! of the guest's memory. A *held* VM does not restart automatically.

use super::{Applied, Entry};
use crate::feature_levels::{BEGUN_REVERTS, FAILED_HOSTS, IDENTITY, OWNER_RECORDS};
use crate::ids::{NodeId, Token, VmId};
use crate::replicated::command::ReleaseReason;
use crate::replicated::event::{Object, Severity, Why};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::{address_layout, placement, qemu};
use crate::replicated::state::{
    Boot, ClusterState, Desired, MigrationState, OnEnd, Ownership, OwnershipCause, Vm,
};
use crate::safeguards::Safeguard;
use crate::text::text;

/// The length of each VM's crash history.
const CRASHES_KEPT: usize = 16;

/// Crashes older than this do not count towards a hold, ms.
const CRASH_WINDOW_MS: u64 = 600_000;

/// The most that a re-key may advance the counter to pass a token found on storage. Covers the gaps of several
/// recoveries.
pub(crate) const RAISED_BY_MAX: u32 = 4 * crate::replicated::state::recovery::TOKENS_LEFT_OUT;

impl ClusterState {
    pub(super) fn start_vm(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        node: NodeId,
        expects: Token,
        why: &Why,
    ) -> Applied {
        let known = self.vm(vm)?;
        if known.ownership.token != expects {
            return Err(stale(known, text!(ExpectedToken, expects)));
        }
        if let Some(owner) = known.ownership.owner {
            return Err(Rejection::Owned { vm, owner });
        }
        if known.desired != Desired::Running {
            return Err(Rejection::NotDesired { vm });
        }
        if let Some(reason) = &known.held {
            return Err(Rejection::Held {
                vm,
                reason: reason.clone(),
            });
        }
        let host = self.node(node)?;
        placement::may_run(self, known, host)?;
        let settle = known.ownership.settle;
        let cpu = placement::guest_cpu_features(self, known, host);
        let owners = || placement::possible_owners(self, vm, &known.disks);
        let mut cpu_extras = match placement::exact_cpu(self, known, host) {
            Some(exact) => exact.extras,
            None => qemu::cpu_extras_of(known, host, owners()),
        };
        cpu_extras.phys_bits =
            address_layout::width_at_start(self, host, known, cpu_extras.phys_bits, owners());
        let unpinned = known.pc().filter(|pc| pc.machine_type.is_none());
        let pinned = unpinned.and_then(|_| {
            qemu::newest_common_type(owners())
                .or_else(|| qemu::newest_common_type(std::iter::once(host)))
        });
        let known = self.vm_mut(vm)?;
        (known.cpu, known.qemu_cpu) = cpu;
        known.qemu_cpu_extras = cpu_extras;
        let saved = known.resumed().and_then(|it| it.memory.as_ref());
        known.hotplug.added = saved.map(|it| it.added.clone()).unwrap_or_default();
        known.shutdown_timed_out = false;
        if let Boot::Disk(pc) = &mut known.spec.boot {
            pc.machine_type = pc.machine_type.take().or(pinned);
            known.started = entry.index;
        }
        known.home = known.home.filter(|home| *home != node);
        let token = self.change_owner(entry, vm, Some(node), OwnershipCause::Start, settle)?;
        self.record_placement(entry, vm);
        let has_generations = self.level >= IDENTITY;
        let records_reverts = self.level >= BEGUN_REVERTS;
        let known = self.vm_mut(vm)?;
        known.revert_begun = records_reverts && known.reverts_to.is_some();
        if has_generations && known.reverts_to.or(known.resumes_from).is_some() {
            known.generation = Some(token);
        }
        let detail = text!(
            VmStarting,
            vm = self.vm_label(vm),
            node = self.node_label(node),
            token
        );
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(vm), Object::Node(node)],
            "vm.placed",
            detail,
            Some(why.clone()),
        );
        Ok(Outcome::Token(token))
    }

    /// Changes a VM's owner under the next token. All of its storage leases move in the same step.
    pub(super) fn change_owner(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        owner: Option<NodeId>,
        cause: OwnershipCause,
        settle: bool,
    ) -> Result<Token, Rejection> {
        self.vm(vm)?;
        let token = self.take_token()?;
        self.grant(entry, vm, owner, cause, settle, token)?;
        Ok(token)
    }

    /// Writes an ownership record under a token that was taken before.
    pub(super) fn grant(
        &mut self,
        entry: &Entry<'_>,
        vm: VmId,
        owner: Option<NodeId>,
        cause: OwnershipCause,
        settle: bool,
        token: Token,
    ) -> Result<(), Rejection> {
        let known = self.vm_mut(vm)?;
        debug_assert!(
            token > known.ownership.token || !entry.safeguards.hold(Safeguard::CutoverCompares),
            "tokens only grow"
        );
        let settle = known.interrupt_preparation() || settle;
        if owner.is_some() {
            known.preparation = Default::default();
        }
        known.lost_host_is_off &= owner.is_none() && cause != OwnershipCause::NodeLost;
        // Only a re-key continues with the same memory image.
        let image = match cause {
            OwnershipCause::Rekey => known.ownership.image,
            OwnershipCause::Created
            | OwnershipCause::Start
            | OwnershipCause::Release
            | OwnershipCause::Cutover
            | OwnershipCause::NodeLost
            | OwnershipCause::NodeRebooted => token,
        };
        if cause != OwnershipCause::Rekey {
            known.replaced_qemu = None;
            known.reboots = 0;
            known.leaves = false;
            // Post-copy state belongs to the previous memory image.
            known.remainder = None;
            // Migrated disks are complete since the cutover, so the originals are no longer needed.
            self.leave_old_disks(vm);
        }
        if owner.is_none() {
            let known = self.vm_mut(vm)?;
            known.is_released();
            known.wishes = Default::default();
            known.stop_timeout_s = None;
            known.hotplug = Default::default();
            self.take_snapshots_at_rest(entry.at_ms, vm);
            self.record_release(vm);
        }
        let ownership = Ownership {
            owner,
            token,
            since: entry.index,
            cause,
            settle,
            activated: false,
            image,
        };
        self.vms.give(vm, ownership);
        Ok(())
    }

    pub(super) fn disks_made(&mut self, vm: VmId, token: Token) -> Applied {
        let known = self.vm_mut(vm)?;
        if known.ownership.token != token {
            return Err(stale(known, text!(TokenLabel, token)));
        }
        for disk in &mut known.disks {
            disk.made = true;
            disk.image = None;
        }
        Ok(Outcome::Nothing)
    }

    pub(super) fn activated(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        node: NodeId,
        token: Token,
    ) -> Applied {
        self.check_owner(vm, node, token)?;
        let node_name = self.node_label(node);
        let known = self.vm_mut(vm)?;
        if known.ownership.activated {
            return Ok(Outcome::Nothing);
        }
        known.ownership.activated = true;
        known.ownership.settle = false;
        known.failed_on.clear();
        known.unheard = None;
        known.stale = None;
        let cause = known.ownership.cause;
        let runs = if known.exported {
            text!(DisksExportedOn, vm = known.name)
        } else {
            text!(RunsOn, vm = known.name)
        };
        self.scheduling.former_owners.remove(&vm);
        self.leave_old_disks(vm);
        self.record_running(entry, vm, node);
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(vm), Object::Node(node)],
            "vm.running",
            text!(
                VmActivated,
                runs,
                node_name,
                token,
                cause = describe_cause(cause)
            ),
            None,
        );
        Ok(Outcome::Nothing)
    }

    pub(super) fn rebooted(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        node: NodeId,
        token: Token,
        reboots: u32,
    ) -> Applied {
        self.check_owner(vm, node, token)?;
        let node_name = self.node_label(node);
        let known = self.vm_mut(vm)?;
        if reboots <= known.reboots {
            return Ok(Outcome::Nothing);
        }
        let detail = match reboots - known.reboots {
            1 => text!(GuestRebooted, vm = known.name, node_name),
            times => text!(GuestRebootedRepeatedly, vm = known.name, times, node_name),
        };
        known.reboots = reboots;
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(vm), Object::Node(node)],
            "vm.rebooted",
            detail,
            None,
        );
        Ok(Outcome::Nothing)
    }

    pub(super) fn give_up(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        expects: Token,
        why: &Why,
    ) -> Applied {
        let known = self.vm(vm)?;
        let (Some(owner), true) = (known.ownership.owner, known.ownership.token == expects) else {
            return Err(stale(known, text!(ExpectedToken, expects)));
        };
        if known.leaves {
            return Ok(Outcome::Nothing);
        }
        if !self.may_leave(known) {
            return Err(Rejection::NoFence { vm });
        }
        let detail = text!(
            RestartingForStorage,
            vm = known.name,
            node = self.node_label(owner)
        );
        // The source cannot flush its disks, so the migration cannot complete.
        if let Some(migration) = self.open_migration(vm).map(|migration| migration.id) {
            let reason = text!(SourceLostStorage);
            self.end_migration_aborted(entry, migration, reason);
        }
        self.vm_mut(vm)?.leaves = true;
        self.note(
            entry,
            Severity::Warn,
            vec![Object::Vm(vm), Object::Node(owner)],
            "vm.leaves",
            detail,
            Some(why.clone()),
        );
        Ok(Outcome::Nothing)
    }

    /// Checks that `node` owns the VM and that `token` is current.
    pub(super) fn check_owner(
        &self,
        vm: VmId,
        node: NodeId,
        token: Token,
    ) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        if known.ownership.owner == Some(node) && known.ownership.token == token {
            Ok(())
        } else {
            Err(stale(known, text!(ExpectedOwner, node, token)))
        }
    }

    pub(super) fn release(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        node: NodeId,
        expects: Token,
        reason: &ReleaseReason,
    ) -> Applied {
        self.check_owner(vm, node, expects)?;
        self.tokens_left(1)?;
        if let Some(migration) = self.open_migration(vm).map(|migration| migration.id) {
            self.end_migration_aborted(entry, migration, text!(StoppedOnSource));
        }
        let crashes_max = usize::from(self.settings.crashes_max);
        let (at_ms, level) = (entry.at_ms, self.level);
        let node_name = self.node_label(node);
        let known = self.vm_mut(vm)?;
        let name = known.name.clone();
        // Any stop but a clean one may leave writes in flight. An owner that never ran does not clear an earlier
        // owner's flag.
        let mut settle = known.ownership.settle;
        let (severity, kind, detail) = match reason {
            ReleaseReason::Stopped => {
                settle &= !known.ownership.activated;
                (
                    Severity::Info,
                    "vm.stopped",
                    text!(VmStopped, name, node_name),
                )
            }
            ReleaseReason::ShutdownTimedOut => {
                // The disks may not have been drained either.
                settle = true;
                known.shutdown_timed_out = true;
                let timeout_s = known.shutdown_timeout_s().unwrap_or_default();
                (
                    Severity::Warn,
                    "vm.stopped",
                    text!(ShutdownTimedOut, name, timeout_s, node_name),
                )
            }
            ReleaseReason::StoppedUndrained => {
                settle = true;
                (
                    Severity::Info,
                    "vm.stopped",
                    text!(StoppedWithoutFlush, name, node_name),
                )
            }
            ReleaseReason::GuestShutDown if known.is_rebooting(at_ms) => {
                settle = false;
                known.home = known.home.or(Some(node));
                (
                    Severity::Info,
                    "vm.rebooted",
                    text!(ShutDownForReboot, name, node_name),
                )
            }
            ReleaseReason::GuestShutDown => {
                settle = false;
                known.desired = Desired::Stopped;
                (
                    Severity::Info,
                    "vm.shut-down",
                    text!(GuestShutDown, name, node_name),
                )
            }
            ReleaseReason::GuestReset => {
                settle = false;
                (
                    Severity::Info,
                    "vm.rebooted",
                    text!(RestartsForReboot, name, node_name),
                )
            }
            ReleaseReason::MonitorEnded(how) => {
                settle = true;
                if known.spec.on_crash == OnEnd::Stop {
                    known.desired = Desired::Stopped;
                }
                (
                    Severity::Error,
                    "vm.crashed",
                    text!(MonitorExited, name, node_name, how),
                )
            }
            ReleaseReason::PathLost => {
                settle = true;
                if level >= FAILED_HOSTS && !known.ownership.activated {
                    known.failed_on.insert(node);
                }
                (
                    Severity::Warn,
                    "vm.path-lost",
                    text!(ReleasedForStorage, node_name, name),
                )
            }
            ReleaseReason::MemoryLost(how) => {
                settle = true;
                (
                    Severity::Error,
                    "vm.memory-lost",
                    text!(RestartsAfterMemoryLoss, name, node_name, how),
                )
            }
            ReleaseReason::NotItsDisks(how) => {
                settle = true;
                known.held = Some(super::clip(how.clone(), super::DETAIL_BYTES_MAX));
                let detail = if known.ownership.activated && level >= OWNER_RECORDS {
                    text!(VmStoppedAndHeld, name, how)
                } else {
                    text!(VmNotStarted, name, how)
                };
                (Severity::Error, "vm.held", detail)
            }
            ReleaseReason::StartFailed(how) => {
                settle = true;
                known.failed_on.insert(node);
                (
                    Severity::Error,
                    "vm.start-failed",
                    text!(StartFailed, name, node_name, how),
                )
            }
        };
        let crashed = matches!(
            reason,
            ReleaseReason::MonitorEnded(_) | ReleaseReason::StartFailed(_)
        );
        let mut held = None;
        if crashed {
            known.crashes.push(at_ms);
            let surplus = known.crashes.len().saturating_sub(CRASHES_KEPT);
            known.crashes.drain(..surplus);
            let recent = known
                .crashes
                .iter()
                .filter(|&&crash| at_ms.saturating_sub(crash) < CRASH_WINDOW_MS)
                .count();
            if recent >= crashes_max {
                let reason = text!(CrashLoop, recent, detail);
                let reason = super::clip(reason, super::DETAIL_BYTES_MAX);
                known.held = Some(reason.clone());
                held = Some(reason);
            }
        }
        self.change_owner(entry, vm, None, OwnershipCause::Release, settle)?;
        // Changes stay pending after a crash, because no user would be watching their effect.
        if matches!(
            reason,
            ReleaseReason::Stopped
                | ReleaseReason::StoppedUndrained
                | ReleaseReason::ShutdownTimedOut
                | ReleaseReason::GuestShutDown
        ) {
            self.apply_pending(entry, vm);
        }
        self.note(
            entry,
            severity,
            vec![Object::Vm(vm), Object::Node(node)],
            kind,
            detail,
            None,
        );
        if let Some(reason) = held {
            self.note(
                entry,
                Severity::Error,
                vec![Object::Vm(vm)],
                "vm.held",
                text!(HeldAfterCrashes, name, reason),
                None,
            );
        }
        Ok(Outcome::Nothing)
    }

    /// Advances the counter to a token that was found on a file, unless that is implausibly far ahead.
    pub(super) fn skip_tokens_to(&mut self, found: Option<Token>) {
        let far = |found: &Token| found.0.saturating_sub(self.token_last.0) > RAISED_BY_MAX;
        if let Some(found) = found.filter(|found| !far(found)) {
            self.token_last = self.token_last.max(found);
        }
    }

    pub(super) fn rekey(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        node: NodeId,
        (expects, above): (Token, Option<Token>),
        settle: bool,
        reason: &str,
    ) -> Applied {
        self.check_owner(vm, node, expects)?;
        self.skip_tokens_to(above);
        self.tokens_left(2)?;
        // Another cluster cannot be given a new reservation.
        let open = self.open_migration(vm).filter(|it| it.is_export());
        if let Some(export) = open.map(|migration| migration.id) {
            self.end_migration_aborted(entry, export, text!(SourceRekeyed));
        }
        let settle = settle || self.vm(vm)?.ownership.settle;
        let token = self.change_owner(entry, vm, Some(node), OwnershipCause::Rekey, settle)?;
        // A migration under way was promised a token below the one just taken: it gets a new one, so
        // that tokens never fall.
        if let Some(migration) = self.active_migration(vm).map(|migration| migration.id) {
            let fresh = self.take_token()?;
            if let Some(migration) = self.migrations.get_mut(&migration)
                && let MigrationState::Active {
                    expects,
                    reserved,
                    reserved_at,
                    ..
                } = &mut migration.state
            {
                *expects = token;
                *reserved = fresh;
                *reserved_at = entry.index;
            }
        }
        let detail = text!(
            Rekeyed,
            vm = self.vm_label(vm),
            token,
            node = self.node_label(node),
            reason
        );
        self.note(
            entry,
            Severity::Warn,
            vec![Object::Vm(vm), Object::Node(node)],
            "lease.rekeyed",
            detail,
            None,
        );
        Ok(Outcome::Token(token))
    }
}

fn describe_cause(cause: OwnershipCause) -> &'static str {
    match cause {
        OwnershipCause::Created => text!(Created),
        OwnershipCause::Start => text!(CauseStart),
        OwnershipCause::Release => text!(CauseRelease),
        OwnershipCause::Cutover => text!(CauseCutover),
        OwnershipCause::Rekey => text!(CauseRekey),
        OwnershipCause::NodeLost => text!(CauseNodeLost),
        OwnershipCause::NodeRebooted => text!(CauseNodeRebooted),
    }
}

pub(super) fn stale(vm: &Vm, expected: String) -> Rejection {
    Rejection::Stale {
        vm: vm.id,
        owner: vm.ownership.owner,
        token: vm.ownership.token,
        expected,
    }
}

//! Defines the actions of a node agent.
//!
//! Each action names the token, monitor or migration that it was decided for. The executor compares them before it
//! acts.

use serde::{Deserialize, Serialize};

use super::FlowKind;
use crate::ids::{MigrationId, SnapshotId, Token, VmId};
use crate::replicated::command::ReleaseReason;
use crate::replicated::state::{HotplugStep, MergeChange};

/// One thing to do. The acts of one machine are carried out in their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Act {
    /// Make the disks if they are not made, claim `token`, wait the settle time if asked, confirm,
    /// start a monitor, permit it, and commit [`crate::Command::Activated`].
    ///
    /// A claim without a good answer just ends the flow: the token is in [`super::NodeView::begun`] and
    /// the next decision re-keys. Any other failure goes to [`super::NodeView::start_failures`].
    Start {
        /// Which machine.
        vm: VmId,
        /// Under which token.
        token: Token,
        /// Wait, verify the group and COMMIT the whole files before the confirm.
        settle: bool,
    },
    /// Put the disks back to what they were at [`crate::Vm::reverts_to`]: claim `token`, wait the settle time if asked, confirm,
    /// copy, and say so. The machine starts under its next token.
    Revert {
        /// Which machine.
        vm: VmId,
        /// Under which token.
        token: Token,
        /// As for a start.
        settle: bool,
    },
    /// Have disks grow or make the files of snapshots that were asked for, and say so; then have the monitor tell its guest how
    /// large they are, or keep up the snapshots that there are to be.
    KeepSnapshots {
        /// Which machine.
        vm: VmId,
        /// Under which token.
        token: Token,
        /// Which monitor.
        nonce: u64,
    },
    /// Have the monitor stop writing retired snapshots and close unneeded ones, and record that.
    ReleaseSnapshots {
        /// The VM.
        vm: VmId,
        /// Its token.
        token: Token,
        /// Its monitor.
        nonce: u64,
        /// Snapshots from this one on are not taken yet, and are left alone.
        before: Option<SnapshotId>,
    },
    /// Propose a step of a merge that needs no I/O.
    AdvanceMerge {
        /// The VM.
        vm: VmId,
        /// The step.
        change: MergeChange,
    },
    /// Lock a stopped VM's last owner out of its retired snapshots, and seal them. Runs beside the VM's flow.
    SealSnapshots {
        /// The VM.
        vm: VmId,
        /// Its token, which no node holds.
        token: Token,
    },
    /// Copy the next part of a deleted snapshot into its predecessor. Runs beside the VM's flow.
    MergeSnapshot {
        /// The VM.
        vm: VmId,
    },
    /// Tell a monitor what people want of its machine.
    TellWishes {
        /// Which machine.
        vm: VmId,
        /// Which monitor.
        nonce: u64,
    },
    /// Make a monitor's disks and NICs match the record, and have it ask the guest for those to be removed.
    SetDevices {
        /// The VM.
        vm: VmId,
        /// Its token.
        token: Token,
        /// Its monitor.
        nonce: u64,
    },
    /// Propose [`crate::Command::Hotplug`]. A new disk's file is created first.
    Hotplug {
        /// The VM.
        vm: VmId,
        /// Its token.
        token: Token,
        /// The step.
        step: HotplugStep,
    },
    /// Create the files of a move in place, and have the monitor copy the disks into them.
    CopyDisks {
        /// The VM.
        vm: VmId,
        /// The migration.
        migration: MigrationId,
        /// The VM's monitor.
        nonce: u64,
    },
    /// Propose [`crate::Command::SwitchDisks`].
    SwitchDisks {
        /// The VM.
        vm: VmId,
        /// The migration.
        migration: MigrationId,
        /// The VM's token.
        expects: Token,
    },
    /// Propose [`crate::Command::Rekey`].
    Rekey {
        /// Which machine.
        vm: VmId,
        /// The token it has.
        expects: Token,
        /// Whether a write of that token, or of an unknown run, may be outstanding.
        settle: bool,
        /// Why.
        reason: String,
    },
    /// A live monitor is behind its record: claim `token`, settle if asked, confirm, `Monitor.Rekey`,
    /// permit, and commit `Activated`.
    TakeUpToken {
        /// Which machine.
        vm: VmId,
        /// The record's token.
        token: Token,
        /// Settle before the confirm.
        settle: bool,
        /// Which monitor.
        nonce: u64,
    },
    /// A frozen monitor whose token has not moved: confirm that with a linearizable read, then permit.
    Thaw {
        /// Which machine.
        vm: VmId,
        /// The record's token.
        token: Token,
        /// Which monitor.
        nonce: u64,
    },
    /// End a monitor.
    Kill {
        /// Which machine.
        vm: VmId,
        /// The monitor's token.
        token: Token,
        /// Which monitor.
        nonce: u64,
        /// Why.
        why: String,
    },
    /// Stop the guest; the monitor drains and flushes unless forced, then says `Stopped`.
    StopGuest {
        /// Which machine.
        vm: VmId,
        /// Its token.
        token: Token,
        /// Leave what is not on disk yet behind.
        forced: bool,
    },
    /// Propose [`crate::Command::Release`].
    Release {
        /// Which machine.
        vm: VmId,
        /// The token it has.
        expects: Token,
        /// Why.
        reason: ReleaseReason,
    },
    /// Propose `Activated`: the monitor runs under the record's token.
    Activated {
        /// Which machine.
        vm: VmId,
        /// Its token.
        token: Token,
    },
    /// Propose [`crate::Command::Rebooted`]: the log does not know yet that the guest began anew.
    Rebooted {
        /// Which machine.
        vm: VmId,
        /// Its token.
        token: Token,
        /// How often by now.
        reboots: u32,
    },
    /// Destination: make the monitor that receives.
    PrepareIncoming {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
        /// The token it will run under, as reserved now.
        reserved: Token,
    },
    /// Source: have the destination's addresses, then tell the monitor to send.
    Send {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
        /// The source's token.
        expects: Token,
    },
    /// Source: the migration is aborted and the guest never stopped; end the sending.
    CancelSend {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
    },
    /// Destination: the source is quiet; claim every file of the machine under `reserved`, each once.
    ClaimForCutover {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
        /// The token to claim.
        reserved: Token,
    },
    /// Destination: propose [`crate::Command::RenewMigrationToken`], the reserved token is burnt.
    RenewToken {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
        /// The burnt token.
        burnt: Token,
    },
    /// Destination: propose [`crate::Command::Cutover`].
    ProposeCutover {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
        /// The source's token.
        expects: Token,
        /// The token that every file acknowledged.
        claimed: Token,
        /// Whether memory is left with the source.
        post_copy: bool,
    },
    /// Propose [`crate::Command::EndPostCopy`].
    EndPostCopy {
        /// Which machine.
        vm: VmId,
        /// By which migration it came.
        migration: MigrationId,
        /// Source: why the rest of its memory will never come.
        lost: Option<String>,
    },
    /// Propose [`crate::Command::AbortMigration`].
    ProposeAbort {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
        /// Why.
        reason: String,
    },
    /// Destination: the cutover is applied; permit the complete monitor, announce the network, and
    /// commit `Activated`.
    RunAfterCutover {
        /// Which machine.
        vm: VmId,
        /// The record's token.
        token: Token,
        /// Which migration.
        migration: MigrationId,
        /// Which monitor.
        nonce: u64,
    },
    /// Destination: nothing of an aborted migration is under way here any more; propose [`crate::Command::LeaveCopies`].
    LeaveCopies {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
    },
    /// Destination: the abort is applied; end the incoming monitor.
    DiscardIncoming {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
        /// Which monitor.
        nonce: u64,
    },
    /// Destination: propose [`crate::Command::ReportMigration`] with what both sides measured.
    ReportMigration {
        /// Which machine.
        vm: VmId,
        /// Which migration.
        migration: MigrationId,
    },
}

impl Act {
    /// The machine that it is about.
    pub fn vm(&self) -> VmId {
        match self {
            Act::Start { vm, .. }
            | Act::Revert { vm, .. }
            | Act::KeepSnapshots { vm, .. }
            | Act::ReleaseSnapshots { vm, .. }
            | Act::AdvanceMerge { vm, .. }
            | Act::SealSnapshots { vm, .. }
            | Act::MergeSnapshot { vm }
            | Act::TellWishes { vm, .. }
            | Act::SetDevices { vm, .. }
            | Act::Hotplug { vm, .. }
            | Act::CopyDisks { vm, .. }
            | Act::SwitchDisks { vm, .. }
            | Act::Rekey { vm, .. }
            | Act::TakeUpToken { vm, .. }
            | Act::Thaw { vm, .. }
            | Act::Kill { vm, .. }
            | Act::StopGuest { vm, .. }
            | Act::Release { vm, .. }
            | Act::Activated { vm, .. }
            | Act::Rebooted { vm, .. }
            | Act::PrepareIncoming { vm, .. }
            | Act::Send { vm, .. }
            | Act::CancelSend { vm, .. }
            | Act::ClaimForCutover { vm, .. }
            | Act::RenewToken { vm, .. }
            | Act::ProposeCutover { vm, .. }
            | Act::EndPostCopy { vm, .. }
            | Act::LeaveCopies { vm, .. }
            | Act::ProposeAbort { vm, .. }
            | Act::RunAfterCutover { vm, .. }
            | Act::DiscardIncoming { vm, .. }
            | Act::ReportMigration { vm, .. } => *vm,
        }
    }

    /// Whether a guest runs at the end of it: decided only under a valid lease.
    pub fn lets_a_guest_run(&self) -> bool {
        match self {
            // It writes the disks as a guest would.
            Act::Revert { .. }
            | Act::Start { .. }
            | Act::TakeUpToken { .. }
            | Act::Thaw { .. }
            | Act::ProposeCutover { .. }
            | Act::RunAfterCutover { .. } => true,
            Act::KeepSnapshots { .. }
            | Act::ReleaseSnapshots { .. }
            | Act::AdvanceMerge { .. }
            | Act::SealSnapshots { .. }
            | Act::MergeSnapshot { .. }
            | Act::TellWishes { .. }
            | Act::SetDevices { .. }
            | Act::Hotplug { .. }
            | Act::CopyDisks { .. }
            | Act::SwitchDisks { .. }
            | Act::Rekey { .. }
            | Act::Kill { .. }
            | Act::StopGuest { .. }
            | Act::Release { .. }
            | Act::Activated { .. }
            | Act::Rebooted { .. }
            | Act::PrepareIncoming { .. }
            | Act::Send { .. }
            | Act::CancelSend { .. }
            | Act::ClaimForCutover { .. }
            | Act::RenewToken { .. }
            | Act::EndPostCopy { .. }
            | Act::LeaveCopies { .. }
            | Act::ProposeAbort { .. }
            | Act::DiscardIncoming { .. }
            | Act::ReportMigration { .. } => false,
        }
    }

    /// Whether it is background work on deleted snapshots.
    pub fn is_merge(&self) -> bool {
        matches!(self, Act::SealSnapshots { .. } | Act::MergeSnapshot { .. })
    }

    /// The monitor that it ends.
    pub fn ends(&self) -> Option<u64> {
        match self {
            Act::Kill { nonce, .. } | Act::DiscardIncoming { nonce, .. } => Some(*nonce),
            _ => None,
        }
    }

    /// The monitor whose guest it lets run on.
    pub fn lets_run_on(&self) -> Option<u64> {
        match self {
            Act::TakeUpToken { nonce, .. }
            | Act::Thaw { nonce, .. }
            | Act::RunAfterCutover { nonce, .. } => Some(*nonce),
            _ => None,
        }
    }

    /// What kind of flow it makes; `None` for ends and merges, which go beside one.
    pub fn flow_kind(&self) -> Option<FlowKind> {
        match self {
            Act::Kill { .. }
            | Act::DiscardIncoming { .. }
            | Act::SealSnapshots { .. }
            | Act::MergeSnapshot { .. } => None,
            Act::Start { .. } => Some(FlowKind::Start),
            Act::Revert { .. } => Some(FlowKind::Revert),
            Act::TellWishes { .. } | Act::SetDevices { .. } | Act::Hotplug { .. } => {
                Some(FlowKind::TellWishes)
            }
            Act::KeepSnapshots { .. } | Act::ReleaseSnapshots { .. } => {
                Some(FlowKind::KeepSnapshots)
            }
            Act::TakeUpToken { .. } => Some(FlowKind::TakeUpToken),
            Act::Thaw { .. } => Some(FlowKind::Thaw),
            Act::StopGuest { .. } => Some(FlowKind::StopGuest),
            Act::PrepareIncoming { .. } => Some(FlowKind::PrepareIncoming),
            Act::Send { .. } | Act::CopyDisks { .. } | Act::CancelSend { .. } => {
                Some(FlowKind::Send)
            }
            Act::ClaimForCutover { .. } => Some(FlowKind::ClaimForCutover),
            Act::RunAfterCutover { .. } => Some(FlowKind::RunAfterCutover),
            Act::Rekey { .. }
            | Act::AdvanceMerge { .. }
            | Act::Release { .. }
            | Act::Activated { .. }
            | Act::Rebooted { .. }
            | Act::RenewToken { .. }
            | Act::ProposeCutover { .. }
            | Act::EndPostCopy { .. }
            | Act::LeaveCopies { .. }
            | Act::ProposeAbort { .. }
            | Act::SwitchDisks { .. }
            | Act::ReportMigration { .. } => Some(FlowKind::Propose),
        }
    }
}

//! Defines the operations of a flow. `program` puts them in order, `begin` starts each, and `answers` takes its result.

use super::DiskPosition;
use crate::ids::{MigrationId, SnapshotId, Token, VmId};
use crate::replicated::command::Command;
use crate::replicated::state::{Device, HotplugStep, MergeChange, SnapshotChange};

/// The random number that identifies one monitor process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Nonce(pub(super) u64);

/// One operation of an action. It becomes a [`super::Step`] if it needs I/O.
///
/// `incoming` is set on a migration's destination, and selects the disks that the VM will have there.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Op {
    // Ownership.
    Propose(Box<Command>),
    /// Proposes the command, unless the monitor with this token is now running.
    ProposeUnlessRunning {
        token: Token,
        command: Box<Command>,
    },
    /// Sets the token on the VM's disks.
    Claim {
        token: Token,
        incoming: Option<MigrationId>,
    },
    /// Takes the selected monitor's phase as proof that its token was claimed.
    ProveClaimByMonitor,
    /// Takes the applied cutover as both the claim and its confirmation.
    ProveClaimByCutover {
        token: Token,
    },
    Settle,
    VerifyAndCommit {
        token: Token,
    },
    Confirm,
    /// Replaces `Confirm` with the possibly stale state of the decision. Used only with a disabled safeguard.
    AssumeConfirmed,
    /// Fails unless the confirmed state assigns the VM to this node under this token.
    CheckOwnership {
        token: Token,
    },
    /// Builds the run permit and sends it to the selected monitor.
    Run,

    // Disks.
    EnsureBroker,
    /// Creates, grows or fills the VM's files.
    PrepareDisks {
        token: Token,
        incoming: Option<MigrationId>,
    },
    CreateDisk {
        token: Token,
        device: Device,
    },
    ReadDiskTokens,
    /// Runs `ReadDiskTokens` if the storage has refused the VM's monitor.
    ReadDiskTokensIfRefused,
    /// Stops and holds the VM if the confirmed state did not issue this token, which one of its files carries.
    HoldIfForeign {
        found: Token,
    },
    /// Proposes an attempt to prepare the disks of a VM that has this token.
    BeginPreparation {
        expects: Token,
    },
    /// Ends the action unless the confirmed state still lets this node prepare the disks under this token.
    EndUnlessPreparing {
        token: Token,
    },

    // Snapshots.
    /// Reverts the next part of the disks to the requested snapshot.
    Revert {
        token: Token,
        from: DiskPosition,
    },
    /// Ends the action unless the confirmed state still assigns this merge to this node.
    EndUnlessMerging {
        snapshot: SnapshotId,
    },
    Merge {
        snapshot: SnapshotId,
    },
    ClaimRetired {
        token: Token,
    },
    CommitRetired {
        token: Token,
    },
    /// Makes the selected monitor maintain exactly these snapshots as the guest writes.
    SetSnapshots {
        kept: Vec<SnapshotId>,
    },
    /// Runs `SetSnapshots`, unless the monitor already maintains all of these snapshots.
    EnsureSnapshots {
        kept: Vec<SnapshotId>,
    },
    /// Records in the log that the monitor maintains these snapshots, unless it is still saving memory for one.
    ReportSnapshots {
        nonce: Nonce,
        token: Token,
        kept: Vec<SnapshotId>,
    },

    // Monitors.
    /// Starts a monitor without waiting for it.
    SpawnMonitor {
        token: Token,
        incoming: Option<MigrationId>,
    },
    /// Waits for the spawned monitor, and selects it.
    AwaitMonitor,
    /// Selects the action's monitor, with its last reported status.
    SelectMonitor {
        nonce: Nonce,
    },
    /// Passes the token to the selected monitor.
    RekeyMonitor {
        token: Token,
    },
    SendPowerRequests {
        nonce: Nonce,
    },
    SetDevices {
        nonce: Nonce,
    },
    /// Reads a monitor's status again.
    Refresh {
        nonce: Nonce,
    },
    RefreshByToken {
        token: Token,
    },
    /// Refreshes the status of a monitor that seems never to have run, because its permit may have arrived late.
    RefreshIfUnstarted {
        nonce: Nonce,
    },
    /// Ends the action if the monitor is now running under this node's current token.
    EndIfRunning {
        nonce: Nonce,
    },
    StopGuest {
        token: Token,
        forced: bool,
    },
    AwaitStop {
        token: Token,
    },
    Terminate {
        nonce: Nonce,
        why: String,
    },
    /// Terminates the monitor that this action started.
    TerminateSpawned {
        why: &'static str,
    },

    // Migration.
    PollDestination {
        migration: MigrationId,
    },
    /// Waits briefly before polling the destination again.
    DelayPoll,
    Send {
        migration: MigrationId,
    },
    CancelSend {
        migration: MigrationId,
    },
    CopyDisks {
        nonce: Nonce,
        migration: MigrationId,
    },
    FetchFiles {
        migration: MigrationId,
    },
    /// Reports the claim to the agent, whose next decision can then propose the cutover.
    RecordClaim {
        token: Token,
    },
    /// Asks the source cluster of an import to commit the cutover.
    RequestRemoteCutover {
        migration: MigrationId,
        token: Token,
    },
    ReportMigration {
        migration: MigrationId,
    },
}

impl Op {
    /// Claims the disks that the VM has now.
    pub(super) fn claim(token: Token) -> Op {
        let incoming = None;
        Op::Claim { token, incoming }
    }

    /// Prepares the disks that the VM has now.
    pub(super) fn prepare_disks(token: Token) -> Op {
        let incoming = None;
        Op::PrepareDisks { token, incoming }
    }
}

pub(super) fn propose(command: Command) -> Op {
    Op::Propose(Box::new(command))
}

pub(super) fn propose_abort(migration: MigrationId, reason: &str) -> Op {
    propose(Command::AbortMigration {
        migration,
        reason: reason.to_owned(),
    })
}

pub(super) fn propose_hotplug(vm: VmId, token: Token, step: HotplugStep) -> Op {
    propose(Command::Hotplug { vm, token, step })
}

pub(super) fn propose_snapshot(vm: VmId, change: SnapshotChange) -> Op {
    propose(Command::Snapshot { vm, change })
}

pub(super) fn propose_merge(vm: VmId, change: MergeChange) -> Op {
    propose_snapshot(vm, SnapshotChange::Merge(change))
}

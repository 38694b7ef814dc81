//! Deliberate bugs, which show that each invariant can fail and how quickly it does.

use cluster_model::safeguards::{Safeguard, Safeguards};
use cluster_model::{ClusterState, Command, SchedulingCommand};

use crate::drills::Drill;

/// A disabled safety rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutant {
    /// A guest runs after its claim without confirming the token.
    NoConfirm,
    /// A permit uses the current lease, which may have been granted after the VM failed over.
    PermitOutlivesLease,
    /// The broker reverts and merges without a deadline.
    BrokerOutlivesLease,
    /// A leader that was deposed answers reads.
    ConfirmIsLocal,
    /// A leader grants leases on an outdated quorum confirmation.
    LeaseWithoutQuorum,
    /// A lease counts from the newest heartbeat instead of the one that the grant answers.
    LeaseFromReceipt,
    /// The leader declares nodes lost before they can have frozen.
    LostTooEarly,
    /// A deposed leader forwards its loss proposals to its successor.
    LossHandedOn,
    /// Guests keep running after their lease expires.
    NoFreeze,
    /// A vCPU enters the guest without checking the deadline, so a resumed process runs past it.
    EntersPastDeadline,
    /// The destination runs when it is complete, without the cutover.
    RunWithoutCutover,
    /// The destination proposes before its claim is answered.
    CutoverBeforeClaim,
    /// A quiet source thaws as a frozen one does.
    QuietSourceThaws,
    /// The source sends *quiet* with outstanding writes.
    QuietWithWritesOut,
    /// The source sends *quiet* before a storage migration has copied the last writes.
    CopyMissesWrites,
    /// A source that resumed while stopping for the cutover still sends *quiet*.
    QuietWhileRunning,
    /// Writes of a guest that runs without a permit reach the storage.
    EffectsUngated,
    /// A stream that breaks after *quiet* is not swallowed: the source's hypervisor sees it fail, and resumes its guest.
    NoSwallow,
    /// The taps of a guest that was stopped keep their carrier.
    CarrierLeftOn,
    /// The destination is released (gates, carrier, `cont`) before its hypervisor reports *completed*.
    ContBeforeCompleted,
    /// A takeover does not wait for writes that the server has accepted.
    NoSettle,
    /// A takeover does not commit the server's cached writes.
    NoCommitOnTakeover,
    /// A guest runs before its disk is claimed.
    RunBeforeClaim,
    /// A claim without an answer is sent again under the same token.
    TokenSentAgain,
    /// The server ignores tokens.
    OldTokensWrite,
    /// A flush is answered when the writes are, before the COMMIT.
    FlushBeforeCommit,
    /// A changed write verifier is ignored.
    VerifierIgnored,
    /// An abort that comes late undoes a cutover.
    LateAbort,
    /// A cutover ignores the token and any abort.
    NoCompareAndSet,
    /// A monitor is not ended after its VM has left.
    VoidMonitorsStay,
    /// A post-copy source is ended at the cutover.
    SourceEndsAtCutover,
    /// A re-key never settles.
    RekeyWithoutSettle,
    /// A requested stop is mistaken for a guest shutdown.
    StopTakenForShutDown,
    /// A drain ends while a VM remains.
    DrainedTooEarly,
    /// A failover records no reason for a start.
    NoReason,
    /// A replica looks at its own clock when it applies an entry.
    ApplyReadsClock,
    /// A snapshot omits the VMs' owners.
    SnapshotForgets,
    /// A node that restarts has lost what it acknowledged last, and its vote.
    LogForgotten,
    /// A cutover leaves the leases with the source.
    LeasesStay,
    /// A committed abort has no effect.
    AbortsIgnored,
    /// A follower adopts the leader's commit index even if it is lower than its own.
    CommitFallsBack,
    /// Replies are not cached, so a repeated request takes effect again.
    RequestsForgotten,
    /// A frozen VM's monitor is ended instead of thawed.
    FrozenEnded,
    /// A registration ends a node's absence, regardless of its monitors' deadlines.
    AbsenceForgotten,
    /// A leader grants leases to a node that cannot use them, as long as its heartbeats arrive.
    BehindIsGranted,
    /// The leader ignores reports of unreachable volumes.
    VolumesUnheard,
    /// The broker takes one file's acknowledgement for that of all.
    OneFileClaims,
    /// A VM can be deleted while it has an owner.
    OwnedDeleted,
    /// The broker removes a deleted VM's files by name, even if the names were reused.
    RemovesByName,
    /// Voters change without joint consensus.
    VotersAtOnce,
    /// A node retries failures without a pause.
    NoPause,
    /// Writes are resent out of order after a re-key.
    ResentInDisorder,
    /// A recovery from quorum loss does not wait for the unreachable nodes' leases.
    RecoversAtOnce,
    /// A recovery reuses tokens that the lost majority may have issued.
    RecoveryReusesTokens,
    /// A recovery starts VMs on any files that have their disks' names.
    RecoveryTakesAnyDisk,
    /// A storage lease counts from the reply to the probe.
    StorageLeaseFromReply,
    /// A takeover waits for accepted writes, but not for the former owner's storage lease.
    NoWaitAfterClaim,
    /// A probe resumes a source that has sent *quiet*.
    ProbeResumesQuiet,
    /// A probe resumes a guest that was stopped.
    ProbeResumesStopped,
    /// An `UpdateIsolation` takes effect after its isolation has ended.
    ReleaseIgnoresSince,
    /// Nobody claims the disks of a VM that was taken from its node and is not restarted.
    NoRevocation,
    /// A node reports a revocation without claiming the disks.
    RevokedWithoutClaim,
}

impl Mutant {
    pub const ALL: [Mutant; 62] = [
        Mutant::NoConfirm,
        Mutant::PermitOutlivesLease,
        Mutant::BrokerOutlivesLease,
        Mutant::ConfirmIsLocal,
        Mutant::LeaseWithoutQuorum,
        Mutant::LeaseFromReceipt,
        Mutant::LostTooEarly,
        Mutant::LossHandedOn,
        Mutant::NoFreeze,
        Mutant::EntersPastDeadline,
        Mutant::RunWithoutCutover,
        Mutant::CutoverBeforeClaim,
        Mutant::QuietSourceThaws,
        Mutant::QuietWithWritesOut,
        Mutant::CopyMissesWrites,
        Mutant::QuietWhileRunning,
        Mutant::EffectsUngated,
        Mutant::NoSwallow,
        Mutant::CarrierLeftOn,
        Mutant::ContBeforeCompleted,
        Mutant::NoSettle,
        Mutant::NoCommitOnTakeover,
        Mutant::RunBeforeClaim,
        Mutant::TokenSentAgain,
        Mutant::OldTokensWrite,
        Mutant::FlushBeforeCommit,
        Mutant::VerifierIgnored,
        Mutant::LateAbort,
        Mutant::NoCompareAndSet,
        Mutant::VoidMonitorsStay,
        Mutant::SourceEndsAtCutover,
        Mutant::RekeyWithoutSettle,
        Mutant::StopTakenForShutDown,
        Mutant::DrainedTooEarly,
        Mutant::NoReason,
        Mutant::ApplyReadsClock,
        Mutant::SnapshotForgets,
        Mutant::LogForgotten,
        Mutant::LeasesStay,
        Mutant::AbortsIgnored,
        Mutant::CommitFallsBack,
        Mutant::RequestsForgotten,
        Mutant::FrozenEnded,
        Mutant::AbsenceForgotten,
        Mutant::BehindIsGranted,
        Mutant::VolumesUnheard,
        Mutant::OneFileClaims,
        Mutant::OwnedDeleted,
        Mutant::RemovesByName,
        Mutant::VotersAtOnce,
        Mutant::NoPause,
        Mutant::ResentInDisorder,
        Mutant::RecoversAtOnce,
        Mutant::RecoveryReusesTokens,
        Mutant::RecoveryTakesAnyDisk,
        Mutant::StorageLeaseFromReply,
        Mutant::NoWaitAfterClaim,
        Mutant::ProbeResumesQuiet,
        Mutant::ProbeResumesStopped,
        Mutant::ReleaseIgnoresSince,
        Mutant::NoRevocation,
        Mutant::RevokedWithoutClaim,
    ];
}

impl Mutant {
    /// Returns the directed scenario for a mutant that random runs rarely catch.
    pub fn drill(self) -> Option<Drill> {
        match self {
            Mutant::PermitOutlivesLease => Some(Drill::OldConfirm),
            Mutant::BrokerOutlivesLease => Some(Drill::StalledRevert),
            Mutant::LeaseFromReceipt => Some(Drill::LateGrants),
            Mutant::TokenSentAgain => Some(Drill::LateClaim),
            Mutant::BehindIsGranted => Some(Drill::Hangs),
            Mutant::VotersAtOnce => Some(Drill::Split),
            Mutant::StorageLeaseFromReply => Some(Drill::LateProbes),
            Mutant::NoWaitAfterClaim => Some(Drill::IsolatedRestart),
            Mutant::ReleaseIgnoresSince => Some(Drill::LateRelease),
            Mutant::NoRevocation | Mutant::RevokedWithoutClaim => Some(Drill::IsolatedStop),
            _ => None,
        }
    }

    /// Whether the mutant matters only after a permanent quorum loss.
    pub fn is_of_recovery(self) -> bool {
        matches!(
            self,
            Mutant::RecoversAtOnce | Mutant::RecoveryReusesTokens | Mutant::RecoveryTakesAnyDisk
        )
    }

    /// Whether the mutant matters only with storage leases.
    pub fn needs_storage_leases(self) -> bool {
        matches!(
            self,
            Mutant::StorageLeaseFromReply
                | Mutant::NoWaitAfterClaim
                | Mutant::ProbeResumesQuiet
                | Mutant::ProbeResumesStopped
                | Mutant::ReleaseIgnoresSince
                | Mutant::NoRevocation
                | Mutant::RevokedWithoutClaim
        )
    }

    /// Returns the invariants that must catch this mutant. Other violations do not count.
    pub fn harm(self) -> &'static [&'static str] {
        const TWO: [&str; 2] = ["one running copy", "only the owner runs"];
        const OLD_WRITES: [&str; 2] = ["late landing", "a flushed write is never lost"];
        match self {
            Mutant::NoConfirm
            | Mutant::PermitOutlivesLease
            | Mutant::NoFreeze
            | Mutant::EntersPastDeadline
            | Mutant::RunWithoutCutover
            | Mutant::RecoversAtOnce => &TWO,
            Mutant::StorageLeaseFromReply | Mutant::NoWaitAfterClaim => &["one running copy"],
            Mutant::ProbeResumesQuiet => &["quiet binds"],
            Mutant::ProbeResumesStopped => &["a stopped guest stays stopped"],
            Mutant::NoRevocation | Mutant::RevokedWithoutClaim => &["a taken VM stops"],
            Mutant::CarrierLeftOn | Mutant::ContBeforeCompleted => &["only the owner sends"],
            Mutant::BrokerOutlivesLease => &["the broker writes only under a lease"],
            Mutant::NoSwallow => &["gates are the second line"],
            Mutant::SourceEndsAtCutover => &["memory is served to the end"],
            Mutant::VoidMonitorsStay => &["void monitors end", "a drained node has no process"],
            Mutant::ConfirmIsLocal | Mutant::LeaseWithoutQuorum => &["who answers leads"],
            Mutant::LeaseFromReceipt
            | Mutant::LostTooEarly
            | Mutant::LossHandedOn
            | Mutant::ReleaseIgnoresSince
            | Mutant::AbsenceForgotten => &["lost only without a lease"],
            Mutant::BehindIsGranted => &["lost in bounded time"],
            Mutant::NoPause => &["nothing is tried without pauses"],
            Mutant::VolumesUnheard => &["no storm while a volume is away"],
            Mutant::CutoverBeforeClaim => &["claim before cutover"],
            Mutant::QuietSourceThaws => &["quiet binds", "one running copy", "only the owner runs"],
            Mutant::QuietWhileRunning => {
                &["quiet binds", "one running copy", "only the owner runs"]
            }
            Mutant::QuietWithWritesOut
            | Mutant::EffectsUngated
            | Mutant::RecoveryReusesTokens
            | Mutant::NoSettle
            | Mutant::TokenSentAgain
            | Mutant::OldTokensWrite
            | Mutant::RekeyWithoutSettle => &OLD_WRITES,
            Mutant::RecoveryTakesAnyDisk
            | Mutant::NoCommitOnTakeover
            | Mutant::FlushBeforeCommit
            | Mutant::CopyMissesWrites
            | Mutant::VerifierIgnored
            | Mutant::ResentInDisorder => &["a flushed write is never lost"],
            Mutant::RunBeforeClaim => &["claim before run", "what runs was claimed"],
            Mutant::NoCompareAndSet => &["a migration ends once", "tokens only grow"],
            Mutant::LateAbort => &["a migration ends once"],
            Mutant::StopTakenForShutDown => &["what was asked last stands"],
            Mutant::DrainedTooEarly => &["only where it may"],
            Mutant::NoReason => &["every automatic act has a why"],
            Mutant::ApplyReadsClock => &["replicas are equal"],
            Mutant::SnapshotForgets => &["ended by the log only"],
            Mutant::LogForgotten => &["one log", "a leader has what was acknowledged"],
            Mutant::LeasesStay => &["leases follow the owner"],
            Mutant::AbortsIgnored => &["every migration ends"],
            Mutant::CommitFallsBack => {
                &["only what is committed is applied, only what is kept is purged"]
            }
            Mutant::RequestsForgotten => &["a request takes effect once"],
            Mutant::FrozenEnded => &["ended by the log only"],
            Mutant::OneFileClaims => &["claim before run", "claim before cutover"],
            Mutant::OwnedDeleted => &["only the owner runs"],
            Mutant::RemovesByName => &["files go with their machine"],
            Mutant::VotersAtOnce => &["one log", "a leader has what was acknowledged"],
        }
    }
}

/// For `Mutant::ReleaseIgnoresSince`: restores the isolation that an `UpdateIsolation` refers to.
pub fn restore_isolation(state: &mut ClusterState, command: &Command) {
    if let Command::Scheduling(SchedulingCommand::UpdateIsolation { node, since, .. }) = command {
        let record = serde_json::json!({ "since": since, "is_alive": true, "is_counted": false });
        let record = serde_json::from_value(record).expect("the fields of an isolation");
        state.scheduling.isolated.insert(*node, record);
    }
}

/// Returns the production safeguards, without the one that the mutant disables.
pub fn safeguards(mutant: Option<Mutant>) -> Safeguards {
    use Safeguard as Guard;
    let without = match mutant {
        Some(Mutant::NoConfirm) => Guard::ConfirmAfterClaim,
        Some(Mutant::PermitOutlivesLease) => Guard::LeaseOfTheConfirm,
        Some(Mutant::BrokerOutlivesLease) => Guard::BrokerWritesExpire,
        Some(Mutant::NoSettle) => Guard::SettleOnTakeover,
        Some(Mutant::NoCommitOnTakeover) => Guard::CommitOnTakeover,
        Some(Mutant::RunBeforeClaim) => Guard::ClaimBeforeRun,
        Some(Mutant::TokenSentAgain) => Guard::ClaimOnce,
        Some(Mutant::CutoverBeforeClaim) => Guard::ClaimBeforeCutover,
        Some(Mutant::QuietSourceThaws) => Guard::QuietBinds,
        Some(Mutant::VoidMonitorsStay) => Guard::VoidMonitorsEnd,
        Some(Mutant::SourceEndsAtCutover) => Guard::ServesToTheEnd,
        Some(Mutant::RekeyWithoutSettle) => Guard::RekeySettles,
        Some(Mutant::StopTakenForShutDown) => Guard::StopIsNoShutDown,
        Some(Mutant::FrozenEnded) => Guard::FrozenThaws,
        Some(Mutant::NoCompareAndSet) => Guard::CutoverCompares,
        Some(Mutant::LeasesStay) => Guard::LeasesMove,
        Some(Mutant::AbortsIgnored) => Guard::AbortsEnd,
        Some(Mutant::LateAbort) => Guard::OpenAloneAborts,
        Some(Mutant::DrainedTooEarly) => Guard::DrainedIsEmpty,
        Some(Mutant::AbsenceForgotten) => Guard::AbsenceOutlivesRegistration,
        Some(Mutant::LeaseWithoutQuorum) => Guard::ConfirmAfterHeartbeat,
        Some(Mutant::LeaseFromReceipt) => Guard::LeaseFromSending,
        Some(Mutant::LostTooEarly) => Guard::RepliesRenew,
        Some(Mutant::BehindIsGranted) => Guard::GrantsAreUsed,
        Some(Mutant::RequestsForgotten) => Guard::RequestsOnce,
        Some(Mutant::NoReason) => Guard::EventsSayWhy,
        Some(Mutant::OwnedDeleted) => Guard::OwnedStay,
        Some(Mutant::RecoveryReusesTokens) => Guard::RecoveryLeavesTokensOut,
        Some(Mutant::RecoveryTakesAnyDisk) => Guard::RecoveryAsksForDisks,
        _ => return Safeguards::ALL,
    };
    Safeguards::without(without)
}

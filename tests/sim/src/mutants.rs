//! Faults put in on purpose: each shows that an invariant can fail, and how soon.

use cluster_model::safeguards::{Safeguard, Safeguards};

use crate::drills::Drill;

/// What is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutant {
    /// A claim is taken for a right to run: the log is not asked again.
    NoConfirm,
    /// A permit lasts as long as the lease of the moment, which may have been granted after the machine went elsewhere.
    PermitOutlivesLease,
    /// The broker reverts and merges without a deadline.
    BrokerOutlivesLease,
    /// A leader that was deposed answers reads.
    ConfirmIsLocal,
    /// A leader grants leases on a quorum's word of before.
    LeaseWithoutQuorum,
    /// A lease counts from the newest heartbeat when its grant comes, however old the one that it answers.
    LeaseFromReceipt,
    /// The leader declares nodes lost before they can have frozen.
    LostTooEarly,
    /// A leader that leads no more hands the losses it saw to its successor.
    LossHandedOn,
    /// Guests run on when their lease has run out.
    NoFreeze,
    /// A vCPU does not look at the deadline before it enters the guest: one that a stopped process left runs on.
    EntersPastDeadline,
    /// The destination runs when it is complete, without the cutover.
    RunWithoutCutover,
    /// The destination proposes before its claim is answered.
    CutoverBeforeClaim,
    /// A quiet source thaws as a frozen one does.
    QuietSourceThaws,
    /// The source says quiet with writes unanswered.
    QuietWithWritesOut,
    /// The source says quiet before what was written last has reached the disks that go along.
    CopyMissesWrites,
    /// A source that was let run again while it stopped for its cutover says quiet all the same.
    QuietWhileRunning,
    /// What a guest writes that its hypervisor lets run by itself reaches the storage.
    EffectsUngated,
    /// A stream that breaks after *quiet* is not swallowed: the source's hypervisor sees it fail, and resumes its guest.
    NoSwallow,
    /// The taps of a guest that was stopped keep their carrier.
    CarrierLeftOn,
    /// The destination is let go (gates, carrier, `cont`) before its hypervisor says *completed*.
    ContBeforeCompleted,
    /// A takeover does not wait for what is under way in the server.
    NoSettle,
    /// A takeover does not have the server write down what it holds.
    NoCommitOnTakeover,
    /// A guest runs before its disk is claimed.
    RunBeforeClaim,
    /// A claim without an answer is sent again under the same token.
    TokenSentAgain,
    /// The server does not look at tokens.
    OldTokensWrite,
    /// A flush is answered when the writes are, before the COMMIT.
    FlushBeforeCommit,
    /// A changed write verifier is ignored.
    VerifierIgnored,
    /// An abort that comes late undoes a cutover.
    LateAbort,
    /// A cutover does not compare the token, nor mind an abort.
    NoCompareAndSet,
    /// A monitor whose machine moved away is not ended.
    VoidMonitorsStay,
    /// A source is ended at its cutover though memory is left with it.
    SourceEndsAtCutover,
    /// A re-key never settles.
    RekeyWithoutSettle,
    /// A machine that stopped because it was told to is taken for one that shut itself down.
    StopTakenForShutDown,
    /// A drain is over though a machine is left.
    DrainedTooEarly,
    /// The failover does not say why it starts a machine.
    NoReason,
    /// A replica looks at its own clock when it applies an entry.
    ApplyReadsClock,
    /// A snapshot leaves the leases' owners behind.
    SnapshotForgets,
    /// A node that restarts has lost what it acknowledged last, and its vote.
    LogForgotten,
    /// A cutover leaves the leases with the source.
    LeasesStay,
    /// An abort is written down and changes nothing.
    AbortsIgnored,
    /// A follower takes its leader's word for what is committed, also when that is less than it knew.
    CommitFallsBack,
    /// Answers to requests are not kept: one that is sent again takes effect again.
    RequestsForgotten,
    /// A frozen machine's monitor is ended instead of let run again.
    FrozenEnded,
    /// A node that registers again ends its absence, whatever its monitors were told.
    AbsenceForgotten,
    /// A leader grants leases to a node that cannot use them, as long as its heartbeats arrive.
    BehindIsGranted,
    /// The leader plans without what its nodes say of their volumes.
    VolumesUnheard,
    /// The broker takes one file's acknowledgement for that of all.
    OneFileClaims,
    /// A machine that somebody owns may be deleted.
    OwnedDeleted,
    /// The broker removes what has a deleted machine's file names, whosever it is by now.
    RemovesByName,
    /// One set of voters takes the place of another at once.
    VotersAtOnce,
    /// A node tries again at once what has failed.
    NoPause,
    /// What is written again after a re-key is written in another order.
    ResentInDisorder,
    /// A node that goes on without the majority does not wait for the leases of those that are out of reach.
    RecoversAtOnce,
    /// It gives out tokens that they may have given.
    RecoveryReusesTokens,
    /// It starts its machines on whatever has the names of their disks by now.
    RecoveryTakesAnyDisk,
}

impl Mutant {
    /// Every one of them.
    pub const ALL: [Mutant; 55] = [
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
    ];
}

impl Mutant {
    /// The history that shows it, where chance takes thousands of seeds to come to one.
    pub fn drill(self) -> Option<Drill> {
        match self {
            Mutant::PermitOutlivesLease => Some(Drill::OldConfirm),
            Mutant::BrokerOutlivesLease => Some(Drill::StalledRevert),
            Mutant::LeaseFromReceipt => Some(Drill::LateGrants),
            Mutant::TokenSentAgain => Some(Drill::LateClaim),
            Mutant::BehindIsGranted => Some(Drill::Hangs),
            Mutant::VotersAtOnce => Some(Drill::Split),
            _ => None,
        }
    }

    /// Whether it shows only where most votes are lost for good.
    pub fn is_of_recovery(self) -> bool {
        matches!(
            self,
            Mutant::RecoversAtOnce | Mutant::RecoveryReusesTokens | Mutant::RecoveryTakesAnyDisk
        )
    }

    /// The invariants that it breaks: it counts as caught by one of these alone. What else it breaks on the way is not
    /// what it is there for.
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
            Mutant::CarrierLeftOn | Mutant::ContBeforeCompleted => &["only the owner sends"],
            Mutant::BrokerOutlivesLease => &["the broker writes only under a lease"],
            Mutant::NoSwallow => &["gates are the second line"],
            Mutant::SourceEndsAtCutover => &["memory is served to the end"],
            Mutant::VoidMonitorsStay => &["void monitors end", "a drained node has no process"],
            Mutant::ConfirmIsLocal | Mutant::LeaseWithoutQuorum => &["who answers leads"],
            Mutant::LeaseFromReceipt
            | Mutant::LostTooEarly
            | Mutant::LossHandedOn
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

/// The safeguards under a mutant: all, or all but the one that it leaves out of the product's own code.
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

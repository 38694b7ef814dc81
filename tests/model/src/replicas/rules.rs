//! The rules of the protocol. A counterexample without a rule shows that the rule is needed.

use super::properties::{self, Condition};
use super::scenarios::{self, Scenario};

/// A rule that can be left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum Rule {
    /// A site that regains power asks its peer before it starts the VM.
    AskAfterPowerLoss,
    /// A primary follows a higher term only with its own consent.
    StopNeedsConsent,
    /// A failover withdraws that consent.
    FailoverWithdrawsConsent,
    /// A former primary records its new role only after its guest has stopped.
    StopBeforeRecord,
    /// A site reports a term only when its volume has it.
    RecordBeforeAnswer,
    /// A guest starts only when the volume has the log's role.
    RecordBeforeStart,
    /// A restored log takes its role from the volume.
    RestoreReadsRecord,
    /// A restored log discards its trackers.
    RestoreDropsTrackers,
    /// A log that lacks the replica takes its record from the VM's definition.
    RecoveryFindsReplica,
    /// A VM that may be a replica is held if its definition does not tell.
    HoldUnknownRole,
    /// A restored VM is held if the peer has its primary.
    PeerNamesPrimary,
    /// A replica that becomes an ordinary VM returns to its point.
    FormerReplicaReverts,
    /// A switch commits only when the peer has every write.
    SendAllBeforeSwitch,
    /// Pass IDs are random, because a restored log repeats its indices.
    RandomPassIds,
    /// A pass sends only changes if the sender has a tracker of the receiver's base.
    CheckBase,
    /// A block is accepted only in its own pass.
    CheckPass,
    /// A block is accepted only after all earlier ones.
    CheckPosition,
    /// A pass makes a point only if every block came from its snapshot.
    PointNeedsSnapshot,
    /// A site that becomes the primary accepts no more blocks.
    TakeoverEndsPass,
    /// A guest starts only after its disk has returned to the point.
    RevertBeforeStart,
    /// A former primary keeps its disk as a point before it records its new role.
    KeepOwnWrites,
    /// A verification skips the blocks that the base's tracker lists.
    SkipWrittenBlocks,
    /// The pass after a mismatch is a comparison.
    MismatchDropsBase,
}

impl Rule {
    /// Returns the invariant that must fail without the rule.
    pub(super) fn harm(self) -> Condition {
        match self {
            Rule::AskAfterPowerLoss
            | Rule::StopBeforeRecord
            | Rule::HoldUnknownRole
            | Rule::PeerNamesPrimary => properties::ONE_COPY,
            Rule::StopNeedsConsent | Rule::FailoverWithdrawsConsent => properties::CONSENTED,
            Rule::RecordBeforeAnswer | Rule::RecordBeforeStart | Rule::RestoreReadsRecord => {
                properties::LASTING_ROLE
            }
            Rule::SendAllBeforeSwitch | Rule::KeepOwnWrites => properties::NO_LOST_WRITE,
            Rule::RestoreDropsTrackers
            | Rule::RandomPassIds
            | Rule::CheckBase
            | Rule::CheckPass
            | Rule::CheckPosition
            | Rule::PointNeedsSnapshot
            | Rule::MismatchDropsBase => properties::EXACT_POINT,
            Rule::SkipWrittenBlocks => properties::TRUE_MISMATCH,
            Rule::TakeoverEndsPass
            | Rule::RevertBeforeStart
            | Rule::RecoveryFindsReplica
            | Rule::FormerReplicaReverts => properties::ONE_INSTANT,
        }
    }

    /// Returns the scenario in which it fails. The same scenario must hold with the rule.
    pub(super) fn scenario(self) -> Scenario {
        match self {
            Rule::AskAfterPowerLoss
            | Rule::StopBeforeRecord
            | Rule::RecordBeforeAnswer
            | Rule::RecordBeforeStart
            | Rule::RestoreReadsRecord => scenarios::ROLES,
            Rule::RecoveryFindsReplica => scenarios::LOST_IN_PASS,
            Rule::HoldUnknownRole | Rule::PeerNamesPrimary | Rule::FormerReplicaReverts => {
                scenarios::UNKNOWN_ROLE
            }
            Rule::SkipWrittenBlocks | Rule::MismatchDropsBase => scenarios::DAMAGE,
            Rule::StopNeedsConsent => scenarios::NO_CONSENT,
            Rule::FailoverWithdrawsConsent => scenarios::FORGERY,
            Rule::RestoreDropsTrackers
            | Rule::RandomPassIds
            | Rule::CheckBase
            | Rule::CheckPass
            | Rule::CheckPosition
            | Rule::PointNeedsSnapshot => scenarios::CYCLES,
            Rule::SendAllBeforeSwitch | Rule::KeepOwnWrites => scenarios::GOING_BACK,
            Rule::TakeoverEndsPass | Rule::RevertBeforeStart => scenarios::INTERRUPTED,
        }
    }
}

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
    /// A switch commits only when the peer has every write.
    SendAllBeforeSwitch,
    /// Point IDs are random, because a restored log repeats its indices.
    RandomPointIds,
    /// A delta is accepted only in the term in which it was captured.
    CheckTerm,
    /// A delta is accepted only on its base.
    CheckBase,
    /// A guest starts only after the stored delta is applied.
    ApplyBeforeStart,
    /// A disk that is partly applied or compared is not kept as a point.
    KeepOnlyWhole,
    /// A disk on which a guest has run gets a snapshot before the first delta.
    KeepOwnWrites,
    /// The first delta after a reversal also has the blocks that changed at the receiver.
    SendBothSidesChanges,
    /// A failover starts its tracker before it reverts to an older point.
    TrackBeforeRevert,
    /// The receiver keeps its last point before a comparison.
    KeepBeforeComparison,
    /// The sender starts a tracker before a comparison.
    TrackBeforeComparison,
    /// A failover during a comparison starts from the kept point.
    RevertAfterComparison,
}

impl Rule {
    /// Returns the invariant that must fail without the rule.
    pub(super) fn harm(self) -> Condition {
        match self {
            Rule::AskAfterPowerLoss | Rule::StopBeforeRecord => properties::ONE_COPY,
            Rule::StopNeedsConsent | Rule::FailoverWithdrawsConsent => properties::CONSENTED,
            Rule::RecordBeforeAnswer | Rule::RecordBeforeStart | Rule::RestoreReadsRecord => {
                properties::LASTING_ROLE
            }
            Rule::SendAllBeforeSwitch | Rule::KeepOwnWrites => properties::NO_LOST_WRITE,
            Rule::RestoreDropsTrackers
            | Rule::RandomPointIds
            | Rule::CheckTerm
            | Rule::CheckBase
            | Rule::SendBothSidesChanges
            | Rule::TrackBeforeRevert
            | Rule::TrackBeforeComparison => properties::EXACT_POINT,
            Rule::ApplyBeforeStart | Rule::KeepOnlyWhole | Rule::RevertAfterComparison => {
                properties::ONE_INSTANT
            }
            Rule::KeepBeforeComparison => properties::HAS_POINT,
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
            Rule::StopNeedsConsent => scenarios::NO_CONSENT,
            Rule::FailoverWithdrawsConsent => scenarios::FORGERY,
            Rule::RestoreDropsTrackers | Rule::RandomPointIds | Rule::CheckBase => {
                scenarios::CYCLES
            }
            Rule::SendAllBeforeSwitch
            | Rule::CheckTerm
            | Rule::ApplyBeforeStart
            | Rule::KeepOwnWrites
            | Rule::SendBothSidesChanges
            | Rule::TrackBeforeRevert => scenarios::GOING_BACK,
            Rule::KeepOnlyWhole
            | Rule::KeepBeforeComparison
            | Rule::TrackBeforeComparison
            | Rule::RevertAfterComparison => scenarios::COMPARISON,
        }
    }
}

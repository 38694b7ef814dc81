//! The rules of the protocol. A counterexample without a rule shows that the rule is needed.

use super::properties::{self, Condition};
use super::scenarios::{self, Scenario};

/// A rule that can be left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum Rule {
    /// A claim is acknowledged only with the lock, because a server may ignore an eviction.
    LockProvesEviction,
    /// The storage grants the lock only after the earlier holder's writes have ended.
    LockAwaitsWrites,
    /// The stored token is checked again under the lock.
    CheckUnderLock,
    /// The lock for a first write needs exactly the stored token.
    OnlyClaimRaises,
    /// A claim waits for the broker's own writes.
    ClaimDrains,
    /// The broker compares each write's token with that of its lock.
    CheckEachRequest,
    /// The broker flushes before it unlocks.
    FlushBeforeUnlock,
    /// After a lost lock, the broker fails its clients' requests under that token.
    RecordLoss,
    /// A failed flush counts as a lost lock, and is not repeated.
    FailedFlushIsLoss,
    /// A monitor that has written needs a re-key after a lost connection, even if every write was answered.
    RekeyAfterReconnect,
    /// A monitor replays its journal after a re-key.
    Replay,
    /// The guest's requests wait for the replay.
    ReplayFirst,
    /// Overlapping writes are replayed in their order.
    ReplayInOrder,
    /// A flush removes only the writes that the journal had when the flush was sent.
    MarkAtSend,
    /// A write that is answered after a re-key is repeated, because the replay lacks it.
    RepeatWriteAfterRekey,
    /// A flush that is answered after a re-key is repeated, because the replay overwrites what it has flushed.
    RepeatFlushAfterRekey,
}

impl Rule {
    /// Returns the invariant that must fail without the rule.
    pub(super) fn harm(self) -> Condition {
        match self {
            Rule::LockProvesEviction
            | Rule::LockAwaitsWrites
            | Rule::ClaimDrains
            | Rule::CheckEachRequest => properties::NO_LATE_WRITE,
            Rule::CheckUnderLock => properties::TOKEN_RISES,
            Rule::OnlyClaimRaises => properties::CLAIMED,
            Rule::FlushBeforeUnlock
            | Rule::RecordLoss
            | Rule::FailedFlushIsLoss
            | Rule::RekeyAfterReconnect
            | Rule::Replay
            | Rule::ReplayInOrder
            | Rule::RepeatWriteAfterRekey => properties::DURABLE,
            Rule::ReplayFirst | Rule::MarkAtSend | Rule::RepeatFlushAfterRekey => properties::FRESH,
        }
    }

    /// Returns the scenario in which it fails. The same scenario must hold with the rule.
    pub(super) fn scenario(self) -> Scenario {
        match self {
            Rule::LockProvesEviction => scenarios::NO_EVICTIONS,
            Rule::LockAwaitsWrites | Rule::CheckUnderLock | Rule::OnlyClaimRaises => {
                scenarios::TAKEOVER
            }
            Rule::FlushBeforeUnlock => scenarios::MIGRATION,
            Rule::ClaimDrains
            | Rule::CheckEachRequest
            | Rule::RecordLoss
            | Rule::FailedFlushIsLoss
            | Rule::RekeyAfterReconnect
            | Rule::Replay
            | Rule::ReplayFirst
            | Rule::ReplayInOrder
            | Rule::MarkAtSend
            | Rule::RepeatWriteAfterRekey
            | Rule::RepeatFlushAfterRekey => scenarios::REKEYS,
        }
    }
}

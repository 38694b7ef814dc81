//! The safety rules that a run can leave out, to show that the invariants notice.
//!
//! A mutant acts in the simulated array, log or runtime, or in a client. If it cannot, `Runtime::omits` disables a
//! `Safeguard` inside the server, which the production runtime never does.

use lun_server::Safeguard;

use super::Invariant;

/// A rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub enum Mutant {
    /// A host joins and registers while its kernel still has writes.
    NoDrainBeforeRegister,
    /// A new broker opens the device while its predecessor's writes are queued.
    NoExclusiveOpen,
    /// A host opens its gate without confirming the key that it has registered.
    NoConfirmAfterRegister,
    /// A request that began before the gate closed still writes.
    ClosedGatePasses,
    /// A failed write is reported while the array may still execute it.
    NoSettleAfterError,
    /// A write that was retried on another path is reported while the array has the original.
    NoSettleAfterPathFailure,
    /// An eviction does not preempt the key.
    NoPreempt,
    /// An eviction does not read the keys back.
    NoReadBack,
    /// An eviction does not wait for accepted writes.
    NoSettle,
    /// The log confirms a stale view, so a preempt's victims are judged by a record that is older than the list of keys.
    PreemptsByOlderRecord,
    /// A holder unlocks a file with writes in flight.
    UnlocksWithoutDrain,
    /// A holder writes again after its offer to unlock has seemed to fail.
    WritesAfterUnlock,
    /// A holder acknowledges a new token with older writes in flight.
    RekeysWithoutDrain,
    /// A holder executes the writes of another host's guest under an old token.
    CoordinatorIgnoresToken,
    /// A holder deletes a file with writes in flight.
    DeletesWithoutDrain,
    /// A holder unmaps a deleted file's segments again after its report has seemed to fail.
    UnmapsAfterReport,
    /// A scan does not wait for accepted writes.
    ScansWithoutSettle,
    /// A host adds the last grant to its pool again.
    AcceptsGrantTwice,
    /// A host reports a segment as used before a file has it.
    ReportsUnlinkedSegments,
    /// An evicted host's pool is freed without a look at the LUN.
    ReclaimsWholePool,
    /// A client sends a lost write again under the same token.
    ResendsWithoutRekey,
    /// `apply` evicts an undrained host from a LUN without a fence.
    EvictsUndrained,
    /// `apply` lets a late `Join` retire a newer key as drained.
    LateJoinRetires,
    /// `apply` accepts a `Lock` under an old token, and the LUN stores no token, as on a whole device.
    LockLowersToken,
    /// `apply` lets a late `Unlock` end a later turn.
    UnlockIgnoresTurn,
    /// `apply` reclaims a pool while a file is being deleted.
    ReclaimsDuringDeletion,
    /// `apply` leaves a deleted file's segments in the pools.
    DeletionKeepsPools,
    /// `apply` leaves the segments of a trim in the pools.
    TrimKeepsPools,
    /// `apply` lets a late `Abandon` delete a file that has been published.
    AbandonsPublishedFile,
}

impl Mutant {
    /// Returns the rule that the server omits. The other mutants act in the device, the log or the clients.
    pub(super) fn safeguard(self) -> Option<Safeguard> {
        Some(match self {
            Mutant::NoDrainBeforeRegister => Safeguard::DrainBeforeRegister,
            Mutant::NoConfirmAfterRegister => Safeguard::ConfirmAfterRegister,
            Mutant::ClosedGatePasses => Safeguard::GateRefuses,
            Mutant::NoSettle => Safeguard::SettleOnEviction,
            Mutant::ScansWithoutSettle => Safeguard::SettleBeforeScan,
            Mutant::UnlocksWithoutDrain => Safeguard::DrainBeforeUnlock,
            Mutant::RekeysWithoutDrain => Safeguard::DrainBeforeRekey,
            Mutant::DeletesWithoutDrain => Safeguard::DrainBeforeDelete,
            Mutant::UnmapsAfterReport => Safeguard::ReportEndsUnmap,
            Mutant::WritesAfterUnlock => Safeguard::OfferEndsTurn,
            Mutant::AcceptsGrantTwice => Safeguard::GrantsOnce,
            Mutant::LockLowersToken => Safeguard::TokensOnLun,
            _ => return None,
        })
    }

    /// Lists the invariants of which the mutant must break one.
    pub fn harm(self) -> &'static [Invariant] {
        match self {
            Mutant::PreemptsByOlderRecord => &[Invariant::MembersStayRegistered],
            Mutant::AcceptsGrantTwice
            | Mutant::ReclaimsWholePool
            | Mutant::ReclaimsDuringDeletion
            | Mutant::TrimKeepsPools
            | Mutant::DeletionKeepsPools => &[Invariant::SegmentsHaveOneUse],
            Mutant::ReportsUnlinkedSegments => &[Invariant::NoLeak],
            Mutant::RekeysWithoutDrain | Mutant::CoordinatorIgnoresToken => {
                &[Invariant::ClaimsFence]
            }
            Mutant::ResendsWithoutRekey => &[Invariant::WritesInOrder],
            Mutant::AbandonsPublishedFile => &[Invariant::FilesPersist],
            // The others let a write land late.
            _ => &[
                Invariant::ClaimsFence,
                Invariant::OneWriter,
                Invariant::WritesInOrder,
                Invariant::SegmentsHaveOneUse,
            ],
        }
    }
}

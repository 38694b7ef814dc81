//! Protocols with one rule disabled. A counterexample for each shows that the rule is necessary.

use crate::bounds::Bounds;
use crate::properties;

/// The rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub enum Mutant {
    /// A takeover does not wait for writes that the server has accepted.
    NoSettle,
    /// A re-key with an unanswered WRITE does not wait for it either.
    RekeyWithoutSettle,
    /// The source sends *quiet* with outstanding WRITEs.
    NoDrain,
    /// The destination claims and proposes without waiting for *quiet*.
    CutoverBeforeQuiet,
    /// A migration is promised the counter's next token without taking it, so that another grant takes it too.
    PrepTokenIsNext,
    /// The destination proposes the cutover while its claim is unanswered.
    CutoverBeforeClaimAnswered,
    /// A takeover or a re-key runs when its claim is acknowledged, without reading the log again. A read that
    /// begins before the last acknowledgement is the same: the log may have moved in between.
    RunWithoutConfirm,
    /// A claim without an answer is sent again under the same token.
    SameTokenSentAgain,
    /// A restarted `clusterd` claims a token that its previous run may have claimed.
    RestartForgetsClaims,
    /// The file's group names the node and not the grant.
    TokenPerNode,
    /// A takeover runs as soon as its entry is applied, before its claim.
    ActivateBeforeFencing,
    /// A quiet source resumes without an abort, after reading that it still owns the VM.
    InDoubtResolvedByReadOnly,
    /// A quiet source resumes after a timeout.
    ResumeAfterFinalWithoutAbort,
    /// A source whose monitor died restarts the VM while its migration is open.
    StartWhileMigrating,
    /// A quiet source thaws like any other VM when its expired lease is renewed.
    QuietSourceThaws,
    /// A re-key of the source leaves the destination the token that was reserved before.
    RekeyLeavesReserved,
    /// An abort that commits after the cutover returns the VM to the source.
    LateAbortApplies,
    /// A cutover that commits after the abort applies.
    LateCutoverApplies,
    /// A stale memory image on the source resumes when the VM returns to that node.
    VoidImageRuns,
    /// Nodes are declared lost while their leases are valid.
    LostBeforeFrozen,
    /// A guest runs on when its lease has run out.
    NoFreeze,
    /// A node is granted a lease while its loss is under way to the log.
    LeaseWhileCondemned,
    /// A node uses a lease before it has applied the entries that preceded the grant.
    LeaseBeforeCaughtUp,
    /// A run permit takes the lease of the moment at which it is used, and not the lease under which the log was
    /// read for it.
    PermitOutlivesLease,
    /// A stream that breaks after *quiet* is not swallowed: the source's hypervisor sees it fail, and resumes its guest.
    NoSwallow,
    /// The taps of a guest that was stopped keep their carrier.
    CarrierLeftOn,
    /// The destination is released (gates, carrier, `cont`) before its hypervisor reports *completed*.
    ContBeforeCompleted,
    /// The disks of a guest that was stopped take its writes.
    DisksLeftOpen,
    /// A quiet source thaws after the applied abort under the token that it had, without a re-key.
    ///
    /// This violates nothing. The destination never ran, so its claim can at worst make the server reject the source,
    /// which then re-keys. The re-key after an abort spares the guest that rejection, but disk safety does not depend
    /// on it.
    ThawAfterAbortWithoutRekey,
}

impl Mutant {
    /// The mutants that other rules compensate for.
    pub const SPARE: [Mutant; 1] = [Mutant::ThawAfterAbortWithoutRekey];

    /// The mutants that violate a property.
    pub const ALL: [Mutant; 28] = [
        Mutant::NoSettle,
        Mutant::RekeyWithoutSettle,
        Mutant::NoDrain,
        Mutant::CutoverBeforeQuiet,
        Mutant::PrepTokenIsNext,
        Mutant::CutoverBeforeClaimAnswered,
        Mutant::RunWithoutConfirm,
        Mutant::SameTokenSentAgain,
        Mutant::RestartForgetsClaims,
        Mutant::TokenPerNode,
        Mutant::ActivateBeforeFencing,
        Mutant::InDoubtResolvedByReadOnly,
        Mutant::ResumeAfterFinalWithoutAbort,
        Mutant::StartWhileMigrating,
        Mutant::QuietSourceThaws,
        Mutant::RekeyLeavesReserved,
        Mutant::LateAbortApplies,
        Mutant::LateCutoverApplies,
        Mutant::VoidImageRuns,
        Mutant::LostBeforeFrozen,
        Mutant::NoFreeze,
        Mutant::LeaseWhileCondemned,
        Mutant::LeaseBeforeCaughtUp,
        Mutant::PermitOutlivesLease,
        Mutant::NoSwallow,
        Mutant::CarrierLeftOn,
        Mutant::ContBeforeCompleted,
        Mutant::DisksLeftOpen,
    ];

    /// Returns the property that the mutant must violate, preferring actual damage to a restatement of the rule. For a
    /// spare mutant, returns the property that would be at risk.
    pub fn harm(self) -> &'static str {
        match self {
            Mutant::NoSettle
            | Mutant::RekeyWithoutSettle
            | Mutant::NoDrain
            | Mutant::PrepTokenIsNext
            | Mutant::CutoverBeforeClaimAnswered
            | Mutant::RunWithoutConfirm
            | Mutant::SameTokenSentAgain
            | Mutant::RestartForgetsClaims
            | Mutant::TokenPerNode
            | Mutant::DisksLeftOpen
            | Mutant::ActivateBeforeFencing => properties::NO_LATE_LANDING,
            Mutant::CutoverBeforeQuiet
            | Mutant::InDoubtResolvedByReadOnly
            | Mutant::ResumeAfterFinalWithoutAbort
            | Mutant::StartWhileMigrating
            | Mutant::QuietSourceThaws
            | Mutant::LateCutoverApplies
            | Mutant::LateAbortApplies
            | Mutant::LostBeforeFrozen
            | Mutant::NoFreeze
            | Mutant::LeaseWhileCondemned
            | Mutant::LeaseBeforeCaughtUp
            | Mutant::PermitOutlivesLease
            | Mutant::ThawAfterAbortWithoutRekey => properties::ONE_RUNS,
            Mutant::RekeyLeavesReserved => properties::TOKENS_GROW,
            Mutant::VoidImageRuns => properties::OWNER_RUNS,
            Mutant::CarrierLeftOn | Mutant::ContBeforeCompleted => properties::OWNER_SENDS,
            // No effect escapes, but after every broken link only the gates prevent it.
            Mutant::NoSwallow => properties::GATES_ARE_SECOND,
        }
    }

    /// Returns bounds within which the mutant is caught quickly.
    pub fn bounds(self) -> Bounds {
        let (migrations, rekeys, renewals, faults) = match self {
            Mutant::NoSettle
            | Mutant::ActivateBeforeFencing
            | Mutant::NoFreeze
            | Mutant::LostBeforeFrozen
            | Mutant::LeaseWhileCondemned => (0, 0, 0, 1),
            Mutant::RekeyWithoutSettle | Mutant::TokenPerNode => (0, 1, 0, 0),
            Mutant::SameTokenSentAgain => (0, 2, 0, 0),
            Mutant::RestartForgetsClaims => (0, 2, 0, 1),
            Mutant::RunWithoutConfirm | Mutant::PermitOutlivesLease => (0, 1, 0, 1),
            Mutant::LeaseBeforeCaughtUp => (1, 0, 0, 1),
            Mutant::ThawAfterAbortWithoutRekey => (1, 1, 1, 1),
            Mutant::NoDrain
            | Mutant::CutoverBeforeQuiet
            | Mutant::NoSwallow
            | Mutant::CarrierLeftOn
            | Mutant::ContBeforeCompleted
            | Mutant::DisksLeftOpen
            | Mutant::InDoubtResolvedByReadOnly
            | Mutant::ResumeAfterFinalWithoutAbort => (1, 0, 0, 0),
            Mutant::PrepTokenIsNext => (1, 2, 0, 0),
            Mutant::RekeyLeavesReserved | Mutant::LateCutoverApplies => (1, 1, 0, 0),
            Mutant::CutoverBeforeClaimAnswered
            | Mutant::StartWhileMigrating
            | Mutant::QuietSourceThaws
            | Mutant::LateAbortApplies
            | Mutant::VoidImageRuns => (1, 1, 0, 1),
        };
        Bounds {
            name: "mutant",
            migrations,
            rekeys,
            renewals,
            faults,
            writes: 2,
            leases_hold: true,
            runs_by_itself: matches!(
                self,
                Mutant::NoSwallow
                    | Mutant::CarrierLeftOn
                    | Mutant::ContBeforeCompleted
                    | Mutant::DisksLeftOpen
            ),
        }
    }
}

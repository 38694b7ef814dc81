//! Names each safety mechanism, so that a test can disable one and observe the damage.
//!
//! Production code uses only [`Safeguards::ALL`], which `xtask/src/sources/safeguards.rs` checks. Each mutant in the
//! simulation is the production code with one safeguard disabled.

/// A safety mechanism that a test can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Safeguard {
    /// A permit needs a linearizable read begun after the claim was acknowledged.
    ConfirmAfterClaim,
    /// A permit lasts no longer than the lease that was held before the log was read.
    LeaseOfTheConfirm,
    /// The broker writes a VM's files only until the end of the lease that was held before the log was read.
    BrokerWritesExpire,
    /// A takeover waits for writes that the storage server has already accepted.
    SettleOnTakeover,
    /// A takeover flushes the previous owner's writes to stable storage.
    CommitOnTakeover,
    /// A guest runs only when every file has acknowledged its token.
    ClaimBeforeRun,
    /// A token is never used again after an unacknowledged claim.
    ClaimOnce,
    /// A cutover is proposed only when every file has acknowledged the token that it names.
    ClaimBeforeCutover,
    /// A source that has paused for a cutover resumes only under a token granted after the abort.
    QuietBinds,
    /// A monitor is terminated once its VM has moved away.
    VoidMonitorsEnd,
    /// A post-copy source is kept until all memory has reached the destination.
    ServesToTheEnd,
    /// A re-key waits for the VM's unanswered writes to settle.
    RekeySettles,
    /// A requested stop is not recorded as a shutdown by the guest.
    StopIsNoShutDown,
    /// A frozen VM whose token is unchanged resumes instead of being terminated.
    FrozenThaws,
    /// The log rejects a cutover if its tokens do not match or its migration was aborted.
    CutoverCompares,
    /// A cutover transfers ownership and all storage leases to the destination.
    LeasesMove,
    /// An abort ends its migration.
    AbortsEnd,
    /// A migration cannot be aborted after its cutover.
    OpenAloneAborts,
    /// A node counts as drained only when it is empty.
    DrainedIsEmpty,
    /// An announced absence continues after the restarted daemon registers.
    AbsenceOutlivesRegistration,
    /// A lease grant needs a quorum confirmation that began after the heartbeat arrived.
    ConfirmAfterHeartbeat,
    /// A lease counts from the time that its own heartbeat was sent, not a later one.
    LeaseFromSending,
    /// A node's loss timeout counts from the leader's last reply to it.
    RepliesRenew,
    /// A node that shows no sign of using its grants is given none.
    GrantsAreUsed,
    /// A repeated request takes effect only once.
    RequestsOnce,
    /// A VM that has an owner cannot be deleted.
    OwnedStay,
    /// A recovery skips the tokens that the lost majority may have issued.
    RecoveryLeavesTokensOut,
    /// After a recovery, a disk that may belong to another VM is not used until an administrator accepts it.
    RecoveryAsksForDisks,
    /// A planner's decision is recorded with its rule.
    EventsSayWhy,
}

/// The enabled safeguards: all of them, or all but one in a test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Safeguards {
    without: Option<Safeguard>,
}

impl Safeguards {
    /// Every safeguard.
    pub const ALL: Safeguards = Safeguards { without: None };

    /// Disables one safeguard. Only for tests and the simulation's mutants.
    pub const fn without(safeguard: Safeguard) -> Safeguards {
        Safeguards {
            without: Some(safeguard),
        }
    }

    /// Whether the safeguard is enabled.
    pub fn hold(self, safeguard: Safeguard) -> bool {
        self.without != Some(safeguard)
    }
}

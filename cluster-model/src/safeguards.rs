//! Names each safety mechanism, so that a test can disable one and observe the damage.
//!
//! Production code uses only [`Safeguards::ALL`], which `tests/safeguards.rs` checks. Each mutant in the simulation
//! is the production code with one safeguard disabled.

/// One of the safeguards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Safeguard {
    /// A permit needs a linearizable read begun after the claim was acknowledged.
    ConfirmAfterClaim,
    /// A permit lasts no longer than the lease that was held before the log was read.
    LeaseOfTheConfirm,
    /// The broker writes a VM's files only until the end of the lease that was held before the log was read.
    BrokerWritesExpire,
    /// A takeover waits for what is under way in the storage server.
    SettleOnTakeover,
    /// A takeover has the server write down what the last owner left in it.
    CommitOnTakeover,
    /// A guest runs only when every file has acknowledged its token.
    ClaimBeforeRun,
    /// A claim without a good answer burns its token.
    ClaimOnce,
    /// A cutover is proposed only when every file has acknowledged the token that it names.
    ClaimBeforeCutover,
    /// A source that said quiet runs again only under a token granted after the abort.
    QuietBinds,
    /// A monitor whose machine moved away is ended.
    VoidMonitorsEnd,
    /// A source that still has memory of a machine that runs elsewhere is kept until all of it is there.
    ServesToTheEnd,
    /// A re-key of a machine with writes under way settles.
    RekeySettles,
    /// A machine that was told to stop did not shut itself down.
    StopIsNoShutDown,
    /// A frozen machine whose token has not moved is let run again, and not ended.
    FrozenThaws,
    /// The log refuses a cutover that names another token than it has, or whose migration was aborted.
    CutoverCompares,
    /// A cutover makes the destination the owner, and every lease goes with the owner.
    LeasesMove,
    /// An abort ends its migration.
    AbortsEnd,
    /// What was cut over can be aborted no more.
    OpenAloneAborts,
    /// A node counts as drained when nothing is left on it.
    DrainedIsEmpty,
    /// An announced absence outlives the registration of the next life.
    AbsenceOutlivesRegistration,
    /// A lease is granted on a quorum's word that was asked for after the heartbeat came.
    ConfirmAfterHeartbeat,
    /// A lease counts from the sending of the heartbeat that it answers, and of no later one.
    LeaseFromSending,
    /// A node's lost-time counts from the last reply to it.
    RepliesRenew,
    /// A node that shows no sign of using its grants is given none.
    GrantsAreUsed,
    /// A request that took effect takes none again.
    RequestsOnce,
    /// A machine that a node owns is not deleted.
    OwnedStay,
    /// Who goes on without the majority leaves out the tokens that it may have given.
    RecoveryLeavesTokensOut,
    /// After a recovery a machine's disk that may be another's by now is not touched before somebody has said whose it is.
    RecoveryAsksForDisks,
    /// What a planner decided is recorded with its rule.
    EventsSayWhy,
}

/// The safeguards that hold: all of them, but for a test's one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Safeguards {
    without: Option<Safeguard>,
}

impl Safeguards {
    /// Every safeguard.
    pub const ALL: Safeguards = Safeguards { without: None };

    /// Every safeguard but one: for tests and the simulation's mutants alone.
    pub const fn without(safeguard: Safeguard) -> Safeguards {
        Safeguards {
            without: Some(safeguard),
        }
    }

    /// Whether that safeguard holds.
    pub fn hold(self, safeguard: Safeguard) -> bool {
        self.without != Some(safeguard)
    }
}

//! The crash matrix combines every migration step with every fault. This file has the rows for the cells that the
//! failure table does not cover.
//!
//! ```text
//!  setup ─► rounds ─► quiet ─► claim ─► complete ─► proposed ─► applied ─► cleanup
//!  └─ source runs ─┘  └─────────── source is paused ────────┘   └ destination owns ┘
//! ```
//! The migration is held at the step when the fault occurs. To distinguish *claim* from *complete*, the claim is held
//! before the source has sent everything.

use super::Action::{
    Applied as AppliedBy, Cut, CutOneWay, Heal, IsolateFromNodes, KillHost, Lost, Reached, Release,
    StartStorage, StaysStopped, StopStorage, Stops, WaitsStopped,
};
use super::DecisionDelay::{ChannelTimeout, ConnectTimeout, Election, NodeLoss};
use super::Outcome::{Continues, ContinuesRekeyed, Moves, Restarts};
use super::Point::{Copying, Held, HeldThen};
use super::Role::{Destination, Source, Third};
use super::table::{CLAIMING, COMMITTED, IN_DOUBT, PERMITTED};
use super::{Point, Row, row};

use Fault::{
    DestinationDies, DestinationWithoutQuorum, LeaderDies, LinkCut, LinkCutOneWay, SourceDies,
    SourceWithoutQuorum, StorageRestarts,
};
use Step::{Applied, Claim, Cleanup, Complete, Proposed, Quiet, Rounds, Setup};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The destination is ready, and nothing has been sent.
    Setup,
    /// Memory is copied while the VM runs.
    Rounds,
    /// The source pauses the guest, drains its disks and reports *quiet*, but has not sent the final state.
    Quiet,
    /// The destination claims the disks and still lacks some state.
    Claim,
    /// All state has arrived, but *complete* is not reported or a claim is unacknowledged.
    Complete,
    /// In doubt: the destination may propose the cutover, and the log has not decided.
    Proposed,
    /// The log has the cutover; the destination does not run yet.
    Applied,
    /// The destination runs the VM and announces it on the network; the source's monitor is stopped.
    Cleanup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// All processes of the source are killed.
    SourceDies,
    /// All processes of the destination are killed.
    DestinationDies,
    /// All processes of the leader are killed. The leader is otherwise uninvolved.
    LeaderDies,
    /// The link between source and destination is cut.
    LinkCut,
    /// One direction of the link is cut.
    LinkCutOneWay,
    /// The source reaches only the storage.
    SourceWithoutQuorum,
    /// The destination reaches only the storage.
    DestinationWithoutQuorum,
    /// The NFS server is killed and restarted.
    StorageRestarts,
}

/// Every step, in order.
pub const STEPS: [Step; 8] = [
    Setup, Rounds, Quiet, Claim, Complete, Proposed, Applied, Cleanup,
];
pub const FAULTS: [Fault; 8] = [
    SourceDies,
    DestinationDies,
    LeaderDies,
    LinkCut,
    LinkCutOneWay,
    SourceWithoutQuorum,
    DestinationWithoutQuorum,
    StorageRestarts,
];

/// Cells without a row, each with its reason.
pub const UNTESTED: &[(Step, Fault, &str)] = &[];

pub(super) const SENDING: Point = Held(&[(Source, "agent.before_send")]);
/// The guest is paused and its disks are drained, but the source has not reported *quiet*.
const STOPPED: Point = Held(&[(Source, "source.before_quiet")]);
pub(super) const QUIET: Point = Held(&[(Source, "source.after_quiet")]);
/// The destination is about to claim, the source has not sent everything.
pub(super) const EARLY_CLAIM: Point = HeldThen(
    (Source, "source.after_quiet"),
    &[(Destination, "agent.before_claim")],
);
const CLAIM_REACHED: super::Action = Reached(Destination, "agent.before_claim");
const ARRIVED: Point = Held(&[(Destination, "sink.before_complete")]);

pub(super) const ROWS: &[Row] = &[
    // Nothing is sent yet.
    row(
        "the leader dies before the source sends",
        Third,
        SENDING,
        &[KillHost(Third), Release],
        &[Moves],
    )
    .at(Setup, LeaderDies)
    .decided(ChannelTimeout),
    row(
        "the link is cut before the source sends",
        Third,
        SENDING,
        &[Cut(Source, Destination), Release],
        &[Continues],
    )
    .at(Setup, LinkCut)
    .decided(ChannelTimeout),
    row(
        "what the source sends does not arrive from the beginning",
        Third,
        SENDING,
        &[CutOneWay(Source, Destination), Release],
        &[Continues],
    )
    .at(Setup, LinkCutOneWay)
    .decided(ChannelTimeout),
    row(
        "a source cut off before it sends freezes and the machine restarts",
        Third,
        SENDING,
        &[
            IsolateFromNodes(Source),
            Lost(Source),
            Release,
            WaitsStopped(Source),
            Heal,
        ],
        &[Restarts],
    )
    .at(Setup, SourceWithoutQuorum)
    .without_storage_leases()
    .decided(NodeLoss),
    row(
        "a destination cut off before the source sends",
        Third,
        SENDING,
        &[IsolateFromNodes(Destination), Release],
        &[Continues],
    )
    .at(Setup, DestinationWithoutQuorum)
    .decided(ChannelTimeout),
    row(
        "the storage restarts before the source sends",
        Third,
        SENDING,
        &[StopStorage, StartStorage, Release],
        // A concurrent write may have an unknown outcome. The VM is then re-keyed instead of cutting over.
        &[Moves, ContinuesRekeyed],
    )
    .at(Setup, StorageRestarts)
    .decided(ChannelTimeout),
    // Memory is being copied.
    row(
        "what the source sends does not arrive any more while memory is copied",
        Third,
        Copying,
        &[CutOneWay(Source, Destination)],
        &[Continues],
    )
    .at(Rounds, LinkCutOneWay)
    .decided(ConnectTimeout),
    row(
        "the storage restarts while memory is copied",
        Third,
        Copying,
        &[StopStorage, StartStorage],
        &[Moves, ContinuesRekeyed],
    )
    .at(Rounds, StorageRestarts)
    .decided(ChannelTimeout),
    // The source has paused the guest.
    row(
        "the source dies after quiet, before its state is sent",
        Third,
        QUIET,
        &[KillHost(Source), Release],
        &[Restarts],
    )
    .at(Quiet, SourceDies)
    .decided(NodeLoss),
    row(
        "the destination dies as the source is about to say quiet",
        Third,
        STOPPED,
        &[KillHost(Destination), Release],
        &[Continues, ContinuesRekeyed],
    )
    .at(Quiet, DestinationDies),
    row(
        "the destination dies when the source has said quiet",
        Third,
        QUIET,
        &[KillHost(Destination), Release],
        &[ContinuesRekeyed],
    )
    .at(Quiet, DestinationDies),
    row(
        "the leader dies as the source is about to say quiet",
        Third,
        STOPPED,
        &[KillHost(Third), Release],
        &[Moves],
    )
    .at(Quiet, LeaderDies)
    .decided(Election),
    row(
        "the link is cut as the source is about to say quiet",
        Third,
        STOPPED,
        &[Cut(Source, Destination), Release],
        &[Continues, ContinuesRekeyed],
    )
    .at(Quiet, LinkCut)
    .decided(ChannelTimeout),
    row(
        "what the source sends does not arrive after quiet",
        Third,
        QUIET,
        &[CutOneWay(Source, Destination), Release],
        &[ContinuesRekeyed],
    )
    .at(Quiet, LinkCutOneWay)
    .decided(ChannelTimeout),
    row(
        "a source cut off after quiet stays stopped until it is lost and the machine restarts",
        Third,
        QUIET,
        &[
            IsolateFromNodes(Source),
            Lost(Source),
            Release,
            WaitsStopped(Source),
            Heal,
        ],
        &[Restarts],
    )
    .at(Quiet, SourceWithoutQuorum)
    .without_storage_leases()
    .decided(NodeLoss),
    row(
        "a destination cut off after the source's quiet stays stopped while the abort is decided",
        Third,
        QUIET,
        &[
            IsolateFromNodes(Destination),
            Release,
            StaysStopped(Destination),
            Heal,
        ],
        &[ContinuesRekeyed],
    )
    .at(Quiet, DestinationWithoutQuorum)
    .decided(ChannelTimeout),
    row(
        "the storage is away while the source drains its disks",
        Third,
        Held(&[(Source, "source.round")]),
        &[StopStorage, Release, Stops(Source), StartStorage],
        &[Moves, Continues, ContinuesRekeyed],
    )
    .at(Quiet, StorageRestarts)
    .decided(ChannelTimeout),
    // The destination claims while the source has not sent everything.
    row(
        "the source dies while the destination claims, and the claim lands later",
        Third,
        EARLY_CLAIM,
        &[CLAIM_REACHED, KillHost(Source), Release],
        &[Restarts],
    )
    .at(Claim, SourceDies)
    .decided(NodeLoss),
    row(
        "the leader dies while the destination claims",
        Third,
        CLAIMING,
        &[KillHost(Third), Release],
        &[Moves],
    )
    .at(Claim, LeaderDies)
    .decided(Election),
    row(
        "the link is cut while the destination claims",
        Third,
        EARLY_CLAIM,
        &[CLAIM_REACHED, Cut(Source, Destination), Release],
        &[ContinuesRekeyed],
    )
    .at(Claim, LinkCut)
    .decided(ChannelTimeout),
    row(
        "what the source sends does not arrive while the destination claims",
        Third,
        EARLY_CLAIM,
        &[CLAIM_REACHED, CutOneWay(Source, Destination), Release],
        &[ContinuesRekeyed],
    )
    .at(Claim, LinkCutOneWay)
    .decided(ChannelTimeout),
    row(
        "a source cut off while the destination claims stays stopped and the machine restarts",
        Third,
        EARLY_CLAIM,
        &[
            CLAIM_REACHED,
            IsolateFromNodes(Source),
            Lost(Source),
            Release,
            WaitsStopped(Source),
            Heal,
        ],
        &[Restarts],
    )
    .at(Claim, SourceWithoutQuorum)
    .without_storage_leases()
    .decided(NodeLoss),
    row(
        "a destination cut off while it claims stays stopped, though its claim lands",
        Third,
        CLAIMING,
        &[
            IsolateFromNodes(Destination),
            Release,
            StaysStopped(Destination),
            Heal,
        ],
        &[ContinuesRekeyed],
    )
    .at(Claim, DestinationWithoutQuorum)
    .decided(ChannelTimeout),
    row(
        "the storage is away when the destination claims",
        Third,
        CLAIMING,
        &[StopStorage, Release, WaitsStopped(Source), StartStorage],
        &[Moves, ContinuesRekeyed],
    )
    .at(Claim, StorageRestarts)
    .decided(ChannelTimeout),
    // Everything has arrived.
    row(
        "the destination dies when everything arrived, before it says so",
        Third,
        ARRIVED,
        &[KillHost(Destination)],
        &[ContinuesRekeyed],
    )
    .at(Complete, DestinationDies),
    row(
        "the leader dies when everything arrived",
        Third,
        ARRIVED,
        &[KillHost(Third), Release],
        &[Moves],
    )
    .at(Complete, LeaderDies)
    .decided(Election),
    row(
        "the link is cut when everything arrived, and the log decides without it",
        Third,
        ARRIVED,
        &[Cut(Source, Destination), Release],
        &[Moves, ContinuesRekeyed],
    )
    .at(Complete, LinkCut)
    .decided(ChannelTimeout),
    row(
        "the source does not hear that everything arrived",
        Third,
        ARRIVED,
        &[CutOneWay(Destination, Source), Release],
        &[Moves, ContinuesRekeyed],
    )
    .at(Complete, LinkCutOneWay)
    .decided(ChannelTimeout),
    row(
        "a source cut off when everything arrived stays stopped while the destination cuts over",
        Third,
        HeldThen(
            (Source, "source.after_final"),
            &[(Destination, "agent.after_claim")],
        ),
        &[
            Reached(Destination, "agent.after_claim"),
            IsolateFromNodes(Source),
            Release,
            StaysStopped(Source),
            Heal,
        ],
        &[Moves],
    )
    .at(Complete, SourceWithoutQuorum),
    row(
        "a destination cut off when everything arrived stays stopped while the abort is decided",
        Third,
        ARRIVED,
        &[
            IsolateFromNodes(Destination),
            Release,
            StaysStopped(Destination),
            Heal,
        ],
        &[ContinuesRekeyed],
    )
    .at(Complete, DestinationWithoutQuorum)
    .decided(ChannelTimeout),
    row(
        "the storage restarts when everything arrived",
        Third,
        ARRIVED,
        &[StopStorage, StartStorage, Release],
        &[Moves, ContinuesRekeyed],
    )
    .at(Complete, StorageRestarts)
    .decided(ChannelTimeout),
    // In doubt.
    row(
        "what the destination sends does not reach the source in doubt",
        Third,
        IN_DOUBT,
        &[CutOneWay(Destination, Source), Release],
        &[Moves, ContinuesRekeyed],
    )
    .at(Proposed, LinkCutOneWay)
    .decided(ChannelTimeout),
    row(
        "the storage restarts in doubt and the destination holds its files all the same",
        Third,
        IN_DOUBT,
        &[StopStorage, StartStorage, Release],
        &[Moves],
    )
    .at(Proposed, StorageRestarts),
    row(
        "a destination that does not learn of its cutover never runs, is lost, and the machine restarts",
        Third,
        IN_DOUBT,
        &[
            CutOneWay(Third, Destination),
            Release,
            AppliedBy(Source),
            Lost(Destination),
            WaitsStopped(Destination),
            Heal,
        ],
        &[Restarts],
    )
    .at(Proposed, DestinationWithoutQuorum)
    .without_storage_leases()
    .decided(NodeLoss),
    // The log has the cutover.
    row(
        "the source dies after the cutover",
        Third,
        COMMITTED,
        &[KillHost(Source), Release],
        &[Moves],
    )
    .at(Applied, SourceDies),
    row(
        "the leader dies after the cutover",
        Third,
        COMMITTED,
        &[KillHost(Third), Release],
        &[Moves],
    )
    .at(Applied, LeaderDies),
    row(
        "the link is cut after the cutover",
        Third,
        COMMITTED,
        &[Cut(Source, Destination), Release],
        &[Moves],
    )
    .at(Applied, LinkCut),
    row(
        "what the destination sends does not reach the source after the cutover",
        Third,
        COMMITTED,
        &[CutOneWay(Destination, Source), Release],
        &[Moves],
    )
    .at(Applied, LinkCutOneWay),
    row(
        "a source cut off after the cutover has no more to say",
        Third,
        COMMITTED,
        &[IsolateFromNodes(Source), Release],
        &[Moves],
    )
    .at(Applied, SourceWithoutQuorum),
    row(
        "the storage restarts after the cutover",
        Third,
        COMMITTED,
        &[StopStorage, Release, StartStorage],
        &[Moves],
    )
    .at(Applied, StorageRestarts),
    // The destination runs.
    row(
        "the source dies when the destination runs",
        Third,
        PERMITTED,
        &[KillHost(Source), Release],
        &[Moves],
    )
    .at(Cleanup, SourceDies),
    row(
        "the leader dies when the destination runs",
        Third,
        PERMITTED,
        &[KillHost(Third), Release],
        &[Moves],
    )
    .at(Cleanup, LeaderDies),
    row(
        "the link is cut when the destination runs",
        Third,
        PERMITTED,
        &[Cut(Source, Destination), Release],
        &[Moves],
    )
    .at(Cleanup, LinkCut),
    row(
        "what the destination sends does not reach the source when it runs",
        Third,
        PERMITTED,
        &[CutOneWay(Destination, Source), Release],
        &[Moves],
    )
    .at(Cleanup, LinkCutOneWay),
    row(
        "a source cut off when the destination runs has no more to say",
        Third,
        PERMITTED,
        &[IsolateFromNodes(Source), Release],
        &[Moves],
    )
    .at(Cleanup, SourceWithoutQuorum),
    row(
        "a destination cut off when it runs freezes, is lost, and the machine restarts",
        Third,
        PERMITTED,
        &[
            IsolateFromNodes(Destination),
            Lost(Destination),
            Release,
            WaitsStopped(Destination),
            Heal,
        ],
        &[Restarts],
    )
    .at(Cleanup, DestinationWithoutQuorum)
    .without_storage_leases(),
    row(
        "the storage restarts when the destination runs",
        Third,
        PERMITTED,
        &[StopStorage, StartStorage, Release],
        &[Moves],
    )
    .at(Cleanup, StorageRestarts),
];

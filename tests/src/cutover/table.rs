//! The rows of ARCHITECTURE.md's cutover failure table, in its order. Each failure is tested at every point of the
//! migration where its effect differs. The parent module defines the terms.

use super::Action::{
    Applied, Cut, CutOneWay, Heal, Isolate, IsolateFromNodes, KillDaemon, KillHost, KillMonitor,
    Lost, Reached, Release, StartDaemon, StaysStopped, StopDaemon, WaitsStopped,
};
use super::DecisionDelay::{ChannelTimeout, ConnectTimeout, Election, NodeLoss};
use super::Outcome::{Continues, ContinuesRekeyed, Moves, Restarts};
use super::Point::{Copying, Held, HeldThen};
use super::Role::{Destination, Source, Third};
use super::matrix::{Fault, Step};
use super::{Action, Point, Row, row};

use Fault::{
    DestinationDies, DestinationWithoutQuorum, LeaderDies, LinkCut, SourceDies, SourceWithoutQuorum,
};
use Step::{Claim, Cleanup, Complete, Proposed, Rounds, Setup};

/// Marks a row for pre-merge CI.
const fn pre_merge(row: Row) -> Row {
    Row {
        pre_merge: true,
        ..row
    }
}

pub(super) const CLAIMING: Point = Held(&[(Destination, "agent.before_claim")]);
const CLAIMED: Point = Held(&[(Destination, "agent.after_claim")]);
/// The source is quiet and the destination has all state and claims, but the cutover is not proposed yet.
pub(super) const IN_DOUBT: Point = Held(&[(Destination, "agent.before_cutover")]);
pub(super) const COMMITTED: Point = Held(&[(Destination, "agent.after_cutover")]);
const PERMITTING: Point = Held(&[(Destination, "agent.before_permit")]);
pub(super) const PERMITTED: Point = Held(&[(Destination, "agent.after_permit")]);
const RESTART_DESTINATION: &[Action] =
    &[KillDaemon(Destination), Release, StartDaemon(Destination)];

pub(super) const ROWS: &[Row] = &[
    // The destination or the link fails before the commit: the migration aborts and the source continues.
    pre_merge(row(
        "the destination's monitor dies while memory arrives",
        Third,
        Copying,
        &[KillMonitor(Destination)],
        &[Continues],
    )),
    row(
        "the destination's monitor dies as it begins",
        Third,
        Held(&[(Destination, "sink.setup")]),
        &[KillMonitor(Destination), Release],
        &[Continues],
    ),
    row(
        "the destination's monitor dies when a round has arrived",
        Third,
        Held(&[(Destination, "sink.round")]),
        &[KillMonitor(Destination), Release],
        &[Continues],
    ),
    pre_merge(row(
        "the destination's monitor dies when all but everything arrived",
        Third,
        Held(&[(Destination, "sink.before_complete")]),
        &[KillMonitor(Destination), Release],
        &[ContinuesRekeyed],
    )),
    row(
        "the destination dies while memory is copied",
        Third,
        Copying,
        &[KillHost(Destination)],
        &[Continues],
    )
    .at(Rounds, DestinationDies),
    row(
        "the destination dies before the source sends",
        Third,
        Held(&[(Source, "agent.before_send")]),
        &[KillHost(Destination), Release],
        &[Continues],
    )
    .at(Setup, DestinationDies),
    row(
        "the destination dies before it claims",
        Third,
        CLAIMING,
        &[KillHost(Destination)],
        &[ContinuesRekeyed],
    )
    .at(Claim, DestinationDies),
    row(
        "the destination dies when it has claimed",
        Third,
        CLAIMED,
        &[KillHost(Destination)],
        &[ContinuesRekeyed],
    )
    .at(Claim, DestinationDies),
    pre_merge(
        row(
            "the destination dies in doubt",
            Third,
            IN_DOUBT,
            &[KillHost(Destination)],
            &[ContinuesRekeyed],
        )
        .at(Proposed, DestinationDies),
    ),
    row(
        "the link is cut while memory is copied",
        Third,
        Copying,
        &[Cut(Source, Destination)],
        &[Continues],
    )
    .at(Rounds, LinkCut)
    .decided(ConnectTimeout),
    row(
        "the link is cut in doubt, and the log decides without it",
        Third,
        IN_DOUBT,
        &[Cut(Source, Destination), Release],
        &[Moves, ContinuesRekeyed],
    )
    .at(Proposed, LinkCut)
    .decided(ChannelTimeout),
    row(
        "nobody proposes the abort for a while and the source waits for it",
        Third,
        HeldThen(
            (Destination, "sink.before_complete"),
            &[
                (Destination, "agent.before_abort"),
                (Source, "agent.before_abort"),
            ],
        ),
        &[
            KillMonitor(Destination),
            Reached(Source, "agent.before_abort"),
            WaitsStopped(Source),
            Release,
        ],
        &[ContinuesRekeyed],
    ),
    row(
        "the source's daemon dies before it proposes the abort and comes back",
        Third,
        HeldThen(
            (Destination, "sink.before_complete"),
            &[
                (Destination, "agent.before_abort"),
                (Source, "agent.before_abort"),
            ],
        ),
        &[
            KillMonitor(Destination),
            Reached(Source, "agent.before_abort"),
            KillDaemon(Source),
            Release,
            StartDaemon(Source),
        ],
        &[ContinuesRekeyed],
    )
    .decided(ChannelTimeout),
    row(
        "the source's daemon dies after its abort and comes back",
        Third,
        HeldThen(
            (Destination, "sink.before_complete"),
            &[
                (Destination, "agent.before_abort"),
                (Source, "agent.after_abort"),
            ],
        ),
        &[
            KillMonitor(Destination),
            Reached(Source, "agent.after_abort"),
            KillDaemon(Source),
            Release,
            StartDaemon(Source),
        ],
        &[ContinuesRekeyed],
    )
    .decided(ChannelTimeout),
    // Only the destination's daemon restarts: its monitor keeps the received state, and the log decides.
    row(
        "the destination's daemon dies before it claims and comes back",
        Third,
        CLAIMING,
        RESTART_DESTINATION,
        &[Moves, ContinuesRekeyed],
    )
    .decided(ChannelTimeout),
    row(
        "the destination's daemon dies when it has claimed and comes back",
        Third,
        CLAIMED,
        RESTART_DESTINATION,
        &[Moves, ContinuesRekeyed],
    )
    .decided(ChannelTimeout),
    row(
        "the destination's daemon dies in doubt and comes back",
        Third,
        IN_DOUBT,
        RESTART_DESTINATION,
        &[Moves, ContinuesRekeyed],
    )
    .decided(ChannelTimeout),
    // The source fails before the commit, and the destination is complete: the cutover proceeds.
    pre_merge(
        row(
            "the source dies in doubt and the machine survives it",
            Third,
            IN_DOUBT,
            &[KillHost(Source), Release],
            &[Moves],
        )
        .at(Proposed, SourceDies),
    ),
    row(
        "the source's monitor dies in doubt and the machine survives it",
        Third,
        IN_DOUBT,
        &[KillMonitor(Source), Release],
        &[Moves, Restarts],
    ),
    row(
        "the source dies when the destination has everything and the machine survives it",
        Third,
        HeldThen(
            (Source, "source.after_final"),
            &[(Destination, "agent.before_cutover")],
        ),
        &[
            Reached(Destination, "agent.before_cutover"),
            KillHost(Source),
            Release,
        ],
        &[Moves],
    )
    .at(Complete, SourceDies),
    row(
        "a cutover that comes after the loss of its source is refused",
        Third,
        IN_DOUBT,
        &[KillHost(Source), Lost(Source), Release],
        &[Restarts],
    )
    .at(Proposed, SourceDies)
    .decided(NodeLoss),
    // The source fails before the commit, and the destination is incomplete: failover restarts the VM.
    row(
        "the source dies while memory is copied",
        Third,
        Copying,
        &[KillHost(Source)],
        &[Restarts],
    )
    .at(Rounds, SourceDies)
    .decided(NodeLoss),
    row(
        "the source dies before it sends",
        Third,
        Held(&[(Source, "agent.before_send")]),
        &[KillHost(Source), Release],
        &[Restarts],
    )
    .at(Setup, SourceDies)
    .decided(NodeLoss),
    row(
        "the source's monitor dies as it begins to send",
        Third,
        Held(&[(Source, "source.setup")]),
        &[KillMonitor(Source), Release],
        &[Restarts],
    )
    .decided(ConnectTimeout),
    row(
        "the source's monitor dies between two rounds",
        Third,
        Held(&[(Source, "source.round")]),
        &[KillMonitor(Source), Release],
        &[Restarts],
    ),
    row(
        "the source's monitor dies before quiet",
        Third,
        Held(&[(Source, "source.before_quiet")]),
        &[KillMonitor(Source), Release],
        &[Restarts],
    ),
    pre_merge(row(
        "the source's monitor dies after quiet, before its state is sent",
        Third,
        Held(&[(Source, "source.after_quiet")]),
        &[KillMonitor(Source), Release],
        &[Restarts],
    )),
    row(
        "the source dies before it proposes the abort",
        Third,
        HeldThen(
            (Destination, "sink.before_complete"),
            &[
                (Destination, "agent.before_abort"),
                (Source, "agent.before_abort"),
            ],
        ),
        &[
            KillMonitor(Destination),
            Reached(Source, "agent.before_abort"),
            KillHost(Source),
            Release,
        ],
        &[Restarts],
    )
    .decided(NodeLoss),
    // The leader fails: the new leader has the log, and proposals are repeated.
    row(
        "the leader dies while memory is copied",
        Third,
        Copying,
        &[KillHost(Third)],
        &[Moves],
    )
    .at(Rounds, LeaderDies)
    .decided(ChannelTimeout),
    row(
        "the leader dies in doubt",
        Third,
        IN_DOUBT,
        &[KillHost(Third), Release],
        &[Moves],
    )
    .at(Proposed, LeaderDies)
    .decided(Election),
    row(
        "the leader dies with the cutover in its hands, before it is written",
        Third,
        IN_DOUBT,
        &[
            StopDaemon(Third),
            Release,
            WaitsStopped(Source),
            KillHost(Third),
        ],
        &[Moves],
    )
    .at(Proposed, LeaderDies)
    .decided(Election),
    pre_merge(
        row(
            "the leader dies after the cutover is written, before its answer is heard",
            Third,
            IN_DOUBT,
            &[
                CutOneWay(Third, Destination),
                Release,
                Applied(Source),
                KillHost(Third),
                Heal,
            ],
            &[Moves],
        )
        .at(Proposed, LeaderDies)
        .decided(Election),
    ),
    pre_merge(
        row(
            "the leader dies in doubt and was the source",
            Source,
            IN_DOUBT,
            &[KillHost(Source), Release],
            &[Moves],
        )
        .at(Proposed, LeaderDies)
        .decided(Election),
    ),
    row(
        "the leader dies in doubt and was the destination",
        Destination,
        IN_DOUBT,
        &[KillHost(Destination)],
        &[ContinuesRekeyed],
    )
    .at(Proposed, LeaderDies)
    .decided(Election),
    row(
        "the leader dies after the cutover and was the destination",
        Destination,
        COMMITTED,
        &[KillHost(Destination)],
        &[Restarts],
    )
    .at(Step::Applied, LeaderDies)
    .decided(Election),
    row(
        "the leader dies while memory is copied and was the source",
        Source,
        Copying,
        &[KillHost(Source)],
        &[Restarts],
    )
    .at(Rounds, LeaderDies)
    .decided(NodeLoss),
    row(
        "the leader dies while memory is copied and was the destination",
        Destination,
        Copying,
        &[KillHost(Destination)],
        &[Continues],
    )
    .at(Rounds, LeaderDies)
    .decided(Election),
    // The destination fails after the commit, when it already owns the VM.
    row(
        "the destination dies after the cutover",
        Third,
        COMMITTED,
        &[KillHost(Destination)],
        &[Restarts],
    )
    .at(Step::Applied, DestinationDies),
    pre_merge(
        row(
            "the destination dies before its permit",
            Third,
            PERMITTING,
            &[KillHost(Destination)],
            &[Restarts],
        )
        .at(Step::Applied, DestinationDies),
    ),
    row(
        "the destination dies after its permit",
        Third,
        PERMITTED,
        &[KillHost(Destination)],
        &[Restarts],
    )
    .at(Cleanup, DestinationDies),
    row(
        "the destination's monitor dies when it is to run",
        Third,
        Held(&[(Destination, "run.before")]),
        &[KillMonitor(Destination), Release],
        &[Restarts],
    ),
    row(
        "the destination's monitor dies when it has begun to run",
        Third,
        Held(&[(Destination, "run.after")]),
        &[KillMonitor(Destination), Release],
        &[Restarts],
    ),
    row(
        "the destination's monitor dies as the last of it is complete",
        Third,
        Held(&[(Destination, "sink.after_complete")]),
        &[KillMonitor(Destination), Release],
        &[ContinuesRekeyed, Restarts],
    ),
    row(
        "the destination's daemon dies after the cutover and comes back",
        Third,
        COMMITTED,
        RESTART_DESTINATION,
        &[Moves],
    ),
    row(
        "the destination's daemon dies before its permit and comes back",
        Third,
        PERMITTING,
        RESTART_DESTINATION,
        &[Moves],
    ),
    row(
        "the destination's daemon dies after its permit and comes back",
        Third,
        PERMITTED,
        RESTART_DESTINATION,
        &[Moves],
    ),
    // One side loses the quorum: its guest stays paused, and the other side's command decides.
    pre_merge(
        row(
            "a source cut off in doubt stays stopped while the destination cuts over",
            Third,
            IN_DOUBT,
            &[Isolate(Source), Release, StaysStopped(Source), Heal],
            &[Moves],
        )
        .at(Proposed, SourceWithoutQuorum),
    ),
    pre_merge(
        row(
            "a destination cut off in doubt stays stopped while the abort is decided",
            Third,
            IN_DOUBT,
            &[
                IsolateFromNodes(Destination),
                Release,
                StaysStopped(Destination),
                Heal,
            ],
            &[ContinuesRekeyed],
        )
        .at(Proposed, DestinationWithoutQuorum)
        .decided(ChannelTimeout),
    ),
    row(
        "a source cut off in doubt stays stopped until it is lost and the machine restarts",
        Third,
        IN_DOUBT,
        &[Isolate(Source), StaysStopped(Source), Release, Heal],
        &[Restarts],
    )
    .at(Proposed, SourceWithoutQuorum)
    .decided(NodeLoss),
    row(
        "a source cut off while memory is copied freezes and the machine restarts",
        Third,
        Copying,
        &[Isolate(Source), Lost(Source), WaitsStopped(Source), Heal],
        &[Restarts],
    )
    .at(Rounds, SourceWithoutQuorum)
    .decided(NodeLoss),
    row(
        "a destination cut off while memory is copied",
        Third,
        Copying,
        &[
            IsolateFromNodes(Destination),
            StaysStopped(Destination),
            Heal,
        ],
        &[Continues],
    )
    .at(Rounds, DestinationWithoutQuorum)
    .decided(ChannelTimeout),
    row(
        "a destination cut off after the cutover is lost and the machine restarts",
        Third,
        COMMITTED,
        &[
            Isolate(Destination),
            Lost(Destination),
            Release,
            WaitsStopped(Destination),
            Heal,
        ],
        &[Restarts],
    )
    .at(Step::Applied, DestinationWithoutQuorum),
];

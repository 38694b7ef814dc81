//! The rows in which a node loses the other nodes but keeps its storage leases. The crash matrix has the same faults
//! without storage leases.

use super::Action::{
    Applied, CutOneWay, Heal, IsolateFromNodes, Isolated, Reached, Release, WaitsStopped,
};
use super::DecisionDelay::NodeLoss;
use super::Outcome::{Continues, ContinuesRekeyed, Moves, Restarts};
use super::Role::{Destination, Source, Third};
use super::matrix::{EARLY_CLAIM, QUIET, SENDING};
use super::table::{IN_DOUBT, PERMITTED};
use super::{Row, row};

pub(super) const ROWS: &[Row] = &[
    row(
        "a source isolated before it sends keeps its VM",
        Third,
        SENDING,
        &[IsolateFromNodes(Source), Isolated(Source), Release, Heal],
        &[Continues],
    )
    .decided(NodeLoss),
    row(
        "a source isolated after quiet stays paused while it is isolated",
        Third,
        QUIET,
        &[
            IsolateFromNodes(Source),
            Isolated(Source),
            Release,
            WaitsStopped(Source),
            Heal,
        ],
        &[ContinuesRekeyed, Restarts],
    )
    .decided(NodeLoss),
    row(
        "a source isolated while the destination claims stays paused while it is isolated",
        Third,
        EARLY_CLAIM,
        &[
            Reached(Destination, "agent.before_claim"),
            IsolateFromNodes(Source),
            Isolated(Source),
            Release,
            WaitsStopped(Source),
            Heal,
        ],
        &[ContinuesRekeyed, Restarts],
    )
    .decided(NodeLoss),
    row(
        "a destination isolated before it learns of its cutover stays paused while it is isolated",
        Third,
        IN_DOUBT,
        &[
            CutOneWay(Third, Destination),
            Release,
            Applied(Source),
            Isolated(Destination),
            WaitsStopped(Destination),
            Heal,
        ],
        &[Moves, Restarts],
    )
    .decided(NodeLoss),
    row(
        "a destination isolated with its permit, before it runs, loses the VM",
        Third,
        PERMITTED,
        &[
            IsolateFromNodes(Destination),
            Isolated(Destination),
            Release,
            Heal,
        ],
        &[Restarts],
    ),
];

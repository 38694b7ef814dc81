//! The invariants, and the goals that show that the protocol does its work.

use super::Sessions;
use super::state::{Claim, Eviction, HostId, Lock, Phase, State};

/// A named predicate.
pub(super) type Condition = (&'static str, fn(&Sessions, &State) -> bool);

pub(super) const INVARIANTS: [Condition; 5] = [NO_LATE_WRITE, TOKEN_RISES, CLAIMED, DURABLE, FRESH];

pub(super) const NO_LATE_WRITE: Condition = (
    "no write lands after a newer claim is acknowledged",
    |_, state| !state.history.has_late_write,
);

pub(super) const TOKEN_RISES: Condition = ("the stored token never decreases", |_, state| {
    !state.history.has_lowered_token
});

pub(super) const CLAIMED: Condition = ("only a claim raises the stored token", |_, state| {
    !state.history.has_unclaimed_token
});

/// The cache counts too, because the server may store it at any time.
pub(super) const DURABLE: Condition = ("flushed writes are durable", |_, state| {
    state.server.stable.min(state.server.cached) >= state.history.flushed
});

/// A read changes nothing, so this tests every state in which one would succeed.
pub(super) const FRESH: Condition = ("a guest reads its acknowledged writes", |model, state| {
    (0..model.scenario.hosts).all(|id| {
        let monitor = &state.host(id).monitor;
        let is_answered = monitor.token > monitor.lost && !state.has_dead_session(id);
        !(model.is_usable(monitor) && is_answered) || state.server.cached >= monitor.acknowledged
    })
});

pub(super) const TAKEOVER: Condition =
    ("a VM flushes beside its frozen predecessor", |_, state| {
        state.has_dead_session(0) && has_flushed(state, 1)
    });

pub(super) const SECOND_TAKEOVER: Condition = ("a third host flushes", |_, state| {
    state.host(1).monitor.token != 0 && has_flushed(state, 2)
});

pub(super) const MIGRATION: Condition = ("a migrated VM flushes", |_, state| {
    let source = state.host(0).monitor;
    source.phase == Phase::Quiet
        && source.acknowledged < state.history.flushed
        && has_flushed(state, 1)
});

pub(super) const ABORT: Condition = ("a source evicts its destination and flushes", |_, state| {
    state.has_dead_session(1) && state.host(0).monitor.token > 1 && has_flushed(state, 0)
});

pub(super) const REPLAY: Condition = ("a replay restores a lost write", |_, state| {
    let (monitor, server) = (state.host(0).monitor, state.server);
    monitor.replay != 0 && server.cached == monitor.acknowledged && server.stable < server.cached
});

pub(super) const HELD: Condition = (
    "a claim fails and the old owner keeps the lock",
    |_, state| {
        let has_failed = state.log.owner == 1 && state.host(1).claim == Claim::None;
        has_failed && state.server.token == 1 && state.server.lock == Lock::Held(0)
    },
);

/// Checking the token and evicting are separate requests. The invariants show that this costs only a re-key.
pub(super) const STALE_EVICTION: Condition = ("a former owner evicts its successor", |_, state| {
    let locking = state.host(0).locking;
    let has_evicted = locking.is_some_and(|it| it.eviction == Eviction::Done);
    has_evicted && state.has_dead_session(1)
});

/// Whether the current owner is `id`, and has written and flushed.
fn has_flushed(state: &State, id: HostId) -> bool {
    let monitor = state.host(id).monitor;
    let is_flushed = monitor.acknowledged != 0 && monitor.acknowledged == state.history.flushed;
    monitor.token == state.log.token && monitor.has_written && is_flushed
}

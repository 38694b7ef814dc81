//! The invariants, and the goals that show that the protocol does its work.

use super::Replicas;
use super::state::{SITES, State};

/// A named predicate.
pub(super) type Condition = (&'static str, fn(&Replicas, &State) -> bool);

pub(super) const INVARIANTS: [Condition; 7] = [
    ONE_COPY,
    LASTING_ROLE,
    CONSENTED,
    NO_LOST_WRITE,
    EXACT_POINT,
    ONE_INSTANT,
    TRUE_MISMATCH,
];

/// A site may run a superseded copy if it had power at the failover, if its wait has ended, or if it does not consent.
/// An administrator may also release a held copy.
pub(super) const ONE_COPY: Condition = ("two copies run only until the sites meet", |_, state| {
    let [first, second] = state.sites.map(|it| it.volume.role.term);
    let superseded = usize::from(second < first);
    let is_allowed = state.history.may_overlap[superseded] || state.history.has_accepted_copy;
    !state.sites.iter().all(|it| it.is_running) || is_allowed
});

pub(super) const LASTING_ROLE: Condition = (
    "a restore undoes no role that has taken effect",
    |_, state| {
        let is_current = |id: usize| state.sites[id].log.role.term >= state.history.used[id];
        SITES.into_iter().all(is_current)
    },
);

pub(super) const CONSENTED: Condition = ("a peer stops a VM only with consent", |_, state| {
    !state.history.has_forced_stop
});

pub(super) const NO_LOST_WRITE: Condition = (
    "unreplicated writes are kept, and a switch loses none",
    |_, state| !state.history.has_lost_write,
);

pub(super) const EXACT_POINT: Condition = ("a point equals the sender's disk", |_, state| {
    !state.history.has_wrong_point
});

pub(super) const ONE_INSTANT: Condition = (
    "only a disk of one instant is started or kept",
    |_, state| {
        state.sites.iter().all(|site| {
            let started = site.is_running.then_some(site.volume.disk);
            let mut disks = started.into_iter().chain([site.volume.point]);
            disks.all(|disk| state.history.has_seen(disk))
        })
    },
);

pub(super) const TRUE_MISMATCH: Condition = ("only damage causes a mismatch", |_, state| {
    !state.history.has_false_mismatch
});

pub(super) const REPAIRED: Condition = ("a damaged block is found and repaired", |_, state| {
    let [first, second] = state.sites.map(|it| it.volume);
    state.history.has_mismatch && first.disk == second.disk && first.disk == second.point
});

pub(super) const CAUGHT_UP: Condition = ("the replica has every write", |_, state| {
    let [first, second] = state.sites.map(|it| it.volume);
    state.budget.writes == 0 && first.disk == second.point
});

pub(super) const OVERLAP: Condition = ("a site that is cut off keeps running", |_, state| {
    state.sites.iter().all(|it| it.is_running)
});

pub(super) const REVERSED: Condition = (
    "the first site gets a point and keeps its own writes",
    |_, state| {
        let [first, second] = state.sites.map(|it| it.volume);
        let has_other_writes = first
            .kept
            .is_some_and(|it| it != [0, 0] && it != first.disk);
        first.point == second.disk && has_other_writes
    },
);

pub(super) const BACK: Condition = ("the VM runs at the first site again", |_, state| {
    let [first, second] = state.sites;
    first.is_running && first.volume.role.term == 2 && second.volume.role.term == 2
});

pub(super) const RECOVERED: Condition = ("a scanned site runs the VM", |_, state| {
    state.budget.lost_records[1] == 0 && state.sites[1].is_running
});

pub(super) const TAKEN_OVER: Condition = ("the VM runs at the second site", |_, state| {
    state.sites[1].is_running && !state.sites[0].is_running
});

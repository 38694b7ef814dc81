//! The bounds of each check. All features together have too many states, so each scenario combines a few.

use super::properties::{self as goal, Condition};
use super::state::HostId;

/// The bounds of one check. Flushes, reads and repeated requests have no limit.
#[derive(Clone, Copy)]
pub(super) struct Scenario {
    pub(super) name: &'static str,
    pub(super) hosts: HostId,
    pub(super) budget: Budget,
    /// Whether the server can lose completed writes, as an SMB server can and Ceph cannot.
    pub(super) needs_flush: bool,
    pub(super) ignores_evictions: bool,
    /// The states that must be reachable.
    pub(super) goals: &'static [Condition],
}

/// The number of events of each kind that can still happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) writes: u8,
    pub(super) takeovers: u8,
    pub(super) rekeys: u8,
    pub(super) migrations: u8,
    /// Crashes, lost connections and sessions, failed flushes, and writes under an unclaimed token.
    pub(super) faults: u8,
}

pub(super) const ALL: [Scenario; 7] = [
    REKEYS,
    TAKEOVER,
    TAKEOVER_WITH_REKEY,
    THREE_HOSTS,
    MIGRATION,
    NO_EVICTIONS,
    RBD,
];

const BUDGET: Budget = Budget {
    writes: 2,
    takeovers: 0,
    rekeys: 0,
    migrations: 0,
    faults: 1,
};

pub(super) const REKEYS: Scenario = Scenario {
    name: "re-keys",
    hosts: 1,
    budget: Budget {
        rekeys: 2,
        faults: 2,
        ..BUDGET
    },
    needs_flush: true,
    ignores_evictions: false,
    goals: &[goal::REPLAY],
};

pub(super) const TAKEOVER: Scenario = Scenario {
    name: "takeover",
    hosts: 2,
    budget: Budget {
        takeovers: 1,
        faults: 2,
        ..BUDGET
    },
    goals: &[goal::TAKEOVER],
    ..REKEYS
};

const TAKEOVER_WITH_REKEY: Scenario = Scenario {
    name: "takeover and re-key",
    budget: Budget {
        takeovers: 1,
        rekeys: 1,
        faults: 2,
        ..BUDGET
    },
    goals: &[goal::TAKEOVER, goal::REPLAY, goal::STALE_EVICTION],
    ..TAKEOVER
};

const THREE_HOSTS: Scenario = Scenario {
    name: "three hosts",
    hosts: 3,
    budget: Budget {
        takeovers: 2,
        ..BUDGET
    },
    goals: &[goal::TAKEOVER, goal::SECOND_TAKEOVER],
    ..TAKEOVER
};

pub(super) const MIGRATION: Scenario = Scenario {
    name: "migration and abort",
    budget: Budget {
        migrations: 1,
        rekeys: 1,
        faults: 2,
        ..BUDGET
    },
    goals: &[goal::MIGRATION, goal::ABORT],
    ..TAKEOVER
};

pub(super) const NO_EVICTIONS: Scenario = Scenario {
    name: "server that ignores evictions",
    budget: Budget {
        takeovers: 1,
        ..BUDGET
    },
    ignores_evictions: true,
    goals: &[goal::HELD],
    ..TAKEOVER
};

const RBD: Scenario = Scenario {
    name: "writes that need no flush",
    budget: Budget {
        takeovers: 1,
        rekeys: 1,
        ..BUDGET
    },
    needs_flush: false,
    goals: &[goal::TAKEOVER, goal::STALE_EVICTION],
    ..TAKEOVER_WITH_REKEY
};

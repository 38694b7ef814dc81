//! The bounds of each check. All features together have too many states, so each scenario combines a few.

use super::properties::{self as goal, Condition};

/// The bounds of one check. Starts, stops, answers and repeated deliveries have no limit.
#[derive(Clone, Copy)]
pub(super) struct Scenario {
    pub(super) name: &'static str,
    /// Whether the first site gave its consent when it created the replica.
    pub(super) consents: bool,
    /// Whether the VM's definitions name its replica. Those of release 0.3.0 do not.
    pub(super) defines_role: bool,
    pub(super) budget: Budget,
    /// The states that must be reachable.
    pub(super) goals: &'static [Condition],
}

/// The number of events of each kind that can still happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) writes: u8,
    pub(super) passes: u8,
    pub(super) failovers: u8,
    pub(super) switches: u8,
    pub(super) consents: u8,
    pub(super) forgeries: u8,
    pub(super) power_losses: u8,
    pub(super) damages: u8,
    pub(super) samples: u8,
    /// For each site.
    pub(super) restores: [u8; 2],
    /// For each site, the scans and the restores from before the replica.
    pub(super) lost_records: [u8; 2],
}

pub(super) const ALL: [Scenario; 12] = [
    CYCLES,
    ROLES,
    GOING_BACK,
    INTERRUPTED,
    FIRST_RESTORED,
    SECOND_RESTORED,
    LOST_RECORDS,
    LOST_IN_PASS,
    UNKNOWN_ROLE,
    NO_CONSENT,
    FORGERY,
    DAMAGE,
];

const NOTHING: Budget = Budget {
    writes: 0,
    passes: 0,
    failovers: 0,
    switches: 0,
    consents: 0,
    forgeries: 0,
    power_losses: 0,
    damages: 0,
    samples: 0,
    restores: [0, 0],
    lost_records: [0, 0],
};

pub(super) const CYCLES: Scenario = Scenario {
    name: "cycles of a restored sender",
    consents: true,
    defines_role: true,
    budget: Budget {
        writes: 2,
        passes: 3,
        restores: [1, 0],
        ..NOTHING
    },
    goals: &[goal::CAUGHT_UP],
};

pub(super) const ROLES: Scenario = Scenario {
    name: "roles with both logs restored",
    budget: Budget {
        failovers: 2,
        switches: 1,
        consents: 1,
        power_losses: 1,
        restores: [1, 1],
        ..NOTHING
    },
    goals: &[goal::OVERLAP, goal::BACK],
    ..CYCLES
};

pub(super) const GOING_BACK: Scenario = Scenario {
    name: "failover and going back",
    budget: Budget {
        writes: 2,
        passes: 2,
        failovers: 1,
        switches: 1,
        ..NOTHING
    },
    goals: &[goal::OVERLAP, goal::REVERSED, goal::BACK],
    ..CYCLES
};

pub(super) const INTERRUPTED: Scenario = Scenario {
    name: "failover during a pass",
    budget: Budget {
        writes: 2,
        passes: 2,
        failovers: 1,
        ..NOTHING
    },
    goals: &[goal::CAUGHT_UP, goal::REVERSED],
    ..CYCLES
};

pub(super) const FIRST_RESTORED: Scenario = Scenario {
    name: "first site restored",
    budget: Budget {
        restores: [1, 0],
        ..INTERRUPTED.budget
    },
    goals: &[goal::TAKEN_OVER, goal::REVERSED],
    ..CYCLES
};

pub(super) const SECOND_RESTORED: Scenario = Scenario {
    name: "second site restored",
    budget: Budget {
        restores: [0, 1],
        ..FIRST_RESTORED.budget
    },
    ..FIRST_RESTORED
};

pub(super) const LOST_RECORDS: Scenario = Scenario {
    name: "roles with both records lost",
    budget: Budget {
        restores: [0, 0],
        lost_records: [1, 1],
        ..ROLES.budget
    },
    goals: &[goal::RECOVERED, goal::BACK],
    ..CYCLES
};

pub(super) const LOST_IN_PASS: Scenario = Scenario {
    name: "records lost during a pass",
    budget: Budget {
        writes: 2,
        passes: 1,
        failovers: 1,
        switches: 1,
        lost_records: [1, 1],
        ..NOTHING
    },
    goals: &[goal::RECOVERED, goal::CAUGHT_UP],
    ..CYCLES
};

pub(super) const UNKNOWN_ROLE: Scenario = Scenario {
    name: "definitions without a role",
    defines_role: false,
    ..LOST_IN_PASS
};

pub(super) const NO_CONSENT: Scenario = Scenario {
    name: "no consent",
    consents: false,
    budget: Budget {
        writes: 1,
        passes: 1,
        failovers: 1,
        power_losses: 1,
        restores: [1, 1],
        ..NOTHING
    },
    goals: &[goal::OVERLAP],
    ..CYCLES
};

pub(super) const FORGERY: Scenario = Scenario {
    name: "compromised first site",
    budget: Budget {
        failovers: 1,
        forgeries: 1,
        restores: [0, 1],
        ..NOTHING
    },
    goals: &[goal::TAKEN_OVER],
    ..CYCLES
};

pub(super) const DAMAGE: Scenario = Scenario {
    name: "damaged replica",
    budget: Budget {
        writes: 2,
        passes: 2,
        damages: 1,
        samples: 1,
        ..NOTHING
    },
    goals: &[goal::REPAIRED],
    ..CYCLES
};

//! Limits on one history, which keep the state space small enough to enumerate.

/// The bounds of one check. Everything within them happens in every order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub name: &'static str,
    /// Migrations from the source to the destination, one after the other.
    pub migrations: u8,
    /// `Rekey` entries.
    pub rekeys: u8,
    /// `RenewMigrationToken` entries.
    pub renewals: u8,
    /// Crashes of a host or a monitor, restarts of a `clusterd`, leases that run out and losses declared in
    /// spite of a valid lease, together.
    pub faults: u8,
    /// WRITEs in the network or in the server at one time, of all nodes together.
    pub writes: u8,
    /// Whether a node is declared lost only after its lease has expired. Otherwise a stalled host, or a guest with
    /// `run-until-fenced`, runs beside its successor, and the disk must still be safe.
    pub leases_hold: bool,
    /// Whether the hypervisor may resume a paused guest at any time, any number of times.
    pub runs_by_itself: bool,
}

/// The maximum number of WRITEs in flight.
pub const WRITES_MAX: usize = 2;

const fn leases_hold(
    name: &'static str,
    migrations: u8,
    rekeys: u8,
    renewals: u8,
    faults: u8,
) -> Bounds {
    Bounds {
        name,
        migrations,
        rekeys,
        renewals,
        faults,
        writes: 2,
        leases_hold: true,
        runs_by_itself: false,
    }
}

const fn leases_fail(migrations: u8, rekeys: u8, renewals: u8, faults: u8) -> Bounds {
    Bounds {
        leases_hold: false,
        ..leases_hold(
            "leases that do not hold",
            migrations,
            rekeys,
            renewals,
            faults,
        )
    }
}

const fn runs_by_itself(migrations: u8, rekeys: u8, renewals: u8, faults: u8) -> Bounds {
    let name = "a hypervisor that runs by itself";
    Bounds {
        runs_by_itself: true,
        ..leases_hold(name, migrations, rekeys, renewals, faults)
    }
}

/// Small enough for every run of the tests.
pub const SMALL: [Bounds; 2] = [leases_hold("small", 1, 1, 1, 1), leases_fail(1, 1, 0, 1)];

/// The bounds of a run without flags.
pub const DEFAULT: [Bounds; 7] = [
    leases_hold("migrations", 2, 2, 2, 0),
    leases_hold("takeovers", 0, 1, 0, 2),
    leases_hold("migration with one fault", 1, 2, 1, 1),
    leases_hold("two migrations with one fault", 2, 1, 1, 1),
    leases_hold("migration with two faults", 1, 1, 0, 2),
    leases_fail(1, 0, 0, 2),
    runs_by_itself(1, 1, 0, 1),
];

/// The bounds of `--deep`.
pub const DEEP: [Bounds; 5] = [
    leases_hold("migrations", 2, 3, 2, 0),
    leases_hold("takeovers", 0, 2, 0, 2),
    leases_hold("migration with one fault", 1, 2, 2, 1),
    leases_hold("migration with two faults", 1, 1, 1, 2),
    leases_fail(1, 1, 0, 2),
];

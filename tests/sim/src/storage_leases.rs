//! Configures storage leases for a run, and adds the faults that exercise them.
//!
//! `guests/probes.rs` has the monitor's part. A run without storage leases draws no random number for them, so its
//! history does not depend on this code.

mod heartbeats;
mod revocation;

use cluster_model::replicated::settings::IsolationResponse;
use cluster_model::{Command, Settings, VmId};
use rand::RngExt;

pub use self::heartbeats::Heartbeats;
pub use self::revocation::Revocation;
use crate::mutants::Mutant;
use crate::world::{Endpoint, Event, MS, Message, S, World};

/// Guests alternate between busy and idle periods of this length.
const IDLE_PERIOD: u64 = 11 * S;

/// How a run uses storage leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseMode {
    Off,
    /// An isolated node keeps its VMs.
    Keep,
    /// The VMs of an isolated node restart elsewhere.
    Restart {
        delay_s: u32,
    },
    /// An administrator changes the settings repeatedly.
    Toggled,
}

impl LeaseMode {
    /// Four of seven seeds use storage leases. Other mutants run without them, because they would hide a short lease.
    pub fn of(seed: u64, mutant: Option<Mutant>) -> LeaseMode {
        match (mutant, seed % 7) {
            (Some(mutant), _) if mutant.needs_storage_leases() => LeaseMode::Keep,
            (None, 1) => LeaseMode::Keep,
            (None, 2) => LeaseMode::Toggled,
            (None, 3) => LeaseMode::Restart { delay_s: 0 },
            (None, 5) => LeaseMode::Restart { delay_s: 3 },
            _ => LeaseMode::Off,
        }
    }

    /// Changes the settings to this mode.
    pub fn apply(self, settings: Settings) -> Settings {
        let (isolation_response, isolation_delay_s) = match self {
            LeaseMode::Restart { delay_s } => (IsolationResponse::Restart, delay_s),
            LeaseMode::Off | LeaseMode::Keep | LeaseMode::Toggled => (IsolationResponse::Keep, 0),
        };
        Settings {
            storage_leases: self != LeaseMode::Off,
            isolation_response,
            isolation_delay_s,
            ..settings
        }
    }
}

impl World {
    /// Performs a daemon's periodic work for storage leases.
    pub(crate) fn tick_storage_leases(&mut self, node: usize) {
        if self.lease_mode != LeaseMode::Off {
            self.allow_storage_leases(node);
            self.write_heartbeats(node);
            self.revoke_former_owners(node);
        }
    }

    fn allow_storage_leases(&mut self, node: usize) {
        let host = &self.hosts[node];
        let Some(daemon) = &host.daemon else { return };
        let changed = host.monitors.values().filter_map(|monitor| {
            let vm = daemon.state.vms.get(&monitor.vm)?;
            let allowed = daemon.state.allows_storage_lease(vm);
            let is_awake = monitor.paused_until <= self.now;
            (is_awake && allowed != monitor.probes.allowed).then_some((monitor.nonce, allowed))
        });
        for (nonce, allowed) in changed.collect::<Vec<_>>() {
            let (from, to) = (Endpoint::Daemon(node), Endpoint::Monitor(node, nonce));
            self.send(from, to, Message::AllowStorageLease { allowed });
        }
    }

    /// Whether a guest does no I/O now. A busy guest stops at its first refused write, before its storage lease ends.
    pub(crate) fn is_idle(&self, vm: VmId) -> bool {
        self.lease_mode != LeaseMode::Off
            && self
                .is_idle_by_drill()
                .unwrap_or((self.now / IDLE_PERIOD + vm.0).is_multiple_of(2))
    }

    /// Injects one fault that concerns storage leases, and schedules the next.
    pub(crate) fn storage_lease_fault(&mut self) {
        if self.now >= self.calm_at {
            return;
        }
        self.counts.faults += 1;
        let long = self.rng.random_range(5 * S..20 * S);
        if self.rng.random_ratio(1, 3) {
            let late_max = self.rng.random_range(100 * MS..1_800 * MS);
            self.trace(|| format!("probes take up to {} ms longer", late_max / MS));
            self.slow_probes = (self.now + long, late_max);
        }
        let runners: Vec<usize> = self.executing().map(|(node, _)| node).collect();
        if !runners.is_empty() {
            let node = runners[self.rng.random_range(0..runners.len())];
            self.trace(|| format!("n{} is isolated for {} ms", node + 1, long / MS));
            self.isolated = Some((node, (self.now + long).min(self.calm_at)));
        }
        let next = self.now + long + self.rng.random_range(0..10 * S);
        self.at(next, Event::StorageLeaseFault);
    }

    /// Requests random settings for storage leases, and random lease timing of a new or an upgraded cluster.
    pub(crate) fn toggle_storage_leases(&mut self) {
        let delay_s = self.rng.random_range(0..4);
        let modes = [
            LeaseMode::Off,
            LeaseMode::Keep,
            LeaseMode::Restart { delay_s },
        ];
        let mode = modes[self.rng.random_range(0..modes.len())];
        let timing = if self.rng.random() {
            Settings::default().for_new_cluster()
        } else {
            Settings::default()
        };
        let settings = mode.apply(Settings {
            heartbeat_ms: timing.heartbeat_ms,
            freeze_ms: timing.freeze_ms,
            lost_ms: timing.lost_ms,
            ..self.truth.state.settings.clone()
        });
        self.ask_for(Command::SetSettings { settings });
    }
}

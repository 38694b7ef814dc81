//! Predicts how long migrations take, from the earlier ones that the log remembers.
//!
//! A migration costs a fixed setup time, and then copies the memory in use at its share of the node's throughput. Memory
//! that the guest dirties meanwhile is copied again, which stretches the copy by `1 / (1 - dirty rate / copy rate)`.

#[cfg(test)]
mod tests;

use std::borrow::Cow;

use crate::ids::{MigrationId, NodeId};
use crate::replicated::rules::storage_migration::bytes_moved;
use crate::replicated::state::migration_summary::{MigrationSummary, Round};
use crate::replicated::state::{ClusterState, Migration, MigrationState, StorageMove, Vm};
use crate::scheduling::fleet::Observed;

/// The earlier migrations that count.
const SAMPLES_MAX: usize = 32;
/// The assumptions before any migration has been measured.
const ASSUMED_BYTES_S: u64 = 800 << 20;
const ASSUMED_SETUP_MS: u64 = 300;
/// Throttling keeps a guest's dirty rate below about this share of the copy rate, in percent.
const DIRTY_PERCENT_MAX: u64 = 75;
/// A smaller copy is too short to measure throughput, and counts as setup time.
const SAMPLE_BYTES_MIN: u64 = 8 << 20;
/// In a shorter time, a guest's dirty pages show its hot set rather than a rate.
const DIRTY_WINDOW_US_MIN: u64 = 1_000_000;
/// For this long, what a VM's last migration copied bounds its next one. Resident memory also counts zero pages.
const RECENT_MS: u64 = 3_600_000;
const PAGE_BYTES: u64 = 4_096;

/// The basis of predictions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forecast {
    /// The memory that a node sends in all its migrations together; `None`: not measured.
    bytes_s: Option<u64>,
    setup_ms: u64,
    samples: usize,
    longest_downtime_us: u64,
}

/// The workload of one migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    bytes: u64,
    dirty_bytes_s: u64,
    /// The migration's bandwidth limit; 0: none.
    pub limit_bytes_s: u64,
}

fn measured(state: &ClusterState) -> impl Iterator<Item = (&Migration, &MigrationSummary)> {
    let done = state
        .migrations
        .values()
        .rev()
        .filter(|known| matches!(known.state, MigrationState::CutOver { .. }));
    done.filter_map(|known| {
        Some((
            known,
            known
                .summary
                .as_ref()
                .filter(|it| it.total_us > 0 && !it.rounds.is_empty())?,
        ))
    })
}

fn per_second(amount: u64, us: u64) -> u64 {
    u64::try_from(u128::from(amount) * 1_000_000 / u128::from(us.max(1))).unwrap_or(u64::MAX)
}

/// The guest memory that a migration copied, before compression.
fn copied_bytes(summary: &MigrationSummary) -> u64 {
    let copied = |round: &Round| {
        let pages = round.pages.saturating_sub(round.zero_pages);
        round.bytes.max(pages.saturating_mul(PAGE_BYTES))
    };
    summary
        .rounds
        .iter()
        .map(copied)
        .fold(0, u64::saturating_add)
}

impl Work {
    /// The work of migrating a VM to a node. Disks that move count as full.
    pub fn of(
        state: &ClusterState,
        observed: &Observed,
        vm: &Vm,
        to: NodeId,
        storage: Option<&StorageMove>,
    ) -> Work {
        let disks = state.nodes.get(&to).map_or(0, |to| {
            match state.along(vm, to, storage, MigrationId(0)) {
                Cow::Owned(along) => bytes_moved(&along),
                Cow::Borrowed(_) => 0,
            }
        });
        if storage.is_some_and(|storage| storage.in_place) {
            return Work {
                bytes: disks,
                ..Work::default()
            };
        }
        // The dirty rate is only measured during a migration.
        let own = measured(state).find(|(known, _)| known.vm == vm.id);
        let round = own.and_then(|(_, summary)| summary.rounds.first());
        let recent = own.filter(|(known, _)| {
            let age_ms = observed.at_ms.checked_sub(known.ended_at_ms);
            age_ms.is_some_and(|ms| ms < RECENT_MS)
        });
        let copied = recent.map_or(0, |(_, summary)| {
            copied_bytes(summary).max(summary.sent_bytes)
        });
        Work {
            bytes: limited(observed.used_mib(vm) << 20, copied).saturating_add(disks),
            dirty_bytes_s: round.map_or(0, |round| {
                per_second(
                    round.dirty_pages_after.saturating_mul(PAGE_BYTES),
                    round.duration_us.max(DIRTY_WINDOW_US_MIN),
                )
            }),
            limit_bytes_s: 0,
        }
    }
}

impl Forecast {
    /// Derives the basis from the latest migrations.
    pub fn of(state: &ClusterState) -> Forecast {
        let samples: Vec<_> = measured(state).take(SAMPLES_MAX).collect();
        let (mut rates, mut setups) = (Vec::new(), Vec::new());
        for (migration, summary) in &samples {
            let bytes = copied_bytes(summary);
            let middle_ms = migration.started_at_ms.midpoint(migration.ended_at_ms);
            let sharing = samples.iter().filter(|(other, _)| {
                other.from == migration.from
                    && (other.started_at_ms..=other.ended_at_ms).contains(&middle_ms)
            });
            let mut copy_us = 0;
            if bytes >= SAMPLE_BYTES_MIN {
                let durations = summary.rounds.iter().map(|round| round.duration_us);
                copy_us = durations.fold(0, u64::saturating_add);
                rates
                    .push(per_second(bytes, copy_us).saturating_mul(sharing.count().max(1) as u64));
            }
            let logged_ms = migration
                .ended_at_ms
                .saturating_sub(migration.started_at_ms);
            setups.push(
                logged_ms
                    .max(summary.total_us / 1_000)
                    .saturating_sub(copy_us / 1_000),
            );
        }
        rates.sort_unstable();
        setups.sort_unstable();
        let downtimes = samples.iter().map(|(_, summary)| summary.blackout_us);
        Forecast {
            // The upper quartile, because the slow ones may have run under a bandwidth limit that is gone.
            bytes_s: rates.get(rates.len() * 3 / 4).copied(),
            setup_ms: setups
                .get(setups.len() / 2)
                .copied()
                .unwrap_or(ASSUMED_SETUP_MS),
            samples: samples.len(),
            longest_downtime_us: downtimes.max().unwrap_or(0),
        }
    }

    /// A basis with this throughput and no setup time.
    pub(crate) fn at_rate(bytes_s: u64) -> Forecast {
        Forecast {
            bytes_s: Some(bytes_s),
            setup_ms: 0,
            samples: 0,
            longest_downtime_us: 0,
        }
    }

    fn throughput(&self, state: &ClusterState, from: NodeId) -> u64 {
        let link = state
            .nodes
            .get(&from)
            .map(|node| u64::from(node.facts.link_mbit_s) * 112_500);
        let limit = u64::from(state.settings.migration_bandwidth_mib_s) << 20;
        let assumed = link
            .filter(|link| *link > 0)
            .map_or(ASSUMED_BYTES_S, |link| link.min(ASSUMED_BYTES_S));
        limited(self.bytes_s.unwrap_or(assumed), limit)
    }

    fn duration_ms(&self, work: &Work, bytes_s: u64) -> u64 {
        let bytes_s = limited(bytes_s, work.limit_bytes_s).max(1);
        let dirty_bytes_s = work.dirty_bytes_s.min(bytes_s / 100 * DIRTY_PERCENT_MAX);
        let copy_ms = u128::from(work.bytes) * 1_000 / u128::from(bytes_s - dirty_bytes_s);
        self.setup_ms
            .saturating_add(u64::try_from(copy_ms).unwrap_or(u64::MAX))
    }

    /// The duration of a migration that has the node's link to itself.
    pub fn migration_ms(&self, state: &ClusterState, from: NodeId, work: &Work) -> u64 {
        self.duration_ms(work, self.throughput(state, from))
    }

    /// The duration of a node's migrations, as many at a time as the settings allow.
    pub(crate) fn batch_ms(&self, state: &ClusterState, from: NodeId, works: &[Work]) -> u64 {
        let streams = u64::from(state.migrations_max(from, true))
            .min(works.len() as u64)
            .max(1);
        let share = self.throughput(state, from) / streams;
        let total = works
            .iter()
            .map(|work| self.duration_ms(work, share))
            .fold(0, u64::saturating_add);
        let longest = works
            .iter()
            .map(|work| self.migration_ms(state, from, work))
            .max();
        (total / streams).max(longest.unwrap_or(0))
    }

    /// The range around a prediction. It is wide until migrations have been measured.
    pub fn range_ms(&self, predicted_ms: u64) -> (u64, u64) {
        match self.samples {
            0 => (predicted_ms / 2, predicted_ms.saturating_mul(3)),
            _ => (
                predicted_ms - predicted_ms / 4,
                predicted_ms.saturating_add(predicted_ms / 2),
            ),
        }
    }

    /// Describes the basis of the predictions.
    pub fn basis(&self) -> String {
        let downtime = format!(
            "{}.{} ms",
            self.longest_downtime_us / 1_000,
            self.longest_downtime_us % 1_000 / 100
        );
        match self.samples {
            0 => "an estimate: no migration has been measured yet".into(),
            1 => format!("based on the last migration, with a downtime of {downtime}"),
            count => format!(
                "based on the last {count} migrations, with a longest downtime of {downtime}"
            ),
        }
    }
}

fn limited(bytes_s: u64, limit: u64) -> u64 {
    if limit == 0 {
        bytes_s
    } else {
        bytes_s.min(limit)
    }
}

//! Predicts how long migrations take, from the earlier ones that the log remembers.
//!
//! A migration costs a fixed setup time, and then copies the memory in use at its share of the node's throughput. Memory
//! that the guest dirties meanwhile is copied again, which stretches the copy by `1 / (1 - dirty rate / copy rate)`.
//! Until a migration has been measured, the throughput is the speed of a link test.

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
/// The throughput before a migration or the link has been measured.
const ASSUMED_BYTES_S: u64 = 800 << 20;
/// The setup time before a migration has been measured. Most of it is the start of the destination's monitor.
const ASSUMED_QEMU_SETUP_MS: u64 = 300;
const ASSUMED_BUILT_IN_SETUP_MS: u64 = 100;
/// Throttling keeps a guest's mean dirty rate below about this share of the copy rate, in percent.
const DIRTY_PERCENT_MAX: u64 = 50;
/// Compression is trusted to save at most this share, in percent.
const SAVED_PERCENT_MAX: u64 = 90;
/// A smaller copy is too short to measure throughput, and counts as setup time.
const SAMPLE_BYTES_MIN: u64 = 8 << 20;
/// In a shorter time, a guest's dirty pages are partly its hot set, and partly a rate.
const DIRTY_WINDOW_US_MIN: u64 = 1_000_000;
/// For this long, what a VM's last migration copied bounds its next one. Resident memory also counts zero pages.
const RECENT_MS: u64 = 3_600_000;
const PAGE_BYTES: u64 = 4_096;

/// The basis of predictions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forecast {
    /// The memory that a node sends in all its migrations together; `None`: not measured.
    bytes_s: Option<u64>,
    /// The result of a link test.
    link_bytes_s: Option<u64>,
    setup_ms: Option<u64>,
    samples: usize,
    longest_downtime_us: u64,
}

/// The workload of one migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    bytes: u64,
    dirty_bytes_s: u64,
    /// The share that compression saved in the VM's last migration.
    saved_percent: u64,
    is_qemu: bool,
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

/// The guest memory that these rounds copied, before compression.
fn copied_bytes(rounds: &[Round]) -> u64 {
    let copied = |round: &Round| {
        let pages = round.pages.saturating_sub(round.zero_pages);
        round.bytes.max(pages.saturating_mul(PAGE_BYTES))
    };
    rounds.iter().map(copied).fold(0, u64::saturating_add)
}

/// The guest memory that a migration copied, without the pages that it copied again.
fn distinct_bytes(summary: &MigrationSummary) -> u64 {
    let dirtied = summary.rounds.iter().map(|round| round.dirty_pages_after);
    let repeated = (dirtied.fold(0, u64::saturating_add))
        .saturating_mul(PAGE_BYTES)
        .min(copied_bytes(summary.rounds.get(1..).unwrap_or_default()));
    copied_bytes(&summary.rounds).max(summary.sent_bytes) - repeated
}

/// The memory that a guest dirties in a second. A short round counts as the geometric mean of a hot set and a rate.
fn dirty_bytes_s(round: &Round) -> u64 {
    let short_us = round.duration_us.min(DIRTY_WINDOW_US_MIN);
    let window_us = (short_us * DIRTY_WINDOW_US_MIN).isqrt();
    per_second(
        round.dirty_pages_after.saturating_mul(PAGE_BYTES),
        round.duration_us.max(window_us),
    )
}

fn saved_percent(summary: &MigrationSummary) -> u64 {
    let sent_percent =
        summary.sent_bytes.saturating_mul(100) / copied_bytes(&summary.rounds).max(1);
    match summary.sent_bytes {
        0 => 0,
        _ => 100u64.saturating_sub(sent_percent).min(SAVED_PERCENT_MAX),
    }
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
        let is_qemu = vm.spec.boot.pc().is_some();
        if storage.is_some_and(|storage| storage.in_place) {
            return Work {
                bytes: disks,
                is_qemu,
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
        let copied = recent.map_or(0, |(_, summary)| distinct_bytes(summary));
        Work {
            bytes: limited(observed.used_mib(vm) << 20, copied).saturating_add(disks),
            dirty_bytes_s: round.map_or(0, dirty_bytes_s),
            saved_percent: own.map_or(0, |(_, summary)| saved_percent(summary)),
            is_qemu,
            limit_bytes_s: 0,
        }
    }

    /// The guest memory that fits in these bytes after compression.
    fn uncompressed(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(100) / (100 - self.saved_percent)
    }
}

impl Forecast {
    /// Derives the basis from the latest migrations.
    pub fn of(state: &ClusterState) -> Forecast {
        let samples: Vec<_> = measured(state).take(SAMPLES_MAX).collect();
        let (mut rates, mut setups) = (Vec::new(), Vec::new());
        for (migration, summary) in &samples {
            let bytes = copied_bytes(&summary.rounds);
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
            link_bytes_s: None,
            setup_ms: setups.get(setups.len() / 2).copied(),
            samples: samples.len(),
            longest_downtime_us: downtimes.max().unwrap_or(0),
        }
    }

    /// Adds the result of the nodes' link tests.
    pub fn with_link_speed(self, observed: &Observed) -> Forecast {
        Forecast {
            link_bytes_s: observed.link_bytes_s,
            ..self
        }
    }

    /// Whether no migration has shown the throughput, so that a link test would improve the predictions.
    pub fn needs_link_speed(&self) -> bool {
        self.bytes_s.is_none()
    }

    /// A basis with this throughput and no setup time.
    pub(crate) fn at_rate(bytes_s: u64) -> Forecast {
        Forecast {
            bytes_s: Some(bytes_s),
            link_bytes_s: None,
            setup_ms: Some(0),
            samples: 0,
            longest_downtime_us: 0,
        }
    }

    fn throughput(&self, state: &ClusterState, from: NodeId, work: &Work) -> u64 {
        let link = state
            .nodes
            .get(&from)
            .map_or(0, |node| u64::from(node.facts.link_mbit_s) * 112_500);
        let limit = u64::from(state.settings.migration_bandwidth_mib_s) << 20;
        let assumed = limited(self.link_bytes_s.unwrap_or(ASSUMED_BYTES_S), link);
        limited(self.bytes_s.unwrap_or(assumed), work.uncompressed(limit))
    }

    fn duration_ms(&self, work: &Work, bytes_s: u64) -> u64 {
        let bytes_s = limited(bytes_s, work.uncompressed(work.limit_bytes_s)).max(1);
        let dirty_bytes_s = work.dirty_bytes_s.min(bytes_s / 100 * DIRTY_PERCENT_MAX);
        let copy_ms = u128::from(work.bytes) * 1_000 / u128::from(bytes_s - dirty_bytes_s);
        let assumed_ms = if work.is_qemu {
            ASSUMED_QEMU_SETUP_MS
        } else {
            ASSUMED_BUILT_IN_SETUP_MS
        };
        self.setup_ms
            .unwrap_or(assumed_ms)
            .saturating_add(u64::try_from(copy_ms).unwrap_or(u64::MAX))
    }

    /// The duration of a migration that has the node's link to itself.
    pub fn migration_ms(&self, state: &ClusterState, from: NodeId, work: &Work) -> u64 {
        self.duration_ms(work, self.throughput(state, from, work))
    }

    /// The duration of a node's migrations, as many at a time as the settings allow.
    pub(crate) fn batch_ms(&self, state: &ClusterState, from: NodeId, works: &[Work]) -> u64 {
        let streams = u64::from(state.migrations_max(from, true))
            .min(works.len() as u64)
            .max(1);
        let total = works
            .iter()
            .map(|work| self.duration_ms(work, self.throughput(state, from, work) / streams))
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
        match (self.samples, self.link_bytes_s) {
            (0, None) => "an estimate: no migration has been measured yet".into(),
            (0, Some(bytes_s)) => format!(
                "an estimate: no migration has been measured yet; a link test reached {} MiB/s",
                bytes_s >> 20
            ),
            (1, _) => format!("based on the last migration, with a downtime of {downtime}"),
            (count, _) => format!(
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

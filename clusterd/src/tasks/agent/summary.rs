//! Combines the source's and the destination's measurements into a migration summary, which the destination logs.
//!
//! The downtime (`blackout` in field names) begins on one host and ends on another, whose clocks cannot be compared. It
//! is therefore split at *quiet*, the source's message that the guest is paused and its disks are flushed. Each side
//! measures its own part.

use cluster_model::migration::summary::{MigrationSummary, Part, Round};
use cluster_model::{MigrationId, Transport};
use proto::monitor as wire;

use crate::base::log::Log;
use crate::member::{Handover, Measurements};
use crate::resources::host::monitors::Monitors;

/// Only the last rounds are logged, because they show how the copy ended.
const ROUNDS_MAX: usize = 40;

/// Builds the summary. `same_host` means that both sides share a monotonic clock.
pub fn put_together(
    source: Option<&wire::MigrationProgress>,
    destination: &wire::MigrationProgress,
    handover: &Handover,
    same_host: bool,
) -> MigrationSummary {
    let there = destination.timings.unwrap_or_default();
    let mut summary = MigrationSummary {
        same_host,
        claim_us: us_between(handover.claim_begun_ns, handover.claimed_ns),
        commit_us: us_between(handover.proposed_ns, handover.applied_ns),
        memory_total_bytes: destination.memory_total_bytes,
        ..MigrationSummary::default()
    };
    let Some(source) = source else {
        return summary;
    };
    let here = source.timings.unwrap_or_default();
    summary.predicted_blackout_us = source.predicted_blackout_us;
    summary
        .why_stopped_copying
        .clone_from(&source.why_stopped_copying);
    summary.memory_total_bytes = source.memory_total_bytes;
    summary.sent_bytes = source.sent_bytes;
    summary.pages = source.pages;
    summary.zero_pages = source.zero_pages;
    let skipped = source.rounds.len().saturating_sub(ROUNDS_MAX);
    summary.rounds = source.rounds.iter().skip(skipped).map(round).collect();
    let drain = us_between(here.vcpus_stopped_ns, here.quiet_ns);
    // The time of *quiet* on the destination's clock.
    let quiet_ns = if same_host {
        here.quiet_ns
    } else {
        there.quiet_received_ns
    };
    let mut last_ns = quiet_ns;
    let mut parts = vec![("drain", drain)];
    let steps = [
        ("last copy", there.complete_ns),
        ("claim", handover.claimed_ns),
        ("commit", handover.applied_ns),
        ("resume", there.running_ns),
    ];
    for (name, at_ns) in steps {
        // A step that finished before its predecessor adds nothing to the critical path.
        parts.push((name, us_between(last_ns, at_ns)));
        last_ns = last_ns.max(at_ns);
    }
    let known = here.vcpus_stopped_ns != 0 && quiet_ns != 0 && there.running_ns != 0;
    if known {
        summary.blackout_us = drain + us_between(quiet_ns, there.running_ns);
        summary.total_us =
            us_between(here.started_ns, here.quiet_ns) + us_between(quiet_ns, there.running_ns);
        summary.parts = parts
            .into_iter()
            .map(|(name, us)| Part {
                name: name.to_owned(),
                us,
            })
            .collect();
    }
    summary
}

/// The transport that a source really uses instead of the `requested` one; `None` if that is not known yet.
pub(crate) fn used_transport(
    source: &wire::MigrationProgress,
    requested: Option<Transport>,
    is_qemu: bool,
) -> Option<Transport> {
    Some(match source.channels {
        // Older monitors do not report it, and send a QEMU guest over one connection.
        0 if is_qemu && source.sent_bytes > 0 => Transport::Tcp,
        0 => return None,
        _ if source.rdma => Transport::Rdma,
        _ if !source.compression => Transport::Tcp,
        _ if matches!(requested, Some(Transport::Multichannel | Transport::Rdma)) => {
            Transport::Multichannel
        }
        _ => Transport::Compression,
    })
}

/// Whether a source's figures are final: its guest is paused, and it has sent *quiet*.
pub fn is_whole(source: &wire::MigrationProgress) -> bool {
    let timings = source.timings.as_ref();
    timings.is_some_and(|timings| timings.vcpus_stopped_ns != 0 && timings.quiet_ns != 0)
}

/// Returns this node's measurements as a migration's source, from its running monitor or from those saved at its exit.
pub async fn of_source(
    log: &Log,
    monitors: &Monitors,
    measured: &Measurements,
    id: MigrationId,
) -> Option<wire::MigrationProgress> {
    let running = || {
        let table = monitors.table().borrow().clone();
        let of_it = table
            .values()
            .filter(|monitor| monitor.incoming != Some(id) && monitor.migration() == Some(id));
        let mut known =
            of_it.filter_map(|monitor| Some((monitor.nonce(), monitor.status.migration.clone()?)));
        known.next()
    };
    let kept = || measured.of(id).source;
    if let Some(kept) = kept().filter(is_whole) {
        return Some(kept);
    }
    let state = log.state();
    let known = state.migrations.get(&id);
    let over = known.is_some_and(|known| !known.is_open());
    match running() {
        // The migration has ended, but the monitor's final report has not arrived yet.
        Some((nonce, progress)) if over && !is_whole(&progress) => {
            monitors.refresh(nonce).await;
        }
        Some((_, progress)) => return Some(progress),
        None => {}
    }
    match running().map(|(_, progress)| progress) {
        Some(whole) if is_whole(&whole) => Some(whole),
        part => kept().or(part),
    }
}

/// Returns the interval, or 0 if either time is unknown or their order is reversed.
fn us_between(from_ns: u64, to_ns: u64) -> u64 {
    if from_ns == 0 {
        0
    } else {
        to_ns.saturating_sub(from_ns) / 1_000
    }
}

fn round(round: &wire::Round) -> Round {
    Round {
        number: round.number,
        pages: round.pages,
        zero_pages: round.zero_pages,
        bytes: round.bytes,
        duration_us: round.duration_us,
        dirty_pages_after: round.dirty_pages_after,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn both() -> (wire::MigrationProgress, wire::MigrationProgress, Handover) {
        let source = wire::MigrationProgress {
            timings: Some(wire::Timings {
                started_ns: 10 * MS,
                vcpus_stopped_ns: 1_000 * MS,
                quiet_ns: 1_002 * MS,
                final_sent_ns: 1_006 * MS,
                ..wire::Timings::default()
            }),
            ..wire::MigrationProgress::default()
        };
        let destination = wire::MigrationProgress {
            timings: Some(wire::Timings {
                quiet_received_ns: 1_003 * MS,
                complete_ns: 1_008 * MS,
                permit_ns: 1_015 * MS,
                running_ns: 1_017 * MS,
                ..wire::Timings::default()
            }),
            ..wire::MigrationProgress::default()
        };
        let handover = Handover {
            claim_begun_ns: 1_003 * MS,
            claimed_ns: 1_006 * MS,
            proposed_ns: 1_008 * MS,
            applied_ns: 1_014 * MS,
            permit_ns: 1_014 * MS,
        };
        (source, destination, handover)
    }

    #[test]
    fn parts_add_up_to_the_downtime() {
        let (source, destination, handover) = both();
        let summary = put_together(Some(&source), &destination, &handover, true);
        assert_eq!(summary.blackout_us, 17_000);
        assert_eq!(summary.total_us, 1_007_000);
        let sum: u64 = summary.parts.iter().map(|part| part.us).sum();
        assert_eq!(sum, summary.blackout_us);
        let part = |name: &str| {
            summary
                .parts
                .iter()
                .find(|part| part.name == name)
                .unwrap()
                .us
        };
        assert_eq!(part("claim"), 0, "it lies under the last copy");
        assert_eq!(summary.claim_us, 3_000);
        assert_eq!(part("commit"), 6_000);
    }

    #[test]
    fn clocks_of_two_hosts_are_not_compared() {
        let (mut source, destination, handover) = both();
        let timings = source.timings.as_mut().unwrap();
        for at in [
            &mut timings.started_ns,
            &mut timings.vcpus_stopped_ns,
            &mut timings.quiet_ns,
            &mut timings.final_sent_ns,
        ] {
            *at += 5_000_000 * MS;
        }
        let summary = put_together(Some(&source), &destination, &handover, false);
        assert_eq!(summary.blackout_us, 2_000 + 14_000);
        let sum: u64 = summary.parts.iter().map(|part| part.us).sum();
        assert_eq!(sum, summary.blackout_us);
    }

    #[test]
    fn source_figures_are_final_after_quiet() {
        let (mut source, ..) = both();
        assert!(is_whole(&source));
        source.timings.as_mut().unwrap().quiet_ns = 0;
        assert!(!is_whole(&source));
        source.timings = None;
        assert!(!is_whole(&source));
    }

    #[test]
    fn dead_source_leaves_downtime_unknown() {
        let (_, destination, handover) = both();
        let summary = put_together(None, &destination, &handover, true);
        assert_eq!(summary.blackout_us, 0);
        assert!(summary.parts.is_empty());
        assert_eq!(summary.commit_us, 6_000);
    }
}

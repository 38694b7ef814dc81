//! Evaluates the test guest's reports.
//!
//! The time of a report is known only as an interval, so each comparison uses the bounds that favor the guest. A slow
//! connection makes the clock checks less sensitive, but cannot make them fail.

use super::guest::{Counters, Sample, Visit};
use super::report::{ClockStep, Finding};
use crate::output;

/// The largest clock step in a migration, in addition to the time lost during the downtime.
const STEP_S_MAX: f64 = 1.0;
/// The relative difference up to which two clock rates count as equal.
const RATE_TOLERANCE: f64 = 0.02;

const CLOCK_FIX: &str = "check that both hosts use the tsc clock source (/sys/devices/system/clocksource/clocksource0/current_clocksource), and update their firmware, kernel and QEMU";

#[derive(Clone, Copy)]
struct Interval {
    min: f64,
    max: f64,
}

impl Interval {
    fn exactly(value: f64) -> Interval {
        Interval {
            min: value,
            max: value,
        }
    }

    fn dividing(self, value: f64) -> Interval {
        let (one, other) = (value / self.max, value / self.min);
        Interval {
            min: one.min(other),
            max: one.max(other),
        }
    }

    fn middle(self) -> f64 {
        self.min.midpoint(self.max)
    }

    fn differs_from(self, other: Interval) -> bool {
        self.min.max(other.min) > self.max.min(other.max) * (1.0 + RATE_TOLERANCE)
    }
}

fn real_s(from: &Sample, to: &Sample) -> Interval {
    Interval {
        min: (to.requested - from.received).as_secs_f64(),
        max: (to.received - from.requested).as_secs_f64(),
    }
}

fn kvmclock_s(from: &Sample, to: &Sample) -> Option<Interval> {
    let (from, to) = (from.counters.kvmclock_ns, to.counters.kvmclock_ns);
    (from != 0).then(|| Interval::exactly((to as f64 - from as f64) / 1e9))
}

fn cycles(from: &Sample, to: &Sample) -> f64 {
    to.counters.tsc as f64 - from.counters.tsc as f64
}

fn tsc_hz(Visit { first, last }: &Visit) -> Interval {
    let seconds = kvmclock_s(first, last).unwrap_or_else(|| real_s(first, last));
    seconds.dividing(cycles(first, last))
}

/// The seconds that each clock gained between two visits, with kvmclock first.
fn steps(before: &Visit, after: &Visit) -> Vec<(&'static str, Interval)> {
    let (from, to) = (&before.last, &after.first);
    let (old, new, real) = (tsc_hz(before), tsc_hz(after), real_s(from, to));
    let hz = Interval {
        min: old.min.min(new.min),
        max: old.max.max(new.max),
    };
    let kvmclock = kvmclock_s(from, to).map(|seconds| ("kvmclock", seconds));
    let clocks = kvmclock
        .into_iter()
        .chain([("tsc", hz.dividing(cycles(from, to)))]);
    let gain = |guest: Interval| Interval {
        min: guest.min - real.max,
        max: guest.max - real.min,
    };
    clocks
        .map(|(source, guest)| (source, gain(guest)))
        .collect()
}

/// The step of the clock that a Linux guest would use.
pub(super) fn clock_step(before: &Visit, after: &Visit) -> ClockStep {
    let (source, step) = steps(before, after)[0];
    ClockStep {
        source,
        step_ms: (step.middle() * 1e3).round() as i64,
        uncertainty_ms: ((step.max - step.min) * 500.0).ceil() as u64,
    }
}

/// Evaluates a visit. After a migration, `before` is the visit to its source, with its downtime in microseconds.
pub(super) fn evaluate(before: Option<(&Visit, u64)>, visit: &Visit) -> Vec<Finding> {
    let now = &visit.last.counters;
    let earlier = before.map(|(before, _)| before.last.counters);
    if earlier.is_some_and(|it| it.seed != now.seed) {
        return vec![Finding::failed(
            "guest",
            "the guest was restarted",
            "find the cause: clusterctl events",
        )];
    }
    let mut findings = vec![memory(now), disk(now), timers(visit), clock(before, visit)];
    findings.extend(earlier.map(|it| {
        if it.cpu_hash == now.cpu_hash {
            Finding::ok("guest cpu", "its model and features are unchanged")
        } else {
            Finding::failed(
                "guest cpu",
                "the guest's CPU model or features changed",
                "install the same QEMU, kernel and microcode on both hosts",
            )
        }
    }));
    findings
}

fn memory(now: &Counters) -> Finding {
    match now.memory_errors {
        0 => Finding::ok(
            "guest memory",
            format!("{} verified", output::bytes(now.pages.saturating_mul(4096))),
        ),
        pages => Finding::failed(
            "guest memory",
            format!("{} had wrong contents", output::counted(pages, "page")),
            "do not migrate VMs until this passes; test the hosts' RAM, and without KVM use QEMU 9 or later",
        ),
    }
}

fn disk(now: &Counters) -> Finding {
    match now.disk_errors {
        0 => Finding::ok(
            "guest disk",
            format!("{} read back", output::counted(now.disk_writes, "write")),
        ),
        errors => Finding::failed(
            "guest disk",
            format!(
                "{} failed or returned wrong data",
                output::counted(errors, "request")
            ),
            "check the storage server's log, and that all nodes access the same storage with coherent caches",
        ),
    }
}

fn timers(visit: &Visit) -> Finding {
    let (first, last) = (&visit.first.counters, &visit.last.counters);
    let stopped = match (
        last.pit_ticks > first.pit_ticks,
        last.apic_ticks > first.apic_ticks,
    ) {
        (true, true) => return Finding::ok("guest timers", "the PIT and the APIC timer fire"),
        (false, _) => "PIT",
        (_, false) => "APIC timer",
    };
    Finding::failed(
        "guest timers",
        format!("the {stopped} does not fire"),
        "update the host's kernel and QEMU",
    )
}

fn clock(before: Option<(&Visit, u64)>, visit: &Visit) -> Finding {
    const NAME: &str = "guest clock";
    let failed = |detail: &str| Finding::failed(NAME, detail, CLOCK_FIX);
    let Visit { first, last } = visit;
    if last.counters.kvmclock_reversals > 0 {
        return failed("kvmclock went backward");
    }
    if last.counters.tsc_reversals > 0 || cycles(first, last) <= 0.0 {
        return failed("the TSC stopped or went backward");
    }
    let (kvmclock, real) = (kvmclock_s(first, last), real_s(first, last));
    if let Some(guest) = kvmclock.filter(|guest| guest.differs_from(real)) {
        return failed(&format!(
            "kvmclock advanced by {:.2} s in {:.2} s",
            guest.min,
            real.middle()
        ));
    }
    let mhz = |visit| tsc_hz(visit).middle() / 1e6;
    if let Some((before, downtime_us)) = before {
        let lag_s_max = STEP_S_MAX + downtime_us as f64 / 1e6;
        for (source, step) in steps(before, visit) {
            if step.min > STEP_S_MAX || step.max < -lag_s_max {
                return failed(&format!("{source} stepped by {:+.1} s", step.middle()));
            }
        }
        if tsc_hz(before).differs_from(tsc_hz(visit)) {
            return Finding::warning(
                NAME,
                format!(
                    "the TSC's frequency changed from {:.0} to {:.0} MHz",
                    mhz(before),
                    mhz(visit)
                ),
                "keep guests on kvmclock or the Hyper-V clock, or use hosts that support TSC scaling",
            );
        }
    }
    let clocks = kvmclock.map_or("no kvmclock; the TSC is", |_| "kvmclock and the TSC are");
    Finding::ok(
        NAME,
        format!("{clocks} monotonic, at about {:.0} MHz", mhz(visit)),
    )
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    /// The problems of a guest at 2 GHz, after a migration with 2 s of downtime has changed its reports.
    fn problems(has_kvmclock: bool, latency_ms: u64, damage: fn(&mut Counters)) -> String {
        let boot = Instant::now();
        let sample = |seconds: u64| Sample {
            counters: Counters {
                pit_ticks: seconds * 50,
                apic_ticks: seconds * 50,
                tsc: seconds * 2_000_000_000,
                kvmclock_ns: u64::from(has_kvmclock) * seconds * 1_000_000_000,
                ..Counters::default()
            },
            requested: boot + Duration::from_secs(seconds),
            received: boot + Duration::from_millis(seconds * 1_000 + latency_ms),
        };
        let visit = |seconds| Visit {
            first: sample(seconds),
            last: sample(seconds + 5),
        };
        let mut after = visit(30);
        damage(&mut after.first.counters);
        damage(&mut after.last.counters);
        let findings = evaluate(Some((&visit(10), 2_000_000)), &after).into_iter();
        findings
            .filter(|it| !it.fix.is_empty())
            .map(|it| it.detail)
            .collect()
    }

    #[test]
    fn every_kind_of_damage_is_reported() {
        let check = |damage: fn(&mut Counters), expected: &str| {
            assert_eq!(problems(true, 1, damage), expected)
        };
        check(|it| it.seed = 1, "the guest was restarted");
        check(|it| it.memory_errors = 2, "2 pages had wrong contents");
        check(
            |it| it.disk_errors = 1,
            "1 request failed or returned wrong data",
        );
        check(|it| it.pit_ticks = 7, "the PIT does not fire");
        check(|it| it.apic_ticks = 7, "the APIC timer does not fire");
        check(
            |it| it.cpu_hash = 1,
            "the guest's CPU model or features changed",
        );
        check(|it| it.kvmclock_reversals = 1, "kvmclock went backward");
        check(
            |it| it.tsc_reversals = 1,
            "the TSC stopped or went backward",
        );
        check(
            |it| it.kvmclock_ns = 1,
            "kvmclock advanced by 0.00 s in 5.00 s",
        );
        check(
            |it| it.kvmclock_ns += 2_000_000_000,
            "kvmclock stepped by +2.0 s",
        );
        check(
            |it| it.kvmclock_ns -= 4_000_000_000,
            "kvmclock stepped by -4.0 s",
        );
        check(|it| it.tsc += 6_000_000_000, "tsc stepped by +3.0 s");
        check(
            |it| it.tsc += (it.tsc - 60_000_000_000) / 2,
            "the TSC's frequency changed from 2000 to 3000 MHz",
        );
        assert_eq!(
            problems(false, 1, |it| it.tsc += 6_000_000_000),
            "tsc stepped by +3.0 s"
        );
    }

    #[test]
    fn downtime_and_slow_connections_are_not_clock_faults() {
        assert_eq!(problems(true, 1, |it| it.kvmclock_ns -= 2_000_000_000), "");
        for has_kvmclock in [false, true] {
            assert_eq!(problems(has_kvmclock, 4_000, |_| {}), "");
        }
    }
}

//! Tests the policy against tables, and against a simulated guest whose future the oracle knows.

use super::trend::PATIENCE_US;
use super::*;
use proptest::prelude::*;

const PAGE: u64 = PAGE_SIZE as u64;
const MIB: u64 = 1 << 20;

fn round(number: u32, mib: u64, duration_us: u64, dirty_mib: u64) -> RoundStats {
    RoundStats {
        number,
        pages: mib * MIB / PAGE,
        zero_pages: 0,
        bytes: mib * MIB,
        duration_us,
        dirty_pages_after: dirty_mib * MIB / PAGE,
        slowed_percent: 0,
    }
}

fn progress(rounds: &[RoundStats]) -> Progress<'_> {
    Progress {
        rounds,
        elapsed_us: rounds.iter().map(|r| r.duration_us).sum(),
        harvest_us: 100,
        fixed_us: FIXED_US,
        bandwidth_max_bytes_s: 0,
    }
}

/// A guest that writes `hot_pages` at random, `writes_s` pages a second, over a link of
/// `bytes_s` with a latency: the expected number of distinct pages is the classic urn formula.
#[derive(Clone, Copy, Debug)]
struct Guest {
    memory_pages: u64,
    hot_pages: u64,
    writes_s: f64,
    bytes_s: f64,
    latency_us: u64,
}

impl Guest {
    fn duration_us(&self, pages: u64) -> u64 {
        ((pages * PAGE) as f64 / self.bytes_s * 1e6) as u64 + self.latency_us
    }
    fn dirtied_in(&self, duration_us: u64, slowed_percent: u8) -> u64 {
        let hot = self.hot_pages as f64;
        let goes = f64::from(100 - slowed_percent) / 100.0;
        let writes = self.writes_s * goes * duration_us as f64 / 1e6;
        (hot * (1.0 - (-writes / hot).exp())).round() as u64
    }
    /// Simulates the next round with this throttling.
    fn next_round(&self, rounds: &[RoundStats], slowed_percent: u8) -> RoundStats {
        let pages = rounds
            .last()
            .map_or(self.memory_pages, |last| last.dirty_pages_after);
        let duration_us = self.duration_us(pages);
        RoundStats {
            number: rounds.len() as u32 + 1,
            pages,
            zero_pages: 0,
            bytes: pages * PAGE,
            duration_us,
            dirty_pages_after: self.dirtied_in(duration_us, slowed_percent),
            slowed_percent,
        }
    }
    /// Simulates rounds without throttling.
    fn trajectory(&self, rounds: u32) -> Vec<RoundStats> {
        let mut done = Vec::new();
        for _ in 0..rounds {
            done.push(self.next_round(&done, 0));
        }
        done
    }
    /// Runs the policy as the sender does. Returns the rounds and the verdict.
    fn copy(&self, policy: &Policy) -> (Vec<RoundStats>, Verdict) {
        let mut rounds = Vec::new();
        loop {
            match judge(policy, &progress(&rounds)) {
                Verdict::AnotherRound => {
                    let slowed = slow_down(policy, &progress(&rounds));
                    rounds.push(self.next_round(&rounds, slowed));
                }
                verdict => return (rounds, verdict),
            }
        }
    }
    /// Returns the true downtime of stopping after `last`.
    fn blackout_us(&self, last: &RoundStats) -> u64 {
        FIXED_US + 100 + self.duration_us(last.dirty_pages_after)
    }
}

/// Runs the policy over a trajectory: (rounds done, verdict).
fn drive(policy: &Policy, trajectory: &[RoundStats]) -> (usize, Verdict) {
    for done in 0..=trajectory.len() {
        match judge(policy, &progress(&trajectory[..done])) {
            Verdict::AnotherRound => {}
            verdict => return (done, verdict),
        }
    }
    panic!("the policy wanted more than {} rounds", trajectory.len());
}

#[test]
fn the_first_round_is_never_judged() {
    assert_eq!(
        judge(&Policy::default(), &progress(&[])),
        Verdict::AnotherRound
    );
}

#[test]
fn verdicts_follow_the_table() {
    type Is = fn(&Verdict) -> bool;
    let another: Is = |v| matches!(v, Verdict::AnotherRound);
    let nothing: Is = |v| matches!(v, Verdict::Stop(StopReason::NothingToGain { .. }));
    let no_longer: Is = |v| matches!(v, Verdict::Stop(StopReason::NoLongerPays { .. }));
    let table: &[(&str, Vec<RoundStats>, Is)] = &[
        (
            // 200 MiB at 1 GiB/s is under the ceiling of 300 ms, and a naive rule would stop here.
            "fits but the next round takes most of it away",
            vec![round(1, 1024, 1_000_000, 200)],
            another,
        ),
        ("nothing dirty", vec![round(1, 1024, 1_000_000, 0)], nothing),
        (
            "a steady writer at nine tenths of the link, within the ceiling",
            vec![
                round(1, 100, 100_000, 92),
                round(2, 92, 92_000, 84),
                round(3, 84, 84_000, 80),
            ],
            no_longer,
        ),
        (
            "the same just after a burst: wait for calm",
            vec![
                round(1, 100, 100_000, 92),
                round(2, 92, 92_000, 40),
                round(3, 40, 40_000, 80),
            ],
            another,
        ),
        (
            "does not fit, rounds are left",
            vec![round(1, 4096, 4_000_000, 4000)],
            another,
        ),
    ];
    for (name, rounds, is) in table {
        let verdict = judge(&Policy::default(), &progress(rounds));
        assert!(is(&verdict), "{name}: {verdict:?}");
    }
}

#[test]
fn guest_faster_than_the_link_is_given_up() {
    let policy = Policy::default();
    let guest = Guest {
        memory_pages: 1 << 18,
        hot_pages: 1 << 17,
        writes_s: 100_000.0,
        bytes_s: 50.0 * MIB as f64,
        latency_us: 200,
    };
    let (rounds, verdict) = guest.copy(&policy);
    let Verdict::GiveUp(why) = verdict else {
        panic!("{verdict:?}")
    };
    let stood_us: u64 = rounds[1..].iter().map(|round| round.duration_us).sum();
    let last_us = rounds[rounds.len() - 1].duration_us;
    assert!(
        (PATIENCE_US..PATIENCE_US + last_us).contains(&stood_us),
        "{stood_us}"
    );
    assert!(why.predicted_blackout_us > 300_000);
    // Distinct pages are fewer than writes; the figure is of distinct pages over the real round.
    assert!(why.dirty_bytes_s > why.copy_bytes_s / 2, "{why}");
    assert!((why.copy_bytes_s as f64) > 49.0 * MIB as f64, "{why}");
    assert!(why.to_string().contains("hot_guest=slow"));
}

/// A 700 MiB working set, written at 190 MiB/s, on a 30 MiB/s link.
const HOT: Guest = Guest {
    memory_pages: 1 << 18,
    hot_pages: 700 * MIB / PAGE,
    writes_s: 190.0 * (MIB / PAGE) as f64,
    bytes_s: 30.0 * MIB as f64,
    latency_us: 300,
};

#[test]
fn throttling_starts_in_the_third_round() {
    let policy = Policy {
        slow_max_percent: 95,
        ..Policy::default()
    };
    let (rounds, verdict) = HOT.copy(&policy);
    assert!(matches!(verdict, Verdict::Stop(_)), "{verdict:?}");
    assert!(HOT.blackout_us(&rounds[rounds.len() - 1]) <= 310_000);
    let slowed: Vec<u8> = rounds.iter().map(|round| round.slowed_percent).collect();
    assert_eq!(slowed[..2], [0, 0], "it may have been a burst");
    assert!(slowed[2] >= 50, "{slowed:?}");
    assert!(slowed.is_sorted(), "{slowed:?}");
    // A long first round of mostly zero pages does not measure the link.
    let first = RoundStats {
        pages: 100 << 18,
        zero_pages: 99 << 18,
        dirty_pages_after: 1 << 18,
        ..round(1, 0, 20_000_000, 0)
    };
    assert_eq!(slow_down(&policy, &progress(&[first])), 0);
    // The same guest needs no throttling on a 1 GiB/s link.
    let quick = Guest {
        bytes_s: 1024.0 * MIB as f64,
        ..HOT
    };
    let (rounds, _) = quick.copy(&policy);
    assert!(rounds.iter().all(|round| round.slowed_percent == 0));
}

#[test]
fn failed_throttling_stops_or_gives_up() {
    // Even 5 % of this rate is too fast.
    let hotter = Guest {
        writes_s: HOT.writes_s * 20.0,
        ..HOT
    };
    let mut policy = Policy {
        slow_max_percent: 95,
        ..Policy::default()
    };
    let (rounds, verdict) = hotter.copy(&policy);
    let Verdict::GiveUp(why) = verdict else {
        panic!("{verdict:?}")
    };
    assert!(rounds.len() < 10, "{}", rounds.len());
    let words = why.to_string();
    assert!(words.contains("throttled by 95 %"), "{words}");
    assert!(words.ends_with("`hot_guest=stop`"), "{words}");
    policy.stop_max_ms = 60_000;
    let (_, verdict) = hotter.copy(&policy);
    assert!(
        matches!(verdict, Verdict::Stop(StopReason::StopAndCopy { .. })),
        "{verdict:?}"
    );
    policy.stop_max_ms = 5_000;
    assert!(matches!(hotter.copy(&policy).1, Verdict::GiveUp(_)));
}

#[test]
fn stop_and_copy_ends_a_stuck_migration() {
    let policy = Policy {
        stop_max_ms: 60_000,
        rounds_max: 3,
        ..Policy::default()
    };
    let rounds = [
        round(1, 1024, 10_000_000, 900),
        round(2, 900, 9_000_000, 900),
        round(3, 900, 9_000_000, 900),
    ];
    let verdict = judge(&policy, &progress(&rounds));
    assert!(
        matches!(verdict, Verdict::Stop(StopReason::StopAndCopy { predicted_blackout_us })
        if predicted_blackout_us > 8_000_000)
    );
}

#[test]
fn time_limit_respects_the_downtime_limit() {
    let policy = Policy {
        copy_max_ms: 10_000,
        ..Policy::default()
    };
    let after = |dirty_mib| judge(&policy, &progress(&[round(1, 1024, 11_000_000, dirty_mib)]));
    assert_eq!(after(900), Verdict::AnotherRound);
    assert!(matches!(
        after(9),
        Verdict::Stop(StopReason::BoundReached { .. })
    ));
}

#[test]
fn slow_convergence_is_not_given_up() {
    for (gib, link_mib_s, load) in [(256, 1_024, 0.45), (256, 118, 0.9), (1_024, 1_180, 0.9)] {
        let bytes_s = (link_mib_s * MIB) as f64;
        let guest = Guest {
            memory_pages: gib << 18,
            hot_pages: gib << 18,
            writes_s: bytes_s / PAGE as f64 * load,
            bytes_s,
            latency_us: 300,
        };
        let (rounds, verdict) = guest.copy(&Policy::default());
        assert!(
            matches!(verdict, Verdict::Stop(_)),
            "{gib} GiB: {verdict:?}"
        );
        assert!(guest.blackout_us(&rounds[rounds.len() - 1]) <= 310_000);
        assert!(load < 0.5 || rounds.len() > 30, "{}", rounds.len());
    }
}

#[test]
fn short_rounds_leave_a_hypervisor_time_to_throttle() {
    let policy = Policy {
        downtime_max_ms: 20,
        slow_max_percent: 95,
        ..Policy::default()
    };
    let rounds = vec![round(1, 50, 50_000, 50); 700];
    assert_eq!(
        judge(&policy, &progress(&rounds[..100])),
        Verdict::AnotherRound
    );
    assert!(matches!(
        judge(&policy, &progress(&rounds)),
        Verdict::GiveUp(_)
    ));
}

#[test]
fn idle_guest_stops_with_little_left() {
    let guest = Guest {
        memory_pages: 1 << 18,
        hot_pages: 500,
        writes_s: 200.0,
        bytes_s: 1e9,
        latency_us: 300,
    };
    let trajectory = guest.trajectory(40);
    let (rounds, _) = drive(&Policy::default(), &trajectory);
    let remaining = trajectory[rounds - 1].dirty_pages_after * PAGE;
    assert!(remaining < MIB, "{remaining} bytes after {rounds} rounds");
    assert!(rounds <= 4);
}

#[test]
fn bandwidth_limit_caps_the_prediction() {
    let rounds = [round(1, 100, 100_000, 10)];
    let capped = Progress {
        bandwidth_max_bytes_s: 10 * MIB,
        ..progress(&rounds)
    };
    assert_eq!(predict(&capped).copy_bytes_s, 10 * MIB);
    assert!(predict(&capped).blackout_us > 1_000_000);
}

/// Simulates a guest that dirties 4 MiB/s on a busy host. The link carries 200 MiB/s, but each round also waits for a CPU.
fn light_guest_on_a_busy_host(delays_ms: &[u64]) -> Vec<RoundStats> {
    let (mut rounds, mut pages) = (Vec::new(), 512 * MIB / PAGE);
    for (number, delay_ms) in (1..=60).zip(delays_ms.iter().cycle()) {
        let duration_us = time_us(pages * PAGE, 200 * MIB) + delay_ms * 1_000;
        // The guest waits for a CPU too.
        let dirty_pages_after =
            bytes_in(4 * MIB, duration_us.min(200_000) + duration_us / 20) / PAGE;
        rounds.push(RoundStats {
            number,
            pages: std::mem::replace(&mut pages, dirty_pages_after),
            duration_us,
            dirty_pages_after,
            ..RoundStats::default()
        });
    }
    rounds
}

#[test]
fn light_guest_on_a_busy_host_stops_early_and_unthrottled() {
    let policy = Policy {
        slow_max_percent: 95,
        ..Policy::default()
    };
    for delays_ms in [
        &[100][..],
        &[30, 180, 60, 200, 40, 120],
        &[200, 20, 40, 80, 160],
        // Each round takes longer than the downtime limit.
        &[400],
    ] {
        let trajectory = light_guest_on_a_busy_host(delays_ms);
        let (rounds, verdict) = drive(&policy, &trajectory);
        assert!(matches!(verdict, Verdict::Stop(_)), "{verdict:?}");
        assert!(rounds <= 3, "{rounds} rounds with {delays_ms:?}");
        for done in 1..=rounds {
            assert!(!needs_throttling(&policy, &progress(&trajectory[..done])));
        }
    }
}

#[test]
fn throttling_needs_a_slow_link() {
    let policy = Policy {
        slow_max_percent: 95,
        ..Policy::default()
    };
    // The first round measures the link. The later ones send 8 MiB in half a second.
    let needs = |first_us| {
        let mut rounds = vec![round(2, 8, 500_000, 8); 5];
        rounds[0] = round(1, 1024, first_us, 8);
        needs_throttling(&policy, &progress(&rounds))
    };
    assert!(needs(64_000_000));
    assert!(!needs(2_000_000));
}

#[test]
fn link_that_becomes_slow_leads_to_throttling_before_giving_up() {
    let policy = Policy {
        slow_max_percent: 95,
        ..Policy::default()
    };
    let mut rounds = vec![round(2, 12, 400_000, 12); 5];
    rounds[0] = round(1, 3_000, 10_000_000, 12);
    while !needs_throttling(&policy, &progress(&rounds)) {
        assert_eq!(judge(&policy, &progress(&rounds)), Verdict::AnotherRound);
        rounds.push(rounds[1]);
    }
}

#[test]
fn limit_exceeds_the_allowed_downtime_only_after_a_long_wait() {
    let (rounds, budget_us) = ([round(1, 100, 100_000, 20)], 300_000 - FIXED_US - 100);
    let mut progress = progress(&rounds);
    (progress.fixed_us, progress.harvest_us) = (FIXED_US, 100);
    let after = |limit_us, age_us| {
        let earlier = Some(SwitchoverLimit { limit_us, age_us });
        switchover_limit_us(&Policy::default(), &progress, earlier)
    };
    assert_eq!(after(200_000, 250_000), Some(budget_us));
    assert_eq!(after(budget_us, 1_000_000), None);
    assert_eq!(after(budget_us, 2_000_000), Some(2 * budget_us));
}

#[test]
fn small_remainder_on_a_slow_link_respects_the_limit() {
    let mut rounds = vec![round(1, 64, 64_000_000, 0), round(2, 1, 1_000_000, 0)];
    rounds
        .iter_mut()
        .for_each(|round| round.dirty_pages_after = 250);
    let policy = Policy::default();
    assert_eq!(judge(&policy, &progress(&rounds)), Verdict::AnotherRound);
    assert!(needs_throttling(&policy, &progress(&rounds)));
}

#[test]
fn first_request_pauses_a_light_guest() {
    let policy = Policy::default();
    let trajectory = light_guest_on_a_busy_host(&[30, 180, 60, 200, 40, 120]);
    let (rounds, _) = drive(&policy, &trajectory);
    let limit_us = switchover_limit_us(&policy, &progress(&trajectory[..rounds]), None).unwrap();
    assert!(limit_us <= 300_000 - FIXED_US, "{limit_us}");
    // QEMU compares the remainder with what it has just sent in that time.
    let fits =
        |round: &RoundStats| round.dirty_pages_after * round.duration_us < round.pages * limit_us;
    assert!(trajectory[rounds..rounds + 2].iter().any(fits));
}

#[test]
fn large_remainder_gets_a_tight_limit_that_doubles() {
    let rounds = [round(1, 100, 100_000, 20)];
    let limit = |earlier| switchover_limit_us(&Policy::default(), &progress(&rounds), earlier);
    let limit_us = 20_100;
    assert_eq!(limit(None), Some(limit_us));
    let after = |age_us| limit(Some(SwitchoverLimit { limit_us, age_us }));
    assert_eq!((after(100_000), after(250_000)), (None, Some(2 * limit_us)));
}

proptest! {
    /// No input causes a panic.
    #[test]
    fn any_figures_get_a_verdict(
        figures in proptest::collection::vec((any::<u64>(), any::<u64>(), any::<u64>(), any::<u64>()), 0..35),
        harvest_us in any::<u64>(), cap in any::<u64>(), stop_max_ms in any::<u32>(),
        slow_max_percent in any::<u8>(), slowed_percent in any::<u8>(),
    ) {
        let rounds = figures.iter().map(|&(pages, zero_pages, duration_us, dirty_pages_after)| RoundStats {
            number: 1, pages, zero_pages, bytes: 0, duration_us, dirty_pages_after, slowed_percent,
        }).collect::<Vec<_>>();
        let progress = Progress { rounds: &rounds, elapsed_us: 0, harvest_us,
            fixed_us: u64::MAX, bandwidth_max_bytes_s: cap };
        let policy = Policy { stop_max_ms, slow_max_percent, ..Policy::default() };
        let verdict = judge(&policy, &progress);
        let rests = slow_down(&policy, &progress);
        prop_assert!(rests <= slow_max_percent.max(slowed_percent));
        prop_assert!(verdict == Verdict::AnotherRound || !rounds.is_empty());
    }

    /// A stop really meets the downtime limit, the policy gives up only if no round would have met it, and a steady
    /// guest is stopped near the optimum.
    #[test]
    fn steady_guest_stops_near_the_optimum(
        memory_pages in 1_000u64..500_000,
        hot_share in 0.001f64..1.0,
        load in 0.0f64..1.5,
        link_mib_s in 20.0f64..3_000.0,
        latency_us in 50u64..2_000,
    ) {
        let bytes_s = link_mib_s * MIB as f64;
        let guest = Guest {
            memory_pages,
            hot_pages: ((memory_pages as f64 * hot_share) as u64).max(1),
            writes_s: bytes_s / PAGE as f64 * load,
            bytes_s, latency_us,
        };
        let policy = Policy::default();
        let (done, verdict) = guest.copy(&policy);
        let rounds = done.len();
        let trajectory = guest.trajectory(policy.rounds_max.max(rounds as u32));
        let ceiling_us = u64::from(policy.downtime_max_ms) * 1000;
        let real_us = guest.blackout_us(&trajectory[rounds - 1]);
        let best_us = trajectory.iter().map(|r| guest.blackout_us(r)).min().unwrap();
        // Allow for latency and 1 % of rounding, which the prediction ignores.
        let slack_us = 2 * latency_us + ceiling_us / 100;
        match verdict {
            Verdict::Stop(_) => {
                prop_assert!(real_us <= ceiling_us + slack_us, "{real_us} us after {rounds}");
                // If each round removes at least a quarter, only the last small gains are missed.
                if load <= 0.7 {
                    prop_assert!(real_us <= best_us * 2 + slack_us + 2_000,
                        "stopped at {real_us} us where {best_us} us could be had");
                }
            }
            Verdict::GiveUp(_) => prop_assert!(best_us + slack_us >= ceiling_us,
                "gave up though {best_us} us was possible"),
            Verdict::AnotherRound => unreachable!(),
        }
    }
}

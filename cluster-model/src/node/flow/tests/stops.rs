//! Tests the flows that stop a guest or end its monitor.

use super::*;

#[test]
fn stop_is_forced_after_timeout() {
    let (world, vm, token) = taken_over();
    let stop = Act::StopGuest {
        vm,
        token,
        forced: false,
    };
    let mut bench = Bench::new(&world, S, stop);
    bench.seen.monitors = vec![monitor(vm, token, MonitorPhase::Running)];
    let begun = bench.seen.now_ns;
    let ended = bench.run(|_, step, seen| {
        if let Step::Wait { ns, .. } = step {
            seen.now_ns += ns;
        }
        Answer::Done
    });
    assert!(!ended.failed);
    let tail = &bench.steps[bench.steps.len() - 2..];
    assert_eq!(tail, ["stop by force", "refresh"]);
    assert!(bench.seen.now_ns - begun >= STOP_PATIENCE_NS);
    let remarks = bench.flow.take_remarks();
    assert!(
        matches!(remarks[..], [Remark::DidNotStop { vm: of, waited_ns }] if of == vm && waited_ns >= STOP_PATIENCE_NS),
        "{remarks:?}"
    );
    assert_eq!(bench.flow.take_remarks(), vec![], "said once");
}

#[test]
fn timely_stop_logs_no_remark() {
    let (world, vm, token) = taken_over();
    let stop = Act::StopGuest {
        vm,
        token,
        forced: false,
    };
    let mut bench = Bench::new(&world, S, stop);
    bench.seen.monitors = vec![monitor(vm, token, MonitorPhase::Running)];
    let ended = bench.run(|_, step, seen| {
        if matches!(step, Step::Wait { .. }) {
            seen.monitors[0].phase = MonitorPhase::Stopped;
        }
        Answer::Done
    });
    assert!(!ended.failed);
    assert_eq!(bench.flow.take_remarks(), vec![]);
}

#[test]
fn a_monitor_that_has_started_since_the_decision_is_not_killed() {
    let (world, vm, token) = taken_over();
    let kill = Act::Kill {
        vm,
        token,
        nonce: 77,
        why: crate::node::agent::UNSTARTED.into(),
    };
    let mut bench = Bench::new(&world, S, kill);
    bench.seen.monitors = vec![monitor(vm, token, MonitorPhase::Running)];
    assert!(!bench.run(|_, _, _| Answer::Done).failed);
    assert_eq!(bench.steps, ["refresh"]);
}

#[test]
fn late_permit_saves_monitor_from_kill() {
    let (mut world, vm, token) = taken_over();
    let kill = Act::Kill {
        vm,
        token,
        nonce: 77,
        why: "left over".into(),
    };
    let ends = |world: &World, by_now: Option<MonitorPhase>| {
        let mut bench = Bench::new(world, S, kill.clone());
        bench.seen.monitors = vec![monitor(vm, token, MonitorPhase::Ready)];
        let ended = bench.run(|_, step, seen| match (step, by_now) {
            (Step::Refresh { .. }, Some(phase)) => {
                seen.monitors[0].phase = phase;
                Answer::Done
            }
            (Step::Refresh { .. }, None) => {
                Answer::Failed(Failure::new(FailureKind::Host, "no answer"))
            }
            _ => Answer::Done,
        });
        assert!(!ended.failed);
        bench.steps.contains(&"end".to_owned())
    };
    assert!(!ends(&world, Some(MonitorPhase::Running)));
    assert!(ends(&world, Some(MonitorPhase::Ready)));
    assert!(ends(&world, None), "one that does not answer");
    // Once the node has lost ownership, even a running monitor is killed.
    world.lose(S);
    assert!(ends(&world, Some(MonitorPhase::Running)));
}

#[test]
fn failed_kill_cancels_later_actions() {
    let (world, vm, token) = taken_over();
    let acts = vec![
        Act::Kill {
            vm,
            token,
            nonce: 77,
            why: "it failed".into(),
        },
        Act::Release {
            vm,
            expects: token,
            reason: ReleaseReason::Stopped,
        },
    ];
    for fails in [true, false] {
        let work = Work {
            vm,
            acts: acts.clone(),
            kind: Some(FlowKind::Propose),
            failures: 3,
        };
        let mut bench = Bench::under(&world, S, work, Safeguards::ALL);
        bench.seen.monitors = vec![monitor(vm, token, MonitorPhase::Failed)];
        let ended = bench.run(|_, step, _| match step {
            Step::End { .. } if fails => Answer::Failed(Failure::new(FailureKind::Host, "no")),
            _ => Answer::Done,
        });
        assert_eq!(ended.failed, fails);
        assert_eq!(bench.steps.contains(&"release".to_owned()), !fails);
    }
}

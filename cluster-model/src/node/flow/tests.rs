//! Tests the order of each flow's steps and the handling of failures.

mod foreign_claims;
mod migration;
mod preparation;
mod refused_files;
mod stops;

use super::*;
use crate::ids::{MigrationId, SnapshotId};
use crate::node::agent::{Arrival, Ended, FlowKind, MonitorMigration, MonitorPhase, Side};
use crate::node::permit::RunPermit;
use crate::replicated::command::{Command, ReleaseReason};
use crate::safeguards::Safeguard;
use crate::testing::World;

const S: NodeId = NodeId(1);
const D: NodeId = NodeId(2);
const MS: u64 = 1_000_000;

/// A scripted executor that records the steps.
struct Bench {
    flow: Flow,
    seen: FlowContext,
    steps: Vec<String>,
    permit: Option<RunPermit>,
}

fn work(act: Act) -> Work {
    Work {
        vm: act.vm(),
        kind: act.flow_kind(),
        acts: vec![act],
        failures: 0,
    }
}

fn monitor(vm: VmId, token: Token, phase: MonitorPhase) -> MonitorView {
    MonitorView {
        vm,
        token,
        nonce: 77,
        phase,
        said_quiet: phase == MonitorPhase::Quiet,
        writes_unanswered: false,
        write_latency_p999_us: 0,
        stop_asked: false,
        undrained: false,
        reboots: 0,
        to_restart: false,
        snapshots: Vec::new(),
        migration: None,
        failure: None,
        lease_deadline_passed: false,
        attends: Default::default(),
    }
}

impl Bench {
    fn new(world: &World, me: NodeId, act: Act) -> Bench {
        Bench::under(world, me, work(act), Safeguards::ALL)
    }

    fn under(world: &World, me: NodeId, work: Work, safeguards: Safeguards) -> Bench {
        let state = Arc::new(world.state.clone());
        Bench {
            seen: FlowContext {
                lease_deadline_ns: 5_000 * MS,
                state: state.clone(),
                monitors: Vec::new(),
                now_ns: 1_000 * MS,
            },
            flow: Flow::new(me, work, state, safeguards),
            steps: Vec::new(),
            permit: None,
        }
    }

    fn next(&mut self, answer: Answer) -> Next {
        self.seen.now_ns += MS;
        let next = self.flow.next(answer, &self.seen);
        match next {
            Next::Do(Step::Run(permit)) => {
                self.steps.push("run".into());
                self.permit = Some(permit);
                Next::Do(Step::EnsureBroker)
            }
            Next::Do(step) => {
                self.steps.push(name(&step));
                Next::Do(step)
            }
            over => over,
        }
    }

    /// Runs the flow to its end, answering each step with `say`.
    fn run(&mut self, mut say: impl FnMut(&str, &Step, &mut FlowContext) -> Answer) -> Ended {
        let mut answer = Answer::Begin;
        for _ in 0..5_000 {
            match self.next(answer) {
                Next::Over { ended, .. } => return ended,
                Next::Do(step) => {
                    let last = self.steps.last().cloned().unwrap_or_default();
                    answer = say(&last, &step, &mut self.seen);
                }
            }
        }
        panic!("it does not end: {:?}", &self.steps[..20]);
    }
}

fn name(step: &Step) -> String {
    match step {
        Step::Revert { .. } => "revert".into(),
        Step::Merge { .. } => "merge".into(),
        Step::ClaimRetired { .. } => "claim retired".into(),
        Step::CommitRetired { .. } => "commit retired".into(),
        Step::KeepSnapshots { .. } => "keep snapshots".into(),
        Step::TellWishes { .. } => "tell wishes".into(),
        Step::MakeNewDisk { .. } => "make new disk".into(),
        Step::SetDevices { .. } => "set devices".into(),
        Step::CopyDisks { .. } => "copy disks".into(),
        Step::FetchFiles { .. } => "fetch files".into(),
        Step::AskCommit { .. } => "ask commit".into(),
        Step::EnsureBroker => "broker".into(),
        Step::MakeDisks { .. } => "make disks".into(),
        Step::Propose(command) => match &**command {
            Command::Activated { .. } => "activated".into(),
            Command::DisksMade { .. } => "disks made".into(),
            Command::AbortMigration { .. } => "abort".into(),
            Command::Cutover { .. } => "cutover".into(),
            Command::Rekey { .. } => "propose re-key".into(),
            Command::Release { .. } => "release".into(),
            Command::Snapshot {
                change: crate::replicated::state::SnapshotChange::Resumed { .. },
                ..
            } => "resumed".into(),
            other => format!("{other:?}"),
        },
        Step::Claim { token, .. } => format!("claim {token}"),
        Step::Wait { ns, why } => format!("{why:?} {} ms", ns / MS),
        Step::VerifyAndCommit { .. } => "verify".into(),
        Step::LookAtDisks { .. } => "look at disks".into(),
        Step::Build { .. } => "build".into(),
        Step::Built => "built".into(),
        Step::Confirm => "confirm".into(),
        Step::Rekey { token, .. } => format!("re-key {token}"),
        Step::Run(_) => "run".into(),
        Step::End { .. } => "end".into(),
        Step::Stop { forced: false, .. } => "stop".into(),
        Step::Stop { forced: true, .. } => "stop by force".into(),
        Step::Refresh { .. } => "refresh".into(),
        Step::AskReady { .. } => "ask ready".into(),
        Step::Send { .. } => "send".into(),
        Step::CancelSend { .. } => "cancel send".into(),
        Step::Report { .. } => "report".into(),
    }
}

/// Returns a VM with a disk that failed over from `D` to `S`, and must therefore settle.
fn taken_over() -> (World, VmId, Token) {
    let mut world = World::new(3, 4_096);
    let vm = world.create("a", 64);
    let known = world.state.vms.get_mut(&vm).expect("it is there");
    known.spec.overwrite_disks = true;
    world.start(vm, D);
    world.lose(D);
    let token = world.start(vm, S);
    (world, vm, token)
}

fn good(
    world: &World,
    vm: VmId,
    token: Token,
) -> impl FnMut(&str, &Step, &mut FlowContext) -> Answer {
    let state = Arc::new(world.state.clone());
    move |_, step, seen| match step {
        Step::Built => {
            let built = monitor(vm, token, MonitorPhase::Ready);
            seen.monitors = vec![built.clone()];
            Answer::Monitor(built)
        }
        Step::Rekey { token, .. } => {
            let mut rekeyed = seen.monitors[0].clone();
            rekeyed.token = *token;
            seen.monitors = vec![rekeyed.clone()];
            Answer::Monitor(rekeyed)
        }
        Step::Confirm => Answer::Confirmed(state.clone()),
        Step::AskReady { .. } => Answer::Ready(Ready::default()),
        _ => Answer::Done,
    }
}

#[test]
fn monitors_that_read_disks_start_after_the_claim() {
    let steps_when = |change: fn(&mut crate::Vm)| {
        let (mut world, vm, token) = taken_over();
        change(world.state.vms.get_mut(&vm).expect("it is there"));
        let settle = true;
        let mut bench = Bench::new(&world, S, Act::Start { vm, token, settle });
        bench.run(good(&world, vm, token));
        bench.steps.join(", ")
    };
    let steps = steps_when(|vm| vm.spec = crate::testing::pc(|pc| pc.tpm = true));
    assert!(
        steps.contains("verify, build, built, confirm, run"),
        "{steps}"
    );
    let steps = steps_when(|vm| vm.spec.overwrite_disks = false);
    assert!(
        steps.contains("verify, build, built, confirm, run"),
        "{steps}"
    );
    let steps = steps_when(|vm| vm.resumes_from = Some(SnapshotId(1)));
    assert!(
        steps.contains("verify, build, built, resumed, confirm, run"),
        "{steps}"
    );
}

#[test]
fn silent_storage_costs_no_token_or_release() {
    let (world, vm, token) = taken_over();
    let silent = || Answer::Failed(Failure::new(FailureKind::Storage, "no answer"));
    let mut state = world.state.clone();
    for disk in &mut state.vms.get_mut(&vm).expect("it is there").disks {
        disk.made = true;
    }
    let made = World { state, ..world };
    let rekey = Act::Rekey {
        vm,
        expects: token,
        settle: true,
        reason: "a write is in doubt".into(),
    };
    let mut bench = Bench::new(&made, S, rekey);
    let ended = bench.run(|_, _, _| silent());
    assert!(ended.failed && ended.learnt.is_empty());
    assert_eq!(bench.steps, ["look at disks"]);
    let settle = true;
    let mut bench = Bench::new(&made, S, Act::Start { vm, token, settle });
    let mut good = good(&made, vm, token);
    let ended = bench.run(|name, step, seen| match name {
        "verify" => silent(),
        _ => good(name, step, seen),
    });
    assert!(ended.failed && ended.learnt.is_empty(), "{ended:?}");
}

#[test]
fn unknown_disk_token_holds_vm_until_accepted() {
    let mut world = World::new(1, 4_096);
    let vm = world.create("a", 64);
    let last = world.state.token_last;
    world.done(Command::Recover {
        gone: Default::default(),
        heir: None,
        leaves_out: 0,
        says: "it burnt down".into(),
    });
    let token = world.start(vm, S);
    let settle = true;
    let start = Act::Start { vm, token, settle };
    let under = |world: &World, found: Token| {
        let mut bench = Bench::new(world, S, start.clone());
        let mut good = good(world, vm, token);
        let ended = bench.run(|name, step, seen| match step {
            Step::LookAtDisks { .. } => Answer::Newest {
                token: found,
                apart: 1,
            },
            _ => good(name, step, seen),
        });
        (ended, bench.steps)
    };
    let (ended, steps) = under(&world, last);
    assert!(!ended.failed && steps.contains(&"run".into()), "{steps:?}");
    let (mut ended, steps) = under(&world, Token(last.0 + 1));
    assert_eq!(steps, ["broker", "look at disks"]);
    let Some(FlowObservation::StartFailed(_, _, reason)) = ended.learnt.pop() else {
        panic!("{ended:?}");
    };
    world.done(Command::Release {
        vm,
        node: S,
        expects: token,
        reason,
    });
    let held = world.vm(vm).held.clone().expect("it is held");
    assert!(held.contains("vm set a --accept-disks"), "{held}");
    let change = crate::replicated::state::VmChange {
        accept_disks: true,
        ..Default::default()
    };
    world.done(Command::ChangeVm { vm, change });
    let known = world.vm(vm);
    assert!(known.held.is_none() && known.unheard.is_none());
}

#[test]
fn takeover_claims_settles_confirms_then_runs() {
    let (world, vm, token) = taken_over();
    let settle = true;
    let mut bench = Bench::new(&world, S, Act::Start { vm, token, settle });
    let ended = bench.run(good(&world, vm, token));
    assert!(!ended.failed && ended.learnt.is_empty());
    let claim = format!("claim {token}");
    let order: Vec<&str> = bench.steps.iter().map(String::as_str).collect();
    let position = |what: &str| {
        let at = order.iter().position(|step| step.starts_with(what));
        at.unwrap_or_else(|| panic!("no {what} in {order:?}"))
    };
    let must = [
        &claim[..],
        "Settle",
        "verify",
        "confirm",
        "run",
        "activated",
    ];
    assert!(
        must.windows(2)
            .all(|two| position(two[0]) < position(two[1])),
        "{order:?}"
    );
    assert!(
        position("build") < position(&claim),
        "the monitor is built meanwhile"
    );
    let permit = bench.permit.expect("a permit");
    assert_eq!(
        (permit.vm(), permit.token(), permit.nonce()),
        (vm, token, 77)
    );
}

#[test]
fn permit_uses_lease_held_before_confirm() {
    let (world, vm, token) = taken_over();
    let start = Act::Start {
        vm,
        token,
        settle: false,
    };
    let lapses = |safeguards| {
        let mut bench = Bench::under(&world, S, work(start.clone()), safeguards);
        let mut inner = good(&world, vm, token);
        let ended = bench.run(|last, step, seen| {
            // The answer arrives after the old lease has expired and a new one was granted.
            if matches!(step, Step::Confirm) {
                seen.now_ns = 6_000 * MS;
                seen.lease_deadline_ns = 11_000 * MS;
            }
            inner(last, step, seen)
        });
        (ended.failed, bench.permit)
    };
    assert_eq!(lapses(Safeguards::ALL), (true, None));
    let (failed, permit) = lapses(Safeguards::without(Safeguard::LeaseOfTheConfirm));
    assert!(!failed && permit.is_some(), "the mutant would run it");
}

#[test]
fn failed_claim_ends_start_and_monitor() {
    let (world, vm, token) = taken_over();
    let start = Act::Start {
        vm,
        token,
        settle: false,
    };
    for (kind, counts) in [
        (FailureKind::Burnt, false),
        (FailureKind::RefusedForGood, true),
    ] {
        let mut bench = Bench::new(&world, S, start.clone());
        let mut inner = good(&world, vm, token);
        let ended = bench.run(|last, step, seen| match step {
            Step::Claim { .. } => Answer::Failed(Failure::new(kind, "no")),
            _ => inner(last, step, seen),
        });
        let tail = &bench.steps[bench.steps.len() - 2..];
        assert_eq!(tail, ["built", "end"], "{:?}", bench.steps);
        assert!(ended.failed && bench.permit.is_none());
        let reason = ReleaseReason::StartFailed("no".into());
        let expected = vec![FlowObservation::StartFailed(vm, token, reason)];
        assert_eq!(ended.learnt, if counts { expected } else { Vec::new() });
    }
}

#[test]
fn host_failure_counts_but_log_failure_does_not() {
    let (world, vm, token) = taken_over();
    let start = Act::Start {
        vm,
        token,
        settle: false,
    };
    for (fails, kind, counts) in [
        ("confirm", FailureKind::Log, false),
        ("built", FailureKind::Host, true),
        ("verify", FailureKind::Host, true),
    ] {
        let start = match (&start, fails) {
            (Act::Start { vm, token, .. }, "verify") => Act::Start {
                vm: *vm,
                token: *token,
                settle: true,
            },
            (start, _) => start.clone(),
        };
        let mut bench = Bench::new(&world, S, start);
        let mut inner = good(&world, vm, token);
        let ended = bench.run(|last, step, seen| {
            if last == fails {
                Answer::Failed(Failure::new(kind, "no"))
            } else {
                inner(last, step, seen)
            }
        });
        assert!(ended.failed, "{fails}");
        assert_eq!(!ended.learnt.is_empty(), counts, "{fails}");
    }
}

#[test]
fn monitor_gets_only_a_confirmed_token() {
    let (mut world, vm, token) = taken_over();
    let act = Act::TakeUpToken {
        vm,
        token,
        settle: false,
        nonce: 77,
    };
    let mut bench = Bench::new(&world, S, act);
    bench.seen.monitors = vec![monitor(vm, Token(1), MonitorPhase::Frozen)];
    // Meanwhile the node is declared lost, and no longer owns the VM.
    world.lose(S);
    let ended = bench.run(good(&world, vm, token));
    assert!(ended.failed && bench.permit.is_none());
    assert!(
        !bench.steps.iter().any(|step| step.starts_with("re-key")),
        "{:?}",
        bench.steps
    );
}

#[test]
fn settle_time_is_ten_times_write_latency() {
    let (world, vm, token) = taken_over();
    let act = Act::TakeUpToken {
        vm,
        token,
        settle: true,
        nonce: 77,
    };
    let mut slow = monitor(vm, Token(1), MonitorPhase::Frozen);
    slow.write_latency_p999_us = 10_000_000;
    let mut bench = Bench::new(&world, S, act);
    bench.seen.monitors = vec![slow];
    bench.run(good(&world, vm, token));
    let settles = |step: &String| step.starts_with("Settle") && step.ends_with(" 100000 ms");
    assert!(bench.steps.iter().any(settles), "{:?}", bench.steps);
}

#[test]
fn frozen_monitor_thaws_but_ready_does_not() {
    let (world, vm, token) = taken_over();
    let thaw = Act::Thaw {
        vm,
        token,
        nonce: 77,
    };
    for (phase, thaws) in [(MonitorPhase::Frozen, true), (MonitorPhase::Ready, false)] {
        let mut bench = Bench::new(&world, S, thaw.clone());
        bench.seen.monitors = vec![monitor(vm, token, phase)];
        let ended = bench.run(good(&world, vm, token));
        assert_eq!((ended.failed, bench.permit.is_some()), (!thaws, thaws));
    }
}

#[test]
fn running_vm_is_not_rekeyed() {
    let (world, vm, token) = taken_over();
    let rekey = Act::Rekey {
        vm,
        expects: token,
        settle: false,
        reason: "refused".into(),
    };
    for (phase, asks) in [
        (MonitorPhase::Running, false),
        (MonitorPhase::Refused, true),
    ] {
        let mut bench = Bench::new(&world, S, rekey.clone());
        bench.seen.monitors = vec![monitor(vm, token, MonitorPhase::Refused)];
        let ended = bench.run(|_, step, seen| {
            if matches!(step, Step::Refresh { .. }) {
                seen.monitors[0].phase = phase;
            }
            Answer::Done
        });
        assert!(!ended.failed);
        let asked = bench.steps.contains(&"propose re-key".to_owned());
        assert_eq!(asked, asks, "{:?}", bench.steps);
    }
}

/// Starts migrating a running VM from `S` to `D`.
fn migrating() -> (World, VmId, MigrationId, Token) {
    let mut world = World::new(3, 4_096);
    let vm = world.running("a", 64, S);
    let (migration, reserved) = world.migrate(vm, D);
    (world, vm, migration, reserved)
}

#[test]
fn failure_backoff_doubles_up_to_limit() {
    let (world, vm, token) = taken_over();
    let pause = |failures| {
        let work = Work {
            failures,
            ..work(Act::Activated { vm, token })
        };
        let mut bench = Bench::under(&world, S, work, Safeguards::ALL);
        let Next::Do(_) = bench.next(Answer::Begin) else {
            panic!("a step");
        };
        let failure = Failure::new(FailureKind::Log, "no");
        match bench.next(Answer::Failed(failure)) {
            Next::Over { pause_ns, .. } => pause_ns / MS,
            Next::Do(step) => panic!("{step:?}"),
        }
    };
    assert_eq!(
        [pause(0), pause(1), pause(4), pause(30)],
        [50, 100, 800, 2_000]
    );
}

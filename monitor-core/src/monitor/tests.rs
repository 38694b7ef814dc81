//! What a monitor obeys, on a machine without a hypervisor.

use std::sync::atomic::Ordering;

use cluster_model::ids::{LogIndex, VmId};
use cluster_model::replicated::state::{OnEnd, Pressed, Wish};
use proto::machine_file::MachineWishes;

use crate::gate::GateRefused;
use crate::hypervisor::{Disk, MachineEvent};
use crate::permit::Offered;
use crate::testing::{self, FakeMachine, TOKEN, VM, config};

use super::events::REBOOTS_MAX;
use super::*;

/// A lease that no test outlives.
pub(super) const LEASE_NS: u64 = 600_000_000_000;

/// A permit under `token`.
pub(super) fn permit(monitor: &Monitor, token: u32) -> Offered {
    Offered {
        vm: VM,
        token: Token(token),
        log_index: LogIndex(1),
        deadline_ns: clock::boottime_ns() + LEASE_NS,
        nonce: monitor.nonce,
        session: 1,
    }
}

/// A deadline of the life that registered by entry `session`.
pub(super) fn deadline(monitor: &Monitor, deadline_ns: u64, session: u64) -> NewDeadline {
    NewDeadline {
        nonce: monitor.nonce,
        deadline_ns,
        session,
    }
}

/// A monitor whose guest runs until then.
pub(super) async fn running_until(deadline_ns: u64) -> (Arc<Monitor>, Arc<FakeMachine>) {
    let (monitor, machine) = testing::monitor(config(None));
    let permit = Offered {
        deadline_ns,
        ..permit(&monitor, TOKEN.0)
    };
    monitor.run(&permit).await.unwrap();
    (monitor, machine)
}

/// A monitor whose guest runs.
pub(super) async fn running() -> (Arc<Monitor>, Arc<FakeMachine>) {
    running_until(clock::boottime_ns() + LEASE_NS).await
}

pub(super) async fn until(monitor: &Monitor, phase: Phase) {
    let mut changes = monitor.watch();
    let there = async {
        while monitor.lock().phase != phase {
            changes.changed().await.unwrap();
        }
    };
    let there = tokio::time::timeout(Duration::from_secs(60), there).await;
    assert!(there.is_ok(), "{}, not {phase}", monitor.lock().phase);
}

fn runs(machine: &FakeMachine) -> bool {
    let runs = machine.guest.runs.load(Ordering::SeqCst);
    assert_eq!(runs, !machine.disk.is_held(), "disks go with the guest");
    runs
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_is_let_go_by_no_permit_but_the_right_one() {
    let (monitor, machine) = testing::monitor(config(None));
    let good = permit(&monitor, TOKEN.0);
    let wrong = [
        Offered {
            vm: VmId(2),
            ..good
        },
        Offered {
            nonce: good.nonce ^ 2,
            ..good
        },
        Offered {
            token: Token(TOKEN.0 - 1),
            ..good
        },
        Offered {
            deadline_ns: clock::boottime_ns(),
            ..good
        },
    ];
    for wrong in wrong {
        let refused = monitor.run(&wrong).await;
        assert!(
            matches!(refused, Err(RunError::Permit(_))),
            "{wrong:?}: {refused:?}"
        );
        assert!(!runs(&machine));
    }
    monitor.run(&good).await.unwrap();
    assert!(runs(&machine));
    // A newer token was seen: the older one is no permit any more, though the disks are still under it.
    let newer = Offered {
        token: Token(TOKEN.0 + 1),
        ..good
    };
    for late in [newer, good] {
        assert!(matches!(monitor.run(&late).await, Err(RunError::Permit(_))));
    }
    assert_eq!(machine.guest.let_go.load(Ordering::SeqCst), 1);
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_freezes_at_its_deadline_without_being_told_and_only_a_permit_thaws_it() {
    let (monitor, machine) = running_until(clock::boottime_ns() + 100_000_000).await;
    until(&monitor, Phase::Frozen).await;
    assert!(!runs(&machine));
    let later = deadline(&monitor, clock::boottime_ns() + LEASE_NS, 1);
    assert_eq!(monitor.extend(TOKEN, later).unwrap(), Phase::Frozen);
    assert!(!runs(&machine));
    monitor.run(&permit(&monitor, TOKEN.0)).await.unwrap();
    assert!(runs(&machine));
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permit_of_an_earlier_life_of_clusterd_than_the_one_that_shortened_is_refused() {
    let (monitor, machine) = running().await;
    let moved = deadline(&monitor, clock::boottime_ns() + 2 * LEASE_NS, 7);
    monitor.shorten(moved).unwrap();
    let deadline_ns = machine.gate().deadline_ns();
    let late = Offered {
        deadline_ns: deadline_ns + LEASE_NS,
        session: 6,
        ..permit(&monitor, TOKEN.0)
    };
    let refused = monitor.run(&late).await;
    assert!(
        matches!(refused, Err(RunError::Gate(GateRefused::EarlierLife(_)))),
        "{refused:?}"
    );
    assert_eq!(machine.gate().deadline_ns(), deadline_ns, "no moment more");
    monitor.run(&Offered { session: 7, ..late }).await.unwrap();
    assert_eq!(machine.gate().deadline_ns(), late.deadline_ns);
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_said_quiet_runs_after_a_re_key_and_a_permit_and_after_nothing_less() {
    let (monitor, machine) = running().await;
    monitor.step(Event::StopForCutover).unwrap();
    machine.gate().stop_vcpus().unwrap();
    assert!(machine.gate().hold());
    monitor.step(Event::SaidQuiet).unwrap();
    monitor.lock().said_quiet = true;
    for _ in 0..2 {
        assert!(monitor.run(&permit(&monitor, TOKEN.0)).await.is_err());
    }
    let later = deadline(&monitor, clock::boottime_ns() + 2 * LEASE_NS, 1);
    assert_eq!(
        monitor.extend(TOKEN, later).unwrap(),
        Phase::Quiet { rekeyed: false }
    );
    monitor.freeze(Event::LeaseLapsed);
    assert!(
        monitor.stop(None, false).await.is_err(),
        "what it holds is not its own to flush"
    );
    assert_eq!(monitor.lock().phase, Phase::Quiet { rekeyed: false });
    assert!(!runs(&machine));

    monitor.rekey(Token(6), monitor.nonce).await.unwrap();
    assert!(!runs(&machine));
    assert!(monitor.lock().said_quiet);
    monitor.run(&permit(&monitor, 6)).await.unwrap();
    assert!(runs(&machine));
    assert!(!monitor.lock().said_quiet);
    monitor.end().await;
}

/// Waits until the guest has rebooted so often.
pub(super) async fn rebooted(monitor: &Monitor, times: u32) {
    let mut changes = monitor.watch();
    let there = async {
        while monitor.lock().reboots != times {
            changes.changed().await.unwrap();
        }
    };
    let there = tokio::time::timeout(Duration::from_secs(60), there).await;
    assert!(there.is_ok(), "{} reboots", monitor.lock().reboots);
}

#[tokio::test]
async fn a_guest_that_reboots_goes_on_under_its_permit_and_one_that_switches_itself_off_does_not() {
    let (monitor, machine) = running().await;
    for times in 1..=3 {
        machine.guest.say(MachineEvent::Reset);
        rebooted(&monitor, times).await;
        assert!(machine.guest.runs.load(Ordering::SeqCst));
        assert_eq!(monitor.lock().phase, Phase::Running);
    }
    machine.guest.say(MachineEvent::ShutDown);
    until(&monitor, Phase::Stopped).await;
    assert!(!monitor.status().to_restart);
    monitor.end().await;
}

#[tokio::test]
async fn a_guest_that_cannot_reboot_where_it_is_stops_to_be_started_anew() {
    let (monitor, machine) = running().await;
    machine.cannot_reset.store(true, Ordering::SeqCst);
    machine.guest.say(MachineEvent::Reset);
    until(&monitor, Phase::Stopped).await;
    let status = monitor.status();
    assert!(status.to_restart && !status.undrained && !status.stop_asked);
    monitor.end().await;
}

#[tokio::test]
async fn a_guest_that_only_reboots_has_crashed() {
    let (monitor, machine) = running().await;
    for times in 1..=REBOOTS_MAX {
        machine.guest.say(MachineEvent::Reset);
        rebooted(&monitor, times as u32).await;
    }
    machine.guest.say(MachineEvent::Reset);
    until(&monitor, Phase::Failed).await;
    assert!(monitor.lock().failure.contains("reboot loop"));
    monitor.end().await;
}

#[tokio::test]
async fn a_machine_that_is_to_stay_off_after_a_reboot_does() {
    let config = MonitorConfig {
        on_reboot: OnEnd::Stop,
        ..config(None)
    };
    let (monitor, machine) = testing::monitor(config);
    monitor.run(&permit(&monitor, TOKEN.0)).await.unwrap();
    machine.guest.say(MachineEvent::Reset);
    until(&monitor, Phase::Stopped).await;
    assert!(!monitor.status().to_restart);
    monitor.end().await;
}

fn wish(wish: Wish, entry: u64) -> MachineWishes {
    let mut wanted = MachineWishes::default();
    let entry = LogIndex(entry);
    wanted.wishes.since = entry;
    wanted.wishes.paused = wish == Wish::Pause;
    wanted.wishes.pressed = (wish == Wish::Reset).then_some(Pressed {
        wish,
        entry,
        at_ms: 0,
    });
    wanted
}

async fn tell(monitor: &Monitor, wanted: MachineWishes) -> Result<(), ActionError> {
    monitor.take_wishes((TOKEN, monitor.nonce), &wanted).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wish_that_is_told_twice_or_late_is_carried_out_once() {
    let (monitor, machine) = running().await;
    for (what, entry) in [(Wish::Reset, 5), (Wish::Reset, 5), (Wish::Pause, 4)] {
        tell(&monitor, wish(what, entry)).await.expect("heard");
    }
    assert_eq!((monitor.status().reboots, runs(&machine)), (1, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_wish_lets_a_frozen_guest_go_and_no_permit_a_paused_one() {
    let (monitor, machine) = running_until(clock::boottime_ns() + 1_000_000_000).await;
    tell(&monitor, wish(Wish::Pause, 1)).await.expect("heard");
    until(&monitor, Phase::Frozen).await;
    assert!(tell(&monitor, wish(Wish::Resume, 2)).await.is_err());
    monitor
        .run(&permit(&monitor, TOKEN.0))
        .await
        .expect("a permit");
    assert!(!machine.guest.runs.load(Ordering::SeqCst));
    tell(&monitor, wish(Wish::Resume, 2)).await.expect("heard");
    assert!(runs(&machine));
}

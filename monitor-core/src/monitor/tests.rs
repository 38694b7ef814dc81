//! Tests permits, leases and guest events on a fake VM.

use std::sync::atomic::Ordering;

use cluster_model::SnapshotKind;
use cluster_model::ids::{LogIndex, SnapshotId, VmId};
use cluster_model::replicated::state::{OnEnd, OneShotPowerAction, PowerAction};
use host_util::testing::PATIENCE;
use proto::machine_file::MachineWishes;
use storage_disk::disk::RekeyReason;

use crate::gate::GateRefused;
use crate::hypervisor::{Disk, MachineEvent};
use crate::permit::Offered;
use crate::testing::{self, FakeMachine, TOKEN, VM, config};

use super::events::REBOOTS_MAX;
use super::snapshots::ActiveSnapshot;
use super::*;

/// A lease that no test outlives.
pub(super) const LEASE_NS: u64 = 600_000_000_000;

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

/// Builds a deadline from the incarnation `session`.
pub(super) fn deadline(monitor: &Monitor, deadline_ns: u64, session: u64) -> NewDeadline {
    NewDeadline {
        nonce: monitor.nonce,
        deadline_ns,
        session,
    }
}

pub(super) async fn running() -> (Arc<Monitor>, Arc<FakeMachine>) {
    let (monitor, machine) = testing::monitor(config(None));
    monitor.run(&permit(&monitor, TOKEN.0)).await.unwrap();
    (monitor, machine)
}

/// Moves the lease deadline into the past. The gate's thread then closes the gate.
pub(super) fn expire(monitor: &Monitor) {
    monitor.shorten(deadline(monitor, 1, 1)).unwrap();
}

pub(super) async fn until(monitor: &Monitor, phase: Phase) {
    let mut changes = monitor.watch();
    let there = async {
        while monitor.lock().phase != phase {
            changes.changed().await.unwrap();
        }
    };
    let there = tokio::time::timeout(PATIENCE, there).await;
    assert!(there.is_ok(), "{}, not {phase}", monitor.lock().phase);
}

fn runs(machine: &FakeMachine) -> bool {
    let runs = machine.guest.runs.load(Ordering::SeqCst);
    assert_eq!(runs, !machine.disk.is_held(), "disks go with the guest");
    runs
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_valid_permit_starts_the_guest() {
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
    // Seeing a newer token invalidates the older one, although the disks still use it.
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
async fn expired_lease_freezes_until_a_permit() {
    let (monitor, machine) = running().await;
    expire(&monitor);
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
async fn stale_incarnation_permit_is_rejected() {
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
async fn quiet_vm_needs_a_rekey_and_a_permit() {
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

pub(super) async fn rebooted(monitor: &Monitor, times: u32) {
    let mut changes = monitor.watch();
    let there = async {
        while monitor.lock().reboots != times {
            changes.changed().await.unwrap();
        }
    };
    let there = tokio::time::timeout(PATIENCE, there).await;
    assert!(there.is_ok(), "{} reboots", monitor.lock().reboots);
}

#[tokio::test]
async fn reboot_keeps_running_and_poweroff_stops() {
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
async fn failed_reset_requests_a_restart() {
    let (monitor, machine) = running().await;
    machine.cannot_reset.store(true, Ordering::SeqCst);
    machine.guest.say(MachineEvent::Reset);
    until(&monitor, Phase::Stopped).await;
    let status = monitor.status();
    assert!(status.to_restart && !status.undrained && !status.stop_asked);
    monitor.end().await;
}

#[tokio::test]
async fn reboot_loop_counts_as_a_crash() {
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
async fn on_reboot_stop_keeps_the_vm_off() {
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

fn requests(action: PowerAction, entry: u64) -> MachineWishes {
    let mut wanted = MachineWishes::default();
    let entry = LogIndex(entry);
    wanted.wishes.since = entry;
    wanted.wishes.paused = action == PowerAction::Pause;
    wanted.wishes.pressed = (action == PowerAction::Reset).then_some(OneShotPowerAction {
        wish: action,
        entry,
        at_ms: 0,
    });
    wanted
}

async fn tell(monitor: &Monitor, wanted: MachineWishes) -> Result<(), ActionError> {
    monitor.take_wishes((TOKEN, monitor.nonce), &wanted).await
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_or_late_actions_apply_once() {
    let (monitor, machine) = running().await;
    for (what, entry) in [
        (PowerAction::Reset, 5),
        (PowerAction::Reset, 5),
        (PowerAction::Pause, 4),
    ] {
        tell(&monitor, requests(what, entry)).await.expect("heard");
    }
    assert_eq!((monitor.status().reboots, runs(&machine)), (1, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unapplied_change_is_reported_until_it_applies() {
    let (monitor, _machine) = running().await;
    monitor.lock().unapplied = Some("no bridge".into());
    // A memory snapshot ends like this.
    monitor.note_outcome(Ok(()));
    assert_eq!(monitor.status().could_not, "no bridge");
    tell(&monitor, requests(PowerAction::Resume, 5))
        .await
        .expect("heard");
    assert_eq!(monitor.status().could_not, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_follows_routes_that_arrive_while_it_waits_for_writes() {
    let (monitor, machine) = running().await;
    let disks = monitor.machine.current_disks();
    let writes = disks[0].cow_disk().pause_writes().await.unwrap();
    let wanted = [ActiveSnapshot {
        id: SnapshotId(1),
        keeps: SnapshotKind::Contents,
        files: vec!["disk.snap".into()],
        memory: false,
    }];
    let mut kept = std::pin::pin!(monitor.keep_snapshots((TOKEN, monitor.nonce), 1, &wanted, &[]));
    assert!(futures::poll!(&mut kept).is_pending());
    monitor
        .take_ways(monitor.nonce, &StorageRoutes::new())
        .unwrap();
    drop(writes);
    kept.await.unwrap();
    assert!(machine.snapshot_file.has_routes.load(Ordering::SeqCst));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_file_that_no_disk_uses_follows_the_routes() {
    let (monitor, machine) = running().await;
    let _file = monitor.open_file(0, "disk.snap", TOKEN).await.unwrap();
    monitor
        .take_ways(monitor.nonce, &StorageRoutes::new())
        .unwrap();
    assert!(machine.snapshot_file.has_routes.load(Ordering::SeqCst));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_memory_file_follows_the_routes() {
    let (monitor, machine) = running().await;
    monitor
        .take_ways(monitor.nonce, &StorageRoutes::new())
        .unwrap();
    let snapshot = ActiveSnapshot {
        id: SnapshotId(1),
        keeps: SnapshotKind::Contents,
        files: vec!["disk.snap".into(), "memory.snap".into()],
        memory: true,
    };
    // The fake machine cannot save its memory, but the file is opened first.
    monitor.save_memory(&snapshot, TOKEN).await.unwrap_err();
    assert!(machine.snapshot_file.has_routes.load(Ordering::SeqCst));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_medium_follows_earlier_routes() {
    let (monitor, machine) = running().await;
    monitor
        .take_ways(monitor.nonce, &StorageRoutes::new())
        .unwrap();
    machine.medium.has_routes.store(false, Ordering::SeqCst);
    tell(&monitor, requests(PowerAction::Reset, 1))
        .await
        .unwrap();
    assert!(machine.medium.has_routes.load(Ordering::SeqCst));
}

#[tokio::test(flavor = "multi_thread")]
async fn pause_and_freeze_are_independent() {
    let (monitor, machine) = running().await;
    tell(&monitor, requests(PowerAction::Pause, 1))
        .await
        .expect("heard");
    expire(&monitor);
    until(&monitor, Phase::Frozen).await;
    assert!(
        tell(&monitor, requests(PowerAction::Resume, 2))
            .await
            .is_err()
    );
    monitor
        .run(&permit(&monitor, TOKEN.0))
        .await
        .expect("a permit");
    assert!(!machine.guest.runs.load(Ordering::SeqCst));
    tell(&monitor, requests(PowerAction::Resume, 2))
        .await
        .expect("heard");
    assert!(runs(&machine));
}

async fn needs_rekey(monitor: &Monitor, machine: &FakeMachine, reason: RekeyReason) {
    let writes_unanswered = true;
    let state = DiskState::NeedsRekey {
        reason,
        writes_unanswered,
    };
    machine.disk.status.send_modify(|it| it.state = state);
    until(monitor, Phase::Refused { rekeyed: false }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rekey_holds_only_the_disks() {
    let (monitor, machine) = running().await;
    for token in TOKEN.0 + 1..=TOKEN.0 + 100 {
        needs_rekey(&monitor, &machine, RekeyReason::VerifierChanged).await;
        monitor.check_call(Token(token), None, false).unwrap();
        let later = deadline(&monitor, clock::boottime_ns() + LEASE_NS, 1);
        monitor.extend(Token(token - 1), later).unwrap();
        monitor.rekey(Token(token), monitor.nonce).await.unwrap();
        assert!(machine.disk.is_held() && monitor.status().runs_without_disks);
        monitor.run(&permit(&monitor, token)).await.unwrap();
        assert!(runs(&machine));
    }
    assert_eq!(machine.guest.let_go.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_without_disks_stops_when_rejected_or_at_its_deadline() {
    let (monitor, machine) = running().await;
    let status = storage_disk::nfs::Status::NFS3ERR_ACCES;
    needs_rekey(&monitor, &machine, RekeyReason::Refused { status }).await;
    assert!(!runs(&machine));

    let (monitor, machine) = running().await;
    needs_rekey(&monitor, &machine, RekeyReason::VerifierChanged).await;
    let mut changes = monitor.watch();
    expire(&monitor);
    while machine.gate().is_open() {
        let changed = tokio::time::timeout(PATIENCE, changes.changed()).await;
        changed.unwrap().unwrap();
    }
    assert!(!runs(&machine) && !machine.gate().resume(clock::boottime_ns()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_announced_claim_does_not_pause_the_guest() {
    let (monitor, machine) = running().await;
    monitor.expect_rekey(TOKEN).await;
    let status = storage_disk::nfs::Status::NFS3ERR_ACCES;
    needs_rekey(&monitor, &machine, RekeyReason::Refused { status }).await;
    monitor.check_disks();
    assert!(machine.disk.is_held() && machine.guest.runs.load(Ordering::SeqCst));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poweroff_during_a_rekey_is_a_clean_stop() {
    let (monitor, machine) = running().await;
    monitor.expect_rekey(TOKEN).await;
    *machine.guest.said.lock().unwrap() = Some(MachineEvent::ShutDown);
    monitor.guest_ended(MachineEvent::ShutDown).await;
    monitor.rekey(Token(6), monitor.nonce).await.unwrap();
    monitor.run(&permit(&monitor, 6)).await.unwrap();
    until(&monitor, Phase::Stopped).await;
    assert!(!monitor.status().undrained);
}

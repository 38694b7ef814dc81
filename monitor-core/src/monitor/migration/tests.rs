//! Tests the source's *quiet* promise against concurrent phase changes, the destination's status, and one complete
//! migration.

use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use cluster_model::ids::Token;
use host_util::testing::wait_until_blocking;
use migration_core::{MachineSource, ReceiveStatus, Ticket};
use proto::monitor as wire;

use super::super::tests::{LEASE_NS, deadline, expire, permit, rebooted, running, until};
use super::super::*;
use super::source::Source;
use crate::hypervisor::{Disk, MachineEvent};
use crate::testing;

#[tokio::test(flavor = "multi_thread")]
async fn reset_after_quiet_applies_after_abort() {
    let (monitor, machine) = running().await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    source.drain_disks().await.unwrap();
    source.mark_quiet().unwrap();
    // The guest requested this just before the pause, and the event arrives now.
    machine.guest.say(MachineEvent::Reset);
    let saved = source.save_device_state().await.unwrap();
    assert_eq!(saved, b"Some(Reset)");
    assert_eq!(monitor.lock().phase, Phase::Quiet { rekeyed: false });

    monitor.rekey(Token(7), monitor.nonce).await.unwrap();
    monitor.run(&permit(&monitor, 7)).await.unwrap();
    rebooted(&monitor, 1).await;
    assert!(machine.guest.runs.load(Ordering::SeqCst));
    assert_eq!(monitor.lock().phase, Phase::Running);
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_during_cutover_applies_after_abort() {
    let (monitor, machine) = running().await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    machine.guest.say(MachineEvent::ShutDown);
    // The request does not disturb the drain. The attempt fails afterwards.
    source.drain_disks().await.unwrap();
    assert_eq!(monitor.lock().phase, Phase::Stopping);
    monitor.give_up_cutover().await;
    until(&monitor, Phase::Stopped).await;
    assert!(!monitor.lock().undrained, "in order, as by request");
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_cutover_announces_the_vm() {
    let (monitor, machine) = running().await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    let before = *machine.announced.borrow();
    monitor.give_up_cutover().await;
    let mut announced = machine.announced.subscribe();
    announced.wait_for(|times| *times > before).await.unwrap();
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_acknowledged_write_prevents_pause() {
    let (monitor, machine) = running().await;
    let source = Source::new(monitor.clone(), (), None);
    let says = |unpromised| {
        let reason = "the volume is full".to_owned();
        machine.disk.status.send_modify(|status| {
            status.state = DiskState::Stalled { reason, unpromised };
        });
    };
    says(false);
    let refused = source.pause().await.unwrap_err();
    assert!(refused.to_string().contains("was not paused"), "{refused}");
    assert_eq!(monitor.lock().phase, Phase::Running);
    // Unacknowledged writes migrate with the VM.
    says(true);
    source.pause().await.unwrap();
    source.drain_disks().await.unwrap();
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_expiry_during_drain_prevents_quiet() {
    let (monitor, machine) = running().await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    expire(&monitor);
    let disks = machine.disks();
    until(&monitor, Phase::Frozen).await;
    assert!(disks.iter().all(|disk| disk.is_held()));
    assert!(source.drain_disks().await.is_err());
    assert!(source.mark_quiet().is_err());
    // A permit is enough to thaw the VM, as after any lease expiry.
    monitor.run(&permit(&monitor, 5)).await.unwrap();
    assert!(disks.iter().all(|disk| !disk.is_held()));
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_during_drain_prevents_quiet() {
    let (monitor, machine) = running().await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    assert_eq!(monitor.lock().phase, Phase::Stopping);

    // The VM is re-keyed and resumed before the drain checks the phase.
    monitor.freeze(Event::DiskRefused);
    monitor.rekey(Token(7), monitor.nonce).await.unwrap();
    monitor.run(&permit(&monitor, 7)).await.unwrap();
    let drained = source.drain_disks().await;
    assert!(drained.is_err(), "drained under a running guest");
    let disks = machine.disks();
    assert!(disks.iter().all(|disk| !disk.is_held()));
    assert!(source.mark_quiet().is_err());
    {
        let state = monitor.lock();
        assert_eq!((state.phase, state.said_quiet), (Phase::Running, false));
        assert!(state.cutover_permit.is_none());
    }

    // The failure does not affect the next attempt.
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    source.drain_disks().await.unwrap();
    assert!(disks.iter().all(|disk| disk.is_held()));
    source.mark_quiet().unwrap();
    {
        let state = monitor.lock();
        assert_eq!(state.phase, Phase::Quiet { rekeyed: false });
        assert!(state.said_quiet && state.cutover_permit.is_none());
    }
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_cutover_uses_the_extended_lease() {
    let (monitor, machine) = running().await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    let extended_ns = clock::boottime_ns() + 2 * LEASE_NS;
    let later = deadline(&monitor, extended_ns, 1);
    monitor.extend(Token(5), later).unwrap();
    monitor.give_up_cutover().await;
    assert_eq!(monitor.lock().phase, Phase::Running);
    assert!(machine.guest.runs.load(Ordering::SeqCst));
    assert_eq!(machine.gate().deadline_ns(), extended_ns);
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_cutover_obeys_a_shortened_lease() {
    let (monitor, machine) = running().await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    source.drain_disks().await.unwrap();
    monitor.shorten(deadline(&monitor, 1, 9)).unwrap();
    monitor.give_up_cutover().await;
    assert_eq!(monitor.lock().phase, Phase::Frozen);
    assert!(!machine.guest.runs.load(Ordering::SeqCst));
    assert!(machine.disk.is_held());
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn migrated_vm_runs_only_with_a_permit() {
    let (source, machine) = running().await;
    let pattern = |at: usize| (at / 4096 % 7 * 31) as u8;
    {
        let mut memory = machine.memory.0.lock().unwrap();
        memory
            .iter_mut()
            .enumerate()
            .for_each(|(at, byte)| *byte = pattern(at));
    }
    let (id, ticket) = (MigrationId(7), Ticket([9; 32]));
    let (destination, arrived) = testing::monitor(testing::config(Some((id, ticket))));
    destination.receive().await.unwrap();
    let status = destination.status();
    destination
        .expect_source(id, &source.status().channel_fingerprint)
        .unwrap();
    let request = wire::SendMigrationRequest {
        migration_id: 7,
        addresses: status.incoming_addresses,
        ticket: ticket.0.to_vec(),
        destination_fingerprint: status.channel_fingerprint,
        ..Default::default()
    };
    source
        .send(SendRequest::try_from(&request).unwrap())
        .unwrap();
    until(&destination, Phase::Complete).await;
    assert!(source.status().said_quiet);
    assert!(!machine.guest.runs.load(Ordering::SeqCst));
    assert!(!arrived.guest.runs.load(Ordering::SeqCst));
    {
        let memory = arrived.memory.0.lock().unwrap();
        assert!(
            memory
                .iter()
                .enumerate()
                .all(|(at, byte)| *byte == pattern(at))
        );
    }
    destination.run(&permit(&destination, 5)).await.unwrap();
    assert!(arrived.guest.runs.load(Ordering::SeqCst));
    arrived
        .announced
        .subscribe()
        .wait_for(|times| *times > 0)
        .await
        .unwrap();
    destination.end().await;
    source.end().await;
}

/// Starts a thread, and returns once it sleeps.
fn spawn_blocked(work: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    let (send_path, path) = std::sync::mpsc::channel();
    let thread = std::thread::spawn(move || {
        let stat = std::fs::canonicalize("/proc/thread-self/stat");
        send_path.send(stat.unwrap()).unwrap();
        work();
    });
    let stat = path.recv().unwrap();
    let sleeps = || Ok(std::fs::read_to_string(&stat)?.rfind(") S "));
    wait_until_blocking("the thread blocks", sleeps).unwrap();
    thread
}

#[test]
fn reading_the_stage_never_blocks_the_engine() {
    let (engine, status) = watch::channel(ReceiveStatus::default());
    let expected = Default::default();
    let migration = super::Migration {
        id: MigrationId(7),
        side: super::Side::Receiving { status, expected },
        in_place: false,
        permit_ns: 0,
        running_ns: 0,
    };
    // A reader and the next update queue behind this update. The lock is fair, so that update is already pending when
    // the reader gets its first borrow.
    let (next, mut threads) = (engine.clone(), Vec::new());
    engine.send_modify(|_| {
        threads.push(spawn_blocked(move || _ = migration.stage()));
        threads.push(spawn_blocked(move || next.send_modify(|it| it.round = 2)));
    });
    let have_ended = || Ok(threads.iter().all(JoinHandle::is_finished).then_some(()));
    wait_until_blocking("the reader and the engine continue", have_ended).unwrap();
    assert_eq!(engine.borrow().round, 2);
}

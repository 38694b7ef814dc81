//! What a source may still promise once something else has moved its machine on, and a whole migration.

use std::sync::atomic::Ordering;

use cluster_model::ids::Token;
use migration_core::{MachineSource, Ticket};
use proto::monitor as wire;

use super::super::tests::{LEASE_NS, deadline, permit, rebooted, running, running_until, until};
use super::super::*;
use super::source::Source;
use crate::hypervisor::{Disk, MachineEvent};
use crate::testing;

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_after_quiet_is_saved_and_takes_effect_here_once_the_log_has_said_abort() {
    let (monitor, machine) = running().await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    source.drain_disks().await.unwrap();
    source.mark_quiet().unwrap();
    // Said just before the vCPUs stopped, heard just now.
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
async fn a_shutdown_as_the_machine_stops_for_its_cutover_takes_effect_when_that_is_given_up() {
    let (monitor, machine) = running().await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    machine.guest.say(MachineEvent::ShutDown);
    // Its disks drain and nothing disturbs the attempt, which then fails.
    source.drain_disks().await.unwrap();
    assert_eq!(monitor.lock().phase, Phase::Stopping);
    monitor.give_up_cutover().await;
    until(&monitor, Phase::Stopped).await;
    assert!(!monitor.lock().undrained, "in order, as by request");
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_stays_after_all_tells_the_network_that_it_is_still_there() {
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
async fn a_machine_whose_promised_writes_are_refused_is_not_stopped_for_a_move() {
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
    // What nobody was told of travels with the machine.
    says(true);
    source.pause().await.unwrap();
    source.drain_disks().await.unwrap();
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_that_runs_out_while_the_disks_drain_holds_them_and_no_quiet_is_said() {
    let deadline_ns = clock::boottime_ns() + 500_000_000;
    let (monitor, machine) = running_until(deadline_ns).await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    let disks = machine.disks();
    until(&monitor, Phase::Frozen).await;
    assert!(disks.iter().all(|disk| disk.is_held()));
    assert!(source.drain_disks().await.is_err());
    assert!(source.mark_quiet().is_err());
    // Frozen, as by any lapse: a permit is enough.
    monitor.run(&permit(&monitor, 5)).await.unwrap();
    assert!(disks.iter().all(|disk| !disk.is_held()));
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_that_outlives_its_stop_leaves_the_disks_to_the_guest_and_no_quiet_is_said() {
    let (monitor, machine) = running().await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    assert_eq!(monitor.lock().phase, Phase::Stopping);

    // Its storage wants a re-key and its node gives it one, before the drain has looked again.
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

    // The next attempt is not held up by what became of this one.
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
async fn a_cutover_that_is_given_up_goes_on_by_a_lease_that_was_extended_while_the_disks_drained() {
    let deadline_ns = clock::boottime_ns() + 2_000_000_000;
    let (monitor, machine) = running_until(deadline_ns).await;
    let source = Source::new(monitor.clone(), (), None);
    source.pause().await.unwrap();
    let extended_ns = clock::boottime_ns() + LEASE_NS;
    let later = deadline(&monitor, extended_ns, 1);
    monitor.extend(Token(5), later).unwrap();
    assert_eq!(machine.gate().deadline_ns(), extended_ns);
    // Beyond all that the permit was made for.
    while clock::boottime_ns() < deadline_ns {
        tokio::time::sleep(Duration::from_nanos(
            deadline_ns - clock::boottime_ns().min(deadline_ns),
        ))
        .await;
    }
    monitor.give_up_cutover().await;
    assert_eq!(monitor.lock().phase, Phase::Running);
    assert!(machine.guest.runs.load(Ordering::SeqCst));
    monitor.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cutover_that_is_given_up_leaves_a_machine_frozen_whose_deadline_was_moved_back_meanwhile()
 {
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
async fn a_machine_goes_whole_from_one_monitor_to_another_and_runs_there_by_a_permit_alone() {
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

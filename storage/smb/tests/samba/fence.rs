//! Locks, evictions and lost sessions.

use std::process::Command;
use std::time::Duration;

use session_store::{Session, StoreError};
use smb_store::SmbConfig;
use test_servers::host;

use crate::support::*;

/// Takes a disk from a live holder, and checks that the holder can change nothing afterwards.
pub async fn check_takeover(old: &dyn Session, new: &dyn Session, name: &str) {
    let held = new_locked(old, name).await;
    held.write(0, block(1)).await.unwrap();
    assert_fails!(lock(new, name, 2).await, Locked, "another session");
    new.evict(name).await.unwrap();
    let taken = lock(new, name, 2).await.unwrap();
    assert_fails!(held.write(0, block(2)).await, Lost, "ended");
    assert_fails!(held.zero(0, 4096).await, Lost, "ended");
    assert_fails!(held.flush().await, Lost, "ended");
    assert!(!old.is_open());
    assert_eq!(taken.read(0, 4096).await.unwrap(), block(1));
}

#[test]
fn an_eviction_ends_the_holder_and_nobody_else() {
    with_samba(&[], async |samba| {
        let (new, neighbor) = (connect(samba).await, connect(samba).await);
        let next_door = new_locked(&*neighbor, "other.raw").await;
        check_takeover(&*connect(samba).await, &*new, DISK).await;
        let encrypted = SmbConfig {
            encrypts: Some(true),
            ..config(samba)
        };
        let encrypted = connect_with(encrypted).await.unwrap();
        check_takeover(&*encrypted, &*new, "encrypted.raw").await;
        next_door.write(0, block(1)).await.unwrap();
    });
}

#[test]
fn the_server_itself_refuses_an_evicted_sessions_zeroing_and_flush() {
    with_samba(&[], async |samba| {
        let new = connect(samba).await;
        for name in ["zero", "flush"] {
            let held = new_locked(&*connect(samba).await, name).await;
            held.write(0, block(1)).await.unwrap();
            new.evict(&name.to_uppercase()).await.unwrap();
            let refused = match name {
                "zero" => held.zero(0, 4096).await,
                _ => held.flush().await,
            };
            assert_fails!(refused, Lost, "ended");
            let taken = lock(&*new, name, 2).await.unwrap();
            assert_eq!(taken.read(0, 4096).await.unwrap(), block(1));
        }
    });
}

#[test]
fn sessions_without_the_lock_survive_an_eviction() {
    with_samba(&[], async |samba| {
        let (source, destination) = (connect(samba).await, connect(samba).await);
        let mut first = new_locked(&*source, DISK).await;
        let mut second = destination.open(DISK, true).await.unwrap();
        assert_fails!(second.lock(2).await, Locked, DISK);
        source.evict(DISK).await.unwrap();
        first.write(0, block(1)).await.unwrap();
        first.unlock().await.unwrap();
        assert_fails!(first.write(0, block(2)).await, Invalid, "not locked");

        connect(samba).await.evict(DISK).await.unwrap();
        second.lock(2).await.unwrap();
        second.lock(3).await.unwrap();
        second.write(0, block(3)).await.unwrap();
        assert_eq!(first.read(0, 4096).await.unwrap(), block(3));
        assert_eq!(second.lock(2).await, Err(StoreError::NewerToken(3)));
        assert_eq!(first.lock(1).await, Err(StoreError::NewerToken(3)));
        assert_eq!(count_files(samba.path().join(".baton-holders")), 0);
    });
}

#[test]
fn dropping_a_file_releases_its_lock() {
    with_samba(&[], async |samba| {
        let (old, new) = (connect(samba).await, connect(samba).await);
        drop(new_locked(&*old, DISK).await);
        lock_when_free(&*new, DISK, 2).await;
        assert!(old.is_open());
    });
}

#[test]
fn a_write_in_progress_ends_before_the_next_lock() {
    with_samba(&[], async |samba| {
        let (old, new) = (connect(samba).await, connect(samba).await);
        let held = new_locked(&*old, DISK).await;
        samba.set_write_delay(Duration::from_millis(1500));
        let write = tokio::spawn(async move { held.write(0, block(1)).await });
        host::wait_until("the write", || samba.has_delayed_write());
        new.evict(DISK).await.unwrap();
        let taken = lock(&*new, DISK, 2).await.unwrap();
        assert_eq!(taken.read(0, 4096).await.unwrap(), block(1));
        write.await.unwrap().ok();
    });
}

#[test]
fn a_killed_holders_write_does_not_land_after_the_next_lock() {
    with_samba(&[], async |samba| {
        samba.set_write_delay(Duration::from_secs(1));
        let (holder, config) = (tokio::runtime::Runtime::new().unwrap(), config(samba));
        holder.spawn(async {
            let held = new_locked(&*connect_with(config).await.unwrap(), DISK).await;
            held.write(0, block(1)).await
        });
        host::wait_until("the write", || samba.has_delayed_write());
        holder.shutdown_background();
        let taken = lock_when_free(&*connect(samba).await, DISK, 2).await;
        let at_lock = taken.read(0, 4096).await.unwrap();
        // This write has the same delay and began later.
        taken.write(MIB, block(2)).await.unwrap();
        assert_eq!(taken.read(0, 4096).await.unwrap(), at_lock);
    });
}

#[test]
fn a_restart_of_the_server_ends_every_session_for_good() {
    with_samba(&[], async |samba| {
        let old = connect(samba).await;
        let held = new_locked(&*old, DISK).await;
        samba.crash_and_restart();
        host::wait_until("the idle session's end", || !old.is_open());
        assert_fails!(held.write(0, block(1)).await, Lost, "closed");
        assert_fails!(old.stat(DISK).await, Lost, "closed");

        let (new, markers) = (connect(samba).await, samba.path().join(".baton-holders"));
        assert_eq!(count_files(&markers), 1);
        new.evict(DISK).await.unwrap();
        assert_eq!(count_files(&markers), 0);
        lock(&*new, DISK, 2).await.unwrap();
    });
}

#[test]
fn a_silent_server_times_out_and_a_slow_one_does_not() {
    with_samba(&[], async |samba| {
        let ip = |arguments: &str| host::run(Command::new("ip").args(arguments.split(' ')));
        let cut_off = SmbConfig {
            source: Some([127, 0, 0, 9].into()),
            ..config(samba)
        };
        let cut_off = connect_with(cut_off).await.unwrap();
        let unanswered = new_locked(&*cut_off, "other.raw").await;
        let slow = new_locked(&*connect(samba).await, DISK).await;
        samba.set_write_delay(FOREVER);
        let write = tokio::spawn(async move { slow.write(0, block(1)).await });
        host::wait_until("the write", || samba.has_delayed_write());

        ip("route add blackhole 127.0.0.9/32 table local");
        assert_fails!(unanswered.flush().await, Lost, "did not answer");
        assert!(!write.is_finished());
        samba.set_write_delay(Duration::ZERO);
        write.await.unwrap().unwrap();
    });
}

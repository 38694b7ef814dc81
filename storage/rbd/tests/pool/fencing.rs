//! Locks, tokens and evictions.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use futures::future::join_all;
use session_store::StoreError;
use test_servers::host::run;

use crate::rig::{MIB, Rig, assert_fails, eventually, json, lock, locked_disk};

pub async fn one_session_has_the_lock_and_tokens_only_rise(rig: &mut Rig) {
    let (first, second) = (rig.session("a").await, rig.session("b").await);
    let mut source = locked_disk(&first, "handed", 64 << 30).await;
    let mut destination = second.open("handed", true).await.unwrap();
    assert_fails!(destination.lock(2).await, Locked(_), "host a");
    assert_fails!(
        first.open("handed", true).await.unwrap().lock(2).await,
        Locked(_)
    );
    let (mut unlocks, mut locks) = (Vec::new(), Vec::new());
    for token in 2..22 {
        source
            .write(u64::from(token) * 4 * MIB, "moved".into())
            .await
            .unwrap();
        let started = Instant::now();
        source.unlock().await.unwrap();
        unlocks.push(started.elapsed());
        let started = Instant::now();
        destination.lock(token).await.unwrap();
        locks.push(started.elapsed());
        assert_eq!(
            destination
                .read(u64::from(token) * 4 * MIB, 5)
                .await
                .unwrap(),
            "moved"
        );
        assert_fails!(source.write(0, "late".into()).await, Lost(_));
        std::mem::swap(&mut source, &mut destination);
    }
    for (name, mut times) in [("unlock", unlocks), ("lock", locks)] {
        times.sort();
        println!(
            "{name}: minimum {:.1?}, median {:.1?}",
            times[0],
            times[times.len() / 2]
        );
    }
    source.lock(30).await.unwrap();
    assert_eq!(second.stat("handed").await.unwrap().unwrap().token, 30);
    assert_fails!(source.lock(29).await, NewerToken(30));
    assert_fails!(destination.lock(29).await, NewerToken(30));
    // A dropped file gives its lock up in an orderly way.
    drop(lock(&first, "handed", 30).await);
    drop(lock(&first, "handed", 30).await);
    eventually("the release", async || destination.lock(31).await.is_ok()).await;
    assert_eq!(rig.ceph.ceph(&["osd", "blocklist", "ls"]).trim(), "");
}

pub async fn racing_sessions_never_share_the_lock(rig: &mut Rig) {
    let sessions = join_all(["a", "b", "c"].map(|host| rig.session(host))).await;
    locked_disk(&sessions[0], "raced", MIB)
        .await
        .unlock()
        .await
        .unwrap();
    let is_held = AtomicBool::new(false);
    let race = sessions.iter().map(async |session| {
        let (mut file, mut wins) = (session.open("raced", true).await.unwrap(), 0);
        while wins < 5 {
            match file.lock(1).await {
                Err(StoreError::Locked(_)) => continue,
                other => other.unwrap(),
            }
            assert!(!is_held.swap(true, Ordering::SeqCst));
            let count = file.read(0, 1).await.unwrap()[0];
            file.write(0, vec![count + 1].into()).await.unwrap();
            is_held.store(false, Ordering::SeqCst);
            file.unlock().await.unwrap();
            wins += 1;
        }
    });
    join_all(race).await;
    let file = lock(&sessions[0], "raced", 1).await;
    assert_eq!(file.read(0, 1).await.unwrap()[0], 15);
}

pub async fn an_evicted_holder_is_lost_for_years(rig: &mut Rig) {
    let (neighbor, new) = (rig.session("a").await, rig.session("b").await);
    let untouched = locked_disk(&neighbor, "neighbor", MIB).await;
    // The first failure ends the session, so each operation needs its own victim.
    for name in [
        "evicted-write",
        "evicted-zero",
        "evicted-read",
        "evicted-grow",
        "evicted-remove",
    ] {
        let old = rig.session("a").await;
        let mut stale = locked_disk(&old, name, 8 * MIB).await;
        let address = rig.lock_owner(name).unwrap();
        let mut disk = new.open(name, true).await.unwrap();
        let started = Instant::now();
        neighbor.evict(name).await.unwrap();
        let evicted = started.elapsed();
        disk.lock(2).await.unwrap();
        println!("evict: {evicted:.1?}, and lock: {:.1?}", started.elapsed());
        disk.write(0, "new".into()).await.unwrap();
        let result = match name {
            "evicted-write" => stale.write(0, "old".into()).await,
            "evicted-zero" => stale.zero(0, 4 * MIB).await,
            "evicted-read" => stale.read(0, 3).await.map(drop),
            "evicted-grow" => stale.grow(9 * MIB).await,
            _ => {
                std::mem::replace(&mut stale, new.open(name, false).await.unwrap())
                    .remove()
                    .await
            }
        };
        assert_fails!(result, Lost(_));
        assert!(!old.is_open());
        assert_fails!(old.stat(name).await, Lost(_));
        assert_eq!(disk.read(0, 3).await.unwrap(), "new");
        if name == "evicted-write" {
            assert_lasting(rig, &address);
        }
    }
    untouched.write(0, "fine".into()).await.unwrap();
    neighbor.evict("neighbor").await.unwrap();
    untouched
        .write(0, "a session does not evict itself".into())
        .await
        .unwrap();
}

pub async fn a_write_that_was_cut_off_never_lands(rig: &mut Rig) {
    let new = rig.session("b").await;
    let before = client_ports();
    let old = rig.session("a").await;
    let stale = locked_disk(&old, "cut", MIB).await;
    stale.write(0, "one".into()).await.unwrap();
    let ports: Vec<_> = client_ports()
        .difference(&before)
        .map(u16::to_string)
        .collect();
    let ports = ports.join(",");
    nft(&format!(
        "table ip cut {{ chain input {{ type filter hook input priority 0; \
         tcp sport {{ {ports} }} meta length > 4096 counter; tcp sport {{ {ports} }} drop; tcp dport {{ {ports} }} drop; }}; }}"
    ));
    let pending = tokio::spawn(async move { stale.write(0, "old".repeat(2048).into()).await });
    eventually("the write's packet", async || {
        !nft("list table ip cut").contains("packets 0 ")
    })
    .await;
    new.evict("cut").await.unwrap();
    let disk = lock(&new, "cut", 2).await;
    disk.write(0, "new".into()).await.unwrap();
    assert!(!pending.is_finished());
    nft("delete table ip cut");
    assert_fails!(pending.await.unwrap(), Lost(_));
    assert_eq!(disk.read(0, 3).await.unwrap(), "new");
}

/// librbd breaks a lock without an entry in a race between two sessions, and with a short one for other programs.
pub async fn a_holder_whose_lock_was_broken_is_fenced(rig: &mut Rig) {
    let new = rig.session("b").await;
    for has_entry in [false, true] {
        let (old, name) = (rig.session("a").await, format!("broken-{has_entry}"));
        let stale = locked_disk(&old, &name, MIB).await;
        stale.write(0, "one".into()).await.unwrap();
        let locks = json(&rig.rbd(&format!("lock ls {name} --format json")));
        let [id, locker, address] =
            ["id", "locker", "address"].map(|it| locks[0][it].as_str().unwrap());
        let option = format!("--rbd-blocklist-on-break-lock={has_entry}");
        rig.ceph
            .rbd(&[&option, "lock", "rm", &format!("vms/{name}"), id, locker]);
        let _disk = lock(&new, &name, 2).await;
        assert_fails!(stale.write(0, "old".into()).await, Lost(_));
        assert_lasting(rig, address);
    }
}

fn assert_lasting(rig: &Rig, address: &str) {
    let days = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
        / 86_400;
    assert!(rig.blocklisted_until(address) >= Some(1970 + days / 366 + 9));
}

/// Returns the local ports of this process's connections in the test's network namespace.
fn client_ports() -> BTreeSet<u16> {
    let sockets = std::fs::read_to_string("/proc/thread-self/net/tcp").unwrap();
    let own: BTreeSet<_> = (std::fs::read_dir("/proc/self/fd").unwrap().flatten())
        .filter_map(|it| Some(std::fs::read_link(it.path()).ok()?.display().to_string()))
        .collect();
    let port = |line: &str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let port = u16::from_str_radix(fields[1].split_once(':')?.1, 16).ok();
        port.filter(|_| own.contains(&format!("socket:[{}]", fields[9])))
    };
    sockets.lines().filter_map(port).collect()
}

fn nft(command: &str) -> String {
    run(Command::new("nft").arg(command))
}

//! A misbehaving QEMU, simulated by a sleeping process and a fake QMP peer.

use std::io::{BufRead, BufReader, Write};

use cluster_model::ids::{LogIndex, Token, VmId};
use cluster_model::replicated::state::Additions;
use host_util::testing::wait_until_blocking;
use proto::machine_file::MachineFile;

use super::*;
use crate::permit::{Expected, Offered};
use crate::qemu::hot_add::HotAdd;

const LONG: Duration = Duration::from_secs(30);

/// Creates a QEMU that never pauses. It acknowledges every command, but `stop` only if it `lies`.
fn disobedient(lies: bool) -> (Arc<QemuGuest>, UnixStream) {
    scripted(move |asked| (lies || asked["execute"] != "stop").then(|| json!({})))
}

/// Creates a QEMU that answers each command with the result of `reply`, if there is one.
fn scripted(
    reply: impl Fn(&Value) -> Option<Value> + Send + 'static,
) -> (Arc<QemuGuest>, UnixStream) {
    #[expect(clippy::zombie_processes, reason = "`Process` waits for it")]
    let child = std::process::Command::new("sleep")
        .arg("600")
        .spawn()
        .unwrap();
    let (near, mut far) = UnixStream::pair().unwrap();
    let peer = far.try_clone().unwrap();
    std::thread::spawn(move || {
        writeln!(far, r#"{{"QMP": {{"version": {{}}, "capabilities": []}}}}"#).unwrap();
        for line in BufReader::new(&far).lines().map_while(Result::ok) {
            let asked: Value = serde_json::from_str(&line).unwrap();
            if let Some(value) = reply(&asked) {
                writeln!(&far, "{}", json!({ "return": value, "id": asked["id"] })).unwrap();
            }
        }
    });
    let reporter = Arc::new(OutcomeReporter::new(mpsc::channel(1).0));
    let guest = QemuGuest::greet(
        (Process::last_child(child.id()), near),
        Default::default(),
        reporter,
        || Some("out of memory".into()),
    );
    (guest.unwrap(), peer)
}

fn is_stopped(guest: &QemuGuest) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", guest.process.id()));
    status.unwrap().contains("T (stopped)")
}

fn until(is_so: impl Fn() -> bool) {
    wait_until_blocking("QEMU reacts", || Ok(is_so().then_some(()))).unwrap();
}

#[test]
fn ignored_stop_suspends_qemu_and_its_disks() {
    let (guest, _peer) = disobedient(false);
    guest.requests.allow();
    guest.pause(LONG).unwrap();
    assert!(is_stopped(&guest) && !*guest.requests.watch().borrow());
}

#[test]
fn freeze_suspends_even_a_confirmed_stop() {
    let (guest, _peer) = disobedient(true);
    guest.freeze(LONG).unwrap();
    assert!(is_stopped(&guest));
}

#[test]
fn freeze_waits_for_a_qemu_that_has_had_no_time_to_stop() {
    let (guest, _peer) = disobedient(true);
    for _ in 0..10 {
        guest.freeze(Duration::ZERO).unwrap();
        assert!(is_stopped(&guest));
        guest.process.thaw().unwrap();
    }
}

#[test]
fn resume_without_a_permit_suspends_qemu() {
    let (guest, mut peer) = disobedient(false);
    for event in ["NEW_IN_QEMU_20", "RESUME"] {
        writeln!(peer, "{}", json!({ "event": event })).unwrap();
    }
    until(|| is_stopped(&guest));
    assert_eq!(guest.reporter.outcome.borrow().event(), None);
}

#[tokio::test]
async fn guest_is_resumable_once_qemu_has_left_its_cancelled_switchover() {
    let (guest, mut peer) = disobedient(false);
    guest.sending.send_replace(true);
    assert!(futures::FutureExt::now_or_never(guest.wait_until_resumable()).is_none());
    writeln!(peer, "{}", json!({ "event": "RESUME" })).unwrap();
    until(|| futures::FutureExt::now_or_never(guest.wait_until_resumable()).is_some());
}

#[tokio::test]
async fn migration_that_cannot_end_delays_only_one_permit() {
    let (guest, _peer) = disobedient(true);
    guest.sending.send_replace(true);
    tokio::time::timeout(LONG, guest.wait_until_resumable())
        .await
        .unwrap();
    assert!(futures::FutureExt::now_or_never(guest.wait_until_resumable()).is_some());
}

#[test]
fn refusal_to_resume_as_a_migration_ends_is_no_failure() {
    let (sender, commands) = std::sync::mpsc::channel();
    let (guest, mut peer) = scripted(move |asked| match asked["execute"].as_str()? {
        "cont" => sender.send(asked["id"].clone()).ok().and(None),
        _ => Some(json!({})),
    });
    let (vm, token, nonce) = (VmId(7), Token(1), 1);
    let offered = Offered {
        vm,
        token,
        nonce,
        deadline_ns: clock::boottime_ns() + LONG.as_nanos() as u64,
        log_index: LogIndex(1),
        session: 1,
    };
    let expected = Expected {
        vm,
        nonce,
        highest_token: token,
        disk_token: token,
    };
    let permit = RunPermit::new(&offered, &expected, clock::boottime_ns()).unwrap();
    guest.sending.send_replace(true);
    std::thread::scope(|scope| {
        scope.spawn(|| guest.let_go(&permit));
        let id = commands.recv().unwrap();
        guest.sending.send_replace(false);
        let error = json!({ "class": "GenericError", "desc": "Migration is not finalized yet" });
        writeln!(peer, "{}", json!({ "error": error, "id": id })).unwrap();
    });
    assert_eq!(guest.reporter.outcome.borrow().event(), None);
}

#[test]
fn pause_begins_at_the_stop_timestamp() {
    let (guest, mut peer) = disobedient(true);
    let earlier = Duration::from_millis(100);
    let at = (std::time::SystemTime::now() - earlier).duration_since(std::time::UNIX_EPOCH);
    let (at, before_ns) = (at.unwrap(), clock::monotonic_ns());
    let timestamp = json!({ "seconds": at.as_secs(), "microseconds": at.subsec_micros() });
    writeln!(
        peer,
        "{}",
        json!({ "event": "STOP", "timestamp": timestamp })
    )
    .unwrap();
    until(|| guest.stopped_ns.load(Ordering::SeqCst) != 0);
    // An event that a stalled host delivers very late counts as new.
    let has_stalled = clock::monotonic_ns() - before_ns > 800_000_000;
    assert!(guest.pause(LONG).unwrap() < before_ns || has_stalled);
}

#[tokio::test]
async fn guest_that_qemu_has_resumed_does_not_count_as_loaded() {
    let completed = json!({ "event": "MIGRATION", "data": { "status": "completed" } });
    for (event, is_loaded) in [("STOP", true), ("RESUME", false)] {
        let (guest, mut peer) = disobedient(true);
        let lines = format!("{}\n{completed}\n", json!({ "event": event }));
        peer.write_all(lines.as_bytes()).unwrap();
        let loaded = blocking(move || guest.wait_until_loaded()).await;
        assert_eq!(loaded.is_ok(), is_loaded, "{loaded:?}");
    }
}

#[test]
fn qemu_exit_fails_the_vm_with_its_stderr() {
    let (guest, peer) = disobedient(true);
    peer.shutdown(std::net::Shutdown::Both).unwrap();
    let failed = Some(MachineEvent::Failed(
        "QEMU has exited: out of memory".into(),
    ));
    until(|| guest.reporter.outcome.borrow().event() == failed);
}

#[tokio::test]
async fn added_vcpu_gets_the_tsc_rate_of_the_first() {
    const RATE_HZ: u64 = 3_000_000_000;
    let file = json!({
        "version": 4, "vm_id": 7, "vm_name": "web", "node_id": 2, "node_uid": 2, "token": 1, "memory_mib": 64, "vcpus": 1,
        "boot": {"disk": {"compute": {"max_vcpus": 2}}}, "qemu": {"program": "qemu", "kvm": true},
    });
    let file: MachineFile = serde_json::from_value(file).unwrap();
    let added = Additions {
        vcpus: 1,
        dimms_mib: Vec::new(),
    };
    for has_scaling in [true, false] {
        let (sender, commands) = std::sync::mpsc::channel::<Value>();
        let (guest, _peer) = scripted(move |asked| {
            sender.send(asked.clone()).ok()?;
            Some(match asked["execute"].as_str()? {
                "query-cpus-fast" => json!([{ "qom-path": "/first" }]),
                "qom-get" if asked["arguments"]["path"] == "/first" => json!(RATE_HZ),
                _ => json!({}),
            })
        });
        let hot_add = HotAdd::new(&file, has_scaling);
        hot_add.grow_to(&guest, &added).await.unwrap();
        let rate_in = |command: &str, argument: &str| {
            let asked = commands.try_iter().find(|it| it["execute"] == command)?;
            asked["arguments"][argument].as_u64()
        };
        assert_eq!(
            rate_in("device_add", "tsc-frequency"),
            has_scaling.then_some(RATE_HZ)
        );
        assert_eq!(
            rate_in("qom-set", "value"),
            (!has_scaling).then_some(RATE_HZ)
        );
        // A destination builds the vCPU without a rate, and must describe the same hardware.
        assert!(!hot_add.hardware().concat().contains("tsc"));
    }
}

//! Monitor processes: run permits, lease deadlines and stopping.

use std::time::Duration;

use host_util::testing::wait_until;
use proto::monitor::{MonitorStatus, Phase, QuitRequest, RunPermit, StopRequest};
use tonic::Code;
use vmm::clock;

use crate::common::process::{LEASE, Process, machine_file};

/// The rest of a lease that a test has shortened. Nothing has to happen within it.
const SHORT: Duration = Duration::from_millis(200);

/// Asserts that the guest has not been entered since the deadline.
fn assert_obeyed(monitor: &Process, deadline_ns: u64) {
    let last = *monitor.run_intervals().last().unwrap();
    let apart_ns = clock::boottime_ns().saturating_sub(clock::monotonic_ns());
    let late_ns = (last.entered_ns + apart_ns).saturating_sub(deadline_ns);
    // The two clocks are read one after the other.
    assert!(
        late_ns < 1_000_000,
        "entered {late_ns} ns after the deadline"
    );
}

/// Waits until the guest has made more steps.
async fn works_on(monitor: &mut Process) -> MonitorStatus {
    let steps = |status: &MonitorStatus| status.guest.as_ref().map_or(0, |guest| guest.steps);
    let before = steps(&monitor.status().await);
    let status = monitor.wait("working", |it| steps(it) > before + 10).await;
    assert_eq!(status.guest.as_ref().unwrap().error, "");
    status
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_permits_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let file = machine_file(directory.path(), 32, 10, 0);
    let mut monitor = Process::start(directory.path(), "a", &file, "").await;
    let good = monitor.permit(5, LEASE);
    let passed = clock::boottime_ns() - 1;
    for (wrong, code) in [
        (
            RunPermit {
                nonce: good.nonce ^ 2,
                ..good
            },
            Code::FailedPrecondition,
        ),
        (RunPermit { vm_id: 2, ..good }, Code::FailedPrecondition),
        (RunPermit { token: 4, ..good }, Code::PermissionDenied),
        (
            RunPermit {
                lease_deadline_ns: passed,
                ..good
            },
            Code::FailedPrecondition,
        ),
    ] {
        let refused = monitor.client.run(wrong).await.unwrap_err();
        assert_eq!(refused.code(), code, "{refused}");
        assert_eq!(monitor.status().await.phase(), Phase::Ready);
    }
    monitor.client.run(good).await.unwrap();
    let status = monitor
        .wait("reporting", |status| {
            status.guest.as_ref().is_some_and(|g| g.steps > 10)
        })
        .await;
    assert_eq!(status.phase(), Phase::Running);
    assert_eq!(status.guest.unwrap().error, "");
    // A newer token seen, even in a refused permit, makes the present one old.
    let newer = RunPermit { token: 6, ..good };
    assert_eq!(
        monitor.client.run(newer).await.unwrap_err().code(),
        Code::FailedPrecondition
    );
    assert_eq!(
        monitor.client.run(good).await.unwrap_err().code(),
        Code::PermissionDenied
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rekey_freezes_a_running_vm() {
    let directory = tempfile::tempdir().unwrap();
    let file = machine_file(directory.path(), 64, 20, 8);
    let mut monitor = Process::start(directory.path(), "s", &file, "").await;
    monitor.run(5, LEASE).await.unwrap();
    let worked = |status: &MonitorStatus, steps: u64| {
        status
            .guest
            .as_ref()
            .is_some_and(|guest| guest.steps > steps)
    };
    monitor.wait("working", |status| worked(status, 50)).await;
    monitor.rekey(7).await.unwrap();
    let status = monitor.status().await;
    assert_eq!((status.phase(), status.token), (Phase::Frozen, 7));
    let older = monitor.run(5, LEASE).await.unwrap_err();
    assert_eq!(older.code(), Code::PermissionDenied);
    monitor.run(7, LEASE).await.unwrap();
    let steps = monitor.status().await.guest.unwrap().steps;
    let status = monitor
        .wait("working again", |status| worked(status, steps + 100))
        .await;
    assert_eq!(status.guest.unwrap().error, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn old_incarnation_cannot_move_the_deadline() {
    let directory = tempfile::tempdir().unwrap();
    let file = machine_file(directory.path(), 32, 10, 8);
    let mut monitor = Process::start(directory.path(), "a", &file, "").await;
    let long = LEASE * 2;
    monitor.run(5, long).await.unwrap();
    let given = monitor.status().await.lease_deadline_ns;
    monitor.shorten(7, LEASE).await.unwrap();
    let short = monitor.status().await.lease_deadline_ns;
    assert!(short < given, "{short} {given}");
    // Shortening never extends the deadline.
    monitor.shorten(8, long).await.unwrap();
    assert_eq!(monitor.status().await.lease_deadline_ns, short);
    // Delayed requests of an earlier incarnation are rejected.
    let refused = monitor.extend(5, long).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let refused = monitor.shorten(7, Duration::ZERO).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let refused = monitor.run(5, long).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert_eq!(monitor.status().await.lease_deadline_ns, short);
    // The monitor freezes the VM at the shortened deadline on its own.
    monitor.shorten(8, SHORT).await.unwrap();
    monitor.wait_phase(Phase::Frozen).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lapsed_lease_is_not_thawed_by_extension() {
    let directory = tempfile::tempdir().unwrap();
    let file = machine_file(directory.path(), 32, 10, 8);
    let mut monitor = Process::start(directory.path(), "a", &file, "").await;
    monitor.run(5, LEASE).await.unwrap();
    assert_eq!(monitor.extend(5, LEASE).await.unwrap(), Phase::Running);
    works_on(&mut monitor).await;
    monitor.shorten(0, SHORT).await.unwrap();
    let status = monitor.wait_phase(Phase::Frozen).await;
    assert_eq!(monitor.extend(5, LEASE).await.unwrap(), Phase::Frozen);
    assert_eq!(
        monitor.extend(4, LEASE).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    assert_obeyed(&monitor, status.lease_deadline_ns);
    monitor.run(5, LEASE).await.unwrap();
    works_on(&mut monitor).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_lease_does_not_lapse() {
    let directory = tempfile::tempdir().unwrap();
    let shifts = directory.path().join("clock");
    host_util::clock::write_shifts(&shifts, 0, 0).unwrap();
    let file = machine_file(directory.path(), 32, 10, 0);
    let environment = [(host_util::clock::VARIABLE, shifts.to_str().unwrap())];
    let mut monitor = Process::start_with(directory.path(), "a", &file, &environment).await;
    monitor.run(5, LEASE).await.unwrap();
    monitor.extend(5, 3 * LEASE).await.unwrap();
    host_util::clock::write_shifts(&shifts, (2 * LEASE).as_nanos() as i64, 0).unwrap();
    let status = works_on(&mut monitor).await;
    assert_eq!(
        (status.phase(), status.lease_expirations),
        (Phase::Running, 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_monitor_obeys_its_deadline() {
    let directory = tempfile::tempdir().unwrap();
    let file = machine_file(directory.path(), 32, 10, 8);
    let mut monitor = Process::start(directory.path(), "a", &file, "").await;
    for _ in 0..10 {
        monitor.run(5, LEASE).await.unwrap();
        works_on(&mut monitor).await;
        monitor.shorten(0, SHORT).await.unwrap();
        let deadline_ns = monitor.status().await.lease_deadline_ns;
        monitor.signal(nix::sys::signal::Signal::SIGSTOP);
        let has_passed = async || Ok(clock::boottime_ns().checked_sub(deadline_ns + 50_000_000));
        wait_until("the deadline passes", has_passed).await.unwrap();
        monitor.signal(nix::sys::signal::Signal::SIGCONT);
        monitor.wait_phase(Phase::Frozen).await;
        assert_obeyed(&monitor, deadline_ns);
    }
    monitor.run(5, LEASE).await.unwrap();
    works_on(&mut monitor).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn freeze_follows_a_shifted_host_clock() {
    const AHEAD: Duration = Duration::from_secs(300);
    let directory = tempfile::tempdir().unwrap();
    let shifts = directory.path().join("clock");
    host_util::clock::write_shifts(&shifts, AHEAD.as_nanos() as i64, 0).unwrap();
    let file = machine_file(directory.path(), 32, 10, 0);
    let environment = [(host_util::clock::VARIABLE, shifts.to_str().unwrap())];
    let mut monitor = Process::start_with(directory.path(), "a", &file, &environment).await;
    // A timer on the kernel's clock alone would be five minutes late.
    monitor.run(5, AHEAD + LEASE).await.unwrap();
    monitor.shorten(0, AHEAD + SHORT).await.unwrap();
    monitor.wait_phase(Phase::Frozen).await;
    // And the clock may step under a timer that is set.
    monitor.run(5, AHEAD + LEASE).await.unwrap();
    host_util::clock::write_shifts(&shifts, (AHEAD + LEASE).as_nanos() as i64, 0).unwrap();
    monitor.wait_phase(Phase::Frozen).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_and_quit_need_the_current_token() {
    let directory = tempfile::tempdir().unwrap();
    let file = machine_file(directory.path(), 32, 10, 8);
    let mut monitor = Process::start(directory.path(), "a", &file, "").await;
    monitor.run(5, LEASE).await.unwrap();
    let wanted = |status: &MonitorStatus| status.guest.as_ref().is_some_and(|g| g.flushed > 8);
    monitor.wait("flushing", wanted).await;
    assert_eq!(
        monitor
            .client
            .stop(StopRequest {
                token: 4,
                force: false,
                shutdown_timeout_s: None,
            })
            .await
            .unwrap_err()
            .code(),
        Code::PermissionDenied
    );
    monitor
        .client
        .stop(StopRequest {
            token: 5,
            force: false,
            shutdown_timeout_s: None,
        })
        .await
        .unwrap();
    let status = monitor.status().await;
    assert_eq!(status.phase(), Phase::Stopped);
    assert!(status.stop_asked && !status.undrained, "{status:?}");
    assert_eq!(
        monitor.run(5, LEASE).await.unwrap_err().code(),
        Code::FailedPrecondition
    );
    let quit = |token| QuitRequest {
        token,
        reason: "the test ends".into(),
    };
    assert_eq!(
        monitor.client.quit(quit(4)).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    monitor.client.quit(quit(5)).await.unwrap();
    assert!(monitor.ended().await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_stops_in_order_and_sighup_is_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let file = machine_file(directory.path(), 32, 10, 8);
    let mut monitor = Process::start(directory.path(), "a", &file, "").await;
    monitor.run(5, LEASE).await.unwrap();
    monitor.signal(nix::sys::signal::Signal::SIGHUP);
    monitor
        .wait("running on", |status| {
            status.guest.as_ref().is_some_and(|g| g.steps > 5)
        })
        .await;
    monitor.signal(nix::sys::signal::Signal::SIGTERM);
    assert!(monitor.ended().await.success());
}

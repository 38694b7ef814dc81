//! Migrates the self-checking guest between monitor processes, with and without failures.

use proto::monitor::{
    CancelMigrationRequest, LimitMigrationRequest, MigrationOptions, MonitorStatus, Phase,
};
use tonic::Code;

use crate::common::process::{LEASE, Process, incoming, machine_file};

#[tokio::test(flavor = "multi_thread")]
async fn working_guest_moves_intact() {
    moves_five_times(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_with_four_busy_vcpus_migrates() {
    moves_five_times(4).await;
}

/// Migrates a VM that dirties 20 MiB/s five times. A step counts when every vCPU has completed it.
async fn moves_five_times(vcpus: u32) {
    let directory = tempfile::tempdir().unwrap();
    let mut file = machine_file(directory.path(), 64, 20, 8);
    file["vcpus"] = vcpus.into();
    let mut source = Process::start(directory.path(), "m0", &file, "").await;
    source.run(5, LEASE).await.unwrap();
    source
        .wait("working", |status| {
            status
                .guest
                .as_ref()
                .is_some_and(|g| g.steps > 50 && g.flushed > 4)
        })
        .await;
    let mut token = 5;
    for id in 1..=5 {
        token += 1;
        let name = format!("m{id}");
        let mut destination =
            Process::start(directory.path(), &name, &incoming(&file, id, token), "").await;
        assert!(
            destination.run(token, LEASE).await.is_err(),
            "nothing has arrived yet"
        );
        source.send_to(id, &mut destination).await.unwrap();
        destination.wait_phase(Phase::Complete).await;
        let left = source.wait_phase(Phase::Quiet).await;
        assert!(left.said_quiet);
        // A permit for its old token does not resume the source.
        assert!(source.run(token - 1, LEASE).await.is_err());
        let running_ns = destination.run(token, LEASE).await.unwrap();
        let timings = left.migration.unwrap().timings.unwrap();
        let blackout_ms = running_ns.saturating_sub(timings.vcpus_stopped_ns) as f64 / 1e6;
        let before = left.guest.unwrap();
        let after = destination
            .wait("working again", |status| {
                status
                    .guest
                    .as_ref()
                    .is_some_and(|g| g.steps > before.steps + 200 && g.flushed > before.flushed)
            })
            .await
            .guest
            .unwrap();
        println!(
            "migration {id} of {vcpus} vCPUs: blackout {blackout_ms:.1} ms, guest's longest gap {} µs",
            after.longest_gap_ns / 1000
        );
        assert_eq!((after.errors, after.error.as_str()), (0, ""));
        assert!(after.memory_checks > before.memory_checks);
        source = destination;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_faster_than_the_link_is_throttled() {
    let directory = tempfile::tempdir().unwrap();
    let file = machine_file(directory.path(), 32, u32::MAX, 0);
    let mut source = Process::start(directory.path(), "s", &file, "").await;
    source.options = MigrationOptions {
        // Even a guest that gets little CPU time is faster than this.
        bandwidth_max_bytes_s: 8 << 20,
        downtime_max_ms: 200,
        slow_max_percent: 95,
        // For hosts on which the guest outruns even the unlimited link.
        stop_max_ms: 60_000,
        ..Default::default()
    };
    source.run(5, LEASE).await.unwrap();
    let works = |steps: u64| {
        move |status: &MonitorStatus| {
            status
                .guest
                .as_ref()
                .is_some_and(|guest| guest.steps > steps)
        }
    };
    source.wait("working", works(50)).await;
    let mut destination = Process::start(directory.path(), "d", &incoming(&file, 1, 6), "").await;
    source.send_to(1, &mut destination).await.unwrap();
    let is_slowed = |status: &MonitorStatus| {
        let migration = status.migration.as_ref();
        migration.is_some_and(|it| it.slowed_percent > 0)
    };
    source.wait("throttled", is_slowed).await;
    let unlimited = LimitMigrationRequest {
        migration_id: 1,
        bandwidth_max_bytes_s: 0,
    };
    source.client.limit_migration(unlimited).await.unwrap();
    destination.wait_phase(Phase::Complete).await;
    let left = source.wait_phase(Phase::Quiet).await;
    let migration = left.migration.unwrap();
    let slowed: Vec<u32> = migration
        .rounds
        .iter()
        .map(|round| round.slowed_percent)
        .collect();
    println!("{slowed:?}: {}", migration.why_stopped_copying);
    assert_eq!(slowed[0], 0);
    assert!(slowed.iter().any(|percent| *percent > 0), "{migration:?}");
    destination.run(6, LEASE).await.unwrap();
    let steps = left.guest.unwrap().steps;
    let guest = destination
        .wait("working again", works(steps + 200))
        .await
        .guest;
    assert_eq!(guest.unwrap().error, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn received_idle_memory_is_sent_only_once() {
    let directory = tempfile::tempdir().unwrap();
    let file = machine_file(directory.path(), 64, 0, 0);
    let mut source = Process::start(directory.path(), "m0", &file, "").await;
    source.run(5, LEASE).await.unwrap();
    let (mut token, mut checked) = (5, 0);
    for id in 1..=3 {
        // A page that the guest touches for the first time here counts as changed: it has been through all of them
        // (32 MiB) several times before it moves on.
        let status = source
            .wait("several rounds of checks", |status| {
                let guest = status.guest.as_ref();
                guest.is_some_and(|guest| guest.memory_checks > checked + 50_000)
            })
            .await;
        checked = status.guest.unwrap().memory_checks;
        token += 1;
        let name = format!("m{id}");
        let mut destination =
            Process::start(directory.path(), &name, &incoming(&file, id, token), "").await;
        source.send_to(id, &mut destination).await.unwrap();
        destination.wait_phase(Phase::Complete).await;
        let left = source.wait_phase(Phase::Quiet).await;
        let rounds = left.migration.unwrap().rounds;
        let (all, again) = (rounds[0].pages, rounds[0].dirty_pages_after);
        println!("move {id}: {again} of {all} pages again");
        assert!(again < all / 8, "move {id}: {again} of {all} pages again");
        destination.run(token, LEASE).await.unwrap();
        source = destination;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cancel_needs_a_rekey_only_after_quiet() {
    let directory = tempfile::tempdir().unwrap();
    let file = machine_file(directory.path(), 64, 20, 8);
    let mut source = Process::start(directory.path(), "s", &file, "").await;
    source.run(5, LEASE).await.unwrap();
    source
        .wait("working", |status| {
            status.guest.as_ref().is_some_and(|g| g.steps > 50)
        })
        .await;
    // The destination never reports *complete*, and gets no permit.
    let mut destination = Process::start(
        directory.path(),
        "d",
        &incoming(&file, 1, 6),
        "sink.before_complete=hang",
    )
    .await;
    source.send_to(1, &mut destination).await.unwrap();
    source.wait_phase(Phase::Quiet).await;
    let cancel = CancelMigrationRequest {
        migration_id: 1,
        reason: "the log says abort".into(),
    };
    let cancelled = source
        .client
        .cancel_migration(cancel)
        .await
        .unwrap()
        .into_inner();
    assert!(cancelled.said_quiet);
    assert_eq!(source.status().await.phase(), Phase::Quiet);
    assert!(source.run(5, LEASE).await.is_err(), "quiet is a promise");
    assert_eq!(source.extend(5, LEASE).await.unwrap(), Phase::Quiet);
    source.rekey(7).await.unwrap();
    assert_eq!(source.status().await.phase(), Phase::Quiet);
    assert_eq!(
        source.run(5, LEASE).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    source.run(7, LEASE).await.unwrap();
    let steps = source.status().await.guest.unwrap().steps;
    let status = source
        .wait("working again", |s| {
            s.guest.as_ref().is_some_and(|g| g.steps > steps + 100)
        })
        .await;
    assert_eq!(status.guest.unwrap().error, "");
    assert!(!status.said_quiet);
    drop(destination);

    // A destination that dies before quiet: the guest never stops.
    let mut destination = Process::start(
        directory.path(),
        "e",
        &incoming(&file, 2, 8),
        "sink.setup=error",
    )
    .await;
    source.send_to(2, &mut destination).await.unwrap();
    let failed = |status: &proto::monitor::MonitorStatus| {
        status
            .migration
            .as_ref()
            .is_some_and(|m| m.migration_id == 2 && !m.failure.is_empty())
    };
    let status = source.wait("failing", failed).await;
    assert_eq!(status.phase(), Phase::Running);
    assert!(!status.said_quiet);
    assert_eq!(status.guest.unwrap().error, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn source_resumes_after_failure_before_quiet() {
    let directory = tempfile::tempdir().unwrap();
    let file = machine_file(directory.path(), 64, 20, 8);
    let mut source =
        Process::start(directory.path(), "s", &file, "source.before_quiet=error").await;
    source.run(5, LEASE).await.unwrap();
    source
        .wait("working", |status| {
            status.guest.as_ref().is_some_and(|g| g.steps > 50)
        })
        .await;
    let mut destination = Process::start(directory.path(), "d", &incoming(&file, 1, 6), "").await;
    source.send_to(1, &mut destination).await.unwrap();
    let failed = |status: &proto::monitor::MonitorStatus| {
        status
            .migration
            .as_ref()
            .is_some_and(|m| m.failure.contains("source.before_quiet"))
            && status.phase() == Phase::Running
    };
    let steps = source.wait("failing", failed).await.guest.unwrap().steps;
    let status = source
        .wait("going on", |s| {
            s.guest.as_ref().is_some_and(|g| g.steps > steps + 50)
        })
        .await;
    assert_eq!(status.guest.unwrap().error, "");
    assert!(!status.said_quiet);
    destination.wait_phase(Phase::Failed).await;
}

/// The expected outcome when one side of a migration is killed at a failpoint.
struct Killed {
    failpoint: &'static str,
    /// The source's phase, if it lives.
    source: Option<Phase>,
    /// The destination's phase, if it lives.
    destination: Option<Phase>,
}

#[tokio::test(flavor = "multi_thread")]
async fn survivor_has_the_expected_phase() {
    let cases = [
        Killed {
            failpoint: "source.setup",
            source: None,
            destination: Some(Phase::Incoming),
        },
        Killed {
            failpoint: "source.round",
            source: None,
            destination: Some(Phase::Failed),
        },
        Killed {
            failpoint: "source.before_quiet",
            source: None,
            destination: Some(Phase::Failed),
        },
        Killed {
            failpoint: "source.after_quiet",
            source: None,
            destination: Some(Phase::Failed),
        },
        Killed {
            failpoint: "source.after_final",
            source: None,
            destination: Some(Phase::Complete),
        },
        Killed {
            failpoint: "sink.round",
            source: Some(Phase::Running),
            destination: None,
        },
        Killed {
            failpoint: "sink.before_complete",
            source: Some(Phase::Quiet),
            destination: None,
        },
        Killed {
            failpoint: "sink.after_complete",
            source: Some(Phase::Quiet),
            destination: None,
        },
    ];
    for Killed {
        failpoint,
        source: source_phase,
        destination: destination_phase,
    } in cases
    {
        let directory = tempfile::tempdir().unwrap();
        let file = machine_file(directory.path(), 32, 20, 8);
        let points = format!("{failpoint}=kill");
        let (at_source, at_sink) = if failpoint.starts_with("source") {
            (points.as_str(), "")
        } else {
            ("", points.as_str())
        };
        let mut source = Process::start(directory.path(), "s", &file, at_source).await;
        source.run(5, LEASE).await.unwrap();
        source
            .wait("working", |status| {
                status.guest.as_ref().is_some_and(|g| g.steps > 20)
            })
            .await;
        let mut destination =
            Process::start(directory.path(), "d", &incoming(&file, 1, 6), at_sink).await;
        // A source that dies at once may not live to answer.
        let _ = source.send_to(1, &mut destination).await;
        match source_phase {
            None => assert!(!source.ended().await.success(), "{failpoint}"),
            Some(phase) => {
                assert!(!destination.ended().await.success(), "{failpoint}");
                let status = source.wait_phase(phase).await;
                assert_eq!(status.said_quiet, phase == Phase::Quiet, "{failpoint}");
                if phase == Phase::Running {
                    // All memory had been sent, and the guest never stopped.
                    let status = source
                        .wait("failing", |status| {
                            let migration = status.migration.as_ref();
                            migration.is_some_and(|m| !m.failure.is_empty())
                        })
                        .await;
                    assert_eq!(status.phase(), Phase::Running, "{failpoint}");
                    assert!(!status.said_quiet, "{failpoint}");
                    let migration = status.migration.unwrap();
                    assert!(
                        migration.sent_bytes > 16 << 20,
                        "{failpoint}: {migration:?}"
                    );
                    let timings = migration.timings.unwrap();
                    assert_eq!(timings.vcpus_stopped_ns, 0, "{failpoint}");
                }
                if phase == Phase::Quiet {
                    // The source stays quiet until a re-key, despite its lease and permit.
                    source.extend(5, LEASE).await.unwrap();
                    assert!(source.run(5, LEASE).await.is_err(), "{failpoint}");
                    source.rekey(7).await.unwrap();
                    source.run(7, LEASE).await.unwrap();
                    let on = |s: &proto::monitor::MonitorStatus| {
                        s.guest.as_ref().is_some_and(|g| {
                            g.steps > status.guest.as_ref().map_or(0, |g| g.steps) + 20
                        })
                    };
                    assert_eq!(
                        source.wait("going on", on).await.guest.unwrap().error,
                        "",
                        "{failpoint}"
                    );
                }
            }
        }
        if let Some(phase) = destination_phase {
            let status = destination.wait_phase(phase).await;
            assert_eq!(status.phase(), phase, "{failpoint}");
            if phase == Phase::Complete {
                // The VM survives the death of its source.
                destination.run(6, LEASE).await.unwrap();
                let steps = status.guest.map_or(0, |g| g.steps);
                let on = |s: &proto::monitor::MonitorStatus| {
                    s.guest.as_ref().is_some_and(|g| g.steps > steps + 20)
                };
                assert_eq!(
                    destination.wait("going on", on).await.guest.unwrap().error,
                    "",
                    "{failpoint}"
                );
            } else {
                assert!(destination.run(6, LEASE).await.is_err(), "{failpoint}");
            }
        }
    }
}

//! Runs the protocol between two logs, without data. The field tests and `lifecycle --replicas` check the bytes.

mod lost_logs;
mod points;
mod recovery;
mod roles;
mod sites;
mod verification;

use self::sites::Sites;
use super::sender::Duty;
use super::*;
use crate::ids::NodeId;
use crate::remote::Response;
use crate::replicated::command::Command;
use crate::replicated::state::{Desired, FenceClass, SnapshotChange, SnapshotKind};
use crate::testing::{World, name};

/// The record of a cluster that receives a VM.
pub(crate) fn receiver() -> Replica {
    Sites::replicating().replica(1).clone()
}

#[test]
fn the_thousandth_cycle_leaves_no_more_than_the_tenth() {
    let mut sites = Sites::replicating();
    sites.set(
        1,
        ReplicaChange {
            keep: Some(2),
            keep_every_s: Some(60),
            ..Default::default()
        },
    );
    let size = |sites: &Sites| {
        [0, 1].map(|at| {
            let state = &sites.worlds[at].state;
            let counts = (
                state.events.len(),
                state.operations.records.len(),
                state.leftovers.len(),
            );
            (counts, sites.vm(at).snapshots.len() <= 3, state.token_last)
        })
    };
    for _ in 0..10 {
        sites.cycle(0);
    }
    let tenth = size(&sites);
    for _ in 10..1_000 {
        assert!(matches!(sites.cycle(0), PassMethod::Changes(_)));
    }
    assert_eq!(size(&sites), tenth);
}

#[test]
fn a_hasty_sender_cannot_age_out_a_retained_point() {
    let mut sites = Sites::replicating();
    sites.set(
        1,
        ReplicaChange {
            keep: Some(1),
            ..Default::default()
        },
    );
    let first = sites.vm(1).newest_point().unwrap().id;
    // Only the sender's clock runs.
    for _ in 0..20 {
        sites.worlds[0].now_ms += 86_400_000;
        sites.pass(0, true);
    }
    let points: Vec<_> = sites.vm(1).points().map(|it| it.id).collect();
    assert_eq!((points.len(), points[0]), (2, first));
    sites.worlds[1].now_ms += 3_600_000;
    sites.cycle(0);
    assert!(sites.vm(1).points().all(|it| it.id != first));
}

#[test]
fn a_pass_without_its_snapshot_makes_no_point_and_the_next_follows_at_once() {
    let mut sites = Sites::replicating();
    let before = sites.vm(1).newest_point().unwrap().id;
    sites.advance(300_000);
    sites.pass(0, false);
    assert_eq!(sites.vm(1).newest_point().unwrap().id, before);
    sites.advance(1_000);
    assert!(matches!(sites.pass(0, true), PassMethod::Changes(_)));
    assert_ne!(sites.vm(1).newest_point().unwrap().id, before);
}

#[test]
fn disk_changes_preempt_a_pass_and_reach_the_replica() {
    let mut sites = Sites::replicating();
    let (vm, size_bytes) = (sites.vm(0).id, sites.vm(0).disks[0].size_bytes);
    sites.advance(300_000);
    sites.prepare(0);
    sites.worlds[0].done(Command::GrowDisk {
        vm,
        disk: 0,
        size_bytes: 2 * size_bytes,
    });
    assert!(sites.vm(0).snapshots.iter().all(|it| it.deleted));
    sites.settle(0);
    assert_eq!(sites.cycle(0), PassMethod::Comparison);
    assert_eq!(sites.vm(1).disks[0].size_bytes, 2 * size_bytes);
    let oldest = sites.vm(1).points().next().unwrap();
    assert_eq!(
        sites.vm(1).at_snapshot(oldest).disks[0].size_bytes,
        size_bytes
    );
}

#[test]
fn a_point_keeps_its_definition() {
    let mut sites = Sites::replicating();
    let first = sites.vm(1).newest_point().unwrap().id;
    sites.stop(0);
    sites.define(0, |spec| spec.memory_mib = 128, sites.specs(0));
    sites.cycle(0);
    assert_eq!(sites.vm(1).spec.memory_mib, 128);
    sites.fail_over(1, Some(first));
    assert_eq!(
        (sites.vm(1).spec.memory_mib, sites.vm(1).reverts_to),
        (64, Some(first))
    );
}

#[test]
fn a_new_definition_stays_within_the_allowance() {
    let mut sites = Sites::replicating();
    sites.worlds[1]
        .state
        .remotes
        .peers
        .get_mut(&name("a"))
        .unwrap()
        .allowance
        .memory_mib = Some(100);
    sites.stop(0);
    let nic = crate::NicSpec {
        bridge: "secret".into(),
        mac: "52:54:00:00:00:09".into(),
        ..Default::default()
    };
    type Change = Box<dyn Fn(&mut crate::VmSpec)>;
    let changes: [(Change, &str); 3] = [
        (Box::new(|spec| spec.memory_mib = 128), "100"),
        (Box::new(move |spec| spec.nics.push(nic.clone())), "secret"),
        (
            Box::new(|spec| spec.witness = Some("/etc/passwd".into())),
            "/etc/passwd",
        ),
    ];
    let (original, before) = (sites.vm(0).spec.clone(), sites.vm(1).clone());
    for (change, words) in changes {
        sites.define(
            0,
            |spec| {
                spec.clone_from(&original);
                change(spec)
            },
            sites.specs(0),
        );
        sites.advance(300_000);
        let response = sites.announce(0);
        assert!(
            matches!(&response, Response::Refused(why) if why.contains(words)),
            "{response:?}"
        );
        assert_eq!(*sites.vm(1), before);
    }
}

#[test]
fn a_replica_cannot_be_started_or_changed() {
    let mut sites = Sites::replicating();
    let (vm, point) = (sites.vm(1).id, sites.vm(1).newest_point().unwrap().id);
    let snapshot = |change| Command::Snapshot { vm, change };
    for command in [
        Command::SetDesired {
            vm,
            desired: Desired::Running,
            forced: false,
            on: None,
        },
        Command::ExportDisks {
            vm,
            on: None,
            ends: false,
        },
        Command::GrowDisk {
            vm,
            disk: 0,
            size_bytes: 1 << 40,
        },
        Command::DeleteVm {
            vm,
            keep_disks: false,
        },
        Command::ChangeVm {
            vm,
            change: crate::VmChange {
                vcpus: Some(2),
                ..Default::default()
            },
        },
        snapshot(SnapshotChange::Take {
            name: name("s"),
            keeps: SnapshotKind::Contents,
        }),
        snapshot(SnapshotChange::Revert { snapshot: point }),
        snapshot(SnapshotChange::Delete { snapshot: point }),
    ] {
        let refusal = sites.worlds[1].refused(command).to_string();
        assert!(refusal.contains("replica"), "{refusal}");
    }
}

#[test]
fn unsuitable_destinations_are_refused() {
    let refusal = |change: fn(&mut World)| {
        let mut sites = Sites::new(true);
        change(&mut sites.worlds[1]);
        match sites.announce(0) {
            Response::Refused(why) => why,
            other => panic!("{other:?}"),
        }
    };
    assert!(refusal(|b| b.state.level = 4).contains("level"));
    assert!(refusal(|b| _ = b.create("db", 64)).contains("--new-name"));
    let unfence = |b: &mut World| {
        b.state
            .volumes
            .values_mut()
            .for_each(|it| it.fence = FenceClass::None)
    };
    assert!(refusal(unfence).contains("has no fence"));
}

#[test]
fn a_deleted_replica_is_not_created_again_and_a_deleted_primary_deletes_nothing() {
    let mut sites = Sites::replicating();
    let vms = vec![sites.vm(1).id];
    sites.worlds[1].done(ReplicaCommand::Delete { vms }.into());
    sites.advance(300_000);
    assert!(matches!(sites.announce(0), Response::Refused(_)));
    sites.exchange(0);
    assert!(matches!(sites.duty(0), Some(Duty::Blocked(why)) if why.contains("replica delete db")));

    let mut sites = Sites::replicating();
    let vms = vec![sites.vm(0).id];
    sites.worlds[0].done(ReplicaCommand::Delete { vms }.into());
    sites.exchange(1);
    assert!(sites.replica(1).is_abandoned && sites.vm(1).points().count() == 1);
    sites.fail_over(1, None);
}

#[test]
fn a_new_writer_takes_a_token_and_settles() {
    let mut sites = Sites::replicating();
    sites.advance(300_000);
    let plan = sites.begin(0);
    let (token, writer) = (sites.claim(1), sites.replica(1).receiving.writer.unwrap());
    sites.worlds[1].lose(writer);
    let expects = sites.vm(1).ownership.token;
    sites.step(
        1,
        ReplicaStep::Claim {
            expects,
            above: None,
        },
    );
    assert!(sites.vm(1).ownership.settle && sites.vm(1).ownership.token > token);
    let position = PassPosition { disk: 1, offset: 0 };
    let step = ReplicaStep::Written {
        token,
        since: plan.since,
        position,
        is_exact: true,
    };
    for node in [NodeId(1), NodeId(2)] {
        let late = ReplicaCommand::Step {
            vm: sites.vm(1).id,
            node,
            step: step.clone(),
        };
        sites.worlds[1].refused(late.into());
    }
}

#[test]
fn backups_neither_use_nor_expire_the_trackers_of_a_replica() {
    use crate::operations::{OperationCommand, Task};
    let mut sites = Sites::replicating();
    let (vm, to) = (sites.vm(0).id, Some(sites.worlds[0].volume()));
    let task = Box::new(Task::Backup {
        vm,
        to,
        full: false,
    });
    let start = OperationCommand::Start {
        task,
        client_key: None,
        resume: false,
    };
    sites.worlds[0].done(Command::Operation(Box::new(start)));
    let state = &sites.worlds[0].state;
    assert!(
        state
            .earlier_trackers(state.open_operations().next().unwrap())
            .is_empty()
    );
    assert_eq!(sites.vm(0).pass_bases(PassId(0)).count(), 1);
}

#[test]
fn an_old_point_raises_the_alert_at_both_sites() {
    let sites = Sites::replicating();
    for world in &sites.worlds {
        assert_eq!(overdue(&world.state, world.now_ms + 800_000).count(), 0);
        assert_eq!(overdue(&world.state, world.now_ms + 1_000_000).count(), 1);
    }
}

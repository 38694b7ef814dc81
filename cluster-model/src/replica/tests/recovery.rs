//! What keeps the points usable: against a hostile sender, a careless user and the loss of the receiver's log.

use super::sites::Sites;
use crate::access::{Bearer, CallerIdentity};
use crate::ids::VmId;
use crate::remote::Response;
use crate::replica::*;
use crate::replicated::command::{Command, VolumeChange};
use crate::replicated::state::operations::NewVm;
use crate::replicated::state::{Desired, ListedFiles, SnapshotChange, SnapshotHistory};
use crate::replicated::trust::Role;
use crate::testing::{World, name};

fn forge(sites: &mut Sites, term: u64, handover: Option<Handover>) {
    let reports = vec![ReplicaReport {
        role: Some(PeerRole { term, handover }),
        ..protocol::reports(&sites.worlds[0].state, "b").remove(0)
    }];
    let news = protocol::news(&sites.worlds[1].state, "a", &reports, None);
    sites.worlds[1].done(news.unwrap());
    sites.settle(1);
}

#[test]
fn the_news_of_many_replicas_take_several_entries() {
    let sites = Sites::replicating();
    let mut world = World {
        state: sites.worlds[1].state.clone(),
        ..World::default()
    };
    let report = protocol::reports(&sites.worlds[0].state, "b").remove(0);
    let mut reports = Vec::new();
    for number in 1_000..1_200 {
        let mut vm = sites.vm(1).clone();
        (vm.id, vm.name) = (VmId(number), name(&format!("vm-{number}")));
        vm.replica.as_mut().unwrap().id = ReplicaId(number);
        world.state.vms.insert(vm.id, vm);
        let (id, problem) = (ReplicaId(number), Some("x".repeat(100_000)));
        reports.push(ReplicaReport {
            id,
            problem,
            ..report.clone()
        });
    }
    while let Some(command) = protocol::news(&world.state, "a", &reports, None) {
        assert!(crate::json::encode(&command).unwrap().len() < 60 << 10);
        world.state.suppose(&command).unwrap();
    }
    assert_eq!(
        world
            .state
            .replicated()
            .filter(|(_, it)| it.problem.is_some())
            .count(),
        200
    );
}

#[test]
fn a_restore_finds_the_older_points_during_a_merge() {
    let mut sites = Sites::replicating();
    sites.cycle(0);
    sites.advance(300_000);
    let (since, token) = (sites.begin(0).since, sites.claim(1));
    let (position, is_exact) = (PassPosition { disk: 1, offset: 0 }, true);
    sites.step(
        1,
        ReplicaStep::Written {
            token,
            since,
            position,
            is_exact,
        },
    );
    let lost = sites.vm(1);
    let [_, merged, newest] = &lost.snapshots[..] else {
        panic!("{:?}", lost.snapshots);
    };
    assert!(merged.deleted && !newest.is_made());
    let found = |files: &ListedFiles| {
        let world = World::new(1, 1_024);
        let vm = NewVm {
            name: name("db"),
            spec: lost.spec.clone(),
            disks: sites.specs(1),
            desired: Desired::Stopped,
        };
        let files = [(world.volume(), files.clone())].into();
        match SnapshotHistory::of(lost)
            .unwrap()
            .recovery(&world.state, &vm, &files)
        {
            Some(VolumeChange::RecoverVm { snapshots, .. }) => {
                let mut deleted = snapshots.iter().filter(|it| it.deleted);
                assert!(deleted.all(|it| it.id == merged.id));
                snapshots
                    .iter()
                    .map(crate::Snapshot::is_made)
                    .collect::<Vec<bool>>()
            }
            other => panic!("{other:?}"),
        }
    };
    let made = lost.files().filter(|it| it.made);
    let mut files: ListedFiles = made
        .map(|it| (it.path.clone(), (it.size_bytes, token)))
        .collect();
    assert_eq!(found(&files), [true, true, false]);
    // The definition lags behind the end of the merge, and behind the next pass.
    files.remove(&merged.files[0].path);
    assert_eq!(found(&files), [true, false]);
    files.insert(
        newest.files[0].path.clone(),
        (newest.files[0].size_bytes, token),
    );
    assert_eq!(found(&files), [true, true]);
}

#[test]
fn a_sender_cannot_pass_new_data_off_as_old() {
    let mut sites = Sites::replicating();
    let first = sites.vm(1).newest_point().unwrap().clone();
    sites.advance(300_000);
    let (vm, term, pass, method) = (sites.vm(1).id, 0, PassId(99), PassMethod::Comparison);
    let (age_ms, quiesced) = (u64::MAX, None);
    sites.worlds[1].done(
        ReplicaCommand::Begin {
            vm,
            term,
            pass,
            method,
            age_ms,
            quiesced,
        }
        .into(),
    );
    let (since, token) = (sites.worlds[1].state.applied, sites.claim(1));
    let (position, is_exact) = (PassPosition { disk: 1, offset: 0 }, true);
    sites.step(
        1,
        ReplicaStep::Written {
            token,
            since,
            position,
            is_exact,
        },
    );
    let older = sites.vm(1).point_before(sites.worlds[1].now_ms - 100_000);
    assert_eq!(older.unwrap().id, first.id);
    assert_eq!(sites.vm(1).newest_point_at_ms(), Some(first.at_ms));
}

#[test]
fn a_vm_that_was_handed_over_without_its_data_cannot_be_taken_back() {
    let mut sites = Sites::replicating();
    forge(&mut sites, 1, None);
    forge(&mut sites, 2, None);
    assert!(sites.replica(1).is_disputed());
}

#[test]
fn repeated_failovers_cannot_use_up_the_snapshots() {
    let mut sites = Sites::replicating();
    for _ in 0..9 {
        sites.fail_over(1, None);
        sites.settle(1);
        sites.exchange(0);
        if sites.replica(0).is_disputed() {
            return assert_eq!(
                sites
                    .vm(0)
                    .points()
                    .filter(|it| it.name.as_str().starts_with("unreplicated"))
                    .count(),
                8
            );
        }
        // A former primary's own disks are no sign that the replication works.
        assert!(sites.vm(0).newest_point_at_ms() < Some(sites.vm(0).newest_point().unwrap().at_ms));
        sites.cycle(1);
        let vms = vec![sites.vm(1).id];
        sites.worlds[1].done(ReplicaCommand::Switch { vms }.into());
        sites.settle(1);
        sites.advance(1_000);
        sites.pass(1, true);
        sites.exchange(1);
        sites.cycle(0);
    }
    panic!("the first site still follows");
}

#[test]
fn disks_that_change_their_slots_are_compared() {
    let mut sites = Sites::replicating();
    let mut wanted = sites.vm(0).wanted();
    wanted.disks[0].slot = Some(1);
    let vm = sites.vm(0).id;
    sites.worlds[0].state.vms.get_mut(&vm).unwrap().pending = Some(Box::new(wanted));
    sites.stop(0);
    assert_eq!(sites.vm(0).pass_bases(PassId(0)).count(), 0);
    // The guest would be down during the comparison.
    let refusal = sites.worlds[0].refused(ReplicaCommand::Switch { vms: vec![vm] }.into());
    assert!(refusal.to_string().contains("catch up"), "{refusal}");
}

#[test]
fn only_an_administrator_deletes_a_point() {
    let mut sites = Sites::replicating();
    let may = |sites: &Sites, at: usize, role| {
        let who = CallerIdentity::Bearer(Bearer {
            token: "t".into(),
            user: name("ann"),
            role,
            tags: Default::default(),
        });
        let snapshot = sites.vm(at).snapshots[0].id;
        let (vm, change) = (sites.vm(at).id, SnapshotChange::Delete { snapshot });
        let state = &sites.worlds[at].state;
        state
            .authorize_point_deletion(&who, &Command::Snapshot { vm, change })
            .is_ok()
    };
    assert_eq!(
        [
            may(&sites, 1, Role::Operator),
            may(&sites, 1, Role::Admin),
            may(&sites, 0, Role::Operator)
        ],
        [false, true, true]
    );

    // The first site's own writes stay protected when it is the primary again.
    sites.fail_over(1, None);
    sites.settle(1);
    sites.exchange(0);
    sites.cycle(1);
    sites.fail_over(0, None);
    let own = sites.vm(0).snapshots[0].point().unwrap().1;
    assert!(own == PointKind::Unreplicated && !may(&sites, 0, Role::Operator));
}

#[test]
fn a_restored_replica_can_accept_its_disks_or_be_given_up() {
    let mut sites = Sites::replicating();
    let vm = sites.vm(1).id;
    sites.worlds[1].recover();
    let change = crate::VmChange {
        accept_disks: true,
        ..Default::default()
    };
    let accepted = sites.worlds[1]
        .ask(Command::ChangeVm { vm, change })
        .into_result();
    assert!(
        !matches!(accepted, Err(crate::Rejection::Remote { .. })),
        "{accepted:?}"
    );
    sites.worlds[1].done(ReplicaCommand::Delete { vms: vec![vm] }.into());
    assert!(sites.vm(1).replica.is_none());
    sites.advance(300_000);
    assert!(matches!(sites.announce(0), Response::Refused(_)));
}

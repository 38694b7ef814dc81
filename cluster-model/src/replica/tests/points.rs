//! The hardware and the age of points, and the end of a replication.

use super::sites::Sites;
use crate::feature_levels::{REPLICAS, SAFE_DEFAULTS};
use crate::ids::SnapshotId;
use crate::replica::*;
use crate::replicated::command::Command;
use crate::replicated::state::{DiskSpec, NicSpec, SnapshotChange, Vm};
use crate::storage::space;
use crate::testing::disk;

/// A point, and the sizes of the primary's disks at its time.
type Point = (SnapshotId, Vec<u64>);

fn sizes_mib(vm: &Vm) -> Vec<u64> {
    vm.disks.iter().map(|it| it.size_bytes >> 20).collect()
}

/// Gives the stopped primary these disks, and makes a point.
fn change_disks(sites: &mut Sites, disks: &[(&str, u64)]) -> Point {
    let sized = |(label, size_mib): &(&str, u64)| DiskSpec {
        size_bytes: size_mib << 20,
        ..disk(label)
    };
    sites.define(0, |_| {}, disks.iter().map(sized).collect());
    sites.cycle(0);
    let point = sites.vm(1).newest_point().unwrap();
    (point.id, sizes_mib(sites.vm(0)))
}

fn keep_every_point(sites: &mut Sites) {
    let change = ReplicaChange {
        keep_every_s: Some(30),
        ..Default::default()
    };
    sites.set(1, change);
    sites.stop(0);
}

/// The primary's disks are added, removed, replaced by smaller ones and reordered.
fn history() -> (Sites, Vec<Point>) {
    let mut sites = Sites::replicating();
    keep_every_point(&mut sites);
    let layouts: [&[(&str, u64)]; 5] = [
        &[("db", 1), ("b", 4)],
        &[("b", 4)],
        &[("c", 2)],
        &[("c", 2), ("d", 3)],
        &[("d", 3), ("c", 2)],
    ];
    let mut points = Vec::new();
    for layout in layouts {
        points.push(change_disks(&mut sites, layout));
        assert_eq!(sizes_mib(sites.vm(1)), sizes_mib(sites.vm(0)));
    }
    (sites, points)
}

fn assert_intact(vm: &Vm, points: &[Point]) {
    for (id, sizes) in points {
        let then = vm.at_snapshot(vm.snapshot(*id).unwrap());
        assert_eq!(sizes_mib(&then), *sizes);
    }
}

#[test]
fn a_failover_presents_the_disks_of_its_point_and_keeps_the_other_points() {
    let (mut sites, points) = history();
    let before = sites.worlds[1].clone();
    for (point, sizes) in &points {
        sites.worlds[1] = before.clone();
        sites.fail_over(1, Some(*point));
        assert_eq!(sizes_mib(sites.vm(1)), *sizes);
        assert_intact(sites.vm(1), &points);
        sites.settle(1);
        sites.stop(1);
        for (snapshot, sizes) in &points {
            let change = SnapshotChange::Revert {
                snapshot: *snapshot,
            };
            let vm = sites.vm(1).id;
            sites.worlds[1].done(Command::Snapshot { vm, change });
            assert_eq!(sizes_mib(sites.vm(1)), *sizes);
            assert_intact(sites.vm(1), &points);
        }
    }
}

#[test]
fn a_failover_copies_only_the_disks_that_have_changed_their_size() {
    let (sites, points) = history();
    let (state, vm) = (&sites.worlds[1].state, sites.vm(1));
    let copied = |at: usize| {
        let point = vm.snapshot(points[at].0).unwrap();
        let least = space::failover_demands(state, vm, point).least;
        let sources = least.into_iter().flat_map(|it| it.sources);
        sources.filter(|(_, path)| !path.ends_with(".snap")).count()
    };
    assert_eq!([copied(0), copied(4)], [2, 0]);
}

#[test]
fn a_detached_disk_lasts_as_long_as_its_points() {
    let (mut sites, _) = history();
    let detached: Vec<_> = sites.vm(1).detached_disks().cloned().collect();
    let is_used = |sites: &Sites| {
        let state = &sites.worlds[1].state;
        Vec::from_iter((detached.iter()).map(|it| state.disk_user(it.volume, &it.path).is_some()))
    };
    assert_eq!(is_used(&sites), [true; 3]);
    assert!(sites.vm(1).check_no_detached_disk().is_err());
    let dropped = sites.vm(1).surplus_points(0).count();
    assert_eq!(dropped, sites.vm(1).points().count() - 1);
    let change = ReplicaChange {
        keep: Some(0),
        ..Default::default()
    };
    sites.set(1, change);
    let leftovers = &sites.worlds[1].state.leftovers;
    assert!((detached.iter()).all(|disk| leftovers.values().any(|it| it.path == disk.path)));
    assert_eq!(is_used(&sites), [false; 3]);
}

#[test]
fn a_vm_runs_only_where_its_detached_disks_are_reached() {
    use crate::replicated::rules::placement::may_run;

    let (mut sites, _) = history();
    sites.fail_over(1, None);
    let (mut vm, state) = (sites.vm(1).clone(), &sites.worlds[1].state);
    let node = state.nodes.values().next().unwrap();
    assert_eq!(may_run(state, &vm, node), Ok(()));
    for detached in vm.snapshots.iter_mut().flat_map(|it| &mut it.detached) {
        detached.disk.volume = crate::VolumeId(999);
    }
    assert!(may_run(state, &vm, node).is_err());
}

#[test]
fn a_recovery_deletes_no_detached_disk() {
    let (mut sites, _) = history();
    let detached: Vec<_> = sites.vm(1).detached_disks().cloned().collect();
    sites.worlds[1].recover();
    let kept = sites.worlds[1]
        .state
        .leftovers
        .values()
        .filter(|it| it.keep);
    let kept: Vec<&String> = kept.map(|it| &it.path).collect();
    assert!(detached.iter().all(|it| kept.contains(&&it.path)));
}

#[test]
fn a_replica_from_level_5_gets_the_exact_disks_with_its_next_point() {
    let mut sites = Sites::new(true);
    sites.worlds[1].state.level = REPLICAS;
    sites.pass(0, true);
    keep_every_point(&mut sites);
    let both = change_disks(&mut sites, &[("db", 1), ("b", 4)]);
    let (zeroed, _) = change_disks(&mut sites, &[("db", 1)]);
    assert_eq!(sizes_mib(sites.vm(1)), [1, 4]);
    sites.worlds[1].state.level = SAFE_DEFAULTS;
    sites.cycle(0);
    assert_eq!(sizes_mib(sites.vm(1)), [1]);
    assert!(matches!(sites.cycle(0), PassMethod::Changes(_)));
    assert_intact(sites.vm(1), &[both, (zeroed, vec![1, 4])]);
}

#[test]
fn a_former_primary_dates_its_disks_by_the_last_point_that_both_sites_had() {
    let mut sites = Sites::replicating();
    let shared_at_ms = sites.vm(0).newest_point_at_ms().unwrap();
    sites.fail_over(1, None);
    sites.settle(1);
    sites.advance(3 * 86_400_000);
    sites.exchange(0);
    assert_eq!(sites.vm(0).newest_point().unwrap().at_ms, shared_at_ms);
}

#[test]
fn a_deleted_replica_stays_as_its_newest_point_without_a_network() {
    let mut sites = Sites::replicating();
    let vm = sites.vm(1).id;
    sites.advance(300_000);
    sites.begin(0);
    sites.claim(1);
    let spec = &mut sites.worlds[1].state.vms.get_mut(&vm).unwrap().spec;
    spec.boot = crate::testing::pc(|_| {}).boot;
    spec.nics.push(NicSpec::default());
    let point = sites.vm(1).newest_point().unwrap().id;
    sites.worlds[1].done(ReplicaCommand::Delete { vms: vec![vm] }.into());
    let kept = sites.vm(1);
    assert!(kept.replica.is_none() && kept.spec.nics[0].link_down && kept.ownership.settle);
    assert_eq!(kept.reverts_to, Some(point));
    let change = SnapshotChange::Stay;
    sites.worlds[1].refused(Command::Snapshot { vm, change });
}

#[test]
fn a_deleted_replica_of_the_built_in_vmm_loses_its_nics() {
    let mut sites = Sites::replicating();
    let vm = sites.vm(1).id;
    let spec = &mut sites.worlds[1].state.vms.get_mut(&vm).unwrap().spec;
    spec.nics.push(NicSpec::default());
    sites.worlds[1].done(ReplicaCommand::Delete { vms: vec![vm] }.into());
    assert_eq!(sites.vm(1).spec.nics, []);
}

#[test]
fn half_written_disks_are_not_kept_without_their_points() {
    let mut sites = Sites::replicating();
    let vm = sites.vm(1).id;
    sites.advance(300_000);
    sites.begin(0);
    sites.claim(1);
    sites.worlds[1].done(ReplicaCommand::Delete { vms: vec![vm] }.into());
    let delete = |keep_disks| Command::DeleteVm { vm, keep_disks };
    let refusal = sites.worlds[1].refused(delete(true)).to_string();
    assert!(refusal.contains("partly reverted"), "{refusal}");
    sites.worlds[1].done(delete(false));
}

#[test]
fn an_incomplete_first_copy_is_not_kept() {
    let mut sites = Sites::new(true);
    sites.begin(0);
    let vms = vec![sites.vm(1).id];
    sites.worlds[1].done(ReplicaCommand::Delete { vms }.into());
    let state = &sites.worlds[1].state;
    assert!(state.vms.records().next().is_none() && state.trash().next().is_none());
}

#[test]
fn the_last_copy_is_not_advised_to_be_deleted() {
    let mut sites = Sites::replicating();
    let vms = vec![sites.vm(0).id];
    sites.worlds[0].done(ReplicaCommand::Delete { vms }.into());
    sites.exchange(1);
    let world = &sites.worlds[1];
    let health = ReplicaState::of(&world.state, sites.vm(1), sites.replica(1), world.now_ms);
    assert!(
        matches!(&health, ReplicaState::Stalled(it) if it.contains("replica failover db") && !it.contains("delete")),
        "{health:?}"
    );
}

#[test]
fn a_failover_says_why_its_role_is_not_recorded() {
    let mut sites = Sites::replicating();
    sites.fail_over(1, None);
    let problem = "no space left".to_owned();
    sites.step(1, ReplicaStep::Stalled { problem });
    let why = crate::scheduling::failover::why_not_running(&sites.worlds[1].state, sites.vm(1));
    assert!(why.as_ref().unwrap().contains("no space left"), "{why:?}");
    sites.settle(1);
    assert_eq!(sites.replica(1).problem, None);
}

//! Scans, and restores from backups that are older than the role, the points or the replica itself.

use std::collections::BTreeMap;

use super::sites::Sites;
use crate::remote::Response;
use crate::remote::protocol::{answer, outcome, requests};
use crate::replica::{
    PassPosition, ReplicaChange, ReplicaCommand, ReplicaId, ReplicaState, ReplicaStep,
};
use crate::replicated::state::operations::NewVm;
use crate::replicated::state::{
    DefinedDisk, ListedFiles, MergeStage, SnapshotHistory, VolumeListing,
};
use crate::storage::stored_history::{DefinedRole, FoundFiles, StoredHistory};
use crate::testing::{World, disk, name};
use crate::{ClusterState, Command, Desired, DiskSource, DiskSpec, SnapshotKind, Vm, worded};

/// A site's volume at the moment when its log is lost.
struct Volume {
    vm: Vm,
    history: StoredHistory,
    listing: VolumeListing,
    roles: BTreeMap<ReplicaId, u64>,
}

impl Volume {
    fn of(sites: &Sites, at: usize) -> Volume {
        let (state, vm) = (&sites.worlds[at].state, sites.vm(at));
        let made = vm.files().filter(|it| it.made);
        let files: ListedFiles = made
            .map(|it| (it.path.clone(), (it.size_bytes, vm.ownership.token)))
            .collect();
        let roles = vm.replica.iter().map(|it| (it.id, it.role.revision));
        Volume {
            vm: vm.clone(),
            history: StoredHistory {
                snapshots: SnapshotHistory::of(vm),
                role: Some(DefinedRole::of(state, vm)),
            },
            listing: VolumeListing {
                files,
                ..VolumeListing::default()
            },
            roles: roles.collect(),
        }
    }

    /// As release 0.3.0 has written it.
    fn without_role(mut self) -> Volume {
        self.history.role = None;
        self
    }

    fn found(&self, world: &World) -> FoundFiles {
        let files = [(world.volume(), self.listing.files.clone())].into();
        FoundFiles::new(&world.state, world.volume(), files, self.roles.clone())
    }

    fn compare(&self, world: &mut World) {
        let vm = world.state.vm_named(&name("db")).unwrap();
        let reports = self.history.reports(&world.state, vm, &self.found(world));
        for report in reports {
            assert!(report.level() <= world.state.level, "{report:?}");
            world.done(report);
        }
        world.done(
            world
                .state
                .compare_volume(world.volume(), &self.listing, &Default::default()),
        );
    }

    fn restore(&self, world: &mut World, backup: &ClusterState) {
        world.state = backup.clone();
        world.recover();
        self.compare(world);
    }

    fn scan(&self, sites: &mut Sites, at: usize) {
        let mut disks = sites.specs(at);
        let world = &mut sites.worlds[at];
        world.state = Sites::new(true).worlds[1].state.clone();
        let volume = world.volume();
        for disk in &mut disks {
            disk.source = DiskSource::Existing;
            world.done(Command::LeaveFile {
                volume,
                path: disk.path.clone(),
                size_bytes: disk.size_bytes,
                token: self.vm.ownership.token,
                keep: true,
            });
        }
        let vm = NewVm {
            name: name("db"),
            spec: self.vm.spec.clone(),
            disks,
            desired: Desired::Stopped,
        };
        let found = self.found(world);
        let recreation = self.history.recreation(&world.state, &vm, &found);
        let change = recreation.unwrap().change.unwrap();
        world.done(Command::Volume { volume, change });
        self.compare(world);
    }
}

fn before_the_replica(sites: &Sites, level: u32) -> ClusterState {
    let mut backup = sites.worlds[0].state.clone();
    backup.vms.get_mut(&sites.vm(0).id).unwrap().replica = None;
    backup.level = level;
    backup
}

/// The restored first site asks the second, whose release may not list its primaries.
fn ask_peer(sites: &mut Sites, lists_primaries: bool) {
    for _ in 0..3 {
        let Some(asked) = requests(&sites.worlds[0].state).pop() else {
            return;
        };
        let mut response = answer(&sites.worlds[1].state, "a", &asked.request);
        if let Response::Received(received) = &mut response {
            received.primaries.take_if(|_| !lists_primaries);
        }
        let command = outcome(&sites.worlds[0].state, &asked, Ok(response)).unwrap();
        assert!(command.level() <= sites.worlds[0].state.level);
        sites.worlds[0].done(command);
    }
    panic!("the question is repeated for ever");
}

fn switched() -> Sites {
    let mut sites = Sites::replicating();
    let vms = vec![sites.vm(0).id];
    sites.worlds[0].done(ReplicaCommand::Switch { vms }.into());
    sites.settle(0);
    sites.advance(1_000);
    sites.pass(0, true);
    sites.exchange(0);
    sites
}

fn in_a_pass() -> Sites {
    let mut sites = Sites::replicating();
    sites.advance(300_000);
    sites.begin(0);
    sites.claim(1);
    sites
}

fn hold(sites: &Sites, at: usize) -> String {
    worded(&sites.vm(at).disk_mismatch().unwrap_or_default())
}

#[test]
fn a_restore_from_before_the_replica_follows_the_volume() {
    let mut sites = switched();
    let backup = before_the_replica(&Sites::new(true), 6);
    Volume::of(&sites, 0).restore(&mut sites.worlds[0], &backup);
    assert!(sites.vm(0).is_replica() && sites.vm(0).newest_point().is_some());
    ask_peer(&mut sites, true);
    sites.settle(0);
    let vm = sites.vm(0);
    assert!(vm.ownership.owner.is_none() && vm.desired == Desired::Stopped && !vm.is_held());
    assert!(sites.replica(0).is_recorded());
}

#[test]
fn a_former_primary_is_held_if_its_replica_cannot_return() {
    for (level, has_role) in [(5, true), (5, false), (6, false)] {
        let mut sites = switched();
        let backup = before_the_replica(&Sites::new(true), level);
        let mut volume = Volume::of(&sites, 0);
        volume.history.role.take_if(|_| !has_role);
        volume.restore(&mut sites.worlds[0], &backup);
        assert_ne!(hold(&sites, 0), "", "{level} {has_role}");
        assert!(!sites.vm(0).snapshots.is_empty());
    }
}

#[test]
fn a_restored_primary_does_not_start_after_the_peers_failover() {
    for (level, lists_primaries) in [(6, true), (6, false), (5, true), (5, false)] {
        let mut sites = Sites::replicating();
        let backup = before_the_replica(&Sites::new(true), level);
        let volume = Volume::of(&sites, 0).without_role();
        sites.fail_over(1, None);
        volume.restore(&mut sites.worlds[0], &backup);
        ask_peer(&mut sites, lists_primaries);
        let vm = sites.vm(0).id;
        if level == 5 {
            assert_eq!(sites.vm(0).desired, Desired::Stopped);
            continue;
        }
        assert!(hold(&sites, 0).contains("b has a copy"));
        sites.worlds[0].accept_disks(vm);
        assert_eq!(hold(&sites, 0), "");
    }
}

#[test]
fn a_restored_primary_is_held_only_while_the_peer_may_run_its_copy() {
    let mut sites = Sites::replicating();
    let (backup, volume) = (sites.worlds[0].state.clone(), Volume::of(&sites, 0));
    volume.restore(&mut sites.worlds[0], &backup);
    ask_peer(&mut sites, true);
    assert_eq!(hold(&sites, 0), "");

    sites.fail_over(1, None);
    let vms = vec![sites.vm(1).id];
    sites.worlds[1].done(ReplicaCommand::Delete { vms }.into());
    volume.restore(&mut sites.worlds[0], &backup);
    ask_peer(&mut sites, true);
    assert!(hold(&sites, 0).contains("b has a copy"));
}

#[test]
fn a_restored_primary_without_consent_is_held_until_it_consents() {
    let consent = |allows_stop| ReplicaChange {
        allows_stop: Some(allows_stop),
        ..ReplicaChange::default()
    };
    let mut sites = Sites::replicating();
    sites.set(0, consent(false));
    sites.settle(0);
    sites.fail_over(1, None);
    sites.settle(1);
    let backup = before_the_replica(&Sites::new(true), 6);
    Volume::of(&sites, 0).restore(&mut sites.worlds[0], &backup);
    sites.settle(0);
    sites.exchange(0);
    assert!(hold(&sites, 0).contains("--allow-stop"));
    ask_peer(&mut sites, true);
    sites.set(0, consent(true));
    sites.settle(0);
    assert!(sites.vm(0).is_replica() && !sites.vm(0).is_held());
}

#[test]
fn a_restored_replica_says_why_it_lists_no_points_yet() {
    let mut sites = Sites::replicating();
    sites.worlds[1].recover();
    let state = ReplicaState::of(&sites.worlds[1].state, sites.vm(1), sites.replica(1), 0);
    assert!(matches!(state, ReplicaState::Stalled(why) if why.contains("no node has compared")));
}

#[test]
fn a_scan_during_a_pass_recreates_the_replica() {
    let mut sites = in_a_pass();
    Volume::of(&sites, 1).scan(&mut sites, 1);
    sites.settle(1);
    let point = sites.vm(1).newest_point().unwrap().id;
    assert!(sites.vm(1).is_replica() && sites.vm(1).points().count() == 1);
    sites.fail_over(1, None);
    assert_eq!(sites.vm(1).reverts_to, Some(point));
}

#[test]
fn a_scan_holds_and_reverts_a_replica_whose_definition_has_no_role() {
    let mut sites = in_a_pass();
    Volume::of(&sites, 1).without_role().scan(&mut sites, 1);
    assert!(hold(&sites, 1).contains("does not say"));
    assert_eq!(sites.vm(1).reverts_to, Some(sites.vm(1).snapshots[0].id));

    // A revert would destroy a primary's writes.
    let mut sites = in_a_pass();
    sites.fail_over(1, None);
    sites.settle(1);
    sites.stop(1);
    Volume::of(&sites, 1).without_role().scan(&mut sites, 1);
    assert!(sites.vm(1).is_held() && sites.vm(1).reverts_to.is_none());
}

#[test]
fn a_failover_that_the_definition_lacks_holds_the_vm() {
    let mut sites = in_a_pass();
    let (backup, mut volume) = (sites.worlds[1].state.clone(), Volume::of(&sites, 1));
    sites.fail_over(1, None);
    volume.roles = Volume::of(&sites, 1).roles;
    volume.restore(&mut sites.worlds[1], &backup);
    assert!(hold(&sites, 1).contains("revert"));
}

#[test]
fn points_return_with_hardware_that_is_newer_than_the_backup() {
    let mut sites = Sites::replicating();
    let backup = sites.worlds[1].state.clone();
    sites.stop(0);
    sites.define(0, |spec| spec.memory_mib = 128, sites.specs(0));
    sites.cycle(0);
    Volume::of(&sites, 1).restore(&mut sites.worlds[1], &backup);
    let vm = sites.vm(1);
    let memory = vm.points().map(|it| vm.at_snapshot(it).spec.memory_mib);
    assert_eq!(memory.collect::<Vec<_>>(), [64, 128]);
}

#[test]
fn a_point_whose_definition_exceeds_a_report_returns_whole() {
    let mut sites = Sites::replicating();
    let backup = sites.worlds[1].state.clone();
    sites.stop(0);
    // JSON doubles both texts. They just fit into a report, but not with the disk and its long serial number.
    let large = crate::VmSpec {
        notes: "\n".repeat(6 << 10),
        ..crate::testing::pc(|pc| {
            pc.cloud_init = Some(crate::CloudInit {
                user_data: format!("#cloud-config{}", "\n".repeat((17 << 10) / 2)),
                ..Default::default()
            });
        })
    };
    sites.define(0, |spec| spec.memory_mib = 128, sites.specs(0));
    sites.cycle(0);
    let mut volume = Volume::of(&sites, 1);
    let Some(DefinedRole::Replicated { hardware, .. }) = &mut volume.history.role else {
        panic!("no role");
    };
    let (_, newest) = hardware.last_mut().unwrap();
    newest.spec = large.clone();
    newest.disks[0].serial = Some("x".repeat(1 << 10));
    volume.restore(&mut sites.worlds[1], &backup);
    let vm = sites.vm(1);
    let spec = vm.at_snapshot(vm.newest_point().unwrap()).spec;
    assert!((spec.notes, spec.boot) == (large.notes, large.boot));
}

#[test]
fn a_scan_returns_the_points_of_a_disk_that_the_primary_has_shrunk() {
    let mut sites = Sites::replicating();
    let former = sites.vm(1).disks[0].clone();
    sites.stop(0);
    for (label, size_bytes) in [("large", 2 << 20), ("small", 1 << 20)] {
        let other = DiskSpec {
            size_bytes,
            ..disk(label)
        };
        sites.define(0, |_| {}, vec![other]);
        sites.cycle(0);
    }
    let mut volume = Volume::of(&sites, 1);
    volume.scan(&mut sites, 1);
    let vm = sites.vm(1);
    let oldest = vm.at_snapshot(vm.points().next().unwrap());
    assert_eq!(oldest.disks[0].path, former.path);
    assert_ne!(vm.disks[0].path, former.path);

    volume.listing.files.remove(&former.path);
    volume.scan(&mut sites, 1);
    assert_eq!(sites.vm(1).points().count(), 1);
}

#[test]
fn a_replica_with_other_disks_is_left_to_a_scan() {
    let mut sites = Sites::replicating();
    let (backup, mut volume) = (sites.worlds[1].state.clone(), Volume::of(&sites, 1));
    let other = DefinedDisk {
        volume_name: "shared".into(),
        volume_uuid: "other".into(),
        path: "added.raw".into(),
        made: true,
    };
    (volume.listing.definitions).insert(volume.vm.uuid(), vec![other]);
    volume.restore(&mut sites.worlds[1], &backup);
    let state = &sites.worlds[1].state;
    assert!(state.vms.is_empty() && state.leftovers.values().all(|it| it.keep));
    assert!(worded(&state.events.back().unwrap().detail).contains("--scan shared"));

    // Its files and its definition have all left the volume.
    (volume.history, volume.listing) = Default::default();
    volume.restore(&mut sites.worlds[1], &backup);
    assert!(sites.worlds[1].state.vms.is_empty());
}

#[test]
fn a_replica_whose_disks_have_another_order_is_left_to_a_scan() {
    let mut sites = Sites::replicating();
    sites.stop(0);
    sites.define(0, |_| {}, vec![disk("db"), disk("log")]);
    sites.cycle(0);
    let mut backup = sites.worlds[1].state.clone();
    backup.vms.get_mut(&sites.vm(1).id).unwrap().disks.reverse();
    Volume::of(&sites, 1).restore(&mut sites.worlds[1], &backup);
    assert!(sites.worlds[1].state.vms.is_empty());
}

#[test]
fn a_restore_does_not_undo_the_deletion_of_a_replica() {
    // The second site may have been the primary at the time of the backup, and have switched back since.
    for mut sites in [in_a_pass(), switched()] {
        let backup = sites.worlds[1].state.clone();
        let mut volume = Volume::of(&sites, 1);
        volume.history.role = Some(DefinedRole::Ordinary);
        volume.restore(&mut sites.worlds[1], &backup);
        assert!(sites.vm(1).replica.is_none() && hold(&sites, 1).contains("after the backup"));
    }
}

#[test]
fn a_former_primary_whose_disks_have_all_moved_is_left_to_a_scan() {
    let mut sites = Sites::replicating();
    let (backup, mut volume) = (sites.worlds[0].state.clone(), Volume::of(&sites, 0));
    (volume.history, volume.listing) = Default::default();
    volume.restore(&mut sites.worlds[0], &backup);
    let state = &sites.worlds[0].state;
    assert!(state.vms.is_empty());
    assert!(worded(&state.events.back().unwrap().detail).contains("--scan"));
}

#[test]
fn an_interrupted_merge_resumes() {
    let mut sites = Sites::replicating();
    sites.cycle(0);
    sites.advance(300_000);
    let (since, token) = (sites.begin(0).since, sites.claim(1));
    let (position, is_exact) = (PassPosition { disk: 1, offset: 0 }, true);
    let (earlier, lagging) = (sites.worlds[1].state.clone(), Volume::of(&sites, 1));
    let written = ReplicaStep::Written {
        token,
        since,
        position,
        is_exact,
    };
    sites.step(1, written);
    let (current, merged) = (
        sites.worlds[1].state.clone(),
        sites.vm(1).snapshots[1].clone(),
    );
    let volumes = [Volume::of(&sites, 1), lagging];
    for (mut volume, points) in volumes.into_iter().zip([2, 1]) {
        let file = volume.listing.files.get_mut(&merged.files[0].path).unwrap();
        file.0 = SnapshotKind::blocks_at(merged.disk_bytes[0]);
        for backup in [&earlier, &current] {
            volume.restore(&mut sites.worlds[1], backup);
            let vm = sites.vm(1);
            assert_eq!(vm.points().count(), points);
            assert_eq!(vm.snapshots[1].merge, Some(MergeStage::Retired));
            assert!(sites.worlds[1].state.sealing_due(vm));
        }
    }
}

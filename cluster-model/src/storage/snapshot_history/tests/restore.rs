//! Tests the snapshots of a VM that a recovered log already knows.

use std::collections::BTreeMap;

use crate::replicated::state::{ListedFiles, SnapshotHistory, VolumeListing};
use crate::storage::stored_history::{FoundFiles, StoredHistory};
use crate::testing::{World, disk, name, spec};
use crate::{
    ClusterState, Command, Desired, DiskSpec, NodeId, SnapshotChange, SnapshotKind, Vm, VmId,
    VolumeId,
};

/// A VM with disks on two volumes. It took snapshot `a` before the backup, and `b` afterwards.
struct Scene {
    world: World,
    backup: ClusterState,
    /// The record from which each volume's definition was written.
    defined: BTreeMap<VolumeId, Vm>,
    files: BTreeMap<VolumeId, ListedFiles>,
    vm: VmId,
    other: VolumeId,
}

impl Scene {
    fn new(is_reverting: bool) -> Scene {
        let mut world = World::new(1, 1_024);
        let other = world.add_local_volume("other", NodeId(1));
        let second = DiskSpec::new(name("other"), "log.raw".into(), 1 << 20);
        world.done(Command::CreateVm {
            name: name("db"),
            spec: spec(64),
            disks: vec![disk("db"), second],
            desired: Desired::Stopped,
        });
        let vm = VmId(world.state.applied.0);
        let token = world.token(vm);
        world.done(Command::DisksMade { vm, token });
        let [backup, _] = ["a", "b"].map(name).map(|name| {
            let keeps = SnapshotKind::Contents;
            let change = SnapshotChange::Take { name, keeps };
            world.done(Command::Snapshot { vm, change });
            world.state.clone()
        });
        let mut lost = world.vm(vm).clone();
        for file in lost.snapshots.iter_mut().flat_map(|it| &mut it.files) {
            file.made = true;
        }
        lost.reverts_to = is_reverting.then_some(lost.snapshots[0].id);
        let mut files = BTreeMap::<VolumeId, ListedFiles>::new();
        for file in lost.files() {
            let listed = files.entry(file.volume).or_default();
            listed.insert(file.path.clone(), (file.size_bytes, token));
        }
        let defined = files.keys().map(|it| (*it, lost.clone())).collect();
        Scene {
            world,
            backup,
            defined,
            files,
            vm,
            other,
        }
    }

    fn other_files(&mut self) -> &mut ListedFiles {
        self.files.get_mut(&self.other).unwrap()
    }

    /// Restores the backup, compares both volumes, and returns the names of the snapshots.
    fn restore(&mut self) -> String {
        let world = &mut self.world;
        world.state = self.backup.clone();
        world.recover();
        for (&volume, files) in &self.files {
            assert!(world.vm(self.vm).snapshots.is_empty());
            let history = StoredHistory {
                snapshots: self.defined.get(&volume).and_then(SnapshotHistory::of),
                role: None,
            };
            let listed = BTreeMap::from([(volume, files.clone())]);
            let found = FoundFiles::new(&world.state, volume, listed, BTreeMap::new());
            for report in history.reports(&world.state, world.vm(self.vm), &found) {
                assert!(crate::json::encode(&report).unwrap().len() < 31 << 10);
                world.done(report);
            }
            let listing = VolumeListing {
                files: files.clone(),
                definitions: BTreeMap::new(),
            };
            world.done(
                world
                    .state
                    .compare_volume(volume, &listing, &Default::default()),
            );
        }
        let snapshots = world.vm(self.vm).snapshots.iter().filter(|it| !it.deleted);
        snapshots.map(|it| it.name.as_str()).collect()
    }

    /// The names in the warnings about lost snapshots.
    fn lost(&self) -> String {
        let events = self.world.state.events.iter();
        let warnings = events.filter(|it| it.kind == "vm.snapshots-lost");
        let names = warnings.map(|it| {
            crate::worded(&it.detail)
                .rsplit(' ')
                .next()
                .map(str::to_owned)
        });
        names.flatten().collect()
    }

    fn has_lost_revert(&self) -> bool {
        let vm = self.world.vm(self.vm);
        let reason = vm.disk_mismatch().unwrap_or_default();
        vm.is_held() && vm.reverts_to.is_none() && reason.contains("may be partly reverted")
    }
}

#[test]
fn snapshots_and_a_pending_revert_return_with_a_grown_disk() {
    let mut scene = Scene::new(true);
    scene.other_files().get_mut("log.raw").unwrap().0 = 2 << 20;
    assert_eq!(scene.restore(), "ab");
    let vm = scene.world.vm(scene.vm);
    assert_eq!(vm.reverts_to, Some(vm.snapshots[0].id));
    assert_eq!(vm.disks[1].size_bytes, 2 << 20);
    assert!(vm.stale.is_none() && scene.world.state.leftovers.is_empty());
}

#[test]
fn one_volume_can_refute_a_snapshot_and_its_revert() {
    let check = |left: &str, damage: fn(&mut Scene)| {
        for is_reverting in [false, true] {
            let mut scene = Scene::new(is_reverting);
            damage(&mut scene);
            assert_eq!(scene.restore(), left);
            assert_eq!(scene.has_lost_revert(), is_reverting);
        }
    };
    check("", |scene| {
        let (_, token) = scene.other_files().get_mut("log.raw").unwrap();
        token.0 += 1;
    });
    check("", |scene| drop(scene.defined.remove(&scene.other)));
    check("b", |scene| {
        let path = scene.defined[&scene.other].snapshots[0].files[1]
            .path
            .clone();
        scene.other_files().remove(&path);
    });
}

#[test]
fn revert_that_an_owner_may_have_begun_holds_the_vm() {
    let mut scene = Scene::new(true);
    for (_, token) in scene.other_files().values_mut() {
        token.0 += 1;
    }
    assert_eq!(scene.restore(), "ab");
    assert!(scene.has_lost_revert());
}

#[test]
fn lagging_definition_does_not_undo_a_deletion() {
    let mut scene = Scene::new(false);
    let (vm, snapshot) = (scene.vm, scene.world.vm(scene.vm).snapshots[1].id);
    let change = SnapshotChange::Delete { snapshot };
    scene.world.done(Command::Snapshot { vm, change });
    scene.backup = scene.world.state.clone();
    assert_eq!(scene.restore(), "a");
}

#[test]
fn snapshots_return_from_behind_one_that_is_deleted_or_being_taken() {
    let changes: [fn(&mut crate::Snapshot); 3] = [
        |it| it.deleted = true,
        |it| it.temporary = true,
        |it| it.taken = false,
    ];
    for (change, level) in changes.into_iter().flat_map(|it| [(it, 5), (it, 6)]) {
        let mut scene = Scene::new(false);
        scene.backup.level = level;
        for vm in scene.defined.values_mut() {
            change(&mut vm.snapshots[1]);
        }
        assert_eq!((scene.restore(), scene.lost()), ("a".into(), String::new()));
        let vm = scene.world.vm(scene.vm);
        assert_eq!(vm.read_through(vm.snapshots[0].id).unwrap().len(), 2);
        assert_eq!(vm.kept_up(), [vm.snapshots[0].id]);
    }
}

#[test]
fn a_merge_may_have_ended_on_one_volume() {
    let mut scene = Scene::new(false);
    for vm in scene.defined.values_mut() {
        vm.snapshots[1].deleted = true;
    }
    let path = scene.defined[&scene.other].snapshots[1].files[1]
        .path
        .clone();
    scene.other_files().remove(&path);
    assert_eq!(scene.restore(), "a");
    assert_eq!(scene.world.vm(scene.vm).snapshots.len(), 1);
}

#[test]
fn a_long_history_takes_several_reports() {
    let mut scene = Scene::new(false);
    let mut lost = scene.defined[&scene.other].clone();
    for number in 100..220 {
        let mut snapshot = lost.snapshots[0].clone();
        (snapshot.id, snapshot.name) = (crate::SnapshotId(number), name(&format!("s{number}")));
        snapshot.description = "x".repeat(500);
        for file in &mut snapshot.files {
            file.path = format!("{number}-{}", file.path);
            let listed = scene.files.get_mut(&file.volume).unwrap();
            listed.insert(file.path.clone(), (file.size_bytes, lost.ownership.token));
        }
        lost.snapshots.push(snapshot);
    }
    for vm in scene.defined.values_mut() {
        vm.clone_from(&lost);
    }
    let names: String = lost.snapshots.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(scene.restore(), names);
    let files = scene.world.vm(scene.vm).files();
    let ids: std::collections::BTreeSet<_> = files.map(|it| it.id).collect();
    assert_eq!(ids.len(), lost.files().count());
}

#[test]
fn a_warning_names_each_snapshot_that_does_not_return() {
    for level in [5, 6] {
        let mut scene = Scene::new(false);
        scene.backup.level = level;
        let path = scene.defined[&scene.other].snapshots[0].files[1]
            .path
            .clone();
        scene.other_files().remove(&path);
        assert_eq!((scene.restore(), scene.lost()), ("b".into(), "a".into()));
    }
    // Without a definition, the restored record has the only names.
    let mut scene = Scene::new(false);
    scene.defined.clear();
    assert_eq!((scene.restore(), scene.lost()), (String::new(), "a".into()));
}

#[test]
fn nothing_is_reported_below_level_5() {
    let mut scene = Scene::new(false);
    scene.backup.level = 4;
    assert_eq!(scene.restore(), "");
}

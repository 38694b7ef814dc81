//! Tests the snapshots of a VM that a recovered log already knows.

use std::collections::BTreeMap;

use crate::replicated::state::{ListedFiles, SnapshotHistory, VolumeListing};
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
            if let Some(history) = self.defined.get(&volume).and_then(SnapshotHistory::of) {
                let listed = BTreeMap::from([(volume, files.clone())]);
                for change in history.reports(&world.state, world.vm(self.vm), volume, &listed) {
                    world.done(Command::Volume { volume, change });
                }
            }
            let listing = VolumeListing {
                files: files.clone(),
                definitions: BTreeMap::new(),
            };
            world.done(world.state.compare_volume(volume, &listing));
        }
        let snapshots = world.vm(self.vm).snapshots.iter();
        snapshots.map(|it| it.name.as_str()).collect()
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
    assert_eq!(scene.restore(), "");
}

#[test]
fn nothing_is_reported_below_level_5() {
    let mut scene = Scene::new(false);
    scene.backup.level = 4;
    assert_eq!(scene.restore(), "");
}

mod restore;

use crate::replicated::state::operations::NewVm;
use crate::replicated::state::{ListedFiles, SnapshotHistory};
use crate::testing::{World, disk, name, spec};
use crate::{
    Command, Desired, DiskSource, DiskSpec, NodeId, SnapshotChange, SnapshotKind, Token, Vm, VmId,
};

const DISK: &str = "db.raw";

/// A VM with the snapshots `a` and `b`, and the files on its volume. Snapshots have files once the VM has run.
fn lost_vm(has_run: bool) -> (Vm, ListedFiles) {
    let mut world = World::new(3, 1_024);
    let vm = world.create_stopped("db", disk("db"));
    let mut token = world.token(vm);
    world.done(Command::DisksMade { vm, token });
    for name in ["a", "b"].map(name) {
        let keeps = SnapshotKind::Contents;
        let change = SnapshotChange::Take { name, keeps };
        world.done(Command::Snapshot { vm, change });
    }
    if has_run {
        world.desire(vm, Desired::Running);
        token = world.start(vm, NodeId(1));
        let until = world.state.applied;
        let change = SnapshotChange::Made { token, until };
        world.done(Command::Snapshot { vm, change });
    }
    let made = world.vm(vm).files().filter(|it| it.made);
    let files = made
        .map(|it| (it.path.clone(), (it.size_bytes, token)))
        .collect();
    (world.vm(vm).clone(), files)
}

/// Recreates the VM in a cluster where its volume has another ID.
fn recover(lost: &Vm, files: &ListedFiles) -> Option<Vm> {
    let mut world = World::new(1, 1_024);
    let (volume, (size_bytes, token)) = (world.volume(), files[DISK]);
    world.done(Command::LeaveFile {
        volume,
        path: DISK.into(),
        size_bytes,
        token,
        keep: true,
    });
    let new = NewVm {
        name: name("db"),
        spec: spec(64),
        disks: vec![DiskSpec {
            source: DiskSource::Existing,
            ..disk("db")
        }],
        desired: Desired::Stopped,
    };
    let history = SnapshotHistory::of(lost).unwrap();
    let change = history.recovery(&world.state, &new, &[(volume, files.clone())].into())?;
    world.done(Command::Volume { volume, change });
    let vm = world.vm(VmId(world.state.applied.0));
    assert!(vm.files().all(|it| it.volume == volume));
    assert!(vm.snapshots.iter().all(|it| it.id.0 < vm.id.0));
    Some(vm.clone())
}

fn survivors(lost: &Vm, files: &ListedFiles) -> String {
    let snapshots = recover(lost, files).unwrap().snapshots;
    snapshots.iter().map(|it| it.name.as_str()).collect()
}

#[test]
fn snapshots_return_unless_an_owner_has_written_without_them() {
    for has_run in [false, true] {
        let (lost, files) = lost_vm(has_run);
        assert_eq!(survivors(&lost, &files), "ab");
        let (size_bytes, token) = files[DISK];
        for (path, token) in [(DISK, Token(token.0 + 1)), ("db.s99-t2.snap", token)] {
            let mut files = files.clone();
            files.insert(path.into(), (size_bytes, token));
            assert_eq!(survivors(&lost, &files), "", "{path}");
        }
    }
}

#[test]
fn short_or_missing_file_costs_its_snapshot_and_the_older_ones() {
    for (number, left) in [(0, "b"), (1, "")] {
        let (lost, mut files) = lost_vm(true);
        let path = &lost.snapshots[number].files[0].path;
        files.get_mut(path).unwrap().0 -= 1;
        assert_eq!(survivors(&lost, &files), left);
        files.remove(path);
        assert_eq!(survivors(&lost, &files), left);
    }
}

#[test]
fn pending_revert_returns_or_its_vm_is_refused() {
    let (mut lost, mut files) = lost_vm(true);
    lost.ownership.owner = None;
    lost.reverts_to = Some(lost.snapshots[0].id);
    let vm = recover(&lost, &files).unwrap();
    assert_eq!(vm.reverts_to, Some(vm.snapshots[0].id));
    files.remove(&lost.snapshots[0].files[0].path);
    assert!(recover(&lost, &files).is_none());
}

#[test]
fn pending_revert_is_refused_once_an_owner_may_have_completed_it() {
    let (mut lost, mut files) = lost_vm(true);
    lost.reverts_to = Some(lost.snapshots[0].id);
    assert!(recover(&lost, &files).is_none());
    lost.ownership.owner = None;
    for (_, token) in files.values_mut() {
        token.0 += 1;
    }
    assert!(recover(&lost, &files).is_none());
}

#[test]
fn snapshots_return_after_a_preparation_has_claimed_the_disk() {
    let (mut lost, mut files) = lost_vm(true);
    lost.ownership.owner = None;
    lost.ownership.token.0 += 1;
    files.get_mut(DISK).unwrap().1 = lost.ownership.token;
    assert_eq!(survivors(&lost, &files), "ab");
    files.get_mut(DISK).unwrap().1.0 += 1;
    assert_eq!(survivors(&lost, &files), "");
}

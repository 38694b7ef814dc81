//! Tests requests that move or add the disks of a running VM.

use cluster_model::{SnapshotChange, VolumeId};
use proto::admin::VmSetRequest;

use super::*;

/// Returns a service whose VM has its disk file, and which has a second volume, `other`.
fn site() -> (AdminService, Arc<FakeBackend>, VmId) {
    let mut state = cluster();
    state.level = cluster_model::LEVELS.newest;
    let mut other = state.volume_named(&name("shared")).unwrap().clone();
    (other.id, other.name) = (VolumeId(1_000), name("other"));
    state.volumes.insert(other.id, other);
    let vm = state.vm_named(&name("web-1")).unwrap().id;
    state.vms.get_mut(&vm).unwrap().disks[0].made = true;
    let backend = Arc::new(FakeBackend {
        state: watch::channel(Arc::new(state)).0,
        observed: Ok(Observed::default()),
        recorded: Mutex::default(),
    });
    (AdminService::new(backend.clone()), backend, vm)
}

fn move_storage() -> Request<VmMigrateRequest> {
    let mut request = migrate();
    request.get_mut().to = "n1".into();
    request.get_mut().to_volume = "other".into();
    request
}

/// Begins a request while a deleted snapshot remains, and then removes the snapshot.
async fn during_deletion<T>(
    backend: &FakeBackend,
    vm: VmId,
    request: impl Future<Output = T>,
) -> T {
    let change = SnapshotChange::TakeTemporary { name: name("s") };
    let envelope = Envelope {
        request: RequestId("snapshot".into()),
        actor: "test".into(),
        at_ms: 0,
        asked: None,
        command: Command::Snapshot { vm, change },
    };
    let taken = backend.propose(envelope, None).await.unwrap();
    taken.into_result().unwrap();
    let edit = |change: fn(&mut cluster_model::Vm)| {
        backend
            .state
            .send_modify(|state| change(Arc::make_mut(state).vms.get_mut(&vm).unwrap()));
    };
    edit(|vm| vm.snapshots[0].deleted = true);
    let mut request = Box::pin(request);
    assert!(futures::poll!(&mut request).is_pending());
    edit(|vm| vm.snapshots.clear());
    request.await
}

#[tokio::test]
async fn a_storage_move_waits_for_a_deleted_snapshot() {
    let (service, backend, vm) = site();
    let moving = Admin::vm_migrate(&service, move_storage());
    during_deletion(&backend, vm, moving).await.unwrap();
}

#[tokio::test]
async fn a_new_disk_waits_for_a_deleted_snapshot() {
    let (service, backend, vm) = site();
    let state = service.state();
    let known = &state.vms[&vm];
    let mut spec = crate::api::admin::vm::spec::of(&state, &known.spec, &known.disks);
    spec.disks.push(proto::admin::DiskSpec {
        volume: "shared".into(),
        size_bytes: 1 << 20,
        ..Default::default()
    });
    let request = local(VmSetRequest {
        change: change(),
        name: "web-1".into(),
        spec: Some(spec),
        ..VmSetRequest::default()
    });
    let adding = Admin::vm_set(&service, request);
    during_deletion(&backend, vm, adding).await.unwrap();
}

#[tokio::test]
async fn a_storage_move_warns_of_linked_and_pending_disks() {
    let (service, backend, vm) = site();
    backend.state.send_modify(|state| {
        let vm = Arc::make_mut(state).vms.get_mut(&vm).unwrap();
        let (mut next, mut new) = (vm.wanted(), vm.disks[0].clone());
        (new.id.0, new.path) = (1, "new.raw".into());
        next.disks.push(new);
        vm.pending = Some(Box::new(next));
        let backing = r#"{"image": "base", "image_bytes": 512, "digest": "0", "linked": true}"#;
        vm.disks[0].backing = serde_json::from_str(backing).unwrap();
    });
    let mut request = move_storage();
    request.get_mut().dry_run = true;
    let reply = Admin::vm_migrate(&service, request).await.unwrap();
    let warnings = reply.into_inner().warnings.concat();
    for expected in ["web-1.raw becomes a full copy", "new.raw is not moved"] {
        assert!(warnings.contains(expected), "{warnings}");
    }
}

#[tokio::test]
async fn a_storage_move_is_described_by_its_volume() {
    let (service, _, vm) = site();
    Admin::vm_migrate(&service, move_storage()).await.unwrap();
    let state = service.state();
    let migration = state.open_migration(vm).unwrap();
    let view = crate::api::admin::operations::status::migration_view(&state, migration);
    assert_eq!(view.description, "move the disks of web-1 to other");
}

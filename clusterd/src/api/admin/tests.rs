//! Tests the admin API against an in-memory backend.

mod disk_changes;
mod pipeline;
mod wording;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use cluster_model::access::{Activity, Authority, Bearer, CallerIdentity, Role};
use cluster_model::scheduling::fleet::{NodeLoad, Observed};
use cluster_model::{
    Boot, ClusterState, Command, Desired, DiskSpec, Envelope, FIRST_NODE, FenceClass, Incarnation,
    LogIndex, MigrationCause, Name, Node, NodeFacts, NodeId, Outcome, Reply, RequestId, VmId,
    VmSpec, Why,
};
use proto::admin::admin_server::Admin;
use proto::admin::{
    Change, NodeCheckReply, NodeDrainRequest, NodeListRequest, NodeUncordonRequest,
    VmBackupRequest, VmExportRequest, VmListRequest, VmMigrateRequest,
};
use tokio::sync::{mpsc, watch};
use tonic::{Code, Request, Status};

use super::backend::{DiskParts, Wanted};
use super::soft_state::SoftState;
use super::{AdminService, Backend, BackendError, ConsoleChunks, DiskAnswers, Principal, Served};
use crate::member::{NewCluster, NodeHandle, OldVolume};
use crate::raft::RaftStatus;
use crate::resources::backup::Backups;
use crate::resources::certificates::{NodeCertificates, RecoveryKey};
use crate::resources::host::broker::Broker;
use crate::resources::net::{Caller, Credential};
use crate::resources::trust::Prepared;

struct FakeBackend {
    state: watch::Sender<Arc<ClusterState>>,
    /// The leader's reply.
    observed: Result<Observed, String>,
    recorded: Mutex<Vec<Activity>>,
}

fn none<T>() -> Result<T, BackendError> {
    Err(BackendError::Failed("there is none".into()))
}

#[async_trait]
impl Backend for FakeBackend {
    fn name(&self) -> String {
        "n1".into()
    }

    fn wall_ms(&self) -> u64 {
        1_000_000
    }

    fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.subscribe()
    }

    fn raft(&self) -> Option<RaftStatus> {
        None
    }

    async fn soft(&self) -> SoftState {
        SoftState {
            unknown: self.observed.clone().err(),
            ..SoftState::default()
        }
    }

    async fn observed(&self) -> Result<Observed, BackendError> {
        self.observed.clone().map_err(BackendError::NoReports)
    }

    async fn propose(&self, envelope: Envelope, _: Option<&str>) -> Result<Reply, BackendError> {
        let mut state = ClusterState::clone(&self.state.borrow());
        let reply = state.apply(LogIndex(state.applied.0 + 1), &envelope);
        self.state.send_replace(Arc::new(state));
        Ok(reply)
    }

    fn record(&self, activity: Activity) {
        self.recorded.lock().unwrap().push(activity);
    }

    async fn confirm(&self) -> Result<(), BackendError> {
        Ok(())
    }

    async fn init_cluster(
        &self,
        _: Name,
        _: bool,
        _: Option<OldVolume>,
        _: &str,
    ) -> Result<NewCluster, BackendError> {
        none()
    }

    async fn join(&self, _: &str) -> Result<NodeId, BackendError> {
        none()
    }

    fn papers(&self) -> Option<NodeCertificates> {
        None
    }

    async fn certificate_generations(&self) -> Vec<(NodeId, u64)> {
        Vec::new()
    }

    async fn prepare_rotation(
        &self,
        _: &Authority,
        _: &RecoveryKey,
        _: bool,
    ) -> Result<Prepared, BackendError> {
        none()
    }

    fn address(&self) -> String {
        "10.0.0.1:7440".into()
    }

    fn has_bridge(&self, name: &str) -> bool {
        name == "br0"
    }

    fn majority_heard_ms(&self) -> u64 {
        0
    }

    fn backups(&self) -> Backups {
        Backups::of(Path::new("/nonexistent"))
    }

    async fn restore(
        &self,
        _: &Path,
        _: &RecoveryKey,
        _: &str,
        _: bool,
    ) -> Result<Arc<ClusterState>, BackendError> {
        none()
    }

    fn node(&self) -> Result<NodeHandle, BackendError> {
        none()
    }

    fn broker(&self) -> Result<Broker, BackendError> {
        none()
    }

    async fn node_check(&self, _: &Principal, _: NodeId) -> Result<NodeCheckReply, BackendError> {
        none()
    }

    async fn disk_parts(
        &self,
        _: &Principal,
        _: Wanted,
        _: VmBackupRequest,
    ) -> Result<DiskParts, BackendError> {
        Err(BackendError::NoCluster)
    }

    async fn console(
        &self,
        _: &Principal,
        _: VmId,
        _: mpsc::Receiver<Vec<u8>>,
    ) -> Result<ConsoleChunks, BackendError> {
        none()
    }

    async fn serve(
        &self,
        _: &Principal,
        _: (VmId, Served),
        _: mpsc::Receiver<Vec<u8>>,
    ) -> Result<DiskAnswers, BackendError> {
        none()
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

/// Three nodes, a volume, and `web-1` running on the first of them.
pub(crate) fn cluster() -> ClusterState {
    let mut state = ClusterState::default();
    let mut index = 0;
    let mut done = |state: &mut ClusterState, command: Command| -> Outcome {
        index += 1;
        let envelope = Envelope {
            request: RequestId(index.to_string()),
            actor: "test".into(),
            at_ms: index,
            asked: None,
            command,
        };
        let reply = state.apply(LogIndex(index), &envelope);
        reply.into_result().expect("done").1
    };
    done(
        &mut state,
        Command::InitCluster {
            id: "c".into(),
            name: name("test"),
            broker_uid: 5_000,
            node_name: name("n1"),
            address: "127.0.0.1:1".into(),
            level: 1,
        },
    );
    done(
        &mut state,
        Command::RegisterNode {
            node: FIRST_NODE,
            incarnation: Incarnation(1),
            replaces: Incarnation(0),
            address: "127.0.0.1:1".into(),
            facts: NodeFacts {
                cpus: 8,
                memory_mib: 1_024,
                cpu_vendor: "AuthenticAMD".into(),
                version: "0.1.0".into(),
                stream_versions: (1, 1),
                kvm: true,
                ..NodeFacts::default()
            },
        },
    );
    // The other nodes differ only in ID and name.
    for number in [2, 3] {
        let node = Node {
            id: NodeId(number),
            name: name(&format!("n{number}")),
            ..state.nodes[&FIRST_NODE].clone()
        };
        state.nodes.insert(node.id, node);
    }
    done(
        &mut state,
        Command::AddVolume {
            name: name("shared"),
            url: "nfs://127.0.0.1/shared".into(),
            uuid: "v".into(),
            fence: FenceClass::GidToken,
            settle_ms: 0,
            size_bytes: 1 << 40,
            nodes: BTreeSet::new(),
            tls_ca: None,
        },
    );
    let created = done(
        &mut state,
        Command::CreateVm {
            name: name("web-1"),
            spec: VmSpec {
                tags: BTreeSet::from([name("web")]),
                ..VmSpec::new(
                    1,
                    64,
                    Boot::SelfCheck {
                        working_set_mib: 4,
                        dirty_mib_s: 0,
                    },
                )
            },
            disks: vec![DiskSpec::new(name("shared"), "web-1.raw".into(), 1 << 20)],
            desired: Desired::Running,
        },
    );
    let Outcome::Vm(vm) = created else {
        panic!("{created:?}");
    };
    let expects = state.vms[&vm].ownership.token;
    let started = done(
        &mut state,
        Command::StartVm {
            vm,
            node: FIRST_NODE,
            expects,
            why: Why::default(),
        },
    );
    let Outcome::Token(token) = started else {
        panic!("{started:?}");
    };
    let node = FIRST_NODE;
    done(&mut state, Command::Activated { vm, node, token });
    state
}

/// Node 2 does not reach the volume, and only the leader has heard of it.
fn volume_down_at_2() -> Observed {
    let down = NodeLoad {
        volumes_down: cluster().volumes.keys().copied().collect(),
        ..NodeLoad::default()
    };
    Observed {
        nodes: BTreeMap::from([(NodeId(2), down)]),
        ..Observed::default()
    }
}

fn api(state: ClusterState, observed: Result<Observed, String>) -> AdminService {
    let (state, _) = watch::channel(Arc::new(state));
    AdminService::new(Arc::new(FakeBackend {
        state,
        observed,
        recorded: Mutex::default(),
    }))
}

fn unknown() -> Result<Observed, String> {
    Err("no leader is known".into())
}

fn change() -> Option<Change> {
    Some(Change {
        request_id: "r".into(),
        ..Change::default()
    })
}

fn local<T>(request: T) -> Request<T> {
    let mut request = Request::new(request);
    request.extensions_mut().insert(Caller {
        shown: Credential::Local { uid: 0 },
        from: "local".into(),
    });
    request
}

fn drain(dry_run: bool) -> Request<NodeDrainRequest> {
    local(NodeDrainRequest {
        change: change(),
        node: "n1".into(),
        dry_run,
        allow_quorum_loss: true,
        ..Default::default()
    })
}

fn migrate() -> Request<VmMigrateRequest> {
    local(VmMigrateRequest {
        change: change(),
        name: "web-1".into(),
        ..VmMigrateRequest::default()
    })
}

fn code(status: &Status) -> (Code, &str) {
    let stable = status.metadata().get("baton-code");
    let stable = stable.and_then(|code| code.to_str().ok());
    (status.code(), stable.unwrap_or_default())
}

#[tokio::test]
async fn plans_use_the_leaders_reports() {
    // The older of two equal nodes wins, unless it cannot reach the volume.
    for (observed, expected) in [(Observed::default(), "n2"), (volume_down_at_2(), "n3")] {
        let service = api(cluster(), Ok(observed));
        let plan = Admin::node_drain(&service, drain(true)).await.unwrap();
        let moves = plan.into_inner().moves;
        assert_eq!(moves.len(), 1);
        assert_eq!(
            (moves[0].how.as_str(), moves[0].to.as_str()),
            ("live", expected)
        );

        Admin::vm_migrate(&service, migrate()).await.unwrap();
        let state = service.state();
        let queued = state.migrations.values().next().expect("a migration");
        assert_eq!(queued.cause, MigrationCause::Asked);
        assert_eq!(state.node_label(queued.to), expected);
    }
}

#[tokio::test]
async fn plans_fail_without_the_leaders_reports() {
    let service = api(cluster(), unknown());
    let expected = (Code::Unavailable, "E-NOREPORTS");
    let refused = Admin::node_drain(&service, drain(true)).await.unwrap_err();
    assert_eq!(code(&refused), expected);
    assert!(
        refused.message().contains("no leader is known"),
        "{refused}"
    );
    let refused = Admin::node_drain(&service, drain(false)).await.unwrap_err();
    assert_eq!(code(&refused), expected);
    let refused = Admin::vm_migrate(&service, migrate()).await.unwrap_err();
    assert_eq!(code(&refused), expected);
    let back = NodeUncordonRequest {
        change: change(),
        node: "n1".into(),
        failback: true,
    };
    let refused = Admin::node_uncordon(&service, local(back))
        .await
        .unwrap_err();
    assert_eq!(code(&refused), expected);
    assert_eq!(*service.state(), cluster(), "nothing was changed");
}

#[tokio::test]
async fn a_nic_does_not_change_on_a_silent_host() {
    let service = api(cluster(), unknown());
    let nics = [cluster_model::NicSpec {
        bridge: "br0".into(),
        ..Default::default()
    }];
    let state = service.state();
    let unchanged = service.check_nic_changes(&state, FIRST_NODE, &nics, &nics);
    unchanged.await.unwrap();
    let changed = service.check_nic_changes(&state, FIRST_NODE, &[], &nics);
    assert_eq!(code(&changed.await.unwrap_err()).1, "E-BRIDGE");
}

#[tokio::test]
async fn node_view_notes_missing_reports() {
    let list = async |observed| {
        let service = api(cluster(), observed);
        let list = Admin::node_list(&service, local(NodeListRequest::default())).await;
        let nodes = list.unwrap().into_inner().nodes;
        nodes.into_iter().map(|node| node.note).collect::<Vec<_>>()
    };
    for note in list(unknown()).await {
        assert_eq!(note, "its report is unavailable: no leader is known");
    }
    assert_eq!(list(Ok(Observed::default())).await, ["", "", ""]);
}

#[tokio::test]
async fn uncordon_leaves_the_return_to_the_leaders_planner() {
    let mut state = cluster();
    // The state after a drain: the node is empty, and is still the VM's home.
    state.nodes.get_mut(&NodeId(3)).expect("a node").duty =
        cluster_model::MaintenanceState::Drained;
    for vm in state.vms.values_mut() {
        vm.home = Some(NodeId(3));
    }
    let service = api(state, Ok(volume_down_at_2()));
    let back = NodeUncordonRequest {
        change: change(),
        node: "n3".into(),
        failback: true,
    };
    let reply = Admin::node_uncordon(&service, local(back)).await.unwrap();
    let moves = reply.into_inner().failback;
    assert_eq!(moves.len(), 1);
    assert_eq!(
        (
            moves[0].vm.as_str(),
            moves[0].how.as_str(),
            moves[0].to.as_str()
        ),
        ("web-1", "live", "n3")
    );
    let state = service.state();
    assert!(state.migrations.is_empty(), "the handler queues nothing");
    assert!(state.failbacks.contains_key(&NodeId(3)));
}

#[tokio::test]
async fn principal_limits_views_in_any_task() {
    let service = api(cluster(), Ok(Observed::default()));
    // An unknown caller is refused during authentication, before there is a principal.
    let nobody = Request::new(VmListRequest::default());
    let refused = Admin::vm_list(&service, nobody).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
    // The tag limit also applies in a separate task.
    let narrowed = |tag: &str| {
        let who = CallerIdentity::Bearer(Bearer {
            token: "t".into(),
            user: name("ann"),
            role: Role::Viewer,
            tags: BTreeSet::from([name(tag)]),
        });
        Principal::of(who, cluster_model::Call::VmList)
    };
    for (tag, shown) in [("web", 1), ("db", 0)] {
        let (service, principal) = (service.clone(), narrowed(tag));
        let list = tokio::spawn(async move {
            AdminService::vm_list(&service, &principal, VmListRequest::default()).await
        });
        assert_eq!(list.await.unwrap().unwrap().vms.len(), shown, "{tag}");
    }
}

#[tokio::test]
async fn export_waits_for_volume_measurement() {
    let mut state = cluster();
    state.unmeasured_volumes = state.volumes.keys().copied().collect();
    let backend = Arc::new(FakeBackend {
        state: watch::channel(Arc::new(state)).0,
        observed: unknown(),
        recorded: Mutex::default(),
    });
    let service = AdminService::new(backend.clone());
    let request = local(VmExportRequest {
        change: change(),
        name: "web-1".into(),
        ..VmExportRequest::default()
    });
    let mut export = Admin::vm_export(&service, request);
    assert!(futures::poll!(&mut export).is_pending());
    backend
        .state
        .send_modify(|state| Arc::make_mut(state).unmeasured_volumes.clear());
    assert!(futures::poll!(&mut export).is_ready());
}

fn creator(role: Role, tags: &[&str]) -> Principal {
    let who = CallerIdentity::Bearer(Bearer {
        token: "t".into(),
        user: name("ann"),
        role,
        tags: tags.iter().copied().map(name).collect(),
    });
    Principal::of(who, cluster_model::Call::VmCreate)
}

#[test]
fn tags_do_not_defer_the_role_check() {
    let refused = creator(Role::Viewer, &["web"]).may_call().unwrap_err();
    assert_eq!(code(&refused), (Code::PermissionDenied, "E-DENIED"));
    creator(Role::Operator, &["web"]).may_call().unwrap();
}

#[tokio::test]
async fn nics_are_checked_before_addresses_are_replaced() {
    let service = api(cluster(), Ok(Observed::default()));
    for (count, mac, words) in [
        (2, ":", "nics[0]"),
        (9, "", "spec.nics has 9 elements; the limit is 8"),
    ] {
        let nic = proto::admin::NicSpec {
            mac: mac.into(),
            mac_generated: true,
            ..Default::default()
        };
        let request = local(proto::admin::VmCreateRequest {
            change: change(),
            name: "x".into(),
            spec: Some(proto::admin::VmSpec {
                nics: vec![nic; count],
                ..Default::default()
            }),
            start: false,
        });
        let refused = Admin::vm_create(&service, request).await.unwrap_err();
        assert!(refused.message().contains(words), "{refused}");
    }
}

#[tokio::test]
async fn a_creation_replaces_nothing_below_level_4() {
    let mut state = cluster();
    state.level = 3;
    let service = api(state, Ok(Observed::default()));
    let create = |request_id: &str| {
        let request = proto::admin::NetworkSetRequest {
            change: Some(Change {
                request_id: request_id.into(),
                ..Change::default()
            }),
            network: Some(proto::admin::Network {
                name: "lan".into(),
                bridge: "br0".into(),
                ..Default::default()
            }),
            remove: false,
            create_only: true,
        };
        Admin::network_set(&service, local(request))
    };
    create("first").await.unwrap();
    create("first").await.expect("a retry succeeds");
    let refused = create("second").await.unwrap_err();
    assert_eq!(code(&refused).1, "E-EXISTS");
}

#[test]
fn a_vm_named_after_a_uuid_does_not_get_its_requests() {
    const UUID: &str = "abcdef01-2345-4678-89ab-cdef01234567";
    let mut state = cluster();
    state.level = 3;
    let base = state.vm_named(&name("web-1")).unwrap().spec.clone();
    for (vm, uuid) in [("db", UUID.parse().ok()), (UUID, None)] {
        let envelope = Envelope {
            request: RequestId(vm.into()),
            actor: "test".into(),
            at_ms: 100,
            asked: None,
            command: Command::CreateVm {
                name: name(vm),
                spec: VmSpec {
                    uuid,
                    ..base.clone()
                },
                disks: Vec::new(),
                desired: Desired::Stopped,
            },
        };
        let reply = state.apply(LogIndex(state.applied.0 + 1), &envelope);
        reply.into_result().expect("created");
    }
    let found = super::views::vm_named(&state, UUID).unwrap();
    assert_eq!(found.name.as_str(), "db");
}

#[test]
fn a_forwarded_request_never_names_a_namesake() {
    use super::views::{vm_named, vm_reference};

    let mut state = cluster();
    state.level = 3;
    let vm = state.vm_named(&name("web-1")).unwrap().clone();
    // Nodes of level 3 resolve no UUIDs.
    assert_eq!(vm_reference(&state, vm.id), vm.id.to_string());
    let deleted = cluster_model::VmId(9_999);
    for id in [vm.id, deleted] {
        let envelope = Envelope {
            request: RequestId(id.to_string()),
            actor: "test".into(),
            at_ms: 100,
            asked: None,
            command: Command::CreateVm {
                name: name(&id.to_string()),
                spec: VmSpec {
                    uuid: None,
                    ..vm.spec.clone()
                },
                disks: Vec::new(),
                desired: Desired::Stopped,
            },
        };
        let reply = state.apply(LogIndex(state.applied.0 + 1), &envelope);
        reply.into_result().expect("created");
    }
    for level in [3, 4] {
        state.level = level;
        let resolved = |id| vm_named(&state, &vm_reference(&state, id)).map(|it| it.id);
        assert_eq!((resolved(vm.id), resolved(deleted)), (Some(vm.id), None));
    }
}

#[test]
fn only_an_admin_without_tags_names_host_files() {
    let state = cluster();
    let mut spec = state.vm_named(&name("web-1")).unwrap().spec.clone();
    spec.tags.insert(name("web"));
    for (witness, file, is_public) in [
        (None, Some("/var/lib/baton/images/a.raw"), true),
        (None, Some("/disks/other.raw"), false),
        (Some("/w".to_owned()), None, false),
    ] {
        spec.witness = witness;
        let may = |tags: &[&str]| {
            creator(Role::Admin, tags)
                .may_create(&state, None, (&spec, &[]), file.into_iter())
                .is_ok()
        };
        assert!(may(&[]), "{file:?}");
        assert_eq!(may(&["web"]), is_public, "{file:?}");
    }
}

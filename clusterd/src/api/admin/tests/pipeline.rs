//! Tests the order of the request pipeline, its audit records and what it hides from callers with tags.

mod audiences;
mod resolution;

use cluster_model::access::{AccessToken, Sha256};
use futures::StreamExt;
use proto::admin::{
    EventsRequest, NodeDrainStatusRequest, RuleListRequest, VmCreateRequest, VmDeleteRequest,
    VmStartRequest, VmStopRequest, WhyRequest,
};
use proto::token::Secret;
use serde_json::json;

use super::*;

const TAKEN_MAC: &str = "52:54:00:00:00:01";

/// A cluster in which `web-1` has the tag `web`, and a token for each role that is limited to `shop`.
struct Rig {
    api: AdminService,
    backend: Arc<FakeBackend>,
}

fn secret() -> Secret {
    Secret::new(&[7; 32])
}

fn by<T>(token: &str, request: T) -> Request<T> {
    let mut request = local(request);
    let header = format!("Bearer {token}.{}", secret().expose());
    let metadata = request.metadata_mut();
    metadata.insert("authorization", header.parse().unwrap());
    request
}

fn change_named(id: &str) -> Option<Change> {
    Some(Change {
        request_id: id.into(),
        ..Change::default()
    })
}

fn creation(name: &str, tags: &[&str], mac: &str) -> VmCreateRequest {
    let spec = json!({
        "vcpus": 1,
        "memory_mib": 16,
        "boot": {"self-check": {"working_set_mib": 1}},
        "nics": [{"bridge": "br0", "mac": mac}],
        "tags": tags,
    });
    VmCreateRequest {
        change: change_named(name),
        name: name.into(),
        spec: Some(serde_json::from_value(spec).unwrap()),
        start: false,
    }
}

impl Rig {
    async fn new() -> Rig {
        let mut state = cluster();
        let tokens = [
            ("viewer", Role::Viewer, u64::MAX),
            ("operator", Role::Operator, u64::MAX),
            ("expired", Role::Operator, 1),
        ];
        for (id, role, expires_at_ms) in tokens {
            let token = AccessToken {
                secret_hash: Sha256(secret().hash()),
                user: name("ann"),
                role,
                tags: [name("shop")].into(),
                expires_at_ms,
                made_by: "test".into(),
                made_at_ms: 0,
            };
            state.trust.access_tokens.insert(id.into(), token);
        }
        let backend = Arc::new(FakeBackend {
            state: watch::channel(Arc::new(state)).0,
            observed: Ok(Observed::default()),
            recorded: Mutex::default(),
        });
        let api = AdminService::new(backend.clone());
        for request in [
            creation("payroll-db", &["hr"], TAKEN_MAC),
            creation("shop-1", &["shop"], ""),
        ] {
            Admin::vm_create(&api, local(request)).await.unwrap();
        }
        Rig { api, backend }
    }

    /// A rig at the newest level, in which another team has VMs with these names.
    async fn with_decoys(decoys: &[&str]) -> Rig {
        let rig = Rig::new().await;
        for decoy in decoys {
            let request = local(creation(decoy, &["hr"], ""));
            Admin::vm_create(&rig.api, request).await.unwrap();
        }
        rig.edit(|state| state.level = cluster_model::LEVELS.newest);
        rig
    }

    fn edit(&self, edit: impl FnOnce(&mut ClusterState)) {
        self.backend
            .state
            .send_modify(|state| edit(Arc::make_mut(state)));
    }

    fn id(&self, vm: &str) -> VmId {
        self.api.state().vm_named(&name(vm)).unwrap().id
    }

    /// Applies a command that must succeed.
    fn apply(&self, command: Command) {
        self.edit(|state| {
            let index = LogIndex(state.applied.0 + 1);
            let envelope = Envelope {
                request: RequestId(index.to_string()),
                actor: "test".into(),
                at_ms: 0,
                asked: None,
                command,
            };
            state.apply(index, &envelope).into_result().unwrap();
        });
    }

    /// Takes the audit records, as actor, token, method and object.
    fn refusals(&self) -> Vec<[String; 4]> {
        let recorded: Vec<Activity> = std::mem::take(&mut self.backend.recorded.lock().unwrap());
        assert!(recorded.iter().all(|it| !it.refused.is_empty()));
        let parts = |it: Activity| [it.actor, it.token, it.method, it.object];
        recorded.into_iter().map(parts).collect()
    }
}

#[tokio::test]
async fn each_stage_refuses_before_the_next_one_looks() {
    let rig = Rig::new().await;
    // The request is too large, and outside the scope.
    let large = || creation("x", &["hr"; 33], "");
    for (token, request, expected) in [
        ("unknown", large(), "E-TOKEN"),
        ("viewer", large(), "E-DENIED"),
        ("operator", large(), "E-SPEC"),
        ("operator", creation("x", &["hr"], ""), "E-DENIED"),
    ] {
        let refused = Admin::vm_create(&rig.api, by(token, request)).await;
        assert_eq!(code(&refused.unwrap_err()).1, expected, "{token}");
    }
}

#[tokio::test]
async fn a_role_check_runs_no_handler() {
    let rig = Rig::new().await;
    for (token, expected) in [
        ("unknown", Code::Unauthenticated),
        ("viewer", Code::PermissionDenied),
        ("operator", Code::Ok),
    ] {
        let mut request = by(token, creation("x", &["shop"], ""));
        request.extensions_mut().insert(web::RoleCheck);
        let ended = Admin::vm_create(&rig.api, request).await.unwrap_err();
        assert_eq!(ended.code(), expected);
    }
    assert!(rig.api.state().vm_named(&name("x")).is_none());
    assert_eq!(rig.refusals().len(), 2);
}

#[tokio::test]
async fn a_local_viewer_reads_every_vm_and_changes_nothing() {
    fn viewer<T>(request: T) -> Request<T> {
        let mut request = local(request);
        request
            .extensions_mut()
            .insert(web::LocalViewer("root".into()));
        request
    }
    let rig = Rig::new().await;
    let listed = Admin::vm_list(&rig.api, viewer(VmListRequest::default())).await;
    assert_eq!(
        listed.unwrap().into_inner().vms.len(),
        rig.api.state().vms.len()
    );
    let refused = Admin::vm_create(&rig.api, viewer(creation("x", &[], ""))).await;
    assert_eq!(code(&refused.unwrap_err()).1, "E-DENIED");
}

#[tokio::test]
async fn refusals_are_audited_once_with_their_object() {
    let rig = Rig::new().await;
    let start = |vm: &str, skip_admission| VmStartRequest {
        change: change(),
        name: vm.into(),
        skip_admission,
        ..VmStartRequest::default()
    };
    for (token, request, expected) in [
        ("unknown", start("shop-1", false), ["nobody", "", ""]),
        ("expired", start("shop-1", false), ["ann", "expired", ""]),
        (
            "viewer",
            start("shop-1", false),
            ["ann", "viewer", "vm/shop-1"],
        ),
        (
            "operator",
            start("vm/web-1", false),
            ["ann", "operator", "vm/web-1"],
        ),
        // The handler refuses this one.
        (
            "operator",
            start("shop-1", true),
            ["ann", "operator", "vm/shop-1"],
        ),
    ] {
        Admin::vm_start(&rig.api, by(token, request))
            .await
            .unwrap_err();
        let [actor, token, object] = expected;
        assert_eq!(
            rig.refusals(),
            [[actor, token, "VmStart", object].map(String::from)]
        );
    }
}

#[tokio::test]
async fn a_hidden_vm_and_a_missing_one_get_the_same_refusal() {
    let rig = Rig::new().await;
    let mut messages = BTreeSet::new();
    for object in [
        "vm/payroll-db",
        "vm/payroll-xy",
        "payroll-xy",
        "migration/m-1",
    ] {
        let why = WhyRequest {
            object: object.into(),
            ..WhyRequest::default()
        };
        let refused = Admin::why(&rig.api, by("viewer", why)).await.unwrap_err();
        assert_eq!(code(&refused).1, "E-DENIED", "{object}");
        messages.insert(refused.message().to_owned());
        let events = EventsRequest {
            object: object.into(),
            ..EventsRequest::default()
        };
        let refused = Admin::events(&rig.api, by("viewer", events)).await.err();
        assert_eq!(code(&refused.unwrap()).1, "E-DENIED", "{object}");
    }
    assert_eq!(messages.len(), 1, "{messages:?}");
}

#[tokio::test]
async fn a_conflict_names_the_other_vm_only_to_those_who_see_it() {
    let rig = Rig::new().await;
    let conflict = |name| creation(name, &["shop"], TAKEN_MAC);
    let refused = Admin::vm_create(&rig.api, by("operator", conflict("a"))).await;
    let refused = refused.unwrap_err();
    assert_eq!(code(&refused).1, "E-SPEC");
    assert!(refused.message().contains("of [another VM]"), "{refused}");
    let refused = Admin::vm_create(&rig.api, local(conflict("b"))).await;
    assert!(refused.unwrap_err().message().contains("of payroll-db"));
}

#[tokio::test]
async fn events_about_an_own_vm_neither_name_nor_count_others() {
    let rig = Rig::new().await;
    rig.backend.state.send_modify(|state| {
        let state = Arc::make_mut(state);
        let vms = ["shop-1", "payroll-db"].map(|it| state.vm_named(&name(it)).unwrap().id);
        let mut event = cluster_model::Event::clone(state.events.back().unwrap());
        event.objects = vms.map(cluster_model::Object::Vm).into();
        event.detail =
            "shop-1 on n1 yields to payroll-db, payroll-db-0.raw and 3 running VMs".into();
        state.events.clear();
        state.events.push_back(event.into());
    });
    let events = Admin::events(&rig.api, by("viewer", EventsRequest::default())).await;
    let event = events.unwrap().into_inner().next().await.unwrap().unwrap();
    assert_eq!(event.objects, ["vm/shop-1"]);
    assert_eq!(
        event.detail,
        "shop-1 on n1 yields to [another VM], [another VM].raw and some running VMs"
    );
}

#[tokio::test]
async fn a_hidden_vm_named_like_a_value_changes_no_data() {
    let rig = Rig::new().await;
    let list = async || {
        let reply = Admin::vm_list(&rig.api, by("viewer", VmListRequest::default())).await;
        reply.unwrap().into_inner()
    };
    let before = list().await;
    for vm in ["stopped", "shop", "br0"] {
        let request = local(creation(vm, &["hr"], ""));
        Admin::vm_create(&rig.api, request).await.unwrap();
    }
    assert_eq!(list().await, before);
}

#[tokio::test]
async fn nodes_drains_and_rules_omit_other_vms() {
    let rig = Rig::new().await;
    let nodes = Admin::node_list(&rig.api, by("viewer", NodeListRequest {})).await;
    assert_eq!(nodes.unwrap().into_inner().nodes[0].vms, 0);

    Admin::node_drain(&rig.api, drain(false)).await.unwrap();
    let status = || NodeDrainStatusRequest { node: "n1".into() };
    let all = Admin::node_drain_status(&rig.api, local(status())).await;
    assert_eq!(all.unwrap().into_inner().machines, 1);
    let own = Admin::node_drain_status(&rig.api, by("viewer", status())).await;
    let own = own.unwrap().into_inner();
    assert_eq!(own.machines, 0);
    assert!(!format!("{own:?}").contains("web-1"), "{own:?}");

    rig.backend.state.send_modify(|state| {
        let state = Arc::make_mut(state);
        for (rule, vms) in [
            ("theirs", ["web-1", "payroll-db"]),
            ("mixed", ["shop-1", "web-1"]),
        ] {
            let vms = vms.map(|it| state.vm_named(&name(it)).unwrap().id).into();
            state
                .rules
                .insert(name(rule), cluster_model::Rule::Affinity { vms });
        }
    });
    let rules = Admin::rule_list(&rig.api, by("viewer", RuleListRequest {})).await;
    let rules = rules.unwrap().into_inner().rules;
    let rules: Vec<_> = rules.into_iter().map(|it| (it.name, it.vms)).collect();
    assert_eq!(rules, [("mixed".to_owned(), vec!["shop-1".to_owned()])]);
}

#[tokio::test]
async fn a_repeated_deletion_passes_the_scope_check() {
    let rig = Rig::new().await;
    for _ in 0..2 {
        let request = VmDeleteRequest {
            change: change(),
            name: "shop-1".into(),
            ..VmDeleteRequest::default()
        };
        Admin::vm_delete(&rig.api, by("operator", request))
            .await
            .unwrap();
    }
    let another = VmStopRequest {
        change: change_named("another"),
        name: "shop-1".into(),
        ..VmStopRequest::default()
    };
    let refused = Admin::vm_stop(&rig.api, by("operator", another)).await;
    assert_eq!(code(&refused.unwrap_err()).1, "E-DENIED");
}

#[tokio::test]
async fn a_mistyped_name_is_not_reported_as_a_forbidden_call() {
    let rig = Rig::new().await;
    for vm in ["typo", "payroll-db"] {
        let request = VmListRequest {
            name: vm.into(),
            ..Default::default()
        };
        let refused = Admin::vm_list(&rig.api, by("viewer", request)).await;
        let refused = refused.unwrap_err();
        assert!(refused.message().contains("has this name"), "{refused}");
    }
}

#[tokio::test(start_paused = true)]
async fn viewers_cannot_crowd_out_a_drains_questions_to_the_storage() {
    let rig = Rig::new().await;
    let node = rig.api.state().node_named(&name("n2")).unwrap().id;
    rig.apply(Command::StartDrain {
        node,
        reason: String::new(),
        with_storage: false,
    });
    rig.edit(|state| state.drains.get_mut(&node).unwrap().ended_at_ms = 1);
    let request = || NodeDrainStatusRequest { node: "n2".into() };
    let turn = rig.api.viewers_turn.acquire().await.unwrap();
    let mut viewer = Box::pin(Admin::node_drain_status(&rig.api, by("viewer", request())));
    let waited = tokio::time::timeout(std::time::Duration::from_secs(1), &mut viewer);
    assert!(waited.await.is_err());
    Admin::node_drain_status(&rig.api, local(request()))
        .await
        .unwrap();
    drop(turn);
    viewer.await.unwrap();
}

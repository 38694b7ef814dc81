use std::collections::BTreeSet;

use axum::http::Request;
use prost::Message;
use prost_reflect::{Kind, MessageDescriptor};
use proto::admin::*;
use serde_json::{Value, json};

use super::endpoint::{ENDPOINTS, Endpoint};
use super::json::Mask;
use super::{contract, openapi, request, response, table};
use crate::error::ApiError;

fn endpoint(id: &str) -> &'static Endpoint {
    ENDPOINTS
        .iter()
        .find(|endpoint| endpoint.route.id == id)
        .unwrap()
}

/// The gRPC request for a REST request to the operation `id`.
fn translate<M: Message + Default>(
    id: &str,
    path: &[&str],
    request: axum::http::request::Builder,
    body: Option<Value>,
) -> Result<M, ApiError> {
    let (parts, ()) = request.body(()).unwrap().into_parts();
    let path: Vec<String> = path.iter().map(ToString::to_string).collect();
    let parsed = request::parse(endpoint(id), &parts, &path, body.as_ref())?;
    Ok(M::decode(&*parsed.message.encode_to_vec()).unwrap())
}

fn render(name: &str, message: &impl Message, fields: &str) -> Value {
    let descriptor = contract::message(name).unwrap();
    let message = response::decode(&descriptor, message.encode_to_vec().into()).unwrap();
    let mask = Mask::parse(fields, &descriptor).unwrap();
    serde_json::from_slice(&super::json::to_vec(&message, &mask)).unwrap()
}

#[test]
fn every_call_has_a_route_or_a_reason() {
    let routed: BTreeSet<&str> = ENDPOINTS
        .iter()
        .map(|endpoint| endpoint.route.call)
        .collect();
    for call in contract::calls() {
        let is_excused = table::NOT_ROUTED
            .iter()
            .any(|(name, _)| *name == call.name());
        assert_ne!(routed.contains(call.name()), is_excused, "{}", call.name());
    }
    let ids: BTreeSet<&str> = ENDPOINTS.iter().map(|endpoint| endpoint.route.id).collect();
    assert_eq!(ids.len(), ENDPOINTS.len());
    // The router panics on conflicting routes.
    let _ = super::router().merge(crate::sign_in::router());
}

#[test]
fn a_body_with_too_many_values_is_not_converted() {
    let body = json!({"name": "x", "spec": {"nics": vec![json!({}); 40_000]}});
    let refused = translate::<VmCreateRequest>("VmCreate", &[], Request::builder(), Some(body));
    assert_eq!(refused.unwrap_err().code, "E-LARGE");
}

#[test]
fn every_call_with_a_json_body_supports_the_role_check() {
    for endpoint in ENDPOINTS.iter().filter(|it| it.route.has_json_body()) {
        assert!(
            !endpoint.method.is_client_streaming(),
            "{}",
            endpoint.route.id
        );
    }
}

#[test]
fn gets_are_safe_and_request_fields_are_readable() {
    fn check(message: &MessageDescriptor) {
        for field in message.fields() {
            match field.kind() {
                Kind::Message(nested) => check(&nested),
                Kind::Enum(_) | Kind::Bool | Kind::String | Kind::Uint32 | Kind::Uint64 => {}
                other => panic!("{} is {other:?}", field.full_name()),
            }
        }
    }
    for endpoint in ENDPOINTS.iter() {
        let id = endpoint.route.id;
        assert!(
            !(endpoint.route.method.is_safe() && endpoint.call.changes()),
            "{id}"
        );
        assert_eq!(endpoint.change.is_some(), endpoint.call.changes(), "{id}");
        if !endpoint.method.is_client_streaming() {
            check(&endpoint.method.input());
        }
    }
}

#[test]
fn every_number_in_a_request_declares_its_unit() {
    /// Counts, identifiers and positions, which take only plain numbers.
    const PLAIN: &str = "admission_nodes after_index after_sequence backups_kept channels cores cpu_overcommit \
        cpu_weight crashes_max daily defined deletion disk drain_tries_max export generation hardware_revision id \
        if_defined iops keep last length limit losses_max max_vcpus migration_channels migrations_in_max \
        migrations_out_max monthly mtu nic_slots numa_nodes offset port priority priority_max read_iops since \
        since_ms size slot sockets start_order starts_max threads through vcpus vlan vms weekly write_iops";
    fn collect(message: &MessageDescriptor, names: &mut BTreeSet<String>) {
        for field in message.fields().filter(|it| !contract::is_instant(it)) {
            match field.kind() {
                Kind::Message(nested) => collect(&nested, names),
                Kind::Uint32 | Kind::Uint64 => {
                    names.insert(field.name().to_owned());
                }
                _ => {}
            }
        }
    }
    let mut names = BTreeSet::new();
    for endpoint in ENDPOINTS.iter() {
        collect(&endpoint.method.input(), &mut names);
    }
    names.retain(|name| {
        let accepts = |text: &str| super::json::from_text(&Kind::Uint64, text, name).is_ok();
        let has_unit = ["1GiB", "1d", "1%"].into_iter().any(accepts);
        has_unit == PLAIN.split(' ').any(|plain| plain == name.as_str())
    });
    assert!(
        names.is_empty(),
        "end each of {names:?} in its unit, or else list it in PLAIN"
    );
}

#[test]
fn numbers_may_have_units_and_null_is_omitted() {
    let apply = |spec: Value| {
        let body = Some(json!({ "spec": spec }));
        translate::<VmApplyRequest>("VmApply", &["db"], Request::put("/"), body).map(|it| it.spec)
    };
    let written = json!({"vcpus": "2", "memory_mib": "4GiB", "tags": null, "nics": [{"rate_bytes_s": "8Mbit/s"}]});
    let plain = json!({"vcpus": 2, "memory_mib": 4096, "nics": [{"rate_bytes_s": 1_000_000}]});
    assert_eq!(apply(written).unwrap(), apply(plain).unwrap());
    let error = apply(json!({"memory_mib": "1h"})).unwrap_err();
    assert!(error.message.contains("spec.memory_mib: expected a size"));
    assert!(apply(json!({"unknown": null})).is_err());
    let written = json!({"boot": {"disk": {}, "linux": null}, "nics": [{"vlan": "off"}]});
    let plain = json!({"boot": {"disk": {}}, "nics": [{}]});
    assert_eq!(apply(written).unwrap(), apply(plain).unwrap());
    assert!(apply(json!({"vcpus": "unlimited"})).is_err());
}

#[test]
fn an_unlimited_quota_is_unset_and_not_zero() {
    let body = Some(json!({"vcpus": "unlimited", "memory_mib": 0}));
    let request = translate::<QuotaSetRequest>("QuotaSet", &["shop"], Request::put("/"), body);
    let quota = request.unwrap().quota.unwrap();
    assert_eq!((quota.vcpus, quota.memory_mib), (None, Some(0)));
}

#[test]
fn the_committed_openapi_document_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi.json");
    let current = serde_json::to_string_pretty(&openapi::document()).unwrap() + "\n";
    if std::env::var_os("BATON_UPDATE_DOCS").is_some() {
        std::fs::write(path, &current).unwrap();
    }
    let is_current = std::fs::read_to_string(path).unwrap() == current;
    assert!(
        is_current,
        "run this test with BATON_UPDATE_DOCS=1, then `npm run generate` in clusterd/console"
    );
}

#[test]
fn every_number_has_a_format_that_holds_its_range() {
    fn check(value: &Value) {
        if value["type"] == "integer" || value["type"] == "number" {
            let maximum = value["maximum"].as_u64().unwrap_or(0);
            match value["format"].as_str() {
                Some("int32") => assert!(i32::try_from(maximum).is_ok(), "{value}"),
                Some("int64") => assert!(i64::try_from(maximum).is_ok(), "{value}"),
                format => assert_eq!(format, Some("double"), "{value}"),
            }
        }
        match value {
            Value::Array(elements) => elements.iter().for_each(check),
            Value::Object(members) => members.values().for_each(check),
            _ => {}
        }
    }
    let document = openapi::document();
    check(&document);
    let schemas = &document["components"]["schemas"];
    let size = &schemas["DiskSpecInput"]["properties"]["size_bytes"];
    assert_eq!(size["format"], "int64");
    // A reply to `fields=vms.name` must be valid too.
    assert!(schemas["VmView"]["required"].is_null());
}

#[test]
fn json_matches_clusterctl_and_round_trips() {
    let spec: VmSpec = serde_json::from_value(json!({
        "vcpus": 2, "memory_mib": 1024, "priority": 0, "hot_guest": "post-copy",
        "boot": {"disk": {"os": "windows-11", "firmware": "uefi-secure"}},
        "disks": [{"volume": "a", "size_bytes": 1_u64 << 40, "bus": "sata"}],
    }))
    .unwrap();
    let vm = VmView {
        name: "<b>".into(),
        state: VmState::Migrating.into(),
        spec: Some(spec.clone()),
        snapshots: vec![SnapshotView {
            at_ms: 1_767_225_599_250,
            ..Default::default()
        }],
        migration: Some(MigrationView::default()),
        ..Default::default()
    };
    let rendered = render("VmView", &vm, "");
    assert_eq!(
        serde_json::from_value::<VmView>(rendered.clone()).unwrap(),
        vm
    );
    let node = NodeView {
        incarnation: u64::MAX,
        labels: [("rack".into(), "7".into())].into(),
        ..Default::default()
    };
    assert_eq!(
        render("NodeView", &node, ""),
        serde_json::to_value(&node).unwrap()
    );

    let body = json!({ "spec": rendered["spec"] });
    let sent: VmApplyRequest =
        translate("VmApply", &["db"], Request::put("/"), Some(body)).unwrap();
    assert_eq!((sent.name.as_str(), sent.spec), ("db", Some(spec)));
    assert_eq!(
        render("VmView", &vm, "state, spec.vcpus,snapshots.at"),
        json!({"state": "migrating", "spec": {"vcpus": 2}, "snapshots": [{"at": "2025-12-31T23:59:59.250Z"}]})
    );
}

#[test]
fn paths_queries_and_headers_fill_the_request() {
    let request = Request::post("/?reason=a+b").header("idempotency-key", "k1");
    let body = json!({"remote": "dr", "migration": {"dry_run": true}});
    let sent: VmMigrateRemoteRequest =
        translate("VmMigrateRemote", &["db"], request, Some(body)).unwrap();
    let migration = sent.migration.unwrap();
    let change = migration.change.unwrap();
    assert_eq!(
        (&*migration.name, &*change.request_id, &*change.reason),
        ("db", "k1", "a b")
    );

    let sent: VmListRequest = translate(
        "VmList",
        &[],
        Request::get("/?page_size=5&page_token=9"),
        None,
    )
    .unwrap();
    assert_eq!(
        sent.page,
        Some(Page {
            size: 5,
            token: "9".into()
        })
    );
    let sent: HaSimulateRequest =
        translate("HaSimulate", &[], Request::get("/?nodes=a&nodes=b"), None).unwrap();
    assert_eq!(sent.nodes, ["a", "b"]);
    let request = Request::get("/?after_index=1").header("last-event-id", "12.3");
    let sent: EventsRequest = translate("EventWatch", &[], request, None).unwrap();
    assert_eq!(
        (sent.follow, sent.after_index, sent.after_sequence),
        (true, 12, 3)
    );
    let request = Request::put("/").header("if-match", "\"41\"");
    let sent: VmApplyRequest = translate("VmApply", &["db"], request, Some(json!({}))).unwrap();
    assert_eq!(sent.defined, Some(41));
    let sent: VmSnapshotRequest = translate(
        "SnapshotCreateWithMemory",
        &["db", "s"],
        Request::put("/"),
        Some(json!({})),
    )
    .unwrap();
    assert_eq!(sent.action(), SnapshotAction::TakeWithMemory);
}

#[test]
fn a_put_honors_if_none_match_or_is_refused() {
    for (id, tag, has_if_match, expected) in [
        ("VmApply", "*", false, Ok(Some("E-EXISTS"))),
        ("VmApply", "*", true, Err(())),
        ("VmApply", "W/\"41\"", false, Err(())),
        ("QuotaSet", "*", false, Err(())),
        ("VmGet", "\"41\"", false, Ok(None)),
        ("VmGet", "*", false, Ok(None)),
    ] {
        let mut request = Request::builder().header("if-none-match", tag);
        if has_if_match {
            request = request.header("if-match", "\"41\"");
        }
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let body = endpoint(id).route.has_json_body().then(|| json!({}));
        let parsed = request::parse(endpoint(id), &parts, &["db".into()], body.as_ref());
        let outcome = parsed.map(|it| it.failed_precondition).map_err(drop);
        assert_eq!(outcome, expected, "{id} {tag}");
    }
}

#[test]
fn an_error_names_the_field_and_what_it_expects() {
    for (uri, body, expected) in [
        ("/", json!([]), "the body: expected an object"),
        ("/", json!({"name": "other"}), "but found `name`"),
        (
            "/",
            json!({"change": {"actor": "root"}}),
            "but found `change`",
        ),
        (
            "/",
            json!({"spec": {"vcpus": -1}}),
            "spec.vcpus: expected an integer from 0",
        ),
        (
            "/",
            json!({"spec": {"disks": [{"bus": "ide"}]}}),
            "spec.disks[0].bus: expected one of virtio",
        ),
        (
            "/",
            json!({"spec": {"boot": {"disk": {}, "linux": {}}}}),
            "exactly one of self-check",
        ),
        (
            "/?dry_run=true",
            json!({}),
            "takes its arguments as a JSON body",
        ),
        ("/?reason=a&reason=b", json!({}), "reason is repeated"),
    ] {
        let error = translate::<VmApplyRequest>("VmApply", &["db"], Request::put(uri), Some(body))
            .unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
}

//! Tests the server's verdicts against the examples that all clients share.

use std::collections::BTreeMap;

use cluster_model::Boot;
use cluster_model::replicated::limits;
use serde_json::{Value, json};

use super::*;

fn examples(kind: &str) -> Vec<(String, Value)> {
    let table = include_str!("../../../../../../support/user-text/tests/examples.json");
    let mut table: BTreeMap<String, _> = serde_json::from_str(table).unwrap();
    table.remove(kind).unwrap()
}

fn vm(boot: Value) -> wire::VmSpec {
    serde_json::from_value(json!({"vcpus": 1, "memory_mib": 64, "boot": boot})).unwrap()
}

fn with_cloud_init(cloud_init: Value) -> wire::VmSpec {
    vm(json!({"disk": {"cloud_init": cloud_init}}))
}

#[test]
fn verdicts_match_the_shared_examples() {
    let accepts = |kind: &str, text: &str| match kind {
        "names" => crate::api::admin::error::name(text).is_ok(),
        "reasons" => printable::is_reason(text),
        "tags" => {
            let mut spec = vm(json!({"self-check": {}}));
            spec.tags.push(text.to_owned());
            check_input(&spec).is_ok()
        }
        "ssh_keys" => {
            check_input(&with_cloud_init(json!({"options": {"ssh_keys": [text]}}))).is_ok()
        }
        _ => check_input(&with_cloud_init(json!({"user_data": text}))).is_ok(),
    };
    for kind in ["names", "reasons", "tags", "ssh_keys", "user_data"] {
        for (text, valid) in examples(kind) {
            assert_eq!(json!(accepts(kind, &text)), valid, "{kind}: {text:?}");
        }
    }
}

#[test]
fn command_lines_are_stored_as_the_shared_examples_say() {
    let stored = |cmdline: &str| {
        let written = vm(json!({"linux": {"kernel": "/k", "cmdline": cmdline}}));
        check_input(&written).ok()?;
        let (spec, _) = spec::parse(written).ok()?;
        limits::check_spec(&spec, std::iter::empty()).ok()?;
        match spec.boot {
            Boot::Linux { cmdline, .. } => Some(cmdline),
            _ => None,
        }
    };
    for (text, expected) in examples("command_lines") {
        assert_eq!(json!(stored(&text)), expected, "{text:?}");
    }
}

#[test]
fn cloud_init_data_is_checked_only_if_it_is_new() {
    let truncated = "ssh-ed25519 AAAA";
    let generated = json!({"ssh_authorized_keys": [truncated]}).to_string();
    for (cloud_init, stored) in [
        (json!({"user_data": "users: []"}), "users: []"),
        (json!({"options": {"ssh_keys": [truncated]}}), &*generated),
        (json!({"options": {"password": "$6$a$b"}}), r#""$6$a$b""#),
    ] {
        let spec = with_cloud_init(cloud_init);
        assert!(check_cloud_init(&spec, stored).is_ok());
        assert!(check_cloud_init(&spec, "#cloud-config\n").is_err());
    }
}

#[test]
fn a_vm_that_brings_its_disks_keeps_its_user_data() {
    let mut spec = with_cloud_init(json!({"user_data": "users: []"}));
    spec.disks.push(wire::DiskSpec {
        volume: "vol-a".into(),
        path: "restored".into(),
        ..Default::default()
    });
    assert!(check_input(&spec).is_err());
    assert!(check_import(&spec).is_ok());
    spec.disks[0].existing = true;
    assert!(check_input(&spec).is_ok());
}

#[test]
fn an_oversized_field_is_refused_with_its_limit() {
    let spec = with_cloud_init(json!({"network_config": "x".repeat(70_000)}));
    let error = check_input(&spec).unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
    assert!(error.message().contains("32 KiB"), "{error}");
}

#[test]
fn a_vm_that_could_never_start_is_refused() {
    let state = ClusterState::default();
    let spec = |boot: Value| -> VmSpec {
        let nics = [json!({"bridge": proto::nat::BRIDGE, "mac": "52:54:00:12:34:56"})];
        let spec =
            json!({"memory_mib": 64, "vcpus": 1, "priority": 500, "boot": boot, "nics": nics});
        serde_json::from_value(spec).unwrap()
    };
    let built_in = spec(json!({"self-check": {"working_set_mib": 16, "dirty_mib_s": 0}}));
    assert!(check_nat(&state, &built_in, None).is_err());
    assert!(check_nat(&state, &built_in, Some(&built_in)).is_ok());

    let mut pc = cluster_model::replicated::state::QemuConfig::default();
    pc.compute.huge_page_mib = Some(2);
    let qemu = spec(json!({ "disk": pc }));
    assert!(check_nat(&state, &qemu, None).is_ok());
    let refusal = check_huge_pages(&state, &qemu, None).unwrap_err();
    assert!(refusal.message().contains("no node has huge pages"));
}

use serde_json::{Value, json};

use super::destroy::{attached_disks, may_survive_purge};
use super::{Vm, schema, spec};
use crate::error::Result;
use crate::resources::{self, Plan};
use crate::schema::{elements, is_unknown, unknown};

/// A VM with a boot disk, a blank disk, a restored disk and two NICs.
fn view() -> Value {
    let disk = |slot: u8, path: &str| json!({"slot": slot, "volume": "a", "path": path, "size_bytes": 1 << 30, "bus": "virtio", "existing": true});
    let nic = |network: &str, mac: &str| json!({"bridge": network, "mac": mac, "model": "virtio"});
    json!({
        "name": "db", "desired": "running", "node": "n1", "addresses": [],
        "disks": [{"image": "debian"}, {"image": ""}, {"image": null}, {"image": ""}],
        "spec": {
            "uuid": "u", "vcpus": 1, "memory_mib": 1024, "priority": 500, "failover": true, "on_crash": "restart",
            "cpu_model": "common", "boot": {"disk": {"os": "linux", "firmware": "uefi"}},
            "disks": [disk(0, "boot"), disk(1, "logs"), disk(2, "data"), {"volume": "a", "path": "nvram", "bus": "nvram"}],
            "nics": [nic("lan", "m1"), nic("dmz", "m2")],
        },
    })
}

fn prior() -> Value {
    spec::read(&json!({"id": "u"}), &view()).unwrap()
}

fn plan(edit: impl FnOnce(&mut Value)) -> Result<Plan> {
    let disk = |slot: u8| json!({"slot": slot, "volume": "a", "size": "1GiB"});
    let mut config = json!({
        "name": "db", "vcpus": 1, "memory": "1024",
        "disk": [disk(0), disk(1), disk(2)], "nic": [{"network": "lan"}, {"network": "dmz"}],
    });
    config["disk"][0]["image"] = "debian".into();
    edit(&mut config);
    resources::plan(&Vm, &prior(), &schema::vm().conform(&config))
}

fn remove(list: &mut Value, at: usize) {
    list.as_array_mut().unwrap().remove(at);
}

fn column<'a>(list: &'a Value, name: &str) -> Vec<&'a Value> {
    elements(list).iter().map(|it| &it[name]).collect()
}

#[test]
fn devices_luns_and_detached_disks_survive_a_purge() {
    let survives = |edit: fn(&mut Value)| {
        let mut view = view();
        edit(&mut view);
        may_survive_purge(&view)
    };
    assert!(!survives(|_| ()));
    assert!(!survives(|vm| vm["next"] = vm["spec"].clone()));
    assert!(survives(
        |vm| vm["spec"]["disks"][1]["path"] = "device".into()
    ));
    assert!(survives(|vm| vm["spec"]["san"] = json!({"luns": [{}]})));
    assert!(survives(|vm| vm["hotplugging"] = json!(["disk logs"])));
    assert!(survives(|vm| {
        vm["next"] = vm["spec"].clone();
        remove(&mut vm["next"]["disks"], 1);
    }));
}

#[test]
fn only_an_attached_file_outlives_its_vm() {
    let mut view = view();
    let attached = attached_disks(&prior(), &view);
    let detached = spec::without_disks(&view, &attached);
    assert_eq!(
        column(&detached["disks"], "path"),
        ["boot", "logs", "nvram"]
    );
    // An interrupted destroy is repeated with the same state.
    view["spec"] = detached;
    assert!(attached_disks(&prior(), &view).is_empty());
}

#[test]
fn a_disk_with_a_written_image_is_destroyed() {
    let planned = plan(|config| config["disk"][2]["image"] = "".into()).unwrap();
    let state = spec::read(&planned.state, &view()).unwrap();
    assert!(attached_disks(&state, &view()).is_empty());
}

#[test]
fn another_file_in_a_slot_does_not_inherit_the_image() {
    for field in ["volume", "path"] {
        let mut view = view();
        view["spec"]["disks"][1][field] = "other".into();
        view["disks"][1]["image"] = Value::Null;
        let state = spec::read(&prior(), &view).unwrap();
        assert_eq!(attached_disks(&state, &view)[0][field], "other");
    }
}

#[test]
fn a_replacement_is_refused_if_it_would_delete_more_than_the_configuration_says() {
    for (stored, configured, is_accepted) in [
        ("trash", "keep", false),
        ("purge", "trash", false),
        ("trash", "trash", true),
        ("keep", "purge", true),
    ] {
        let (mut before, mut after) = (prior(), prior());
        before["on_destroy"] = stored.into();
        after["on_destroy"] = configured.into();
        let mut files = resources::OwnedFiles::default();
        files.record(&before["id"], &before);
        files.check_plan(&before, &after).unwrap();
        let mut create = |name: &str| {
            let new = json!({"name": name, "on_destroy": configured});
            files.check_plan(&Value::Null, &new).is_ok()
        };
        assert!(create("other"));
        assert_eq!(create("db"), is_accepted, "{stored} to {configured}");
    }
}

#[test]
fn an_imported_vm_needs_no_change() {
    assert_eq!(plan(|_| ()).unwrap().state, prior());
}

#[test]
fn removing_a_middle_disk_detaches_only_that_one() {
    let refused = plan(|config| remove(&mut config["disk"], 1)).err().unwrap();
    assert!(refused.to_string().starts_with("detach_disks"), "{refused}");
    let plan = plan(|config| {
        remove(&mut config["disk"], 1);
        config["detach_disks"] = true.into();
    });
    let plan = plan.unwrap();
    assert_eq!(
        plan.warnings,
        ["the disk in slot 1 of db is detached, and its file a:logs is kept"]
    );
    let mut view = view();
    let added_since = json!({"slot": 7, "volume": "a", "path": "new"});
    view["spec"]["disks"]
        .as_array_mut()
        .unwrap()
        .push(added_since);
    let spec = spec::changed(&prior(), &plan.state, &view).unwrap();
    assert_eq!(
        column(&spec["disks"], "path"),
        ["boot", "data", "nvram", "new"]
    );
}

#[test]
fn a_disk_is_never_shrunk_or_swapped() {
    for (name, value) in [("size", "1MiB"), ("volume", "b"), ("file", "other")] {
        let error = plan(|config| config["disk"][1][name] = value.into())
            .err()
            .unwrap();
        assert!(error.to_string().starts_with(name), "{error}");
    }
    assert!(plan(|config| config["disk"][1]["slot"] = 2.into()).is_err());
}

#[test]
fn only_a_known_image_that_changes_replaces_the_vm() {
    for (at, image, expected) in [
        (0, json!("ubuntu"), vec!["disk.0.image"]),
        (0, unknown(), vec!["disk.0.image"]),
        (1, json!("ubuntu"), vec!["disk.1.image"]),
        (0, Value::Null, vec![]),
        (2, json!("ubuntu"), vec![]),
    ] {
        let plan = plan(|config| config["disk"][at]["image"] = image).unwrap();
        assert_eq!(plan.replaced_by, expected);
        assert_eq!(plan.warnings.len(), expected.len());
    }
}

#[test]
fn a_replacement_never_deletes_a_file_that_it_needs() {
    let planned = plan(|config| {
        config["disk"][0]["image"] = "ubuntu".into();
        config["disk"][2]["file"] = "data".into();
    });
    assert!(planned.err().unwrap().to_string().contains("on_destroy"));
}

#[test]
fn a_tainted_vm_never_deletes_a_file_that_it_needs() {
    // Terraform plans a tainted VM without its prior state.
    let create = |on_destroy: Value| {
        let disk = json!({"slot": 0, "volume": "a", "file": "data"});
        let config = json!({"name": "db", "on_destroy": on_destroy, "disk": [disk]});
        resources::plan(&Vm, &Value::Null, &schema::vm().conform(&config))
    };
    for on_destroy in [Value::Null, json!("trash"), json!("purge")] {
        let error = create(on_destroy).err().unwrap();
        assert!(error.to_string().contains("on_destroy"), "{error}");
    }
    assert!(create(json!("keep")).is_ok());
}

#[test]
fn a_new_vm_cannot_take_a_file_that_is_deleted_with_another() {
    let with = |file: &str| json!({"disk": [{"volume": "a", "file": file}]});
    let accepts = |stored: &Value, update: &Value, file: &str| {
        let mut files = resources::OwnedFiles::default();
        files.record(&prior()["id"], &prior());
        files.record(&prior()["id"], stored);
        files.check_plan(&prior(), update).unwrap();
        files.check_plan(&Value::Null, &with(file)).is_ok()
    };
    let (vm, mut keeping) = (prior(), prior());
    keeping["on_destroy"] = "keep".into();
    assert!(!accepts(&vm, &keeping, "logs"));
    assert!(accepts(&vm, &keeping, "data"));
    assert!(accepts(&keeping, &keeping, "logs"));
    assert!(accepts(&Value::Null, &vm, "logs"));
    assert!(accepts(&vm, &with("boot"), "logs"));
}

#[test]
fn a_nic_keeps_its_address_when_others_come_and_go() {
    let macs = |nics: Value| plan(|config| config["nic"] = nics).unwrap().state["nic"].clone();
    assert_eq!(column(&macs(json!([{"network": "dmz"}])), "mac"), ["m2"]);
    assert_eq!(
        column(
            &macs(json!([{"network": "wan"}, {"network": "dmz"}])),
            "mac"
        ),
        ["m1", "m2"]
    );
    let added = macs(json!([{"network": "wan"}, {"network": "lan"}, {"network": "dmz"}]));
    assert!(is_unknown(&added[0]["mac"]) && added[1]["mac"] == "m1");
}

#[test]
fn a_written_value_overrides_the_profile_of_the_os() {
    let config = json!({"os": "windows-11", "tpm": false, "disk": [{"slot": 0}, {"slot": 1, "bus": "virtio"}]});
    let planned = resources::plan(&Vm, &Value::Null, &schema::vm().conform(&config)).unwrap();
    let spec = spec::new(&planned.state).unwrap();
    assert_eq!(
        spec["os_defaults"]["except"],
        json!(["tpm", "disks[1].bus"])
    );
}

#[test]
fn an_upgrade_removes_secrets_from_the_state() {
    let stored = json!({"cloud_init": {"password": "planted", "user_data": "planted"}});
    assert!(
        !schema::vm()
            .conform(&stored)
            .to_string()
            .contains("planted")
    );
}

#[test]
fn the_manual_lists_every_attribute() {
    let manual = include_str!("../../../../../docs/reference/terraform.md");
    let mut blocks = Vec::from_iter(resources::ALL.map(|(_, resource)| resource.schema()));
    blocks.extend([
        schema::disk(),
        schema::nic(),
        schema::cloud_init(),
        crate::client::schema(),
    ]);
    for attribute in blocks.iter().flat_map(|block| &block.attributes) {
        assert!(
            manual.contains(&format!("`{}`", attribute.name)),
            "{}",
            attribute.name
        );
    }
}

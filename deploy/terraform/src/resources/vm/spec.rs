//! Converts between a VM's state and the API's specification. Performs no I/O.

use serde_json::{Value, json};

use super::devices::{same_disk, same_nic};
use super::schema;
use crate::error::{Error, Result};
use crate::schema::{elements, is_known, text};

/// The specification of a new VM.
pub fn new(planned: &Value) -> Result<Value> {
    let mut spec = changed(&Value::Null, planned, &json!({ "spec": {} }))?;
    // The profile of `os` would replace a written value that equals the API's default.
    let mut except = Vec::new();
    for name in ["firmware", "tpm", "local_time"] {
        except.extend(is_known(&planned[name]).then(|| name.to_owned()));
    }
    for (block, name) in [("disk", "bus"), ("nic", "model")] {
        for (at, device) in elements(&planned[block]).iter().enumerate() {
            except.extend(is_known(&device[name]).then(|| format!("{block}s[{at}].{name}")));
        }
    }
    spec["os_defaults"] = json!({ "except": except });
    Ok(spec)
}

/// Adds the write-only attributes to a plan that changes the cloud-init block. One that was removed becomes empty.
pub fn with_secrets(prior: &Value, mut planned: Value, config: &Value) -> Value {
    if planned["cloud_init"].is_null() || planned["cloud_init"] == prior["cloud_init"] {
        return planned;
    }
    for (secret, is_set) in schema::SECRETS {
        let value = text(&config["cloud_init"][secret]);
        if !value.is_empty() || prior["cloud_init"][is_set] == true {
            planned["cloud_init"][secret] = value.into();
        }
    }
    planned
}

/// Applies a plan to a VM's current specification. Whatever the plan does not show stays, even if it is newer.
pub fn changed(prior: &Value, planned: &Value, view: &Value) -> Result<Value> {
    let mut spec = wanted(view);
    schema::vm().write(prior, planned, &mut spec)?;
    spec["disks"] = disks(&prior["disk"], &planned["disk"], &spec["disks"])?;
    spec["nics"] = nics(&prior["nic"], &planned["nic"], &spec["nics"])?;
    spec["nic_slots"] = json!([]);
    let mut cloud_init = view["cloud_init"].clone();
    if !planned["cloud_init"].is_null() {
        if cloud_init.is_null() {
            cloud_init = json!({ "options": {} });
        }
        schema::cloud_init().write(
            &prior["cloud_init"],
            &planned["cloud_init"],
            &mut cloud_init,
        )?;
    } else if !prior["cloud_init"].is_null() {
        cloud_init = "".into();
    }
    // The options make the cluster write the network configuration for the current first NIC.
    if planned["cloud_init"] != prior["cloud_init"] || planned["nic"] != prior["nic"] {
        spec["boot"]["disk"]["cloud_init"] = cloud_init;
    }
    Ok(spec)
}

/// A VM's specification without some of its disks.
pub fn without_disks(view: &Value, removed: &[Value]) -> Value {
    let mut spec = wanted(view);
    if let Some(disks) = spec["disks"].as_array_mut() {
        disks.retain(|disk| {
            !removed
                .iter()
                .any(|it| it["volume"] == disk["volume"] && it["path"] == disk["path"])
        });
    }
    spec
}

fn disks(prior: &Value, planned: &Value, current: &Value) -> Result<Value> {
    let mut disks = Vec::new();
    for block in elements(planned) {
        let (before, mut disk) = (same_disk(block, prior), same_disk(block, current).clone());
        if before.is_null() != disk.is_null() {
            let problem = format!(
                "slot {} has changed since the plan; run a new plan",
                block["slot"]
            );
            return Err(Error::invalid("disk", problem));
        }
        if disk.is_null() {
            disk = json!({
                "image": text(&block["image"]),
                "linked": (block["linked"] == true).then_some(true),
                "existing": block["file"].is_string(),
            });
        }
        schema::disk().write(before, block, &mut disk)?;
        disks.push(disk);
    }
    let is_unplanned =
        |disk: &&Value| same_disk(disk, prior).is_null() && same_disk(disk, planned).is_null();
    disks.extend(elements(current).iter().filter(is_unplanned).cloned());
    Ok(disks.into())
}

fn nics(prior: &Value, planned: &Value, current: &Value) -> Result<Value> {
    let mut nics = Vec::new();
    for block in elements(planned) {
        let (before, mut nic) = match same_nic(block, current) {
            Value::Null => (&Value::Null, json!({})),
            nic => (same_nic(block, prior), nic.clone()),
        };
        schema::nic().write(before, block, &mut nic)?;
        nics.push(nic);
    }
    let is_unplanned =
        |nic: &&Value| same_nic(nic, prior).is_null() && same_nic(nic, planned).is_null();
    nics.extend(elements(current).iter().filter(is_unplanned).cloned());
    Ok(nics.into())
}

/// The specification for the VM's next start, with the sizes that its disks are growing to.
fn wanted(view: &Value) -> Value {
    let mut spec = match &view["next"] {
        Value::Null => view["spec"].clone(),
        next => next.clone(),
    };
    for disk in spec
        .get_mut("disks")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        let lease = position(view, disk).map_or(&Value::Null, |at| &view["disks"][at]);
        if lease["grows_to"].as_u64() > Some(0) {
            disk["size_bytes"] = lease["grows_to"].clone();
        }
    }
    spec
}

/// The position of a disk among those that the VM has now.
fn position(view: &Value, disk: &Value) -> Option<usize> {
    let mut attached = elements(&view["spec"]["disks"]).iter();
    attached.position(|it| it["volume"] == disk["volume"] && it["path"] == disk["path"])
}

/// The state of a VM. Disks keep the order that they have in `prior`.
pub fn read(prior: &Value, view: &Value) -> Result<Value> {
    let spec = wanted(view);
    if spec["boot"]["disk"].is_null() {
        let problem = format!(
            "{} does not boot through firmware, which this resource requires",
            text(&view["name"])
        );
        return Err(Error::invalid("id", problem));
    }
    let mut state = schema::vm().read(prior, &spec);
    for name in ["name", "node", "addresses"] {
        state[name] = view[name].clone();
    }
    state["running"] = (view["desired"] == "running").into();

    let mut disks = Vec::from_iter(
        elements(&spec["disks"])
            .iter()
            .filter(|it| it["bus"] != "nvram"),
    );
    let order = elements(&prior["disk"]);
    disks.sort_by_key(|disk| {
        order
            .iter()
            .position(|it| it["slot"] == disk["slot"])
            .unwrap_or(usize::MAX)
    });
    state["disk"] = disks
        .into_iter()
        .map(|disk| read_disk(same_disk(disk, &prior["disk"]), disk, view))
        .collect();

    let read_nic = |nic| schema::nic().read(same_nic(nic, &prior["nic"]), nic);
    state["nic"] = elements(&spec["nics"]).iter().map(read_nic).collect();
    state["cloud_init"] = read_cloud_init(&prior["cloud_init"], view);
    if state["cloud_init"].is_null() && !spec["boot"]["disk"]["cloud_init"].is_null() {
        // The token may not read user data.
        state["cloud_init"] = prior["cloud_init"].clone();
    }
    Ok(state)
}

fn read_disk(prior: &Value, disk: &Value, view: &Value) -> Value {
    let mut state = schema::disk().read(prior, disk);
    // An image marks a disk as created for its VM, so it must not pass to another file in the slot.
    let has_changed = |name: &str| is_known(&prior[name]) && prior[name] != state[name];
    if has_changed("volume") || has_changed("file") {
        state["image"] = Value::Null;
    }
    let position = position(view, disk);
    match position.map(|at| &view["disks"][at]["image"]) {
        Some(Value::Null) => {}
        Some(image) => state["image"] = image.clone(),
        None if disk["existing"] == true => {}
        None => state["image"] = disk["image"].clone(),
    }
    if prior.is_null() {
        let is_linked = |it: &Value| it["disk"] == json!(position) && it["state"] == "linked";
        state["linked"] = (disk["linked"] == true
            || elements(&view["image_disks"]["disks"])
                .iter()
                .any(is_linked))
        .into();
    }
    state
}

fn read_cloud_init(prior: &Value, view: &Value) -> Value {
    let current = &view["cloud_init"];
    if current.is_null() {
        return Value::Null;
    }
    let mut state = schema::cloud_init().read(prior, current);
    state["has_password"] = (!text(&current["options"]["password"]).is_empty()).into();
    state["has_user_data"] = (!text(&current["user_data"]).is_empty()).into();
    state
}

//! Starts and stops a VM, and waits until a change has reached its guest.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::resources::Change;
use crate::schema::{elements, text};

/// A guest that does not release a device, or is paused, would delay an apply forever.
const HOTPLUG_TIMEOUT: Duration = Duration::from_secs(60);

/// Brings a VM to its planned power state, and returns it.
pub fn converge(change: &mut Change<'_>, path: &str) -> Result<Value> {
    let (client, planned) = (change.client, change.planned);
    let mut vm = if planned["running"] == true {
        start(client, path)?
    } else {
        client
            .wait(path, |vm| {
                Ok((vm["preparing"] != "").then(|| progress(vm, "its disks")))
            })?
            .json
    };
    if planned["running"] == true && planned["allow_restart"] == true && !vm["next"].is_null() {
        stop(client, path)?;
        vm = start(client, path)?;
    }
    let name = text(&vm["name"]).to_owned();
    for problem in ["unprepared", "hotplug_failure", "could_not"].map(|field| text(&vm[field])) {
        change
            .warnings
            .extend((!problem.is_empty()).then(|| format!("{name}: {problem}")));
    }
    if !vm["next"].is_null() {
        change
            .warnings
            .push(format!("some changes to {name} wait for its next start"));
    }
    if planned["running"] == true && planned["wait_for_address"] == true {
        let awaited = |vm: &Value| {
            Ok(elements(&vm["addresses"])
                .is_empty()
                .then(|| format!("the guest agent of {name}")))
        };
        vm = client.wait(path, awaited)?.json;
    }
    Ok(vm)
}

/// Shuts the guest down. The cluster powers it off after its shutdown timeout.
pub fn stop(client: &Client, path: &str) -> Result<()> {
    stop_with(client, path, &json!({}))
}

/// Powers the VM off after one second. Unlike a forced stop, this flushes its disks, which a refused deletion leaves.
pub fn power_off(client: &Client, path: &str) -> Result<()> {
    stop_with(client, path, &json!({ "timeout_s": 1 }))
}

fn stop_with(client: &Client, path: &str, options: &Value) -> Result<()> {
    client.post(&format!("{path}/stop"), options)?;
    let awaited = |vm: &Value| Ok((vm["node"] != "").then(|| progress(vm, "its shutdown")));
    client.wait(path, awaited).map(drop)
}

/// Waits until the VM runs with the changes that need no restart.
fn start(client: &Client, path: &str) -> Result<Value> {
    if client.get(path)?.json["desired"] != "running" {
        client.post(&format!("{path}/start"), &json!({}))?;
    }
    client.wait(path, |vm| match text(&vm["state"]) {
        "running" | "migrating" | "paused" => Ok(None),
        "held" | "failed" | "stopped" => Err(Error::NotRunning {
            vm: text(&vm["name"]).to_owned(),
            state: state(vm),
        }),
        _ => Ok(Some(progress(vm, "its start"))),
    })?;
    let started = Instant::now();
    let vm = client.wait(path, |vm| {
        let is_growing = elements(&vm["disks"])
            .iter()
            .any(|disk| disk["grows_to"] != 0);
        let is_plugging = vm["wish_waits"] == true || !elements(&vm["hotplugging"]).is_empty();
        let waits = is_growing || is_plugging && started.elapsed() < HOTPLUG_TIMEOUT;
        Ok((waits && vm["desired"] == "running").then(|| progress(vm, "its changes")))
    });
    Ok(vm?.json)
}

fn progress(vm: &Value, awaited: &str) -> String {
    format!("{awaited}: {} is {}", text(&vm["name"]), state(vm))
}

/// The VM's state, with the reason that the cluster gives for it.
fn state(vm: &Value) -> String {
    let fields =
        ["state", "held", "retrying", "storage_says", "preparing"].map(|field| text(&vm[field]));
    fields
        .into_iter()
        .filter(|it| !it.is_empty())
        .collect::<Vec<_>>()
        .join(": ")
}

//! Destroys a VM, and decides what happens to its disks.
//!
//! Terraform destroys with the stored state and shows the provider no configuration. A replacement may therefore need
//! any file that was attached, whatever the stored `on_destroy` says, so such a file is always kept.

use http::Method;
use serde_json::{Value, json};

use super::{find, path, power, spec};
use crate::client::{Body, Client, Condition, Reply};
use crate::error::{Error, Result};
use crate::resources::Change;
use crate::schema::{elements, text};

/// The `path` of a disk that is a whole block device.
pub const DEVICE_PATH: &str = "device";

pub fn run(change: &mut Change<'_>) -> Result<()> {
    let (client, prior) = (change.client, change.prior);
    let path = path(&prior["id"]);
    let Some(mut vm) = find(client, &prior["id"])? else {
        return Ok(());
    };
    let name = text(&vm.json["name"]).to_owned();
    // The cluster would refuse too, but only after the guest was shut down.
    if vm.json["spec"]["protected"] == true {
        let problem = format!("{name} is protected; apply `protected = false` first");
        return Err(Error::invalid("protected", problem));
    }
    let attached = attached_disks(prior, &vm.json);
    // A boot disk may be unreadable without the keys in the VM's NVRAM.
    let mut keeps =
        prior["on_destroy"] == "keep" || attached.contains(&vm.json["spec"]["disks"][0]);
    let purges = prior["on_destroy"] == "purge";
    if purges && attached.is_empty() && !may_survive_purge(&vm.json) {
        power::power_off(client, &path)?
    } else {
        power::stop(client, &path)?
    }
    if !keeps && !attached.is_empty() {
        match detach(client, &path, &vm, &attached) {
            Ok(detached) => vm = detached,
            // A snapshot may include the disk, for example.
            Err(error @ Error::Refused { .. }) => {
                change.warnings.push(error.to_string());
                keeps = true;
            }
            Err(error) => return Err(error),
        }
    }
    let path = format!("{path}?keep_disks={keeps}&purge={}", purges && !keeps);
    client.delete(&path, Condition::Unchanged(&vm.etag))?;
    if !attached.is_empty() && prior["on_destroy"] != "keep" {
        change.warnings.push(kept_warning(&name, &attached, keeps));
    }
    Ok(())
}

/// Whether a disk of the state was not created for its VM. Otherwise it has an `image`, which is empty if it was blank.
pub fn is_attached(block: &Value) -> bool {
    block["image"].is_null() && block["file"] != DEVICE_PATH
}

/// The current and the pending disks of a VM. A disk can be both.
fn disks(view: &Value) -> impl Iterator<Item = &Value> {
    elements(&view["spec"]["disks"])
        .iter()
        .chain(elements(&view["next"]["disks"]))
}

/// The VM's disks that must outlive it.
pub fn attached_disks(prior: &Value, view: &Value) -> Vec<Value> {
    let is_kept = |disk: &&Value| {
        let mut blocks = elements(&prior["disk"]).iter();
        disk["bus"] != "nvram" && blocks.any(|it| it["slot"] == disk["slot"] && is_attached(it))
    };
    disks(view).filter(is_kept).cloned().collect()
}

/// Returns the changed VM. Its deletion keeps these files even if their removal is still pending.
fn detach(client: &Client, path: &str, vm: &Reply, disks: &[Value]) -> Result<Reply> {
    let body = json!({ "spec": spec::without_disks(&vm.json, disks), "detach_disks": true });
    client.send(
        Method::PUT,
        path,
        Body::Json(&body),
        Condition::Unchanged(&vm.etag),
    )?;
    client.get(path)
}

/// Whether a purge may leave storage that the guest writes to: a device, a LUN, or a disk that is being detached.
pub fn may_survive_purge(view: &Value) -> bool {
    let spec = &view["spec"];
    let survives = |disk: &Value| {
        let is_same = |it: &Value| it["volume"] == disk["volume"] && it["path"] == disk["path"];
        let stays = view["next"].is_null() || elements(&view["next"]["disks"]).iter().any(is_same);
        disk["path"] == DEVICE_PATH || !stays
    };
    elements(&spec["disks"]).iter().any(survives)
        || !elements(&spec["san"]["luns"]).is_empty()
        || !elements(&view["hotplugging"]).is_empty()
}

fn kept_warning(vm: &str, attached: &[Value], keeps_all: bool) -> String {
    let file = |disk: &Value| format!("{}:{}", text(&disk["volume"]), text(&disk["path"]));
    let mut files: Vec<String> = attached.iter().map(file).collect();
    files.sort();
    files.dedup();
    let others = if keeps_all {
        ", together with its other disks"
    } else {
        ""
    };
    format!(
        "the attached or restored disks of {vm} ({}) are kept as files{others}; `clusterctl volume delete-file` deletes them",
        files.join(", ")
    )
}

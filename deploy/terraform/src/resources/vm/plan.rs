//! Plans a VM's devices, and announces or refuses each change that affects the data on a disk.

use serde_json::Value;

use super::destroy::is_attached;
use super::devices::{match_nics, same_disk};
use super::schema;
use crate::error::{Error, Result};
use crate::resources::Plan;
use crate::schema::{Kind, elements, is_known, is_unknown, text, unknown};

pub fn refine(prior: &Value, config: &Value, plan: &mut Plan) -> Result<()> {
    let state = &mut plan.state;
    if let Some(disks) = config["disk"].as_array() {
        check_disks(disks, prior)?;
        let plan_disk = |disk| schema::disk().plan(same_disk(disk, &prior["disk"]), disk);
        state["disk"] = disks.iter().map(plan_disk).collect();
    }
    if let Some(nics) = config["nic"].as_array() {
        let pairs = match_nics(nics, &prior["nic"]).into_iter().zip(nics);
        state["nic"] = pairs
            .map(|(before, nic)| schema::nic().plan(before, nic))
            .collect();
    }
    state["cloud_init"] = schema::cloud_init().plan(&prior["cloud_init"], &config["cloud_init"]);
    if config["cloud_init"].is_object() && !is_unknown(&config["cloud_init"]) {
        for (secret, is_set) in schema::SECRETS {
            state["cloud_init"][is_set] = match &config["cloud_init"][secret] {
                value if is_unknown(value) => unknown(),
                value => (!text(value).is_empty()).into(),
            };
        }
    }
    let has_file = (elements(&config["disk"]).iter()).any(|it| !it["file"].is_null());
    // A tainted VM is planned like a new one, and destroyed first.
    if prior.is_null() && has_file && state["on_destroy"] != "keep" {
        let problem = "a new VM with a file needs `on_destroy = \"keep\"`; if it replaces a VM, first apply that setting alone, without `-replace` and after `untaint`";
        return Err(Error::invalid("file", problem));
    }
    if prior.is_null() || state == prior {
        return Ok(());
    }
    if state["running"] != prior["running"] || state["allow_restart"] != false {
        (state["node"], state["addresses"]) = (unknown(), unknown());
    } else if state["wait_for_address"] != prior["wait_for_address"] {
        state["addresses"] = unknown();
    }
    if !announce_replacement(prior, plan) {
        review_disks(prior, plan)?;
        review_cloud_init(prior, plan);
    } else if prior["on_destroy"] != "keep" && has_file {
        let problem = "another image replaces the VM, which would delete this file; apply `on_destroy = \"keep\"` first, or remove `file`";
        return Err(Error::invalid("file", problem));
    }
    Ok(())
}

fn check_disks(disks: &[Value], prior: &Value) -> Result<()> {
    for (at, disk) in disks
        .iter()
        .enumerate()
        .filter(|(_, it)| it["slot"].is_number())
    {
        let slot = &disk["slot"];
        if disks[..at].iter().any(|other| other["slot"] == *slot) {
            return Err(Error::invalid(
                "disk",
                format!("two disks have slot {slot}"),
            ));
        }
        let is_new = same_disk(disk, &prior["disk"]).is_null();
        if is_new && !disk["file"].is_null() && !text(&disk["image"]).is_empty() {
            let problem =
                format!("the new disk in slot {slot} needs either a kept file or an image");
            return Err(Error::invalid("file", problem));
        }
        if disk["linked"] == true && disk["image"].is_null() {
            return Err(Error::invalid(
                "linked",
                format!("the disk in slot {slot} needs an image"),
            ));
        }
    }
    Ok(())
}

/// Replaces the VM if a disk gets another image, and returns whether it did.
fn announce_replacement(prior: &Value, plan: &mut Plan) -> bool {
    for (at, disk) in elements(&plan.state["disk"]).iter().enumerate() {
        let before = same_disk(disk, &prior["disk"]);
        // The image of a restored or older disk is not known, and naming it must not destroy the disk.
        if !before["image"].is_null() && before["image"] != disk["image"] {
            // Terraform ignores a path whose value stays the same, as it may when blocks move.
            plan.replaced_by.push(if prior["disk"][at] == *before {
                format!("disk.{at}.image")
            } else {
                "disk".to_owned()
            });
        }
    }
    if plan.replaced_by.is_empty() {
        return false;
    }
    let fate = match text(&prior["on_destroy"]) {
        "keep" => "its current disks are kept as files",
        "purge" => "all of its current disks are deleted permanently",
        _ => "all of its current disks go to the trash",
    };
    let vm = text(&prior["name"]);
    let spares = prior["on_destroy"] != "keep" && elements(&prior["disk"]).iter().any(is_attached);
    let except = if spares {
        ", except attached or restored ones"
    } else {
        ""
    };
    plan.warnings.push(format!(
        "{vm} is replaced because a disk's image changes, and {fate}{except}"
    ));
    true
}

fn review_disks(prior: &Value, plan: &mut Plan) -> Result<()> {
    let (vm, disks) = (text(&prior["name"]), &plan.state["disk"]);
    let is_uncertain = is_unknown(disks) || elements(disks).iter().any(|it| !is_known(&it["slot"]));
    for before in elements(&prior["disk"]) {
        let disk = same_disk(before, disks);
        let subject = format!("the disk in slot {} of {vm}", before["slot"]);
        let file = format!("{}:{}", text(&before["volume"]), text(&before["file"]));
        if disk.is_null() && !is_uncertain && plan.state["detach_disks"] == false {
            let problem =
                format!("{subject} would be detached; to allow that, set this attribute to true");
            return Err(Error::invalid("detach_disks", problem));
        }
        if disk.is_null() {
            let verb = if is_uncertain { "may be" } else { "is" };
            plan.warnings.push(format!(
                "{subject} {verb} detached, and its file {file} is kept"
            ));
            continue;
        }
        for name in ["volume", "file"] {
            if is_known(&disk[name]) && disk[name] != before[name] {
                let problem = format!(
                    "{subject} is {file}; to move it, move the VM's storage and then write the new location here, or use another slot for a new disk"
                );
                return Err(Error::invalid(name, problem));
            }
        }
        let bytes = |disk: &Value| Kind::Bytes.to_api(&disk["size"]).ok()?.as_u64();
        if bytes(disk).is_some_and(|wanted| Some(wanted) < bytes(before)) {
            let problem = format!(
                "{subject} has {}, and disks only grow",
                text(&before["size"])
            );
            return Err(Error::invalid("size", problem));
        }
        if disk["linked"] != before["linked"] {
            plan.warnings.push(format!(
                "{subject} stays as it is, because `linked` applies only to new disks"
            ));
        }
    }
    Ok(())
}

fn review_cloud_init(prior: &Value, plan: &mut Plan) {
    let (before, after) = (&prior["cloud_init"], &plan.state["cloud_init"]);
    if !before.is_null()
        && !after.is_null()
        && before != after
        && before["generation"] == after["generation"]
    {
        let vm = text(&prior["name"]);
        plan.warnings.push(format!("if {vm} has booted before, it applies the new cloud-init data only after `generation` is raised"));
    }
}

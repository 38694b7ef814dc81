//! Refuses a replacement that would delete a file which the configuration needs or keeps.
//!
//! Terraform plans a replacement without the state that it destroys, and never shows a tainted state in a plan. It does pass
//! that state to the same process earlier, to upgrade and refresh it, so the provider remembers the files from there.

use std::collections::BTreeMap;

use serde_json::Value;

use super::destroy::{DEVICE_PATH, is_attached};
use crate::error::{Error, Result};
use crate::schema::{elements, is_unknown, text};

/// The stored VMs that this run has seen. Other resources have neither disk blocks nor `on_destroy`.
#[derive(Default)]
pub struct OwnedFiles {
    /// The disks that are deleted with each VM, by its ID.
    deleted: BTreeMap<String, Vec<Value>>,
    /// The new `on_destroy` of each VM whose update makes it keep more, by its planned name.
    safer: BTreeMap<String, Value>,
}

/// Orders the values of `on_destroy` by how long the disks remain.
fn safety(state: &Value) -> u8 {
    match text(&state["on_destroy"]) {
        "purge" => 0,
        "keep" => 2,
        _ => 1,
    }
}

impl OwnedFiles {
    /// Records a stored or refreshed state, which is null if the VM is gone.
    pub fn record(&mut self, id: &Value, state: &Value) {
        let disks = elements(&state["disk"]).iter().filter(|it| {
            state["on_destroy"] != "keep" && !is_attached(it) && it["file"] != DEVICE_PATH
        });
        self.deleted
            .insert(text(id).to_owned(), disks.cloned().collect());
    }

    pub fn check_plan(&mut self, prior: &Value, planned: &Value) -> Result<()> {
        let is_needed = |disk: &Value| {
            elements(&planned["disk"]).iter().any(|it| {
                it["file"] == disk["file"]
                    && (it["volume"] == disk["volume"] || is_unknown(&it["volume"]))
            })
        };
        if !prior.is_null() {
            // A disk that this update detaches is kept, so another VM may take it.
            if let Some(disks) = self.deleted.get_mut(text(&prior["id"])) {
                disks.retain(is_needed);
            }
            if safety(planned) > safety(prior) {
                let name = text(&planned["name"]).to_owned();
                self.safer.insert(name, planned["on_destroy"].clone());
            }
            return Ok(());
        }
        let Some(disk) = self.deleted.values().flatten().find(|it| is_needed(it)) else {
            return self.check_on_destroy(planned);
        };
        let problem = format!(
            "{} would be deleted with the VM that has it now; first apply `on_destroy = \"keep\"` to that VM, without `-replace` and after `untaint`",
            text(&disk["file"])
        );
        Err(Error::invalid("file", problem))
    }

    /// Terraform plans a replacement as an update and then as a new VM, and destroys with the former `on_destroy`.
    fn check_on_destroy(&self, new: &Value) -> Result<()> {
        let name = text(&new["name"]);
        if self.safer.get(name) != Some(&new["on_destroy"]) {
            return Ok(());
        }
        let problem = format!(
            "this run replaces {name}, and would delete its disks under the former setting; first apply the new setting alone"
        );
        Err(Error::invalid("on_destroy", problem))
    }
}

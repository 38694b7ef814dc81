//! Refuses a new VM that needs a file which the destruction of a stored VM would delete.
//!
//! Terraform plans a replacement without the state that it destroys, and never shows a tainted state in a plan. It does pass
//! that state to the same process earlier, to upgrade and refresh it, so the provider remembers the files from there.

use std::collections::BTreeMap;

use serde_json::Value;

use super::destroy::{DEVICE_PATH, is_attached};
use crate::error::{Error, Result};
use crate::schema::{elements, is_unknown, text};

/// The disks that are deleted with each VM, by its ID. Other resources have no disk blocks.
#[derive(Default)]
pub struct OwnedFiles(BTreeMap<String, Vec<Value>>);

impl OwnedFiles {
    /// Records a stored or refreshed state, which is null if the VM is gone.
    pub fn record(&mut self, id: &Value, state: &Value) {
        let disks = elements(&state["disk"]).iter().filter(|it| {
            state["on_destroy"] != "keep" && !is_attached(it) && it["file"] != DEVICE_PATH
        });
        self.0.insert(text(id).to_owned(), disks.cloned().collect());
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
            if let Some(disks) = self.0.get_mut(text(&prior["id"])) {
                disks.retain(is_needed);
            }
            return Ok(());
        }
        let Some(disk) = self.0.values().flatten().find(|it| is_needed(it)) else {
            return Ok(());
        };
        let problem = format!(
            "{} would be deleted with the VM that has it now; first apply `on_destroy = \"keep\"` to that VM, without `-replace` and after `untaint`",
            text(&disk["file"])
        );
        Err(Error::invalid("file", problem))
    }
}

//! The resource for a QEMU guest. Its ID is the VM's UUID, so a rename or a namesake cannot mislead it.

mod destroy;
mod devices;
pub mod owned_files;
mod plan;
mod power;
mod schema;
mod spec;
#[cfg(test)]
mod tests;

use http::Method;
use serde_json::{Value, json};

use super::{Change, Plan, Resource};
use crate::client::{Body, Client, Condition, Reply, escaped};
use crate::error::Result;
use crate::schema::{Block, elements, is_unknown, text};

/// The smallest disk that the cluster accepts.
const DISK_BYTES_MIN: u64 = 64 << 10;

pub struct Vm;

fn path(id: &Value) -> String {
    format!("/v1/vms/{}", escaped(id))
}

impl Resource for Vm {
    fn schema(&self) -> Block {
        schema::vm()
    }

    fn refine(&self, prior: &Value, config: &Value, plan: &mut Plan) -> Result<()> {
        plan::refine(prior, config, plan)
    }

    fn read(&self, client: &Client, prior: &Value) -> Result<Option<Value>> {
        let view = find(client, &prior["id"])?;
        view.map(|view| spec::read(prior, &view.json)).transpose()
    }

    fn apply(&self, change: &mut Change<'_>) -> Result<Value> {
        let planned = with_image_sizes(change.client, change.planned)?;
        let planned = spec::with_secrets(change.prior, planned, change.config);
        let id = match change.prior {
            Value::Null => create(change, &planned)?,
            prior => update(change, &planned).map(|()| prior["id"].clone())?,
        };
        let view = power::converge(change, &path(&id))?;
        spec::read(change.planned, &view)
    }

    fn delete(&self, change: &mut Change<'_>) -> Result<()> {
        destroy::run(change)
    }
}

fn find(client: &Client, id: &Value) -> Result<Option<Reply>> {
    match client.find(&path(id)) {
        // A token that is limited to tags is also refused a VM that does not exist.
        Err(error) if error.is("E-DENIED") => {
            match client.get(&format!("/v1/vms?uuid={}", escaped(id))) {
                Ok(listed) if listed.json["vms"] == json!([]) => Ok(None),
                _ => Err(error),
            }
        }
        found => found,
    }
}

/// Gives each new disk without a size that of its image.
fn with_image_sizes(client: &Client, planned: &Value) -> Result<Value> {
    let mut completed = planned.clone();
    for (at, disk) in elements(&planned["disk"]).iter().enumerate() {
        if is_unknown(&disk["size"]) && !text(&disk["image"]).is_empty() {
            let image = client.get(&format!("/v1/images/{}", escaped(&disk["image"])))?;
            let bytes = image.json["size_bytes"].as_u64().unwrap_or_default();
            completed["disk"][at]["size"] = bytes.max(DISK_BYTES_MIN).to_string().into();
        }
    }
    Ok(completed)
}

/// Returns the ID of the new VM.
fn create(change: &mut Change<'_>, planned: &Value) -> Result<Value> {
    let body = json!({ "name": planned["name"], "spec": spec::new(planned)?, "start": planned["running"] });
    let created = change.client.post("/v1/vms", &body);
    let created = created.map_err(|error| error.or_exists(&planned["name"]))?;
    change.warnings.extend(created.warning);
    change.created = Some(spec::read(planned, &created.json)?);
    Ok(created.json["spec"]["uuid"].clone())
}

fn update(change: &mut Change<'_>, planned: &Value) -> Result<()> {
    let (client, prior) = (change.client, change.prior);
    let path = path(&prior["id"]);
    if planned["running"] == false && prior["running"] == true {
        power::stop(client, &path)?;
    }
    let current = client.get(&path)?;
    let spec = spec::changed(prior, planned, &current.json)?;
    let body = json!({ "spec": spec, "detach_disks": planned["detach_disks"] });
    let applied = client.send(
        Method::PUT,
        &path,
        Body::Json(&body),
        Condition::Unchanged(&current.etag),
    )?;
    change.warnings.extend(applied.warning);
    if planned["name"] != current.json["name"] {
        let body = json!({ "rename": planned["name"] });
        client.send(Method::PATCH, &path, Body::Json(&body), Condition::Always)?;
    }
    Ok(())
}

//! The resource for an image, which is uploaded, downloaded by the cluster, or copied from a VM.

use http::Method;
use serde_json::{Value, json};

use super::{Change, Plan, Resource};
use crate::client::{Body, Client, Condition, escaped};
use crate::error::{Error, Result};
use crate::schema::{Block, Kind, attribute, text};

/// A new image has exactly one of these.
const SOURCES: [&str; 3] = ["file", "url", "vm"];
/// The details of a source, each with the source that it belongs to.
const DETAILS: [(&str, &str); 4] = [
    ("file_hash", "file"),
    ("checksum", "url"),
    ("snapshot", "vm"),
    ("disk", "vm"),
];

pub struct Image;

fn path(name: &Value) -> String {
    format!("/v1/images/{}", escaped(name))
}

impl Resource for Image {
    #[rustfmt::skip]
    fn schema(&self) -> Block {
        Block::new("A disk, ISO or firmware image. Changing it replaces it.", vec![
            attribute("id", Kind::Text, "The name.").computed().at("/name"),
            attribute("name", Kind::Text, "The name.").required().replaces().at("/name"),
            attribute("volume", Kind::Text, "The volume that holds it.").required().replaces().at("/volume"),
            attribute("kind", Kind::Word(&["disk", "iso", "firmware"]), "Default: `disk`.").default("disk").replaces().at("/kind"),
            attribute("file", Kind::Text, "A local raw, qcow2 or ISO file to upload."),
            attribute("file_hash", Kind::Text, "Any text that changes with the file, such as `filesha256(PATH)`."),
            attribute("url", Kind::Text, "A URL from which the cluster downloads it. Needs the admin role.").sensitive(),
            attribute("checksum", Kind::Text, "The checksum of the download: `sha256:HEX` or `sha512:HEX`."),
            attribute("vm", Kind::Text, "The ID or name of a VM whose disk is copied."),
            attribute("snapshot", Kind::Text, "The VM's snapshot to copy. Default: its current contents."),
            attribute("disk", Kind::Number, "The position of the VM's disk. Default: 0."),
            attribute("size", Kind::Bytes, "Its size as a disk.").computed().at("/size_bytes"),
            attribute("sha256", Kind::Text, "The cluster's digest of its contents.").computed().at("/sha256"),
        ])
    }

    fn refine(&self, prior: &Value, config: &Value, plan: &mut Plan) -> Result<()> {
        let sources = |state: &Value| SOURCES.iter().filter(|it| !state[**it].is_null()).count();
        if sources(config) > 1 || prior.is_null() && sources(config) == 0 {
            return Err(Error::invalid(
                "file",
                "set exactly one of file, url and vm",
            ));
        }
        for (detail, source) in DETAILS {
            if !config[detail].is_null() && config[source].is_null() {
                return Err(Error::invalid(detail, format!("needs {source}")));
            }
        }
        if !config["vm"].is_null() && ["iso", "firmware"].contains(&text(&config["kind"])) {
            return Err(Error::invalid("kind", "an image of a VM is a disk"));
        }
        // The cluster does not record a source, so an imported image has none to compare.
        if sources(prior) > 0 && sources(config) > 0 {
            let names = SOURCES.into_iter().chain(DETAILS.map(|(detail, _)| detail));
            let changed = names.filter(|name| prior[name] != config[name]);
            plan.replaced_by.extend(changed.map(str::to_owned));
        }
        Ok(())
    }

    fn read(&self, client: &Client, prior: &Value) -> Result<Option<Value>> {
        let image = client.find(&path(&prior["id"]))?;
        Ok(image.map(|image| self.schema().read(prior, &image.json)))
    }

    fn apply(&self, change: &mut Change<'_>) -> Result<Value> {
        let (client, planned) = (change.client, change.planned);
        if change.prior.is_null() {
            // A refused upload would otherwise end in a broken connection.
            if client.find(&path(&planned["name"]))?.is_some() {
                return Err(Error::Exists(text(&planned["name"]).into()));
            }
            create(client, planned)?;
            change.created = Some(json!({ "id": planned["name"] }));
        }
        Ok(self
            .schema()
            .read(planned, &client.get(&path(&planned["name"]))?.json))
    }

    fn delete(&self, change: &mut Change<'_>) -> Result<()> {
        let path = path(&change.prior["id"]);
        change.client.delete(&path, Condition::Always)
    }
}

fn create(client: &Client, planned: &Value) -> Result<()> {
    let path = path(&planned["name"]);
    if let Some(file) = planned["file"].as_str() {
        let (volume, kind) = (escaped(&planned["volume"]), escaped(&planned["kind"]));
        let path = format!("{path}?volume={volume}&kind={kind}");
        return client
            .send(Method::PUT, &path, Body::File(file), Condition::Absent)
            .map(drop);
    }
    let (route, fields) = if planned["url"].is_null() {
        ("from-vm", ["volume", "vm", "snapshot", "disk"])
    } else {
        ("download", ["volume", "url", "checksum", "kind"])
    };
    let fields = fields.into_iter().filter(|name| !planned[name].is_null());
    let body = fields.map(|name| (name, planned[name].clone())).collect();
    client.finish(&client.post(&format!("{path}/{route}"), &body)?.json)
}

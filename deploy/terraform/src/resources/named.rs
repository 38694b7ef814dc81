//! The resources that are one JSON object under a name: networks, placement rules and schedules.

use http::Method;
use serde_json::{Value, json};

use super::{Change, Plan, Resource};
use crate::client::{Body, Client, Condition, escaped};
use crate::error::{Error, Result};
use crate::schema::{Attribute, Block, Kind, attribute, elements, is_unknown, text, unknown};

const UUID_BYTES: usize = 36;

pub struct Named {
    description: &'static str,
    collection: &'static str,
    /// The JSON pointer to the part of a reply that a request contains.
    definition: &'static str,
    attributes: fn() -> Vec<Attribute>,
}

#[rustfmt::skip]
pub const NETWORK: Named = Named {
    description: "A VM network.",
    collection: "networks",
    definition: "",
    attributes: || vec![
        attribute("bridge", Kind::Text, "The Linux bridge that carries it on the nodes.").required().at("/bridge"),
        attribute("vlan", Kind::Number, "The VLAN of its guests.").at("/vlan"),
        attribute("node_bridges", Kind::Map, "The bridge on nodes that use another one, by node name.").at("/elsewhere"),
        attribute("guards", Kind::Set, "Port security: any of `mac`, `ip`, `dhcp` and `router`.").at("/security/guards"),
        attribute("allowed_addresses", Kind::List, "The only source addresses, subnets or ranges that a guest may use.").at("/security/addresses"),
        attribute("rules", Kind::List, "Stateless rules, such as `deny out tcp remote-port 25`.").at("/security/rules"),
    ],
};

#[rustfmt::skip]
pub const RULE: Named = Named {
    description: "A placement rule.",
    collection: "rules",
    definition: "",
    attributes: || vec![
        attribute("kind", Kind::Word(&["affinity", "anti-affinity", "possible-owners", "preferred-owners"]), "The type of rule.").required().at("/kind"),
        vms(),
        tags(),
        attribute("nodes", Kind::Set, "For owner rules: the nodes.").at("/nodes"),
        attribute("labels", Kind::Map, "For owner rules: also every node with all of these labels.").at("/labels"),
        attribute("soft", Kind::Bool, "Whether it is only a preference. A preferred-owners rule always is.").default(false).at("/soft"),
        attribute("by_domain", Kind::Bool, "For anti-affinity: keep the VMs in different fault domains.").default(false).at("/by_domain"),
    ],
};

#[rustfmt::skip]
pub const BACKUP_SCHEDULE: Named = Named {
    description: "A backup schedule. Removing it keeps its backups.",
    collection: "schedules",
    definition: "/spec",
    attributes: || [schedule(), vec![
        attribute("volume", Kind::Text, "The volume that receives the backups.").required().at("/volume"),
        attribute("verify_every", Kind::Seconds, "The interval at which backups are verified.").at("/verify_every_s"),
        attribute("all_vms", Kind::Bool, "Whether it selects every VM.").at("/all_vms"),
        attribute("excluded_disks", Kind::Set, "The disks to leave out, by VM name and slot, such as `db:1`.").at("/excluded_disks"),
        attribute("time_zone", Kind::Text, "The time zone of `offset`, such as `Europe/Berlin`.").at("/time_zone"),
        attribute("bandwidth", Kind::Rate, "The limit for its backups, which then run one at a time.").at("/bandwidth_max_bytes_s"),
        attribute("compress", Kind::Bool, "Whether backups that are not encrypted are compressed.").at("/compress"),
    ]].concat(),
};

#[rustfmt::skip]
pub const SNAPSHOT_SCHEDULE: Named = Named {
    description: "A snapshot schedule.",
    collection: "snapshot-schedules",
    definition: "/spec",
    attributes: schedule,
};

fn vms() -> Attribute {
    attribute("vms", Kind::Set, "The IDs or names of its VMs.").at("/vms")
}

fn tags() -> Attribute {
    attribute("tags", Kind::Set, "Also every VM with one of these tags.").at("/tags")
}

#[rustfmt::skip]
fn schedule() -> Vec<Attribute> {
    vec![
        vms(),
        tags(),
        attribute("every", Kind::Seconds, "The interval, such as `1d`.").required().at("/every_s"),
        attribute("offset", Kind::Seconds, "The offset from the Unix epoch: with `1d`, `2h` means 02:00 UTC.").at("/offset_s"),
        attribute("keep_last", Kind::Number, "Keep this many of the newest.").at("/retention/last"),
        attribute("keep_daily", Kind::Number, "Keep the last one of each of this many days.").at("/retention/daily"),
        attribute("keep_weekly", Kind::Number, "Keep the last one of each of this many weeks.").at("/retention/weekly"),
        attribute("keep_monthly", Kind::Number, "Keep the last one of each of this many months.").at("/retention/monthly"),
        attribute("prune", Kind::Bool, "Allow a lower retention, which deletes what it no longer keeps.").default(false),
    ]
}

impl Named {
    fn path(&self, name: &Value) -> String {
        format!("/v1/{}/{}", self.collection, escaped(name))
    }

    fn find(&self, client: &Client, name: &Value) -> Result<Option<Value>> {
        let reply = client.find(&self.path(name))?;
        Ok(reply.and_then(|it| it.json.pointer(self.definition).cloned()))
    }
}

impl Resource for Named {
    fn schema(&self) -> Block {
        let identity = vec![
            attribute("id", Kind::Text, "The name.").computed(),
            attribute("name", Kind::Text, "The name.")
                .required()
                .replaces(),
        ];
        Block::new(self.description, [identity, (self.attributes)()].concat())
    }

    fn refine(&self, _: &Value, config: &Value, plan: &mut Plan) -> Result<()> {
        let state = &mut plan.state;
        if config["kind"] == "preferred-owners" {
            if config["soft"] == false {
                return Err(Error::invalid(
                    "soft",
                    "a preferred-owners rule is always soft",
                ));
            }
            state["soft"] = true.into();
        } else if is_unknown(&config["kind"]) && config["soft"].is_null() {
            state["soft"] = unknown();
        }
        // The cluster would ignore them, and every plan would add them again.
        if text(&config["kind"]).ends_with("affinity") && !elements(&config["nodes"]).is_empty() {
            return Err(Error::invalid("nodes", "only owner rules have nodes"));
        }
        Ok(())
    }

    fn read(&self, client: &Client, prior: &Value) -> Result<Option<Value>> {
        let Some(mut definition) = self.find(client, &prior["id"])? else {
            return Ok(None);
        };
        // The API reports names, where the configuration may have IDs.
        for id in elements(&prior["vms"])
            .iter()
            .filter(|it| text(it).len() == UUID_BYTES)
        {
            if let Some(vm) = client.find(&format!("/v1/vms/{}?fields=name", escaped(id)))? {
                let mut names = definition["vms"].as_array_mut().into_iter().flatten();
                if let Some(name) = names.find(|name| **name == vm.json["name"]) {
                    name.clone_from(id);
                }
            }
        }
        let mut state = self.schema().read(prior, &definition);
        state["name"] = prior["id"].clone();
        Ok(Some(state))
    }

    fn apply(&self, change: &mut Change<'_>) -> Result<Value> {
        let name = &change.planned["name"];
        let (mut definition, condition) = match change.prior {
            Value::Null => (json!({}), Condition::Absent),
            _ => {
                let current = self.find(change.client, name)?;
                (
                    current.ok_or_else(|| Error::Gone(text(name).into()))?,
                    Condition::Always,
                )
            }
        };
        self.schema()
            .write(change.prior, change.planned, &mut definition)?;
        let mut path = self.path(name);
        if change.planned["prune"] == true {
            path.push_str("?prune=true");
        }
        let sent = change
            .client
            .send(Method::PUT, &path, Body::Json(&definition), condition);
        change
            .warnings
            .extend(sent.map_err(|error| error.or_exists(name))?.warning);
        Ok(json!({ "id": name }))
    }

    fn delete(&self, change: &mut Change<'_>) -> Result<()> {
        let path = self.path(&change.prior["id"]);
        change.client.delete(&path, Condition::Always)
    }
}

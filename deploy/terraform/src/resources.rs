//! The types of resources, and the steps that they share.

mod image;
mod named;
mod vm;

use serde_json::Value;

pub use self::vm::owned_files::OwnedFiles;
use crate::client::Client;
use crate::error::Result;
use crate::schema::Block;

/// Every resource, with its name in configurations.
pub const ALL: [(&str, &dyn Resource); 6] = [
    ("baton_vm", &vm::Vm),
    ("baton_image", &image::Image),
    ("baton_network", &named::NETWORK),
    ("baton_rule", &named::RULE),
    ("baton_backup_schedule", &named::BACKUP_SCHEDULE),
    ("baton_snapshot_schedule", &named::SNAPSHOT_SCHEDULE),
];

/// A type of resource. Its states have the attribute `id`, and a state that is null stands for no resource.
pub trait Resource {
    fn schema(&self) -> Block;

    /// Completes a plan with whatever the schema does not express.
    fn refine(&self, prior: &Value, config: &Value, plan: &mut Plan) -> Result<()>;

    /// Returns the current state, if the object exists. After an import, `prior` has only the ID.
    fn read(&self, client: &Client, prior: &Value) -> Result<Option<Value>>;

    /// Creates or updates the object, and returns its state.
    fn apply(&self, change: &mut Change<'_>) -> Result<Value>;

    fn delete(&self, change: &mut Change<'_>) -> Result<()>;
}

pub struct Plan {
    pub state: Value,
    /// The dotted paths of the attributes whose change replaces the resource.
    pub replaced_by: Vec<String>,
    pub warnings: Vec<String>,
}

/// A creation, update or deletion in progress.
pub struct Change<'a> {
    pub client: &'a Client,
    pub prior: &'a Value,
    pub planned: &'a Value,
    /// The only source of write-only attributes.
    pub config: &'a Value,
    /// The state of a new object, which Terraform must record even if a later step fails.
    pub created: Option<Value>,
    pub warnings: Vec<String>,
}

/// Plans a change without contacting the cluster.
pub fn plan(resource: &dyn Resource, prior: &Value, config: &Value) -> Result<Plan> {
    let schema = resource.schema();
    let state = schema.plan(prior, config);
    let fixed = schema.attributes.iter().filter(|it| it.replaces);
    let changed = fixed.filter(|it| !prior.is_null() && prior[it.name] != state[it.name]);
    let mut plan = Plan {
        replaced_by: changed.map(|it| it.name.to_owned()).collect(),
        state,
        warnings: Vec::new(),
    };
    if !config.is_null() {
        resource.refine(prior, config, &mut plan)?;
    }
    Ok(plan)
}

//! Answers the calls of the plugin protocol, with the help of the resources.

use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use prost::Message;
use serde_json::{Value, json};

use super::messages::{self as wire, Diagnostic};
use super::msgpack::{decode, encode};
use crate::client::{self, Client};
use crate::error::{Error, Result};
use crate::resources::{self, Change, OwnedFiles, Plan, Resource};
use crate::schema::{self, Block, Mode};

#[derive(Default)]
pub struct Provider {
    /// Unset while the provider's configuration depends on resources that do not exist yet.
    client: OnceLock<Client>,
    owned_files: Mutex<OwnedFiles>,
}

impl Provider {
    /// Returns the encoded reply, or `None` if the call is unknown.
    pub fn call(&self, method: &str, request: &[u8]) -> Option<Vec<u8>> {
        fn answer<Q: Message + Default, R: Message>(
            request: &[u8],
            handler: impl FnOnce(Q) -> R,
        ) -> Option<Vec<u8>> {
            Some(handler(Q::decode(request).ok()?).encode_to_vec())
        }
        match method {
            "GetProviderSchema" => answer(request, |()| schemas()),
            "ValidateProviderConfig" => answer(request, |()| ()),
            "ConfigureProvider" => answer(request, |it| verdict(self.configure(&it))),
            "ValidateResourceConfig" => answer(request, |it| verdict(validate(&it))),
            "UpgradeResourceState" => answer(request, |it| {
                state_response(upgrade(&it, &mut self.owned_files()))
            }),
            "ReadResource" => answer(request, |it| state_response(self.read(&it))),
            "PlanResourceChange" => answer(request, |it| {
                plan_response(plan(&it, &mut self.owned_files()))
            }),
            "ApplyResourceChange" => answer(request, |it| self.apply_response(&it)),
            "ImportResourceState" => answer(request, |it| import_response(&it)),
            "StopProvider" => answer(request, |()| client::interrupt()),
            _ => None,
        }
    }

    fn configure(&self, request: &wire::ValueRequest) -> Result<()> {
        let config = decode(request.value.as_ref())?;
        if schema::is_known(&config) {
            let client = Client::new(&config)?;
            self.client.get_or_init(|| client);
        }
        Ok(())
    }

    fn client(&self) -> Result<&Client> {
        let problem = "its configuration must be known before existing resources can be read";
        self.client
            .get()
            .ok_or_else(|| Error::invalid("provider", problem))
    }

    fn owned_files(&self) -> MutexGuard<'_, OwnedFiles> {
        self.owned_files
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn read(&self, request: &wire::ValueRequest) -> Result<Value> {
        let prior = decode(request.value.as_ref())?;
        let state = resource(&request.type_name)?.read(self.client()?, &prior)?;
        let state = state.unwrap_or_default();
        self.owned_files().record(&prior["id"], &state);
        Ok(state)
    }

    fn apply_response(&self, request: &wire::ChangeRequest) -> wire::ApplyResponse {
        self.apply(request)
            .unwrap_or_else(|error| wire::ApplyResponse {
                state: request.prior.clone(),
                diagnostics: vec![failure(&error)],
            })
    }

    fn apply(&self, request: &wire::ChangeRequest) -> Result<wire::ApplyResponse> {
        let (resource, client) = (resource(&request.type_name)?, self.client()?);
        let (prior, planned) = (
            decode(request.prior.as_ref())?,
            decode(request.planned.as_ref())?,
        );
        let config = decode(request.config.as_ref())?;
        let mut change = Change {
            client,
            prior: &prior,
            planned: &planned,
            config: &config,
            created: None,
            warnings: Vec::new(),
        };
        let result = if planned.is_null() {
            resource.delete(&mut change).map(|()| Value::Null)
        } else {
            resource.apply(&mut change)
        };
        let mut diagnostics: Vec<_> = change.warnings.into_iter().map(warning).collect();
        diagnostics.extend(result.as_ref().err().map(failure));
        let state = match (result, change.created) {
            (Ok(actual), _) | (Err(_), Some(actual)) => schema::resolve(&planned, &actual),
            // The next refresh finds any part of the change that was made.
            (Err(_), None) => prior.clone(),
        };
        Ok(wire::ApplyResponse {
            state: Some(encode(&state)),
            diagnostics,
        })
    }
}

fn resource(type_name: &str) -> Result<&'static dyn Resource> {
    let found = resources::ALL.iter().find(|(name, _)| *name == type_name);
    let unknown = || Error::Protocol(format!("unknown resource type {type_name}"));
    found.map(|(_, resource)| *resource).ok_or_else(unknown)
}

fn schemas() -> wire::SchemaResponse {
    let schema = |block: &Block| wire::Schema {
        block: Some(describe(block)),
    };
    let resources = resources::ALL.iter();
    wire::SchemaResponse {
        provider: Some(schema(&client::schema())),
        resources: resources
            .map(|(name, it)| ((*name).to_owned(), schema(&it.schema())))
            .collect(),
    }
}

fn describe(block: &Block) -> wire::Block {
    let attributes = block.attributes.iter().map(|it| wire::Attribute {
        name: it.name.to_owned(),
        type_json: it.kind.terraform_type().to_string(),
        description: it.description.to_owned(),
        required: it.mode == Mode::Required,
        optional: !matches!(it.mode, Mode::Required | Mode::Computed),
        computed: !matches!(it.mode, Mode::Required | Mode::Optional),
        sensitive: it.is_sensitive,
        write_only: it.is_write_only,
    });
    let nested = block.nested.iter().map(|it| wire::NestedBlock {
        name: it.name.to_owned(),
        block: Some(describe(&it.block)),
        nesting: if it.is_repeated {
            wire::NESTING_LIST
        } else {
            wire::NESTING_SINGLE
        },
    });
    wire::Block {
        attributes: attributes.collect(),
        nested: nested.collect(),
        description: block.description.to_owned(),
    }
}

fn validate(request: &wire::ValueRequest) -> Result<()> {
    let config = decode(request.value.as_ref())?;
    resource(&request.type_name)?.schema().validate(&config)
}

fn upgrade(request: &wire::UpgradeRequest, files: &mut OwnedFiles) -> Result<Value> {
    let json = request.json.as_ref().map_or(&[][..], |it| &it.bytes);
    let stored =
        serde_json::from_slice(json).map_err(|error| Error::Protocol(error.to_string()))?;
    let state = resource(&request.type_name)?.schema().conform(&stored);
    files.record(&state["id"], &state);
    Ok(state)
}

fn plan(request: &wire::ChangeRequest, files: &mut OwnedFiles) -> Result<Plan> {
    let (prior, config) = (
        decode(request.prior.as_ref())?,
        decode(request.config.as_ref())?,
    );
    let plan = resources::plan(resource(&request.type_name)?, &prior, &config)?;
    files.check_plan(&prior, &plan.state)?;
    Ok(plan)
}

fn plan_response(plan: Result<Plan>) -> wire::PlanResponse {
    let step = |step: &str| wire::Step {
        index: step.parse().ok(),
        attribute: step.parse::<i64>().is_err().then(|| step.to_owned()),
    };
    let path = |dotted: &String| wire::AttributePath {
        steps: dotted.split('.').map(step).collect(),
    };
    match plan {
        Ok(plan) => wire::PlanResponse {
            planned: Some(encode(&plan.state)),
            requires_replace: plan.replaced_by.iter().map(path).collect(),
            diagnostics: plan.warnings.into_iter().map(warning).collect(),
        },
        Err(error) => wire::PlanResponse {
            diagnostics: vec![failure(&error)],
            ..wire::PlanResponse::default()
        },
    }
}

/// Returns a state with only the ID, which Terraform then reads.
fn import_response(request: &wire::ImportRequest) -> wire::ImportResponse {
    let imported = resource(&request.type_name).map(|resource| wire::ValueRequest {
        type_name: request.type_name.clone(),
        value: Some(encode(
            &resource.schema().conform(&json!({ "id": request.id })),
        )),
    });
    wire::ImportResponse {
        diagnostics: Vec::from_iter(imported.as_ref().err().map(failure)),
        resources: Vec::from_iter(imported.ok()),
    }
}

fn state_response(state: Result<Value>) -> wire::StateResponse {
    wire::StateResponse {
        state: state.as_ref().ok().map(encode),
        diagnostics: Vec::from_iter(state.as_ref().err().map(failure)),
    }
}

fn verdict(result: Result<()>) -> wire::DiagnosticsResponse {
    wire::DiagnosticsResponse {
        diagnostics: Vec::from_iter(result.as_ref().err().map(failure)),
    }
}

fn failure(error: &Error) -> Diagnostic {
    Diagnostic {
        severity: wire::SEVERITY_ERROR,
        summary: error.to_string(),
    }
}

/// Terraform shows only one of the warnings that have the same summary, so the summary is the whole text.
fn warning(summary: String) -> Diagnostic {
    Diagnostic {
        severity: wire::SEVERITY_WARNING,
        summary,
    }
}

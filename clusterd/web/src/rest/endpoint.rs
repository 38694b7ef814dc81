//! Resolves the route table against the gRPC contract.

use std::sync::LazyLock;

use axum::http::Method;
use cluster_model::Call;
use prost_reflect::{FieldDescriptor, MessageDescriptor, MethodDescriptor};

use super::route::{Reply, Route};
use super::{contract, table};

/// Every route, resolved. The table is constant and a test resolves it, so this cannot fail in a release.
pub static ENDPOINTS: LazyLock<Vec<Endpoint>> = LazyLock::new(|| {
    let resolve = |route: Route| {
        let id = route.id;
        Endpoint::resolve(route).unwrap_or_else(|| panic!("route {id} does not match its call"))
    };
    table::routes().into_iter().map(resolve).collect()
});

/// The request field that `If-None-Match: *` sets.
const CREATE_ONLY: &str = "create_only";

/// The fields that lead from a request to one of its values.
pub type FieldPath = Vec<FieldDescriptor>;

/// A route with the descriptors of its call.
#[derive(Debug)]
pub struct Endpoint {
    pub route: Route,
    pub call: Call,
    pub method: MethodDescriptor,
    /// Such as `/baton.admin.v1.Admin/VmList`.
    pub grpc_path: String,
    /// The path parameters that fill a field.
    pub bound: Vec<(&'static str, FieldPath)>,
    /// The query parameters that fill a field.
    pub query: Vec<(String, FieldPath)>,
    /// The field that is the body. Empty if the body is the request itself.
    pub body: FieldPath,
    /// The request's `Change`, if it has one.
    pub change: Option<FieldPath>,
    /// The message in the response, or in each of its events or elements.
    pub response: MessageDescriptor,
}

impl Endpoint {
    fn resolve(route: Route) -> Option<Endpoint> {
        let method = contract::calls().find(|method| method.name() == route.call)?;
        let (input, output) = (method.input(), method.output());
        let response = match route.reply {
            Reply::Field(name) | Reply::FirstOf(name) | Reply::Found(name) => {
                contract::message_of(&output.get_field_by_name(name)?)?
            }
            Reply::Upload => contract::message("ImageView")?,
            _ => output,
        };
        let selects = usize::from(matches!(route.reply, Reply::Found(_)));
        let bindings = route.bindings().take(route.bindings().count() - selects);
        let bound = bindings.map(|(name, dotted)| Some((name, field_path(&input, dotted)?)));
        let mut endpoint = Endpoint {
            call: Call::parse(route.call)?,
            grpc_path: format!("/{}/{}", method.parent_service().full_name(), method.name()),
            bound: bound.collect::<Option<_>>()?,
            query: Vec::new(),
            body: route
                .body
                .map_or(Some(Vec::new()), |name| field_path(&input, name))?,
            change: leaves(&input).find(|path| path.last().is_some_and(contract::is_change)),
            response,
            method,
            route,
        };
        if !endpoint.route.has_json_body() {
            let parameters = leaves(&input).filter(|path| endpoint.is_query_parameter(path));
            endpoint.query = parameters
                .map(|path| (parameter_name(&path), path))
                .collect();
        }
        if let Some(name) = endpoint.route.parameter {
            let fields = field_path(&input, name)?;
            endpoint.query.push((name.to_owned(), fields));
        }
        Some(endpoint)
    }

    /// The dotted paths of the fields that the route fills or omits.
    pub fn hidden(&self) -> Vec<&'static str> {
        let bound = self.route.bindings().map(|(_, dotted)| dotted);
        let fixed = self.route.fixed.iter().map(|(name, _)| *name);
        bound
            .chain(fixed)
            .chain(self.route.omitted.iter().copied())
            .chain([CREATE_ONLY])
            .collect()
    }

    fn is_query_parameter(&self, path: &FieldPath) -> bool {
        let names: Vec<&str> = path.iter().map(FieldDescriptor::name).collect();
        let is_hidden = |dotted: &str| names.starts_with(&dotted.split('.').collect::<Vec<_>>());
        // An upload's other fields carry the body.
        let is_payload = self.route.reply == Reply::Upload && path.len() == 1;
        let is_scalar = path
            .last()
            .is_some_and(|field| field.kind().as_message().is_none());
        is_scalar && !is_payload && !self.hidden().into_iter().any(is_hidden)
    }

    /// The request's revision field, which `If-Match` fills.
    pub fn revision(&self) -> Option<FieldDescriptor> {
        let field = |name| self.method.input().get_field_by_name(name);
        field("if_defined").or_else(|| field("defined"))
    }

    /// The field that `If-None-Match: *` sets, if the route can both create and replace.
    pub fn create_only(&self) -> Option<FieldDescriptor> {
        let field = self.method.input().get_field_by_name(CREATE_ONLY);
        field.filter(|_| self.route.method == Method::PUT)
    }

    /// Whether the response is an operation that the request has started.
    pub fn starts_operation(&self) -> bool {
        self.response.name() == "OperationView"
            && self.route.method != Method::GET
            && self.call != Call::OperationCancel
    }

    /// Whether the route takes `stale_ok`.
    pub fn reads_state(&self) -> bool {
        self.route.method == Method::GET && self.route.reply != Reply::WebSocket
    }

    /// Whether the route takes `fields`.
    pub fn selects_fields(&self) -> bool {
        self.reads_state()
            && !matches!(
                self.route.reply,
                Reply::EventStream | Reply::Collected(_) | Reply::Download
            )
    }
}

fn field_path(message: &MessageDescriptor, dotted: &str) -> Option<FieldPath> {
    let mut message = Some(message.clone());
    let fields = dotted.split('.').map(|name| {
        let field = message.take()?.get_field_by_name(name)?;
        message = contract::message_of(&field);
        Some(field)
    });
    fields.collect()
}

/// The request's fields, with each nested message other than `Change` replaced by its own fields.
fn leaves(request: &MessageDescriptor) -> impl Iterator<Item = FieldPath> {
    request
        .fields()
        .flat_map(|field| match contract::message_of(&field) {
            Some(nested) if !contract::is_change(&field) && !field.is_list() => nested
                .fields()
                .map(|inner| vec![field.clone(), inner])
                .collect(),
            _ => vec![vec![field]],
        })
}

fn parameter_name(path: &FieldPath) -> String {
    let names: Vec<&str> = path.iter().map(FieldDescriptor::name).collect();
    match names.as_slice() {
        // Some lists have a plain token instead of a `Page`.
        ["page"] => "page_token".to_owned(),
        ["begins", name] => (*name).to_owned(),
        _ => names.join("_"),
    }
}

//! Generates the OpenAPI 3.1 document from the route table and the gRPC contract.

use cluster_model::access::{Bearer, Role, authorise};
use cluster_model::{Call, CallerIdentity, Name};
use serde_json::{Map, Value, json};

use super::contract;
use super::endpoint::{ENDPOINTS, Endpoint};
use super::request::{WAIT_S, WAIT_S_MAX};
use super::route::Reply;
use super::schema::{Direction, Schemas, reference};

/// The document that `/v1/openapi.json` serves.
pub fn document() -> Value {
    let (mut schemas, mut paths) = (Schemas::default(), Value::Object(Map::new()));
    for endpoint in ENDPOINTS.iter() {
        let method = endpoint.route.method.as_str().to_lowercase();
        paths[endpoint.route.path()][method] = operation(endpoint, &mut schemas);
    }
    add_sign_in(&mut paths, &mut schemas);
    let error = json!({
        "type": "object",
        "required": ["code", "message"],
        "properties": {
            "code": { "type": "string", "description": "A stable code, which `clusterctl explain` describes." },
            "message": { "type": "string", "description": "The cause and the next step." },
        },
    });
    let error =
        json!({ "type": "object", "required": ["error"], "properties": { "error": error } });
    schemas.0.insert("Error".into(), error);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Baton",
            "version": "1",
            "description": "Manages a Baton cluster. Any node accepts every request. `x-role` is the least role that an operation needs, and `x-tagged-tokens` says whether a token that is limited to tags may use it.",
        },
        "security": [{ "token": [] }, { "session": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas.0,
            "parameters": shared_parameters(),
            "responses": { "Error": response("The request was refused, or failed.", reference("Error")) },
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer", "description": "An access token, which starts with `BT1.`." },
                "session": { "type": "apiKey", "in": "cookie", "name": crate::session::COOKIE },
            },
        },
    })
}

fn operation(endpoint: &Endpoint, schemas: &mut Schemas) -> Value {
    let (route, method) = (&endpoint.route, &endpoint.method);
    let comment = || contract::comment(&method.parent_file(), method.path());
    let mut operation = json!({
        "operationId": route.id,
        "tags": [route.template.split('/').nth(2)],
        "summary": route.summary.map(str::to_owned).or_else(comment),
        "x-role": endpoint.call.role().as_str(),
        "x-tagged-tokens": allows_tagged_tokens(endpoint.call),
        "x-grpc-method": endpoint.grpc_path,
        "parameters": parameters(endpoint, schemas),
        "responses": responses(endpoint, schemas),
    });
    if route.reply == Reply::Upload {
        let file = json!({ "schema": { "type": "string", "format": "binary" } });
        operation["requestBody"] =
            json!({ "required": true, "content": { "application/octet-stream": file } });
    } else if route.has_json_body() {
        let mut schema = match endpoint.body.last().and_then(contract::message_of) {
            Some(message) => schemas.reference(&message, Direction::Request),
            None => schemas.object(&method.input(), Direction::Request, &endpoint.hidden()),
        };
        if let Some(name) = route.required {
            schema["required"] = json!([name]);
        }
        operation["requestBody"] =
            json!({ "content": { "application/json": { "schema": schema } } });
    }
    operation
}

fn allows_tagged_tokens(call: Call) -> bool {
    let tagged = Name::new("any").map(|name| {
        CallerIdentity::Bearer(Bearer {
            token: String::new(),
            role: Role::Admin,
            tags: [name.clone()].into(),
            user: name,
        })
    });
    call.concerns_vm() || tagged.is_ok_and(|who| authorise(&who, call, None).is_ok())
}

fn parameters(endpoint: &Endpoint, schemas: &mut Schemas) -> Vec<Value> {
    let mut parameters = Vec::new();
    for (name, _) in endpoint.route.bindings() {
        let bound = endpoint.bound.iter().find(|(bound, _)| *bound == name);
        let schema = match bound.and_then(|(_, fields)| fields.last()) {
            Some(field) => schemas.field(field, Direction::Request, false),
            None => json!({ "type": "string" }),
        };
        parameters.push(json!({ "name": name, "in": "path", "required": true, "schema": schema }));
    }
    for (name, fields) in &endpoint.query {
        let schema = fields
            .last()
            .map(|field| schemas.field(field, Direction::Request, false));
        parameters.push(json!({ "name": name, "in": "query", "schema": schema }));
    }
    let shared = [
        ("reason", endpoint.change.is_some()),
        ("clear", endpoint.route.updated.is_some()),
        ("Idempotency-Key", endpoint.change.is_some()),
        ("If-Match", endpoint.revision().is_some()),
        ("If-None-Match", endpoint.create_only().is_some()),
        ("stale_ok", endpoint.reads_state()),
        ("fields", endpoint.selects_fields()),
        ("timeout_s", endpoint.route.reply == Reply::Waited),
        ("Last-Event-ID", endpoint.route.id == "EventWatch"),
    ];
    let shared = shared.into_iter().filter(|(_, applies)| *applies);
    parameters.extend(
        shared.map(|(name, _)| json!({ "$ref": format!("#/components/parameters/{name}") })),
    );
    parameters
}

fn shared_parameters() -> Map<String, Value> {
    let text = || json!({ "type": "string" });
    let timeout = json!({ "type": "integer", "format": "int32", "minimum": 0, "maximum": WAIT_S_MAX, "default": WAIT_S });
    let parameters = [
        (
            "reason",
            "query",
            text(),
            "Why the change is made, for events and the audit log.",
        ),
        (
            "clear",
            "query",
            text(),
            "Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits.",
        ),
        (
            "Idempotency-Key",
            "header",
            text(),
            "A repeated request with the same key returns the first result. At most 128 bytes.",
        ),
        (
            "If-Match",
            "header",
            text(),
            "The VM's ETag. The request fails with 412 if the VM has changed.",
        ),
        (
            "If-None-Match",
            "header",
            text(),
            "`*`: the request fails with 412 if the object exists.",
        ),
        (
            "stale_ok",
            "query",
            json!({ "type": "boolean" }),
            "Return the node's last known state without asking a quorum.",
        ),
        (
            "fields",
            "query",
            text(),
            "Return only these comma-separated fields, such as `vms.name,vms.state`.",
        ),
        ("timeout_s", "query", timeout, "How long to wait."),
        (
            "Last-Event-ID",
            "header",
            text(),
            "Resume after the event with this ID.",
        ),
    ];
    let entries = parameters.map(|(name, place, schema, description)| {
        let parameter =
            json!({ "name": name, "in": place, "schema": schema, "description": description });
        (name.to_owned(), parameter)
    });
    entries.into_iter().collect()
}

fn responses(endpoint: &Endpoint, schemas: &mut Schemas) -> Value {
    let mut responses = errors();
    if endpoint.route.reply == Reply::WebSocket {
        responses["101"] = json!({ "description": "A WebSocket with binary messages." });
        return responses;
    }
    let schema = schemas.reference(&endpoint.response, Direction::Response);
    if endpoint.starts_operation() {
        responses["202"] = response(
            "The operation has started. `Location` is its path.",
            schema.clone(),
        );
    }
    let status = if endpoint.route.creates { "201" } else { "200" };
    responses[status] = match endpoint.route.reply {
        Reply::EventStream => json!({
            "description": format!("Server-sent events, each with one {} as its data.", endpoint.response.name()),
            "content": { "text/event-stream": { "schema": { "type": "string" } } },
        }),
        Reply::Download => json!({
            "description": "The file. A response that is shorter than its `Content-Length` has failed.",
            "content": { "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } },
        }),
        Reply::Collected(key) => {
            let array = json!({ "type": "array", "items": schema });
            response(
                "Success.",
                json!({ "type": "object", "required": [key], "properties": { key: array } }),
            )
        }
        _ => response("Success.", schema),
    };
    responses
}

fn errors() -> Value {
    let error = json!({ "$ref": "#/components/responses/Error" });
    json!({ "4XX": error, "503": error })
}

fn response(description: &str, schema: Value) -> Value {
    json!({ "description": description, "content": { "application/json": { "schema": schema } } })
}

/// Adds the routes that are not gRPC calls.
fn add_sign_in(paths: &mut Value, schemas: &mut Schemas) {
    let public = |id: &str, summary: &str, status: &str, success: Value| {
        let mut responses = errors();
        responses[status] = success;
        json!({ "operationId": id, "tags": ["session"], "summary": summary, "security": [], "responses": responses })
    };
    let one = |name: &str| {
        let properties = json!({ name: { "type": "string" } });
        json!({ "type": "object", "properties": properties, "required": [name], "additionalProperties": false })
    };
    let mut proofs = vec![one("token"), one("code")];
    proofs.extend(contract::message("PasswordProof").map(|message| {
        let mut schema = schemas.object(&message, Direction::Request, &[]);
        schema["required"] = json!(["user", "password"]);
        schema
    }));
    let text = |description: &str| json!({ "type": "string", "description": description });
    let optional =
        |description: &str| json!({ "type": ["string", "null"], "description": description });
    let codes = json!({
        "type": "array",
        "items": { "type": "string" },
        "description": "After a second factor was set up: codes that each replace it once. They are shown only here.",
    });
    let extra = json!({ "type": "object", "properties": { "recovery_codes": codes } });
    let session = &mut paths["/v1/session"];
    session["post"] = public(
        "SessionCreate",
        "Signs a browser in with a password, an access token, a link's code or a handover code, and sets the session cookie.",
        "200",
        response(
            "Success.",
            json!({ "allOf": [reference("SessionView"), extra] }),
        ),
    );
    session["post"]["responses"]["202"] = response(
        "The password is correct. Repeat the request with `code`, or with `totp_secret` and `totp_code`.",
        object(json!({
            "step": { "type": "string", "enum": ["code", "totp"] },
            "totp_secret": text("With `totp`: the secret for an authenticator app, in Base32."),
            "totp_uri": text("With `totp`: the same as an `otpauth://` URI."),
        })),
    );
    let schema = json!({ "oneOf": proofs });
    session["post"]["requestBody"] =
        json!({ "required": true, "content": { "application/json": { "schema": schema } } });
    let ended = json!({ "description": "The session has ended." });
    session["delete"] = public("SessionDelete", "Signs a browser out.", "204", ended);
    let methods = object(json!({
        "oidc": optional("The name of the OIDC provider, if there is one."),
        "password": { "type": "boolean", "description": "Whether the cluster has local users or a directory." },
    }));
    paths["/v1/session/methods"]["get"] = public(
        "SessionMethods",
        "Lists the optional sign-in methods.",
        "200",
        response("Success.", methods),
    );
    let node = object(json!({ "name": text("The node."), "url": text("Its console.") }));
    let handover = object(json!({
        "code": optional("Continues the session once, at `URL/#/sign-in?code=CODE`. Null if it was used, or if only this node knows the session."),
        "realm": { "type": ["string", "null"], "enum": ["local", "directory", "oidc", "token", "socket", null] },
        "person": optional("The login name."),
        "nodes": { "type": "array", "items": node, "description": "The other nodes, those that are up first." },
    }));
    let operation = &mut paths["/v1/session/handover"]["get"];
    *operation = public(
        "SessionHandover",
        "Returns what a browser needs to continue its session at another node's address.",
        "200",
        response("Success.", handover),
    );
    operation["security"] = json!([{ "session": [] }]);
}

/// The schema of an object that has all of its properties.
fn object(properties: Value) -> Value {
    let names = properties.as_object().into_iter().flat_map(Map::keys);
    let required: Vec<&String> = names.collect();
    json!({ "type": "object", "required": required, "properties": properties })
}

//! The vocabulary of the route table.

use axum::http::Method;

/// The conversion of a call's replies to the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The first reply.
    Message,
    /// One field of the first reply.
    Field(&'static str),
    /// The first element of a repeated field.
    FirstOf(&'static str),
    /// The element of a repeated field whose name is the last path parameter.
    Found(&'static str),
    /// The last reply of a stream.
    Last,
    /// The last reply of a stream, or the latest one at a timeout.
    Waited,
    /// All replies of a stream, as an array under this key.
    Collected(&'static str),
    /// Server-sent events.
    EventStream,
    /// A WebSocket that carries the bytes of a bidirectional stream.
    WebSocket,
    /// The `data` of all replies, as a file to save.
    Download,
    /// The image that the request body became.
    Upload,
}

/// One row of the route table.
#[derive(Clone, Debug)]
pub struct Route {
    pub method: Method,
    /// `{name}` fills the request field of that name, and `{name:a.b}` fills another one.
    pub template: &'static str,
    /// The gRPC call.
    pub call: &'static str,
    /// The OpenAPI operation ID.
    pub id: &'static str,
    /// Replaces the call's comment.
    pub summary: Option<&'static str>,
    /// The request field that is the whole body.
    pub body: Option<&'static str>,
    /// Fields with constant values.
    pub fixed: Vec<(&'static str, &'static str)>,
    /// Fields that clients cannot set.
    pub omitted: Vec<&'static str>,
    /// A member that the body must have, because the call removes the object without it.
    pub required: Option<&'static str>,
    /// The request field with the object that the call updates. Its omitted fields keep their values.
    pub updated: Option<&'static str>,
    /// A field that is a query parameter, because the body is another field.
    pub parameter: Option<&'static str>,
    pub reply: Reply,
    /// Whether success is 201 Created.
    pub creates: bool,
}

fn route(method: Method, template: &'static str, call: &'static str) -> Route {
    Route {
        method,
        template,
        call,
        id: call,
        summary: None,
        body: None,
        fixed: Vec::new(),
        omitted: Vec::new(),
        required: None,
        updated: None,
        parameter: None,
        reply: Reply::Message,
        creates: false,
    }
}

pub fn get(template: &'static str, call: &'static str) -> Route {
    route(Method::GET, template, call)
}

pub fn post(template: &'static str, call: &'static str) -> Route {
    route(Method::POST, template, call)
}

pub fn put(template: &'static str, call: &'static str) -> Route {
    route(Method::PUT, template, call)
}

pub fn patch(template: &'static str, call: &'static str) -> Route {
    route(Method::PATCH, template, call)
}

pub fn delete(template: &'static str, call: &'static str) -> Route {
    route(Method::DELETE, template, call)
}

impl Route {
    pub fn named(mut self, id: &'static str, summary: &'static str) -> Route {
        (self.id, self.summary) = (id, Some(summary));
        self
    }

    pub fn body(mut self, field: &'static str) -> Route {
        self.body = Some(field);
        self
    }

    pub fn fixes(mut self, field: &'static str, value: &'static str) -> Route {
        self.fixed.push((field, value));
        self
    }

    pub fn omits(mut self, field: &'static str) -> Route {
        self.omitted.push(field);
        self
    }

    pub fn requires(mut self, field: &'static str) -> Route {
        self.required = Some(field);
        self
    }

    pub fn updates(mut self, field: &'static str) -> Route {
        self.updated = Some(field);
        self
    }

    pub fn takes(mut self, field: &'static str) -> Route {
        self.parameter = Some(field);
        self
    }

    pub fn creates(mut self) -> Route {
        self.creates = true;
        self
    }

    pub fn replies(mut self, reply: Reply) -> Route {
        self.reply = reply;
        self
    }

    pub fn returns(self, field: &'static str) -> Route {
        self.replies(Reply::Field(field))
    }

    /// The path parameters in order, each with the dotted path of its request field.
    pub fn bindings(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.template.split('/').filter_map(binding)
    }

    /// The path as the router and OpenAPI write it.
    pub fn path(&self) -> String {
        let segments = self
            .template
            .split('/')
            .map(|segment| match binding(segment) {
                Some((name, _)) => format!("{{{name}}}"),
                None => segment.to_owned(),
            });
        segments.collect::<Vec<_>>().join("/")
    }

    pub fn has_json_body(&self) -> bool {
        !matches!(self.method, Method::GET | Method::DELETE) && self.reply != Reply::Upload
    }
}

fn binding(segment: &'static str) -> Option<(&'static str, &'static str)> {
    let inner = segment.strip_prefix('{')?.strip_suffix('}')?;
    Some(inner.split_once(':').unwrap_or((inner, inner)))
}

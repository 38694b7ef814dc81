//! The step after a handler: audits the call, and removes other VMs from replies, warnings and errors.

use std::collections::BTreeSet;

use cluster_model::{Call, ClusterState, MemberStatus, VmId};
use futures::StreamExt;
use prost::Message;
use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::redaction::Redactor;
use super::targets::Target;
use crate::api::admin::error::has_code;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, Answers};
use crate::api::admin::views;
use crate::resources::net::{Caller, Credential};

/// An error travels in a header, where a byte can take three. Clients treat more than 16 KiB as a broken connection.
const ERROR_BYTES_MAX: usize = 4 << 10;

/// Everything that the stages have learned about a call.
pub(in crate::api::admin) struct Exit {
    pub(super) service: AdminService,
    pub(super) principal: Principal,
    pub(super) call: Call,
    pub(super) method: &'static MethodDescriptor,
    /// The target, for the audit log.
    pub(super) object: String,
    /// The VM to which the caller must keep access while a stream is open.
    pub(super) vm: Option<VmId>,
    /// The names of VMs that occur in the request.
    pub(super) mentioned: BTreeSet<String>,
    /// The time at which the node last had a quorum, if none confirmed this read.
    pub(super) unconfirmed_since_ms: Option<u64>,
    /// Whether a voter forwarded the call. That node audits it, with the client's address.
    is_forwarded: bool,
}

impl Exit {
    pub(super) fn new(
        service: &AdminService,
        principal: Principal,
        (call, method): (Call, &'static MethodDescriptor),
        head: &Request<()>,
    ) -> Exit {
        let is_forwarded = match head.extensions().get::<Caller>().map(|it| &it.shown) {
            Some(Credential::Node(peer)) => {
                service.state().peer_standing(peer.node) == MemberStatus::Member { may_lead: true }
            }
            _ => false,
        };
        Exit {
            service: service.clone(),
            principal,
            call,
            method,
            object: String::new(),
            vm: None,
            mentioned: BTreeSet::new(),
            unconfirmed_since_ms: None,
            is_forwarded,
        }
    }

    /// Resolves the target, so that the scope check, the handler and the audit record all mean the same object.
    pub(super) fn resolve(&mut self, state: &ClusterState, target: Target<'_>) {
        if let Some((text, object)) = target.resolve(state) {
            self.object = views::object_label(state, object);
            self.principal.set_target(text, object);
        }
    }

    /// Completes a call with one reply.
    pub(in crate::api::admin) fn reply<T: Message + Default>(
        self,
        reply: Result<T, Status>,
    ) -> Result<Response<T>, Status> {
        let mut response = Response::new(self.filter(reply)?);
        *response.metadata_mut() = self.succeed();
        Ok(response)
    }

    /// Completes a call with a stream of replies, which ends when the caller loses access.
    pub(in crate::api::admin) fn stream<T: Message + Default + 'static>(
        self,
        replies: Result<Answers<T>, Status>,
    ) -> Result<Response<Answers<T>>, Status> {
        let replies = replies.map_err(|error| self.error(error))?;
        let metadata = self.succeed();
        let replies = match self.call {
            // The handler checks access once per batch, so that its many streams do not wake for every log entry.
            Call::Events => replies,
            _ => (self.service).while_authorized(&self.principal, self.vm, replies),
        };
        let replies: Answers<T> = Box::pin(replies.map(move |reply| self.filter(reply)));
        let mut response = Response::new(replies);
        *response.metadata_mut() = metadata;
        Ok(response)
    }

    /// Prepares an error for the caller, and audits it if it denies access.
    pub(super) fn error(&self, error: Status) -> Status {
        if has_code(&error, "E-DENIED") {
            self.refusal(error)
        } else {
            self.reword(error)
        }
    }

    /// Like [`Exit::error`], for a refusal of any code.
    pub(super) fn refusal(&self, refusal: Status) -> Status {
        self.record(refusal.message());
        self.reword(refusal)
    }

    fn filter<T: Message + Default>(&self, reply: Result<T, Status>) -> Result<T, Status> {
        let reply = reply.map_err(|error| self.error(error))?;
        if !self.needs_redaction() {
            return Ok(reply);
        }
        match self.redact_reply(&reply.encode_to_vec())? {
            // `proto` has compiled the decoders for `Bytes`.
            Some(redacted) => T::decode(prost::bytes::Bytes::from(redacted)).map_err(internal),
            None => Ok(reply),
        }
    }

    /// Console output and disk contents have no text, and are not copied.
    fn needs_redaction(&self) -> bool {
        let has_text =
            |field: FieldDescriptor| matches!(field.kind(), Kind::String | Kind::Message(_));
        self.principal.narrowed_to().is_some() && self.method.output().fields().any(has_text)
    }

    fn redact_reply(&self, reply: &[u8]) -> Result<Option<Vec<u8>>, Status> {
        let state = self.service.state();
        let redactor = Redactor::new(&state, self.principal.who(), &self.mentioned);
        redactor
            .reply(self.method.output(), reply)
            .map_err(internal)
    }

    fn redact(&self, text: &str) -> String {
        if self.principal.narrowed_to().is_none() {
            return text.to_owned();
        }
        let state = self.service.state();
        Redactor::new(&state, self.principal.who(), &self.mentioned).text(text)
    }

    fn reword(&self, error: Status) -> Status {
        let message = shortened(self.redact(error.message()));
        if message == error.message() {
            error
        } else {
            Status::with_metadata(error.code(), message, error.metadata().clone())
        }
    }

    /// Audits a successful call if it needs that, and returns the response's metadata.
    fn succeed(&self) -> MetadataMap {
        if self.call.is_recorded() {
            self.record("");
        }
        let mut metadata = MetadataMap::new();
        if let Some(since_ms) = self.unconfirmed_since_ms {
            metadata.insert(proto::confirm::HEARD, since_ms.into());
        }
        let warning = self.principal.warning.get();
        if let Some(warning) = warning.and_then(|text| self.redact(text).parse().ok()) {
            metadata.insert(proto::WARNING_KEY, warning);
        }
        metadata
    }

    fn record(&self, refused: &str) {
        if !self.is_forwarded {
            let activity = self.principal.activity(&self.object, refused);
            self.service.backend.record(activity);
        }
    }
}

fn internal(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Removes the middle of a long message, which is usually a value from the request.
fn shortened(message: String) -> String {
    if message.len() <= ERROR_BYTES_MAX {
        return message;
    }
    let boundary = |from: usize| {
        (from..)
            .find(|at| message.is_char_boundary(*at))
            .unwrap_or(from)
    };
    let head = &message[..boundary(ERROR_BYTES_MAX / 2)];
    let tail = &message[boundary(message.len() - ERROR_BYTES_MAX / 2)..];
    format!("{head}…{tail}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_error_keeps_its_subject_and_its_advice() {
        let message = shortened(format!("name {}; use a-z", "€".repeat(20_000)));
        assert!(message.starts_with("name €") && message.ends_with("€; use a-z"));
        assert!(message.len() < ERROR_BYTES_MAX + 16);
    }
}

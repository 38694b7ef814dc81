//! The steps that every authenticated API call passes before and after its handler.
//!
//! ```text
//!  authenticate ─► role ─► limits and validation ─► scope ─► handler
//!       └───────────┴───────────────┴─────────────────┴─────────┴─► exit: audit, hide other VMs
//! ```
//! `grpc_service!` implements a gRPC service in this way. `docs/design/control-plane.md` explains the design.

mod digest;
mod exit;
mod limits;
mod pasted_tokens;
mod recipient;
mod redaction;
mod schema;
mod scope;
mod stages;
mod targets;
mod update;

use futures::future::BoxFuture;
use tonic::{Request, Status, Streaming};

pub(super) use self::digest::{digest, other_secret};
pub(super) use self::recipient::Recipient;
pub(super) use self::stages::AuthenticationKey;
use self::stages::{Admitted, Authenticated};
use self::targets::{Target, Targeted};
pub(super) use self::update::Update;
use super::error::invalid;
use super::service::AdminService;

/// The messages of a call in which the client streams. The first names the target, and has passed every stage.
pub(super) struct Input<T> {
    pub(super) first: T,
    pub(super) rest: Streaming<T>,
}

impl AdminService {
    /// Passes a request for the call `name` through every stage.
    ///
    /// The stages are not generic, so that they are compiled once and not for every call.
    pub(super) fn enter<'r>(
        &'r self,
        name: &'static str,
        head: Request<()>,
        message: &'r dyn Targeted,
    ) -> BoxFuture<'r, Result<Admitted, Status>> {
        Box::pin(async move {
            let is_role_check = head.extensions().get::<web::RoleCheck>().is_some();
            let authenticated = Authenticated::new(self, name, head).await?;
            let permitted = authenticated.check_role(message.target())?;
            if is_role_check {
                return Err(Status::ok(""));
            }
            let validated = permitted.validate(message)?;
            validated.check_scope().await
        })
    }

    /// Like [`AdminService::enter`], for a client's stream. No message is read before the role is checked.
    pub(super) async fn enter_stream<R: Targeted>(
        &self,
        name: &'static str,
        request: Request<Streaming<R>>,
    ) -> Result<(Admitted, Input<R>), Status> {
        let (head, mut rest) = split(request);
        let authenticated = Authenticated::new(self, name, head).await?;
        let permitted = authenticated.check_role(Target::None)?;
        let first = rest.message().await?;
        let first = first.ok_or_else(|| invalid("the stream ended before its first message"))?;
        let validated = permitted.validate(&first)?;
        let admitted = validated.check_scope().await?;
        Ok((admitted, Input { first, rest }))
    }
}

/// Separates a request's metadata from its message.
pub(super) fn split<T>(request: Request<T>) -> (Request<()>, T) {
    let (metadata, extensions, message) = request.into_parts();
    (Request::from_parts(metadata, extensions, ()), message)
}

/// Implements a gRPC service with handlers of the form `(&self, &Principal, Request)`, named like the methods.
///
/// `via` names the field that holds the [`AdminService`]. A call's name is that of its stream type or, if it has none,
/// of its request. Every request needs a row in `targets.rs`.
macro_rules! grpc_service {
    (
        impl $service:ident for $handlers:ident $(via $admin:ident)?;
        unary { $($unary:ident($unary_request:ty) -> $unary_reply:ty;)* }
        $(server_streams { $($down:ident($down_request:ty) -> $down_stream:ident<$down_item:ty>;)* })?
        $(client_streams { $($up:ident($up_request:ty) -> $up_reply:ty;)* })?
        $(bidirectional { $($both:ident($both_request:ty) -> $both_stream:ident<$both_item:ty>;)* })?
    ) => {
        impl $handlers {
            fn pipeline(&self) -> &$crate::api::admin::AdminService {
                &(*self)$(.$admin)?
            }
        }

        impl $service for $handlers {
            $($crate::base::grpc_methods::grpc_method! {
                fn $unary(service: &$handlers, request: $unary_request) -> $unary_reply {
                    let name = stringify!($unary_request).trim_end_matches("Request");
                    let (head, request) = $crate::api::admin::pipeline::split(request);
                    let call = service.pipeline().enter(name, head, &request).await?;
                    let reply = $handlers::$unary(service, &call.principal, request).await;
                    call.exit.reply(reply)
                }
            })*
            $($(
                type $down_stream = $crate::api::admin::service::Answers<$down_item>;

                $crate::base::grpc_methods::grpc_method! {
                    fn $down(service: &$handlers, request: $down_request) -> $crate::api::admin::service::Answers<$down_item> {
                        let name = stringify!($down_stream).trim_end_matches("Stream");
                        let (head, request) = $crate::api::admin::pipeline::split(request);
                        let call = service.pipeline().enter(name, head, &request).await?;
                        let replies = $handlers::$down(service, &call.principal, request).await;
                        call.exit.stream(replies)
                    }
                }
            )*)?
            $($($crate::base::grpc_methods::grpc_method! {
                fn $up(service: &$handlers, request: tonic::Streaming<$up_request>) -> $up_reply {
                    let name = stringify!($up_request).trim_end_matches("Request");
                    let (call, request) = service.pipeline().enter_stream(name, request).await?;
                    let reply = $handlers::$up(service, &call.principal, request).await;
                    call.exit.reply(reply)
                }
            })*)?
            $($(
                type $both_stream = $crate::api::admin::service::Answers<$both_item>;

                $crate::base::grpc_methods::grpc_method! {
                    fn $both(service: &$handlers, request: tonic::Streaming<$both_request>) -> $crate::api::admin::service::Answers<$both_item> {
                        let name = stringify!($both_stream).trim_end_matches("Stream");
                        let (call, request) = service.pipeline().enter_stream(name, request).await?;
                        let replies = $handlers::$both(service, &call.principal, request).await;
                        call.exit.stream(replies)
                    }
                }
            )*)?
        }
    };
}

pub(super) use grpc_service;

//! The `Sessions` gRPC service: the caller's identity, and sign-in links for the web console.

use std::sync::Arc;

use cluster_model::CallerIdentity;
use proto::admin::sessions_server::{Sessions, SessionsServer};
use proto::admin::{
    SessionGetRequest, SessionView, SignInLinkCreateReply, SignInLinkCreateRequest,
};
use proto::token::Secret;
use tonic::{Code, Status};
use web::Grant;

use super::tokens::no_randomness;
use crate::api::admin::error::status;
use crate::api::admin::pipeline::grpc_service;
use crate::api::admin::{AdminService, NodeBackend, Principal};
use crate::member::NodeHandle;

pub(in crate::api::admin) fn service(node: &NodeHandle) -> SessionsServer<SessionsService> {
    SessionsServer::new(SessionsService {
        admin: AdminService::new(Arc::new(NodeBackend::new(node.clone()))),
        node: node.clone(),
    })
}

pub(in crate::api::admin) struct SessionsService {
    admin: AdminService,
    node: NodeHandle,
}

grpc_service! {
    impl Sessions for SessionsService via admin;
    unary {
        session_get(SessionGetRequest) -> SessionView;
        sign_in_link_create(SignInLinkCreateRequest) -> SignInLinkCreateReply;
    }
}

impl SessionsService {
    async fn session_get(
        &self,
        principal: &Principal,
        _: SessionGetRequest,
    ) -> Result<SessionView, Status> {
        let mut view = SessionView {
            user: principal.name(""),
            role: principal
                .who()
                .role()
                .map_or("", |role| role.as_str())
                .to_owned(),
            ..SessionView::default()
        };
        if let CallerIdentity::Bearer(bearer) = principal.who() {
            let state = self.admin.state();
            let token = state.trust.access_tokens.get(&bearer.token);
            view.expires_at_ms = token.map_or(0, |token| token.expires_at_ms);
            view.tags = bearer.tags.iter().map(ToString::to_string).collect();
            view.token_id = state.sign_in.original_token(&bearer.token).to_owned();
        }
        Ok(view)
    }

    async fn sign_in_link_create(
        &self,
        principal: &Principal,
        request: SignInLinkCreateRequest,
    ) -> Result<SignInLinkCreateReply, Status> {
        let (state, config) = (self.admin.cluster_state()?, self.node.config());
        let refused = |why: &str| status(Code::FailedPrecondition, "E-REFUSED", why);
        if !config.web.enabled {
            return Err(refused(
                "this node has `web = false` in its configuration; use another node",
            ));
        }
        // Only a voter may create a token without showing one.
        let is_voter = state
            .node_named(&self.node.name())
            .is_some_and(|node| node.role.may_lead());
        // Without a quorum, the link opens a read-only session, which needs no token.
        let is_local = matches!(principal.who(), CallerIdentity::Local { .. });
        let may_vouch = is_local && (is_voter || self.admin.backend.confirm().await.is_err());
        let grant = match principal.credential() {
            Some(credential) => Grant::Token(credential.to_owned()),
            None if may_vouch => Grant::LocalUser(principal.name(&request.actor)),
            None => {
                return Err(refused(
                    "on this node a sign-in link needs an access token; use a context, or run the command on a voter",
                ));
            }
        };
        let code = Secret::new(&crate::resources::certificates::random().map_err(no_randomness)?);
        let now_ms = self.node.clock().wall_ms();
        Ok(SignInLinkCreateReply {
            expires_at_ms: self.node.sign_in_links().add(code.expose(), grant, now_ms),
            // Browsers do not send the fragment, so the code appears in no log.
            url: format!(
                "https://{}/#/sign-in?code={}",
                config.web_address(),
                code.expose()
            ),
        })
    }
}

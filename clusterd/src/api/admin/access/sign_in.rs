//! The `Authentication` gRPC service: verifies a proof of identity, and opens a session.
//!
//! ```text
//!  any node ─► leader ─► limit per client ─► realm (limit per account) ─► Verified ─► log entry ─► token
//! ```
//! The leader verifies, so that one count of failures covers the cluster, and so that a learner, which may not open
//! sessions, can offer sign-in too.

mod limits;
mod local;
pub(super) mod names;
pub(super) mod password;
mod session;
mod totp;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::access::{Activity, MemberStatus, Role};
use cluster_model::replicated::state::sign_in::{Grant, Realm};
use proto::admin::authentication_client::AuthenticationClient;
use proto::admin::authentication_server::{Authentication, AuthenticationServer};
use proto::admin::{
    OidcProof, PasswordProof, SignInMethodsReply, SignInMethodsRequest, SignInReply, SignInRequest,
};
use tonic::{Code, Request, Response, Status};

use self::limits::{AccountKind, Limits};
pub(super) use self::session::Verified;
use super::{directory, oidc};
use crate::api::admin::error::{has_code, invalid, status};
use crate::api::admin::{Backend, BackendError, NodeBackend};
use crate::member::NodeHandle;
use crate::resources::net::{Caller, Credential};

/// The metadata key in which a forwarding node gives the client's address.
const CLIENT: &str = "baton-client";
/// Anyone can send a request. The largest part of one is an authorization code of a few KiB.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Allows for several directory servers that do not answer.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(45);
/// The longest login name. Active Directory allows 256 characters.
const USER_BYTES_MAX: usize = 1_024;

pub(in crate::api::admin) fn service(node: &NodeHandle) -> AuthenticationServer<SignInService> {
    let service = SignInService {
        backend: Arc::new(NodeBackend::new(node.clone())),
        node: node.clone(),
        limits: Limits::new(node.clock().clone()),
    };
    AuthenticationServer::new(service).max_decoding_message_size(REQUEST_BYTES_MAX)
}

pub(in crate::api::admin) struct SignInService {
    backend: Arc<dyn Backend>,
    node: NodeHandle,
    limits: Limits,
}

enum Proof<'r> {
    Password(&'r PasswordProof),
    Oidc(&'r OidcProof),
    Token(&'r str),
    Handover(&'r str),
    Socket(&'r str),
}

/// The result of a correct proof.
enum Step {
    Done(Box<Verified>),
    /// The client must repeat the request with more fields.
    More(Box<SignInReply>),
}

impl Proof<'_> {
    fn of<'r>(request: &'r SignInRequest, caller: &Caller) -> Result<Proof<'r>, Status> {
        let given = |text: &'r String| Some(text.trim()).filter(|it| !it.is_empty());
        let proofs = [
            request.password.as_ref().map(Proof::Password),
            request.oidc.as_ref().map(Proof::Oidc),
            given(&request.token).map(Proof::Token),
            given(&request.handover).map(Proof::Handover),
            given(&request.local_user).map(Proof::Socket),
        ];
        let mut proofs = proofs.into_iter().flatten();
        match (proofs.next(), proofs.next()) {
            (Some(Proof::Socket(_)), None) if !matches!(caller.shown, Credential::Local { .. }) => {
                let message = "`local_user` is accepted only on a node's Unix socket";
                Err(status(Code::PermissionDenied, "E-DENIED", message))
            }
            (Some(Proof::Password(it)), None) if it.user.len() > USER_BYTES_MAX => {
                Err(invalid(format!("user: at most {USER_BYTES_MAX} bytes")))
            }
            (Some(proof), None) => Ok(proof),
            _ => Err(invalid(
                "set exactly one of password, oidc, token, handover and local_user",
            )),
        }
    }
}

crate::base::grpc_methods::unary_service! {
    impl Authentication for SignInService;
    sign_in_methods(SignInMethodsRequest) -> SignInMethodsReply;
    sign_in(SignInRequest) -> SignInReply;
}

impl SignInService {
    async fn sign_in_methods(
        &self,
        _: Request<SignInMethodsRequest>,
    ) -> Result<Response<SignInMethodsReply>, Status> {
        self.backend.started().await;
        let state = self.node.state();
        Ok(Response::new(SignInMethodsReply {
            password: !state.sign_in.users.is_empty() || state.sign_in.directory.is_some(),
            oidc: oidc::label(&self.node),
        }))
    }

    async fn sign_in(
        &self,
        request: Request<SignInRequest>,
    ) -> Result<Response<SignInReply>, Status> {
        let caller = request.extensions().get::<Caller>();
        let caller = caller.ok_or_else(|| Status::unauthenticated("cannot identify the caller"))?;
        let is_member = match &caller.shown {
            Credential::Node(it) => {
                self.node.state().peer_standing(it.node) != MemberStatus::Removed
            }
            _ => false,
        };
        let forwarded_for = (request.metadata().get(CLIENT))
            .filter(|_| is_member)
            .and_then(|it| it.to_str().ok());
        let from = forwarded_for.unwrap_or(&caller.from);
        let proof = Proof::of(request.get_ref(), caller)?;
        self.backend.started().await;
        let member = self.node.member().ok_or(BackendError::NoCluster)?;
        // Only this node knows its socket's user and its own `[oidc]` table.
        let is_for_leader = match proof {
            Proof::Socket(_) => false,
            Proof::Oidc(_) => self.node.state().sign_in.oidc.is_some(),
            Proof::Password(_) | Proof::Token(_) | Proof::Handover(_) => true,
        };
        let reply = match (is_for_leader, member.log.raft.is_leader()) {
            (true, false) if forwarded_for.is_some() => Err(no_leader()),
            (true, false) => self.forward(request.get_ref().clone(), from).await,
            _ => self.attempt(&proof, from).await,
        };
        reply.map(Response::new)
    }
}

impl SignInService {
    async fn forward(&self, request: SignInRequest, from: &str) -> Result<SignInReply, Status> {
        let member = self.node.member().ok_or(BackendError::NoCluster)?;
        let leader = member.log.raft.leader().ok_or_else(no_leader)?;
        let channel = self.node.node_channel(leader).map_err(|_| no_leader())?;
        let mut request = Request::new(request);
        let from = from.parse().map_err(|_| invalid("bad client address"))?;
        request.metadata_mut().insert(CLIENT, from);
        let mut client = AuthenticationClient::new(channel);
        let mut leadership = member.log.raft.leadership();
        let replaced = async {
            while member.log.raft.leader() == Some(leader) && leadership.changed().await.is_ok() {}
        };
        let reply = tokio::select! {
            reply = client.sign_in(request) => reply,
            _ = tokio::time::timeout(FORWARD_TIMEOUT, replaced) => Err(no_leader()),
        };
        let reply = reply.map_err(|refusal| {
            let is_answer = refusal.metadata().contains_key("baton-code")
                || refusal.code() == Code::Unimplemented;
            if is_answer { refusal } else { no_leader() }
        })?;
        // The client's next request must find the session here. A node that still lacks it asks the leader.
        if !reply.get_ref().token.is_empty() {
            let _ = self.backend.confirm().await;
        }
        Ok(reply.into_inner())
    }

    async fn attempt(&self, proof: &Proof<'_>, from: &str) -> Result<SignInReply, Status> {
        let client = from.parse::<SocketAddr>().ok().map(|it| it.ip().into());
        // Links and tokens cannot be guessed, so the limit need not keep out an administrator who has one.
        let is_limited = matches!(proof, Proof::Password(_) | Proof::Oidc(_));
        let limited = client.filter(|_| is_limited);
        self.limits.count_client(limited)?;
        let (mut person, oidc_revision) = (None, self.node.state().sign_in.oidc_revision);
        let step = self.verify(proof, &mut person).await;
        match &step {
            Err(failure) if limits::counts(failure) => {
                if is_limited || self.limits.count_bad_token(client) {
                    self.record_failure(proof, person, from, failure);
                }
            }
            // This answer shows that the name is no local user's.
            Err(failure) if has_code(failure, "E-PROVIDER") => {}
            _ => self.limits.forgive_client(limited),
        }
        match step? {
            Step::Done(verified) => self.open_session(*verified, oidc_revision, from).await,
            Step::More(reply) => Ok(*reply),
        }
    }

    /// Sets `person` once the name is known to be an account's. People also type their password into the name's field, so
    /// no other name is recorded.
    async fn verify(&self, proof: &Proof<'_>, person: &mut Option<String>) -> Result<Step, Status> {
        let verified = match proof {
            Proof::Password(proof) => return self.verify_password(proof, person).await,
            Proof::Oidc(proof) => oidc::verify(&self.node, proof).await?,
            Proof::Token(line) => self.verify_token(line).await?,
            Proof::Handover(code) => self.verify_handover(code)?,
            Proof::Socket(user) => {
                let grant = Grant {
                    role: Role::Admin,
                    tags: Default::default(),
                };
                Verified::new(Realm::Socket, user, user, grant)
            }
        };
        Ok(Step::Done(Box::new(verified)))
    }

    /// A local user hides a directory user of the same name, who can add the domain.
    async fn verify_password(
        &self,
        proof: &PasswordProof,
        person: &mut Option<String>,
    ) -> Result<Step, Status> {
        let (state, typed) = (self.node.state(), proof.user.trim());
        if proof.password.is_empty() || typed.is_empty() {
            return Err(wrong_password());
        }
        let (name, limits) = (typed.to_lowercase(), &self.limits);
        if let Some(known) = state.sign_in.users.get(&name) {
            *person = Some(name.clone());
            // A change of the user clears its failures.
            let account = format!("{name} {}", known.revision);
            let verified = local::verify(&name, known, proof, &self.node);
            return limits
                .of_account(AccountKind::Local, &account, verified)
                .await;
        }
        let candidate = match state.sign_in.directory {
            Some(_) => directory::find(&self.node, typed).await?,
            None => None,
        };
        let Some(candidate) = candidate else {
            let unknown = async {
                password::pretend().await;
                Err(wrong_password())
            };
            return limits
                .of_account(AccountKind::Unknown, &name, unknown)
                .await;
        };
        *person = Some(candidate.person().to_owned());
        let account = candidate.subject().to_owned();
        let verified = async {
            let verified = candidate.verify(&proof.password).await?;
            let verified = verified.map_err(|refusal| {
                // The source is audited, but never sent to the client.
                let mut failure = wrong_password();
                failure.set_source(Arc::new(refusal));
                failure
            })?;
            if !proof.new_password.is_empty() || proof.set_up_totp {
                return Err(invalid(
                    "the directory manages this account's password and second factor",
                ));
            }
            Ok(Step::Done(Box::new(verified)))
        };
        limits
            .of_account(AccountKind::Directory, &account, verified)
            .await
    }

    fn record_failure(
        &self,
        proof: &Proof<'_>,
        user: Option<String>,
        from: &str,
        failure: &Status,
    ) {
        let source = std::error::Error::source(failure).map(|it| it.to_string());
        let cause = source.as_deref().unwrap_or(failure.message());
        let way = match proof {
            Proof::Password(_) => "password",
            Proof::Oidc(_) => "OIDC",
            Proof::Token(_) => "access token",
            Proof::Handover(_) | Proof::Socket(_) => "link",
        };
        tracing::warn!(from, way, user, cause, "a sign-in failed");
        metrics::counter!("clusterd_sign_in_failures_total").increment(1);
        self.backend.record(Activity {
            actor: user.unwrap_or_else(|| "nobody".to_owned()),
            token: String::new(),
            from: from.to_owned(),
            method: "SignIn".to_owned(),
            object: String::new(),
            target: None,
            reason: way.to_owned(),
            refused: cause.to_owned(),
        });
    }
}

/// Does not tell whether the user exists.
fn wrong_password() -> Status {
    let message = "the user name or password is wrong, or the account is disabled or has no role in this cluster";
    status(Code::Unauthenticated, "E-SIGNIN", message)
}

fn no_leader() -> Status {
    let message = "sign-in needs the cluster's leader, which this node cannot reach now; try again, or use another node. An access token, and `clusterctl` on a node, also work without a quorum";
    status(Code::Unavailable, "E-NOQUORUM", message)
}

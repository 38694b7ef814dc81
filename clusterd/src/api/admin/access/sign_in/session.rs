//! Opens the session of a verified person, and verifies the proofs that continue a token or a session.

use cluster_model::access::{ASKED, AuditContext, Sha256};
use cluster_model::replicated::command::{NewSession, SignInCommand};
use cluster_model::replicated::level::SIGN_IN;
use cluster_model::replicated::state::sign_in::{Grant, Realm, Session, User};
use cluster_model::{ClusterState, Command, Envelope, LogIndex, Name, RequestId};
use proto::admin::{SessionView, SignInReply};
use proto::token::{AccessToken, Secret, normalize_bearer, parse_bearer};
use tonic::{Code, Status};

use super::{SignInService, names};
use crate::api::admin::access::providers::tag_names;
use crate::api::admin::access::tokens::{no_randomness, root};
use crate::api::admin::error::{rejected, status};
use crate::resources::{certificates, trust};

/// The longest session.
const LIFETIME_MS: u64 = 12 * 3_600_000;
/// The longest name of a person that a session stores.
const PERSON_CHARS_MAX: usize = 128;

/// A person whose proof of identity is correct.
pub(in crate::api::admin::access) struct Verified {
    realm: Realm,
    subject: String,
    person: String,
    grant: Grant,
    parent: Option<Parent>,
    pub(super) local_user: Option<(LogIndex, User)>,
    pub(super) recovery_codes: Vec<String>,
}

/// The token or session that a new session continues.
struct Parent {
    id: String,
    user: Name,
    expires_at_ms: u64,
    is_handed_over: bool,
}

impl Verified {
    /// `subject` identifies the person within the realm for good, even after a change of `login`.
    pub(in crate::api::admin::access) fn new(
        realm: Realm,
        subject: &str,
        login: &str,
        grant: Grant,
    ) -> Verified {
        Verified {
            realm,
            subject: subject.to_owned(),
            person: login.to_owned(),
            grant,
            parent: None,
            local_user: None,
            recovery_codes: Vec::new(),
        }
    }

    fn continuing(state: &ClusterState, id: &str, is_handed_over: bool) -> Option<Verified> {
        let token = state.trust.access_tokens.get(id)?;
        let grant = Grant {
            role: token.role,
            tags: token.tags.clone(),
        };
        let verified = match state.sign_in.sessions.get(id) {
            Some(it) => Verified::new(it.realm, &it.subject, &it.person, grant),
            None => Verified::new(Realm::Token, id, token.user.as_str(), grant),
        };
        let parent = Parent {
            id: id.to_owned(),
            user: token.user.clone(),
            expires_at_ms: token.expires_at_ms,
            is_handed_over,
        };
        Some(Verified {
            parent: Some(parent),
            ..verified
        })
    }

    fn way(&self) -> &'static str {
        match (&self.parent, self.realm) {
            (Some(parent), _) if parent.is_handed_over => "a link from another node",
            (Some(_), _) | (None, Realm::Token) => "an access token",
            (None, Realm::Local) => "a local password",
            (None, Realm::Directory) => "the directory",
            (None, Realm::Oidc) => "OIDC",
            (None, Realm::Socket) => "a link from the Unix socket",
        }
    }
}

impl SignInService {
    pub(super) async fn verify_token(&self, line: &str) -> Result<Verified, Status> {
        let refused = |why: &str| status(Code::Unauthenticated, "E-TOKEN", why);
        let header = normalize_bearer(&format!("Bearer {line}"));
        let (id, secret) = parse_bearer(&header).ok_or_else(|| {
            refused("the access token is malformed; copy the whole token, which starts with BT1.")
        })?;
        let (state, now_ms) = (self.node.state(), self.node.clock().wall_ms());
        (state.bearer(id, &Sha256(secret.hash()), now_ms))
            .map_err(|refusal| refused(&refusal.to_string()))?;
        Verified::continuing(&state, id, false).ok_or_else(|| refused("the token was revoked"))
    }

    pub(super) fn verify_handover(&self, code: &str) -> Result<Verified, Status> {
        let (state, now_ms) = (self.node.state(), self.node.clock().wall_ms());
        let id = code.split('.').next().unwrap_or_default();
        let expected = (state.sign_in.sessions.get(id)).and_then(|it| it.handover_hash);
        (expected.filter(|it| it.matches(&hash(code))))
            .and_then(|_| Verified::continuing(&state, id, true))
            .filter(|it| it.parent.iter().all(|it| it.expires_at_ms > now_ms))
            .ok_or_else(|| {
                let message = "this link was already used, or its session has ended; sign in again";
                status(Code::Unauthenticated, "E-TOKEN", message)
            })
    }

    pub(super) async fn open_session(
        &self,
        verified: Verified,
        oidc_revision: LogIndex,
        from: &str,
    ) -> Result<SignInReply, Status> {
        if let Some(parent) = &verified.parent {
            self.limits.count_session(&parent.user)?;
        }
        let (state, now_ms) = (self.node.state(), self.node.clock().wall_ms());
        let token = AccessToken {
            ca_sha256: root(&state)?.to_string(),
            id: trust::new_id().map_err(no_randomness)?,
            secret: Secret::new(&certificates::random().map_err(no_randomness)?),
        };
        let new = new_session(&state, &verified, &token, oidc_revision, now_ms)?;
        let view = SessionView {
            user: new.user.to_string(),
            role: new.grant.role.as_str().to_owned(),
            tags: tag_names(&new.grant),
            token_id: match &new.session.parent {
                Some(parent) => state.sign_in.original_token(parent).to_owned(),
                None => token.id.clone(),
            },
            expires_at_ms: new.expires_at_ms,
        };
        let reason = format!("sign-in of {} with {}", new.session.person, verified.way());
        let envelope = Envelope {
            request: RequestId(format!("{ASKED}/sign-in-{}", token.id)),
            actor: view.user.clone(),
            at_ms: now_ms,
            asked: Some(AuditContext {
                from: from.to_owned(),
                reason,
                method: "SignIn".to_owned(),
                ..AuditContext::default()
            }),
            command: command(&state, new),
        };
        (state.may_write(&envelope.command)).map_err(|it| rejected(&state, &it))?;
        let reply = self.backend.propose(envelope.sanitized(), None).await?;
        reply.into_result().map_err(|it| rejected(&state, &it))?;
        tracing::info!(from, user = view.user, role = view.role, "signed in");
        Ok(SignInReply {
            step: "done".into(),
            token: token.line(),
            session: Some(view),
            recovery_codes: verified.recovery_codes,
            ..SignInReply::default()
        })
    }
}

fn new_session(
    state: &ClusterState,
    verified: &Verified,
    token: &AccessToken,
    oidc_revision: LogIndex,
    now_ms: u64,
) -> Result<NewSession, Status> {
    let parent = verified.parent.as_ref();
    let (user, identity) = match parent {
        Some(parent) => (parent.user.clone(), None),
        None => names::of(state, verified.realm, &verified.subject, &verified.person)?,
    };
    let person = verified.person.chars().take(PERSON_CHARS_MAX);
    let printable = |c| {
        if user_text::escape::is_control(c) {
            '\u{fffd}'
        } else {
            c
        }
    };
    Ok(NewSession {
        id: token.id.clone(),
        secret_hash: Sha256(token.secret.hash()),
        expires_at_ms: (parent.map_or(u64::MAX, |it| it.expires_at_ms)).min(now_ms + LIFETIME_MS),
        user,
        identity,
        grant: verified.grant.clone(),
        session: Session {
            realm: verified.realm,
            subject: verified.subject.clone(),
            person: person.map(printable).collect(),
            parent: parent.map(|it| it.id.clone()),
            handover_hash: Some(hash(&token.handover_code())),
            is_handed_over: parent.is_some_and(|it| it.is_handed_over),
        },
        local_user: verified.local_user.clone(),
        oidc_revision,
    })
}

/// Below level 4 a session is a plain access token, which cannot depend on another one.
fn command(state: &ClusterState, new: NewSession) -> Command {
    if state.level >= SIGN_IN || new.session.parent.is_some() {
        return SignInCommand::OpenSession(new).into();
    }
    Command::CreateAccessToken {
        id: new.id,
        user: new.user,
        role: new.grant.role,
        tags: new.grant.tags,
        secret_hash: new.secret_hash,
        expires_at_ms: new.expires_at_ms,
    }
}

fn hash(code: &str) -> Sha256 {
    Sha256(proto::tls::sha256(code.as_bytes()))
}

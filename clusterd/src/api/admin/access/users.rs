//! API calls for local users, and for signing out.

use cluster_model::replicated::command::SignInCommand;
use cluster_model::replicated::state::sign_in::{Realm, User, UserRecord};
use cluster_model::{CallerIdentity, ClusterState, Command, LogIndex};
use proto::admin::{
    Done, SignOutRequest, UserAddRequest, UserListReply, UserListRequest, UserRemoveRequest,
    UserSetRequest, UserView,
};
use tonic::{Code, Status};

use super::accounts::AccountsService;
use super::providers::{grant, tag_names};
use super::sign_in::{names, password};
use crate::api::admin::error::{invalid, status};
use crate::api::admin::pipeline::other_secret;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{ChangeRequest, parse_change};

impl AccountsService {
    pub(super) async fn sign_out(
        &self,
        principal: &Principal,
        request: SignOutRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.admin.cluster_state()?;
        let ids = match principal.who() {
            CallerIdentity::Bearer(it) if state.sign_in.sessions.contains_key(&it.token) => {
                vec![it.token.clone()]
            }
            _ => {
                let message =
                    "the caller has no session; end an access token with: clusterctl token revoke";
                return Err(status(Code::FailedPrecondition, "E-REFUSED", message));
            }
        };
        let command = SignInCommand::CloseSessions { ids }.into();
        let (index, _) = self.admin.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(super) async fn user_add(
        &self,
        principal: &Principal,
        request: UserAddRequest,
    ) -> Result<UserView, Status> {
        let change = parse_change(principal, request.change)?;
        let name = names::local(&request.name)?;
        let grant = grant(&request.role, &request.tags)?;
        password::check(&name, &request.password)?;
        let exists = self.admin.state().sign_in.users.contains_key(&name);
        if exists && self.admin.answered(&change)?.is_none() {
            let message = format!(
                "user `{name}` already exists; to see how to change it: clusterctl user set --help"
            );
            return Err(status(Code::AlreadyExists, "E-EXISTS", message));
        }
        let user = User {
            grant,
            disabled: false,
            require_totp: request.require_totp,
            password: password::hash(&request.password).await?.0,
            totp: None,
        };
        self.put_user(&change, name, None, user, Some(&request.password))
            .await
    }

    pub(super) async fn user_set(
        &self,
        principal: &Principal,
        request: UserSetRequest,
    ) -> Result<UserView, Status> {
        let change = parse_change(principal, request.change)?;
        let name = names::local(&request.name)?;
        if request.clear_tags && !request.tags.is_empty() {
            return Err(invalid("either set tags or clear them"));
        }
        if let Some(new) = &request.password {
            password::check(&name, new)?;
        }
        self.admin.backend.confirm().await?;
        let known = user_named(&self.admin.state(), &name)?.clone();
        let mut user = known.user;
        let tags = if request.tags.is_empty() && !request.clear_tags {
            tag_names(&user.grant)
        } else {
            request.tags
        };
        let role = request.role.as_deref();
        user.grant = grant(role.unwrap_or(user.grant.role.as_str()), &tags)?;
        user.disabled = request.disabled.unwrap_or(user.disabled);
        if let Some(new) = &request.password {
            user.password = password::hash(new).await?.0;
            // A reset of the password must not weaken the account for good.
            user.require_totp |= user.totp.take().is_some() && !request.reset_totp;
        }
        if request.reset_totp {
            user.totp = None;
        }
        user.require_totp = request.require_totp.unwrap_or(user.require_totp);
        self.put_user(
            &change,
            name,
            Some(known.revision),
            user,
            request.password.as_deref(),
        )
        .await
    }

    async fn put_user(
        &self,
        change: &ChangeRequest<'_>,
        name: String,
        expects: Option<LogIndex>,
        user: User,
        entered_password: Option<&str>,
    ) -> Result<UserView, Status> {
        let proposed = user.password.clone();
        let command = Command::from(SignInCommand::PutUser {
            name: name.clone(),
            expects,
            user,
        });
        self.admin.propose(change, command).await?;
        let state = self.admin.state();
        let user = &user_named(&state, &name)?.user;
        // The log answers a repeated request without applying it.
        if let Some(entered) = entered_password
            && user.password != proposed
            && password::verify(&user.password, entered).await?.is_none()
        {
            return Err(other_secret());
        }
        Ok(view(&state, &name, user, self.node.clock().wall_ms()))
    }

    pub(super) async fn user_remove(
        &self,
        principal: &Principal,
        request: UserRemoveRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        let name = names::local(&request.name)?;
        let command = SignInCommand::RemoveUser { name }.into();
        let (index, _) = self.admin.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(super) async fn user_list(
        &self,
        _: &Principal,
        _: UserListRequest,
    ) -> Result<UserListReply, Status> {
        let (state, now_ms) = (self.admin.cluster_state()?, self.node.clock().wall_ms());
        let users = state.sign_in.users.iter();
        let users = users.map(|(name, it)| view(&state, name, &it.user, now_ms));
        Ok(UserListReply {
            users: users.collect(),
        })
    }
}

fn user_named<'s>(state: &'s ClusterState, name: &str) -> Result<&'s UserRecord, Status> {
    let known = state.sign_in.users.get(name).map(AsRef::as_ref);
    known.ok_or_else(|| {
        let message = format!("there is no user `{name}`; try: clusterctl user list");
        status(Code::NotFound, "E-NOTFOUND", message)
    })
}

fn view(state: &ClusterState, name: &str, user: &User, now_ms: u64) -> UserView {
    let sessions = (state.sign_in.sessions.iter())
        .filter(|(_, it)| it.realm == Realm::Local && it.subject == name)
        .filter_map(|(id, _)| state.trust.access_tokens.get(id))
        .filter(|token| token.expires_at_ms > now_ms);
    UserView {
        name: name.to_owned(),
        role: user.grant.role.as_str().to_owned(),
        tags: tag_names(&user.grant),
        disabled: user.disabled,
        has_totp: user.totp.is_some(),
        require_totp: user.require_totp,
        recovery_codes: (user.totp.as_ref()).map_or(0, |it| it.recovery_codes.len() as u32),
        sessions: sessions.count() as u32,
    }
}

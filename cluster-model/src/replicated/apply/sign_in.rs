//! Applies the commands for local users, sessions and identity providers.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::specs::bad;
use super::trust::{check_count_limit, check_token_id, too_large};
use super::{Applied, Entry, name_taken};
use crate::ids::{LogIndex, Name};
use crate::replicated::command::{NewSession, SignInCommand};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::ClusterState;
use crate::replicated::state::sign_in::{
    GroupGrant, OidcProvider, PasswordHash, Realm, Session, User, UserRecord,
};
use crate::replicated::trust::{ACCESS_TOKENS_MAX, AccessToken, Sha256, TAGS_MAX, TrustRefusal};
use crate::text::text;

/// Larger teams use a directory.
const USERS_MAX: usize = 1_024;
/// Sessions are access tokens, and leave half of that limit to the others.
const SESSIONS_MAX: usize = ACCESS_TOKENS_MAX / 2;
/// A further session of one person ends the oldest.
const USER_SESSIONS_MAX: usize = 32;
/// Later people get a name with a hash of their identity, which needs no record.
const NAMES_MAX: usize = 8_192;
/// A password hash's memory times its passes. Anyone can make the leader compute it.
const HASH_COST_KIB_MAX: usize = 512 << 10;

impl ClusterState {
    pub(super) fn apply_sign_in(
        &mut self,
        entry: &mut Entry<'_>,
        command: &SignInCommand,
    ) -> Applied {
        match command {
            SignInCommand::PutUser {
                name,
                expects,
                user,
            } => self.put_user(entry, name, *expects, user)?,
            SignInCommand::RemoveUser { name } => {
                self.user_named(name)?;
                self.sign_in.users.remove(name);
                self.end_sessions(|_, it| is_of_user(it, name));
                self.note_trust(entry, "user.removed", text!(UserRemoved, name));
                self.end_tokens_of(entry, Realm::Local, name);
            }
            SignInCommand::OpenSession(new) => self.open_session(entry, new)?,
            SignInCommand::CloseSessions { ids } => {
                let first: BTreeSet<String> = ids.iter().map(|it| self.first_session(it)).collect();
                self.end_sessions(|id, _| first.contains(id));
                self.end_created_tokens(entry, |id, creator| {
                    first.contains(id) && creator.subject_in(Realm::Directory).is_some()
                });
            }
            SignInCommand::SetDirectory(directory) => {
                // After other changes, the leader compares the sessions with the directory.
                if directory.is_none() {
                    self.end_sessions(|_, it| it.realm == Realm::Directory);
                    self.end_created_tokens(entry, |_, it| {
                        it.subject_in(Realm::Directory).is_some()
                    });
                }
                self.sign_in.directory = directory.clone().map(Arc::new);
                let detail = match directory {
                    Some(it) => text!(DirectorySet, servers = it.servers.join(", ")),
                    None => text!(DirectoryRemoved).to_owned(),
                };
                self.note_trust(entry, "sign-in.changed", detail);
            }
            SignInCommand::IdentifyGroups { ids } => {
                if let Some(directory) = self.sign_in.directory.as_mut().map(Arc::make_mut) {
                    for GroupGrant { group, .. } in &directory.groups {
                        if let Some(id) = ids.get(group) {
                            let known = directory.group_ids.entry(group.clone());
                            known.or_insert_with(|| id.clone());
                        }
                    }
                }
            }
            SignInCommand::SetOidc(provider) => {
                let issuer = self.sign_in.oidc.as_ref().map(|it| &it.issuer);
                if issuer.is_some() && issuer != provider.as_ref().map(|it| &it.issuer) {
                    self.end_created_tokens(entry, |_, it| it.subject_in(Realm::Oidc).is_some());
                }
                if self.sign_in.oidc.as_deref().map(access_terms)
                    != provider.as_ref().map(access_terms)
                {
                    self.end_sessions(|_, it| it.realm == Realm::Oidc);
                    self.sign_in.oidc_revision = entry.index;
                }
                self.sign_in.oidc = provider.clone().map(Arc::new);
                let detail = match provider {
                    Some(it) => text!(OidcSet, issuer = it.issuer),
                    None => text!(OidcRemoved).to_owned(),
                };
                self.note_trust(entry, "sign-in.changed", detail);
            }
        }
        Ok(Outcome::Nothing)
    }

    fn user_named(&self, name: &str) -> Result<&UserRecord, Rejection> {
        let known = self.sign_in.users.get(name).map(Arc::as_ref);
        known.ok_or_else(|| Rejection::Unknown {
            kind: "user".into(),
            what: name.to_owned(),
        })
    }

    fn check_revision(&self, name: &str, expects: LogIndex) -> Result<(), Rejection> {
        if self.user_named(name)?.revision == expects {
            Ok(())
        } else {
            bad(text!(FieldUser), text!(UserChangedMeanwhile, name))
        }
    }

    fn put_user(
        &mut self,
        entry: &mut Entry<'_>,
        name: &str,
        expects: Option<LogIndex>,
        user: &User,
    ) -> Result<(), Rejection> {
        if user.grant.tags.len() > TAGS_MAX {
            return Err(too_large(text!(LimitTokenTags), TAGS_MAX));
        }
        let PasswordHash {
            memory_kib, passes, ..
        } = user.password;
        if u64::from(memory_kib) * u64::from(passes.max(1)) > HASH_COST_KIB_MAX as u64 {
            return Err(too_large(text!(LimitHashCost), HASH_COST_KIB_MAX));
        }
        let (kind, detail) = match expects {
            Some(expects) => {
                self.check_revision(name, expects)?;
                ("user.changed", text!(UserChanged, name))
            }
            None if self.sign_in.users.contains_key(name) => {
                return bad(text!(FieldUser), text!(UserExists, name));
            }
            None => {
                check_count_limit(text!(LimitUsers), self.sign_in.users.len(), USERS_MAX)?;
                let role = user.grant.role.as_str();
                ("user.added", text!(UserAdded, name, role))
            }
        };
        self.store_user(entry.index, name, user);
        self.note_trust(entry, kind, detail);
        if user.disabled || !user.grant.is_full() {
            self.end_tokens_of(entry, Realm::Local, name);
        }
        Ok(())
    }

    /// Stores a user, and ends the sessions that were opened with other access or credentials.
    fn store_user(&mut self, revision: LogIndex, name: &str, user: &User) {
        let terms = |it: &User| {
            let secret = it.totp.as_ref().map(|totp| totp.sealed_secret.clone());
            let lacks_totp = it.require_totp && secret.is_none();
            (
                it.grant.clone(),
                it.disabled,
                it.password.clone(),
                secret,
                lacks_totp,
            )
        };
        let record = UserRecord {
            user: user.clone(),
            revision,
        };
        let before = self.sign_in.users.insert(name.to_owned(), Arc::new(record));
        if before.is_some_and(|it| terms(&it.user) != terms(user)) {
            self.end_sessions(|_, it| is_of_user(it, name));
        }
    }

    fn open_session(&mut self, entry: &mut Entry<'_>, new: &NewSession) -> Result<(), Rejection> {
        self.check_session(entry, new)?;
        let session = &new.session;
        if let Some((_, user)) = &new.local_user
            && self.user_named(&session.subject)?.user != *user
        {
            self.store_user(entry.index, &session.subject, user);
        }
        let continued = session.parent.as_ref().filter(|_| session.is_handed_over);
        if let Some(parent) = continued.and_then(|id| self.sign_in.sessions.get_mut(id)) {
            Arc::make_mut(parent).handover_hash = None;
        }
        if let Some(identity) = new.identity {
            self.sign_in.names.insert(new.user.clone(), identity);
        }
        let token = AccessToken {
            user: new.user.clone(),
            role: new.grant.role,
            tags: new.grant.tags.clone(),
            secret_hash: new.secret_hash,
            expires_at_ms: new.expires_at_ms,
            made_by: entry.recorded_actor(),
            made_at_ms: entry.at_ms,
        };
        self.trust.access_tokens.insert(new.id.clone(), token);
        (self.sign_in.sessions).insert(new.id.clone(), Arc::new(session.clone()));
        self.trim_sessions(entry.at_ms, new);
        // An OIDC provider reports a person's access only at a sign-in.
        if session.realm == Realm::Oidc && !new.grant.is_full() {
            self.end_tokens_of(entry, Realm::Oidc, &session.subject);
        }
        Ok(())
    }

    fn check_session(&self, entry: &Entry<'_>, new: &NewSession) -> Result<(), Rejection> {
        let (tokens, session) = (&self.trust.access_tokens, &new.session);
        check_token_id(&new.id)?;
        if tokens.contains_key(&new.id) {
            return Err(TrustRefusal::TokenIdTaken { id: new.id.clone() }.into());
        }
        if new.expires_at_ms <= entry.at_ms {
            return Err(TrustRefusal::ExpiredAtOnce.into());
        }
        if let Some(id) = &session.parent {
            let has_code = |it: &Arc<Session>| it.handover_hash.is_some();
            let is_usable = if session.is_handed_over {
                self.sign_in.sessions.get(id).is_some_and(has_code)
            } else {
                tokens.contains_key(id)
            };
            if !is_usable {
                return Err(TrustRefusal::UnknownAccessToken { id: id.clone() }.into());
            }
        }
        if session.realm == Realm::Directory && self.sign_in.directory.is_none() {
            return bad(text!(FieldUser), text!(DirectoryRemoved));
        }
        if session.realm == Realm::Oidc && new.oidc_revision != self.sign_in.oidc_revision {
            return bad(text!(FieldUser), text!(OidcChangedMeanwhile));
        }
        if let Some((expects, _)) = &new.local_user {
            self.check_revision(&session.subject, *expects)?;
        }
        match new.identity {
            Some(identity) if !self.may_claim_name(&new.user, &identity) => {
                Err(name_taken("user", &new.user))
            }
            _ => Ok(()),
        }
    }

    /// Whether a name belongs to this identity, or can be reserved for it.
    pub fn may_claim_name(&self, name: &Name, identity: &Sha256) -> bool {
        match self.sign_in.names.get(name) {
            Some(owner) => owner == identity,
            None => self.sign_in.names.len() < NAMES_MAX,
        }
    }

    /// Ends expired sessions, and then the oldest ones beyond the limits. Those that others depend on go last.
    fn trim_sessions(&mut self, now_ms: u64, new: &NewSession) {
        let tokens = &mut self.trust.access_tokens;
        let sessions = &self.sign_in.sessions;
        tokens.retain(|id, token| token.expires_at_ms > now_ms || !sessions.contains_key(id));
        self.end_sessions(|_, _| false);
        for (user, max) in [(Some(&new.user), USER_SESSIONS_MAX), (None, SESSIONS_MAX)] {
            let sessions = &self.sign_in.sessions;
            let parents: BTreeSet<_> = sessions.values().flat_map(|it| &it.parent).collect();
            let counted: Vec<_> = (self.trust.access_tokens.iter())
                .filter(|(id, it)| sessions.contains_key(*id) && user.is_none_or(|u| it.user == *u))
                .map(|(id, it)| (*id == new.id, parents.contains(id), it.made_at_ms, id))
                .collect();
            let oldest = counted.iter().min().filter(|_| counted.len() > max);
            if let Some(oldest) = oldest.map(|it| it.3.clone()) {
                self.end_sessions(|id, _| id == oldest);
            }
        }
    }

    /// Follows handovers back to the session that the person signed in to.
    fn first_session(&self, id: &str) -> String {
        let mut id = id;
        while let Some(session) = self.sign_in.sessions.get(id)
            && let Some(parent) = session.parent.as_ref().filter(|_| session.is_handed_over)
        {
            id = parent;
        }
        id.to_owned()
    }

    /// Ends the chosen sessions, those whose token is gone, and all that were started with either.
    pub(super) fn end_sessions(&mut self, is_chosen: impl Fn(&str, &Session) -> bool) {
        let (tokens, sessions) = (&mut self.trust.access_tokens, &mut self.sign_in.sessions);
        loop {
            let before = sessions.len();
            sessions.retain(|id, session| {
                let mut needed = session.parent.iter().chain([id]);
                let stays = needed.all(|it| tokens.contains_key(it)) && !is_chosen(id, session);
                if !stays {
                    tokens.remove(id);
                }
                stays
            });
            if sessions.len() == before {
                return;
            }
        }
    }
}

fn is_of_user(session: &Session, name: &str) -> bool {
    session.realm == Realm::Local && session.subject == name
}

/// The settings that decide who gets which access.
fn access_terms(it: &OidcProvider) -> impl PartialEq {
    (&it.issuer, &it.client_id, &it.groups_claim, &it.groups)
}

//! Ends the tokens that someone created when that person, or the token that was used, loses its access.
//!
//! Otherwise an admin who leaves would keep the cluster through a token of their own. Expiry ends nothing, because the
//! holder's access did not change.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Entry;
use crate::feature_levels::SAFE_DEFAULTS;
use crate::replicated::rejection::Rejection;
use crate::replicated::state::ClusterState;
use crate::replicated::state::sign_in::{Creator, Realm, Session};
use crate::replicated::trust::TrustRefusal;
use crate::text::text;

impl ClusterState {
    /// Records the creator of the token `id`. Fails if the creator's access ended while the request was under way.
    pub(super) fn record_creator(&mut self, entry: &Entry<'_>, id: &str) -> Result<(), Rejection> {
        let Some(used) = self.token_of_request(entry) else {
            return Ok(());
        };
        if !self.trust.access_tokens.contains_key(&used) {
            return Err(TrustRefusal::UnknownAccessToken { id: used }.into());
        }
        let creator = match self.sign_in.sessions.get(&used) {
            Some(session) => creator_of(session),
            None => Creator {
                person: (self.sign_in.creators.get(&used)).and_then(|it| it.person.clone()),
                token: Some(used),
            },
        };
        self.forget_creators_of_ended_tokens();
        (self.sign_in.creators).insert(id.to_owned(), Arc::new(creator));
        Ok(())
    }

    /// Returns the token that a request came with, or that its session was started with.
    fn token_of_request(&self, entry: &Entry<'_>) -> Option<String> {
        let used = entry.access_token;
        let used = used.filter(|it| !it.is_empty() && self.level >= SAFE_DEFAULTS)?;
        Some(self.sign_in.original_token(used).to_owned())
    }

    pub(super) fn end_tokens_of(&mut self, entry: &mut Entry<'_>, realm: Realm, subject: &str) {
        self.end_created_tokens(entry, |_, it| it.subject_in(realm) == Some(subject));
    }

    /// Spares the token of the request, so that a token can be replaced: create the next one, and revoke with that.
    pub(super) fn end_tokens_created_with(&mut self, entry: &mut Entry<'_>, revoked: &str) {
        let former = self.sign_in.creators.remove(revoked);
        let successor = self.token_of_request(entry).filter(|it| {
            let creator = self.sign_in.creators.get(it);
            creator.is_some_and(|it| it.token.as_deref() == Some(revoked))
        });
        if let Some(successor) = successor {
            match former {
                Some(former) => self.sign_in.creators.insert(successor, former),
                None => self.sign_in.creators.remove(&successor),
            };
        }
        self.end_created_tokens(entry, |_, it| it.token.as_deref() == Some(revoked));
    }

    /// Revokes the chosen tokens, and all that were created with them.
    pub(super) fn end_created_tokens(
        &mut self,
        entry: &mut Entry<'_>,
        is_chosen: impl Fn(&str, &Creator) -> bool,
    ) {
        let mut ended: BTreeSet<String> = BTreeSet::new();
        loop {
            let before = ended.len();
            for (id, creator) in &self.sign_in.creators {
                let follows = creator.token.as_ref().is_some_and(|it| ended.contains(it));
                if follows || is_chosen(id, creator) {
                    ended.insert(id.clone());
                }
            }
            if ended.len() == before {
                break;
            }
        }
        if ended.is_empty() {
            return;
        }
        // A node that has used its join token may still repeat its request.
        let joins = &mut self.trust.join_tokens;
        joins.retain(|id, token| token.used_by.is_some() || !ended.contains(id));
        for id in ended {
            if let Some(token) = self.trust.access_tokens.remove(&id) {
                let (user, creator) = (token.user, token.made_by);
                let detail = text!(TokenEndedWithCreator, id, user, creator);
                self.note_trust(entry, "access-token.revoked", detail);
            }
        }
        self.end_sessions(|_, _| false);
        self.forget_creators_of_ended_tokens();
    }

    fn forget_creators_of_ended_tokens(&mut self) {
        let trust = &self.trust;
        self.sign_in.creators.retain(|id, _| {
            trust.access_tokens.contains_key(id) || trust.join_tokens.contains_key(id)
        });
    }

    /// Below level 6, a token has only its creator's name. That identifies a local user, or a person with a session.
    pub(super) fn infer_token_creators(&mut self) {
        let (tokens, sign_in) = (&self.trust.access_tokens, &mut self.sign_in);
        for (id, token) in tokens {
            let is_local = sign_in.users.contains_key(&token.made_by);
            let local = is_local.then(|| Creator {
                person: Some((Realm::Local, token.made_by.clone())),
                token: None,
            });
            let signed_in = sign_in.sessions.iter().find(|(id, session)| {
                let user = tokens.get(*id).map(|it| it.user.as_str());
                session.parent.is_none() && user == Some(&token.made_by)
            });
            if let Some(creator) = local.or(signed_in.map(|(_, it)| creator_of(it)))
                && !sign_in.sessions.contains_key(id)
            {
                sign_in.creators.insert(id.clone(), Arc::new(creator));
            }
        }
    }
}

fn creator_of(session: &Session) -> Creator {
    Creator {
        person: Some((session.realm, session.subject.clone())),
        token: None,
    }
}

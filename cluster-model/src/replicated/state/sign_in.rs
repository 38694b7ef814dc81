//! Defines local users, sessions and the cluster's identity providers.
//!
//! A session is an access token with a further record, so authorization and revocation treat both alike. The state has
//! no secret in clear text.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Account;
use crate::ids::{LogIndex, Name};
use crate::replicated::trust::{Role, Sha256};

/// The local users, open sessions and identity providers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SignInState {
    /// By login name, in lower case.
    pub users: BTreeMap<String, Arc<UserRecord>>,
    /// By the ID of the session's access token.
    pub sessions: BTreeMap<String, Arc<Session>>,
    /// The identity that first signed in under each name. No other one gets that name.
    pub names: BTreeMap<Name, Sha256>,
    pub directory: Option<Arc<Directory>>,
    pub oidc: Option<Arc<OidcProvider>>,
    /// The entry that last changed who gets which access through OIDC.
    pub oidc_revision: LogIndex,
    /// By the ID of an access token or join token. One that was created on a node's socket has none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub creators: BTreeMap<String, Arc<Creator>>,
}

/// The access with which a token was created, and with which it ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Creator {
    /// The realm and subject of the person who created this token, or the one that it was created with.
    pub person: Option<(Realm, String)>,
    /// The access token that it was created with, unless that was a person's session.
    pub token: Option<String>,
}

impl Creator {
    /// Returns the person's subject, if the person belongs to this realm.
    pub fn subject_in(&self, realm: Realm) -> Option<&str> {
        let (own, subject) = self.person.as_ref()?;
        (*own == realm).then_some(subject)
    }
}

impl SignInState {
    pub(crate) fn is_empty(&self) -> bool {
        *self == SignInState::default()
    }

    /// Lists the encrypted secrets of the identity providers.
    pub fn secrets(&self) -> impl Iterator<Item = &Account> {
        let directory = self.directory.iter().flat_map(|it| &it.bind_password);
        directory.chain(self.oidc.iter().flat_map(|it| &it.client_secret))
    }

    /// Returns the token that a session was started with, or else `token` itself.
    pub fn original_token<'s>(&'s self, mut token: &'s str) -> &'s str {
        while let Some(parent) = self.sessions.get(token).and_then(|it| it.parent.as_deref()) {
            token = parent;
        }
        token
    }
}

/// A role, for all VMs or for those with certain tags.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub role: Role,
    /// If empty, the role covers all VMs and the cluster.
    pub tags: BTreeSet<Name>,
}

impl Grant {
    /// Whether it covers the whole cluster as an admin, which is needed to create tokens.
    pub fn is_full(&self) -> bool {
        self.role == Role::Admin && self.tags.is_empty()
    }

    /// Combines the grants of a person's groups: the highest role, for the tags of the groups that have that role. A
    /// wide grant of a lower role therefore never widens a higher one.
    pub fn combine<'g>(grants: impl IntoIterator<Item = &'g Grant>) -> Option<Grant> {
        let grants: Vec<&Grant> = grants.into_iter().collect();
        let role = grants.iter().map(|grant| grant.role).max()?;
        let highest = grants.iter().filter(|grant| grant.role == role);
        let tags = if highest.clone().any(|grant| grant.tags.is_empty()) {
            BTreeSet::new()
        } else {
            highest.flat_map(|it| it.tags.iter().cloned()).collect()
        };
        Some(Grant { role, tags })
    }
}

/// The access of a group's members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupGrant {
    pub group: String,
    pub grant: Grant,
}

/// A local user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub grant: Grant,
    pub disabled: bool,
    pub require_totp: bool,
    pub password: PasswordHash,
    pub totp: Option<Totp>,
}

/// A user, with the entry that last changed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UserRecord {
    pub user: User,
    pub revision: LogIndex,
}

/// A password's Argon2id hash, with its parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash {
    pub memory_kib: u32,
    pub passes: u32,
    /// In hex.
    pub salt: String,
    /// The SHA-256 hash of Argon2id's output. The output itself is the key of the second factor.
    pub verifier: Sha256,
}

/// A second factor (RFC 6238).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totp {
    /// The secret in hex, encrypted under the password. It thus needs no node's key, and survives a restore.
    pub sealed_secret: String,
    /// The time step of the last accepted code. No code works twice.
    pub last_step: u64,
    /// The hashes of the unused recovery codes.
    pub recovery_codes: Vec<Sha256>,
}

/// The source of a session's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Realm {
    Local,
    Directory,
    Oidc,
    /// An access token that is no session.
    Token,
    /// A node's Unix socket.
    Socket,
}

/// The part of a session that its access token lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub realm: Realm,
    /// The realm's permanent identifier of the person.
    pub subject: String,
    /// The person's login name, as the realm spells it.
    pub person: String,
    /// The token or session that this one was started with, and ends with.
    pub parent: Option<String>,
    /// The hash of the code that continues the session in another origin. `None` once it is used.
    pub handover_hash: Option<Sha256>,
    /// Whether the session continues its parent, so that signing out ends both.
    pub is_handed_over: bool,
}

/// An LDAP or Active Directory domain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    /// URLs, in the order in which they are tried.
    pub servers: Vec<String>,
    /// Empty for the host's authorities.
    pub ca_pem: String,
    /// Empty for the server's default naming context.
    pub base_dn: String,
    /// Empty for anonymous searches.
    pub bind_user: String,
    pub bind_password: Option<Account>,
    /// Empty for the server's usual attribute.
    pub user_attribute: String,
    pub groups: Vec<GroupGrant>,
    /// The identifier, in hex, that each group had when it was first found. A later group of that name gives no access.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub group_ids: BTreeMap<String, String>,
}

/// An OpenID Connect provider. Empty fields have their defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OidcProvider {
    pub issuer: String,
    pub client_id: String,
    pub client_secret: Option<Account>,
    pub ca_pem: String,
    pub label: String,
    pub scopes: Vec<String>,
    pub user_claim: String,
    pub groups_claim: String,
    pub groups: Vec<GroupGrant>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::name;

    #[test]
    fn a_lower_role_never_widens_a_higher_one() {
        let grant = |role, tags: &[&str]| Grant {
            role,
            tags: tags.iter().map(|tag| name(tag)).collect(),
        };
        let all_viewer = grant(Role::Viewer, &[]);
        let [shop, hr, all] = [&["shop"][..], &["hr"], &[]].map(|it| grant(Role::Operator, it));
        assert_eq!(Grant::combine([]), None);
        assert_eq!(Grant::combine([&all_viewer, &shop]), Some(shop.clone()));
        assert_eq!(Grant::combine([&shop, &all]), Some(all));
        let both = grant(Role::Operator, &["hr", "shop"]);
        assert_eq!(Grant::combine([&shop, &hr]), Some(both));
    }
}

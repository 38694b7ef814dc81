//! The `[oidc]` table of the node's configuration, and its mapping from claims to a user and role.

use std::path::PathBuf;

use cluster_model::access::Role;
use openidconnect::url::{Host, Url};
use serde::Deserialize;
use serde_json::Value;

use crate::http_client::HttpClientError;

/// An OpenID Connect provider, with the groups that may sign in.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct OidcConfig {
    pub(crate) issuer: String,
    pub(crate) client_id: String,
    /// Unset for a public client.
    pub(crate) client_secret_file: Option<PathBuf>,
    pub(crate) ca_file: Option<PathBuf>,
    /// The provider's name on the sign-in page.
    pub(crate) label: Option<String>,
    /// Requested in addition to `openid`.
    #[serde(default = "default_scopes")]
    pub(crate) scopes: Vec<String>,
    user_claim: Option<String>,
    #[serde(default = "default_groups_claim")]
    groups_claim: String,
    #[serde(default)]
    admin_groups: Vec<String>,
    #[serde(default)]
    operator_groups: Vec<String>,
    #[serde(default)]
    viewer_groups: Vec<String>,
}

fn default_scopes() -> Vec<String> {
    vec!["profile".into(), "email".into()]
}

fn default_groups_claim() -> String {
    "groups".into()
}

/// An error in the `[oidc]` table.
#[derive(Debug, thiserror::Error)]
pub enum OidcConfigError {
    /// The issuer is not an HTTPS URL.
    #[error("issuer must be an https:// URL")]
    Issuer,
    /// No user could sign in.
    #[error("set at least one of admin-groups, operator-groups and viewer-groups")]
    NoGroups,
    /// The client secret is unreadable.
    #[error("cannot read client-secret-file {}: {source}", path.display())]
    Secret {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The CA file is unusable.
    #[error(transparent)]
    Client(#[from] HttpClientError),
}

impl OidcConfig {
    /// Checks the values and the files that they name, without contacting the provider.
    ///
    /// # Errors
    /// See [`OidcConfigError`].
    pub fn check(&self) -> Result<(), OidcConfigError> {
        if !Url::parse(&self.issuer).is_ok_and(|url| is_secure(&url)) {
            return Err(OidcConfigError::Issuer);
        }
        if self.groups().iter().all(|(_, groups)| groups.is_empty()) {
            return Err(OidcConfigError::NoGroups);
        }
        self.client_secret()?;
        Ok(crate::http_client::build(self.ca_file.as_deref()).map(drop)?)
    }

    /// Reads the secret. It is read for each sign-in, so replacing it needs no restart.
    pub(crate) fn client_secret(&self) -> Result<Option<String>, OidcConfigError> {
        let read =
            |path: &PathBuf| match user_text::file::read(path, user_text::file::CONFIG_BYTES_MAX) {
                Ok(text) => Ok(text.trim().to_owned()),
                Err(source) => Err(OidcConfigError::Secret {
                    path: path.clone(),
                    source,
                }),
            };
        self.client_secret_file.as_ref().map(read).transpose()
    }

    fn groups(&self) -> [(Role, &[String]); 3] {
        [
            (Role::Admin, &self.admin_groups),
            (Role::Operator, &self.operator_groups),
            (Role::Viewer, &self.viewer_groups),
        ]
    }

    /// The groups claim: a key, or a dotted path such as `realm_access.roles`.
    pub(crate) fn groups_in<'c>(&self, claims: &'c Value) -> Option<&'c Value> {
        let nested = || {
            self.groups_claim
                .split('.')
                .try_fold(claims, |value, key| value.get(key))
        };
        claims.get(&self.groups_claim).or_else(nested)
    }

    /// The highest role of the user's groups.
    pub(crate) fn role(&self, claims: &Value) -> Option<Role> {
        let claim = self.groups_in(claims)?;
        // Some providers send a single group as a string.
        let own = claim
            .as_array()
            .map_or(std::slice::from_ref(claim), Vec::as_slice);
        let is_member =
            |groups: &[String]| groups.iter().any(|group| own.iter().any(|it| it == group));
        self.groups()
            .into_iter()
            .find(|(_, groups)| is_member(groups))
            .map(|(role, _)| role)
    }

    /// The user's login name.
    pub(crate) fn user<'c>(&self, claims: &'c Value) -> Option<&'c str> {
        let text = |key: &str| claims.get(key)?.as_str();
        match &self.user_claim {
            Some(key) => text(key),
            None => text("preferred_username").or_else(|| text("email")),
        }
    }
}

/// Whether secrets may be sent to this URL. Plain HTTP is allowed only within this host.
pub(crate) fn is_secure(url: &Url) -> bool {
    let is_loopback = match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    };
    url.scheme() == "https" || (url.scheme() == "http" && is_loopback)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn config(issuer: &str, groups_claim: &str) -> OidcConfig {
        let table = json!({
            "issuer": issuer, "client-id": "baton", "groups-claim": groups_claim,
            "admin-groups": ["admins"], "viewer-groups": ["staff"],
        });
        serde_json::from_value(table).unwrap()
    }

    #[test]
    fn the_highest_mapped_group_decides_the_role() {
        for (key, claims, role) in [
            (
                "groups",
                json!({"groups": ["staff", "admins"]}),
                Some(Role::Admin),
            ),
            ("groups", json!({"groups": "staff"}), Some(Role::Viewer)),
            ("groups", json!({"groups": ["Admins", "admins2"]}), None),
            ("groups", json!({"roles": ["admins"]}), None),
            (
                "realm.roles",
                json!({"realm": {"roles": ["admins"]}}),
                Some(Role::Admin),
            ),
            (
                "https://a.example/groups",
                json!({"https://a.example/groups": ["staff"]}),
                Some(Role::Viewer),
            ),
        ] {
            assert_eq!(
                config("https://id.example", key).role(&claims),
                role,
                "{claims}"
            );
        }
    }

    #[test]
    fn plain_http_is_refused_except_on_loopback() {
        let check = |issuer| config(issuer, "groups").check();
        assert!(matches!(
            check("http://id.example"),
            Err(OidcConfigError::Issuer)
        ));
        assert!(matches!(check("id.example"), Err(OidcConfigError::Issuer)));
        assert!(check("http://127.0.0.1:9000").is_ok());
    }
}

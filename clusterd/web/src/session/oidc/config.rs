//! The `[oidc]` table of the node's configuration, which applies while the cluster has no provider.

use std::path::PathBuf;

use cluster_model::access::Role;
use cluster_model::replicated::state::sign_in::{Grant, GroupGrant, OidcProvider};
use serde::Deserialize;

use super::error::OidcError;
use super::http::is_secure_issuer;
use crate::http_client::{self, HttpClientError};

/// An OpenID Connect provider, with the groups that may sign in.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct OidcConfig {
    issuer: String,
    client_id: String,
    /// Unset for a public client.
    client_secret_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    /// The provider's name on the sign-in page.
    label: Option<String>,
    /// Requested in addition to `openid`.
    #[serde(default = "default_scopes")]
    scopes: Vec<String>,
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

pub(super) fn default_scopes() -> Vec<String> {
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

impl From<OidcConfigError> for OidcError {
    fn from(error: OidcConfigError) -> OidcError {
        OidcError::Unusable(format!("[oidc]: {error}"))
    }
}

impl OidcConfig {
    /// Checks the values and the files that they name, without contacting the provider.
    ///
    /// # Errors
    /// See [`OidcConfigError`].
    pub fn check(&self) -> Result<(), OidcConfigError> {
        self.provider()?;
        self.client_secret()?;
        Ok(http_client::build(self.ca_file.as_deref()).map(drop)?)
    }

    /// The provider's name on the sign-in page. Empty for the default.
    pub fn label(&self) -> &str {
        self.label.as_deref().unwrap_or_default()
    }

    /// Reads the secret, which is empty for a public client.
    ///
    /// # Errors
    /// If its file is unreadable.
    pub fn client_secret(&self) -> Result<String, OidcConfigError> {
        let Some(path) = &self.client_secret_file else {
            return Ok(String::new());
        };
        match user_text::file::read(path, user_text::file::CONFIG_BYTES_MAX) {
            Ok(text) => Ok(text.trim().to_owned()),
            Err(source) => Err(OidcConfigError::Secret {
                path: path.clone(),
                source,
            }),
        }
    }

    /// Reads the CA file, and returns the table in the form of the cluster's settings, without the secret.
    ///
    /// # Errors
    /// See [`OidcConfigError`].
    pub fn provider(&self) -> Result<OidcProvider, OidcConfigError> {
        if !is_secure_issuer(&self.issuer) {
            return Err(OidcConfigError::Issuer);
        }
        let mut groups = Vec::new();
        for (role, names) in [
            (Role::Admin, &self.admin_groups),
            (Role::Operator, &self.operator_groups),
            (Role::Viewer, &self.viewer_groups),
        ] {
            groups.extend(names.iter().map(|name| GroupGrant {
                group: name.clone(),
                grant: Grant {
                    role,
                    tags: Default::default(),
                },
            }));
        }
        if groups.is_empty() {
            return Err(OidcConfigError::NoGroups);
        }
        let ca_pem = self.ca_file.as_deref().map(http_client::read_ca_file);
        Ok(OidcProvider {
            issuer: self.issuer.clone(),
            client_id: self.client_id.clone(),
            client_secret: None,
            ca_pem: ca_pem.transpose()?.unwrap_or_default(),
            label: self.label().to_owned(),
            // An empty list would mean the default scopes.
            scopes: [vec!["openid".to_owned()], self.scopes.clone()].concat(),
            user_claim: self.user_claim.clone().unwrap_or_default(),
            groups_claim: self.groups_claim.clone(),
            groups,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn plain_http_is_refused_except_on_loopback() {
        let check = |issuer: &str| {
            let table = json!({ "issuer": issuer, "client-id": "baton", "admin-groups": ["a"] });
            serde_json::from_value::<OidcConfig>(table).unwrap().check()
        };
        assert!(matches!(
            check("http://id.example"),
            Err(OidcConfigError::Issuer)
        ));
        assert!(matches!(check("id.example"), Err(OidcConfigError::Issuer)));
        assert!(check("http://127.0.0.1:9000").is_ok());
    }
}

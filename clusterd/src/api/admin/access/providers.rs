//! The parts that the settings of the directory and of the OIDC provider share: groups, secrets and their view.

use cluster_model::ClusterState;
use cluster_model::access::{PEM_BYTES_MAX, Role, TAGS_MAX};
use cluster_model::replicated::state::sign_in::{Grant, GroupGrant};
use cluster_model::replicated::state::{Account, SignInMethod};
use proto::admin::{
    DirectorySettings, GroupAccess, OidcSettings, SignInSettings, SignInSettingsGetRequest,
};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tonic::{Code, Status};

use super::accounts::AccountsService;
use crate::api::admin::error::{invalid, status};
use crate::api::admin::pipeline::other_secret;
use crate::api::admin::principal::{self, Principal};
use crate::clients::secrets;
use crate::member::NodeHandle;
use crate::resources::host::accounts;

/// With a certificate and a secret, this many groups still fit into one log entry.
const GROUPS_MAX: usize = 128;
/// The limit on a name, a URL or a secret.
const TEXT_BYTES_MAX: usize = 1_024;

/// Trims a setting, and refuses one that is too long or has control characters.
pub(in crate::api::admin) fn text(field: &str, value: &str) -> Result<String, Status> {
    let value = value.trim();
    if value.len() > TEXT_BYTES_MAX || value.contains(user_text::escape::is_control) {
        return Err(invalid(format!(
            "{field}: use at most {TEXT_BYTES_MAX} bytes, and no control characters"
        )));
    }
    Ok(value.to_owned())
}

/// Keeps only the certificates of a PEM file, so that a private key beside them never reaches the log.
pub(in crate::api::admin) fn certificates(pem: &str) -> Result<String, Status> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let bodies = pem.split(BEGIN).skip(1).filter_map(|it| it.split_once(END));
    let block = |(body, _): (&str, _)| {
        let lines: Vec<&str> = body.split_whitespace().collect();
        format!("{BEGIN}\n{}\n{END}\n", lines.join("\n"))
    };
    let kept: String = bodies.map(block).collect();
    if kept.is_empty() != pem.trim().is_empty() || kept.len() > PEM_BYTES_MAX {
        return Err(invalid(format!(
            "ca_pem: expected certificates in PEM, of at most {} KiB",
            PEM_BYTES_MAX >> 10
        )));
    }
    let decoded = CertificateDer::pem_slice_iter(kept.as_bytes()).map_while(Result::ok);
    let (valid, _) = RootCertStore::empty().add_parsable_certificates(decoded);
    if valid != pem.matches(BEGIN).count() || valid != pem.matches(END).count() {
        return Err(invalid(
            "ca_pem: a certificate is truncated or damaged; copy each one again, from its BEGIN line to its END line",
        ));
    }
    Ok(kept)
}

pub(super) fn grant(role: &str, tags: &[String]) -> Result<Grant, Status> {
    let role = Role::parse(&role.trim().to_ascii_lowercase())
        .ok_or_else(|| invalid("role: use viewer, operator or admin"))?;
    if tags.len() > TAGS_MAX {
        return Err(invalid(format!("tags: at most {TAGS_MAX}")));
    }
    let tags = principal::tags(tags)?;
    Ok(Grant { role, tags })
}

pub(super) fn groups(groups: &[GroupAccess]) -> Result<Vec<GroupGrant>, Status> {
    if !(1..=GROUPS_MAX).contains(&groups.len()) {
        return Err(invalid(format!(
            "groups: give 1 to {GROUPS_MAX} groups a role; only their members can sign in"
        )));
    }
    let parse = |it: &GroupAccess| match text("group", &it.group)? {
        group if group.is_empty() => Err(invalid("group: the name is empty")),
        group => Ok(GroupGrant {
            group,
            grant: grant(&it.role, &it.tags)?,
        }),
    };
    groups.iter().map(parse).collect()
}

/// Encrypts a secret for the log. An empty one is not stored.
pub(in crate::api::admin) fn seal(
    node: &NodeHandle,
    field: &str,
    secret: &str,
) -> Result<Option<Account>, Status> {
    if secret.len() > TEXT_BYTES_MAX {
        return Err(invalid(format!("{field}: at most {TEXT_BYTES_MAX} bytes")));
    }
    let state = node.state();
    let seal = || {
        let secret = (field, SignInMethod::Password, secret.as_bytes());
        (node.shared.cert_store).seal_account(secret, |key| accounts::is_used(&state, key))
    };
    let sealed = (!secret.is_empty()).then(seal).transpose();
    sealed.map_err(|error| status(Code::Internal, "E-INTERNAL", error.to_string()))
}

/// Decrypts a stored secret for an API call.
pub(super) async fn open(node: &NodeHandle, secret: Option<&Account>) -> Result<String, Status> {
    let opened = secrets::open(node, secret).await;
    opened.map_err(|error| status(Code::Unavailable, "E-PROVIDER", error.to_string()))
}

/// Checks that a repeated request has the secret that is stored.
pub(in crate::api::admin) async fn check_repeated(
    node: &NodeHandle,
    entered: Option<&str>,
    stored: Option<&Account>,
) -> Result<(), Status> {
    match entered {
        Some(entered) if open(node, stored).await? != entered => Err(other_secret()),
        _ => Ok(()),
    }
}

pub(super) fn tag_names(grant: &Grant) -> Vec<String> {
    grant.tags.iter().map(ToString::to_string).collect()
}

pub(super) fn view(state: &ClusterState) -> SignInSettings {
    let group = |it: &GroupGrant| GroupAccess {
        group: it.group.clone(),
        role: it.grant.role.as_str().to_owned(),
        tags: tag_names(&it.grant),
    };
    let (directory, oidc) = (&state.sign_in.directory, &state.sign_in.oidc);
    SignInSettings {
        has_bind_password: directory.iter().any(|it| it.bind_password.is_some()),
        has_client_secret: oidc.iter().any(|it| it.client_secret.is_some()),
        directory: directory.as_ref().map(|it| DirectorySettings {
            servers: it.servers.clone(),
            ca_pem: it.ca_pem.clone(),
            base_dn: it.base_dn.clone(),
            bind_user: it.bind_user.clone(),
            user_attribute: it.user_attribute.clone(),
            groups: it.groups.iter().map(group).collect(),
        }),
        oidc: oidc.as_ref().map(|it| OidcSettings {
            issuer: it.issuer.clone(),
            client_id: it.client_id.clone(),
            ca_pem: it.ca_pem.clone(),
            label: it.label.clone(),
            scopes: it.scopes.clone(),
            user_claim: it.user_claim.clone(),
            groups_claim: it.groups_claim.clone(),
            groups: it.groups.iter().map(group).collect(),
        }),
    }
}

impl AccountsService {
    pub(super) async fn sign_in_settings_get(
        &self,
        _: &Principal,
        _: SignInSettingsGetRequest,
    ) -> Result<SignInSettings, Status> {
        Ok(view(&*self.admin.cluster_state()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_certificates_of_a_pem_file_are_kept() {
        let certificate = include_str!("../storage/volume_security/authority.pem");
        let key = "-----BEGIN PRIVATE KEY-----\nCCCC\n-----END PRIVATE KEY-----\n";
        let saved = format!("\u{feff}{key}{certificate}").replace('\n', "\r\n");
        assert_eq!(certificates(&saved).unwrap(), certificate);
        assert_eq!(certificates(" \n").unwrap(), "");
        assert!(certificates(key).is_err());
        let (start, end) = (&certificate[..93], &certificate[158..]);
        for damaged in [start, end, &format!("{start}{end}")] {
            assert!(certificates(&format!("{certificate}{damaged}")).is_err());
        }
    }
}

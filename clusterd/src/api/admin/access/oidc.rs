//! Verifies OIDC sign-ins, stores the cluster's provider, and reports a provider that does not work.
//!
//! The cluster's provider takes precedence over the `[oidc]` table of this node.

use std::sync::Arc;
use std::time::Duration;

use cluster_model::replicated::command::SignInCommand;
use cluster_model::replicated::state::sign_in::{OidcProvider, Realm};
use proto::admin::{OidcProof, OidcSetRequest, OidcSettings, SignInSettings};
use tonic::{Code, Status};
use web::{OidcClient, OidcError};

use super::accounts::AccountsService;
use super::providers;
use super::sign_in::Verified;
use crate::api::admin::error::{invalid, rejected, status};
use crate::api::admin::pipeline::Update;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::parse_change;
use crate::base::faults::OptionalPart;
use crate::member::NodeHandle;

const DEFAULT_LABEL: &str = "single sign-on";
/// Providers define a handful. The limit keeps the settings within one log entry.
const SCOPES_MAX: usize = 16;
/// The pause between checks of a provider that works.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The pause between checks of one that does not.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How soon a change of the settings is noticed.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the provider's name for the sign-in page, if there is a provider.
pub(super) fn label(node: &NodeHandle) -> Option<String> {
    let state = node.state();
    let label = match &state.sign_in.oidc {
        Some(provider) => provider.label.as_str(),
        None => node.config().web.oidc.as_ref()?.label(),
    };
    let label = Some(label).filter(|it| !it.is_empty());
    Some(label.unwrap_or(DEFAULT_LABEL).to_owned())
}

/// Redeems an authorization code. The caller is not authenticated, so the details of a failure go only to the log.
pub(super) async fn verify(node: &NodeHandle, proof: &OidcProof) -> Result<Verified, Status> {
    let refused = |why: &str| status(Code::Unauthenticated, "E-SIGNIN", why);
    let user = match current(node).await {
        Ok(Some((provider, secret))) => node.shared.oidc.finish(&provider, &secret, proof).await,
        Ok(None) => return Err(refused("OIDC is not configured")),
        Err(error) => Err(error),
    };
    if !matches!(user, Err(OidcError::Refused(_))) {
        report(node, user.as_ref().err());
    }
    match user {
        Ok(it) => Ok(Verified::new(Realm::Oidc, &it.subject, &it.login, it.grant)),
        Err(OidcError::Refused(cause)) => {
            tracing::warn!(cause, "an OIDC authorization code was not accepted");
            Err(refused(
                "the OIDC provider did not confirm this sign-in; start again",
            ))
        }
        Err(error @ (OidcError::NoRole(_) | OidcError::TooManyGroups(_))) => Err(status(
            Code::PermissionDenied,
            "E-DENIED",
            error.to_string(),
        )),
        Err(OidcError::Unusable(cause)) => {
            tracing::warn!(cause, "the OIDC provider is unusable");
            let message =
                "the OIDC provider cannot be used now; the cluster's alerts have the cause";
            Err(status(Code::Unavailable, "E-PROVIDER", message))
        }
    }
}

/// Returns the provider and its client secret. Files are read each time, so that repairing one needs no restart.
async fn current(node: &NodeHandle) -> Result<Option<(Arc<OidcProvider>, String)>, OidcError> {
    let stored = node.state().sign_in.oidc.clone();
    if let Some(provider) = stored {
        let secret = providers::open(node, provider.client_secret.as_ref()).await;
        let secret = secret.map_err(|error| OidcError::Unusable(error.message().to_owned()))?;
        return Ok(Some((provider, secret)));
    }
    match &node.config().web.oidc {
        Some(table) => Ok(Some((Arc::new(table.provider()?), table.client_secret()?))),
        None => Ok(None),
    }
}

fn report(node: &NodeHandle, error: Option<&OidcError>) {
    let problem = error.filter(|it| matches!(it, OidcError::Unusable(_)));
    (node.faults()).set(OptionalPart::Oidc, problem.map(ToString::to_string));
}

/// Keeps the alert about the provider current, also while nobody signs in.
pub(in crate::api::admin) async fn monitor(node: NodeHandle) {
    node.started().await;
    loop {
        let checked = node.state().sign_in.oidc.clone();
        let problem = check(&node).await.err();
        report(&node, problem.as_ref());
        let table = (node.config().web.oidc.as_ref()).filter(|_| checked.is_none());
        let ca_pem = table.and_then(|table| Some(table.provider().ok()?.ca_pem));
        node.faults().certificate("OIDC ca-file", ca_pem.as_deref());
        let changed = async {
            while node.state().sign_in.oidc == checked {
                tokio::time::sleep(SETTINGS_INTERVAL).await;
            }
        };
        let pause = problem.map_or(CHECK_INTERVAL, |_| RETRY_INTERVAL);
        let _ = tokio::time::timeout(pause, changed).await;
    }
}

/// Checks the provider if this node could have to verify a sign-in with it.
async fn check(node: &NodeHandle) -> Result<(), OidcError> {
    let may_verify = {
        let state = node.state();
        match state.sign_in.oidc {
            Some(_) => (state.node_named(&node.name())).is_some_and(|it| it.role.may_lead()),
            None => node.config().web.enabled,
        }
    };
    if may_verify && let Some((provider, _)) = current(node).await? {
        node.shared.oidc.check(&provider).await?;
    }
    Ok(())
}

impl AccountsService {
    pub(super) async fn oidc_set(
        &self,
        principal: &Principal,
        request: OidcSetRequest,
    ) -> Result<SignInSettings, Status> {
        let update = Update::of(request.change.as_ref());
        let change = parse_change(principal, request.change)?;
        let state = self.admin.state_for_update(&change).await?;
        if self.admin.answered(&change)?.is_some() {
            let stored = (state.sign_in.oidc.as_ref()).and_then(|it| it.client_secret.as_ref());
            let entered = request.client_secret.as_deref().map(str::trim);
            providers::check_repeated(&self.node, entered, stored).await?;
            return Ok(providers::view(&state));
        }
        // A request with only the secret changes that, and does not remove the settings.
        let unchanged = request.client_secret.is_some().then(OidcSettings::default);
        let written = request.oidc.or(unchanged);
        let provider = written.map(|it| parse(&update.apply(it, providers::view(&state).oidc)?));
        let mut provider = provider.transpose()?;
        // Sealing stores a key, which a refused request must not leave behind.
        let unsealed = SignInCommand::SetOidc(provider.clone()).into();
        (state.may_write(&unsealed)).map_err(|it| rejected(&state, &it))?;
        if let Some(provider) = &mut provider {
            if request.client_secret.is_none() {
                keep_secret(provider, state.sign_in.oidc.as_deref())?;
            }
            if !request.skip_check {
                (OidcClient::default().check(provider).await).map_err(not_saved)?;
            }
            if let Some(secret) = &request.client_secret {
                provider.client_secret =
                    providers::seal(&self.node, "client_secret", secret.trim())?;
            }
        }
        let command = SignInCommand::SetOidc(provider).into();
        self.admin.propose(&change, command).await?;
        Ok(providers::view(&self.admin.state()))
    }
}

fn not_saved(error: OidcError) -> Status {
    let message = format!(
        "the OIDC provider failed the check, so nothing was saved: {error}; correct the settings, or save them anyway with --skip-check"
    );
    status(Code::Unavailable, "E-PROVIDER", message)
}

/// Copies the stored secret, unless another server or client would receive it.
fn keep_secret(new: &mut OidcProvider, stored: Option<&OidcProvider>) -> Result<(), Status> {
    let Some(old) = stored.filter(|it| it.client_secret.is_some()) else {
        return Ok(());
    };
    if (&old.issuer, &old.ca_pem, &old.client_id) != (&new.issuer, &new.ca_pem, &new.client_id) {
        return Err(invalid(
            "client_secret: enter the secret again, or an empty one for a public client, because the issuer, its authorities or the client changed",
        ));
    }
    new.client_secret = old.client_secret.clone();
    Ok(())
}

fn parse(settings: &OidcSettings) -> Result<OidcProvider, Status> {
    let issuer = providers::text("issuer", &settings.issuer)?;
    if !web::is_secure_issuer(&issuer) || issuer.contains(['?', '#', '@', ' ']) {
        return Err(invalid(
            "issuer: expected an https:// URL without a user, query or fragment",
        ));
    }
    let client_id = providers::text("client_id", &settings.client_id)?;
    if client_id.is_empty() {
        return Err(invalid("client_id: give the client's ID at the provider"));
    }
    let scopes = settings.scopes.iter().flat_map(|it| it.split_whitespace());
    if scopes.clone().count() > SCOPES_MAX {
        return Err(invalid(format!("scopes: at most {SCOPES_MAX}")));
    }
    let scopes = scopes.map(|it| providers::text("scopes", it));
    Ok(OidcProvider {
        issuer,
        client_id,
        client_secret: None,
        ca_pem: providers::certificates(&settings.ca_pem)?,
        label: providers::text("label", &settings.label)?,
        scopes: scopes.collect::<Result<_, _>>()?,
        user_claim: providers::text("user_claim", &settings.user_claim)?,
        groups_claim: providers::text("groups_claim", &settings.groups_claim)?,
        groups: providers::groups(&settings.groups)?,
    })
}

//! Talks to the OpenID Connect provider: discovery, the authorization code flow with PKCE, and the user's claims.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_model::replicated::state::sign_in::OidcProvider;
use host_util::lock::MutexExt;
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreIdToken, CoreProviderMetadata,
};
use openidconnect::url::Url;
use openidconnect::{
    AuthType, AuthorizationCode, ClaimsVerificationError, ClientId, ClientSecret, CsrfToken,
    EndpointMaybeSet, EndpointNotSet, EndpointSet, IssuerUrl, Nonce, OAuth2TokenResponse,
    PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope, TokenResponse,
};
use proto::admin::OidcProof;
use serde_json::{Map, Value};

use super::claims::{Claims, OidcUser};
use super::config::default_scopes;
use super::error::{OidcError, unusable};
use super::http::{fetch, fetch_tokens};
use crate::error::quoted;
use crate::http_client;

/// The cache lifetime of the provider's metadata and keys, or of the failure to fetch them. Anyone can start a sign-in.
const DISCOVERY_LIFETIME: Duration = Duration::from_secs(10);
/// How long a problem that only a sign-in reveals, such as a wrong secret, is reported. The next sign-in, which would
/// clear it, may be verified by another node.
const PROBLEM_LIFETIME: Duration = Duration::from_secs(15 * 60);

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// The random values that bind a callback to the browser that started the sign-in.
pub struct Attempt {
    pub state: String,
    pub nonce: String,
    pub verifier: String,
}

/// An OpenID Connect client. Each call takes the provider's current settings, so that they can change at any time.
#[derive(Default)]
pub struct OidcClient {
    discovery: tokio::sync::Mutex<Option<Discovery>>,
    /// The problem of the last sign-in that reached the provider.
    problem: Mutex<Option<Problem>>,
}

struct Discovery {
    provider: OidcProvider,
    http: reqwest::Client,
    at: Instant,
    metadata: Result<CoreProviderMetadata, OidcError>,
}

struct Problem {
    provider: OidcProvider,
    at: Instant,
    error: OidcError,
}

impl std::fmt::Debug for OidcClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OidcClient")
    }
}

impl OidcClient {
    /// Fetches the provider's metadata and keys.
    ///
    /// # Errors
    /// If that fails, or if a recent sign-in has found these settings unusable.
    pub async fn check(&self, provider: &OidcProvider) -> Result<(), OidcError> {
        self.discover(provider).await?;
        match &*self.problem.locked() {
            Some(it) if it.provider == *provider && it.at.elapsed() < PROBLEM_LIFETIME => {
                Err(it.error.clone())
            }
            _ => Ok(()),
        }
    }

    /// Starts a sign-in, which needs no secret. Returns the provider's page, and the values for the callback.
    pub(crate) async fn begin(
        &self,
        provider: &OidcProvider,
        redirect_uri: String,
    ) -> Result<(Url, Attempt), OidcError> {
        let (_, metadata) = self.discover(provider).await?;
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let scopes = if provider.scopes.is_empty() {
            default_scopes()
        } else {
            provider.scopes.clone()
        };
        let scopes = scopes.into_iter().filter(|scope| scope != "openid");
        let (url, state, nonce) = client(provider, metadata, "", redirect_uri)?
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                CsrfToken::new_random,
                Nonce::new_random,
            )
            .add_scopes(scopes.map(Scope::new))
            .set_pkce_challenge(challenge)
            .url();
        let attempt = Attempt {
            state: state.into_secret(),
            nonce: nonce.secret().clone(),
            verifier: verifier.into_secret(),
        };
        Ok((url, attempt))
    }

    /// Redeems an authorization code, and verifies the ID token. `secret` is empty for a public client.
    ///
    /// # Errors
    /// See [`OidcError`].
    pub async fn finish(
        &self,
        provider: &OidcProvider,
        secret: &str,
        proof: &OidcProof,
    ) -> Result<OidcUser, OidcError> {
        let (http, metadata) = self.discover(provider).await?;
        let client = client(provider, metadata, secret, proof.redirect_uri.clone())?;
        let user = redeem(provider, client, http, proof).await;
        match &user {
            Err(OidcError::Refused(_)) => {}
            Err(error @ OidcError::Unusable(_)) => {
                *self.problem.locked() = Some(Problem {
                    provider: provider.clone(),
                    at: Instant::now(),
                    error: error.clone(),
                });
            }
            Ok(_) | Err(OidcError::NoRole(_) | OidcError::TooManyGroups(_)) => {
                *self.problem.locked() = None;
            }
        }
        user
    }

    async fn discover(
        &self,
        provider: &OidcProvider,
    ) -> Result<(reqwest::Client, CoreProviderMetadata), OidcError> {
        let mut discovery = self.discovery.lock().await;
        let http = match discovery.as_ref().filter(|it| it.provider == *provider) {
            Some(known) if known.at.elapsed() < DISCOVERY_LIFETIME => {
                return Ok((known.http.clone(), known.metadata.clone()?));
            }
            Some(known) => known.http.clone(),
            None => http_client_for(provider.ca_pem.clone()).await?,
        };
        let issuer =
            IssuerUrl::new(provider.issuer.clone()).map_err(|error| unusable("issuer", &error))?;
        let sender = http.clone();
        let metadata = CoreProviderMetadata::discover_async(issuer, &move |request| {
            fetch(sender.clone(), request)
        })
        .await
        .map_err(|error| unusable("discovery", &error));
        *discovery = Some(Discovery {
            provider: provider.clone(),
            http: http.clone(),
            at: Instant::now(),
            metadata: metadata.clone(),
        });
        Ok((http, metadata?))
    }
}

/// Loading the host's certificates reads many files.
async fn http_client_for(ca_pem: String) -> Result<reqwest::Client, OidcError> {
    let built = host_util::spawn_blocking(move || http_client::trusting(&ca_pem)).await;
    let built = built.map_err(|error| unusable("HTTP client", &error))?;
    built.map_err(|error| unusable("certificate authorities", &error))
}

fn client(
    provider: &OidcProvider,
    metadata: CoreProviderMetadata,
    secret: &str,
    redirect_uri: String,
) -> Result<Client, OidcError> {
    let methods = metadata.token_endpoint_auth_methods_supported();
    let auth_type =
        if methods.is_none_or(|it| it.contains(&CoreClientAuthMethod::ClientSecretBasic)) {
            AuthType::BasicAuth
        } else {
            AuthType::RequestBody
        };
    let id = ClientId::new(provider.client_id.clone());
    let secret = (!secret.is_empty()).then(|| ClientSecret::new(secret.to_owned()));
    let redirect = RedirectUrl::new(redirect_uri)
        .map_err(|error| OidcError::Refused(format!("redirect URI: {error}")))?;
    let client = CoreClient::from_provider_metadata(metadata, id, secret);
    Ok(client.set_auth_type(auth_type).set_redirect_uri(redirect))
}

async fn redeem(
    provider: &OidcProvider,
    client: Client,
    http: reqwest::Client,
    proof: &OidcProof,
) -> Result<OidcUser, OidcError> {
    let sender = http.clone();
    let tokens = client
        .exchange_code(AuthorizationCode::new(proof.code.clone()))
        .map_err(|error| unusable("token endpoint", &error))?
        .set_pkce_verifier(PkceCodeVerifier::new(proof.verifier.clone()))
        .request_async(&move |request| fetch_tokens(sender.clone(), request))
        .await
        .map_err(|error| match error {
            RequestTokenError::Request(error) => error,
            error => unusable("token response", &error),
        })?;
    // A client can ask for a code without the scope `openid`.
    let id_token = tokens
        .id_token()
        .ok_or_else(|| OidcError::Refused("the provider sent no ID token".into()))?;
    let values = verify(&client, id_token, &proof.nonce)?;
    let mut claims = Claims { provider, values };
    let is_incomplete = claims.lacks_groups() || claims.login().is_none();
    if let Some(url) = client.user_info_url().filter(|_| is_incomplete) {
        match user_info(http, url.as_str(), tokens.access_token().secret()).await {
            Ok(None) => {}
            Ok(Some(more)) => merge(&mut claims.values, more)?,
            Err(error) if claims.lacks_groups() => return Err(error),
            Err(error) => tracing::warn!(cause = error.to_string(), "cannot get a login name"),
        }
    }
    let user = claims.login().or(claims.values["sub"].as_str());
    let (user, groups) = (quoted(user.unwrap_or_default()), claims.describe_groups());
    tracing::info!(user, groups, "the OIDC provider confirmed a user");
    claims.user()
}

/// Checks the issuer, audience, authorized party, signature, expiry and nonce, and returns all claims.
fn verify(client: &Client, token: &CoreIdToken, nonce: &str) -> Result<Value, OidcError> {
    // The client must still be one of the audiences. Others, such as Zitadel's project, are checked through `azp` below.
    let verifier = (client.id_token_verifier()).set_other_audience_verifier_fn(|_| true);
    let nonce = Nonce::new(nonce.to_owned());
    let claims = token
        .claims(&verifier, &nonce)
        .map_err(|error| match error {
            ClaimsVerificationError::InvalidNonce(why) => OidcError::Refused(why),
            error => unusable("ID token", &error),
        })?;
    let is_for_client = match claims.authorized_party() {
        Some(party) => party == client.client_id(),
        None => claims.audiences().len() == 1,
    };
    if !is_for_client {
        let cause = "ID token: it has another audience or authorized party (azp) than this client";
        return Err(OidcError::Unusable(cause.into()));
    }
    // The names of the claims are configurable, so the verified token is read again as plain JSON.
    let text = token.to_string();
    let payload = URL_SAFE_NO_PAD.decode(text.split('.').nth(1).unwrap_or_default());
    let payload = payload.map_err(|error| unusable("ID token", &error))?;
    let values = serde_json::from_slice(&payload).map_err(|error| unusable("ID token", &error))?;
    Ok(Value::Object(values))
}

/// Returns `None` if the endpoint refuses the access token, as AD FS does when the token is for an application.
async fn user_info(
    http: reqwest::Client,
    url: &str,
    access_token: &str,
) -> Result<Option<Map<String, Value>>, OidcError> {
    let request = axum::http::Request::get(url)
        .header("authorization", format!("Bearer {access_token}"))
        .body(Vec::new())
        .map_err(|error| unusable("UserInfo request", &error))?;
    let response = fetch(http, request).await?;
    match response.status().as_u16() {
        200 => serde_json::from_slice(response.body())
            .map(Some)
            .map_err(|error| unusable("UserInfo response", &error)),
        400 | 401 | 403 => Ok(None),
        status => Err(OidcError::Unusable(format!(
            "the UserInfo endpoint answered {status}"
        ))),
    }
}

/// Adds the claims that the ID token lacks.
fn merge(claims: &mut Value, more: Map<String, Value>) -> Result<(), OidcError> {
    // OpenID Connect Core, section 5.3.2.
    if more.get("sub") != claims.get("sub") {
        let cause = "the UserInfo response is not about the signed-in user";
        return Err(OidcError::Unusable(cause.into()));
    }
    for (key, value) in more {
        if claims.get(&key).is_none() {
            claims[key] = value;
        }
    }
    Ok(())
}

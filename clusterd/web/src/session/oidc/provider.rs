//! Talks to the OpenID Connect provider: discovery, the authorization code flow with PKCE, and the user's claims.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreProviderMetadata,
};
use openidconnect::url::Url;
use openidconnect::{
    AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointMaybeSet,
    EndpointNotSet, EndpointSet, HttpRequest, HttpResponse, IssuerUrl, Nonce, OAuth2TokenResponse,
    PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, Scope, TokenResponse,
};
use serde_json::Value;

use super::config::{OidcConfig, OidcConfigError, is_secure};
use crate::http_client::{self, describe};

/// The cache lifetime of the provider's metadata and keys, or of the failure to fetch them. Anyone can start a sign-in.
const DISCOVERY_LIFETIME: Duration = Duration::from_secs(10);
/// The largest response from the provider.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// The provider is unreachable or misconfigured, or its response is invalid.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ProviderError(String);

fn failed(step: &str, error: &dyn std::error::Error) -> ProviderError {
    ProviderError(format!("{step}: {}", describe(error)))
}

/// The random values that bind a callback to the browser that started the sign-in.
pub struct Attempt {
    pub state: String,
    pub nonce: String,
    pub verifier: String,
}

/// A configured provider.
pub struct Oidc {
    pub(crate) config: OidcConfig,
    http: reqwest::Client,
    discovered: tokio::sync::Mutex<Option<(Instant, Result<CoreProviderMetadata, ProviderError>)>>,
}

impl Oidc {
    pub fn new(config: OidcConfig) -> Result<Oidc, OidcConfigError> {
        Ok(Oidc {
            http: http_client::build(config.ca_file.as_deref())?,
            discovered: tokio::sync::Mutex::default(),
            config,
        })
    }

    pub fn label(&self) -> &str {
        self.config.label.as_deref().unwrap_or("single sign-on")
    }

    /// Starts a sign-in. Returns the provider's page, and the values for [`Oidc::finish`].
    pub(crate) async fn begin(&self, redirect: String) -> Result<(Url, Attempt), ProviderError> {
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let scopes = self.config.scopes.iter().filter(|scope| *scope != "openid");
        let (url, state, nonce) = self
            .client(redirect)
            .await?
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                CsrfToken::new_random,
                Nonce::new_random,
            )
            .add_scopes(scopes.cloned().map(Scope::new))
            .set_pkce_challenge(challenge)
            .url();
        let attempt = Attempt {
            state: state.into_secret(),
            nonce: nonce.secret().clone(),
            verifier: verifier.into_secret(),
        };
        Ok((url, attempt))
    }

    /// Redeems the authorization code, verifies the ID token, and returns the user's claims.
    pub(crate) async fn finish(
        &self,
        redirect: String,
        code: String,
        attempt: Attempt,
    ) -> Result<Value, ProviderError> {
        let client = self.client(redirect).await?;
        let http = self.http.clone();
        let tokens = client
            .exchange_code(AuthorizationCode::new(code))
            .map_err(|error| failed("token endpoint", &error))?
            .set_pkce_verifier(PkceCodeVerifier::new(attempt.verifier))
            .request_async(&move |request| fetch(http.clone(), request))
            .await
            .map_err(|error| failed("token request", &error))?;
        let id_token = tokens
            .id_token()
            .ok_or_else(|| ProviderError("the provider sent no ID token".into()))?;
        id_token
            .claims(&client.id_token_verifier(), &Nonce::new(attempt.nonce))
            .map_err(|error| failed("ID token", &error))?;
        // The names of the claims are configurable, so the verified token is read again as plain JSON.
        let payload = id_token
            .to_string()
            .split('.')
            .nth(1)
            .map(|part| URL_SAFE_NO_PAD.decode(part));
        let mut claims = parse_claims(&payload.and_then(Result::ok).unwrap_or_default())?;
        let is_complete =
            self.config.groups_in(&claims).is_some() && self.config.user(&claims).is_some();
        if let Some(url) = client.user_info_url().filter(|_| !is_complete) {
            let request = axum::http::Request::get(url.as_str())
                .header(
                    "authorization",
                    format!("Bearer {}", tokens.access_token().secret()),
                )
                .body(Vec::new())
                .map_err(|error| failed("UserInfo request", &error))?;
            let more = parse_claims(fetch(self.http.clone(), request).await?.body())?;
            // OpenID Connect Core, section 5.3.2.
            if more["sub"] != claims["sub"] {
                return Err(ProviderError(
                    "the UserInfo response is not about the signed-in user".into(),
                ));
            }
            for (key, value) in more.as_object().into_iter().flatten() {
                if claims.get(key).is_none() {
                    claims[key] = value.clone();
                }
            }
        }
        Ok(claims)
    }

    async fn client(&self, redirect: String) -> Result<Client, ProviderError> {
        let metadata = self.metadata().await?;
        let methods = metadata.token_endpoint_auth_methods_supported();
        let auth_type =
            match methods.is_none_or(|it| it.contains(&CoreClientAuthMethod::ClientSecretBasic)) {
                true => AuthType::BasicAuth,
                false => AuthType::RequestBody,
            };
        let secret = self
            .config
            .client_secret()
            .map_err(|error| ProviderError(error.to_string()))?;
        let id = ClientId::new(self.config.client_id.clone());
        let redirect =
            RedirectUrl::new(redirect).map_err(|error| failed("redirect URI", &error))?;
        let client =
            CoreClient::from_provider_metadata(metadata, id, secret.map(ClientSecret::new));
        Ok(client.set_auth_type(auth_type).set_redirect_uri(redirect))
    }

    async fn metadata(&self) -> Result<CoreProviderMetadata, ProviderError> {
        let mut discovered = self.discovered.lock().await;
        if let Some((at, result)) = &*discovered
            && at.elapsed() < DISCOVERY_LIFETIME
        {
            return result.clone();
        }
        let issuer =
            IssuerUrl::new(self.config.issuer.clone()).map_err(|error| failed("issuer", &error))?;
        let http = self.http.clone();
        let result = CoreProviderMetadata::discover_async(issuer, &move |request| {
            fetch(http.clone(), request)
        })
        .await
        .map_err(|error| failed("discovery", &error));
        *discovered = Some((Instant::now(), result.clone()));
        result
    }
}

fn parse_claims(json: &[u8]) -> Result<Value, ProviderError> {
    let claims = serde_json::from_slice(json).map_err(|error| failed("claims", &error))?;
    Ok(Value::Object(claims))
}

async fn fetch(http: reqwest::Client, request: HttpRequest) -> Result<HttpResponse, ProviderError> {
    let broken = |error: reqwest::Error| ProviderError(describe(&error));
    let request = reqwest::Request::try_from(request).map_err(broken)?;
    if !is_secure(request.url()) {
        return Err(ProviderError(format!(
            "{} does not use HTTPS",
            request.url()
        )));
    }
    let mut received = http.execute(request).await.map_err(broken)?;
    let mut response = HttpResponse::default();
    *response.status_mut() = received.status();
    *response.headers_mut() = received.headers().clone();
    while let Some(chunk) = received.chunk().await.map_err(broken)? {
        response.body_mut().extend(chunk);
        if response.body().len() > RESPONSE_BYTES_MAX {
            return Err(ProviderError("the response is larger than 1 MiB".into()));
        }
    }
    Ok(response)
}

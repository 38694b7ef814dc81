//! Encodes and parses join, pairing and access tokens.
//!
//! Each is a prefix and the base64url form (RFC 4648 section 5, no padding) of a small JSON object. It pins the cluster's
//! root certificate by its SHA-256 fingerprint, so that a client can verify the cluster before it sends the secret.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The prefix of a join token.
const JOIN: &str = "BJ1.";
/// The prefix of an access token.
const ACCESS: &str = "BT1.";
/// The prefix of a pairing token.
const PAIRING: &str = "BP1.";
/// The longest line read, bytes.
const LINE_BYTES_MAX: usize = 4_096;
/// Bytes of a secret.
pub const SECRET_BYTES: usize = 32;
/// Addresses in a join token at most: every voter's.
pub const ADDRESSES_MAX: usize = 7;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not {what}: {why}; copy the whole token, which starts with {prefix}")]
pub struct TokenError {
    what: &'static str,
    prefix: &'static str,
    why: String,
}

/// A secret that is never shown by accident.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Encodes random bytes as a secret.
    pub fn new(bytes: &[u8; SECRET_BYTES]) -> Secret {
        Secret(URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Wraps a received secret.
    pub fn from_text(text: &str) -> Secret {
        Secret(text.to_owned())
    }

    /// Returns the text, which must be sent only to the cluster that issued it.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the SHA-256 that the cluster stores. A secret has 256 random bits, so the hash needs no salt.
    pub fn hash(&self) -> [u8; 32] {
        crate::tls::sha256(self.0.as_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// A single-use token that admits one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinToken {
    /// The cluster's id.
    pub cluster: String,
    /// The fingerprint of the cluster's root certificate, in hex.
    pub ca_sha256: String,
    /// The members' addresses, as `host:port`.
    pub addresses: Vec<String>,
    pub id: String,
    pub secret: Secret,
    /// The name of the admitted node.
    pub node: String,
    /// Milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
}

/// Authenticates a user or a program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessToken {
    /// The fingerprint of the cluster's root certificate, in hex.
    pub ca_sha256: String,
    pub id: String,
    pub secret: Secret,
}

fn line(prefix: &str, value: &impl Serialize) -> String {
    // Serializing plain data with string keys cannot fail.
    let json = serde_json::to_vec(value).unwrap_or_default();
    format!("{prefix}{}", URL_SAFE_NO_PAD.encode(json))
}

fn parse<T: DeserializeOwned>(
    what: &'static str,
    prefix: &'static str,
    line: &str,
) -> Result<T, TokenError> {
    let bad = |why: &str| TokenError {
        what,
        prefix,
        why: why.to_owned(),
    };
    let line = user_text::pasted::compact(line);
    if line.len() > LINE_BYTES_MAX {
        return Err(bad("it is too long"));
    }
    let body = line
        .strip_prefix(prefix)
        .ok_or_else(|| bad("it has the wrong prefix"))?;
    // The parsers' errors could quote the secret.
    let json = URL_SAFE_NO_PAD
        .decode(body)
        .map_err(|_| bad("it is truncated or damaged"))?;
    serde_json::from_slice(&json).map_err(|_| bad("it is truncated or damaged"))
}

fn hash(what: &'static str, prefix: &'static str, hex: &str) -> Result<[u8; 32], TokenError> {
    cluster_model::access::Sha256::try_from(hex.to_owned())
        .map(|hash| hash.0)
        .map_err(|error| TokenError {
            what,
            prefix,
            why: error.to_string(),
        })
}

impl AccessToken {
    /// Derives the code that continues this session in another origin. The code does not reveal the token.
    pub fn handover_code(&self) -> String {
        let derived = crate::tls::sha256(format!("handover:{}", self.secret.0).as_bytes());
        format!("{}.{}", self.id, Secret::new(&derived).0)
    }
}

/// Lets one cluster pair with the cluster that issued it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PairingToken {
    /// The issuing cluster's ID.
    pub cluster: String,
    /// The fingerprint of its root certificate, in hex.
    pub ca_sha256: String,
    /// The addresses of its voters.
    pub addresses: Vec<String>,
    /// The issuer's name for the other cluster.
    pub name: String,
    pub secret: Secret,
    /// Milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
}

impl PairingToken {
    /// The token as one line of text.
    pub fn line(&self) -> String {
        line(PAIRING, self)
    }

    /// Parses a line.
    pub fn parse(text: &str) -> Result<PairingToken, TokenError> {
        let mut token: PairingToken = parse("a pairing token", PAIRING, text)?;
        token.addresses.truncate(ADDRESSES_MAX);
        Ok(token)
    }

    /// The pinned root's fingerprint.
    pub fn root(&self) -> Result<[u8; 32], TokenError> {
        hash("a pairing token", PAIRING, &self.ca_sha256)
    }
}

impl JoinToken {
    /// Encodes the token as one line of text.
    pub fn line(&self) -> String {
        line(JOIN, self)
    }

    /// Parses a line.
    pub fn parse(text: &str) -> Result<JoinToken, TokenError> {
        let token: JoinToken = parse("a join token", JOIN, text)?;
        token.root()?;
        if token.addresses.is_empty() || token.addresses.len() > ADDRESSES_MAX {
            return Err(TokenError {
                what: "a join token",
                prefix: JOIN,
                why: "it contains no usable list of node addresses".into(),
            });
        }
        Ok(token)
    }

    /// The root's fingerprint.
    pub fn root(&self) -> Result<[u8; 32], TokenError> {
        hash("a join token", JOIN, &self.ca_sha256)
    }
}

impl AccessToken {
    /// Encodes the token as one line of text.
    pub fn line(&self) -> String {
        line(ACCESS, self)
    }

    /// Parses a line.
    pub fn parse(text: &str) -> Result<AccessToken, TokenError> {
        let token: AccessToken = parse("an access token", ACCESS, text)?;
        token.root()?;
        Ok(token)
    }

    /// The root's fingerprint.
    pub fn root(&self) -> Result<[u8; 32], TokenError> {
        hash("an access token", ACCESS, &self.ca_sha256)
    }

    /// Returns the `authorization` header (RFC 6750): `Bearer <id>.<secret>`.
    pub fn bearer(&self) -> String {
        format!("Bearer {}.{}", self.id, self.secret.expose())
    }
}

/// Converts an `authorization` header with a printed token (`Bearer BT1.…`) to the form of [`AccessToken::bearer`],
/// which nodes of every release accept. The scheme is case-insensitive (RFC 9110, section 11.1).
pub fn normalize_bearer(header: &str) -> String {
    match header.trim().split_once(' ') {
        Some((scheme, value)) if scheme.eq_ignore_ascii_case("bearer") => AccessToken::parse(value)
            .map_or_else(
                |_| format!("Bearer {}", value.trim()),
                |token| token.bearer(),
            ),
        _ => header.to_owned(),
    }
}

/// Returns the ID of an access token or join token that is given whole, in an `authorization` header, or by its ID.
pub fn id_of(text: &str) -> Option<String> {
    const ID_DIGITS: usize = 20;
    let text = text.trim().trim_start_matches("Bearer ");
    let id = (AccessToken::parse(text).map(|token| token.id))
        .or_else(|_| JoinToken::parse(text).map(|token| token.id))
        .unwrap_or_else(|_| {
            text.split('.')
                .next()
                .unwrap_or_default()
                .to_ascii_lowercase()
        });
    (id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(id)
}

/// Whether a text contains the start of a printed token of any kind.
pub fn contains_token(text: &str) -> bool {
    // Every token's JSON starts with `{"c`.
    const ENCODED_START: &str = "eyJj";
    text.match_indices(ENCODED_START).any(|(at, _)| {
        [ACCESS, JOIN, PAIRING]
            .iter()
            .any(|prefix| text[..at].ends_with(*prefix))
    })
}

/// Reads what [`AccessToken::bearer`] wrote.
pub fn parse_bearer(header: &str) -> Option<(&str, Secret)> {
    let (id, secret) = header.strip_prefix("Bearer ")?.split_once('.')?;
    let fits = |text: &str| {
        !text.is_empty()
            && text.len() <= 128
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    (fits(id) && fits(secret)).then(|| (id, Secret::from_text(secret)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            cluster: "c".into(),
            ca_sha256: "ab".repeat(32),
            addresses: vec!["10.0.0.1:7440".into()],
            id: "j1".into(),
            secret: Secret::new(&[7; SECRET_BYTES]),
            node: "n4".into(),
            expires_at_ms: 5,
        }
    }

    #[test]
    fn parse_errors_never_quote_the_secret() {
        let line = token().line();
        assert_eq!(JoinToken::parse(&format!("  {line}\n")), Ok(token()));
        let wrapped = format!("\u{200b}\"{}\r\n  {}\"", &line[..72], &line[72..]);
        assert_eq!(JoinToken::parse(&wrapped), Ok(token()));
        let secret = token().secret.expose().to_owned();
        for cut in [0, 3, 4, 20, line.len() - 1] {
            let error = JoinToken::parse(&line[..cut]).unwrap_err().to_string();
            assert!(
                error.contains("BJ1.") && !error.contains(&secret),
                "{error}"
            );
        }
        assert!(JoinToken::parse(&"BJ1.".repeat(2_000)).is_err());
        assert!(AccessToken::parse(&line).is_err(), "another kind of token");
    }

    #[test]
    fn a_secret_is_not_shown() {
        let shown = format!("{:?}", token());
        assert!(!shown.contains(token().secret.expose()), "{shown}");
    }

    #[test]
    fn a_pasted_token_is_recognized_and_yields_its_id() {
        let token = AccessToken {
            ca_sha256: "ab".repeat(32),
            id: "0f".repeat(10),
            secret: Secret::new(&[9; SECRET_BYTES]),
        };
        let line = token.line();
        for text in [
            format!(" {line}\n"),
            format!("Bearer {line}"),
            token.bearer(),
            token.id.to_uppercase(),
        ] {
            assert_eq!(id_of(&text).as_ref(), Some(&token.id));
        }
        for text in ["", &line[..line.len() - 2], token.secret.expose()] {
            assert_eq!(id_of(text), None);
        }
        assert!(contains_token(&format!("leaked: {line}")));
        assert!(!contains_token("BT1.raw"));
    }

    #[test]
    fn only_valid_bearer_headers_parse() {
        let token = AccessToken {
            ca_sha256: "ab".repeat(32),
            id: "t9".into(),
            secret: Secret::new(&[9; SECRET_BYTES]),
        };
        let header = token.bearer();
        let (id, secret) = parse_bearer(&header).unwrap();
        assert_eq!((id, secret), ("t9", token.secret.clone()));
        for bad in [
            "",
            "Bearer ",
            "Bearer x",
            "Bearer .y",
            "Basic a.b",
            "Bearer a b.c",
        ] {
            assert!(parse_bearer(bad).is_none(), "{bad}");
        }
    }
}

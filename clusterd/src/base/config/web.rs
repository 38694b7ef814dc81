//! The configuration of the REST API and the web console.

use std::path::PathBuf;

use web::OidcConfig;

use super::{Config, ConfigError};
use crate::base::clock::Clock;
use crate::base::option_types::{OwnCertificate, tls_names};

/// The checked options of the HTTPS server.
#[derive(Clone, Debug)]
pub struct WebConfig {
    /// Whether the node serves HTTPS beside gRPC.
    pub enabled: bool,
    /// The certificate that replaces the node's for HTTPS.
    pub certificate: Option<OwnCertificate>,
    /// The identity provider for sign-in.
    pub oidc: Option<OidcConfig>,
}

impl WebConfig {
    pub(super) fn new(
        enabled: Option<bool>,
        certificate: (Option<PathBuf>, Option<PathBuf>),
        oidc: Option<OidcConfig>,
    ) -> Result<WebConfig, ConfigError> {
        let certificate = match certificate {
            (None, None) => None,
            (Some(chain), Some(key)) => Some(OwnCertificate { chain, key }),
            (Some(_), None) => return Err(invalid("web-key", "required with web-certificate")),
            (None, Some(_)) => return Err(invalid("web-certificate", "required with web-key")),
        };
        Ok(WebConfig {
            enabled: enabled.unwrap_or(true),
            certificate,
            oidc,
        })
    }

    /// Checks the files that the options name. The daemon only warns about these: if it refused to start, its node
    /// would lose its lease and its VMs.
    pub fn check(&self) -> Result<(), ConfigError> {
        if let Some(certificate) = &self.certificate {
            certificate
                .load()
                .map_err(|error| invalid("web-certificate", error))?;
            let now_ms = Clock::default().wall_ms();
            if let Some(expired) = certificate.validity().filter(|it| it.ends_at_ms <= now_ms) {
                let at = proto::instant::utc(expired.ends_at_ms);
                let problem = format!("the certificate expired at {at}; renew it");
                return Err(invalid("web-certificate", problem));
            }
        }
        Ok(self.oidc.as_ref().map_or(Ok(()), OidcConfig::check)?)
    }
}

pub(super) fn tls_names(names: Vec<String>) -> Result<Vec<String>, ConfigError> {
    if names.len() > tls_names::EXTRA_NAMES_MAX {
        return Err(invalid(
            "tls-names",
            format!("at most {} names", tls_names::EXTRA_NAMES_MAX),
        ));
    }
    let check = |name: String| {
        let bare = name.trim().trim_matches(['[', ']']).trim_end_matches('.');
        if tls_names::is_valid(bare) {
            Ok(bare.to_ascii_lowercase())
        } else {
            Err(invalid(
                "tls-names",
                format!("{name:?} is not a DNS name or IP address; omit any port or wildcard"),
            ))
        }
    };
    names.into_iter().map(check).collect()
}

fn invalid(flag: &'static str, problem: impl ToString) -> ConfigError {
    ConfigError::Value {
        flag,
        problem: problem.to_string(),
    }
}

impl Config {
    /// The names in a voter's certificate.
    pub(crate) fn certificate_names(&self) -> Vec<String> {
        [
            tls_names::basic(self.name.as_str(), &self.advertise),
            self.tls_names.clone(),
        ]
        .concat()
    }

    /// The host and port in sign-in links: the first of `tls-names`, or else the advertised address.
    pub(crate) fn web_address(&self) -> String {
        let port = self.advertise.rsplit(':').next().unwrap_or_default();
        match self.tls_names.first() {
            Some(name) if name.contains(':') => format!("[{name}]:{port}"),
            Some(name) => format!("{name}:{port}"),
            None => self.advertise.clone(),
        }
    }
}

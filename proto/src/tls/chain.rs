//! Verifies a certificate chain against one cluster's roots.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error, OtherError, RootCertStore};
use webpki::KeyUsage;

use super::{CHAIN_MAX, Identity};

/// For which side of a connection a certificate is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The accepting side's.
    Server,
    /// The connecting side's.
    Client,
}

pub(super) fn wrong(why: impl Into<String>) -> Error {
    let why: String = why.into();
    let cause: Arc<dyn std::error::Error + Send + Sync> =
        Arc::from(Box::<dyn std::error::Error + Send + Sync>::from(why));
    Error::InvalidCertificate(CertificateError::Other(OtherError(cause)))
}

pub(super) fn check(
    leaf: &CertificateDer<'_>,
    above: &[CertificateDer<'_>],
    roots: &RootCertStore,
    usage: Usage,
    now: UnixTime,
) -> Result<Identity, Error> {
    if above.len() >= CHAIN_MAX {
        return Err(wrong("its chain is too long"));
    }
    let parsed = webpki::EndEntityCert::try_from(leaf).map_err(|error| wrong(error.to_string()))?;
    let usage = match usage {
        Usage::Server => KeyUsage::server_auth(),
        Usage::Client => KeyUsage::client_auth(),
    };
    parsed
        .verify_for_usage(
            webpki::ALL_VERIFICATION_ALGS,
            &roots.roots,
            above,
            now,
            usage,
            None,
            None,
        )
        .map_err(|error| match error {
            webpki::Error::CertExpired { .. } => {
                Error::InvalidCertificate(CertificateError::Expired)
            }
            webpki::Error::CertNotValidYet { .. } => {
                Error::InvalidCertificate(CertificateError::NotValidYet)
            }
            webpki::Error::UnknownIssuer => {
                Error::InvalidCertificate(CertificateError::UnknownIssuer)
            }
            other => wrong(other.to_string()),
        })?;
    Identity::of(leaf).map_err(|error| wrong(error.to_string()))
}

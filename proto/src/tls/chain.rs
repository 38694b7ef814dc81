//! Verifies a certificate chain against one cluster's roots.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error, OtherError, RootCertStore};
use webpki::KeyUsage;

use super::{CHAIN_MAX, Identity};

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Server,
    Client,
}

pub(super) fn invalid_certificate(why: impl Into<String>) -> Error {
    let why: String = why.into();
    let cause: Arc<dyn std::error::Error + Send + Sync> =
        Arc::from(Box::<dyn std::error::Error + Send + Sync>::from(why));
    Error::InvalidCertificate(CertificateError::Other(OtherError(cause)))
}

pub(super) fn check(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &RootCertStore,
    usage: Usage,
    now: UnixTime,
) -> Result<Identity, Error> {
    if intermediates.len() >= CHAIN_MAX {
        return Err(invalid_certificate("its chain is too long"));
    }
    let parsed = webpki::EndEntityCert::try_from(leaf)
        .map_err(|error| invalid_certificate(error.to_string()))?;
    let usage = match usage {
        Usage::Server => KeyUsage::server_auth(),
        Usage::Client => KeyUsage::client_auth(),
    };
    parsed
        .verify_for_usage(
            webpki::ALL_VERIFICATION_ALGS,
            &roots.roots,
            intermediates,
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
            other => invalid_certificate(other.to_string()),
        })?;
    Identity::of(leaf).map_err(|error| invalid_certificate(error.to_string()))
}

//! Verifies that a peer presents the announced certificate and signs this handshake with its key.
//!
//! rustls calls these verifiers on migration connections. The daemons announce each monitor's certificate fingerprint
//! to the other in advance, so no certificate authority, name or date is involved.
//!
//! The fingerprint identifies the key, and the signature proves that the peer has it. A certificate is public, so both checks are
//! always needed.

use super::{ExpectedSource, Fingerprint};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible,
    SignatureScheme,
};

/// Verifies the destination, on the source.
#[derive(Debug)]
pub struct PinnedDestination {
    pinned: Fingerprint,
    algorithms: WebPkiSupportedAlgorithms,
}

impl PinnedDestination {
    pub fn new(pinned: Fingerprint, provider: &CryptoProvider) -> PinnedDestination {
        PinnedDestination {
            pinned,
            algorithms: provider.signature_verification_algorithms,
        }
    }
}

impl ServerCertVerifier for PinnedDestination {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        reject_chain(intermediates)?;
        if Fingerprint::of(end_entity) != self.pinned {
            return Err(wrong_certificate());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(too_old())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifies the source, on the destination.
#[derive(Debug)]
pub struct PinnedSource {
    expected: ExpectedSource,
    algorithms: WebPkiSupportedAlgorithms,
}

impl PinnedSource {
    pub fn new(expected: ExpectedSource, provider: &CryptoProvider) -> PinnedSource {
        PinnedSource {
            expected,
            algorithms: provider.signature_verification_algorithms,
        }
    }
}

impl ClientCertVerifier for PinnedSource {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn client_auth_mandatory(&self) -> bool {
        true
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        reject_chain(intermediates)?;
        if !self.expected.admits(&Fingerprint::of(end_entity)) {
            return Err(wrong_certificate());
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(too_old())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Rejects intermediate certificates, because a pinned certificate has no authority.
fn reject_chain(intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
    if intermediates.is_empty() {
        return Ok(());
    }
    Err(wrong_certificate())
}

/// The peer reads the alert *access denied* (RFC 8446, section 6.2).
fn wrong_certificate() -> Error {
    CertificateError::ApplicationVerificationFailure.into()
}

/// TLS 1.2 is never offered. This rejects it in case that changes.
fn too_old() -> Error {
    PeerIncompatible::Tls12NotOfferedOrEnabled.into()
}

//! Finds out which root certificate a server presents, so that the user can confirm it.

use std::sync::{Arc, OnceLock};

use proto::tls::Expect;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::{CliError, tls};

const REFUSAL: Error = Error::InvalidCertificate(CertificateError::UnknownIssuer);

/// Returns the fingerprint of the last certificate in the server's chain. Nothing about it is verified, and the
/// handshake is never completed.
pub(crate) async fn presented_root(address: &str) -> Result<[u8; 32], CliError> {
    let recorder = Arc::new(Recorder::default());
    let pinned = proto::tls::client(Expect::Root([0; 32]), None).map_err(CliError::local)?;
    let mut config = ClientConfig::clone(&pinned);
    config
        .dangerous()
        .set_certificate_verifier(recorder.clone());
    let failure = tls::handshake(address, Arc::new(config)).await.err();
    match (recorder.root.get(), failure) {
        (Some(root), _) => Ok(*root),
        (None, Some(error)) => Err(tls::refused(address, &error)),
        (None, None) => Err(CliError::Stranger("it presented no certificate".into())),
    }
}

/// Records the root, and refuses every server.
#[derive(Debug, Default)]
struct Recorder {
    root: OnceLock<[u8; 32]>,
}

impl ServerCertVerifier for Recorder {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(root) = intermediates.last() {
            self.root.get_or_init(|| proto::tls::fingerprint(root));
        }
        Err(REFUSAL)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(REFUSAL)
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(REFUSAL)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let provider = rustls::crypto::ring::default_provider();
        provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

//! Loads the administrator's certificate for HTTPS.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::base::faults::Validity;

/// The files of `web-certificate` and `web-key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnCertificate {
    /// The certificate, followed by its intermediate certificates.
    pub chain: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("cannot read {}: {source}", path.display())]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("expected a certificate in PEM format")]
    Chain,
    #[error("expected web-key to hold an unencrypted private key in PEM format")]
    Key,
    #[error("the certificate and key cannot be used together: {0}")]
    Unusable(#[from] rustls::Error),
}

impl OwnCertificate {
    /// Reads and checks both files.
    pub fn load(&self) -> Result<Arc<ServerConfig>, CertificateError> {
        let read = |path: &Path| {
            let text = user_text::file::read(path, user_text::file::CONFIG_BYTES_MAX);
            text.map(String::into_bytes)
                .map_err(|source| CertificateError::Read {
                    path: path.to_owned(),
                    source,
                })
        };
        server_config(&read(&self.chain)?, &read(&self.key)?)
    }

    /// Reads the certificate's validity period.
    pub(crate) fn validity(&self) -> Option<Validity> {
        let pem = user_text::file::read(&self.chain, user_text::file::CONFIG_BYTES_MAX);
        Validity::of_chain(&pem.ok()?)
    }

    /// Changes whenever either file is written or replaced.
    pub(crate) fn version(&self) -> String {
        let of = |path: &Path| {
            let metadata = path.metadata().ok();
            metadata.map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()))
        };
        format!("{:?}", (of(&self.chain), of(&self.key)))
    }
}

pub(crate) fn server_config(
    chain_pem: &[u8],
    key_pem: &[u8],
) -> Result<Arc<ServerConfig>, CertificateError> {
    let without_bom = |pem| <[u8]>::strip_prefix(pem, b"\xef\xbb\xbf").unwrap_or(pem);
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(without_bom(chain_pem)).collect();
    let chain = chain
        .ok()
        .filter(|chain| !chain.is_empty())
        .ok_or(CertificateError::Chain)?;
    // The parser's error may quote the key.
    let key =
        PrivateKeyDer::from_pem_slice(without_bom(key_pem)).map_err(|_| CertificateError::Key)?;
    let provider = storage_disk::tls::provider();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

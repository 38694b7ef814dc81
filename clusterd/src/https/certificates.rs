//! Chooses the certificate for HTTPS: the administrator's own, or else the node's.
//!
//! Unlike gRPC connections, these never ask for a client certificate, for which a browser would prompt its user.

use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;
use rustls::ServerConfig;

use crate::certificates::CertificateStore;
use crate::option_types::{CertificateError, OwnCertificate, server_config};

/// Follows renewals of the certificate.
pub(super) struct Certificates {
    store: CertificateStore,
    own: Option<OwnCertificate>,
    /// The last usable configuration, and the version of its source that was last tried.
    cached: Mutex<Option<(String, Arc<ServerConfig>)>>,
}

impl Certificates {
    pub(super) fn new(store: CertificateStore, own: Option<OwnCertificate>) -> Certificates {
        Certificates {
            store,
            own,
            cached: Mutex::default(),
        }
    }

    pub(super) fn current(&self) -> Result<Arc<ServerConfig>, CertificateError> {
        let node_chain = || {
            self.store
                .papers()
                .map(|papers| papers.chain_pem)
                .unwrap_or_default()
        };
        let node_config =
            || server_config(node_chain().as_bytes(), self.store.key_pem().as_bytes());
        let version = self
            .own
            .as_ref()
            .map_or_else(node_chain, OwnCertificate::version);
        let mut cached = self.cached.locked();
        if let Some((_, config)) = cached.as_ref().filter(|(known, _)| *known == version) {
            return Ok(config.clone());
        }
        let config = match self.own.as_ref().map(OwnCertificate::load) {
            None => node_config()?,
            Some(Ok(config)) => config,
            // A renewal replaces one file after the other.
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot reload web-certificate; using the previous certificate, or the node's");
                cached
                    .take()
                    .map_or_else(node_config, |(_, previous)| Ok(previous))?
            }
        };
        *cached = Some((version, config.clone()));
        Ok(config)
    }
}

//! Chooses the certificate for HTTPS: the administrator's own while it is usable, or else the node's.
//!
//! Unlike gRPC connections, these never ask for a client certificate, for which a browser would prompt its user.

use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;
use rustls::ServerConfig;

use crate::base::clock::Clock;
use crate::base::option_types::{CertificateError, OwnCertificate, server_config};
use crate::resources::certificates::CertificateStore;

/// Follows renewals of the certificate.
pub(super) struct Certificates {
    store: CertificateStore,
    own: Option<OwnCertificate>,
    loaded: Mutex<Loaded>,
    /// The node's chain, and the configuration that serves it.
    of_node: Mutex<Option<(String, Arc<ServerConfig>)>>,
}

/// The administrator's certificate.
#[derive(Default)]
struct Loaded {
    /// The version of the files that was last tried.
    version: String,
    /// The last usable configuration, and its expiry in ms since the Unix epoch.
    usable: Option<(Arc<ServerConfig>, u64)>,
}

impl Loaded {
    fn current(&mut self, own: &OwnCertificate, now_ms: u64) -> Option<Arc<ServerConfig>> {
        let version = own.version();
        if version != self.version {
            self.version = version;
            // A renewal replaces one file after the other, so the previous pair stays in use after an error.
            if let Ok(config) = own.load() {
                let ends_at_ms = own.validity().map_or(u64::MAX, |it| it.ends_at_ms);
                self.usable = Some((config, ends_at_ms));
            }
        }
        let (config, ends_at_ms) = self.usable.as_ref()?;
        (now_ms < *ends_at_ms).then(|| config.clone())
    }
}

impl Certificates {
    pub(super) fn new(store: CertificateStore, own: Option<OwnCertificate>) -> Certificates {
        Certificates {
            store,
            own,
            loaded: Mutex::default(),
            of_node: Mutex::default(),
        }
    }

    pub(super) fn current(&self) -> Result<Arc<ServerConfig>, CertificateError> {
        let now_ms = Clock::default().wall_ms();
        let own = (self.own.as_ref()).and_then(|own| self.loaded.locked().current(own, now_ms));
        own.map_or_else(|| self.node_config(), Ok)
    }

    fn node_config(&self) -> Result<Arc<ServerConfig>, CertificateError> {
        let certificates = self.store.papers();
        let chain = certificates.map(|it| it.chain_pem).unwrap_or_default();
        let mut cached = self.of_node.locked();
        if let Some((_, config)) = cached.as_ref().filter(|(known, _)| *known == chain) {
            return Ok(config.clone());
        }
        let config = server_config(chain.as_bytes(), self.store.key_pem().as_bytes())?;
        *cached = Some((chain, config.clone()));
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::faults::tests::{YEAR_2030_MS, certificate};

    #[test]
    fn the_last_usable_pair_is_served_until_it_expires() {
        let directory = tempfile::tempdir().unwrap();
        let own = OwnCertificate {
            chain: directory.path().join("chain"),
            key: directory.path().join("key"),
        };
        let mut loaded = Loaded::default();
        let mut is_served = |now_ms| loaded.current(&own, now_ms).is_some();
        assert!(!is_served(0));
        let (chain, key) = certificate(2020, 2030);
        std::fs::write(&own.chain, chain).unwrap();
        std::fs::write(&own.key, key).unwrap();
        assert!(is_served(YEAR_2030_MS - 1));
        std::fs::write(&own.key, "damaged").unwrap();
        assert!(is_served(YEAR_2030_MS - 1));
        assert!(!is_served(YEAR_2030_MS));
    }
}

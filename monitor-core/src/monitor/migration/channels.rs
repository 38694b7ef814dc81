//! Sets up TLS for the monitor's migration connections.
//!
//! The monitor uses its own key, and recognizes the peer's certificate by the fingerprint that `clusterd` passes on from the other node.
//! A destination admits nobody until a source is announced. Once that source has authenticated, it cannot be replaced,
//! because a second one would mix the memory of two VMs.

use std::sync::Arc;

use cluster_model::ids::MigrationId;
use migration_core::tls::{
    AlreadyProved, ExpectedSource, Fingerprint, SetupError, TlsAcceptor, TlsConnector,
};
use migration_core::{Acceptor, Connector, TcpConnector};

use super::super::Monitor;
use super::listeners::Listeners;
use super::{Migration, SendRequest, Side};

/// The size of a SHA-256 digest.
pub(crate) const FINGERPRINT_BYTES: usize = 32;

#[derive(Debug, thiserror::Error)]
pub enum ExpectError {
    #[error("the source's certificate fingerprint has {0} bytes, expected {FINGERPRINT_BYTES}")]
    Malformed(usize),
    #[error("this monitor is not the destination of migration {0}")]
    Unknown(MigrationId),
    #[error("cannot accept another source for this migration: {0}")]
    AlreadyProved(#[from] AlreadyProved),
}

impl Monitor {
    /// Admits only the source with this certificate. Idempotent.
    pub fn expect_source(&self, id: MigrationId, fingerprint: &[u8]) -> Result<(), ExpectError> {
        let announced = Fingerprint::try_from(fingerprint)
            .map_err(|_| ExpectError::Malformed(fingerprint.len()))?;
        match &self.lock().migration {
            Some(Migration {
                id: ours,
                side: Side::Receiving { expected, .. },
                ..
            }) if *ours == id => expected.announce(announced)?,
            _ => return Err(ExpectError::Unknown(id)),
        }
        tracing::debug!(migration = %id, source = %announced, "expecting a source");
        Ok(())
    }

    /// Creates a TLS connector to the request's destination.
    pub(super) fn connector(
        &self,
        request: &SendRequest,
    ) -> Result<Arc<dyn Connector>, SetupError> {
        let tcp = TcpConnector::new(request.addresses.clone()).calling_from(request.from.clone());
        let tls = TlsConnector::new(tcp, &self.identity, request.destination)?;
        Ok(match self.machine.rdma() {
            Some(devices) if request.by_rdma => Arc::new(tls.by_rdma(devices.clone())),
            None if request.by_rdma => {
                tracing::warn!(
                    "migrating over TCP: this host has no RDMA device, or `vmm` was built without the `rdma` feature"
                );
                Arc::new(tls)
            }
            _ => Arc::new(tls),
        })
    }

    /// Creates a TLS acceptor for the source that is announced to `expected`.
    pub(super) fn acceptor(
        &self,
        listeners: Listeners,
        expected: ExpectedSource,
    ) -> Result<Arc<dyn Acceptor>, SetupError> {
        let tls = TlsAcceptor::new(listeners, &self.identity, expected)?;
        Ok(match self.machine.rdma() {
            // RDMA is used only if the source requests it.
            Some(devices) => Arc::new(tls.by_rdma(devices.clone())),
            None => Arc::new(tls),
        })
    }
}

//! Sets up TLS for the monitor's migration connections.
//!
//! The monitor uses its own key, and recognizes the peer's certificate by the fingerprint that `clusterd` passes on from the other node.

use std::sync::Arc;

use cluster_model::ids::MigrationId;
use migration_core::tls::{
    AlreadyProved, ExpectedSource, Fingerprint, SetupError, TlsAcceptor, TlsConnector,
};
use migration_core::{Acceptor, Connector, TcpConnector};

use super::super::Monitor;
use super::listeners::Listeners;
use super::{Migration, SendRequest, Side};

/// Bytes of a fingerprint.
pub(crate) const FINGERPRINT_BYTES: usize = 32;

/// Why a destination does not expect that source.
#[derive(Debug, thiserror::Error)]
pub enum ExpectError {
    /// Not a SHA-256.
    #[error("the source's certificate fingerprint has {0} bytes, expected {FINGERPRINT_BYTES}")]
    Malformed(usize),
    /// It receives another migration, or none.
    #[error("this monitor is not the destination of migration {0}")]
    Unknown(MigrationId),
    /// Another source is there already.
    #[error("cannot accept another source for this migration: {0}")]
    AlreadyProved(#[from] AlreadyProved),
}

impl Monitor {
    /// Lets in the source with that certificate, and no other. Saying it again changes nothing.
    ///
    /// # Errors
    /// See [`ExpectError`].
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

    /// Makes sealed connections to the monitor that a request names.
    pub(super) fn connector(
        &self,
        request: &SendRequest,
    ) -> Result<Arc<dyn Connector>, SetupError> {
        let tcp = TcpConnector::new(request.addresses.clone()).calling_from(request.from.clone());
        let sealed = TlsConnector::new(tcp, &self.identity, request.destination)?;
        Ok(match self.machine.rdma() {
            Some(devices) if request.by_rdma => Arc::new(sealed.by_rdma(devices.clone())),
            None if request.by_rdma => {
                tracing::warn!(
                    "migrating over TCP: this host has no RDMA device, or `vmm` was built without the `rdma` feature"
                );
                Arc::new(sealed)
            }
            _ => Arc::new(sealed),
        })
    }

    /// Takes sealed connections from the source that `expected` is told of.
    pub(super) fn acceptor(
        &self,
        listeners: Listeners,
        expected: ExpectedSource,
    ) -> Result<Arc<dyn Acceptor>, SetupError> {
        let sealed = TlsAcceptor::new(listeners, &self.identity, expected)?;
        Ok(match self.machine.rdma() {
            // By RDMA where the source asks for it.
            Some(devices) => Arc::new(sealed.by_rdma(devices.clone())),
            None => Arc::new(sealed),
        })
    }
}

//! An in-memory certificate authority, for tests and benchmarks that run without a whole node.

use std::collections::BTreeMap;

use cluster_model::{NodeId, NodeRole};

use super::authority::{IssuingKey, RootKey, identity, new_key};
use super::{CertificateStore, CertificateStoreError, NodeCertificates, RecoveryKey};

/// The certificate authority of a temporary cluster.
#[derive(Debug)]
pub struct Authority {
    issuing: IssuingKey,
    cluster: String,
}

impl Authority {
    pub fn new() -> Result<Authority, CertificateStoreError> {
        let now_ms = now_ms();
        let recovery = RecoveryKey::new().map_err(super::authority::AuthorityError::from)?;
        let root = RootKey::make(&recovery, now_ms)?;
        Ok(Authority {
            issuing: root.issue(1, NodeId(1), now_ms)?,
            cluster: uuid::Uuid::new_v4().to_string(),
        })
    }

    /// Issues TLS credentials for a voter.
    pub fn credentials(
        &self,
        node: NodeId,
    ) -> Result<proto::tls::Credentials, CertificateStoreError> {
        let key = new_key()?;
        let identity = identity(&self.cluster, node, NodeRole::Voter);
        let public = super::authority::PublicKey::of(&key)?;
        let certified = self.issuing.certify(&identity, &public, now_ms())?;
        let pem = key.serialize_pem();
        Ok(proto::tls::Credentials::from_pem(
            &certified.chain_pem,
            &pem,
        )?)
    }

    /// Creates a node's certificate store.
    pub fn keeper(
        &self,
        node: NodeId,
        role: NodeRole,
    ) -> Result<CertificateStore, CertificateStoreError> {
        let store = CertificateStore::with_key(None, new_key()?);
        let identity = identity(&self.cluster, node, role);
        let certified = self
            .issuing
            .certify(&identity, &store.public_key()?, now_ms())?;
        store.install(NodeCertificates {
            cluster: self.cluster.clone(),
            chain_pem: certified.chain_pem,
            ends_at_ms: certified.ends_at_ms,
            generation: certified.generation,
            roots: vec![self.issuing.root_pem().to_owned()],
            foreign: BTreeMap::new(),
        })?;
        Ok(store)
    }
}

fn now_ms() -> u64 {
    host_util::clock::realtime_ns() / 1_000_000
}

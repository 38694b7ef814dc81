//! Recognizes the nodes of paired clusters.
//!
//! A node is accepted if its certificate chains to its cluster's root, or if its key is one that its cluster has listed. Nodes keep
//! their keys when the root is replaced, so the clusters can still connect afterwards, and learn the new root.

use std::sync::{Arc, RwLock};

use cluster_model::remote::Peer;
use host_util::lock::RwLockExt;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{Error, RootCertStore};

use super::chain::{Usage, check, invalid_certificate};
use super::{Identity, root_store, sha256};

/// The DER encoding of a P-256 public key, up to the point itself (RFC 5480).
const P256_HEADER: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a,
    0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];

/// The paired clusters. Clones share one list, so a change applies to the next handshake of every configuration.
#[derive(Clone, Debug, Default)]
pub struct RemoteAnchors(Arc<RwLock<Vec<Anchor>>>);

#[derive(Debug)]
struct Anchor {
    cluster: String,
    pems: Vec<String>,
    roots: Arc<RootCertStore>,
    keys: Vec<[u8; 32]>,
    revoked: Vec<[u8; 32]>,
}

/// A node of a paired cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteNode {
    /// The cluster's ID.
    pub cluster: String,
    /// The hash of its public key.
    pub key: [u8; 32],
}

impl RemoteAnchors {
    /// Replaces the list. A root that cannot be parsed is ignored.
    pub fn set<'p>(&self, peers: impl IntoIterator<Item = &'p Peer>) {
        let mut anchors = self.0.write_locked();
        let before = std::mem::take(&mut *anchors);
        for Peer {
            identity,
            revoked_keys,
            ..
        } in peers
        {
            let parse = || root_store(identity.roots.iter().map(String::as_str));
            let roots = match before.iter().find(|known| known.pems == identity.roots) {
                Some(known) => known.roots.clone(),
                None => Arc::new(parse().unwrap_or_else(|_| RootCertStore::empty())),
            };
            anchors.push(Anchor {
                cluster: identity.id.clone(),
                pems: identity.roots.clone(),
                roots,
                keys: identity
                    .nodes
                    .iter()
                    .filter_map(|it| Some(it.key?.0))
                    .collect(),
                revoked: revoked_keys.iter().map(|key| key.0).collect(),
            });
        }
    }

    /// The node that a chain names. The handshake's signature must prove that the peer has the leaf's key.
    ///
    /// # Errors
    /// If it is no node of a paired cluster.
    pub fn node(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<RemoteNode, Error> {
        let cluster = Identity::of(leaf)
            .map_err(|it| invalid_certificate(it.to_string()))?
            .cluster;
        let anchors = self.0.read_locked();
        let anchor = anchors.iter().find(|anchor| anchor.cluster == cluster);
        let anchor =
            anchor.ok_or_else(|| invalid_certificate("its cluster is not paired with this one"))?;
        let parsed = webpki::EndEntityCert::try_from(leaf)
            .map_err(|it| invalid_certificate(it.to_string()))?;
        let info = parsed.subject_public_key_info();
        let point = info.as_ref().strip_prefix(&P256_HEADER[..]);
        let key = sha256(point.ok_or_else(|| invalid_certificate("its key is not a P-256 key"))?);
        if anchor.revoked.contains(&key) {
            return Err(invalid_certificate("its node was removed from its cluster"));
        }
        if !anchor.keys.contains(&key) {
            check(leaf, intermediates, &anchor.roots, usage, now)?;
        }
        Ok(RemoteNode { cluster, key })
    }
}

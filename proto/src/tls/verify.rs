//! Verifies the peer's certificate, on both sides of a handshake.
//!
//! A chain is verified against one cluster's roots at a time, and must name a node of that same cluster. A trusted foreign
//! CA therefore cannot impersonate one of this cluster's nodes.

use std::fmt;
use std::sync::Arc;

use cluster_model::Name;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::chain::{Usage, check, invalid_certificate};
use super::remote::RemoteAnchors;
use super::{Identity, fingerprint};

/// The trusted roots: this cluster's, and those of the clusters that it trusts.
#[derive(Clone)]
pub struct Anchors {
    /// This cluster's id.
    pub cluster: String,
    /// One root, or two during a rotation.
    pub roots: Arc<RootCertStore>,
    /// Other clusters that are trusted.
    pub foreign: Vec<(Name, Arc<RootCertStore>)>,
}

impl fmt::Debug for Anchors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Anchors")
            .field("cluster", &self.cluster)
            .field("roots", &self.roots.len())
            .field("foreign", &self.foreign.len())
            .finish()
    }
}

/// An authenticated node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Member {
    /// A node of this cluster.
    Ours(Identity),
    /// A node of a cluster that is trusted under this name.
    Foreign(Name, Identity),
}

/// Selects the acceptable nodes of this cluster.
type NodeFilter = dyn Fn(&Identity) -> bool + Send + Sync;

/// The server that a client expects.
#[derive(Clone)]
pub enum Expect {
    /// A node of this cluster that the predicate accepts.
    Node(Anchors, Arc<NodeFilter>),
    /// Any node of the cluster whose root has this SHA-256 fingerprint, as a token pins it.
    Root([u8; 32]),
    /// Any node of the paired cluster with this ID.
    Remote(RemoteAnchors, String),
}

impl Anchors {
    /// Verifies a chain at time `now`, and returns its node.
    pub fn member(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Member, Error> {
        let ours = check(leaf, intermediates, &self.roots, usage, now).and_then(|identity| {
            if identity.cluster == self.cluster {
                Ok(Member::Ours(identity))
            } else {
                Err(invalid_certificate("it names a node of another cluster"))
            }
        });
        let why = match ours {
            Ok(member) => return Ok(member),
            Err(why) => why,
        };
        for (name, roots) in &self.foreign {
            if let Ok(identity) = check(leaf, intermediates, roots, usage, now)
                && identity.cluster != self.cluster
            {
                return Ok(Member::Foreign(name.clone(), identity));
            }
        }
        Err(why)
    }
}

impl Expect {
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        match self {
            Expect::Node(anchors, accepts) => {
                match anchors.member(leaf, intermediates, Usage::Server, now)? {
                    Member::Ours(identity) if accepts(&identity) => Ok(()),
                    Member::Ours(identity) => Err(invalid_certificate(format!(
                        "{} answered instead of the expected node",
                        identity.node
                    ))),
                    Member::Foreign(name, _) => Err(invalid_certificate(format!(
                        "a node of the cluster {name} answered"
                    ))),
                }
            }
            Expect::Remote(remotes, cluster) => {
                if remotes
                    .node(leaf, intermediates, Usage::Server, now)?
                    .cluster
                    == *cluster
                {
                    Ok(())
                } else {
                    Err(invalid_certificate("a node of another cluster answered"))
                }
            }
            Expect::Root(pinned) => {
                let root = intermediates
                    .iter()
                    .find(|certificate| fingerprint(certificate) == *pinned)
                    .ok_or_else(|| {
                        invalid_certificate(
                            "its certificate does not chain to the root that the token pins",
                        )
                    })?;
                let mut roots = RootCertStore::empty();
                roots.add(root.clone().into_owned())?;
                check(leaf, intermediates, &roots, Usage::Server, now).map(drop)
            }
        }
    }
}

/// The client's verifier of server certificates.
pub(super) struct ServerVerifier {
    expect: Expect,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    pub(super) fn new(expect: Expect, provider: &CryptoProvider) -> ServerVerifier {
        ServerVerifier {
            expect,
            algorithms: provider.signature_verification_algorithms,
        }
    }
}

impl fmt::Debug for ServerVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServerVerifier")
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.expect.check(end_entity, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The server's verifier of client certificates.
pub(super) struct ClientVerifier {
    anchors: Anchors,
    remotes: RemoteAnchors,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    pub(super) fn new(
        anchors: Anchors,
        remotes: RemoteAnchors,
        provider: &CryptoProvider,
    ) -> ClientVerifier {
        ClientVerifier {
            anchors,
            remotes,
            algorithms: provider.signature_verification_algorithms,
        }
    }
}

impl fmt::Debug for ClientVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientVerifier")
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        // A client without a certificate has only the rights of an anonymous caller.
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let usage = Usage::Client;
        if self
            .remotes
            .node(end_entity, intermediates, usage, now)
            .is_err()
        {
            self.anchors.member(end_entity, intermediates, usage, now)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

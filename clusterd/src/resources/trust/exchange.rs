//! The requests between nodes to join, renew a certificate and fetch the issuing key.

use std::time::Duration;

use cluster_model::access::Sha256;
use cluster_model::{ClusterState, Command, Name, NodeId, Outcome, RequestId};
use host_util::error_chain;
use proto::peer::peer_client::PeerClient;
use proto::peer::{
    Certificate, IssuingKeyReply, IssuingKeyRequest, JoinReply, JoinRequest, RenewReply,
    RenewRequest,
};
use proto::tls::{self, Expect};
use proto::token::{JoinToken, Secret};

use crate::base::clock::Clock;
use crate::base::log::{CommandError, Log, PROPOSE_TIMEOUT};
use crate::resources::certificates::authority::{AuthorityError, Certified, PublicKey, identity};
use crate::resources::certificates::{CertificateStore, NodeCertificates};
use crate::resources::net::{Caller, Credential, Dialer};

/// Covers the log entry and the certificate.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5).saturating_add(PROPOSE_TIMEOUT);

impl From<Certified> for Certificate {
    fn from(certified: Certified) -> Certificate {
        Certificate {
            chain_pem: certified.chain_pem,
            ends_at_ms: certified.ends_at_ms,
            generation: certified.generation,
        }
    }
}

impl From<Certificate> for Certified {
    fn from(certificate: Certificate) -> Certified {
        Certified {
            chain_pem: certificate.chain_pem,
            ends_at_ms: certificate.ends_at_ms,
            generation: certificate.generation,
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum IssueError {
    #[error("this node does not have the issuing key yet; try another voter")]
    NoIssuingKeyYet,
    #[error("this node does not have the issuing key; another node will be tried")]
    NoIssuingKey,
    #[error("there is no such node in the cluster; if it was removed, join it again")]
    UnknownNode,
    #[error("the cluster has a different key on record for this node")]
    DifferentKey,
    #[error("there is no cluster yet")]
    NoCluster,
    #[error("the cluster has no certificate authority")]
    NoAuthority,
    #[error("admitting a node returned {0:?}")]
    Unexpected(Outcome),
    #[error(transparent)]
    Name(#[from] cluster_model::NameError),
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    #[error(transparent)]
    Command(#[from] CommandError),
}

/// Issues a certificate if the key is the one on record for `node`.
fn certify(
    cert_store: &CertificateStore,
    state: &ClusterState,
    node: NodeId,
    (key, extra_names): (&PublicKey, &[String]),
    now_ms: u64,
) -> Result<Certified, IssueError> {
    let issuing = cert_store
        .signing(now_ms)
        .ok_or(IssueError::NoIssuingKeyYet)?;
    let known = state.nodes.get(&node).ok_or(IssueError::UnknownNode)?;
    if known.key != Some(key.hash()) {
        return Err(IssueError::DifferentKey);
    }
    let cluster = state.cluster.as_ref().ok_or(IssueError::NoCluster)?;
    issuing
        .certify_named(
            &identity(&cluster.id, node, known.role),
            &crate::base::option_types::tls_names::of(known, extra_names),
            key,
            now_ms,
        )
        .map_err(IssueError::from)
}

/// Admits a node that presents a valid join token.
pub async fn answer_join(
    log: &Log,
    cert_store: &CertificateStore,
    clock: &Clock,
    request: JoinRequest,
    from: &str,
) -> JoinReply {
    let let_in = let_in(log, cert_store, clock, request, from).await;
    let_in.unwrap_or_else(|refused| JoinReply {
        refused: refused.to_string(),
        ..JoinReply::default()
    })
}

async fn let_in(
    log: &Log,
    cert_store: &CertificateStore,
    clock: &Clock,
    request: JoinRequest,
    from: &str,
) -> Result<JoinReply, IssueError> {
    let name = Name::new(request.name)?;
    let key = PublicKey::parse(&request.public_key)?;
    // Check this first, so that the token is not spent by a node that cannot issue the certificate.
    if cert_store.issuing().is_none() {
        return Err(IssueError::NoIssuingKey);
    }
    let command = Command::JoinNode {
        token: request.token_id,
        secret_hash: Sha256(Secret::from_text(&request.secret).hash()),
        name,
        address: request.address,
        key: key.hash(),
    };
    let id = RequestId(format!("join/{}", uuid::Uuid::new_v4()));
    let (_, outcome) = log
        .propose(&log.actor(), id, command)
        .await
        .inspect_err(|error| tracing::warn!(from, %error, "refused a join request"))?;
    let Outcome::Node(node) = outcome else {
        return Err(IssueError::Unexpected(outcome));
    };
    let state = log.state();
    let authority = state
        .trust
        .authority
        .as_ref()
        .ok_or(IssueError::NoAuthority)?;
    let certified = certify(cert_store, &state, node, (&key, &[]), clock.wall_ms())?;
    Ok(JoinReply {
        node_id: node.0,
        cluster_id: log.cluster_id().to_owned(),
        refused: String::new(),
        certificate: Some(certified.into()),
        roots: authority
            .roots
            .iter()
            .map(|root| root.certificate_pem.clone())
            .collect(),
    })
}

/// Answers a node that asks for a new certificate.
pub fn answer_renew(
    cert_store: &CertificateStore,
    state: &ClusterState,
    now_ms: u64,
    request: &RenewRequest,
) -> RenewReply {
    let key = PublicKey::parse(&request.public_key).map_err(IssueError::from);
    let certified = key.and_then(|key| {
        certify(
            cert_store,
            state,
            NodeId(request.node_id),
            (&key, &request.names),
            now_ms,
        )
    });
    match certified {
        Ok(certified) => RenewReply {
            certificate: Some(certified.into()),
            refused: String::new(),
        },
        Err(refused) => RenewReply {
            certificate: None,
            refused: refused.to_string(),
        },
    }
}

/// Answers a voter that asks for the issuing key.
pub fn answer_issuing_key(
    cert_store: &CertificateStore,
    state: &ClusterState,
    request: &IssuingKeyRequest,
    caller: &Caller,
) -> IssuingKeyReply {
    let refused = |refused: &str| IssuingKeyReply {
        refused: refused.to_owned(),
        ..IssuingKeyReply::default()
    };
    let voter = match &caller.shown {
        // Use the role in the log, because the certificate's may be outdated.
        Credential::Node(identity) => state
            .nodes
            .get(&identity.node)
            .is_some_and(|node| node.role.may_lead()),
        Credential::Local { .. }
        | Credential::Foreign(_)
        | Credential::Remote(_)
        | Credential::Nothing => false,
    };
    if !voter {
        tracing::warn!(
            from = caller.from,
            "refused the issuing key to a caller that is not a voter"
        );
        return refused("only voters hold the issuing key");
    }
    match cert_store.issuing() {
        Some(key) if key.issuing.generation == request.generation => IssuingKeyReply {
            key_der: key.key_der(),
            root_pem: key.root_pem().to_owned(),
            refused: String::new(),
            intermediate_key_der: key.above().key_der.clone(),
            intermediate_pem: key.above().certificate_pem.clone(),
            intermediate_ends_at_ms: key.above().ends_at_ms,
        },
        _ => refused("this node does not hold that issuing key"),
    }
}

/// Presents a join token to each member that it names, until one returns this node's ID and certificates.
///
/// The error lists every member's refusal.
pub async fn ask_to_join(
    dialer: &Dialer,
    cert_store: &CertificateStore,
    token: &JoinToken,
    advertise: &str,
) -> Result<(NodeId, NodeCertificates), String> {
    let root = token.root().map_err(|error| error.to_string())?;
    let key = cert_store.public_key().map_err(|error| error.to_string())?;
    let config = tls::client(Expect::Root(root), None).map_err(|error| error.to_string())?;
    let mut said = Vec::new();
    for address in &token.addresses {
        let channel = dialer
            .with_config(address, config.clone())
            .map_err(|error| error.to_string())?;
        let request = JoinRequest {
            name: token.node.clone(),
            address: advertise.to_owned(),
            token_id: token.id.clone(),
            secret: token.secret.expose().to_owned(),
            public_key: key.bytes().to_vec(),
        };
        let asked =
            tokio::time::timeout(JOIN_TIMEOUT, PeerClient::new(channel).join(request)).await;
        let refused = match asked {
            Ok(Ok(reply)) => match joined(token, reply.into_inner()) {
                Ok(joined) => return Ok(joined),
                Err(error) => error.to_string(),
            },
            Ok(Err(status)) => deepest(&status),
            Err(_) => "no answer".to_owned(),
        };
        said.push(format!("{address}: {refused}"));
    }
    Err(said.join("; "))
}

#[derive(Debug, thiserror::Error)]
enum JoinReplyError {
    #[error("{0}")]
    Refused(String),
    #[error("the member admitted this node but returned no certificate")]
    NoCertificate,
    #[error("the member is not in the cluster that issued the token")]
    OtherCluster,
}

fn joined(
    token: &JoinToken,
    reply: JoinReply,
) -> Result<(NodeId, NodeCertificates), JoinReplyError> {
    if !reply.refused.is_empty() {
        return Err(JoinReplyError::Refused(reply.refused));
    }
    let certificate = reply.certificate.ok_or(JoinReplyError::NoCertificate)?;
    if reply.cluster_id != token.cluster {
        return Err(JoinReplyError::OtherCluster);
    }
    let certificates = NodeCertificates {
        cluster: reply.cluster_id,
        chain_pem: certificate.chain_pem,
        ends_at_ms: certificate.ends_at_ms,
        generation: certificate.generation,
        roots: reply.roots,
        foreign: Default::default(),
    };
    Ok((NodeId(reply.node_id), certificates))
}

/// Returns the root cause, because connection errors have several uninformative wrappers.
pub fn deepest(status: &tonic::Status) -> String {
    let cause = error_chain::iter(status).skip(1).last();
    cause.map_or_else(|| status.message().to_owned(), ToString::to_string)
}

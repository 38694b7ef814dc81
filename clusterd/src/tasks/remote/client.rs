//! Sends requests to a paired cluster.

use std::time::Duration;

use cluster_model::ClusterState;
use cluster_model::remote::{ClusterIdentity, Request, Response, printable};
use futures::stream::{FuturesUnordered, StreamExt};
use proto::peer::remote_client::RemoteClient;
use proto::peer::{PairRequest, RemoteMessage};
use proto::tls::{self, Expect};
use proto::token::PairingToken;
use tonic::transport::Channel;

use crate::resources::net::{AddressError, Dialer};

/// The size of a response. The largest are 8 MiB of a file, and a list of 100,000 VMs.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The next voter is asked too if the previous one has not answered in this time. Every request is idempotent.
const HEAD_START: Duration = Duration::from_millis(300);
/// The timeout of the requests that deliver a decision. It is short, so that they are repeated soon after a link returns.
const DECISION_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(8);

/// A paired cluster gave no response.
#[derive(Debug, thiserror::Error)]
#[error("cannot reach {cluster}: {why}")]
pub(crate) struct Unreachable {
    cluster: String,
    why: String,
}

impl Unreachable {
    pub(crate) fn new(cluster: impl Into<String>, why: impl Into<String>) -> Unreachable {
        let (cluster, why) = (cluster.into(), why.into());
        Unreachable { cluster, why }
    }
}

/// A client of one node of a paired cluster.
pub(crate) fn node_client(
    dialer: &Dialer,
    cluster: &str,
    address: &str,
) -> Result<RemoteClient<Channel>, AddressError> {
    let channel = dialer.remote_channel(cluster, address);
    Ok(RemoteClient::new(channel?).max_decoding_message_size(MESSAGE_BYTES_MAX))
}

/// Sends a request to the cluster's voters, its last known leader first, until one responds.
pub(crate) async fn exchange(
    dialer: &Dialer,
    state: &ClusterState,
    cluster: &str,
    request: &Request,
) -> Result<Response, Unreachable> {
    let unreachable = |why: String| Unreachable::new(state.remotes.label(cluster), why);
    let Some((_, peer)) = state.remotes.peer(cluster) else {
        return Err(unreachable("it is not paired with this cluster".into()));
    };
    let voters = peer.identity.nodes.iter().filter(|node| node.is_voter);
    let mut addresses: Vec<&str> = voters.map(|node| node.address.as_str()).collect();
    let leader = dialer.remote_leader(cluster);
    addresses.sort_by_key(|address| leader.as_deref() != Some(*address));
    let timeout = match request {
        Request::Commit { .. } | Request::Abort { .. } | Request::Decided { .. } => {
            DECISION_TIMEOUT
        }
        _ => TIMEOUT,
    };
    let json = serde_json::to_vec(request).map_err(|error| unreachable(error.to_string()))?;
    let (mut addresses, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
    let mut why = "it has no voter".to_owned();
    loop {
        attempts.extend(
            addresses
                .next()
                .map(|it| attempt(dialer, cluster, it, &json, timeout)),
        );
        tokio::select! {
            ended = attempts.next() => match ended {
                Some(Ok(response)) => return Ok(response),
                Some(Err(error)) => why = error.to_string(),
                None => return Err(unreachable(why)),
            },
            () = tokio::time::sleep(HEAD_START), if addresses.len() > 0 => {}
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("{address}: {cause}")]
    Failed { address: String, cause: String },
    #[error("{address} did not answer within {} s", timeout.as_secs())]
    TimedOut { address: String, timeout: Duration },
    #[error("the response of {address} cannot be read; upgrade this cluster")]
    Unreadable { address: String },
}

async fn attempt(
    dialer: &Dialer,
    cluster: &str,
    address: &str,
    json: &[u8],
    timeout: Duration,
) -> Result<Response, AttemptError> {
    let message = RemoteMessage {
        json: json.to_vec(),
        leader: String::new(),
    };
    let mut client = node_client(dialer, cluster, address)?;
    let reply = match tokio::time::timeout(timeout, client.exchange(message)).await {
        Ok(Ok(reply)) => reply.into_inner(),
        failed => {
            // A connection that has lost packets for a long time retransmits too slowly once the link is back.
            dialer.forget_remote_channel(cluster, address);
            return Err(match failed {
                Ok(Err(status)) => AttemptError::Failed {
                    address: address.to_owned(),
                    cause: describe(&status),
                },
                _ => AttemptError::TimedOut {
                    address: address.to_owned(),
                    timeout,
                },
            });
        }
    };
    dialer.set_remote_leader(cluster, reply.leader);
    let response = serde_json::from_slice(&reply.json);
    let response = response.map_err(|_| AttemptError::Unreadable {
        address: address.to_owned(),
    })?;
    let clean = |texts: &mut Vec<String>| texts.iter_mut().for_each(|text| *text = printable(text));
    Ok(match response {
        Response::Busy(why) => Response::Busy(printable(&why)),
        Response::Refused(why) => Response::Refused(printable(&why)),
        Response::Placement(mut placement) => {
            clean(&mut placement.mappings);
            clean(&mut placement.warnings);
            Response::Placement(placement)
        }
        other => other,
    })
}

/// The innermost cause of a failed call.
pub(crate) fn describe(status: &tonic::Status) -> String {
    let cause = crate::resources::trust::deepest(status);
    if cause.contains("received fatal alert") {
        "it does not accept this cluster's certificate; the pairing may have been removed there"
            .into()
    } else {
        printable(&cause)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum PairError {
    #[error(transparent)]
    Token(#[from] proto::token::TokenError),
    #[error(transparent)]
    Tls(#[from] tls::TlsError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("{}", printable(&.0.to_string()))]
    Address(#[from] AddressError),
    #[error("the reply of {address} is invalid")]
    InvalidReply { address: String },
    #[error("{}", printable(.0))]
    Refused(String),
    #[error("{}", printable(&format!("cannot reach the other cluster ({})", .0.join("; "))))]
    Unreachable(Vec<String>),
}

/// Redeems a pairing token, and returns the identity of the cluster that issued it.
///
/// # Errors
/// The other cluster's refusal, or why none of its nodes answered.
pub(crate) async fn pair(
    dialer: &Dialer,
    token: &PairingToken,
    own: &ClusterIdentity,
) -> Result<ClusterIdentity, PairError> {
    let root = token.root()?;
    let config = tls::client(Expect::Root(root), None)?;
    let request = PairRequest {
        name: token.name.clone(),
        secret: token.secret.expose().to_owned(),
        identity: serde_json::to_vec(own)?,
    };
    let mut errors = Vec::new();
    for address in &token.addresses {
        let channel = dialer.with_config(address, config.clone());
        let mut client = RemoteClient::new(channel?);
        match tokio::time::timeout(TIMEOUT, client.pair(request.clone())).await {
            Ok(Ok(reply)) if reply.get_ref().refused.is_empty() => {
                let identity = serde_json::from_slice(&reply.get_ref().identity).ok();
                let identity = identity.filter(|it: &ClusterIdentity| it.id == token.cluster);
                return identity.ok_or_else(|| PairError::InvalidReply {
                    address: address.clone(),
                });
            }
            Ok(Ok(reply)) => return Err(PairError::Refused(reply.into_inner().refused)),
            Ok(Err(status)) => errors.push(format!("{address}: {}", describe(&status))),
            Err(_) => errors.push(format!("{address} did not answer")),
        }
    }
    Err(PairError::Unreachable(errors))
}

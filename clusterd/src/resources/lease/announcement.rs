//! Tells the other nodes about an address that the log does not have yet.
//!
//! A node records its address when it registers. That needs a leader, which needs to reach the voters, so a node that has
//! moved first announces its address to its peers directly. Each reply lists the voters' addresses, so one reachable peer
//! leads to all of them. If every address has changed, `clusterd announce` supplies that one peer.
//!
//! An announcement only says where to connect. Certificates still decide which node has answered.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster_model::{ClusterState, NodeId};
use proto::peer::peer_client::PeerClient;
use proto::peer::{AnnounceReply, AnnounceRequest};
use tonic::Status;

use crate::base::identity::Identity;
use crate::base::log::Log;
use crate::resources::certificates::CertificateStore;
use crate::resources::net::Dialer;

const INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The rounds between warnings. An announcement to a reachable quorum is recorded sooner than the first.
const WARNING_ROUNDS: u64 = 10;
/// The limit on the peers of one round. It covers the old and new addresses of every voter.
const PEERS_MAX: usize = 32;
/// The longest DNS name, with a port.
const ADDRESS_BYTES_MAX: usize = 260;

/// The answer from each address.
pub(crate) type Answers = BTreeMap<String, Result<AnnounceReply, Status>>;

/// Describes the difference between this node's address and the recorded one, if any, with the remedy.
pub(crate) fn mismatch(me: &Identity, state: &ClusterState) -> Option<String> {
    let (own, address) = (state.nodes.get(&me.node)?, &me.config.advertise);
    (own.address != *address).then(|| {
        format!(
            "{} is at {address}, but the cluster has recorded {}; if the other nodes have new addresses too, run on this host: clusterd announce ADDRESS-OF-ANOTHER-NODE",
            own.name, own.address
        )
    })
}

/// Announces this node's address whenever its replica has another one.
pub(crate) async fn repeat(me: Identity, log: Log, cert_store: CertificateStore, dialer: Dialer) {
    let mut rounds = 0_u64;
    loop {
        let state = log.state();
        match mismatch(&me, &state) {
            None => rounds = 0,
            Some(problem) => {
                rounds += 1;
                if rounds.is_multiple_of(WARNING_ROUNDS) {
                    tracing::warn!("{problem}");
                }
                // Another node may have taken over this node's former address.
                let known = state.voters.iter().chain([&me.node]);
                let recorded = known.filter_map(|id| Some(state.nodes.get(id)?.address.clone()));
                let mut peers = voter_addresses(&state, &cert_store);
                peers.extend(recorded);
                peers.extend(announced(&cert_store));
                announce(&dialer, me.node, &me.config.advertise, peers).await;
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn announced(cert_store: &CertificateStore) -> Vec<String> {
    let book = cert_store.addresses();
    let all = book.announced(Instant::now());
    all.map(|(_, address)| address.clone()).collect()
}

fn voter_addresses(state: &ClusterState, cert_store: &CertificateStore) -> Vec<String> {
    let voters = state.voters.iter();
    voters.filter_map(|id| cert_store.address_of(*id)).collect()
}

/// Announces `address` to `peers`, and then to the voters that they name.
pub(crate) async fn announce(
    dialer: &Dialer,
    node: NodeId,
    address: &str,
    peers: Vec<String>,
) -> Answers {
    let request = AnnounceRequest {
        node_id: node.0,
        address: address.to_owned(),
    };
    let mut answers = call_all(dialer, &request, peers).await;
    let named = answers.values().flatten().flat_map(|reply| &reply.voters);
    let others = named.filter(|peer| !answers.contains_key(*peer));
    let others: Vec<String> = others.cloned().collect();
    answers.extend(call_all(dialer, &request, others).await);
    answers
}

async fn call_all(dialer: &Dialer, request: &AnnounceRequest, mut peers: Vec<String>) -> Answers {
    let mut seen = BTreeSet::from([request.address.clone()]);
    peers.retain(|peer| seen.insert(peer.clone()));
    peers.truncate(PEERS_MAX);
    let calls = peers.into_iter().map(|peer| async move {
        let answer = call(dialer, request.clone(), &peer).await;
        (peer, answer)
    });
    futures::future::join_all(calls).await.into_iter().collect()
}

async fn call(
    dialer: &Dialer,
    request: AnnounceRequest,
    peer: &str,
) -> Result<AnnounceReply, Status> {
    let channel = dialer.any_member(peer);
    let channel = channel.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let mut client = PeerClient::new(channel);
    match tokio::time::timeout(CALL_TIMEOUT, client.announce(request)).await {
        Ok(reply) => Ok(reply?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded("no answer in time")),
    }
}

/// Notes the address of the authenticated node `from`.
pub(crate) fn answer(
    log: &Log,
    cert_store: &CertificateStore,
    from: NodeId,
    address: String,
) -> Result<AnnounceReply, Status> {
    if address.len() > ADDRESS_BYTES_MAX || proto::address::host_port(&address).is_none() {
        return Err(Status::invalid_argument("the address is not HOST:PORT"));
    }
    if cert_store.address_of(from).as_ref() != Some(&address) {
        tracing::info!(node = %from, address, "a node announced a new address");
    }
    cert_store
        .addresses()
        .announce(from, address, Instant::now());
    Ok(AnnounceReply {
        node_id: log.raft.node().0,
        name: log.state().node_label(log.raft.node()),
        voters: voter_addresses(&log.state(), cert_store),
    })
}

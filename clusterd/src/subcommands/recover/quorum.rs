//! `clusterd recover-from-quorum-loss`: makes one surviving node the only voter.
//!
//! It modifies the files of a node whose daemon is stopped. The node's guests are paused by then, because their lease
//! is not renewed. [`cluster_model::cluster::recovery`] decides whether the recovery is allowed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use cluster_model::cluster::recovery::{self, RecoveryRefusal, Survivor};
use cluster_model::{ClusterState, Command, Name, NodeId};
use proto::peer::LogEndRequest;
use proto::peer::peer_client::PeerClient;

use crate::base::config::Config;
use crate::member::NodeError;
use crate::node::takeover::{entry, leases, leaves_out};
use crate::node::{self, claim_folder, kept_identity};
use crate::raft::{self, GroupMember, StoreError};
use crate::resources::certificates::{CertificateStore, CertificateStoreError};
use crate::resources::net::Dialer;

/// The timeout for asking a node where its log ends.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("the node in {} is not in a cluster", .0.display())]
    NoMember(PathBuf),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Keeper(#[from] CertificateStoreError),
    #[error("{0}")]
    Name(String),
    #[error(transparent)]
    NotAlone(#[from] RecoveryRefusal),
    #[error(
        "nothing has been changed yet. This node would become the only voter{knows}:\n  - changes that only {gone} had stored are lost\n  - every VM restarts, including those that are paused on this host\n  - {gone} must never be started again with the current data directories\n  to proceed, repeat the command with --confirm '{words}'"
    )]
    Unconfirmed {
        knows: String,
        gone: String,
        words: String,
    },
}

/// Makes this node the only voter of its cluster. Returns instructions for the user.
pub async fn go_on(
    config: &Config,
    gone: &[String],
    confirmed: Option<&str>,
    hosts_are_off: bool,
) -> Result<String, QuorumError> {
    let data_dir = &config.data_dir;
    let _alone = claim_folder(data_dir)?;
    let me = kept_identity(data_dir)?.ok_or_else(|| QuorumError::NoMember(data_dir.clone()))?;
    let log = data_dir.join("raft");
    let found = raft::inspect_log(&log, me)?;
    let gone = named(&found.state, gone)?;
    let dialer = Dialer::new(config.source_address(), CertificateStore::open(data_dir)?);
    let answers = ask_all(&found.state, me, &dialer).await;
    let may = |answers: &BTreeMap<NodeId, Survivor>| {
        recovery::check_recovery(&found.state, (me, found.end), &found.voters, &gone, answers)
    };
    may(&answers)?;
    let names: Vec<String> = gone
        .iter()
        .map(|&node| found.state.node_label(node))
        .collect();
    let names = names.join(" and ");
    let verb = if gone.len() == 1 { "comes" } else { "come" };
    let words = format!("{names} never {verb} back");
    if confirmed != Some(words.as_str()) {
        return Err(QuorumError::Unconfirmed {
            knows: format!(
                ", from entry {} of its Raft log{}",
                found.end.index,
                match node::put_back(data_dir)? {
                    None => String::new(),
                    Some(why) => format!(" (whose data directory may be an outdated copy: {why})"),
                }
            ),
            gone: names,
            words,
        });
    }
    let wait = leases(&found.state, hosts_are_off);
    if !wait.is_zero() {
        eprintln!(
            "waiting {} s, because VMs may still be running on {names}; if those hosts are powered off, --hosts-are-off skips the wait",
            wait.as_secs()
        );
    }
    tokio::time::sleep(wait).await;
    // A node may have returned during the wait.
    let now = ask_all(&found.state, me, &dialer).await;
    may(&recovery::asked_again(&answers, now))?;
    let own = found.state.nodes.get(&me);
    let member = GroupMember {
        name: found.state.node_label(me),
        address: own.map_or_else(|| config.advertise.clone(), |own| own.address.clone()),
    };
    let says = format!(
        "{} became the only voter at entry {}, after confirmation that {words}; changes that only they had stored are lost",
        member.name, found.end.index
    );
    let envelope = entry(
        &says,
        Command::Recover {
            gone: gone.clone(),
            heir: None,
            leaves_out: leaves_out(),
            says: says.clone(),
        },
    );
    let name = member.name.clone();
    raft::force_single_voter(&log, me, member, &envelope)?;
    // This directory is now the authoritative copy.
    node::accept_folder(data_dir)?;
    Ok(format!(
        "✔ {name} is now the only voter; start it: systemctl start clusterd\n  then: clusterctl status, and for each new host: clusterctl node add NAME\n  never use the data directories of {names} again; those hosts can rejoin with empty ones"
    ))
}

fn named(state: &ClusterState, names: &[String]) -> Result<BTreeSet<NodeId>, QuorumError> {
    let node = |text: &String| {
        let name =
            Name::new(text.as_str()).map_err(|error| QuorumError::Name(error.to_string()))?;
        let known: Vec<String> = state
            .nodes
            .values()
            .map(|node| node.name.to_string())
            .collect();
        state.node_named(&name).map(|node| node.id).ok_or_else(|| {
            QuorumError::Name(format!(
                "there is no node {name} in this cluster; its nodes are: {}",
                known.join(", ")
            ))
        })
    };
    names.iter().map(node).collect()
}

/// Whether the error comes from the node itself and not from the network.
fn refuses(status: &tonic::Status) -> bool {
    matches!(
        status.code(),
        tonic::Code::Unauthenticated | tonic::Code::PermissionDenied | tonic::Code::Unimplemented
    )
}

/// Collects the log position and leader of every other node that answers.
async fn ask_all(state: &ClusterState, me: NodeId, dialer: &Dialer) -> BTreeMap<NodeId, Survivor> {
    let others = state.nodes.values().filter(|node| node.id != me);
    let asked = others.map(|node| async move {
        let channel = dialer.channel(&node.address).ok()?;
        let mut client = PeerClient::new(channel);
        let answer = tokio::time::timeout(ASK_TIMEOUT, client.log_end(LogEndRequest {})).await;
        let survivor = match answer.ok()?.map(tonic::Response::into_inner) {
            Ok(said) => Survivor {
                end: Some(recovery::LogEnd {
                    term: said.term,
                    index: said.index,
                }),
                leader: (said.leader_id != 0).then_some(NodeId(said.leader_id)),
            },
            // The node is alive, even though it rejects this call.
            Err(status) if refuses(&status) => Survivor {
                end: None,
                leader: None,
            },
            Err(_) => return None,
        };
        Some((node.id, survivor))
    });
    futures::future::join_all(asked)
        .await
        .into_iter()
        .flatten()
        .collect()
}

//! Raft voters with durable logs and a minimal state machine, in one process.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use cluster_model::{NodeId, NodeRole};
use clusterd::raft::{self, Machine, Options, RaftHandle, Timing};
use clusterd::resources::certificates::ephemeral::Authority;
use clusterd::resources::net::{self, Dialer};
use clusterd::resources::net::{Authorizer, TlsListener};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tonic::service::Routes;

/// The timeout for each step of forming the cluster.
const PATIENCE: Duration = Duration::from_secs(10);

/// A minimal state machine, so that the log dominates the measurement.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counter {
    applied: u64,
    /// Each client's last payload, which keeps the state from being empty.
    last: BTreeMap<u64, String>,
}

/// The command that increments the counter.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Count {
    pub client: u64,
    pub filler: String,
}

impl Machine for Counter {
    type Command = Count;
    type Reply = u64;

    fn apply(&mut self, _index: u64, command: &Count) -> u64 {
        self.applied += 1;
        self.last.insert(command.client, command.filler.clone());
        self.applied
    }
}

/// A node of the cluster; its server ends when this is dropped.
pub struct Node {
    pub handle: RaftHandle<Counter>,
    address: String,
    _stop: oneshot::Sender<()>,
}

/// Starts `count` voters with their logs below `folder`. The first is the leader.
pub async fn start(folder: &Path, count: u64) -> anyhow::Result<Vec<Node>> {
    let authority = Authority::new()?;
    let mut nodes = Vec::new();
    for id in 1..=count {
        nodes.push(start_node(folder, &authority, id).await?);
    }
    let first = nodes[0].handle.clone();
    first.bootstrap("n1", &nodes[0].address).await?;
    let mut leadership = first.leadership();
    let leads = leadership.wait_for(|leadership| leadership.is_me);
    // Drop the result at once: it holds a lock that blocks leadership updates.
    let leads = matches!(tokio::time::timeout(PATIENCE, leads).await, Ok(Ok(_)));
    ensure!(leads, "no leader within {PATIENCE:?}");
    for node in &nodes[1..] {
        let id = node.handle.node();
        let name = format!("n{}", id.0);
        first.add_learner(id, &name, &node.address).await?;
        first.promote(id, PATIENCE).await?;
    }
    Ok(nodes)
}

async fn start_node(folder: &Path, authority: &Authority, id: u64) -> anyhow::Result<Node> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?.to_string();
    let options = Options {
        create: true,
        timing: Timing::default(),
        ..Options::new(NodeId(id), folder.join(format!("n{id}")))
    };
    let cert_store = authority.keeper(NodeId(id), NodeRole::Voter)?;
    let door = TlsListener::new(cert_store.clone());
    let dialer = Dialer::new(IpAddr::V4(Ipv4Addr::LOCALHOST), cert_store);
    let handle = raft::start::<Counter>(options, dialer).await?;
    let (stop, stopped) = oneshot::channel::<()>();
    let routes = Routes::new(handle.service());
    tokio::spawn(async move {
        let stopped = async move {
            // A dropped sender means stop.
            let _ = stopped.await;
        };
        // Authorize every peer with a certificate from the benchmark's CA.
        let judge: Authorizer = Arc::new(|_, _| Ok(()));
        if let Err(error) = net::serve(listener, &door, judge, routes, stopped).await {
            eprintln!("a measured node's server failed: {error}");
        }
    });
    Ok(Node {
        handle,
        address,
        _stop: stop,
    })
}

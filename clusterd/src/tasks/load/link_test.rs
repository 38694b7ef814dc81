//! Measures the speed of the migration network, for predictions in a cluster that has not migrated a VM yet.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cluster_model::cluster::links::shared_links;
use cluster_model::scheduling::forecast::Forecast;
use cluster_model::{ClusterState, Liveness, Node, NodeRole};
use futures::future::try_join_all;
use proto::peer::LinkTestRequest;
use proto::peer::peer_client::PeerClient;
use tonic::Status;
use tonic::transport::Channel;

use crate::member::Member;

/// Other work can slow a test down, so tests are repeated and the best counts. The pause between them grows fourfold.
const PAUSE_MIN: Duration = Duration::from_secs(60);
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3_600);
/// A test ends after this time or this many requests (32 MiB), so that it barely disturbs other traffic.
const DURATION_MAX: Duration = Duration::from_millis(250);
const REQUESTS_MAX: usize = 128;
const REQUEST_BYTES: usize = 256 << 10;
const IN_FLIGHT: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct LinkTest {
    bytes_s: u64,
    pause: Duration,
    next: Option<Instant>,
}

impl LinkTest {
    /// Runs a test if one is due, and returns the best result; 0: none.
    pub(super) async fn bytes_s(&mut self, member: &Member) -> u64 {
        let Some(channel) = self.due(member) else {
            return self.bytes_s;
        };
        match tokio::time::timeout(TIMEOUT, measure(channel)).await {
            Ok(Ok(bytes_s)) => self.bytes_s = self.bytes_s.max(bytes_s),
            Ok(Err(status)) => tracing::debug!(%status, "the link test failed"),
            Err(_) => tracing::debug!("the link test timed out"),
        }
        self.pause = (self.pause * 4).clamp(PAUSE_MIN, PAUSE_MAX);
        self.next = Some(Instant::now() + self.pause);
        self.bytes_s
    }

    /// Returns the connection to test, if a drain of this node would need the result.
    fn due(&self, member: &Member) -> Option<Channel> {
        let state = member.state();
        let is_due = self.next.is_none_or(|next| Instant::now() >= next)
            && state.owned_by(member.me.node).next().is_some()
            // The test would exceed the limit, which also predicts the throughput well enough.
            && state.settings.migration_bandwidth_mib_s == 0
            && !state.migrations.values().any(|it| it.is_active())
            && Forecast::of(&state).needs_link_speed();
        is_due.then(|| connection(member, &state))?
    }
}

/// Opens a separate connection to the next host, over a migration network if the cluster names any.
fn connection(member: &Member, state: &ClusterState) -> Option<Channel> {
    let me = state.nodes.get(&member.me.node)?;
    let (own, networks) = (state.addresses_of(me), state.migration_networks());
    let is_host =
        |it: &&Node| it.id != me.id && it.liveness == Liveness::Up && it.role != NodeRole::Witness;
    let peers = state.nodes.values().filter(is_host);
    let peer = peers.min_by_key(|it| (it.id < me.id, it.id))?;
    let carries_migrations = |address: &str| {
        if networks.none_named() {
            address == peer.address
        } else {
            (address.parse()).is_ok_and(|it: SocketAddr| !networks.of_host(&[it.ip()]).is_empty())
        }
    };
    let links = shared_links(state, peer, &own);
    let link = links.iter().find(|it| carries_migrations(&it.address))?;
    member.dialer.over_link(&peer.address, link).ok()
}

async fn measure(channel: Channel) -> Result<u64, Status> {
    let mut client = PeerClient::new(channel);
    // The first request pays for the handshake.
    client.link_test(LinkTestRequest::default()).await?;
    let began = Instant::now();
    let senders = (0..IN_FLIGHT).map(|_| {
        let mut client = client.clone();
        async move {
            let mut sent = 0;
            while sent < REQUESTS_MAX / IN_FLIGHT && began.elapsed() < DURATION_MAX {
                let data = vec![0; REQUEST_BYTES];
                client.link_test(LinkTestRequest { data }).await?;
                sent += 1;
            }
            Ok::<usize, Status>(sent * REQUEST_BYTES)
        }
    });
    let bytes: usize = try_join_all(senders).await?.into_iter().sum();
    Ok((bytes as f64 / began.elapsed().as_secs_f64()) as u64)
}

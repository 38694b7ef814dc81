//! Sets up redirected storage I/O through other nodes, as recorded in the cluster state
//! ([`cluster_model::storage::paths::redirects`]).
//!
//! ```text
//!  state: node 1 reaches volume v through node 3
//!   ├─ node 3: its broker admits clients that have the ticket
//!   └─ node 1: asks node 3 for the address ─► its broker (claims), its monitors (guest I/O), new monitors' configuration
//! ```
//! Every step is repeated until it takes effect, because any of these processes may have restarted.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::{ClusterState, NodeId, Volume, VolumeId};
use proto::broker::{Relay, RelayRequest, Relayed};
use proto::monitor::Way;
use proto::peer::peer_client::PeerClient;
use proto::peer::{LetThroughReply, LetThroughRequest};
use tokio::task::JoinSet;

use super::Host;
use super::broker::BrokerError;
use crate::base::config::Config;
use crate::base::log::Log;
use crate::resources::net::Dialer;

/// The interval for reapplying the configuration while any redirection is active.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval while a relay's address is still unknown.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout for requesting a relay's address.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists all redirections, each with its client node and volume.
fn redirected(
    state: &ClusterState,
) -> impl Iterator<Item = (NodeId, &Volume, &cluster_model::replicated::state::Redirect)> {
    state.volumes.values().flat_map(|volume| {
        let redirects = volume.redirected.iter();
        redirects.map(move |(node, redirect)| (*node, volume, redirect))
    })
}

/// Configures this node's relay for exactly the recorded redirections, and returns its address.
pub async fn let_through(
    me: NodeId,
    config: &Config,
    state: &ClusterState,
    host: &Host,
) -> Result<LetThroughReply, BrokerError> {
    let through_me = redirected(state).filter(|(_, _, redirect)| redirect.through == me);
    let relayed = through_me.map(|(_, volume, redirect)| Relayed {
        ticket: redirect.ticket.clone(),
        url: volume.url.clone(),
    });
    let own = config.source_address();
    let request = RelayRequest {
        relayed: relayed.collect(),
        listen: own.to_string(),
        port_first: config.migration_ports.first.into(),
        port_last: config.migration_ports.last.into(),
    };
    let offer = host.broker.relay(request).await?;
    Ok(LetThroughReply {
        port: offer.port,
        certificate: offer.certificate,
        ip: if own.is_unspecified() {
            String::new()
        } else {
            own.to_string()
        },
    })
}

/// Keeps the redirections from and through this node in line with the state.
pub async fn keep(me: NodeId, config: Arc<Config>, log: Log, host: Host, dialer: Dialer) {
    let mut state = log.raft.state();
    let mut monitors = host.monitors.table();
    let mut luns = host.broker.relays().watch_luns();
    let mut reconciler = PathReconciler {
        me,
        config,
        host,
        dialer,
        is_relaying: false,
        sent: HashMap::new(),
    };
    loop {
        let now = state.borrow_and_update().clone();
        let again = reconciler.reconcile(&now).await;
        if again.is_some() {
            // Limit the rate on a busy log, because each pass calls other nodes.
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let again = async {
            match again {
                None => std::future::pending().await,
                Some(pause) => tokio::time::sleep(pause).await,
            }
        };
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            changed = monitors.changed() => if changed.is_err() { return },
            Ok(()) = luns.changed() => {}
            () = again => {}
        }
    }
}

struct PathReconciler {
    me: NodeId,
    config: Arc<Config>,
    host: Host,
    dialer: Dialer,
    /// Whether the broker may still be admitting clients.
    is_relaying: bool,
    /// The paths that each monitor is known to have, by nonce.
    sent: HashMap<u64, Vec<Way>>,
}

impl PathReconciler {
    /// Applies the state, and returns the delay after which to repeat that even without a change.
    async fn reconcile(&mut self, state: &ClusterState) -> Option<Duration> {
        let through_me = redirected(state).any(|(_, _, redirect)| redirect.through == self.me);
        if through_me || self.is_relaying {
            let done = let_through(self.me, &self.config, state, &self.host).await;
            if let Err(error) = &done {
                tracing::warn!(%error, "cannot relay storage I/O for other nodes");
            }
            self.is_relaying = through_me || done.is_err();
        }
        let own: Vec<_> = redirected(state)
            .filter(|(node, ..)| *node == self.me)
            .collect();
        let mut offers = BTreeMap::new();
        for through in own
            .iter()
            .map(|(_, _, redirect)| redirect.through)
            .collect::<BTreeSet<_>>()
        {
            offers.insert(through, self.ask(state, through).await);
        }
        let routes = own.iter().filter_map(|(_, volume, redirect)| {
            // A node that does not answer may still be relaying, because its broker survives a daemon restart.
            let offer = offers.get(&redirect.through)?.as_ref();
            let known = self.host.broker.relays().redirect_of(volume.id);
            let relay = offer.map_or_else(
                || known.filter(|known| known.ticket == redirect.ticket),
                |(address, certificate)| {
                    Some(Relay {
                        address: address.to_string(),
                        certificate: certificate.clone(),
                        ticket: redirect.ticket.clone(),
                    })
                },
            );
            Some((volume.id, relay?))
        });
        let routes: BTreeMap<VolumeId, Relay> = routes.collect();
        let relays = self.host.broker.relays();
        let is_incomplete = routes.len() < own.len();
        relays.set(routes);
        // A LUN that is not attached yet is left out, and its disks then keep their route.
        let for_monitors = state.volumes.values().filter_map(|volume| {
            let relay = relays.to(volume.id)?;
            let route = Way {
                volume: volume.url.clone(),
                relay: relay.address,
                certificate: relay.certificate,
                ticket: relay.ticket,
            };
            Some((volume.id, route))
        });
        let for_monitors: Vec<_> = for_monitors.collect();
        if is_incomplete {
            // An incomplete list could remove a working path that an earlier daemon gave the monitors.
            return Some(RETRY_INTERVAL);
        }
        let all_updated = self.update_monitors(state, &for_monitors).await;
        (!own.is_empty() || self.is_relaying || !all_updated).then_some(POLL_INTERVAL)
    }

    /// Requests the address and certificate of a node's relay.
    async fn ask(&self, state: &ClusterState, through: NodeId) -> Option<(SocketAddr, String)> {
        let address = &state.nodes.get(&through)?.address;
        let asking = async {
            let channel = self.dialer.channel(address).ok()?;
            let mut client = PeerClient::new(channel);
            let offer = client.let_through(LetThroughRequest {}).await;
            let offer = offer
                .inspect_err(|status| tracing::warn!(%through, error = status.message(), "cannot redirect storage I/O through the node"))
                .ok()?
                .into_inner();
            let port = u16::try_from(offer.port).ok().filter(|port| *port != 0)?;
            let ip = match offer.ip.parse() {
                Ok(ip) => ip,
                Err(_) => tokio::net::lookup_host(address).await.ok()?.next()?.ip(),
            };
            Some((SocketAddr::new(ip, port), offer.certificate))
        };
        tokio::time::timeout(ASK_TIMEOUT, asking).await.ok()?
    }

    /// Sends the paths to the monitors that lack them, and returns whether all are up to date.
    async fn update_monitors(&mut self, state: &ClusterState, all: &[(VolumeId, Way)]) -> bool {
        let table = self.host.monitors.table().borrow().clone();
        self.sent.retain(|nonce, _| table.contains_key(nonce));
        let mut updates = JoinSet::new();
        for (nonce, monitor) in table.iter() {
            let routes = all
                .iter()
                .filter(|(volume, _)| state.may_know_route(monitor.vm(), *volume));
            let routes: Vec<Way> = routes.map(|(_, route)| route.clone()).collect();
            if !begin_update(&mut self.sent, *nonce, &routes) {
                continue;
            }
            let (nonce, monitor) = (*nonce, monitor.clone());
            updates.spawn(async move {
                (
                    nonce,
                    monitor.take_ways(routes.clone()).await.map(|()| routes),
                )
            });
        }
        let mut all = true;
        while let Some(sent) = updates.join_next().await {
            match sent {
                Ok((nonce, Ok(routes))) => {
                    self.sent.insert(nonce, routes);
                }
                Ok((_, Err(error))) => {
                    all = false;
                    tracing::debug!(%error, "cannot update a monitor's storage paths yet");
                }
                Err(_) => all = false,
            }
        }
        all
    }
}

/// Returns whether a monitor needs `routes`, and then forgets its old ones: a call that fails may still take effect.
fn begin_update(sent: &mut HashMap<u64, Vec<Way>>, nonce: u64, routes: &[Way]) -> bool {
    let is_needed = sent.get(&nonce).is_none_or(|known| known != routes);
    if is_needed {
        sent.remove(&nonce);
    }
    is_needed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_paths_are_sent_again_after_an_unanswered_update() {
        let mut sent = HashMap::from([(1, Vec::new())]);
        assert!(!begin_update(&mut sent, 1, &[]));
        assert!(begin_update(&mut sent, 1, &[Way::default()]));
        assert!(begin_update(&mut sent, 1, &[]));
    }
}

//! Probes each link to the peers with a small request on a connection of its own.
//!
//! A request needs no further port, and its reply reveals a failure in either direction. Nodes that do not probe each
//! other try all links when they connect.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::replicated::state::NodeAddress;
use proto::peer::LinkTestRequest;
use proto::peer::peer_client::PeerClient;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::resources::net::{Dialer, PeerLinks, large_probe};

/// After this time a probe gets a new connection, because TCP retransmits ever more slowly on the old one.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// One probe in this many is large.
const LARGE_EVERY: u32 = 12;

pub(super) struct Probes {
    dialer: Dialer,
    /// By the peer's own address.
    running: BTreeMap<String, (PeerLinks, JoinSet<()>)>,
}

impl Probes {
    pub(super) fn new(dialer: Dialer) -> Probes {
        Probes {
            dialer,
            running: BTreeMap::new(),
        }
    }

    pub(super) fn set(&mut self, peers: &BTreeMap<String, PeerLinks>) {
        (self.running).retain(|address, (known, _)| peers.get(address) == Some(known));
        for (address, peer) in peers {
            let Some(interval_ms) = peer.interval_ms else {
                continue;
            };
            self.running.entry(address.clone()).or_insert_with(|| {
                let interval = Duration::from_millis(interval_ms.into());
                let probes = (peer.links.iter()).map(|link| {
                    probe(self.dialer.clone(), address.clone(), link.clone(), interval)
                });
                (peer.clone(), probes.collect())
            });
        }
    }
}

async fn probe(dialer: Dialer, address: String, link: NodeAddress, interval: Duration) {
    while let Ok(channel) = dialer.over_link(&address, &link) {
        let mut client = PeerClient::new(channel);
        for number in (0..LARGE_EVERY).cycle() {
            let request = if number == 0 {
                large_probe()
            } else {
                LinkTestRequest::default()
            };
            let Ok(Ok(_)) = timeout(PROBE_TIMEOUT, client.link_test(request)).await else {
                break;
            };
            dialer.link_replied(&address, &link);
            sleep(interval).await;
        }
        sleep(interval).await;
    }
}

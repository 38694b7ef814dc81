//! Finds an uplink that keeps its carrier but drops frames, by exchanging full-size frames with other nodes.
//!
//! A node broadcasts a request until some answer, and then asks a few of them directly. Silence proves nothing by itself:
//! the switch may drop all untagged frames, or the other hosts may have failed. The leader therefore
//! [blames](add_failures) a node only if one that used to answer it still gets answers.
//!
//! | Bytes | Field |
//! |---|---|
//! | 14 | Ethernet header |
//! | 8 | A hash of the cluster's ID |
//! | 8 | The node that answers; 0 in a request |
//! | 1,484 | Zeroes |

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::os::fd::AsRawFd;

use cluster_model::{ClusterState, NodeId, Observed};
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{LinkAddr, bind};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};

use super::INTERVAL;

/// IEEE 802's second EtherType for local use.
const ETHER_TYPE: u16 = 0x88b6;
const FRAME_BYTES: usize = 1_514;
const PEERS_MAX: usize = 3;
/// The rounds without an answer after which the silence counts, and between broadcasts.
const SILENT_ROUNDS: u64 = 10;
/// Guests receive the broadcasts, so they become rare if no node has ever answered.
const IDLE_ROUNDS: u64 = 120;
/// The frames that one round reads. A socket's default buffer holds more, so a flood cannot pass for silence.
const FRAMES_MAX: usize = 48;

type Mac = [u8; 6];

/// A node's report on one bridge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Echo {
    /// The nodes that answered last.
    peers: BTreeSet<NodeId>,
    /// The rounds since then.
    silent_rounds: u64,
    /// The rounds with an answer since the last silence that counted.
    answered_rounds: u64,
}

/// The exchanges of this node, by the name of the bridge in the cluster.
#[derive(Default)]
pub(super) struct Exchanges(BTreeMap<String, Exchange>);

struct Exchange {
    socket: Socket,
    peers: BTreeMap<NodeId, Mac>,
    silent_rounds: u64,
    answered_rounds: u64,
}

impl Exchanges {
    /// Runs one round on bridges that are given with their local names. Blocks briefly.
    pub(super) fn round(
        &mut self,
        me: NodeId,
        cluster: &str,
        bridges: &BTreeMap<String, String>,
    ) -> io::Result<BTreeMap<String, Echo>> {
        self.0.retain(|name, _| bridges.contains_key(name));
        let mut report = BTreeMap::new();
        if bridges.is_empty() {
            return Ok(report);
        }
        let cluster = xxhash_rust::xxh3::xxh3_64(cluster.as_bytes());
        let links =
            getifaddrs()?.filter_map(|it| Some((it.interface_name, *it.address?.as_link_addr()?)));
        let links: BTreeMap<String, LinkAddr> = links.collect();
        for (name, link) in bridges
            .iter()
            .filter_map(|(name, here)| Some((name, links.get(here)?)))
        {
            let mut exchange = self.0.remove(name).map_or_else(Exchange::open, Ok)?;
            // The bridge may have been created again.
            bind(exchange.socket.as_raw_fd(), link)?;
            report.insert(
                name.clone(),
                exchange.round(me, cluster, link.addr().unwrap_or_default()),
            );
            self.0.insert(name.clone(), exchange);
        }
        Ok(report)
    }
}

impl Exchange {
    fn open() -> io::Result<Exchange> {
        let protocol = i32::from(ETHER_TYPE.to_be()).into();
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))?;
        Ok(Exchange {
            socket,
            peers: BTreeMap::new(),
            silent_rounds: 0,
            answered_rounds: 0,
        })
    }

    fn round(&mut self, me: NodeId, cluster: u64, own: Mac) -> Echo {
        let send = |to: &Mac, node: u64| {
            let mut frame = [
                &to[..],
                &own,
                &ETHER_TYPE.to_be_bytes(),
                &cluster.to_be_bytes(),
                &node.to_be_bytes(),
            ]
            .concat();
            frame.resize(FRAME_BYTES, 0);
            // A frame that cannot be sent gets no answer.
            let _ = self.socket.send(&frame);
        };
        let receive = || {
            let mut frame = [0; 30];
            (&self.socket).read(&mut frame).ok().map(|_| frame)
        };
        let frames = Vec::from_iter(std::iter::from_fn(receive).take(FRAMES_MAX));
        let (mut answers, mut is_asked) = (BTreeMap::new(), false);
        for (from, node) in frames.iter().filter_map(|frame| parse(frame, cluster)) {
            if node == 0 {
                is_asked = true;
                send(&from, me.0);
            } else if node != me.0 && answers.len() < PEERS_MAX {
                answers.insert(NodeId(node), from);
            }
        }
        if !answers.is_empty() {
            // A peer that misses a round stays, unless others take its place.
            if self.peers.len()
                + answers
                    .keys()
                    .filter(|it| !self.peers.contains_key(it))
                    .count()
                > PEERS_MAX
            {
                self.peers.clear();
            }
            self.peers.extend(answers);
            if std::mem::take(&mut self.silent_rounds) >= SILENT_ROUNDS {
                self.answered_rounds = 0;
            }
            self.answered_rounds += 1;
        } else if frames.len() < FRAMES_MAX {
            self.silent_rounds += 1;
        }
        let broadcasts = if self.peers.is_empty() {
            is_asked || self.silent_rounds % IDLE_ROUNDS == 1
        } else {
            self.silent_rounds % SILENT_ROUNDS == SILENT_ROUNDS / 2
        };
        for to in self.peers.values().chain(broadcasts.then_some(&[0xff; 6])) {
            send(to, 0);
        }
        Echo {
            peers: self.peers.keys().copied().collect(),
            silent_rounds: self.silent_rounds,
            answered_rounds: self.answered_rounds,
        }
    }
}

/// Returns the sender and the node of one of this cluster's frames.
fn parse(frame: &[u8; 30], cluster: u64) -> Option<(Mac, u64)> {
    let (from, node) = (*frame[6..].first_chunk()?, *frame.last_chunk()?);
    (frame[14..22] == cluster.to_be_bytes()).then(|| (from, u64::from_be_bytes(node)))
}

/// Marks the uplinks as down on which a node alone gets no answers.
///
/// A guest could forge this evidence, so the outage never counts as long enough for a restart.
pub(crate) fn add_failures(
    state: &ClusterState,
    observed: &mut Observed,
    echoes: &BTreeMap<NodeId, &BTreeMap<String, Echo>>,
) {
    let wait_ms = u64::from(state.settings.uplink_wait_s) * 1_000;
    for (node, load) in &mut observed.nodes {
        for (bridge, down_ms) in &mut load.uplinks {
            let of = |node: &NodeId| echoes.get(node)?.get(bridge);
            let works = |it: &&Echo| it.silent_rounds < SILENT_ROUNDS / 2;
            if let Some(own) = of(node).filter(|it| it.silent_rounds >= SILENT_ROUNDS)
                && let Some(rounds) = own
                    .peers
                    .iter()
                    .filter_map(of)
                    .filter(works)
                    .map(|it| it.answered_rounds)
                    .max()
                && rounds >= SILENT_ROUNDS
            {
                // The time in which all hosts were silent does not count.
                let silent_ms = own
                    .silent_rounds
                    .min(rounds)
                    .saturating_mul(INTERVAL.as_millis() as u64);
                down_ms.get_or_insert(silent_ms.min(wait_ms));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_whose_peers_still_get_answers_is_blamed() {
        let mut state = ClusterState::default();
        state.settings.uplink_wait_s = 30;
        let echo = |peers: &[u64], silent_rounds| {
            let peers = peers.iter().copied().map(NodeId).collect();
            BTreeMap::from([(
                "br0".to_owned(),
                Echo {
                    peers,
                    silent_rounds,
                    answered_rounds: 999,
                },
            )])
        };
        for (own, other, expected) in [
            (echo(&[2], 9), echo(&[3], 0), None),
            (echo(&[2], 10), echo(&[3], 0), Some(5_000)),
            (echo(&[2], 999), echo(&[3], 0), Some(30_000)),
            (echo(&[2], 999), echo(&[3], 999), None),
            (echo(&[], 999), echo(&[3], 0), None),
        ] {
            let mut observed = Observed::default();
            observed
                .nodes
                .entry(NodeId(1))
                .or_default()
                .uplinks
                .insert("br0".into(), None);
            add_failures(
                &state,
                &mut observed,
                &[(NodeId(1), &own), (NodeId(2), &other)].into(),
            );
            assert_eq!(observed.nodes[&NodeId(1)].uplinks["br0"], expected);
        }
    }
}

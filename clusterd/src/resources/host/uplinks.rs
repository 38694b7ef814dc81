//! Watches the uplinks of the bridges that VMs use, for the node's report.
//!
//! An uplink is a port that leads off the host, such as a NIC, a bond or a VLAN device. One working uplink is enough.

pub(crate) mod echo;
pub(super) mod netlink;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::NodeId;
use tokio::sync::watch;

use self::netlink::Link;
use super::bridges;
use crate::base::config::Config;
use crate::base::log::Log;

/// Often enough to notice a link that flaps every second or two.
const INTERVAL: Duration = Duration::from_millis(500);
/// An uplink that has returned counts as up after `uplink_wait_s`, within these limits.
const RECOVERY_S_MIN: u32 = 5;
const RECOVERY_S_MAX: u32 = 300;

/// Publishes [`cluster_model::NodeLoad::uplinks`] until the task is dropped.
pub(crate) async fn watch(
    me: NodeId,
    config: Arc<Config>,
    log: Log,
    published: watch::Sender<BTreeMap<String, Option<u64>>>,
) {
    let (mut outages, mut known) = (Outages::default(), KnownUplinks::default());
    loop {
        let (used, wait_s) = {
            let state = log.state();
            (bridges::used(&state, me), state.settings.uplink_wait_s)
        };
        let links = if used.is_empty() {
            Ok(Vec::new())
        } else {
            // The kernel blocks the request while another process reconfigures the network.
            (host_util::spawn_blocking(netlink::links).await)
                .unwrap_or_else(|error| Err(error.into()))
        };
        match links {
            Ok(links) => {
                let states = used.into_iter().filter_map(|name| {
                    let here = config.bridges.get(&name).unwrap_or(&name);
                    let is_up = known.is_up(&links, here)?;
                    Some((name, is_up))
                });
                let states = states.take(bridges::REPORTED_MAX).collect();
                let recovery_s = wait_s.clamp(RECOVERY_S_MIN, RECOVERY_S_MAX);
                let recovery = Duration::from_secs(recovery_s.into());
                published.send_replace(outages.observe(states, recovery, Instant::now()));
            }
            Err(error) => tracing::debug!(%error, "cannot list the network interfaces"),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Publishes the results of the [`echo`] exchange until the task is dropped.
pub(crate) async fn exchange_echoes(
    me: NodeId,
    config: Arc<Config>,
    log: Log,
    published: watch::Sender<BTreeMap<String, echo::Echo>>,
) {
    let mut exchanges = echo::Exchanges::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let state = log.state();
        let cluster = state
            .cluster
            .as_ref()
            .map(|it| it.id.clone())
            .unwrap_or_default();
        // Two nodes could not tell which of them has failed.
        let is_on = state.settings.uplink_wait_s > 0 && state.nodes.len() > 2;
        let used = bridges::used(&state, me)
            .into_iter()
            .filter(|_| is_on)
            .take(bridges::REPORTED_MAX);
        let used = used
            .map(|name| {
                (
                    name.clone(),
                    config.bridges.get(&name).unwrap_or(&name).clone(),
                )
            })
            .collect();
        let round =
            host_util::spawn_blocking(move || (exchanges.round(me, &cluster, &used), exchanges));
        let Ok((report, kept)) = round.await else {
            return;
        };
        let report = report.inspect_err(|error| tracing::debug!(%error, "cannot test the uplinks"));
        published.send_replace(report.unwrap_or_default());
        exchanges = kept;
    }
}

/// Lists the host's physical interfaces. A container has veth devices instead.
pub(crate) fn physical() -> Vec<String> {
    let links = netlink::links().unwrap_or_default();
    let of_kind = |kind: &str| {
        let links = links.iter().filter(|it| it.kind == kind && it.name != "lo");
        Vec::from_iter(links.map(|it| it.name.clone()))
    };
    match of_kind("") {
        names if names.is_empty() => of_kind("veth"),
        names => names,
    }
}

/// The bridges that have had an uplink, and whether one was more than a veth.
#[derive(Default)]
struct KnownUplinks(BTreeMap<String, bool>);

impl KnownUplinks {
    /// Whether a bridge has a working uplink; `None` if it is not meant to have one.
    fn is_up(&mut self, links: &[Link], name: &str) -> Option<bool> {
        let bridge = (links.iter()).find(|link| link.name == name && link.kind == "bridge");
        let Some(bridge) = bridge else {
            return self.0.contains_key(name).then_some(false);
        };
        let mut ports: Vec<&Link> = (links.iter())
            .filter(|link| link.master == Some(bridge.index))
            .filter(|link| !matches!(link.kind.as_str(), "tun" | "dummy"))
            .collect();
        // A veth most likely leads to a container. It may come and go, and would hide the failure of another uplink.
        let had_other = self.0.get(name) == Some(&true);
        let has_other = had_other || ports.iter().any(|port| port.kind != "veth");
        if has_other {
            ports.retain(|port| port.kind != "veth");
        } else if ports.is_empty() {
            return None;
        }
        self.0.insert(name.to_owned(), has_other);
        let works = |port: &&Link| port.is_enabled && port.has_carrier;
        Some(bridge.is_enabled && ports.iter().any(works))
    }
}

/// The uplinks that are down or have just returned: whether each is up, and since when.
#[derive(Default)]
struct Outages(BTreeMap<String, (bool, Instant)>);

impl Outages {
    /// Records whether each uplink is up, and returns the report.
    fn observe(
        &mut self,
        states: BTreeMap<String, bool>,
        recovery: Duration,
        now: Instant,
    ) -> BTreeMap<String, Option<u64>> {
        let before = std::mem::take(&mut self.0);
        let mut report = BTreeMap::new();
        for (bridge, is_up) in states {
            let last = before.get(&bridge);
            let unchanged = last.filter(|(was_up, _)| *was_up == is_up);
            let since = unchanged.map_or(now, |(_, since)| *since);
            if unchanged.is_none() && !is_up {
                tracing::warn!(bridge, "the uplink of a bridge is down");
            }
            let down_ms = if is_up {
                (last.is_some() && now - since < recovery).then_some(0)
            } else {
                Some(((now - since).as_millis() as u64).max(1))
            };
            if down_ms.is_some() {
                self.0.insert(bridge.clone(), (is_up, since));
            } else if last.is_some() {
                tracing::info!(bridge, "the uplink of a bridge is up again");
            }
            report.insert(bridge, down_ms);
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_is_down_when_all_its_uplinks_are() {
        let link = |kind: &str, master, has_carrier| Link {
            index: 7,
            name: kind.into(),
            alias: String::new(),
            kind: kind.into(),
            master,
            is_enabled: true,
            has_carrier,
        };
        for (ports, expected, without_ports) in [
            (&[("tun", true)][..], None, None),
            (&[("tun", true), ("", false)], Some(false), Some(false)),
            (&[("bond", false), ("vlan", true)], Some(true), Some(false)),
            (&[("", false), ("veth", true)], Some(false), Some(false)),
            (&[("veth", true)], Some(true), None),
        ] {
            let mut links = vec![link("bridge", None, true), link("", Some(8), true)];
            links.extend(ports.iter().map(|(kind, up)| link(kind, Some(7), *up)));
            let mut known = KnownUplinks::default();
            assert_eq!(known.is_up(&links, "bridge"), expected, "{ports:?}");
            assert_eq!(known.is_up(&links, "missing"), None);
            assert_eq!(known.is_up(&links[..1], "bridge"), without_ports);
            assert_eq!(known.is_up(&[], "bridge"), expected.map(|_| false));
        }
    }

    #[test]
    fn a_flapping_uplink_is_neither_up_nor_down_for_long() {
        let (mut outages, start) = (Outages::default(), Instant::now());
        let reports: Vec<Option<u64>> = (0..)
            .zip("+--+-+++".chars())
            .map(|(second, state)| {
                let states = [("br0".to_owned(), state == '+')].into();
                let now = start + Duration::from_secs(second);
                outages.observe(states, Duration::from_secs(2), now)["br0"]
            })
            .collect();
        let down = [1, 1_000, 0, 1, 0, 0].map(Some);
        assert_eq!(reports, [&[None][..], &down, &[None]].concat());
    }
}

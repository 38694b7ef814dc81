//! Finds the addresses that this host could use on the cluster networks.
//!
//! An address is remembered after it has vanished, as it may when its link goes down. That link is then reported as
//! down, and not silently dropped.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use cluster_model::cluster::links::HostAddresses;
use cluster_model::{ClusterState, NodeId};
use tokio::sync::watch;
use tonic::transport::Uri;

use crate::base::config::Config;
use crate::member::NodeHandle;
use crate::resources::host::networks::{migration_addresses, own_addresses};
use crate::resources::net;

const INTERVAL: Duration = Duration::from_secs(1);
/// Host names are resolved again after this long.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);
/// The limit on vanished addresses that are remembered in each list.
const REMEMBERED_MAX: usize = 16;

/// Publishes the host's addresses until the task is dropped.
pub(super) async fn watch(node: NodeHandle, found: watch::Sender<Option<HostAddresses>>) {
    let mut finder = Finder::default();
    loop {
        if let Some((me, state)) = node.member().map(|it| (it.me.node, it.state())) {
            let config = node.shared.config.clone();
            let search = move || (finder.find(&config, &state, me), finder);
            let Ok((addresses, returned)) = host_util::spawn_blocking(search).await else {
                return;
            };
            finder = returned;
            found.send_replace(addresses);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

#[derive(Default)]
struct Finder {
    known: HostAddresses,
    /// The settings and the storage servers that `known` is for.
    basis: (String, String, BTreeSet<String>),
    looked_up: Option<Instant>,
}

impl Finder {
    /// Returns `None` while the node's own name cannot be resolved, because any address could then be its own.
    fn find(&mut self, config: &Config, state: &ClusterState, me: NodeId) -> Option<HostAddresses> {
        let settings = &state.settings;
        if settings.cluster_networks.is_empty() && !settings.cluster_fallbacks {
            *self = Finder::default();
            return Some(HostAddresses {
                advertised: config.advertise.clone(),
                ..HostAddresses::default()
            });
        }
        let basis = (
            settings.cluster_networks.clone(),
            settings.migration_networks.clone(),
            storage_servers(state, me),
        );
        if basis != self.basis {
            *self = Finder {
                basis,
                ..Finder::default()
            };
        }
        let known = &mut self.known;
        (known.advertised, known.port) = (config.advertise.clone(), config.listen.port());
        if known.resolved.is_empty()
            || self
                .looked_up
                .is_none_or(|at| at.elapsed() >= LOOKUP_INTERVAL)
        {
            self.looked_up = Some(Instant::now());
            let resolved = config.advertise.to_socket_addrs().into_iter().flatten();
            let mut resolved: Vec<IpAddr> = resolved.map(|it| it.ip()).collect();
            if !resolved.is_empty() {
                // Behind NAT, the listen address is the same link.
                resolved.push(config.listen.ip());
            }
            update(&mut known.resolved, resolved);
            update(&mut known.storage, storage_sources(config, &self.basis.2));
        }
        update(&mut known.all, own_addresses());
        update(&mut known.migration, migration_addresses(config, state));
        (!known.resolved.is_empty()).then(|| known.clone())
    }
}

/// Puts the current addresses first, and keeps some that have vanished.
fn update(known: &mut Vec<IpAddr>, mut current: Vec<IpAddr>) {
    known.retain(|address| !current.contains(address));
    current.extend(known.iter().take(REMEMBERED_MAX));
    *known = current;
}

/// Lists the hosts of the NFS and SMB volumes that a node uses.
fn storage_servers(state: &ClusterState, me: NodeId) -> BTreeSet<String> {
    let volumes = state.volumes.values().filter(|volume| volume.reaches(me));
    let hosts = volumes.filter_map(|volume| {
        let (_, rest) = volume.url.split_once("://")?;
        let authority: Uri = rest.split('/').next()?.parse().ok()?;
        Some(authority.host()?.trim_matches(['[', ']']).to_owned())
    });
    hosts.collect()
}

fn storage_sources(config: &Config, servers: &BTreeSet<String>) -> Vec<IpAddr> {
    if !config.storage_source().is_unspecified() {
        return vec![config.storage_source()];
    }
    let resolved =
        (servers.iter()).filter_map(|host| (host.as_str(), 0).to_socket_addrs().ok()?.next());
    (resolved.filter_map(|server| net::source_towards(server.ip()).ok())).collect()
}

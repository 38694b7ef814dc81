//! Keeps this node on the cluster networks: it listens on its further addresses, records them in the log, and probes
//! the links to its peers. With one address, none of this causes any traffic.

mod host_addresses;
mod plan;
mod probes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::cluster::links;
use cluster_model::replicated::state::NodeAddress;
use cluster_model::{Command, SchedulingCommand};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::service::Routes;

use self::plan::Plan;
use self::probes::Probes;
use crate::member::NodeHandle;
use crate::resources::{net, trust};

const INTERVAL: Duration = Duration::from_millis(500);
/// The time between rounds until the node is a member.
const STARTUP_INTERVAL: Duration = Duration::from_millis(50);

/// Runs until the task is dropped. `routes` are served on the further addresses, to nodes only.
pub(super) async fn keep(node: NodeHandle, routes: Routes) {
    let config = node.shared.config.clone();
    let (found, host) = watch::channel(None);
    let mut background = JoinSet::new();
    background.spawn(host_addresses::watch(node.clone(), found));
    let mut listeners = Listeners {
        node: node.clone(),
        routes,
        open: BTreeMap::new(),
    };
    let mut probes = Probes::new(node.shared.dialer.clone());
    let mut stored = Plan::read(&config.data_dir);
    if let Some(stored) = &stored {
        // The main address already answers probes, so the peers would blame the other networks.
        listeners.set(stored.further.iter()).await;
    }
    let mut current = None;
    let (mut proposing, mut storing) = (JoinSet::new(), JoinSet::new());
    loop {
        let Some(member) = node.member() else {
            tokio::time::sleep(STARTUP_INTERVAL).await;
            continue;
        };
        let (me, state) = (member.me.node, member.state());
        let is_registered = member.lease.session_since().is_some();
        // The replica may be outdated until this daemon has reached the leader, which may take another network.
        let remembered = stored
            .as_ref()
            .filter(|it| !is_registered && it.is_of(me, &config.advertise));
        let plan = remembered
            .cloned()
            .unwrap_or_else(|| Plan::of(&state, me, member.log.raft.leader()));
        let wanted = (host.borrow().as_ref()).and_then(|host| links::own_addresses(&state, host));
        let mut wanted = wanted.filter(|_| is_registered);
        listeners
            .set(plan.further.iter().chain(wanted.iter().flatten()))
            .await;
        if let (Some(addresses), Some(known)) = (&mut wanted, state.nodes.get(&me)) {
            addresses.retain(|it| it.address == config.advertise || listeners.accepts(it));
            while proposing.try_join_next().is_some() {}
            if *addresses != state.addresses_of(known) && proposing.is_empty() {
                let addresses = addresses.clone();
                let command = Command::Scheduling(SchedulingCommand::SetAddresses {
                    node: me,
                    addresses,
                });
                let log = member.log.clone();
                proposing.spawn(async move {
                    if let Err(error) = log.propose_own(command).await {
                        tracing::debug!(%error, "cannot record this node's cluster addresses yet");
                    }
                });
            }
        }
        while storing.try_join_next().is_some() {}
        let is_worth_storing = stored.is_some() || !plan.further.is_empty();
        if is_registered && is_worth_storing && stored.as_ref() != Some(&plan) && storing.is_empty()
        {
            let (plan, directory) = (stored.insert(plan.clone()).clone(), config.data_dir.clone());
            storing.spawn_blocking(move || plan.write(&directory));
        }
        if current.as_ref() != Some(&plan) {
            member.dialer.paths().set(&plan.further, &plan.peers);
            probes.set(&plan.peers);
            current = Some(plan);
        }
        drop((member, state));
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The servers on this node's further addresses.
struct Listeners {
    node: NodeHandle,
    routes: Routes,
    /// `None` while the address cannot be bound.
    open: BTreeMap<SocketAddr, Option<DropGuard>>,
}

impl Listeners {
    fn accepts(&self, address: &NodeAddress) -> bool {
        let is_open = |it| self.is_covered(it) || self.open.get(&it).is_some_and(Option::is_some);
        address.address.parse().is_ok_and(is_open)
    }

    /// Whether the node's main listener accepts connections to an address.
    fn is_covered(&self, address: SocketAddr) -> bool {
        let listen = self.node.config().listen;
        listen == address
            || (listen.ip().is_unspecified() && (listen.is_ipv6() || address.is_ipv4()))
    }

    async fn set(&mut self, addresses: impl Iterator<Item = &NodeAddress>) {
        let further = addresses.filter(|it| it.address != self.node.config().advertise);
        let further = further.filter_map(|it| it.address.parse().ok());
        let wanted: Vec<SocketAddr> = further.filter(|it| !self.is_covered(*it)).collect();
        self.open.retain(|address, _| wanted.contains(address));
        for address in wanted {
            if self.open.get(&address).is_some_and(Option::is_some) {
                continue;
            }
            let bound = TcpListener::bind(address).await;
            if let (Err(error), false) = (&bound, self.open.contains_key(&address)) {
                tracing::warn!(%address, %error, "cannot listen on a cluster network");
            }
            let server = bound.ok().map(|listener| self.serve(listener));
            self.open.insert(address, server);
        }
    }

    fn serve(&self, listener: TcpListener) -> DropGuard {
        let (node, routes) = (self.node.clone(), self.routes.clone());
        let tls_listener = node.shared.tls_listener.clone();
        let authorizer: net::Authorizer = Arc::new(move |caller, path| {
            trust::require_node(caller, path)?;
            trust::authorize_peer(&node.state(), caller, path)
        });
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        host_util::spawn(async move {
            if let Err(error) =
                net::serve(listener, &tls_listener, authorizer, routes, stopped).await
            {
                tracing::error!(%error, "a cluster network's listener has stopped serving");
            }
        });
        stop.drop_guard()
    }
}

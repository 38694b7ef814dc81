//! Finds another cluster network for an incoming migration, when the usual one does not reach its source.

use std::net::IpAddr;
use std::time::Duration;

use cluster_model::MigrationId;
use cluster_model::cluster::links::shared_links;
use proto::peer::peer_client::PeerClient;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::executor::Executor;
use crate::resources::net::large_probe;

/// The time for a link to answer, with its TLS handshake.
const LINK_TIMEOUT: Duration = Duration::from_secs(2);

impl Executor {
    /// Returns this node's address on a working link to the source, if each of the `usual` addresses is on a failed one.
    pub(super) async fn detour(&self, id: MigrationId, usual: &[IpAddr]) -> Option<IpAddr> {
        let (state, me) = (&self.state, &self.context.me);
        let migration = self
            .migration(id)
            .filter(|it| it.remote.is_none() && it.from != me.node)?;
        let source = state.nodes.get(&migration.from)?;
        let own = state.addresses_of(state.nodes.get(&me.node)?);
        let shared = shared_links(state, source, &own);
        if shared.len() < 2 || usual.is_empty() || me.config.migration_advertise.is_some() {
            return None;
        }
        let mut links = Vec::new();
        for link in shared {
            let here = own.iter().find(|it| it.network == link.network)?;
            let resolved = timeout(LINK_TIMEOUT, lookup_host(here.address.clone())).await;
            links.push((resolved.ok()?.ok()?.next()?.ip(), link));
        }
        if !usual
            .iter()
            .all(|address| links.iter().any(|(it, _)| it == address))
        {
            return None;
        }
        links.sort_by_key(|(address, _)| !usual.contains(address));
        for (address, link) in links {
            let mut client =
                PeerClient::new(self.context.dialer.over_link(&source.address, &link).ok()?);
            if let Ok(Ok(_)) = timeout(LINK_TIMEOUT, client.link_test(large_probe())).await {
                return (!usual.contains(&address)).then_some(address);
            }
        }
        None
    }
}

//! Finds out whether a node without a lease has been removed from its cluster.
//!
//! Heartbeats go only to the last known leader, which may be gone too, and the other members never contact a removed
//! node. Every member therefore runs [`watch`]. After a removal, `main` stops the VMs and resets the node.

use std::time::Duration;

use proto::peer::LogEndRequest;
use proto::peer::peer_client::PeerClient;
use tokio_util::sync::CancellationToken;

use super::heartbeat::mark_removed;
use crate::base::clock::Clock;
use crate::base::identity::Identity;
use crate::base::log::Log;
use crate::resources::net::{self, Dialer};
use crate::resources::node_lease::Lease;

/// The pause between rounds, and the timeout of each call.
const INTERVAL: Duration = Duration::from_secs(3);

/// Asks every voter while this node has no lease, and cancels `removed` if one of them refuses it as removed.
pub(crate) async fn watch(
    me: Identity,
    log: Log,
    lease: Lease,
    clock: Clock,
    dialer: Dialer,
    removed: CancellationToken,
) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if lease.view().deadline_ns > clock.boottime_ns() {
            continue;
        }
        let state = log.state();
        let others = state.voters.iter().filter(|id| **id != me.node);
        let channels = others.filter_map(|id| dialer.channel(&state.nodes.get(id)?.address).ok());
        let calls = channels.map(|channel| async move {
            // Any call for members will do; this one changes nothing.
            let mut client = PeerClient::new(channel);
            let call = client.log_end(LogEndRequest::default());
            matches!(tokio::time::timeout(INTERVAL, call).await, Ok(Err(status)) if net::says_removed(&status))
        });
        let calls: Vec<_> = calls.collect();
        if futures::future::join_all(calls).await.contains(&true) {
            return mark_removed(&me, &removed);
        }
    }
}

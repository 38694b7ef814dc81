//! Keeps a brokered disk usable without a quorum, and checks that it still has its fencing token.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_model::ids::Token;

use super::link::{Link, Priority, dial};
use crate::dialer::Dialer;
use crate::disk::{DiskSpec, ProbeError};
use crate::lun::connection::{CallError, Connection};
use crate::lun::wire::{Failure, Request, Target};
use crate::on_demand::OnDemand;
use crate::relay::Relay;

/// The silence after which the connection for probes is replaced.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Half the time after which a broker unlocks an unused file of a LUN.
const RELOCK_INTERVAL: Duration = Duration::from_secs(5);

/// Sends probes on a connection of their own. They do not queue behind the guest's data there, and an older broker, which
/// disconnects at an unknown request, loses no write.
#[derive(Debug)]
pub(super) struct Prober {
    name: String,
    dialer: Dialer,
    connection: OnDemand<Option<Relay>, Connection>,
}

impl Prober {
    pub(super) fn new(spec: &DiskSpec, dialer: &Dialer) -> Prober {
        Prober {
            name: spec.path.to_string(),
            dialer: dialer.clone(),
            connection: OnDemand::default(),
        }
    }

    pub(super) async fn probe(&self, link: &Link, token: Token) -> Result<Token, ProbeError> {
        let unavailable = |reason| ProbeError::Unavailable { reason };
        let route = link.state.borrow().route.clone();
        let (dialer, relay) = (self.dialer.clone(), route.clone());
        let connect = async move {
            let dialed = dial(&dialer, relay.as_ref(), PROBE_TIMEOUT).await;
            dialed.map_err(|failure| failure.to_string())
        };
        let connection = self.connection.get(&route, Connection::is_open, connect);
        let connection = connection.await.map_err(unavailable)?;
        let (file, name) = (link.file, self.name.clone());
        let target = Target { file, token };
        let probe = connection.call(Request::Probe { target, name }, Bytes::new());
        match probe.await {
            Ok(_) => Ok(token),
            Err(CallError::Failed(Failure::Refused(_) | Failure::NotFound)) => {
                Err(ProbeError::Refused { token })
            }
            Err(error) => Err(unavailable(Failure::from(error).to_string())),
        }
    }
}

impl Link {
    /// Keeps a file on a LUN locked, with empty writes. A new broker or route would otherwise lock it at the guest's next
    /// write, which needs a quorum. This starts after the first write, because several hosts may read an image.
    pub(super) async fn keep_locked(self: Arc<Link>) {
        let mut is_writer = false;
        loop {
            tokio::time::sleep(RELOCK_INTERVAL).await;
            is_writer |= self.has_written();
            if is_writer {
                let file = self.file;
                let write = |token| Request::Write {
                    target: Target { file, token },
                    offset: 0,
                };
                // The guest's own requests report any problem.
                let _ = self.send(write, Bytes::new(), Priority::Guest).await;
            }
        }
    }
}

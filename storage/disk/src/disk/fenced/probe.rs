//! Checks with an NFS server that a disk's file still has its fencing token.
//!
//! A probe uses the disk's own connection, because a server at its connection limit evicts one connection for each new one,
//! and because a monitor gets no reserved port while `clusterd` is down. It opens a second connection only if the first
//! is closed or slow, as it is with many writes queued.

use std::time::Duration;

use cluster_model::ids::Token;
use futures::FutureExt;
use futures::future::select_ok;
use host_util::lock::MutexExt;

use crate::dialer::Dialer;
use crate::disk::open::{Opened, open_file};
use crate::disk::shared::Shared;
use crate::disk::{DiskSpec, ProbeError};
use crate::nfs::{Credential, FileHandle, NfsClient, Status};
use crate::on_demand::OnDemand;
use crate::relay::Relay;
use crate::volume::{DiskPath, NfsUrl};

/// The time for a reply on the disk's connection, after which the second connection is tried too.
const HEAD_START: Duration = Duration::from_millis(100);
/// The timeout of each call that opens the second connection.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// The server's verdict, or the reason why there is none.
type Answer = Result<Result<Token, ProbeError>, String>;

#[derive(Debug)]
pub(super) struct Prober {
    url: NfsUrl,
    path: DiskPath,
    uid: u32,
    dialer: Dialer,
    second: OnDemand<Option<Relay>, Opened>,
}

impl Prober {
    pub(super) fn new(url: &NfsUrl, spec: &DiskSpec, dialer: &Dialer) -> Prober {
        Prober {
            url: url.clone(),
            path: spec.path.clone(),
            uid: spec.uid,
            dialer: dialer.clone(),
            second: OnDemand::default(),
        }
    }

    pub(super) async fn probe(&self, shared: &Shared, token: Token) -> Result<Token, ProbeError> {
        let (client, file) = shared.connected.locked().clone();
        let route = shared.route().clone();
        let has_failed = tokio::sync::Notify::new();
        let first = async {
            let answer = self.ask(&client, &file, token).await;
            has_failed.notify_one();
            answer
        };
        let second = async {
            let _ = tokio::time::timeout(HEAD_START, has_failed.notified()).await;
            self.ask_on_second(route, token).await
        };
        match select_ok([first.boxed(), second.boxed()]).await {
            Ok((verdict, _)) => verdict,
            Err(reason) => Err(ProbeError::Unavailable { reason }),
        }
    }

    async fn ask_on_second(&self, route: Option<Relay>, token: Token) -> Answer {
        let (url, path) = (self.url.clone(), self.path.clone());
        let (credential, dialer) = (self.credential(token), self.dialer.through(route.clone()));
        let connect = async move {
            let opened = open_file(&url, &path, credential, &dialer, OPEN_TIMEOUT).await;
            opened.map_err(|error| error.to_string())
        };
        let is_open = |it: &Opened| !it.client.connection().is_closed();
        let opened = self.second.get(&route, is_open, connect).await?;
        let answer = self.ask(&opened.client, &opened.file, token).await;
        // This also ends a connection that has gone silent, once its probes have taken all their slots.
        if let Err(reason) = &answer {
            opened.client.connection().close(reason);
        }
        answer
    }

    /// The group is checked too, so that a server may skip the permission check of an empty WRITE.
    async fn ask(&self, client: &NfsClient, file: &FileHandle, token: Token) -> Answer {
        match client.write_nothing(self.credential(token), file).await {
            Ok(attributes) if attributes.gid == token.gid() => Ok(Ok(token)),
            Ok(_) => Ok(Err(ProbeError::Refused { token })),
            Err(error) => match error.status() {
                Some(Status::NFS3ERR_ACCES | Status::NFS3ERR_PERM) => {
                    Ok(Err(ProbeError::Refused { token }))
                }
                _ => Err(error.to_string()),
            },
        }
    }

    fn credential(&self, token: Token) -> Credential {
        Credential {
            uid: self.uid,
            gid: token.gid(),
        }
    }
}

//! Opens files of a volume for a single call.

use std::sync::{Arc, Mutex};

use cluster_model::VolumeKind;
use cluster_model::ids::Token;
use host_util::lock::{LockResultExt, MutexExt};
use storage_disk::dialer::Dialer;
use storage_disk::disk::{
    Disk, DiskSpec, DiskState, DiskStatus, LocalDisk, open_disk_beside_owner,
};
use storage_disk::store::{Store, VolumeRef};
use tokio::sync::watch;
use tonic::Status;

use crate::lease::WriteLease;
use crate::parse::{path, to_status};

/// Opens the files of one disk, and watches their status.
pub(crate) struct Opener<'b> {
    store: &'b Store,
    dialer: &'b Dialer,
    volume: VolumeRef,
    uid: u32,
    opened: Mutex<Vec<watch::Receiver<DiskStatus>>>,
    lease: Option<Arc<WriteLease>>,
    /// The files that were opened under the lease.
    leased: Mutex<Vec<Arc<dyn Disk>>>,
}

/// Holds the leased disks, which would otherwise continue the requests of a cancelled call.
impl Drop for Opener<'_> {
    fn drop(&mut self) {
        let leased = self.leased.get_mut();
        for disk in leased.ignore_poison() {
            disk.hold();
        }
    }
}

impl<'b> Opener<'b> {
    /// Creates an opener that accesses `volume` with a node's `uid`.
    pub(crate) fn new(
        store: &'b Store,
        dialer: &'b Dialer,
        volume: VolumeRef,
        uid: u32,
    ) -> Opener<'b> {
        Opener {
            store,
            dialer,
            volume,
            uid,
            opened: Mutex::default(),
            lease: None,
            leased: Mutex::default(),
        }
    }

    /// Lets the files be written only during `lease`, and only while this opener exists.
    pub(crate) fn under(mut self, lease: Arc<WriteLease>) -> Opener<'b> {
        self.lease = Some(lease);
        self
    }

    /// Opens a file under the given token, or else under the file's current one.
    pub(crate) async fn open(
        &self,
        name: &str,
        under: Option<Token>,
    ) -> Result<Arc<dyn Disk>, Status> {
        let path = path(name)?;
        let under = match under {
            Some(token) => token,
            None => {
                let found = self.store.stat(&self.volume, &path).await;
                let found = found.map_err(to_status)?;
                let (_, stat) = found.ok_or_else(|| {
                    Status::not_found(format!("{name} does not exist on {}", self.volume.url))
                })?;
                // A directory does not check the token.
                Token::from_gid(stat.gid).unwrap_or(Token(1))
            }
        };
        let spec = DiskSpec {
            tls: self.volume.tls.clone(),
            relay: self.volume.relay.clone(),
            ..DiskSpec::new(self.volume.url.clone(), path, self.uid, under)
        };
        let opened = match (&self.lease, spec.volume.kind()) {
            (Some(lease), VolumeKind::Directory) => LocalDisk::open(&spec)
                .await
                .map(|disk| Arc::new(disk.guarded_by(lease.clone())) as Arc<dyn Disk>),
            _ => open_disk_beside_owner(&spec, self.dialer).await,
        };
        let opened = opened.map_err(|error| Status::unavailable(error.to_string()))?;
        if self.lease.is_some() {
            let mut leased = self.leased.locked();
            leased.push(opened.clone());
        }
        self.opened.locked().push(opened.watch());
        Ok(opened)
    }

    /// Waits until a file needs a new token, typically because its owner has changed. A retry then finds the new owner.
    pub(crate) async fn refused(&self) -> Status {
        self.until(|state| {
            let refused = matches!(state, DiskState::NeedsRekey { .. });
            refused.then(|| Status::unavailable("the disk's owner has changed"))
        })
        .await
    }

    /// Waits until the storage stalls, typically because it is full. A guest would wait for space, but a broker call
    /// fails.
    pub(crate) async fn is_full(&self) -> Status {
        self.until(|state| match state {
            DiskState::Stalled { reason, .. } => Some(Status::resource_exhausted(reason)),
            _ => None,
        })
        .await
    }

    async fn until(&self, to_error: fn(&DiskState) -> Option<Status>) -> Status {
        let opened = self.opened.locked().clone();
        let said = opened.into_iter().map(|mut watch| {
            Box::pin(async move {
                let seen = watch
                    .wait_for(|status| to_error(&status.state).is_some())
                    .await;
                let said = seen.ok().and_then(|status| to_error(&status.state));
                match said {
                    Some(status) => status,
                    None => std::future::pending().await,
                }
            })
        });
        futures::future::select_all(said).await.0
    }
}

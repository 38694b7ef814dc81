//! Serves an SMB share or an RBD pool to the monitors of this host. `docs/design/storage.md` has the protocol.
//!
//! | Module | Purpose |
//! |---|---|
//! | `error` | Converts errors for clients |
//! | `pool` | Signs in, and keeps a session for each VM |
//! | `slot` | Locks one disk, and evicts its former holder |
//! | `client` | Answers the requests of one connection |
//! | `certify` | Tests whether the server evicts sessions |
//! | `inquiries` | Passes questions to a pool's Ceph cluster |
//! | `volume` | Probes and adopts the volume |

mod certify;
mod client;
mod error;
mod inquiries;
mod pool;
mod slot;
mod volume;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use cluster_model::storage::lun::LunFileId;
use host_util::lock::MutexExt;
use proto::broker::{Account, account::Secret};
use rbd_store::{Inquirer, RbdConfig};
use session_store::{Storage, StoreError};
use smb_store::{SmbConfig, SmbSecret};
use storage_disk::lun::channel::Channel;
use storage_disk::volume::SessionUrl;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use self::inquiries::Inquirers;
pub(crate) use self::pool::Policy;
use self::pool::Pool;
use self::slot::Slot;

/// The interval between searches for the leftovers of ended sessions.
const TIDY_INTERVAL: Duration = Duration::from_secs(300);
/// The limit on heartbeats that the storage has not answered. Such writes cannot be withdrawn.
const HEARTBEATS_MAX: usize = 16;

/// The place from which a broker signs in.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub(crate) source: Option<IpAddr>,
    /// Stays the same across restarts and reboots, and differs from that of every other broker.
    pub(crate) host_id: String,
}

/// Serves a volume until it is dropped.
pub(crate) struct SessionServer {
    url: SessionUrl,
    origin: Origin,
    account: Mutex<Option<Account>>,
    inquirers: Mutex<Inquirers>,
    shared: Arc<Shared>,
    last_client: Mutex<Instant>,
    /// A pool's last known capacity, and its time.
    space: Mutex<Option<(Instant, session_store::Space)>>,
    _tidying: AbortOnDropHandle<()>,
}

/// The state that the connections share.
struct Shared {
    pool: Arc<Pool>,
    slots: Mutex<HashMap<LunFileId, Weak<Slot>>>,
    heartbeats: Semaphore,
}

impl SessionServer {
    /// Creates a server without credentials.
    pub(crate) fn new(url: SessionUrl, origin: Origin) -> SessionServer {
        // Ceph locks no account, so its clients may try as often as they like.
        let pool = Arc::new(Pool::new(matches!(url, SessionUrl::Smb(_))));
        let tidied = pool.clone();
        let tidying = host_util::spawn(async move {
            let tidy = async {
                loop {
                    tokio::time::sleep(TIDY_INTERVAL).await;
                    tidied.tidy().await;
                }
            };
            futures::future::join(tidy, tidied.retry_refusals()).await.1
        });
        SessionServer {
            url,
            origin,
            account: Mutex::default(),
            inquirers: Mutex::default(),
            shared: Arc::new(Shared {
                pool,
                slots: Mutex::default(),
                heartbeats: Semaphore::new(HEARTBEATS_MAX),
            }),
            last_client: Mutex::new(Instant::now()),
            space: Mutex::default(),
            _tidying: AbortOnDropHandle::new(tidying),
        }
    }

    /// Signs in with `account` from now on. Sessions of another account end, because no other host could evict them.
    pub(crate) fn set_account(&self, account: &Account) {
        let before = self.account.locked().replace(account.clone());
        if before.as_ref() == Some(account) {
            return;
        }
        let config = rbd_config(&self.url, account, &self.origin);
        *self.inquirers.locked() = Inquirers::new(config.and_then(Inquirer::new).ok());
        let storage = open(&self.url, account, &self.origin);
        self.shared.pool.replace(storage);
        let slots = self.shared.slots.locked();
        for slot in slots.values().filter_map(Weak::upgrade) {
            host_util::spawn(async move { slot.leave_old_account().await });
        }
    }

    /// Stops signing in until the next account is set. Established sessions continue.
    pub(crate) fn forget_account(&self) {
        *self.account.locked() = None;
        *self.inquirers.locked() = Inquirers::default();
        self.shared.pool.forget_storage();
    }

    pub(crate) fn set_policy(&self, policy: Policy) {
        self.shared.pool.set_policy(policy);
    }

    /// The time since the last client connected.
    pub(crate) fn idle_time(&self) -> Duration {
        self.last_client.locked().elapsed()
    }

    /// Answers the requests of one client until it disconnects.
    pub(crate) fn serve(
        &self,
        channel: Channel,
    ) -> impl Future<Output = std::io::Result<()>> + use<> {
        *self.last_client.locked() = Instant::now();
        // librados repeats a request until Ceph answers. An SMB session ends instead.
        let outlasts_outages = matches!(self.url, SessionUrl::Rbd(_));
        client::serve(self.shared.clone(), channel, outlasts_outages)
    }
}

impl Shared {
    fn slot(&self, id: LunFileId, name: &str) -> Arc<Slot> {
        let mut slots = self.slots.locked();
        slots.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            slots.retain(|_, slot| slot.strong_count() > 0);
            let slot = Arc::new(Slot::new(self.pool.clone(), name));
            slots.insert(id, Arc::downgrade(&slot));
            slot
        })
    }
}

fn open(
    url: &SessionUrl,
    account: &Account,
    origin: &Origin,
) -> Result<Arc<dyn Storage>, StoreError> {
    let user = account.user.clone();
    let smb = |url: &storage_disk::volume::SmbUrl, secret| {
        smb_store::open(SmbConfig {
            host: url.host.clone(),
            port: url.port,
            share: url.share.clone(),
            directory: url.directory.clone(),
            encrypts: url.encrypts,
            kdcs: url.kdcs.clone(),
            source: origin.source,
            user: user.clone(),
            secret,
        })
    };
    match (url, account.secret.clone()) {
        (SessionUrl::Smb(url), Some(Secret::Password(text))) => smb(url, SmbSecret::Password(text)),
        (SessionUrl::Smb(url), Some(Secret::Keytab(data))) => smb(url, SmbSecret::Keytab(data)),
        _ => rbd_store::open(rbd_config(url, account, origin)?),
    }
}

fn rbd_config(
    url: &SessionUrl,
    account: &Account,
    origin: &Origin,
) -> Result<RbdConfig, StoreError> {
    match (url, account.secret.clone()) {
        (SessionUrl::Rbd(url), Some(Secret::CephKey(key))) => Ok(RbdConfig {
            pool: url.pool.clone(),
            namespace: url.namespace.clone(),
            monitors: url.monitors.clone(),
            user: account.user.clone(),
            key,
            host_id: origin.host_id.clone(),
        }),
        _ => Err(StoreError::Invalid(
            "the credentials do not suit this kind of volume".into(),
        )),
    }
}

//! The server of one LUN on one host.

mod connections;
mod fence_test;
mod growth;
mod membership;
mod repair;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::storage::lun::HostKey;
use host_util::lock::MutexExt;
use lun_layout::{SEGMENT_BYTES, Segment};
use storage_disk::lun::channel::Channel;
use storage_disk::lun::wire::Failure;
use storage_disk::tls::Stream;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

pub use self::connections::Connection;
use crate::array::Attach;
use crate::certify::Certificate;
use crate::content::Format;
use crate::ledger::Ledger;
use crate::runtime::{Runtime, Tokio};
use crate::session::Session;

/// A device that has not answered for this long counts as unreachable. Multipath may queue its I/O for ever.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Serves a LUN until it is dropped.
pub struct LunServer {
    shared: Arc<Shared>,
    _stop: DropGuard,
}

/// The state of a LUN, as one host sees it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Health {
    /// The reason why this host cannot use the LUN at the moment.
    pub problem: Option<String>,
    /// Whether the problem is that the device does not answer, or is the wrong one.
    pub is_unreachable: bool,
    pub size_bytes: u64,
    pub free_bytes: u64,
}

struct Shared {
    runtime: &'static dyn Runtime,
    device: Arc<dyn Attach>,
    format: Format,
    ledger: Arc<dyn Ledger>,
    /// Whether to do no more than scan and read.
    is_read_only: bool,
    /// The session, once its gate is open, or the reason why there is none.
    session: watch::Sender<Result<Arc<Session>, Absence>>,
    /// The start of the unanswered read with which the host checks its paths, or that read's error.
    check: Mutex<Result<Option<Instant>, String>>,
    /// Held during a fence test, so that the host does not register again before it.
    joining: tokio::sync::Mutex<()>,
    stop: CancellationToken,
}

#[derive(Clone, Debug)]
struct Absence {
    reason: String,
    is_unreachable: bool,
}

impl LunServer {
    /// Starts to join the LUN.
    pub fn start(device: Arc<dyn Attach>, format: Format, ledger: Arc<dyn Ledger>) -> LunServer {
        LunServer::start_on(&Tokio, device, format, ledger)
    }

    /// Like [`LunServer::start`], for the simulation.
    #[doc(hidden)]
    pub fn start_on(
        runtime: &'static dyn Runtime,
        device: Arc<dyn Attach>,
        format: Format,
        ledger: Arc<dyn Ledger>,
    ) -> LunServer {
        LunServer::new(runtime, device, format, ledger, false)
    }

    /// Starts a server that never writes, for a ledger of its own.
    pub fn read_only(
        device: Arc<dyn Attach>,
        format: Format,
        ledger: Arc<dyn Ledger>,
    ) -> LunServer {
        LunServer::new(&Tokio, device, format, ledger, true)
    }

    fn new(
        runtime: &'static dyn Runtime,
        device: Arc<dyn Attach>,
        format: Format,
        ledger: Arc<dyn Ledger>,
        is_read_only: bool,
    ) -> LunServer {
        let stop = CancellationToken::new();
        let shared = Arc::new(Shared {
            runtime,
            device,
            format,
            ledger,
            is_read_only,
            session: watch::Sender::new(Err(membership::registering())),
            check: Mutex::new(Ok(None)),
            joining: Default::default(),
            stop: stop.clone(),
        });
        runtime.spawn(Box::pin(shared.clone().keep()));
        LunServer {
            shared,
            _stop: stop.drop_guard(),
        }
    }

    /// Answers the requests of one client, until it disconnects or the server is dropped.
    pub fn serve(&self, stream: Stream) -> impl Future<Output = std::io::Result<()>> + use<> {
        self.serve_channel(stream.into())
    }

    /// Like [`LunServer::serve`], on any transport.
    pub fn serve_channel(
        &self,
        channel: Channel,
    ) -> impl Future<Output = std::io::Result<()>> + use<> {
        self.shared.clone().serve(channel)
    }

    /// Opens a connection that needs no socket, for the simulation.
    #[doc(hidden)]
    pub fn connect(&self) -> Connection {
        Connection::new(self.shared.clone())
    }

    /// Returns the session's key and the segments in its pool, for the simulation's invariants.
    #[doc(hidden)]
    pub fn pool(&self) -> Option<(HostKey, Vec<Segment>)> {
        let session = self.shared.session.borrow().as_ref().ok()?.clone();
        Some((session.key, session.pool.segments()))
    }

    pub fn health(&self) -> Health {
        self.shared.health()
    }

    /// Waits until the LUN has been scanned and formatted, and this host can use it.
    pub async fn ready(&self, timeout: Duration) -> Result<(), Failure> {
        self.shared.ready(timeout).await.map(drop)
    }

    /// Waits like [`LunServer::ready`], and returns the device. The caller may write only to its scratch area.
    pub async fn array(&self, timeout: Duration) -> Result<Arc<dyn crate::Array>, Failure> {
        Ok(self.shared.ready(timeout).await?.gate.array.clone())
    }

    /// Checks the reservation. With `may_evict`, a host that holds no disk also has another one evict it, and then tries
    /// to write. Only that test can give a LUN its fence back.
    pub async fn certify(&self, may_evict: bool) -> Result<Certificate, Failure> {
        self.shared.clone().certify(may_evict).await
    }
}

impl Shared {
    fn health(&self) -> Health {
        let record = self.ledger.views().borrow().record.clone();
        let silent = match &*self.check.locked() {
            Ok(Some(since)) if self.runtime.elapsed(*since) >= SILENCE_MAX => {
                Some("the device does not answer; check its paths: multipath -ll".to_owned())
            }
            Ok(_) => None,
            Err(error) => Some(error.clone()),
        };
        let absence = self.session.borrow().as_ref().err().cloned();
        Health {
            is_unreachable: silent.is_some()
                || absence.as_ref().is_some_and(|it| it.is_unreachable),
            problem: silent.or(absence.map(|it| it.reason)),
            // A LUN that awaits its scan must not look full.
            size_bytes: u64::from(record.segments) * SEGMENT_BYTES * u64::from(record.is_scanned),
            free_bytes: u64::from(record.free.len()) * SEGMENT_BYTES,
        }
    }

    async fn ready(&self, timeout: Duration) -> Result<Arc<Session>, Failure> {
        let (mut sessions, mut views) = (self.session.subscribe(), self.ledger.views());
        let deadline = self.runtime.now() + timeout;
        loop {
            let reason = match &*sessions.borrow_and_update() {
                Ok(session) => {
                    let record = &views.borrow_and_update().record;
                    let needs_segments = self.format != Format::Whole && !self.is_read_only;
                    if !record.is_scanned || (needs_segments && record.segments == 0) {
                        "the LUN is being scanned or formatted; without a fence, this waits until every lost node is confirmed off".to_owned()
                    } else if session.gate.is_open() && record.is_member(session.key) {
                        return Ok(session.clone());
                    } else {
                        membership::registering().reason
                    }
                }
                Err(absence) => absence.reason.clone(),
            };
            tokio::select! {
                biased;
                () = self.runtime.sleep_until(deadline) => return Err(Failure::Unavailable(reason)),
                Ok(()) = sessions.changed() => {}
                Ok(()) = views.changed() => drop(views.borrow_and_update()),
            }
        }
    }
}

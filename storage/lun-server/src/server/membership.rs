//! Keeps this host registered with the LUN under a key that the log lists.
//!
//! A registration admits every write of the host, including one that its kernel queued before it was evicted. So the
//! host always drains its gate, registers, confirms its key with the log, and only then opens the gate.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::storage::lun::{HostKey, LunStep};
use host_util::lock::MutexExt;
use lun_layout::{Buffer, Lun, LunError, SCRATCH_OFFSET};

use super::{Absence, Shared};
use crate::array::{Array, Registrations};
use crate::content::{Content, Format};
use crate::error::{Result, ServerError};
use crate::gate::Gate;
use crate::runtime::Safeguard;
use crate::session::Session;

/// The interval between checks of the paths, and between attempts to join.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Every so many checks also read the keys, in case the array has lost them, and test a write.
const CHECKS_PER_READ: u32 = 20;
/// The keys that a host gives up in a row to repair its paths. The log keeps each until a working host evicts it.
const LEAVES_MAX: u32 = 2;

pub(super) fn registering() -> Absence {
    Absence {
        reason: "this host is registering with the LUN".into(),
        is_unreachable: false,
    }
}

/// Tests a write, because an array can answer a host's reads and list its key, yet refuse its writes.
///
/// The write bypasses the gate, since it does no harm if it lands late. A full array is no fault of this host.
fn test_write(array: &dyn Array) -> Result<()> {
    match array.write_at(&Buffer::zeroed(4096), SCRATCH_OFFSET) {
        Err(error) if error.kind() != ErrorKind::StorageFull => {
            Err(ServerError::WritesRefused(error))
        }
        _ => Ok(()),
    }
}

/// The state that outlives one attempt to join.
#[derive(Default)]
struct Attachment {
    array: Option<Arc<dyn Array>>,
    session: Option<Arc<Session>>,
    /// The paths on which the key was registered.
    paths: BTreeSet<String>,
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.session.iter().for_each(|it| it.gate.close());
    }
}

impl Shared {
    pub(super) async fn keep(self: Arc<Shared>) {
        let mut attachment = Attachment::default();
        let keep = async {
            let mut leaves = 0;
            loop {
                match self.join(&mut attachment).await {
                    Ok(session) => {
                        leaves = 0;
                        tracing::info!(key = %session.key, paths = ?attachment.paths, "joined a LUN");
                        self.session.send_replace(Ok(session.clone())).ok();
                        self.stay(&session, &attachment.paths).await;
                        session.gate.close();
                        self.session.send_replace(Err(registering())).ok();
                    }
                    Err(error) => {
                        self.report(&error);
                        // The step may be applied late, so the session ends even if it seems to fail.
                        if matches!(error, ServerError::PathsRefused(_))
                            && leaves < LEAVES_MAX
                            && let Some(session) = attachment.session.take()
                        {
                            leaves += 1;
                            self.leave(&session).await;
                        }
                        self.runtime.sleep(CHECK_INTERVAL).await;
                    }
                }
            }
        };
        let both = async { tokio::join!(keep, self.allow_growth()) };
        self.stop.run_until_cancelled(both).await;
        // Connections may outlive the server for a moment, and must not keep the device open.
        self.session.send_replace(Err(registering())).ok();
    }

    fn report(&self, error: &ServerError) {
        let absence = Absence {
            reason: error.to_string(),
            is_unreachable: !matches!(error, ServerError::Log(_) | ServerError::Retired),
        };
        let reason = absence.reason.clone();
        let before = self.session.send_replace(Err(absence));
        if before.err().is_none_or(|before| before.reason != reason) {
            tracing::warn!(error = reason, "cannot join a LUN");
        }
    }

    /// Runs a device operation, and records for [`super::Health`] whether it hangs or fails.
    async fn checked<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        if let Ok(since) = &mut *self.check.locked() {
            since.get_or_insert_with(|| self.runtime.now());
        }
        let result = work.await;
        *self.check.locked() = result.as_ref().map(|_| None).map_err(ToString::to_string);
        result
    }

    async fn join(&self, attachment: &mut Attachment) -> Result<Arc<Session>> {
        let _joining = self.joining.lock().await;
        if let Some(session) = &attachment.session
            && !self.runtime.omits(Safeguard::DrainBeforeRegister)
        {
            let answered = async {
                session.gate.answered().await;
                Ok(())
            };
            self.checked(answered).await?;
            session.gate.drain().await;
            session.gate.settled().await;
        }
        if attachment.array.as_ref().is_some_and(|it| it.is_replaced()) {
            (attachment.array, attachment.session) = (None, None);
        }
        let (device, known, format) = (self.device.clone(), attachment.array.clone(), self.format);
        let runtime = self.runtime;
        let attached = self.checked(self.runtime.blocking(move || {
            let array = known.map_or_else(|| device.attach(), Ok)?;
            let gate = Arc::new(Gate::new(runtime, array.clone()));
            Ok((
                Content::open(gate.clone(), format)?,
                gate,
                array.registrations()?,
            ))
        }));
        let (content, gate, registered) = attached.await?;
        let array = attachment.array.insert(gate.array.clone()).clone();

        self.ledger.confirm().await?;
        let view = self.ledger.views().borrow().clone();
        if registered
            .as_ref()
            .is_some_and(|it| view.record.is_taken_over(&it.keys))
        {
            return Err(ServerError::TakenOver);
        }
        if view.is_fenced && registered.is_none() {
            return Err(ServerError::NoReservations);
        }
        let is_rejoining = attachment.session.is_some();
        let session = match &attachment.session {
            Some(session)
                if view.record.is_member(session.key) && !session.should_return_pool() =>
            {
                session.clone()
            }
            _ => {
                let key = HostKey(self.runtime.random());
                let session = Arc::new(Session::new(
                    runtime,
                    key,
                    gate,
                    content,
                    self.ledger.clone(),
                ));
                attachment.session = Some(session.clone());
                session
                    .propose(view.record.join_step(self.ledger.node()))
                    .await?;
                session
            }
        };
        attachment.paths = array.paths();
        if session.uses_keys().await? {
            let key = session.key;
            self.runtime
                .blocking(move || Ok(array.register(key)?))
                .await?;
            // This confirms the key too. Nobody waits for the writes of a key that the log does not know.
            if !self.runtime.omits(Safeguard::ConfirmAfterRegister)
                && !session.preempt_others().await?
                && view.record.is_scanned
            {
                self.runtime.sleep(view.settle).await;
            }
            self.repair(&session, is_rejoining).await?;
        }
        if self.writes_layout() {
            let array = session.gate.array.clone();
            self.checked(self.runtime.blocking(move || test_write(&*array)))
                .await?;
        }
        session.gate.open(view.settle);
        Ok(session)
    }

    pub(super) fn writes_layout(&self) -> bool {
        self.format != Format::Whole && !self.is_read_only
    }

    /// Works under the session until the host has to register again.
    async fn stay(&self, session: &Arc<Session>, paths: &BTreeSet<String>) {
        let _duties = self
            .runtime
            .spawn_guarded(session.clone().keep(self.is_read_only));
        let mut views = self.ledger.views();
        let retired = async {
            let _ = views
                .wait_for(|view| !view.record.is_member(session.key))
                .await;
        };
        tokio::select! {
            biased;
            () = retired => tracing::warn!(key = %session.key, "this host's key to a LUN was retired"),
            () = session.gate.closed() => tracing::warn!(key = %session.key, "a LUN no longer accepts this host's key"),
            () = self.watch_paths(session, paths) => {}
            () = self.watch_writes(session) => {}
            () = self.watch_identity(session), if self.format == Format::Whole => {}
        }
    }

    /// Returns when a path leads to another LUN. A whole device has no label that would show this.
    async fn watch_identity(&self, session: &Session) {
        loop {
            self.runtime.sleep(CHECK_INTERVAL).await;
            let array = session.gate.array.clone();
            let verified: Result<()> = self
                .runtime
                .blocking(move || Ok(array.verify_paths()?))
                .await;
            if verified.is_err() {
                return;
            }
        }
    }

    /// Checks the device, and reports its size. Returns when the host must join again, or the device is another LUN.
    async fn watch_paths(&self, session: &Session, registered: &BTreeSet<String>) {
        let (mut registered, key) = (registered.clone(), session.key);
        for count in 1u32.. {
            let array = session.gate.array.clone();
            let paths = session.gate.paths();
            registered.retain(|path| paths.contains(path));
            let is_thorough = count.is_multiple_of(CHECKS_PER_READ);
            let reads_keys = session.view().is_fenced && is_thorough;
            let (has_segments, content) = (self.writes_layout(), session.content.clone());
            let formatted = session.record().segments;
            let check = self.checked(self.runtime.blocking(move || {
                content.check()?;
                let is_own = |now: Registrations| now.is_reserved && now.keys.contains(&key);
                let is_registered = !reads_keys || array.registrations()?.is_some_and(is_own);
                let capacity = has_segments.then(|| Lun::capacity(&*array)).transpose()?;
                if capacity.is_some_and(|it| it < formatted) {
                    return Err(LunError::Truncated.into());
                }
                if has_segments && is_thorough && is_registered {
                    test_write(&*array)?;
                }
                Ok((is_registered, capacity))
            }));
            let (is_registered, capacity) = match check.await {
                // Every further write would damage foreign data, so this needs no quorum.
                Err(ServerError::Layout(LunError::NoLabel | LunError::OtherVolume { .. })) => {
                    return;
                }
                Err(ServerError::WritesRefused(_)) => (false, None),
                result => result.unwrap_or((true, None)),
            };
            let is_new = !is_registered || paths != registered || session.gate.array.is_replaced();
            // Without a quorum the host could not open its gate again, so it continues until a write is refused.
            if (is_new || session.should_return_pool()) && self.ledger.confirm().await.is_ok() {
                return;
            }
            let known = session.record().hosts.get(&key).map(|host| host.capacity);
            if let Some(segments) = capacity.filter(|it| Some(*it) != known)
                && let Err(error) = session.propose(LunStep::Capacity { segments }).await
            {
                tracing::debug!(%error, "cannot report the size of a LUN");
            }
            self.runtime.sleep(CHECK_INTERVAL).await;
        }
    }
}

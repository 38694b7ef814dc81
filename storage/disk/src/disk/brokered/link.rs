//! Keeps a brokered disk connected, and decides when its requests may be sent.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cluster_model::ids::Token;
use cluster_model::storage::lun::LunFileId;
use host_util::lock::MutexExt;
use tokio::sync::{Notify, watch};

use super::journal::Journal;
use crate::dialer::Dialer;
use crate::disk::{DiskSpec, DiskState, DiskStatus, RekeyError, RekeyReason};
use crate::lun::connection::{CallError, Connection};
use crate::lun::wire::{Answer, Failure, FileInfo, Request};
use crate::relay::Relay;
use crate::volume::VolumeAddress;

/// The pause between connection attempts. A new route ends it.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
/// The time for outstanding replies before a new route is used. Unanswered writes then cost a re-key.
const REROUTE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Link {
    pub(super) volume: VolumeAddress,
    pub(super) file: LunFileId,
    /// Whether the storage fences sessions, so that no write may follow another on a new connection without a re-key.
    pub(super) has_sessions: bool,
    /// Whether a write was sent under the current token.
    has_written: AtomicBool,
    pub(super) journal: Mutex<Journal>,
    pub(super) journal_grew: Notify,
    pub(super) journal_shrank: Notify,
    pub(super) state: watch::Sender<LinkState>,
    pub(super) status: watch::Sender<DiskStatus>,
}

#[derive(Debug)]
pub(super) struct LinkState {
    pub(super) is_held: bool,
    pub(super) gives_back: bool,
    pub(super) route: Option<Relay>,
    pub(super) token: Token,
    /// Whether the journal must be sent under `token` before anything else.
    pub(super) is_replaying: bool,
    /// Increases while a replay makes progress.
    pub(super) replayed: u64,
    /// The connection and its route, or the reason why there is none.
    connection: Result<(Arc<Connection>, Option<Relay>), String>,
    /// Whether that connection's broker has long been waiting for the storage.
    is_overdue: bool,
    rekey: Option<RekeyReason>,
    /// Whether a write under `token` was lost with its connection.
    is_in_doubt: bool,
    /// The numbers of failing reads or flushes and of failing writes, and the last reason.
    stalls: [usize; 2],
    stall_reason: String,
}

/// The conditions under which a request waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    Guest,
    /// Passes a hold.
    Drain,
    /// Passes a hold, and is sent only under this token.
    Replay(Token),
}

/// Marks the disk as stalled until it is dropped.
pub(super) struct Stall<'l>(&'l Link, bool);

impl Drop for Stall<'_> {
    fn drop(&mut self) {
        self.0
            .change(|state| state.stalls[usize::from(self.1)] -= 1);
    }
}

/// Connects to the broker that serves a volume.
pub(crate) async fn dial(
    dialer: &Dialer,
    route: Option<&Relay>,
    call_timeout: Duration,
) -> Result<Connection, Failure> {
    let detached = "this node has not attached the volume yet; see: clusterctl volume list";
    let route = route.ok_or_else(|| Failure::Unavailable(detached.into()))?;
    match dialer.connect_to_lun(route).await {
        Ok(channel) => Ok(Connection::new(channel, call_timeout)),
        Err(error) => Err(Failure::Unavailable(format!(
            "cannot reach the storage broker that serves the volume: {error}"
        ))),
    }
}

/// Looks a disk up without changing it, and lets the broker prepare its I/O.
pub(super) async fn find(
    connection: &Connection,
    spec: &DiskSpec,
    is_guest: bool,
) -> Result<FileInfo, Failure> {
    let (name, token, is_lun) = (
        spec.path.to_string(),
        spec.token,
        spec.volume.kind().has_lun_server(),
    );
    let request = if is_lun {
        Request::Lookup { name }
    } else {
        Request::Open {
            name,
            token,
            is_guest,
        }
    };
    let (Answer::Files(mut files), _) = connection.call(request, Bytes::new()).await? else {
        return Err(Failure::NotFound);
    };
    let info = files.pop().ok_or(Failure::NotFound)?;
    if is_lun {
        let measure = Request::Measure(info.target.file);
        connection.call(measure, Bytes::new()).await?;
    }
    Ok(info)
}

impl LinkState {
    pub(super) fn writes_unanswered(&self) -> bool {
        let connection = self.connection.as_ref();
        self.is_in_doubt || connection.is_ok_and(|(it, _)| it.has_unanswered_writes())
    }

    /// Returns the connection, if a request may be sent now.
    fn usable(&self, priority: Priority) -> Option<&Arc<Connection>> {
        let (connection, route) = self.connection.as_ref().ok()?;
        let is_due = match priority {
            Priority::Guest => !self.is_replaying && !self.is_held,
            Priority::Drain => !self.is_replaying,
            Priority::Replay(token) => token == self.token,
        };
        let may_send = self.rekey.is_none() && is_due;
        (may_send && *route == self.route && connection.is_open()).then_some(connection)
    }

    fn status(&self) -> DiskStatus {
        let state = match (&self.rekey, &self.connection, self.stalls) {
            (Some(reason), ..) => DiskState::NeedsRekey {
                reason: reason.clone(),
                writes_unanswered: self.writes_unanswered(),
            },
            (None, Err(error), _) => DiskState::Reconnecting {
                error: error.clone(),
            },
            (None, Ok(_), [0, 0]) if self.is_overdue => DiskState::Reconnecting {
                error: "the storage does not respond".into(),
            },
            (None, Ok(_), [0, 0]) => DiskState::Ready,
            (None, Ok(_), [others, _]) => DiskState::Stalled {
                reason: self.stall_reason.clone(),
                unpromised: others == 0,
            },
        };
        DiskStatus {
            state,
            token: self.token,
        }
    }
}

impl Link {
    pub(super) fn new(spec: &DiskSpec, file: LunFileId, connection: Connection) -> Link {
        let state = LinkState {
            is_held: false,
            gives_back: false,
            route: spec.relay.clone(),
            token: spec.token,
            is_replaying: false,
            replayed: 0,
            connection: Ok((Arc::new(connection), spec.relay.clone())),
            is_overdue: false,
            rekey: None,
            is_in_doubt: false,
            stalls: [0, 0],
            stall_reason: String::new(),
        };
        Link {
            volume: spec.volume.clone(),
            file,
            has_sessions: spec.volume.kind().has_account(),
            has_written: AtomicBool::new(false),
            journal: Mutex::default(),
            journal_grew: Notify::new(),
            journal_shrank: Notify::new(),
            status: watch::Sender::new(state.status()),
            state: watch::Sender::new(state),
        }
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut LinkState)) {
        self.state.send_modify(|state| {
            change(state);
            // A held disk may lack the quorum for the re-key that a new connection would need.
            if let Ok((connection, _)) = &state.connection {
                connection.set_patient(state.is_held && !state.is_replaying);
            }
            let now = state.status();
            self.status
                .send_if_modified(|status| std::mem::replace(status, now) != *status);
        });
    }

    /// Sends one request as soon as the state allows it, and returns its token and reply.
    pub(super) async fn send(
        &self,
        request: impl FnOnce(Token) -> Request,
        data: Bytes,
        priority: Priority,
    ) -> (Token, Result<(Answer, Bytes), CallError>) {
        let mut states = self.state.subscribe();
        let (token, reply) = loop {
            let usable = states.borrow_and_update().usable(priority).cloned();
            let Some(connection) = usable else {
                let _ = states.changed().await;
                continue;
            };
            let turn = connection.turn().await;
            // The borrow makes `hold` wait, so nothing is sent after it has returned.
            let state = states.borrow();
            if state
                .usable(priority)
                .is_some_and(|it| Arc::ptr_eq(it, &connection))
            {
                let request = request(state.token);
                self.has_written
                    .fetch_or(request.is_write(), Ordering::Relaxed);
                break (state.token, connection.send(turn, request, data));
            }
        };
        (token, reply.await)
    }

    pub(super) fn has_written(&self) -> bool {
        self.has_written.load(Ordering::Relaxed)
    }

    pub(super) fn gives_back(&self) -> bool {
        self.state.borrow().gives_back
    }

    pub(super) fn stall(&self, reason: String, is_write: bool) -> Stall<'_> {
        self.change(|state| {
            state.stalls[usize::from(is_write)] += 1;
            state.stall_reason = reason;
        });
        Stall(self, is_write)
    }

    /// Stops all I/O, unless the disk has left `token` behind already.
    pub(super) fn needs_rekey(&self, token: Token, reason: RekeyReason) {
        self.change(|state| {
            if state.token == token {
                state.rekey.get_or_insert(reason);
            }
        });
    }

    /// Switches to a new token, and waits for the replay.
    pub(super) async fn rekey(&self, offered: Token, timeout: Duration) -> Result<(), RekeyError> {
        let mut result = Ok(());
        self.change(|state| {
            let present = state.token;
            if offered > present {
                (state.token, state.rekey, state.is_in_doubt) = (offered, None, false);
                // The broker may have lost its session without this disk noticing.
                state.is_replaying = !self.journal.locked().is_empty();
                self.has_written.store(false, Ordering::Relaxed);
            } else if offered < present || state.rekey.is_some() {
                result = Err(RekeyError::NotFresh { present, offered });
            }
        });
        result?;
        let mut states = self.state.subscribe();
        loop {
            let replayed = match &*states.borrow_and_update() {
                state if !state.is_replaying => return Ok(()),
                LinkState {
                    rekey: Some(reason),
                    token,
                    ..
                } => {
                    let (token, reason) = (*token, reason.clone());
                    return Err(RekeyError::Again { token, reason });
                }
                state => state.replayed,
            };
            let moved =
                |it: &LinkState| it.replayed != replayed || !it.is_replaying || it.rekey.is_some();
            let waited = tokio::time::timeout(timeout, states.wait_for(moved)).await;
            waited
                .map(drop)
                .map_err(|_| RekeyError::TimedOut(timeout))?;
        }
    }

    /// Connects, and opens the disk again if the broker needs that.
    async fn redial(
        &self,
        dialer: &Dialer,
        mut spec: DiskSpec,
        is_guest: bool,
    ) -> Result<Connection, Failure> {
        let connection = dial(dialer, spec.relay.as_ref(), spec.call_timeout).await?;
        if self.has_sessions {
            spec.token = self.state.borrow().token;
            find(&connection, &spec, is_guest).await?;
        }
        Ok(connection)
    }

    /// Shows a connection's long waits in the disk's state. Never returns.
    async fn report_waits(&self, connection: &Connection) {
        let mut overdue = connection.watch_overdue();
        loop {
            let is_overdue = *overdue.borrow_and_update();
            self.change(|state| state.is_overdue = is_overdue);
            // The connection has the sender.
            let _ = overdue.changed().await;
        }
    }

    /// Replaces the connection whenever it ends or the route changes.
    pub(super) async fn keep(self: Arc<Link>, dialer: Dialer, spec: DiskSpec, is_guest: bool) {
        let mut states = self.state.subscribe();
        loop {
            let (current, wanted) = {
                let state = states.borrow_and_update();
                (state.connection.clone(), state.route.clone())
            };
            let route = current.as_ref().map_or(&wanted, |(_, route)| route);
            let rerouted = async {
                let _ = states.wait_for(|state| state.route != *route).await;
            };
            if let Ok((connection, _)) = &current {
                tokio::select! {
                    _ = connection.closed() => {}
                    () = self.report_waits(connection) => {}
                    () = rerouted => finish_calls(connection).await,
                }
                let why = connection.closed().await;
                self.change(|state| {
                    state.is_in_doubt |= connection.has_unanswered_writes();
                    if state.is_in_doubt || (self.has_sessions && self.has_written()) {
                        let why = why.clone();
                        state
                            .rekey
                            .get_or_insert(RekeyReason::ConnectionLost { why });
                    }
                    state.connection = Err(why);
                });
                continue;
            }
            let attempt = async {
                let spec = DiskSpec {
                    relay: wanted.clone(),
                    ..spec.clone()
                };
                match self.redial(&dialer, spec, is_guest).await {
                    Ok(new) => {
                        self.change(|it| it.connection = Ok((Arc::new(new), wanted.clone())))
                    }
                    Err(failure) => {
                        self.change(|state| state.connection = Err(failure.to_string()));
                        tokio::time::sleep(RECONNECT_PAUSE).await;
                    }
                }
            };
            tokio::select! {
                () = attempt => {}
                () = rerouted => {}
            }
        }
    }
}

/// Closes a connection that gets no new calls, once they are answered.
async fn finish_calls(connection: &Connection) {
    let idle = async {
        while !connection.is_idle() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let _ = tokio::time::timeout(REROUTE_TIMEOUT, idle).await;
    connection.close("the route to the volume changed");
}

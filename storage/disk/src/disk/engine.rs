//! The task that owns a disk's I/O: it sends requests, tracks replies, reconnects, commits and replays.
//!
//! `FencedDisk` spawns one engine per NFS disk. Its loop sends what it may, publishes the state and waits for one
//! event. The rules for what may be sent are in [`Engine::pump`] and [`super::writes`].
//!
//! A WRITE that is lost with its connection is *in doubt*: the server may still execute it, on top of newer data. The
//! engine therefore sends nothing more under that fencing token and requests a *re-key*. A claim of the new token makes
//! the server reject the old calls, and the engine then *replays* them in order.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_model::ids::Token;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use host_util::lock::MutexExt;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::flush_pattern::FlushPattern;
use super::open::{Opened, open_file};
use super::shared::Shared;
use super::writes::{Sequence, WriteLog};
use super::{
    Allocation, DiskSpec, DiskState, DiskStatus, DrainError, Drained, OpenError, RekeyError,
    RekeyReason, UNCOMMITTED_BYTES_MAX,
};
use crate::dialer::Dialer;
use crate::nfs::client::{Limits, ReadReply, Stamp};
use crate::nfs::{
    CallError, CommitReply, Credential, FileHandle, NfsClient, NfsError, Stable, Status, WriteReply,
};
use crate::volume::NfsUrl;

mod pump;
mod reads;
mod replies;
mod requests;
mod zeroes;

use reads::{Piece, Reads};
pub(super) use requests::Request;
use requests::{Flush, SharedRequest, WriteRequest};
use zeroes::Zeroes;

/// The amount of uncommitted data at which the engine commits without a flush from the guest.
const COMMIT_FROM_BYTES: usize = UNCOMMITTED_BYTES_MAX / 2;

/// The limit on unsent READs, and on ranges to zero. Further requests stay in the channel.
const READS_MAX: usize = 1024;

/// The minimum and maximum of the exponential backoff between connection attempts.
const RECONNECT_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// The time for outstanding replies before switching to a relay. It is short because the old route is reported broken.
const REROUTE_TIMEOUT: Duration = Duration::from_secs(1);

/// The retry interval for a server that is full or has an I/O error.
const STALL_PAUSE: Duration = Duration::from_secs(1);

/// The retry interval after NFS3ERR_JUKEBOX.
const JUKEBOX_PAUSE: Duration = Duration::from_millis(100);

/// A request to switch to a token that has been claimed and confirmed.
#[derive(Debug)]
pub(crate) struct Rekey {
    pub(crate) token: Token,
    pub(crate) reply: oneshot::Sender<Result<(), RekeyError>>,
}

/// The state of the connection to the server.
enum Link {
    Up {
        client: NfsClient,
    },
    Dialing(BoxFuture<'static, Result<Opened, OpenError>>),
    Pausing {
        until: Instant,
        error: String,
    },
    /// Closed while no I/O was pending. A server at its connection limit evicts one connection for each new one, so reconnecting
    /// before the next request would keep all idle files evicting each other.
    Idle,
    /// Closed until a re-key.
    Down,
}

/// A pause in sending after the server refused a call.
#[derive(Debug)]
struct Stall {
    until: Instant,
    /// The reason for watchers; `None` for NFS3ERR_JUKEBOX, which is not reported.
    reason: Option<String>,
    of: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    Commit,
}

/// A replay after a re-key. Reads wait until it ends, and newer writes queue behind it. If the server has uncommitted
/// data, it starts with a COMMIT ([`Engine::must_check_verifier`]).
#[derive(Debug)]
struct Replay {
    end: Sequence,
    replies: Vec<oneshot::Sender<Result<(), RekeyError>>>,
}

/// The result of one NFS call.
enum Completion {
    /// The GETATTR that the allocation map needs before a write.
    Stamp(Result<Stamp, NfsError>),
    Read {
        piece: Piece,
        result: Result<ReadReply, NfsError>,
    },
    Write {
        sequence: Sequence,
        sent: Instant,
        result: Result<WriteReply, NfsError>,
    },
    Commit {
        stamp: u64,
        result: Result<CommitReply, NfsError>,
    },
}

pub(crate) struct Engine {
    url: NfsUrl,
    spec: DiskSpec,
    dialer: Dialer,
    status: watch::Sender<DiskStatus>,
    shared: Arc<Shared>,
    allocation: Arc<Allocation>,

    link: Link,
    /// Set after a route change. The old connection sends nothing new, and calls unanswered at this time are lost.
    close_deadline: Option<Instant>,
    pause: Duration,
    /// The error of a reachable server that keeps refusing to reopen the file.
    refusal: Option<String>,
    file: FileHandle,
    limits: Limits,
    token: Token,
    calls: FuturesUnordered<BoxFuture<'static, Completion>>,

    writes: WriteLog,
    write_requests: HashMap<Sequence, SharedRequest>,
    zeroes: VecDeque<Zeroes>,
    reads: Reads,
    flushes: VecDeque<Flush>,
    flush_pattern: FlushPattern,
    drains: Vec<oneshot::Sender<Result<Drained, DrainError>>>,
    commit_sent: bool,
    stamp_sent: bool,

    /// A WRITE under the current token was lost with its connection.
    in_doubt: bool,
    /// Set after a reconnect with uncommitted data. A COMMIT must show that the server has not restarted before
    /// anything else is sent.
    must_check_verifier: bool,
    rekey_wanted: Option<RekeyReason>,
    stall: Option<Stall>,
    /// The last pump sent nothing because of the stall, so a timer must wake the loop when it ends.
    waits_for_stall: bool,
    replay: Option<Replay>,
}

impl Engine {
    pub(crate) fn new(
        url: NfsUrl,
        spec: DiskSpec,
        dialer: Dialer,
        opened: Opened,
        status: watch::Sender<DiskStatus>,
        shared: Arc<Shared>,
        allocation: Arc<Allocation>,
    ) -> Engine {
        Engine {
            token: spec.token,
            url,
            spec,
            dialer,
            status,
            shared,
            allocation,
            link: Link::Up {
                client: opened.client,
            },
            close_deadline: None,
            pause: RECONNECT_PAUSE.0,
            refusal: None,
            file: opened.file,
            limits: opened.limits,
            calls: FuturesUnordered::new(),
            writes: WriteLog::default(),
            write_requests: HashMap::new(),
            zeroes: VecDeque::new(),
            reads: Reads::default(),
            flushes: VecDeque::new(),
            flush_pattern: FlushPattern::default(),
            drains: Vec::new(),
            commit_sent: false,
            stamp_sent: false,
            in_doubt: false,
            must_check_verifier: false,
            rekey_wanted: None,
            stall: None,
            waits_for_stall: false,
            replay: None,
        }
    }

    /// Runs until the disk's handle is dropped.
    pub(crate) async fn run(
        mut self,
        mut requests: mpsc::Receiver<Request>,
        mut rekeys: mpsc::Receiver<Rekey>,
    ) {
        loop {
            self.apply_route();
            // A held disk may lack the quorum for the re-key that a timeout would need.
            if let Link::Up { client } = &self.link {
                client
                    .connection()
                    .set_patient(*self.shared.gate() && self.replay.is_none());
            }
            self.pump();
            if matches!(self.link, Link::Idle) && self.has_pending_io() {
                self.dial();
            }
            self.publish();
            let room = self.writes.bytes() < UNCOMMITTED_BYTES_MAX
                && self.reads.waiting() < READS_MAX
                && self.zeroes.len() < READS_MAX;
            let next_timer = self.next_timer();
            tokio::select! {
                // Without room, only this channel shows that the handle is gone.
                rekey = rekeys.recv(), if !(room && rekeys.is_closed()) => match rekey {
                    Some(rekey) => self.rekey(rekey),
                    None if room => {}
                    None => return,
                },
                request = requests.recv(), if room => match request {
                    Some(request) => self.admit(request),
                    None => return,
                },
                Some(done) = self.calls.next(), if !self.calls.is_empty() => self.finished(done),
                change = link_change(&mut self.link), if self.calls.is_empty() => match change {
                    LinkChange::Lost(why) => self.link_lost(&why),
                    LinkChange::Dialed(opened) => self.dialed(*opened),
                },
                () = tokio::time::sleep_until(next_timer.unwrap_or_else(Instant::now)),
                    if next_timer.is_some() => self.handle_timers(),
                () = self.shared.released.notified() => {}
            }
        }
    }

    fn has_pending_io(&self) -> bool {
        !(self.reads.is_empty() && self.writes.is_empty() && self.zeroes.is_empty())
            || self.replay.is_some()
    }

    fn credential(&self) -> Credential {
        Credential {
            uid: self.spec.uid,
            gid: self.token.gid(),
        }
    }

    /// Applies a route change. The old connection closes once its calls are answered, so that no write is left in
    /// doubt.
    fn apply_route(&mut self) {
        let named = self.shared.route();
        let route = (*named != self.dialer.relay).then(|| named.clone());
        drop(named);
        if let Some(route) = route {
            tracing::info!(disk = %self.spec.path, through = ?route, "the route to the server changed");
            let grace = match &route {
                Some(_) => REROUTE_TIMEOUT,
                None => self.spec.call_timeout,
            };
            self.dialer = self.dialer.through(route);
            match &self.link {
                Link::Up { .. } => self.close_deadline = Some(Instant::now() + grace),
                Link::Dialing(_) | Link::Pausing { .. } => {
                    self.pause = RECONNECT_PAUSE.0;
                    self.dial();
                }
                // The re-key or the next request dials.
                Link::Down | Link::Idle => {}
            }
        }
        if self.close_deadline.is_some() && self.calls.is_empty() {
            self.close_for_new_route();
        }
    }

    fn close_for_new_route(&mut self) {
        self.close_deadline = None;
        if let Link::Up { client } = &self.link {
            client.connection().close("the route to the server changed");
        }
    }

    /// Switches to a new token and connection, and resends all unanswered calls. Calls that are stuck on the old path
    /// carry the stale token. Acknowledged writes are resent only if the server has lost them.
    fn rekey(&mut self, rekey: Rekey) {
        let Rekey { token, reply } = rekey;
        if token == self.token && self.rekey_wanted.is_none() {
            // The caller is retrying because the first reply was lost.
            match &mut self.replay {
                Some(replay) => replay.replies.push(reply),
                None => drop(reply.send(Ok(()))),
            }
            return;
        }
        if token <= self.token {
            let _ = reply.send(Err(RekeyError::NotFresh {
                present: self.token,
                offered: token,
            }));
            return;
        }
        tracing::info!(disk = %self.spec.path, from = %self.token, to = %token, "re-key");
        if let Link::Up { client } = &self.link {
            client.connection().close("re-keyed");
        }
        self.token = token;
        self.calls = FuturesUnordered::new();
        self.commit_sent = false;
        self.stamp_sent = false;
        self.in_doubt = false;
        self.rekey_wanted = None;
        self.stall = None;
        self.must_check_verifier = self.writes.resume();
        self.reads.resend();
        let mut replies = self
            .replay
            .take()
            .map(|replay| replay.replies)
            .unwrap_or_default();
        replies.push(reply);
        self.replay = Some(Replay {
            end: self.writes.end(),
            replies,
        });
        self.close_deadline = None;
        self.pause = RECONNECT_PAUSE.0;
        self.dial();
    }

    fn dial(&mut self) {
        let (url, path, dialer) = (
            self.url.clone(),
            self.spec.path.clone(),
            self.dialer.clone(),
        );
        let (credential, timeout) = (self.credential(), self.spec.call_timeout);
        self.link = Link::Dialing(Box::pin(async move {
            open_file(&url, &path, credential, &dialer, timeout).await
        }));
    }

    /// Handles a lost connection, after the results of all its calls have been processed.
    fn link_lost(&mut self, why: &str) {
        if self.rekey_wanted.is_none() && !self.in_doubt && !self.has_pending_io() {
            tracing::debug!(disk = %self.spec.path, why, "idle connection closed");
            self.link = Link::Idle;
            return;
        }
        tracing::warn!(disk = %self.spec.path, why, in_doubt = self.in_doubt, "connection lost");
        if self.rekey_wanted.is_some() {
            self.link = Link::Down;
        } else if self.in_doubt {
            self.want_rekey(RekeyReason::ConnectionLost {
                why: why.to_owned(),
            });
            self.link = Link::Down;
        } else {
            self.must_check_verifier = self.writes.unstable_bytes() > 0;
            self.link = Link::Pausing {
                until: Instant::now(),
                error: why.to_owned(),
            };
        }
    }

    fn dialed(&mut self, opened: Result<Opened, OpenError>) {
        // A server that is starting refuses briefly, so only a refusal that outlasts the backoff is reported.
        self.refusal = match &opened {
            Err(error) if error.is_refusal() && self.pause == RECONNECT_PAUSE.1 => {
                Some(error.to_string())
            }
            _ => None,
        };
        match opened {
            Ok(opened) => {
                self.pause = RECONNECT_PAUSE.0;
                *self.shared.connected.locked() = (opened.client.clone(), opened.file.clone());
                self.file = opened.file;
                self.limits = opened.limits;
                self.link = Link::Up {
                    client: opened.client,
                };
            }
            Err(error) => {
                let until = Instant::now() + self.pause;
                self.pause = (self.pause * 2).min(RECONNECT_PAUSE.1);
                self.link = Link::Pausing {
                    until,
                    error: error.to_string(),
                };
            }
        }
    }

    /// Returns the time of the next retry or deadline.
    fn next_timer(&self) -> Option<Instant> {
        let link = match &self.link {
            Link::Pausing { until, .. } => Some(*until),
            _ => None,
        };
        let stall = self
            .stall
            .as_ref()
            .filter(|_| self.waits_for_stall)
            .map(|stall| stall.until);
        link.into_iter()
            .chain(stall)
            .chain(self.close_deadline)
            .min()
    }

    fn handle_timers(&mut self) {
        if self.close_deadline.is_some_and(|by| by <= Instant::now()) {
            self.close_for_new_route();
        }
        if matches!(&self.link, Link::Pausing { until, .. } if *until <= Instant::now()) {
            self.dial();
        }
    }

    fn want_rekey(&mut self, reason: RekeyReason) {
        if self.rekey_wanted.is_some() {
            return;
        }
        tracing::warn!(disk = %self.spec.path, token = %self.token, %reason, "the disk needs a new fencing token");
        if let Some(replay) = self.replay.take() {
            for reply in replay.replies {
                let error = RekeyError::Again {
                    token: self.token,
                    reason: reason.clone(),
                };
                let _ = reply.send(Err(error));
            }
        }
        for drain in self.drains.drain(..) {
            let _ = drain.send(Err(DrainError::NeedsRekey(reason.clone())));
        }
        self.rekey_wanted = Some(reason);
    }

    fn publish(&self) {
        let writes_unanswered = self.in_doubt || self.writes.any_sent();
        self.shared
            .writes_unanswered
            .store(writes_unanswered, Ordering::SeqCst);
        let state = match (&self.rekey_wanted, &self.link, &self.stall) {
            (Some(reason), _, _) => DiskState::NeedsRekey {
                reason: reason.clone(),
                writes_unanswered,
            },
            (None, _, _) if self.refusal.is_some() => DiskState::Stalled {
                reason: self.refusal.clone().unwrap_or_default(),
                unpromised: false,
            },
            (None, Link::Pausing { error, .. }, _) => DiskState::Reconnecting {
                error: error.clone(),
            },
            // Keep reporting the previous error while connecting.
            (None, Link::Dialing(_), _) => match &self.status.borrow().state {
                state @ DiskState::Reconnecting { .. } => state.clone(),
                _ => DiskState::Reconnecting {
                    error: "connecting".into(),
                },
            },
            (
                None,
                _,
                Some(Stall {
                    reason: Some(reason),
                    ..
                }),
            ) => DiskState::Stalled {
                reason: reason.clone(),
                unpromised: self.only_unacknowledged_writes_wait(),
            },
            (None, _, _) => DiskState::Ready,
        };
        let now = DiskStatus {
            state,
            token: self.token,
        };
        self.status.send_if_modified(|status| {
            let changed = *status != now;
            *status = now;
            changed
        });
    }
}

enum LinkChange {
    Lost(Arc<str>),
    Dialed(Box<Result<Opened, OpenError>>),
}

/// Waits until the connection closes or a connection attempt ends; pends forever in other states. Polled only while no
/// call is in flight, so that every result is processed first.
async fn link_change(link: &mut Link) -> LinkChange {
    match link {
        Link::Up { client } => LinkChange::Lost(client.connection().closed().await),
        Link::Dialing(dialing) => LinkChange::Dialed(Box::new(dialing.await)),
        Link::Pausing { .. } | Link::Down | Link::Idle => std::future::pending().await,
    }
}

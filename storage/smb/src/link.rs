//! One connection, which any doubt ends for good.
//!
//! A request without a trustworthy answer may still take effect. Nothing may follow it on the same session, and only
//! the next holder's exclusive open proves that it is over.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use session_store::{Result, StoreError};
use smb2::client::connection::Connection;
use smb2::msg::echo::EchoRequest;
use smb2::pack::{ReadCursor, Unpack};
use smb2::types::{Command, CreditCharge, TreeId};
use smb2::{CompoundOp, Frame};
use tokio::net::TcpStream;

use crate::request::Request;
use crate::socket::{self, Traffic};
use crate::status;

/// The watchdog counts ticks instead of reading the clock, so that a pause of this process is not taken for silence.
const TICK: Duration = Duration::from_secs(1);
/// After this much silence, an ECHO tells a server that is busy with a long FLUSH from one that is gone.
const PROBE_TICKS: u32 = 2;
/// The longest silence while requests wait.
const SILENT_TICKS_MAX: u32 = 10;
/// The longest time for which a server may answer ECHO and nothing else. It allows for flushing a large cache.
const STALLED_TICKS_MAX: u32 = 120;
/// An ECHO this often keeps an idle connection in firewalls' tables, and finds a server that has vanished.
const IDLE_TICKS: u32 = 30;
/// The library's own limit on the wait for credits cannot be turned off, so it is set beyond the watchdog's.
const CREDIT_TIMEOUT: Duration = Duration::from_secs(3600);

pub(crate) struct Link {
    /// It has no reconnection handler and no DFS trees, so the library neither signs in again nor follows referrals.
    pub(crate) connection: Connection,
    pub(crate) traffic: Arc<Traffic>,
    /// `HOST:PORT`, for messages.
    pub(crate) server: String,
    /// Whether ECHO may be sent.
    pub(crate) is_signed_in: AtomicBool,
    waiting: AtomicUsize,
    has_completed: AtomicBool,
}

impl Link {
    pub(crate) fn new(stream: TcpStream, server: String) -> Arc<Link> {
        let traffic = Arc::default();
        let (sender, receiver) = socket::split(stream, &traffic);
        let mut connection =
            Connection::from_transport(Box::new(sender), Box::new(receiver), &server);
        connection.set_compression_requested(false);
        connection.set_response_timeout(None);
        connection.set_send_timeout(None);
        connection.set_keepalive(None);
        connection.set_stale_request_warning(None);
        connection.set_credit_wait_timeout(CREDIT_TIMEOUT);
        let link = Arc::new(Link {
            connection,
            traffic,
            server,
            is_signed_in: AtomicBool::new(false),
            waiting: AtomicUsize::new(0),
            has_completed: AtomicBool::new(false),
        });
        host_util::spawn(watch(Arc::downgrade(&link)));
        link
    }

    pub(crate) fn is_open(&self) -> bool {
        self.traffic.ended_because.get().is_none() && !self.connection.is_disconnected()
    }

    /// Restarts the watchdog.
    pub(crate) fn keep_waiting(&self) {
        self.traffic.has_received.store(true, Relaxed);
        self.has_completed.store(true, Relaxed);
    }

    /// Closes the connection, and returns the error of every later request.
    pub(crate) fn end(&self, cause: impl std::fmt::Display) -> StoreError {
        let cause = cause.to_string();
        // The first cause stays.
        let _ = self.traffic.ended_because.set(cause.clone());
        let cause = self.traffic.ended_because.get().unwrap_or(&cause);
        self.connection.mark_dead();
        let server = &self.server;
        StoreError::Lost(format!("the SMB session with {server} ended: {cause}"))
    }

    /// Sends requests on one file as one message, and returns a reply for each, whatever its status.
    ///
    /// The future must be polled to its end. Otherwise the library can skip a message ID, which stalls the server's
    /// window of credits.
    pub(crate) async fn send(
        &self,
        tree: Option<TreeId>,
        requests: &[Request],
    ) -> Result<Vec<Frame>> {
        let replies = self.watched(self.execute(tree, requests)).await;
        let replies = replies.map_err(|error| self.end(explain(&error)))?;
        let mut statuses = replies.iter().map(|it| it.header.status);
        if let Some(status) = statuses.find(|&it| status::ends_session(it)) {
            return Err(self.end(format!("the server has closed it ({status})")));
        }
        // Later requests of a compound report a closed file if its open has failed.
        let first = replies[0].header.status;
        if requests[0].command != Command::Create && status::ends_handle(first) {
            return Err(self.end(format!("the server has closed one of its files ({first})")));
        }
        Ok(replies)
    }

    pub(crate) async fn send_one(&self, tree: Option<TreeId>, request: Request) -> Result<Frame> {
        Ok(self.send(tree, &[request]).await?.remove(0))
    }

    /// Runs an exchange under the watchdog.
    pub(crate) async fn watched<T>(
        &self,
        exchange: impl Future<Output = smb2::Result<T>>,
    ) -> smb2::Result<T> {
        self.waiting.fetch_add(1, Relaxed);
        let outcome = self.traffic.unless_ended(exchange).await;
        self.waiting.fetch_sub(1, Relaxed);
        self.has_completed.store(true, Relaxed);
        outcome
    }

    async fn execute(
        &self,
        tree_id: Option<TreeId>,
        requests: &[Request],
    ) -> smb2::Result<Vec<Frame>> {
        let connection = &self.connection;
        // The library's compound path makes one more copy.
        if let [it] = requests {
            let charge = CreditCharge(it.credits);
            let reply = connection.execute_with_credits(it.command, &*it.body, tree_id, charge);
            return Ok(vec![reply.await?]);
        }
        let operations = requests.iter().map(|it| CompoundOp {
            command: it.command,
            body: &*it.body,
            tree_id,
            credit_charge: CreditCharge(it.credits),
        });
        let operations: Vec<_> = operations.collect();
        let replies = connection.execute_compound(&operations).await?;
        replies.into_iter().collect()
    }

    /// Sends an ECHO, and ends the connection unless it is answered in time.
    async fn probe(self: Arc<Link>) {
        let echo = self.connection.execute(Command::Echo, &EchoRequest, None);
        match self.traffic.unless_ended(echo).await {
            Ok(reply) if !status::ends_session(reply.header.status) => {}
            Ok(_) => drop(self.end("the server has closed it")),
            Err(error) => drop(self.end(explain(&error))),
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.connection.mark_dead();
    }
}

/// Ends the connection when the server stops answering.
async fn watch(link: Weak<Link>) {
    let (mut silent, mut stalled, mut idle) = (0, 0, 0);
    let mut probe: Option<tokio::task::JoinHandle<()>> = None;
    loop {
        tokio::time::sleep(TICK).await;
        let Some(link) = link.upgrade() else { return };
        if !link.is_open() {
            link.end(explain(&smb2::Error::Disconnected));
            return;
        }
        let is_probing = probe.as_ref().is_some_and(|it| !it.is_finished());
        let is_waiting = link.waiting.load(Relaxed) > 0;
        let is_silent = !link.traffic.has_received.swap(false, Relaxed);
        let is_stalled = !link.has_completed.swap(false, Relaxed);
        let count = |ticks: u32, holds: bool| if holds { ticks + 1 } else { 0 };
        silent = count(silent, is_silent && (is_waiting || is_probing));
        stalled = count(stalled, is_stalled && is_waiting);
        idle = count(idle, is_silent);
        if silent >= SILENT_TICKS_MAX {
            let error = link.end(format!("the server did not answer for {silent} s"));
            tracing::warn!(%error, "ended a silent session");
        } else if stalled >= STALLED_TICKS_MAX {
            let error = link.end(format!("the server completed no request for {stalled} s"));
            tracing::warn!(%error, "ended a stalled session");
        } else if (silent >= PROBE_TICKS || idle >= IDLE_TICKS)
            && !is_probing
            && link.is_signed_in.load(Relaxed)
        {
            probe = Some(host_util::spawn(link.probe()));
        }
    }
}

fn explain(error: &smb2::Error) -> String {
    match error {
        smb2::Error::Disconnected => "the connection was closed".into(),
        smb2::Error::SessionExpired => "its Kerberos ticket has expired".into(),
        // A server that has dropped a session has no key to sign its refusal with.
        smb2::Error::SignatureInvalid { .. } => {
            "a reply had no valid signature, as happens after a takeover by another host".into()
        }
        other => other.to_string(),
    }
}

/// Decodes the body of a reply.
pub(crate) fn decode<T: Unpack>(reply: &Frame) -> Result<T> {
    T::unpack(&mut ReadCursor::new(&reply.body)).map_err(status::malformed)
}

/// Runs `work` to its end, even if the caller stops waiting.
pub(crate) async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    match host_util::spawn(work)
        .await
        .map_err(|it| it.try_into_panic())
    {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => Err(StoreError::Lost("the program is stopping".into())),
    }
}

#[cfg(test)]
mod tests {
    use host_util::testing::wait_until;
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_request_that_was_never_sent_ends_with_its_link() {
        let listener = TcpSocket::new_v4().unwrap();
        listener.set_recv_buffer_size(1).unwrap();
        listener.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = listener.listen(1).unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await;
        let stream = stream.unwrap();
        // The server reads nothing, so the request stays in the library's queue.
        stream.writable().await.unwrap();
        while stream.try_write(&[0; 1 << 16]).is_ok() {}
        let link = Link::new(stream, "server".into());
        let mut connection = link.connection.clone();
        let request = link.watched(connection.negotiate());
        let request = tokio::time::timeout(Duration::from_secs(20), request);
        let end = async {
            tokio::task::yield_now().await;
            link.connection.mark_dead();
        };
        let (ended, ()) = tokio::join!(request, end);
        assert!(matches!(ended, Ok(Err(smb2::Error::Disconnected))));

        let traffic = Arc::downgrade(&link.traffic);
        drop((link, connection));
        let is_closed = async || Ok((traffic.strong_count() == 0).then_some(()));
        wait_until("the socket's end", is_closed).await.unwrap();
    }
}

//! Answers questions about a pool's Ceph cluster, and sets `noout`.
//!
//! The questions have a client of their own, which never contacts an OSD, and they take turns on one thread. So they
//! are answered while the pool is blocked, and no claim or disk waits for them.
//!
//! | Module | Purpose |
//! |---|---|
//! | `monitors` | Sends a command, and classifies its failure |
//! | `status` | Health and recovery |
//! | `crush` | The CRUSH tree and its rules |
//! | `topology` | The daemons, their hosts and flags, and the pool |
//! | `observer` | Turns a request into commands |

mod crush;
mod monitors;
mod observer;
mod status;
#[cfg(test)]
mod tests;
mod topology;

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::ceph::{CephAnswer, CephRequest};
use serde_json::Value;
use tokio::sync::Mutex;

use self::monitors::{COMMAND_TIMEOUT, CommandError, Monitors};
use self::observer::Observer;
use crate::config::{RbdConfig, Settings};
use crate::ffi::Client;
use crate::sign_in::sign_in_with;

/// The broker promises an answer within five seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(4_500);
/// The key's capabilities and the OSDs' memory targets are read once for each client.
const CLIENT_LIFE: Duration = Duration::from_secs(600);

/// Asks the Ceph cluster of one pool. Its clones share a client.
#[derive(Clone)]
pub struct Inquirer(Arc<Mutex<Worker>>);

struct Worker {
    settings: Settings,
    link: Option<Link>,
}

struct Link {
    client: Arc<Client>,
    opened: Instant,
    observer: Observer,
}

impl Inquirer {
    /// Nothing connects until the first question.
    ///
    /// # Errors
    /// [`session_store::StoreError::Invalid`] for a malformed name, user or key.
    pub fn new(config: RbdConfig) -> session_store::Result<Inquirer> {
        let (settings, link) = (Settings::new(config)?, None);
        Ok(Inquirer(Arc::new(Mutex::new(Worker { settings, link }))))
    }

    /// Answers within five seconds, if only with [`CephAnswer::Unknown`].
    pub async fn ask(&self, request: CephRequest) -> CephAnswer {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let answer = async move {
            // The thread keeps the lock even if this future is dropped, so threads cannot accumulate.
            let mut worker = self.0.clone().lock_owned().await;
            host_util::spawn_blocking(move || worker.answer(&request, deadline)).await
        };
        match tokio::time::timeout(ANSWER_TIMEOUT, answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => CephAnswer::Unknown(error.to_string()),
            Err(_) => CephAnswer::Unknown(CommandError::Timeout.to_string()),
        }
    }
}

impl Worker {
    fn answer(&mut self, request: &CephRequest, deadline: Instant) -> CephAnswer {
        let current = self
            .link
            .take()
            .filter(|it| it.opened.elapsed() < CLIENT_LIFE);
        let mut link = match current.map_or_else(|| self.connect(), Ok) {
            Ok(link) => link,
            Err(error) => return CephAnswer::Unknown(error.to_string()),
        };
        let client = link.client.clone();
        let send = |command: &Value| client.explained_command(command);
        let monitors = Monitors {
            send: &send,
            deadline,
        };
        let answer = link.observer.answer(&monitors, request);
        // A client is slow to leave a dead or isolated monitor, but a new one finds the quorum at once.
        if !matches!(answer, Err(CommandError::Timeout | CommandError::NoQuorum)) {
            self.link = Some(link);
        }
        answer.unwrap_or_else(|error| CephAnswer::Unknown(error.to_string()))
    }

    fn connect(&self) -> session_store::Result<Link> {
        let seconds = COMMAND_TIMEOUT.as_secs().to_string();
        let options = [("rados_mon_op_timeout", seconds.as_str())];
        Ok(Link {
            client: sign_in_with(&self.settings, &options)?,
            opened: Instant::now(),
            observer: Observer::new(&self.settings.pool),
        })
    }
}

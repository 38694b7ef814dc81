//! The backups that users have opened on this node. Each session has its own appliance.
//!
//! A session is not in the log, because it changes nothing, and a client can reopen it on another node.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use cluster_model::operations::Repository;
use cluster_model::{Name, NodeId};
use futures::future::BoxFuture;
use host_util::lock::MutexExt;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use vm_backup::{BackupError, DiskReader, Manifest};

use super::appliance::Appliance;
use super::{Error, FileSystem, Host};

/// Admission control does not count the appliances' memory.
const SESSIONS_MAX: usize = 3;
/// One user or team cannot take all sessions.
const USER_SESSIONS_MAX: usize = SESSIONS_MAX - 1;
const IDLE_MAX: Duration = Duration::from_secs(600);
/// A session that has been idle for this long makes room for another.
const IDLE_MIN: Duration = Duration::from_secs(60);
/// Further requests wait until there is room.
const QUEUED_MAX: usize = 16;

type Job = Box<dyn for<'a> FnOnce(&'a mut Appliance) -> BoxFuture<'a, bool> + Send>;
/// `None` while the backup is verified and the appliance starts.
type Started = Option<Result<Vec<FileSystem>, Error>>;

/// A backup, and the user who opened it.
#[derive(PartialEq)]
pub(crate) struct Source {
    pub(crate) user: String,
    /// The tags that the user is limited to.
    pub(crate) teams: BTreeSet<Name>,
    pub(crate) from: Repository,
    pub(crate) manifest: Manifest,
}

pub(crate) struct Session {
    /// `NODE-RANDOM`, so that any node can forward a request.
    pub(crate) id: String,
    pub(crate) source: Source,
    jobs: mpsc::Sender<Job>,
    started: watch::Receiver<Started>,
    used_at: Mutex<Instant>,
    task: tokio::task::AbortHandle,
}

#[derive(Clone, Default)]
pub(crate) struct Sessions(Arc<Mutex<Vec<Arc<Session>>>>);

impl Sessions {
    /// Returns the node that has a session.
    pub(crate) fn node_of(id: &str) -> Result<NodeId, Error> {
        let node = id.split_once('-').and_then(|(node, _)| node.parse().ok());
        node.map(NodeId).ok_or(Error::NoSession)
    }

    pub(crate) fn find(&self, is_wanted: impl Fn(&Session) -> bool) -> Option<Arc<Session>> {
        let sessions = self.0.locked();
        let session = sessions.iter().find(|it| is_wanted(it))?;
        *session.used_at.locked() = Instant::now();
        Some(session.clone())
    }

    /// Starts a session, unless there is one for this source.
    pub(crate) fn open(
        &self,
        (node, host): (NodeId, Host),
        source: Source,
        (repository, disks): (Arc<vm_backup::Repository>, Vec<DiskReader>),
    ) -> Result<Arc<Session>, Error> {
        let mut sessions = self.0.locked();
        if let Some(session) = sessions.iter().find(|it| it.source == source) {
            return Ok(session.clone());
        }
        let usage = sessions.iter().map(|it| Usage {
            is_own: it.source.user == source.user,
            is_of_team: !it.source.teams.is_disjoint(&source.teams),
            has_started: it.started.borrow().is_some(),
            is_in_use: Arc::strong_count(it) > 1,
            idle: it.idle(),
        });
        let usage: Vec<Usage> = usage.collect();
        if let Some(at) = replaced(&usage)? {
            sessions.remove(at);
        }
        let (jobs, queue) = mpsc::channel(QUEUED_MAX);
        let (report, started) = watch::channel(None);
        let manifest = source.manifest.clone();
        let start = async move {
            match repository.verify(&manifest, |_| ()).await {
                Ok(_) => Appliance::start(host, disks).await,
                Err(error @ BackupError::Io { .. }) => Err(Error::Unverified(error.to_string())),
                Err(error) => Err(Error::Damaged(error.to_string())),
            }
        };
        let session = Arc::new(Session {
            id: format!("{}-{:032x}", node.0, rand::random::<u128>()),
            source,
            jobs,
            started,
            used_at: Mutex::new(Instant::now()),
            task: host_util::spawn(serve(start, report, queue)).abort_handle(),
        });
        host_util::spawn(expire(self.clone(), Arc::downgrade(&session)));
        sessions.push(session.clone());
        Ok(session)
    }

    /// Removes a session whose appliance has ended, so that opening the backup again starts another.
    pub(crate) fn remove_if_ended(&self, session: &Session) {
        if session.jobs.is_closed() {
            self.0.locked().retain(|it| it.id != session.id);
        }
    }
}

/// The facts about an open session that decide whether it makes room for a new one.
#[derive(Clone, Copy)]
struct Usage {
    /// Whether the session belongs to the user who opens the new one.
    is_own: bool,
    is_of_team: bool,
    has_started: bool,
    is_in_use: bool,
    idle: Duration,
}

/// Returns the position of the session that a new one replaces, or `None` if there is room.
fn replaced(sessions: &[Usage]) -> Result<Option<usize>, Error> {
    let has_full_share = sessions
        .iter()
        .filter(|it| it.is_own || it.is_of_team)
        .count()
        >= USER_SESSIONS_MAX;
    if !has_full_share && sessions.len() < SESSIONS_MAX {
        return Ok(None);
    }
    // A user who browses one backup after another replaces their own sessions.
    let is_spare = |it: &Usage| {
        let is_abandoned = (!has_full_share || it.is_of_team) && it.idle >= IDLE_MIN;
        !it.is_in_use && ((it.is_own && it.has_started) || is_abandoned)
    };
    let spare = sessions.iter().enumerate().filter(|(_, it)| is_spare(it));
    let oldest = spare.max_by_key(|(_, it)| it.idle).ok_or(Error::Busy)?;
    Ok(Some(oldest.0))
}

impl Session {
    fn idle(&self) -> Duration {
        self.used_at.locked().elapsed()
    }

    /// Returns the file systems, or `None` if the appliance is still starting after `limit`.
    pub(crate) async fn started(&self, limit: Duration) -> Started {
        let mut started = self.started.clone();
        let _ = tokio::time::timeout(limit, started.wait_for(Option::is_some)).await;
        match started.borrow().clone() {
            Some(Ok(_)) if self.jobs.is_closed() => Some(Err(Error::NoSession)),
            outcome => outcome,
        }
    }

    /// Runs `work` in the session's task, so that a caller that disconnects interrupts no command.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl for<'a> FnOnce(&'a mut Appliance) -> BoxFuture<'a, Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, result) = oneshot::channel();
        let job: Job = Box::new(move |appliance| {
            Box::pin(async move {
                let result = work(appliance).await;
                let is_usable = !matches!(result, Err(Error::Appliance(_) | Error::NoSession));
                let _ = reply.send(result);
                is_usable
            })
        });
        self.jobs.send(job).await.map_err(|_| Error::NoSession)?;
        let result = result.await.unwrap_or(Err(Error::NoSession));
        if matches!(result, Err(Error::Appliance(_))) {
            self.jobs.closed().await;
        }
        *self.used_at.locked() = Instant::now();
        result
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(
    start: impl Future<Output = Result<Appliance, Error>>,
    report: watch::Sender<Started>,
    mut queue: mpsc::Receiver<Job>,
) {
    let mut appliance = match start.await {
        Ok(appliance) => appliance,
        Err(error) => {
            queue.close();
            report.send_replace(Some(Err(error)));
            return;
        }
    };
    report.send_replace(Some(Ok(appliance.file_systems.clone())));
    while let Some(job) = queue.recv().await {
        if !job(&mut appliance).await {
            return;
        }
    }
}

/// Removes a session when it has been idle for too long. A stalled download fails then.
async fn expire(sessions: Sessions, session: Weak<Session>) {
    while let Some(current) = session.upgrade() {
        let Some(left) = IDLE_MAX.checked_sub(current.idle()) else {
            current.task.abort();
            return sessions.0.locked().retain(|it| it.id != current.id);
        };
        drop(current);
        tokio::time::sleep(left).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_cannot_take_all_sessions() {
        let session = |is_own, is_in_use, idle_s| Usage {
            is_own,
            is_of_team: false,
            has_started: true,
            is_in_use,
            idle: Duration::from_secs(idle_s),
        };
        let (busy, finished) = (session(true, true, 0), session(true, false, 1));
        let (recent, abandoned) = (session(false, false, 1), session(false, false, 300));
        let of_team = |usage: Usage| Usage {
            is_of_team: true,
            ..usage
        };
        for (sessions, expected) in [
            (vec![busy, of_team(recent)], None),
            (vec![busy, of_team(abandoned)], Some(Some(1))),
            (vec![busy, recent], Some(None)),
            (vec![busy, busy], None),
            (vec![busy, finished], Some(Some(1))),
            (vec![busy, busy, abandoned], None),
            (vec![busy, recent, abandoned], Some(Some(2))),
            (vec![busy, recent, recent], None),
        ] {
            assert_eq!(replaced(&sessions).ok(), expected);
        }
    }
}

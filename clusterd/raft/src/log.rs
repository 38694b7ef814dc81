//! The Raft log store, which answers openraft from memory while one thread makes the entries durable.
//!
//! ```text
//!  openraft ──append──► tail in memory ──► log thread ──► LogDisk
//!     ▲                                     │  takes all that waits, writes it, syncs once
//!     └────────── "it is durable" ──────────┘
//! ```
//! Entries are readable as soon as `append` returns, so replication overlaps the leader's own disk write. A disk that
//! has failed once is never used again: its contents are unknown, and openraft stops the node. A disk that is
//! full or hangs only delays the "durable"; see [`super::stall`].

mod memory;
pub(super) mod single_voter;
mod thread;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::NodeId;
use host_util::lock::MutexExt;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::{mpsc, oneshot};

use super::codec::{self, DecodeError};
use super::disk::{Change, Key, LogDisk, StoreError, VALUE_BYTES_MAX};
use super::piggyback::LogEnd;
use super::types::{Entry, LogId, TypeConfig, Vote};
use memory::{Memory, check, decode, weight};
use thread::Activity;
pub(super) use thread::LogThread;
pub(super) use thread::{Job, Writer};

/// The most bytes per replication batch, well below the message limit.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The most entries per disk read for replication.
const DISK_READ_MAX: u64 = 64;
/// Jobs that may wait for the log thread; more make openraft wait.
const JOBS_MAX: usize = 4_096;
/// A disk operation that takes longer counts as a stall.
pub(super) const STALL: Duration = Duration::from_secs(1);

/// The log as openraft and its replication tasks see it; clones share it.
#[derive(Clone)]
pub(super) struct LogStore {
    memory: Arc<Mutex<Memory>>,
    jobs: mpsc::Sender<Job>,
    end: LogEnd,
    activity: Arc<Activity>,
}

impl LogStore {
    /// Reads everything `disk` holds, checks it (against the newest snapshot, too), and starts the log
    /// thread.
    ///
    /// # Errors
    /// If the log is damaged or belongs to another node.
    pub(super) fn open(
        dir: &Path,
        node: NodeId,
        snapshot: Option<LogId>,
        disk: impl LogDisk,
    ) -> Result<(LogStore, LogThread), StoreError> {
        let (log, writer, waiting) = LogStore::prepare(dir, node, snapshot, disk)?;
        let thread = LogThread::start(writer, waiting, log.jobs.clone(), log.activity.clone());
        let thread = thread.map_err(|source| StoreError::Open {
            dir: dir.to_owned(),
            source,
        })?;
        Ok((log, thread))
    }

    /// Like [`LogStore::open`], without the thread. The caller passes the jobs to the writer.
    pub(super) fn prepare<D: LogDisk>(
        dir: &Path,
        node: NodeId,
        snapshot: Option<LogId>,
        mut disk: D,
    ) -> Result<(LogStore, Writer<D>, mpsc::Receiver<Job>), StoreError> {
        let contents = disk.load().map_err(|source| StoreError::Open {
            dir: dir.to_owned(),
            source,
        })?;
        let new = contents.meta.is_empty() && contents.entries.is_empty();
        let (memory, owner) = check(contents, snapshot).map_err(|what| StoreError::Damaged {
            dir: dir.to_owned(),
            what: what.to_string(),
        })?;
        match owner {
            Some(found) if found != node => {
                return Err(StoreError::OtherNode {
                    dir: dir.to_owned(),
                    found,
                    expected: node,
                });
            }
            None if !new => {
                let what = "the owner record is missing".to_owned();
                return Err(StoreError::Damaged {
                    dir: dir.to_owned(),
                    what,
                });
            }
            Some(_) => {}
            None => {
                let value = codec::seal(&node.0.to_le_bytes());
                disk.write(vec![Change::Meta {
                    key: Key::Node,
                    value,
                }])
                .and_then(|()| disk.sync())
                .map_err(|source| StoreError::Open {
                    dir: dir.to_owned(),
                    source,
                })?;
            }
        }
        let end = LogEnd::default();
        end.set(memory.range().end);
        let memory = Arc::new(Mutex::new(memory));
        let (jobs, waiting) = mpsc::channel(JOBS_MAX);
        let writer = Writer::new(disk, memory.clone());
        let log = LogStore {
            memory,
            jobs,
            end,
            activity: Arc::default(),
        };
        Ok((log, writer, waiting))
    }

    /// Returns a live view of the log's end.
    pub(super) fn end(&self) -> LogEnd {
        self.end.clone()
    }

    /// The last entry and the last purged one, as openraft calls them: `(last, purged)`.
    pub(super) fn bounds(&self) -> (Option<LogId>, Option<LogId>) {
        let memory = self.memory.locked();
        (memory.last, memory.purged)
    }

    /// Returns the indexes of the entries that are not durable yet. The range ends where the log ends.
    pub(super) fn unwritten(&self) -> Range<u64> {
        let memory = self.memory.locked();
        memory.durable_end..memory.range().end
    }

    /// Returns the start of the disk operation in progress, if it has taken at least `limit`.
    pub(super) fn stalled_since(&self, limit: Duration) -> Option<Instant> {
        let since = self.activity.busy_since();
        since.filter(|since| since.elapsed() >= limit)
    }

    /// Whether a stalled disk has left the queue half full. A full queue would block openraft, and with it all leases.
    pub(super) fn is_backlogged(&self) -> bool {
        self.jobs.capacity() < JOBS_MAX / 2 && self.stalled_since(STALL).is_some()
    }

    /// Whether the log thread has ended.
    pub(super) fn is_closed(&self) -> bool {
        self.jobs.is_closed()
    }

    async fn send(&self, job: Job) -> io::Result<()> {
        self.jobs.send(job).await.map_err(|_| thread::gone())
    }

    /// The entries of `range` that the log contains; stops early once over `bytes_max` (if given).
    async fn entries(&self, range: Range<u64>, bytes_max: Option<usize>) -> io::Result<Vec<Entry>> {
        loop {
            let (from_disk, mut recent, truncations) = {
                let memory = self.memory.locked();
                let present = memory.range();
                let (start, end) = (range.start.max(present.start), range.end.min(present.end));
                let tail_start = memory.tail_start();
                let from_disk = start..end.min(tail_start);
                let mut recent = Vec::new();
                let mut bytes = 0;
                // A bounded read returns only the disk's part. The caller asks again for the rest.
                if start < end && (bytes_max.is_none() || from_disk.is_empty()) {
                    let skip = (start.max(tail_start) - tail_start) as usize;
                    let take = end.saturating_sub(start.max(tail_start)) as usize;
                    for entry in memory.tail.iter().skip(skip).take(take) {
                        bytes += weight(entry);
                        if bytes_max.is_some_and(|max| bytes > max) && !recent.is_empty() {
                            break;
                        }
                        recent.push(entry.clone());
                    }
                }
                (from_disk, recent, memory.truncations)
            };
            if from_disk.is_empty() {
                return Ok(recent);
            }
            let from_disk = match bytes_max {
                Some(_) => from_disk.start..from_disk.end.min(from_disk.start + DISK_READ_MAX),
                None => from_disk,
            };
            let mut entries = self.read_disk(from_disk).await?;
            let memory = self.memory.locked();
            if memory.truncations == truncations {
                if let Some(max) = bytes_max {
                    let mut bytes = 0;
                    let fits = entries.iter().take_while(|entry| {
                        bytes += weight(entry);
                        bytes <= max
                    });
                    let count = fits.count().max(1);
                    entries.truncate(count);
                }
                entries.append(&mut recent);
                return Ok(entries);
            }
        }
    }

    /// Makes changes and returns when they are durable.
    async fn durable(&self, new: Vec<Change>) -> io::Result<()> {
        let mut changes: Vec<Change> = self.memory.locked().take_commit().into_iter().collect();
        changes.extend(new);
        let (reply, answer) = oneshot::channel();
        self.send(Job::Durable { changes, reply }).await?;
        answer.await.map_err(|_| thread::gone())?
    }

    async fn read_disk(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let (reply, answer) = oneshot::channel();
        self.send(Job::Read {
            range: range.clone(),
            reply,
        })
        .await?;
        let values = answer.await.map_err(|_| thread::gone())??;
        if values.len() as u64 != range.end - range.start {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("only {} of the entries {range:?} are on disk", values.len()),
            ));
        }
        values
            .iter()
            .map(|(index, value)| decode(*index, value))
            .collect::<Result<_, _>>()
            .map_err(invalid)
    }
}

fn invalid(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn to_range(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end.max(start)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        self.entries(to_range(&range), None).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.memory.locked().vote)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.entries(start..end, Some(BATCH_BYTES_MAX)).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let (last_log_id, last_purged_log_id) = self.bounds();
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let mut value = Vec::new();
        codec::put_vote(&mut value, vote);
        let change = Change::Meta {
            key: Key::Vote,
            value: codec::seal(&value),
        };
        self.durable(vec![change]).await?;
        self.memory.locked().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // Write this with the next change or at close. Waking the log thread would slow every commit, and a stale
        // commit index is simply learned again after a restart.
        let mut memory = self.memory.locked();
        memory.committed = committed;
        memory.commit_unwritten = true;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.memory.locked().committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let mut changes = Vec::with_capacity(entries.len() + 1);
        // The commit index refers to earlier entries, so it may be written first.
        changes.extend(self.memory.locked().take_commit());
        for entry in &entries {
            let mut value = Vec::new();
            codec::put_entry(&mut value, entry).map_err(invalid)?;
            if value.len() > VALUE_BYTES_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!(
                        "entry {} has {} bytes, over {VALUE_BYTES_MAX}",
                        entry.log_id.index,
                        value.len()
                    ),
                ));
            }
            changes.push(Change::Put {
                index: entry.log_id.index,
                value,
            });
        }
        let end = {
            let mut memory = self.memory.locked();
            for entry in entries {
                memory.push(entry);
            }
            memory.range().end
        };
        self.end.set(end);
        self.send(Job::Append {
            changes,
            end,
            callback,
        })
        .await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = {
            let mut memory = self.memory.locked();
            let from = last
                .map_or(0, |last| last.index + 1)
                .max(memory.range().start);
            while memory
                .tail
                .back()
                .is_some_and(|entry| entry.log_id.index >= from)
            {
                if let Some(entry) = memory.tail.pop_back() {
                    memory.tail_bytes -= weight(&entry);
                }
            }
            memory.last = last.min(memory.last).max(memory.purged);
            memory.durable_end = memory.durable_end.min(from);
            memory.truncations += 1;
            from
        };
        self.end.set(from);
        // Sync before returning. A conflicting snapshot may follow, and a crash must not bring the removed entries back
        // next to it.
        self.durable(vec![Change::RemoveFrom(from)]).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        {
            let mut memory = self.memory.locked();
            if memory.purged.is_some_and(|purged| purged >= upto) {
                return Ok(());
            }
            memory.purged = Some(upto);
            memory.last = memory.last.max(Some(upto));
            memory.first = upto.index + 1;
            while memory
                .tail
                .front()
                .is_some_and(|entry| entry.log_id.index <= upto.index)
            {
                memory.drop_front();
            }
        }
        let mut value = Vec::new();
        codec::put_log_id(&mut value, Some(&upto));
        let mut changes: Vec<Change> = self.memory.locked().take_commit().into_iter().collect();
        changes.extend([
            Change::Meta {
                key: Key::Purged,
                value: codec::seal(&value),
            },
            Change::RemoveThrough(upto.index),
        ]);
        self.send(Job::Lazy { changes }).await
    }
}

#[cfg(test)]
mod tests;

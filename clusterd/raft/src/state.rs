//! openraft's state machine, which applies entries, publishes the state and replies to proposers.
//!
//! Readers get an `Arc` of the whole state. Two copies alternate: while one is published, the other replays the
//! commands that it missed and applies the new ones. A commit thus applies each command twice, and copies the state
//! only if a reader still holds the older copy.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use tokio::sync::watch;

use super::codec::DecodeError;
use super::machine::Machine;
use super::snapshot::{self, SnapshotData, SnapshotDir};
use super::types::{AnswerBytes, LogId, SnapshotMeta, StoredMembership, TypeConfig};

/// Entries applied before the state is published: answers wait for that.
const APPLY_BATCH: usize = 256;
/// The pause before a snapshot that found the disk full is written again.
const SPACE_RETRY: Duration = Duration::from_secs(5);
/// The digest of the state is taken at every multiple of this index, on every node.
pub const DIGEST_EVERY: u64 = 1_024;

/// The state's digest at one position of the log: nodes with different digests at the same index have
/// diverged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DigestAt {
    /// A multiple of [`DIGEST_EVERY`]; 0 before the first.
    pub index: u64,
    /// [`Machine::digest`] after that entry.
    pub digest: u64,
}

/// Two copies of a state that are published alternately.
struct DoubleBuffer<M: Machine> {
    front: Arc<M>,
    back: Arc<M>,
    /// The commands that `front` has applied and `back` has not.
    missed: Vec<(u64, M::Command)>,
}

impl<M: Machine> DoubleBuffer<M> {
    fn new(state: M) -> DoubleBuffer<M> {
        let front = Arc::new(state);
        DoubleBuffer {
            back: front.clone(),
            front,
            missed: Vec::new(),
        }
    }

    /// The copy to apply to, up to date with the published one.
    fn next(&mut self) -> &mut M {
        if Arc::get_mut(&mut self.back).is_none() {
            self.back = Arc::new((*self.front).clone());
            self.missed.clear();
        }
        // `back` is unique now, so this does not clone.
        let state = Arc::make_mut(&mut self.back);
        for (index, command) in self.missed.drain(..) {
            state.apply(index, &command);
        }
        state
    }

    /// Makes the updated copy the front.
    fn swap(&mut self, applied: Vec<(u64, M::Command)>) -> Arc<M> {
        std::mem::swap(&mut self.front, &mut self.back);
        self.missed = applied;
        self.front.clone()
    }
}

/// The state machine's outputs to the rest of the node.
pub(super) struct Published<M: Machine> {
    pub state: watch::Receiver<Arc<M>>,
    /// The index up to which `state` has applied the log, plus one; 0 for nothing.
    pub applied: watch::Receiver<u64>,
    pub digest: watch::Receiver<DigestAt>,
}

pub(super) struct StateMachine<M: Machine> {
    buffer: DoubleBuffer<M>,
    applied: Option<LogId>,
    membership: StoredMembership,
    snapshots: SnapshotDir,
    state_tx: watch::Sender<Arc<M>>,
    applied_tx: watch::Sender<u64>,
    digest_tx: watch::Sender<DigestAt>,
}

impl<M: Machine> StateMachine<M> {
    /// Starts from `snapshot`, or from an empty state.
    pub(super) fn new(
        snapshots: SnapshotDir,
        snapshot: Option<(SnapshotMeta, M)>,
    ) -> (StateMachine<M>, Published<M>) {
        let (meta, state) = snapshot.unwrap_or_default();
        let buffer = DoubleBuffer::new(state);
        let (state_tx, state) = watch::channel(buffer.front.clone());
        let (applied_tx, applied) = watch::channel(next_index(meta.last_log_id.as_ref()));
        let (digest_tx, digest) = watch::channel(DigestAt::default());
        let machine = StateMachine {
            buffer,
            applied: meta.last_log_id,
            membership: meta.last_membership,
            snapshots,
            state_tx,
            applied_tx,
            digest_tx,
        };
        (
            machine,
            Published {
                state,
                applied,
                digest,
            },
        )
    }

    fn publish(&mut self, commands: Vec<(u64, M::Command)>) {
        if !commands.is_empty() {
            let front = self.buffer.swap(commands);
            self.state_tx.send_replace(front);
        }
        self.applied_tx
            .send_replace(next_index(self.applied.as_ref()));
    }

    /// Computes the published state's digest in the background.
    fn take_digest(&self, index: u64) {
        let (state, digest_tx) = (self.buffer.front.clone(), self.digest_tx.clone());
        tokio::task::spawn_blocking(move || {
            let digest = state.digest();
            digest_tx.send_if_modified(|last| {
                let newer = index > last.index;
                if newer {
                    *last = DigestAt { index, digest };
                }
                newer
            });
        });
    }
}

fn next_index(log_id: Option<&LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index + 1)
}

fn invalid(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl<M: Machine> RaftStateMachine<TypeConfig> for StateMachine<M> {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder<M>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut batches = entries.ready_chunks(APPLY_BATCH);
        while let Some(batch) = batches.next().await {
            let is_skipped = host_util::failpoint::reach("raft.skip_entries")
                .await
                .is_err();
            let mut commands = Vec::with_capacity(batch.len());
            let mut answers = Vec::new();
            for item in batch {
                let (entry, responder) = item?;
                let index = entry.log_id.index;
                let mut answer = Bytes::new();
                match entry.payload {
                    EntryPayload::Blank => {}
                    EntryPayload::Membership(membership) => {
                        self.membership = StoredMembership::new(Some(entry.log_id), membership);
                    }
                    // Lets a test make this node's state diverge.
                    EntryPayload::Normal(_) if is_skipped => {}
                    EntryPayload::Normal(bytes) => {
                        // The leader could read this command, so a failure means that this node is older. It must stop,
                        // because skipping the entry would make its state diverge.
                        let command: M::Command = M::decode_command(&bytes.0).map_err(|error| {
                            invalid(DecodeError::new(
                                "command",
                                format!("{error} (entry {index})"),
                            ))
                        })?;
                        let state = if commands.is_empty() {
                            self.buffer.next()
                        } else {
                            Arc::make_mut(&mut self.buffer.back)
                        };
                        let reply = state.apply(index, &command);
                        commands.push((index, command));
                        if responder.is_some() {
                            answer = cluster_model::json::encode(&reply)
                                .map_err(|error| {
                                    invalid(DecodeError::new("reply", error.to_string()))
                                })?
                                .into();
                        }
                    }
                }
                self.applied = Some(entry.log_id);
                if let Some(responder) = responder {
                    answers.push((responder, answer));
                }
                if index > 0 && index.is_multiple_of(DIGEST_EVERY) {
                    self.publish(std::mem::take(&mut commands));
                    self.take_digest(index);
                }
            }
            // Publish before replying, so that a proposer sees its command's effect.
            self.publish(commands);
            for (responder, answer) in answers {
                responder.send(AnswerBytes(answer));
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder<M> {
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        };
        Builder {
            meta,
            state: self.buffer.front.clone(),
            snapshots: self.snapshots.clone(),
            applied: self.applied_tx.subscribe(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        data: SnapshotData,
    ) -> Result<(), io::Error> {
        let (snapshots, wanted) = (self.snapshots.clone(), meta.clone());
        let state = blocking(move || {
            let (found, state) = snapshot::decode::<M>(&data).map_err(invalid)?;
            if found != wanted {
                return Err(invalid(DecodeError::new(
                    "snapshot",
                    "the snapshot does not match its announcement",
                )));
            }
            snapshots.write(&found, &data)?;
            Ok(state)
        })
        .await?;
        self.buffer = DoubleBuffer::new(state);
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.state_tx.send_replace(self.buffer.front.clone());
        self.applied_tx
            .send_replace(next_index(self.applied.as_ref()));
        tracing::info!(
            through = next_index(self.applied.as_ref()).saturating_sub(1),
            "installed a snapshot"
        );
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let snapshots = self.snapshots.clone();
        let newest = blocking(move || snapshots.newest()).await?;
        Ok(newest.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

pub(super) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// Writes a snapshot of one state while later entries are applied.
pub(super) struct Builder<M: Machine> {
    meta: SnapshotMeta,
    state: Arc<M>,
    snapshots: SnapshotDir,
    /// Closes when the state machine stops.
    applied: watch::Receiver<u64>,
}

impl<M: Machine> Builder<M> {
    /// Waits for disk space if necessary, because an error would stop the node. The log grows meanwhile.
    async fn write(&self, data: &SnapshotData) -> io::Result<()> {
        let mut is_reported = false;
        loop {
            let (snapshots, meta, data) = (self.snapshots.clone(), self.meta.clone(), data.clone());
            let error = match blocking(move || snapshots.write(&meta, &data)).await {
                Err(error) if snapshot::is_disk_full(&error) => error,
                written => return written,
            };
            if !std::mem::replace(&mut is_reported, true) {
                tracing::error!(%error, "cannot write a snapshot; retrying until space is freed");
            }
            tokio::time::sleep(SPACE_RETRY).await;
            if self.applied.has_changed().is_err() {
                return Err(error);
            }
        }
    }
}

impl<M: Machine> RaftSnapshotBuilder<TypeConfig> for Builder<M> {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let (meta, state) = (self.meta.clone(), self.state.clone());
        let (meta, snapshot) = blocking(move || {
            let data = snapshot::encode(&meta, &*state).map_err(invalid)?;
            Ok((meta, data))
        })
        .await?;
        self.write(&snapshot).await?;
        tracing::info!(
            through = next_index(meta.last_log_id.as_ref()).saturating_sub(1),
            bytes = snapshot.0.len(),
            "wrote a snapshot"
        );
        Ok(Snapshot { meta, snapshot })
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    host_util::spawn_blocking(work)
        .await
        .map_err(|error| io::Error::other(error.to_string()))?
}

#[cfg(test)]
mod tests;

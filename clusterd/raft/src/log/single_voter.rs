//! Rewrites the log of a stopped node to make it the only voter, for disaster recovery.
//!
//! ```text
//!  quorum lost     … | last entry | members: this node | the command          appended to the existing log
//!  from a backup   snapshot of the backup, members: this node | the command   in a directory without a log
//! ```
//! When the node starts, openraft finds that it is the only voter, elects it and commits both entries.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use cluster_model::cluster::recovery::LogEnd;
use cluster_model::{ClusterState, Envelope, NodeId};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, Membership};

use super::memory::{check, decode};
use crate::codec;
use crate::disk::{Change, Key, LogDisk, SledDisk, StoreError};
use crate::files::OsFiles;
use crate::machine::Machine;
use crate::snapshot::{self, SnapshotDir};
use crate::types::{
    CommandBytes, Entry, LeaderId, LogId, Member, SnapshotMeta, StoredMembership, Vote,
};

/// The contents of a stopped node's log.
#[derive(Debug)]
pub struct StoredLog {
    /// The state after all entries, including uncommitted ones.
    pub state: ClusterState,
    pub end: LogEnd,
    /// The voters of the last membership: one set, or two during a change.
    pub voters: Vec<BTreeSet<NodeId>>,
}

struct OpenLog {
    disk: SledDisk,
    found: StoredLog,
    last: Option<LogId>,
    /// The newest term that the node has seen.
    term: u64,
    /// The snapshot's last entry, if the log ends before it and is therefore obsolete.
    overtaken_by: Option<LogId>,
}

fn failed(dir: &Path) -> impl Fn(io::Error) -> StoreError + '_ {
    |source| StoreError::Open {
        dir: dir.to_owned(),
        source,
    }
}

fn damaged(dir: &Path) -> impl Fn(codec::DecodeError) -> StoreError + '_ {
    |error| StoreError::Damaged {
        dir: dir.to_owned(),
        what: error.to_string(),
    }
}

fn open(dir: &Path, node: NodeId) -> Result<OpenLog, StoreError> {
    let (_, snapshot) = SnapshotDir::open::<ClusterState>(OsFiles, &dir.join("snapshots"))?;
    let (meta, mut state) = snapshot.unwrap_or_default();
    let mut disk = SledDisk::open(dir, false)?;
    let contents = disk.load().map_err(failed(dir))?;
    let entries = contents.entries.clone();
    let (memory, owner) = check(contents, meta.last_log_id).map_err(damaged(dir))?;
    if let Some(found) = owner.filter(|found| *found != node) {
        return Err(StoreError::OtherNode {
            dir: dir.to_owned(),
            found,
            expected: node,
        });
    }
    let mut voters = voters_of(meta.last_membership.membership());
    let from = meta.last_log_id.map_or(0, |last| last.index + 1);
    for (index, value) in entries.iter().filter(|(index, _)| *index >= from) {
        let entry = decode(*index, value).map_err(damaged(dir))?;
        match entry.payload {
            EntryPayload::Normal(command) => {
                let envelope = ClusterState::decode_command(&command.0).map_err(|error| {
                    damaged(dir)(codec::DecodeError::new("command", error.to_string()))
                })?;
                Machine::apply(&mut state, *index, &envelope);
            }
            EntryPayload::Membership(membership) => voters = voters_of(&membership),
            EntryPayload::Blank => {}
        }
    }
    let last = memory.last.max(meta.last_log_id);
    let end = last.map_or(LogEnd::default(), |last| LogEnd {
        term: last.leader_id.term,
        index: last.index,
    });
    let voted = memory.vote.map_or(0, |vote| vote.leader_id.term);
    Ok(OpenLog {
        disk,
        found: StoredLog { state, end, voters },
        last,
        term: voted.max(end.term),
        overtaken_by: meta.last_log_id.filter(|_| memory.last < meta.last_log_id),
    })
}

fn voters_of(membership: &Membership<u64, Member>) -> Vec<BTreeSet<NodeId>> {
    let sets = membership.get_joint_config().iter();
    sets.map(|set| set.iter().copied().map(NodeId).collect())
        .collect()
}

/// Reads the log in `dir`, which no daemon uses.
///
/// # Errors
/// If it cannot be read, or is another node's.
pub fn inspect_log(dir: &Path, node: NodeId) -> Result<StoredLog, StoreError> {
    open(dir, node).map(|opened| opened.found)
}

/// Builds a membership with one voter.
fn only(node: NodeId, member: Member) -> Membership<u64, Member> {
    let voters = vec![BTreeSet::from([node.0])];
    // The one voter is among the members.
    Membership::new(voters, BTreeMap::from([(node.0, member)])).unwrap_or_default()
}

fn put(dir: &Path, entry: &Entry) -> Result<Change, StoreError> {
    let mut value = Vec::new();
    codec::put_entry(&mut value, entry).map_err(damaged(dir))?;
    Ok(Change::Put {
        index: entry.log_id.index,
        value,
    })
}

fn command(dir: &Path, log_id: LogId, envelope: &Envelope) -> Result<Change, StoreError> {
    let json = cluster_model::json::encode(envelope)
        .map_err(|error| damaged(dir)(codec::DecodeError::new("command", error.to_string())))?;
    put(
        dir,
        &Entry {
            log_id,
            payload: EntryPayload::Normal(CommandBytes(json.into())),
        },
    )
}

fn meta(key: Key, write: impl FnOnce(&mut Vec<u8>)) -> Change {
    let mut value = Vec::new();
    write(&mut value);
    Change::Meta {
        key,
        value: codec::seal(&value),
    }
}

/// Atomically appends a membership with `node` as the only voter, followed by `envelope`.
pub fn force_single_voter(
    dir: &Path,
    node: NodeId,
    member: Member,
    envelope: &Envelope,
) -> Result<(), StoreError> {
    let OpenLog {
        mut disk,
        last,
        term,
        overtaken_by,
        ..
    } = open(dir, node)?;
    let leader_id = LeaderId::new(term + 1, node.0);
    let next = last.map_or(0, |last| last.index + 1);
    let at = |index| LogId { leader_id, index };
    let mut changes = Vec::new();
    if let Some(snapshot) = overtaken_by {
        changes.push(meta(Key::Purged, |out| {
            codec::put_log_id(out, Some(&snapshot))
        }));
        changes.push(Change::RemoveThrough(snapshot.index));
    }
    changes.extend([
        put(
            dir,
            &Entry {
                log_id: at(next),
                payload: EntryPayload::Membership(only(node, member)),
            },
        )?,
        command(dir, at(next + 1), envelope)?,
        meta(Key::Vote, |out| {
            codec::put_vote(out, &Vote::new(term + 1, node.0))
        }),
    ]);
    disk.write(changes)
        .and_then(|()| disk.sync())
        .map_err(failed(dir))
}

/// Creates a log in `dir` from `state`, with one voter and `envelope` as its first entry. Returns the voter's ID, which
/// is that entry's index. The caller must ensure that `dir` has no log.
pub fn create_log_from_state(
    dir: &Path,
    state: &ClusterState,
    member: Member,
    envelope: &Envelope,
) -> Result<NodeId, StoreError> {
    let node = NodeId(state.applied.0 + 1);
    let last = LogId {
        leader_id: LeaderId::new(0, node.0),
        index: state.applied.0,
    };
    let snapshot_meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(last), only(node, member)),
    };
    let data = snapshot::encode(&snapshot_meta, state).map_err(damaged(dir))?;
    let (snapshots, _) = SnapshotDir::open::<ClusterState>(OsFiles, &dir.join("snapshots"))?;
    snapshots
        .write(&snapshot_meta, &data)
        .map_err(failed(dir))?;
    let mut disk = SledDisk::open(dir, true)?;
    let first = LogId {
        leader_id: LeaderId::new(1, node.0),
        index: node.0,
    };
    let changes = vec![
        meta(Key::Node, |out| {
            out.extend_from_slice(&node.0.to_le_bytes())
        }),
        meta(Key::Purged, |out| codec::put_log_id(out, Some(&last))),
        meta(Key::Vote, |out| codec::put_vote(out, &Vote::new(1, node.0))),
        command(dir, first, envelope)?,
    ];
    disk.write(changes)
        .and_then(|()| disk.sync())
        .map_err(failed(dir))?;
    Ok(node)
}

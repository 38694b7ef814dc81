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

use super::super::codec;
use super::super::disk::{Change, Key, LogDisk, SledDisk, StoreError};
use super::super::files::OsFiles;
use super::super::machine::Machine;
use super::super::snapshot::{self, SnapshotDir};
use super::super::types::{
    CommandBytes, Entry, LeaderId, LogId, Member, SnapshotMeta, StoredMembership, Vote,
};
use super::memory::{check, decode};

/// What a stopped node's files say.
#[derive(Debug)]
pub struct Found {
    /// The state with all that the log has, agreed on or not.
    pub state: ClusterState,
    /// Where the log ends.
    pub end: LogEnd,
    /// Who votes by its last membership: one set, or two while one takes the place of the other.
    pub voters: Vec<BTreeSet<NodeId>>,
}

/// An open log, with what it says.
struct Opened {
    disk: SledDisk,
    found: Found,
    last: Option<LogId>,
    /// The newest term that the node has seen.
    term: u64,
    /// The snapshot's end, if the log's own entries end before it: they do not count any more.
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

fn open(dir: &Path, node: NodeId) -> Result<Opened, StoreError> {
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
    Ok(Opened {
        disk,
        found: Found { state, end, voters },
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
/// When it cannot be read, or is another node's.
pub fn look(dir: &Path, node: NodeId) -> Result<Found, StoreError> {
    open(dir, node).map(|opened| opened.found)
}

/// The membership of one.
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
    let json = serde_json::to_vec(envelope)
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

/// Makes `node` the only voter of the log in `dir`, and `envelope` the entry behind that. Both are there or neither.
///
/// # Errors
/// When the log cannot be read or written.
pub fn go_on_alone(
    dir: &Path,
    node: NodeId,
    member: Member,
    envelope: &Envelope,
) -> Result<(), StoreError> {
    let Opened {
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

/// Begins a log in `dir`, which has none, with `state` and one voter; `envelope` is its first entry. The number of whoever
/// votes is that entry's index.
///
/// # Errors
/// When there is a log, or it cannot be written.
pub fn begin_from(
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

//! The properties that every run must have, and the goals that show that the runs exercise the protocol.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::storage::lun::{LunFileId, LunRecord, LunStep};
use cluster_model::{LogIndex, Token};
use storage_disk::lun::wire::Target;

use super::array::CAPACITY_MIN;
use super::broker::Host;
use super::clients::VMS;
use super::layout::{Change, PAGE_BYTES, TABLE_OFFSET, Write};
use super::{HOSTS, World};

/// Longer than any fault lasts, and than any proposal is delayed.
const AFTERMATH_MS: u64 = 13_000;

/// A property of every run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// No data under an old token lands after a newer claim was acknowledged.
    ClaimsFence,
    /// No write lands after the log has passed its right on, after a scan has begun, or after the file's deletion.
    OneWriter,
    /// No write of a guest lands after its next write was acknowledged.
    WritesInOrder,
    /// A segment is in at most one of the free set, a member's pool and a file, and no other file writes to it.
    SegmentsHaveOneUse,
    /// No member's key is preempted.
    MembersStayRegistered,
    /// A published file is deleted only on request, and no request finds a file damaged.
    FilesPersist,
    /// After the faults, every guest writes, no duty is left, and retired keys are forgotten.
    Progress,
    /// After the faults, every segment is free, in a pool or in a file that the log lists.
    NoLeak,
}

/// An event that some runs must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Goal {
    Cutover,
    Abort,
    Rekey,
    Merge,
    HandOver,
    Expulsion,
    FencedEviction,
    UnfencedEviction,
    Reclamation,
    Deletion,
    Trim,
    Growth,
    Rescan,
    HostOff,
    HostGone,
    LateProposal,
    WriteFenced,
    WriteRetriedOnAnotherPath,
}

impl Goal {
    pub const ALL: [Goal; 18] = [
        Goal::Cutover,
        Goal::Abort,
        Goal::Rekey,
        Goal::Merge,
        Goal::HandOver,
        Goal::Expulsion,
        Goal::FencedEviction,
        Goal::UnfencedEviction,
        Goal::Reclamation,
        Goal::Deletion,
        Goal::Trim,
        Goal::Growth,
        Goal::Rescan,
        Goal::HostOff,
        Goal::HostGone,
        Goal::LateProposal,
        Goal::WriteFenced,
        Goal::WriteRetriedOnAnotherPath,
    ];
}

/// The facts on which clients and brokers rely.
#[derive(Default)]
pub(super) struct Promises {
    claimed: BTreeMap<LunFileId, Token>,
    /// The number of recoveries and the keeper's turn at the last scan.
    scan: Option<(u32, LogIndex)>,
    /// The sequence number and time of each guest's last acknowledged write.
    written: BTreeMap<LunFileId, (u32, u64)>,
    removed: BTreeSet<LunFileId>,
}

impl World {
    pub(super) fn claimed(&self, Target { file, token }: Target) {
        self.trace(format_args!(
            "the claim of {file:?} for {token:?} is acknowledged"
        ));
        let mut promises = self.promises.borrow_mut();
        let claimed = promises.claimed.entry(file).or_insert(token);
        *claimed = token.max(*claimed);
    }

    /// Records whether a read is that of the keeper's scan, which alone covers the whole table.
    pub(super) fn reads(&self, host: usize, offset: u64, length: usize) {
        if offset != TABLE_OFFSET || length < CAPACITY_MIN as usize * PAGE_BYTES {
            return;
        }
        let (record, key) = (self.record(), self.hosts[host].process().key.get());
        if record.keeper == key && key.is_some_and(|it| record.is_member(it)) {
            let scan = (self.log.borrow().recoveries, record.kept_since);
            self.promises.borrow_mut().scan = Some(scan);
        }
    }

    pub(super) fn written(&self, file: LunFileId, sequence: u32) {
        let mut promises = self.promises.borrow_mut();
        let written = promises.written.entry(file).or_default();
        *written = (sequence.max(written.0), self.now());
    }

    pub(super) fn removes(&self, file: LunFileId) {
        self.promises.borrow_mut().removed.insert(file);
    }

    /// Checks a write that is about to land.
    pub(super) fn check_write(&self, write: &Write) {
        if let Some(invariant) = self.broken_by(write) {
            self.violate(invariant, format!("{write} has landed"));
        }
    }

    fn broken_by(&self, write: &Write) -> Option<Invariant> {
        let (promises, layout) = (self.promises.borrow(), self.layout.borrow());
        if let (Change::Data(_), Some(origin)) = (&write.change, write.origin) {
            let Target { file, token } = origin.target;
            let written = promises.written.get(&file).map(|it| it.0);
            if promises.claimed.get(&file) > Some(&token) {
                return Some(Invariant::ClaimsFence);
            } else if origin.sequence.is_some() && written > origin.sequence {
                return Some(Invariant::WritesInOrder);
            }
        }
        let file = write.turn.map(|it| it.file);
        let is_foreign = match (&write.change, write.change.segment()) {
            (Change::Format(segments, _), _) => {
                segments.clone().any(|it| layout.user_of(it).is_some())
            }
            (Change::Data(segment), _) if layout.user_of(*segment).is_none() => true,
            (Change::Unmap(segment), _) => layout.user_of(*segment).is_some(),
            (_, Some(segment)) => layout
                .user_of(segment)
                .zip(file)
                .is_some_and(|(a, b)| a != b),
            (_, None) => false,
        };
        let is_deleted = file.is_some_and(|it| layout.is_deleted(it));
        let is_cleanup = write.change.is_deletion() || matches!(write.change, Change::Unmap(_));
        if !self.has_right(write) || (is_deleted && !is_cleanup) {
            return Some(Invariant::OneWriter);
        }
        is_foreign.then_some(Invariant::SegmentsHaveOneUse)
    }

    /// Whether the log still allows a write. After a recovery it knows no rights, and all of them last until the scan.
    fn has_right(&self, write: &Write) -> bool {
        let record = self.record();
        if !record.is_scanned {
            let scan = (self.log.borrow().recoveries, record.kept_since);
            return self.promises.borrow().scan != Some(scan);
        }
        if write.change.segment().is_none() {
            return record.keeper == write.key;
        }
        if let Change::Unmap(segment) = write.change
            && let Some(host) = write.key.and_then(|key| record.hosts.get(&key))
            && host.trimming.iter().any(|it| it == segment)
        {
            return true;
        }
        write.turn.is_some_and(|turn| {
            let file = record.file(turn.file);
            file.is_some_and(|it| (it.holder, it.held_since) == (write.key, turn.since))
        })
    }

    pub(super) fn check_files(&self, before: &LunRecord) {
        let (record, promises) = (self.record(), self.promises.borrow());
        for file in before.files.values().filter(|it| it.name().is_some()) {
            let is_kept = record.file(file.id).is_some_and(|it| it.name().is_some());
            if record.is_scanned && !is_kept && !promises.removed.contains(&file.id) {
                self.violate(Invariant::FilesPersist, format!("{file:?} is deleted"));
            }
        }
    }

    pub(super) fn check_segments(&self) {
        let (record, layout) = (self.record(), self.layout.borrow());
        let free = mask(record.free.iter());
        let granted = record
            .hosts
            .values()
            .flat_map(|it| [mask(it.pool.iter()), mask(it.trimming.iter())]);
        let sessions = self.hosts.iter().filter_map(Host::pool);
        let members = sessions.filter(|(key, _)| record.is_member(*key));
        let usable = members.map(|(_, pool)| mask(pool.iter().map(|it| it.0)));
        let files = layout.chains.values().map(|it| mask(it.iter().copied()));
        // A pool in the log includes the segments that its host has used and not reported yet.
        let shared = overlap(free, granted) | overlap(free, usable.chain(files));
        if shared != 0 {
            let detail = format!("segment {} has two uses", shared.trailing_zeros());
            self.violate(Invariant::SegmentsHaveOneUse, detail);
        }
    }

    /// Waits until the cluster has finished all work, and checks the result.
    pub(super) async fn await_recovery(&self, ms_max: u64) {
        let deadline = self.now() + ms_max;
        self.sleep(AFTERMATH_MS).await;
        let calm_since = self.now();
        while let Some(work) = self.unfinished_work(calm_since) {
            if self.now() >= deadline {
                return self.violate(Invariant::Progress, format!("{work}: {:?}", self.record()));
            }
            self.sleep(500).await;
        }
        let (record, layout) = (self.record(), self.layout.borrow());
        let pools = record
            .hosts
            .values()
            .flat_map(|it| it.pool.iter().chain(it.trimming.iter()));
        let files = record.files.values();
        let files = files.filter_map(|it| layout.chains.get(&it.id));
        let files = files.flatten().copied();
        let known = mask(record.free.iter().chain(pools).chain(files));
        if let Some(segment) = (0..record.segments).find(|it| known >> it & 1 == 0) {
            self.violate(Invariant::NoLeak, format!("segment {segment} has leaked"));
        } else if record.files.len() != layout.chains.len() {
            self.violate(
                Invariant::FilesPersist,
                "the log lists a file that the LUN lacks".into(),
            );
        }
    }

    fn unfinished_work(&self, calm_since: u64) -> Option<&'static str> {
        let (record, promises) = (self.record(), self.promises.borrow());
        let sessions = self.hosts.iter().filter_map(Host::pool);
        let hosts = (0..HOSTS).filter(|host| self.is_on(*host)).count();
        let writers = promises.written.values().filter(|it| it.1 > calm_since);
        if sessions.filter(|it| record.is_member(it.0)).count() < hosts {
            Some("a host has not joined")
        } else if record.hosts.len() > hosts {
            Some("a retired key is not forgotten")
        } else if !record.is_scanned || record.segments < self.array.borrow().capacity {
            Some("the LUN is not scanned and grown")
        } else if record
            .hosts
            .keys()
            .any(|key| !record.duties(*key, self.is_fenced).is_empty())
        {
            Some("a duty is left")
        } else if record.files.values().any(|it| it.name().is_none()) {
            Some("a draft is left")
        } else {
            (writers.count() < VMS).then_some("a guest does not write")
        }
    }

    pub(super) fn note_goals(&self, before: &LunRecord, step: &LunStep) {
        let after = self.record();
        let holder = |record: &LunRecord, id| record.file(id).and_then(|it| it.holder);
        self.reach(match *step {
            LunStep::Unlock { file, .. }
                if holder(&after, file).is_some_and(|it| Some(it) != holder(before, file)) =>
            {
                Goal::HandOver
            }
            LunStep::Expel { .. } if before.hosts != after.hosts => Goal::Expulsion,
            LunStep::Evicted { host }
                if before.may_be_writing(host) && !after.may_be_writing(host) =>
            {
                if self.is_fenced {
                    Goal::FencedEviction
                } else {
                    Goal::UnfencedEviction
                }
            }
            LunStep::Reclaimed { .. } if after.free != before.free => Goal::Reclamation,
            LunStep::Deleted { .. } if after.free != before.free => Goal::Deletion,
            LunStep::Trimmed { .. } if after.free != before.free => Goal::Trim,
            LunStep::Grown { .. } if (1..after.segments).contains(&before.segments) => Goal::Growth,
            LunStep::Scanned { .. } if !before.is_scanned && !after.files.is_empty() => {
                Goal::Rescan
            }
            _ => return,
        });
    }
}

fn mask(segments: impl Iterator<Item = u32>) -> u64 {
    segments.fold(0, |mask, segment| mask | 1 << segment)
}

/// Returns the segments that are in two of the sets.
fn overlap(first: u64, others: impl Iterator<Item = u64>) -> u64 {
    let add = |(seen, shared): (u64, u64), set: u64| (seen | set, shared | seen & set);
    others.fold((first, 0), add).1
}

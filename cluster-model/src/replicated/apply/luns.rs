//! Applies the steps by which hosts share a LUN; see [`LunRecord`].

mod files;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Applied, Entry};
use crate::feature_levels::LUN_TRIMS;
use crate::ids::{LogIndex, NodeId, VolumeId};
use crate::replicated::command::LunStep;
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{
    ClusterState, FenceClass, FileStage, HostKey, Liveness, LunHost, LunRecord, SegmentSet,
    Standing,
};
use crate::text::text;

/// Four keys for each node of the largest cluster. Retired keys are normally forgotten within seconds.
const HOSTS_MAX: usize = 4 * super::cluster::NODES_MAX;
/// The largest grant, 1 GiB. A host asks for the next one while it still has half of that.
const GRANT_SEGMENTS_MAX: u32 = 32;
/// A grant is at most this fraction of the free space, so that little is stranded in pools when the LUN fills up.
const GRANTS_MIN: u32 = 16;

impl ClusterState {
    pub(super) fn apply_lun(
        &mut self,
        entry: &mut Entry<'_>,
        (id, node): (VolumeId, NodeId),
        key: HostKey,
        step: &LunStep,
    ) -> Applied {
        let is_up = self.node(node)?.liveness == Liveness::Up;
        let (Some(volume), Some(record)) = (self.volumes.get(&id), self.luns.get_mut(&id)) else {
            return Err(Rejection::Unknown {
                kind: "LUN".into(),
                what: id.to_string(),
            });
        };
        let (before, is_fenced) = (record.clone(), volume.fence == FenceClass::Reservation);
        let changing = Arc::make_mut(record);
        changing.may_trim = self.level >= LUN_TRIMS;
        match step {
            // Such a node cannot be declared lost again, so nothing would retire a new key.
            LunStep::Join { drained } if !is_up => {
                changing.retire_drained(node, drained);
                changing.changed = entry.index;
            }
            _ => changing.apply(entry.index, is_fenced, (node, key), step),
        }
        let (after, volume) = (record.clone(), volume.name.clone());
        let segments = after.segments;
        let (severity, kind, detail) = match *step {
            LunStep::Evicted { host }
                if before.may_be_writing(host) && !after.may_be_writing(host) =>
            {
                let node = before.hosts.get(&host).map(|host| host.node);
                let node = node.map(|node| self.node_label(node)).unwrap_or_default();
                let detail = text!(LunHostEvicted, node, volume, key = host);
                (Severity::Info, "volume.evicted", detail)
            }
            LunStep::Scanned { damaged, .. } if after.is_scanned && !before.is_scanned => {
                let files = after.files.len();
                let (severity, detail) = match damaged {
                    0 => (Severity::Info, text!(LunScanned, volume, files)),
                    _ => (Severity::Error, text!(LunDamaged, volume, files, damaged)),
                };
                (severity, "volume.scanned", detail)
            }
            LunStep::Grown { .. } if segments > before.segments => {
                let detail = text!(LunGrown, volume, mib = u64::from(segments) * 32);
                (Severity::Info, "volume.grown", detail)
            }
            _ => return Ok(Outcome::Nothing),
        };
        self.note(
            entry,
            severity,
            vec![Object::Volume(id)],
            kind,
            detail,
            None,
        );
        Ok(Outcome::Nothing)
    }

    /// Whether a lost node has a key that no host can evict.
    pub(super) fn may_write_unfenced_lun(&self, node: NodeId) -> bool {
        self.luns.iter().any(|(id, record)| {
            let is_fenced = self
                .volumes
                .get(id)
                .is_some_and(|it| it.fence == FenceClass::Reservation);
            let mut keys = record.hosts.values().filter(|host| host.node == node);
            keys.any(|host| !is_fenced && host.standing == Standing::Retired { is_drained: false })
        })
    }

    /// Tells the hosts of every LUN at once, because a quiet LUN has no next step that would.
    pub(super) fn allow_lun_trims(&mut self, index: LogIndex) {
        for record in self.luns.values_mut() {
            let record = Arc::make_mut(record);
            (record.may_trim, record.changed) = (true, index);
        }
    }

    /// Retires a node's keys on every LUN.
    pub(super) fn retire_lun_keys(&mut self, index: LogIndex, node: NodeId, is_drained: bool) {
        for record in self.luns.values_mut() {
            let record = Arc::make_mut(record);
            record.retire(|_, host| host.node == node, is_drained);
            record.changed = index;
        }
    }

    /// Makes a brokered volume wait for a scan, because it is new or this log may not know its latest changes.
    pub(super) fn rescan_lun(&mut self, index: LogIndex, volume: VolumeId) {
        let known = self.volumes.get(&volume);
        if !known.is_some_and(|known| known.kind().has_lun_server()) {
            self.luns.remove(&volume);
            return;
        }
        let record = Arc::make_mut(self.luns.entry(volume).or_default());
        record.retire(|_, _| true, false);
        record.forget_contents();
        record.changed = index;
    }
}

impl LunRecord {
    /// Applies a step of `node` under `key`.
    pub fn apply(
        &mut self,
        index: LogIndex,
        is_fenced: bool,
        (node, key): (NodeId, HostKey),
        step: &LunStep,
    ) {
        self.changed = index;
        let is_own = self.hosts.get(&key).is_some_and(|host| host.node == node);
        let is_scanning = self.keeper == Some(key) && !self.is_scanned;
        match step {
            LunStep::Join { drained } => self.join(node, key, drained),
            _ if !is_own || !self.is_member(key) => {}
            LunStep::Leave => self.retire(|other, _| other == key, true),
            LunStep::Expel { file, since } => {
                let wanted = self
                    .file(*file)
                    .filter(|it| is_fenced && (it.successor, it.held_since) == (Some(key), *since));
                let holder = wanted.and_then(|it| it.holder);
                self.retire(|other, _| Some(other) == holder, false);
            }
            LunStep::Evicted { host } => self.evict(index, is_fenced, key, *host),
            LunStep::Reclaimed { host, unused } => self.reclaim(*host, unused),
            LunStep::Capacity { segments } => {
                self.hosts
                    .entry(key)
                    .and_modify(|host| host.capacity = *segments);
            }
            LunStep::Keep if self.keeper.is_none() => {
                (self.keeper, self.kept_since) = (Some(key), index);
                if !self.is_scanned {
                    self.forget_contents();
                }
            }
            LunStep::Found { files, free } if is_scanning => {
                files
                    .iter()
                    .for_each(|file| self.add_found(index, key, file));
                self.free.add(free);
            }
            LunStep::Scanned { segments, .. } if is_scanning => {
                (self.is_scanned, self.segments, self.keeper) = (true, *segments, None);
            }
            LunStep::Keep | LunStep::Found { .. } | LunStep::Scanned { .. } => {}
            _ if !self.is_scanned => {}
            LunStep::Grown { since, segments } => {
                if (self.keeper, self.kept_since) == (Some(key), *since) {
                    self.free.add(&(self.segments..*segments).into());
                    (self.segments, self.keeper) = (self.segments.max(*segments), None);
                }
            }
            LunStep::Refill { grants, used } => self.refill(key, *grants, used),
            LunStep::Create { nonce, token } => self.create(index, key, *nonce, *token),
            LunStep::Publish {
                file,
                name,
                replace,
            } => self.publish(index, key, *file, name, *replace),
            LunStep::Lock { file, token } => self.lock(index, key, *file, *token),
            LunStep::Unlock { file, since } => self.unlock(index, key, *file, *since),
            LunStep::Remove { file, token } => self.remove(index, key, *file, *token),
            LunStep::Abandon { file } => {
                let draft = self
                    .file(*file)
                    .filter(|it| it.stage == FileStage::Draft && it.holder == Some(key));
                if let Some(token) = draft.map(|it| it.token) {
                    self.remove(index, key, *file, token);
                }
            }
            LunStep::Deleted {
                file,
                segments,
                is_last,
            } => self.deleted(key, *file, segments, *is_last),
            LunStep::Trim {
                trims,
                file,
                since,
                segments,
            } => self.trim(key, *trims, (*file, *since), segments),
            LunStep::Trimmed { trims, segments } => self.trimmed(key, *trims, segments),
        }
    }

    fn join(&mut self, node: NodeId, key: HostKey, drained: &BTreeSet<HostKey>) {
        // A request of a broker that has exited since must not retire its successor's key.
        let is_late = self.hosts.iter().any(|(key, host)| {
            host.node == node && host.standing == Standing::Member && !drained.contains(key)
        });
        // SCSI takes the key 0 as a request to unregister.
        if is_late || key.0 == 0 || self.hosts.contains_key(&key) || self.hosts.len() >= HOSTS_MAX {
            return;
        }
        self.retire_drained(node, drained);
        let host = LunHost {
            node,
            standing: Standing::Member,
            capacity: 0,
            pool: SegmentSet::default(),
            grants: 0,
            granted: SegmentSet::default(),
            trimming: SegmentSet::default(),
            trims: 0,
        };
        self.hosts.insert(key, host);
    }

    fn retire_drained(&mut self, node: NodeId, drained: &BTreeSet<HostKey>) {
        self.retire(
            |key, host| host.node == node && drained.contains(&key),
            true,
        );
    }

    fn retire(&mut self, matches: impl Fn(HostKey, &LunHost) -> bool, is_drained: bool) {
        for (key, host) in &mut self.hosts {
            let is_open = matches!(
                host.standing,
                Standing::Member | Standing::Retired { is_drained: false }
            );
            if is_open && matches(*key, host) {
                host.standing = Standing::Retired { is_drained };
                for file in self.files.values_mut() {
                    file.successor.take_if(|successor| successor == key);
                }
            }
        }
    }

    /// Passes on everything that a retired key holds. The reporter inherits its deletions.
    fn evict(&mut self, index: LogIndex, is_fenced: bool, reporter: HostKey, key: HostKey) {
        let Some(host) = self.hosts.get_mut(&key) else {
            return;
        };
        if !host.standing.can_be_evicted(is_fenced) {
            return;
        }
        host.standing = Standing::Evicted;
        host.pool.add(&std::mem::take(&mut host.trimming));
        if host.pool.is_empty() {
            self.hosts.remove(&key);
        }
        self.keeper.take_if(|keeper| *keeper == key);
        for file in self.files.values_mut().filter(|it| it.holder == Some(key)) {
            if file.stage == FileStage::Draft {
                file.stage = FileStage::Deleted(SegmentSet::default());
            }
            file.holder = if file.is_deleted() {
                Some(reporter)
            } else {
                file.successor.take()
            };
            file.held_since = index;
        }
    }

    fn reclaim(&mut self, key: HostKey, unused: &SegmentSet) {
        let host = self.hosts.get(&key);
        // A segment of a deleted file would become free twice. Once its deletion has ended, it has left the pool.
        if let Some(host) = host.filter(|it| it.standing == Standing::Evicted)
            && !self.is_deleting()
        {
            self.free.add(&host.pool.intersection(unused));
            self.hosts.remove(&key);
        }
    }

    fn refill(&mut self, key: HostKey, grants: u64, used: &SegmentSet) {
        if let Some(host) = self.hosts.get_mut(&key).filter(|it| it.grants == grants) {
            let count = (self.free.len() / GRANTS_MIN).clamp(1, GRANT_SEGMENTS_MAX);
            (host.grants, host.granted) = (grants + 1, self.free.take(count));
            host.pool = host.pool.difference(used);
            host.pool.add(&host.granted);
        }
    }

    fn forget_contents(&mut self) {
        (self.is_scanned, self.free) = (false, SegmentSet::default());
        self.files.clear();
        for host in self.hosts.values_mut() {
            host.pool = SegmentSet::default();
            host.trimming = SegmentSet::default();
        }
    }
}

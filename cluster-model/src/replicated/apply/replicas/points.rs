//! Creates and expires recovery points, which are snapshots of a stopped VM.

use super::super::Entry;
use super::refuse;
use crate::ids::{Name, SnapshotId, VmId};
use crate::replicated::rejection::Rejection;
use crate::replicated::state::operations::stamp;
use crate::replicated::state::replicas::{PassId, PointKind, ReplicaSnapshot};
use crate::replicated::state::{ClusterState, Snapshot, SnapshotKind, Vm};
use crate::text::text;

/// The data of a new point.
pub(super) struct NewPoint {
    pub(super) id: PassId,
    /// `None` leaves it to the retention.
    pub(super) kind: Option<PointKind>,
    pub(super) at_ms: u64,
    pub(super) quiesced: Option<bool>,
}

impl Vm {
    /// Whether the retention keeps a point that is created now. The sender has no influence on this.
    fn retains_point(&self, now_ms: u64) -> bool {
        let Some(retention) = self.replica.as_ref().map(|it| it.retention) else {
            return false;
        };
        let last_ms = self.points().rev().find_map(|it| match it.replica? {
            ReplicaSnapshot::Point {
                kind: PointKind::Retained,
                created_at_ms,
                ..
            } => Some(created_at_ms),
            _ => None,
        });
        let every_ms = u64::from(retention.every_s) * 1_000;
        retention.count > 0 && last_ms.is_none_or(|it| it.abs_diff(now_ms) >= every_ms)
    }

    /// Returns `PREFIX-YYYYMMDD-hhmmss` in UTC, with a number if that is taken.
    fn point_name(&self, kind: PointKind, at_ms: u64) -> Option<Name> {
        let prefix = match kind {
            PointKind::Latest | PointKind::Retained => "point",
            PointKind::Unreplicated => "unreplicated",
            PointKind::Unverified => "unverified",
        };
        let stamp = stamp(at_ms);
        let plain = format!("{prefix}-{}-{}", stamp.get(..8)?, stamp.get(8..14)?);
        let numbered = (2..).map(|number: u32| format!("{plain}-{number}"));
        let is_free = |name: &String| self.snapshots.iter().all(|it| it.name.as_str() != name);
        let mut names = std::iter::once(plain.clone()).chain(numbered);
        Name::new(names.find(is_free)?).ok()
    }
}

impl ClusterState {
    /// Finds the snapshot that a test or a failover uses; by default the newest point.
    ///
    /// # Errors
    /// If there is no such snapshot.
    pub fn chosen_point(&self, vm: VmId, id: Option<SnapshotId>) -> Result<&Snapshot, Rejection> {
        let known = self.vm(vm)?;
        let snapshot = match id {
            Some(id) => Some(self.wanted_snapshot(vm, id)?),
            None => known.newest_point(),
        };
        match snapshot {
            Some(it) if it.keeps == SnapshotKind::Contents && !it.temporary => Ok(it),
            Some(it) => refuse(text!(RevertToTracker, name = it.name)),
            None => refuse(text!(NoPoint, name = known.name)),
        }
    }

    /// Keeps the disks as a point, and returns its name.
    pub(super) fn add_point(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        point: NewPoint,
    ) -> Result<Name, Rejection> {
        let known = self.vm(vm)?;
        let kind = match point.kind {
            Some(kind) => kind,
            None if known.retains_point(entry.at_ms) => PointKind::Retained,
            None => PointKind::Latest,
        };
        let Some(name) = known.point_name(kind, point.at_ms) else {
            return refuse(text!(ReplicaStale));
        };
        let purpose = ReplicaSnapshot::Point {
            id: point.id,
            kind,
            created_at_ms: entry.at_ms,
        };
        self.take_replica_snapshot(entry, vm, &name, purpose)?;
        if let Some(taken) = self.vm_mut(vm)?.snapshots.last_mut() {
            (taken.at_ms, taken.quiesced) = (point.at_ms, point.quiesced);
        }
        // A point of a former primary replaces none.
        if point.kind.is_none() {
            self.expire_points(entry, vm);
        }
        Ok(name)
    }

    /// Deletes the points that the retention does not keep, unless they are in use.
    pub(super) fn expire_points(&mut self, entry: &Entry<'_>, vm: VmId) {
        let Ok((known, replica)) = self.replica_of(vm) else {
            return;
        };
        let is_latest = |it: &&Snapshot| matches!(it.point(), Some((_, PointKind::Latest)));
        let (latest, surplus) = (
            known.points().filter(is_latest),
            known.surplus_points(replica.retention.count),
        );
        let newest = known.newest_received_point();
        let needed = [newest.map(|it| it.id), known.reverts_to];
        let expired = latest.chain(surplus).map(|it| it.id);
        let expired: Vec<SnapshotId> = expired
            .filter(|id| !needed.contains(&Some(*id)) && !self.is_snapshot_read(vm, *id))
            .collect();
        self.drop_snapshots(entry.at_ms, vm, |it| expired.contains(&it.id));
        if let Some(known) = self.vms.get_mut(&vm) {
            let left: Vec<PassId> = known
                .points()
                .filter_map(|it| Some(it.point()?.0))
                .collect();
            if let Some(replica) = &mut known.replica {
                replica.earlier.retain_mut(|(points, _)| {
                    points.retain(|id| left.contains(id));
                    !points.is_empty()
                });
            }
        }
    }
}

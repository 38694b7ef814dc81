//! Decides what a restore or a scan takes from a VM's stored definition besides its hardware: its snapshots and its replica.
//!
//! ```text
//!  a restore ─────────────────────────► the VM waits ─► reports from each volume ─► the comparison adopts them
//!  a scan ─┬► a replica, or a long history ─┘
//!          └► otherwise, one entry creates the VM with its snapshots
//! ```

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{SnapshotId, VolumeId};
use crate::replicated::command::{Command, VolumeChange};
use crate::replicated::event::{Object, Severity, Why};
use crate::replicated::state::operations::NewVm;
use crate::replicated::state::replicas::{PassId, ReplicaId};
use crate::replicated::state::{
    Boot, ClusterState, Definition, FoundReplica, FoundSnapshots, ListedFiles, SnapshotHistory,
    SnapshotSearch, StoredReplica, Vm, names_of_lost,
};
use crate::text::text;

/// The contents of one report, as JSON. A learner may propose 32 KiB, including the envelope.
const REPORT_BYTES_MAX: usize = 30 * 1024;

fn size_of_json(value: &impl Serialize) -> usize {
    crate::json::encode(value).map_or(0, |it| it.len())
}

/// A VM's part in replication, as its definition stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DefinedRole {
    Ordinary,
    Replicated {
        record: Box<StoredReplica>,
        /// The hardware of all points. A restored record has an older one than the newest of them.
        hardware: Vec<(BTreeSet<PassId>, Definition)>,
    },
}

impl DefinedRole {
    pub fn of(state: &ClusterState, vm: &Vm) -> DefinedRole {
        let Some(replica) = &vm.replica else {
            return DefinedRole::Ordinary;
        };
        let mut hardware = replica.earlier.clone();
        let points = vm.points().filter_map(|it| Some(it.point()?.0));
        let is_present = |id: &PassId| hardware.iter().all(|(known, _)| !known.contains(id));
        let present: BTreeSet<PassId> = points.filter(is_present).collect();
        if !present.is_empty() {
            hardware.push((present, vm.wanted()));
        }
        let record = Box::new(StoredReplica {
            id: replica.id,
            target: replica.target.clone(),
            is_first_site: replica.is_first_site,
            role: replica.role,
            allows_stop: replica.allows_stop,
            options: replica.options,
            retention: replica.retention,
            must_keep: replica.receiving.must_keep.is_some(),
            point_at_ms: vm.newest_point_at_ms(),
            birth: state.birth_of(vm.id),
        });
        DefinedRole::Replicated { record, hardware }
    }
}

/// The files that a node has listed for a recovery.
#[derive(Clone, Debug)]
pub struct FoundFiles {
    /// The volume that stores the definitions.
    volume: VolumeId,
    files: BTreeMap<VolumeId, ListedFiles>,
    /// The latest revision of each role file on that volume.
    roles: BTreeMap<ReplicaId, u64>,
    /// Whether one of those belongs to no VM of the cluster.
    has_unknown_role: bool,
}

impl FoundFiles {
    pub fn new(
        state: &ClusterState,
        volume: VolumeId,
        files: BTreeMap<VolumeId, ListedFiles>,
        roles: BTreeMap<ReplicaId, u64>,
    ) -> FoundFiles {
        let known: BTreeSet<ReplicaId> = state.replicated().map(|(_, it)| it.id).collect();
        FoundFiles {
            volume,
            files,
            has_unknown_role: roles.keys().any(|id| !known.contains(id)),
            roles,
        }
    }
}

/// The result of a scan for one VM.
#[derive(Clone, Debug, PartialEq)]
pub struct Recreation {
    /// `None` if the VM needs nothing but its disks.
    pub change: Option<VolumeChange>,
    /// The number of snapshots that return. The log must be longer, so that they can be numbered.
    pub snapshots: usize,
    /// Names those that do not.
    pub warning: Option<String>,
}

/// The snapshots and the replica in one definition.
#[derive(Clone, Debug, Default)]
pub struct StoredHistory {
    pub snapshots: Option<SnapshotHistory>,
    /// `None` in the definitions of release 0.3.0 and earlier.
    pub role: Option<DefinedRole>,
}

impl StoredHistory {
    fn record(&self) -> Option<&StoredReplica> {
        match self.role.as_ref()? {
            DefinedRole::Replicated { record, .. } => Some(record),
            DefinedRole::Ordinary => None,
        }
    }

    /// Decides how a scan creates `vm`.
    ///
    /// # Errors
    /// The reason and the next step, if it would get disks that it never had.
    pub fn recreation(
        &self,
        state: &ClusterState,
        vm: &NewVm,
        found: &FoundFiles,
    ) -> Result<Recreation, String> {
        let mut recreation = Recreation {
            change: None,
            snapshots: 0,
            warning: None,
        };
        let mut is_long = false;
        if let Some(history) = &self.snapshots {
            let change = history.recovery(state, vm, &found.files);
            let change = change.ok_or_else(|| text!(RevertUnrecoverable, vm = vm.name))?;
            if let VolumeChange::RecoverVm { snapshots, .. } = &change {
                let mut lost = names_of_lost(&history.names(), snapshots);
                let unnamed = history.unlisted();
                lost.extend((unnamed > 0).then(|| format!("{unnamed} older ones")));
                recreation.warning = (!lost.is_empty())
                    .then(|| text!(SnapshotsLost, vm = vm.name, names = lost.join(", ")));
                recreation.snapshots = snapshots.len();
                is_long = size_of_json(snapshots) > REPORT_BYTES_MAX;
            }
            recreation.change = Some(change);
        }
        let has_role = self.record().is_some() || (self.role.is_none() && found.has_unknown_role);
        if state.level < SAFE_DEFAULTS && has_role {
            return Err(text!(ReplicaNeedsUpgrade, vm = vm.name));
        }
        if state.level >= SAFE_DEFAULTS && (has_role || is_long) {
            recreation.change = Some(VolumeChange::RecoverVm {
                vm: Box::new(vm.clone()),
                snapshots: Vec::new(),
                reverts_to: None,
                revert_begun: false,
                resumes_from: None,
                awaits_reports: true,
                replica: self.record().cloned().map(Box::new),
            });
        }
        Ok(recreation)
    }

    /// Returns the commands about a recovered VM that must precede the comparison of the volume.
    pub fn reports(&self, state: &ClusterState, vm: &Vm, found: &FoundFiles) -> Vec<Command> {
        let stale = vm.stale.as_deref();
        let stale = stale.filter(|it| it.unchecked.contains(&found.volume));
        let Some(search) = stale.and_then(|it| it.search.as_ref()) else {
            return Vec::new();
        };
        let report = Report {
            state,
            vm,
            volume: found.volume,
            search,
        };
        let history = self.snapshots.as_ref();
        let mut snapshots = history.map(|it| it.found(state, vm, found.volume, &found.files));
        let is_unknown = vm.replica.is_none()
            && self.role.is_none()
            && found.has_unknown_role
            && (vm.is_recreated() || history.is_some_and(SnapshotHistory::has_points));
        let as_replica = self.record().filter(|it| !it.is_primary());
        // A failover takes effect before the definition has its pending revert.
        let may_have_failed_over = as_replica.is_some_and(|it| {
            found
                .roles
                .get(&it.id)
                .is_some_and(|own| *own > it.role.revision)
        });
        let is_unadoptable = state.level < SAFE_DEFAULTS
            && (is_unknown || (as_replica.is_some() && vm.replica.is_none()));
        if may_have_failed_over || is_unadoptable {
            // A revert that cannot be resumed holds the VM at every level.
            let snapshots = snapshots.get_or_insert_default();
            (snapshots.reverts_to, snapshots.is_unclaimed) = (Some(SnapshotId(0)), false);
        } else if let Some(snapshots) = snapshots.as_mut().filter(|_| is_unknown) {
            let point = history.and_then(|it| it.point_of_replica(&snapshots.snapshots));
            snapshots.reverts_to = snapshots.reverts_to.or(point);
        }
        let mut names = history.map(SnapshotHistory::names).unwrap_or_default();
        if history.is_some_and(|it| it.unlisted() > 0) {
            names.extend(search.names.iter().cloned());
        }
        let snapshots = snapshots.map(|found| FoundSnapshots { names, ..found });
        if state.level < SAFE_DEFAULTS {
            let mut commands = snapshots.map_or_else(Vec::new, |it| report.shortened(it));
            let advice = || report.warning("vm.held", text!(MayBeReplica, vm = vm.name));
            commands.extend(is_unadoptable.then(advice));
            return commands;
        }
        let mut commands = snapshots.map_or_else(Vec::new, |it| report.in_parts(it));
        commands.extend(is_unknown.then(|| report.replica(FoundReplica::Unknown)));
        let is_reordered = as_replica.is_some() && history.is_some_and(|it| it.reorders(vm));
        commands.extend(is_reordered.then(|| report.replica(FoundReplica::Reordered)));
        let is_deleted = vm.replica.is_some() && self.role == Some(DefinedRole::Ordinary);
        commands.extend(is_deleted.then(|| report.replica(FoundReplica::Deleted)));
        if let Some(DefinedRole::Replicated { record, hardware }) = &self.role {
            commands.push(report.replica(FoundReplica::Record(record.clone())));
            for (points, definition) in hardware {
                commands.extend(report.hardware(points, definition));
            }
        }
        commands
    }
}

/// Builds the commands about one VM on one volume.
struct Report<'a> {
    state: &'a ClusterState,
    vm: &'a Vm,
    volume: VolumeId,
    search: &'a SnapshotSearch,
}

impl Report<'_> {
    fn snapshots(&self, found: FoundSnapshots) -> Command {
        let (vm, as_of, volume) = (self.vm.id, self.state.applied, self.volume);
        let change = VolumeChange::SnapshotsFound { vm, as_of, found };
        Command::Volume { volume, change }
    }

    fn replica(&self, found: FoundReplica) -> Command {
        let (vm, as_of, volume) = (self.vm.id, self.state.applied, self.volume);
        let change = VolumeChange::ReplicaFound { vm, as_of, found };
        Command::Volume { volume, change }
    }

    /// A large definition travels in two reports.
    fn hardware(&self, points: &BTreeSet<PassId>, definition: &Definition) -> Vec<Command> {
        let (mut definition, mut texts) = (Box::new(definition.clone()), None);
        if size_of_json(&(points, &definition)) > REPORT_BYTES_MAX {
            texts = Some(FoundReplica::Texts {
                points: points.clone(),
                notes: std::mem::take(&mut definition.spec.notes),
                cloud_init: match &mut definition.spec.boot {
                    Boot::Disk(pc) => pc.cloud_init.take(),
                    _ => None,
                },
            });
        }
        let points = points.clone();
        let mut parts = vec![FoundReplica::Hardware { points, definition }];
        parts.extend(texts);
        if parts.iter().any(|it| size_of_json(it) > REPORT_BYTES_MAX) {
            let detail = text!(PointDefinitionLost, vm = self.vm.name);
            return vec![self.warning("vm.snapshots-lost", detail)];
        }
        parts.into_iter().map(|it| self.replica(it)).collect()
    }

    fn warning(&self, kind: &str, detail: String) -> Command {
        Command::Note {
            objects: vec![Object::Vm(self.vm.id)],
            severity: Severity::Warn,
            kind: kind.to_owned(),
            detail,
            why: Why::rule("a recovery compares each VM with its stored definition"),
        }
    }

    /// The log can be too short to number the snapshots, and is padded with repetitions.
    fn padded(&self, found: FoundSnapshots, snapshots: usize) -> Vec<Command> {
        let count = 1 + snapshots.saturating_sub(self.state.applied.0 as usize);
        vec![self.snapshots(found); count]
    }

    /// The newest snapshots come first, so that an interrupted sequence leaves no gap.
    fn in_parts(&self, mut found: FoundSnapshots) -> Vec<Command> {
        let mut rest = std::mem::take(&mut found.snapshots);
        let (count, mut commands) = (rest.len(), Vec::new());
        let room = REPORT_BYTES_MAX.saturating_sub(size_of_json(&found));
        loop {
            let mut bytes = 0;
            let fitting = rest.iter().rev().take_while(|it| {
                bytes += size_of_json(it) + 1;
                bytes <= room
            });
            let first = rest.len().saturating_sub(fitting.count().max(1));
            let part = FoundSnapshots {
                snapshots: rest.split_off(first),
                ..found.clone()
            };
            if rest.is_empty() {
                commands.extend(self.padded(part, count));
                return commands;
            }
            commands.push(self.snapshots(part));
        }
    }

    /// Below level 6, one report must hold everything, and `apply` names no lost snapshot.
    fn shortened(&self, mut found: FoundSnapshots) -> Vec<Command> {
        let names = std::mem::take(&mut found.names);
        let is_refused = |found: &FoundSnapshots| {
            let mut files = found.snapshots.iter().flat_map(|it| &it.files);
            size_of_json(&found.snapshots) > REPORT_BYTES_MAX
                || self.snapshots(found.clone()).level() > self.state.level
                || files.any(|it| self.search.deleted.contains(&it.path))
        };
        while !found.snapshots.is_empty() && is_refused(&found) {
            found.snapshots.remove(0);
        }
        let (lost, count) = (
            names_of_lost(&names, &found.snapshots),
            found.snapshots.len(),
        );
        let mut commands = self.padded(found, count);
        let warnings = self.vm.describe_lost(&lost).into_iter();
        commands.extend(warnings.map(|it| self.warning("vm.snapshots-lost", it)));
        commands
    }
}

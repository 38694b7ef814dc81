//! Defines the evidence from which a recovered cluster learns where a replicated VM may run.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::remotes::{Birth, Target};
use super::replicas::{PassId, PointRetention, ReplicaId, ReplicaOptions, SiteRole};
use super::{Definition, Vm, VmUuid};
use crate::text::text;

/// The lasting part of a replica's record, as the VM's definition on a volume stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReplica {
    pub(crate) id: ReplicaId,
    pub(crate) target: Target,
    pub(crate) is_first_site: bool,
    /// The role file may have a later one.
    pub(crate) role: SiteRole,
    pub(crate) allows_stop: bool,
    pub(crate) options: ReplicaOptions,
    pub(crate) retention: PointRetention,
    /// Whether the disks may have writes that no point keeps.
    pub(crate) must_keep: bool,
    /// See [`Vm::newest_point_at_ms`].
    pub(crate) point_at_ms: Option<u64>,
    pub(crate) birth: Birth,
}

impl StoredReplica {
    pub(crate) fn is_primary(&self) -> bool {
        self.role.term.is_multiple_of(2) == self.is_first_site
    }
}

/// A part of what a VM's definition says about its replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FoundReplica {
    Record(Box<StoredReplica>),
    /// The hardware of these points.
    Hardware {
        points: BTreeSet<PassId>,
        definition: Box<Definition>,
    },
    /// The texts that were too long for the report of these points' hardware.
    Texts {
        points: BTreeSet<PassId>,
        notes: String,
        cloud_init: Option<super::CloudInit>,
    },
    /// The replica's disks have another order than in its record.
    Reordered,
    /// The VM is no replica any more, although its record says so.
    Deleted,
    /// The definition has no role, and the volume has the role file of an unknown replica.
    Unknown,
}

/// A paired cluster's claim that it may run a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerPrimary {
    pub(crate) vm: VmUuid,
    pub(crate) basis: ClaimBasis,
}

/// The reason for a [`PeerPrimary`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClaimBasis {
    /// The other cluster is the primary in this term.
    Term { replica: ReplicaId, term: u64 },
    /// The other cluster has deleted the replica, and runs its copy.
    RunningCopy,
    /// The other cluster has a copy, and its release does not report the role.
    Copy,
}

impl PeerPrimary {
    /// Whether the VM's own record accounts for this claim of `cluster`.
    pub(crate) fn is_known_to(self, vm: &Vm, cluster: &str) -> bool {
        let own = vm.replica.as_ref();
        let own = own.filter(|it| it.target.cluster == cluster);
        own.is_some_and(|own| {
            let is_current = match self.basis {
                ClaimBasis::Term { replica, term } => own.id == replica && own.role.term >= term,
                ClaimBasis::RunningCopy => false,
                ClaimBasis::Copy => true,
            };
            is_current || (!own.is_primary() && !own.must_read_role)
        })
    }
}

/// The reason that a recovered VM may not be its own primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RoleDoubt {
    /// See [`FoundReplica::Unknown`].
    Unknown,
    /// See [`FoundReplica::Deleted`]. The deletion's changes to the VM are lost.
    FormerReplica,
    Claimed {
        cluster: String,
        /// That cluster's name.
        label: String,
        claim: PeerPrimary,
    },
}

impl RoleDoubt {
    pub(crate) fn advice(&self, known: &Vm) -> String {
        let vm = &known.name;
        match self {
            RoleDoubt::Unknown => text!(RoleUnknown, vm),
            RoleDoubt::FormerReplica => text!(FormerReplicaRestored, vm),
            RoleDoubt::Claimed { label, claim, .. } => match (claim.basis, &known.replica) {
                (ClaimBasis::Term { replica, .. }, Some(own)) if own.id == replica => {
                    text!(PrimaryElsewhere, vm, cluster = label)
                }
                _ => text!(CopyElsewhere, vm, cluster = label),
            },
        }
    }
}

//! The levels of the commands of replicas.

use super::table::levels;
use crate::feature_levels::*;
use crate::replicated::command::replicas::{
    ReplicaChange, ReplicaCommand, ReplicaStep, SliceOutcome,
};
use crate::replicated::state::replicas::{
    Handover, Mismatch, PassMethod, PassPosition, PeerRole, PointKind, PointRetention,
    ReplicaOptions, ReplicaReport, ReplicaSnapshot, SiteRole, Verification,
};
use crate::replicated::state::{ClaimBasis, Definition, FoundReplica, PeerPrimary, StoredReplica};

levels! {
    enum ReplicaCommand {
        Create { vms, target, options, allows_stop } = REPLICAS,
        Set { vms, change } = REPLICAS,
        Delete { vms } = REPLICAS,
        Test { vm, point, target } = REPLICAS,
        Switch { vms } = REPLICAS,
        CancelSwitch { vms } = REPLICAS,
        FailOver { vms } = REPLICAS,
        Verify { vms } = SAFE_DEFAULTS,
        Compared { vm, base, began_at_ms, outcome } = SAFE_DEFAULTS,
        AdvanceSwitch { group } = REPLICAS,
        Heard { cluster, reports, missing } = REPLICAS,
        Accept { cluster, id, offer } = REPLICAS,
        Define { vm, offer } = REPLICAS,
        Begin { vm, term, pass, method, age_ms, quiesced } = REPLICAS,
        Step { vm, node, step } = REPLICAS,
    }
    enum ReplicaStep {
        Recorded { revision, volume } = REPLICAS,
        Restored { role } = REPLICAS,
        Claim { expects, above } = REPLICAS,
        Ready { token, until } = REPLICAS,
        Track { pass } = REPLICAS,
        Capture { pass } = REPLICAS,
        CaptureTrackers { pass } = SAFE_DEFAULTS,
        Release { pass } = REPLICAS,
        Progress { pass, done_permille } = REPLICAS,
        Sent { pass, point_at_ms } = REPLICAS,
        Stalled { problem } = REPLICAS,
        Altered { base } = SAFE_DEFAULTS,
        Written { token, since, position, is_exact } = REPLICAS,
    }
    struct ReplicaChange = REPLICAS {
        every_s, quiesce, bandwidth_max_bytes_s, keep, keep_every_s, space_bytes, allows_stop,
        verify_every_s = SAFE_DEFAULTS,
    }
    struct ReplicaOptions = REPLICAS { every_s, quiesce, bandwidth_max_bytes_s, verify_every_s = SAFE_DEFAULTS }
    struct ReplicaReport = REPLICAS { id, role, options, problem, verification = SAFE_DEFAULTS }
    struct Verification = SAFE_DEFAULTS { began_at_ms, position, verified_at_ms, requested, served, mismatch }
    struct Mismatch = SAFE_DEFAULTS { at_ms, is_repaired }
    enum SliceOutcome { Equal(position) = SAFE_DEFAULTS, Complete = SAFE_DEFAULTS, Differs = SAFE_DEFAULTS }
    struct PeerRole = REPLICAS { term, handover }
    struct Handover = REPLICAS { point, starts }
    struct SiteRole = REPLICAS { term, consents, revision }
    struct PassPosition = REPLICAS { disk, offset }
    enum PassMethod { Data = REPLICAS, Changes(since) = REPLICAS, Comparison = REPLICAS }
    enum ReplicaSnapshot {
        Tracker(pass) = REPLICAS,
        Capture(pass) = REPLICAS,
        Point { id, kind, created_at_ms } = REPLICAS,
    }
    struct StoredReplica = SAFE_DEFAULTS {
        id, target, is_first_site, role, allows_stop, options, retention, must_keep, point_at_ms, birth,
    }
    struct PointRetention = SAFE_DEFAULTS { count, every_s, space_bytes }
    struct Definition = SAFE_DEFAULTS { spec, disks }
    enum FoundReplica {
        Record(stored) = SAFE_DEFAULTS,
        Hardware { points, definition } = SAFE_DEFAULTS,
        Texts { points, notes, cloud_init } = SAFE_DEFAULTS,
        Reordered = SAFE_DEFAULTS,
        Deleted = SAFE_DEFAULTS,
        Unknown = SAFE_DEFAULTS,
    }
    struct PeerPrimary = SAFE_DEFAULTS { vm, basis }
    enum ClaimBasis { Term { replica, term } = SAFE_DEFAULTS, RunningCopy = SAFE_DEFAULTS, Copy = SAFE_DEFAULTS }
    enum PointKind { Latest = REPLICAS, Retained = REPLICAS, Unreplicated = REPLICAS, Unverified = REPLICAS }
}

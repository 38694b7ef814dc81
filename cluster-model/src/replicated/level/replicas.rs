//! The levels of the commands of replicas.

use super::table::levels;
use crate::feature_levels::*;
use crate::replicated::command::replicas::{ReplicaChange, ReplicaCommand, ReplicaStep};
use crate::replicated::state::replicas::{
    Handover, PassMethod, PassPosition, PeerRole, PointKind, PointRetention, ReplicaOptions,
    ReplicaReport, ReplicaSnapshot, SiteRole,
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
        Release { pass } = REPLICAS,
        Progress { pass, done_permille } = REPLICAS,
        Sent { pass, point_at_ms } = REPLICAS,
        Stalled { problem } = REPLICAS,
        Written { token, since, position, is_exact } = REPLICAS,
    }
    struct ReplicaChange = REPLICAS {
        every_s, quiesce, bandwidth_max_bytes_s, keep, keep_every_s, space_bytes, allows_stop,
    }
    struct ReplicaOptions = REPLICAS { every_s, quiesce, bandwidth_max_bytes_s }
    struct ReplicaReport = REPLICAS { id, role, options, problem }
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
        Deleted = SAFE_DEFAULTS,
        Unknown = SAFE_DEFAULTS,
    }
    struct PeerPrimary = SAFE_DEFAULTS { vm, basis }
    enum ClaimBasis { Term { replica, term } = SAFE_DEFAULTS, RunningCopy = SAFE_DEFAULTS, Copy = SAFE_DEFAULTS }
    enum PointKind { Latest = REPLICAS, Retained = REPLICAS, Unreplicated = REPLICAS, Unverified = REPLICAS }
}

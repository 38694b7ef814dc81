//! Counts what happened in a run.

/// The statistics of a run.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    pub events: u64,
    pub faults: u64,
    pub cutovers: u64,
    /// Monitors that switched to the copies of their disks.
    pub switches: u64,
    /// Aborted migrations.
    pub aborts: u64,
    /// Nodes declared lost.
    pub losses: u64,
    /// Restarts that the failure tolerance had promised.
    pub promises_kept: u64,
    /// Run permits that were used.
    pub runs: u64,
    /// Flushes acknowledged to guests.
    pub flushes: u64,
    /// Claims of several files that some acknowledged and others did not.
    pub claims_in_part: u64,
    /// Disks copied by storage migrations.
    pub copies: u64,
    /// Changes to a monitor's set of snapshots.
    pub snapshots: u64,
    /// Reverts that began to write.
    pub reverts: u64,
    /// Steps of snapshot merges.
    pub merges: u64,
    pub deletes: u64,
    /// VMs created in place of a deleted one.
    pub creates: u64,
    /// Guests with `run-until-fenced` that outlived their lease.
    pub without_lease: u64,
    /// Guests and monitors that failed.
    pub failed_monitors: u64,
    /// Nodes removed from the cluster.
    pub removals: u64,
    /// Nodes added to the Raft group.
    pub let_in: u64,
    /// Changes of the set of voters.
    pub voter_changes: u64,
    /// Raft snapshots installed.
    pub installs: u64,
    /// Daemons that began with a snapshot and the rest of the log.
    pub from_snapshot: u64,
    /// Files that were removed.
    pub files_removed: u64,
    /// Changes of a storage path.
    pub path_changes: u64,
    /// Recoveries from quorum loss.
    pub recoveries: u64,
    /// Completed post-copy migrations.
    pub post_copies: u64,
    /// Guests that paused at their deadline.
    pub freezes: u64,
    /// Rounds of probes that all disks accepted.
    pub storage_leases: u64,
    /// Paused guests that a storage lease resumed.
    pub resumes: u64,
    /// Lost nodes that were alive on the storage.
    pub isolations: u64,
    /// VMs that a later entry took from an isolated node.
    pub releases: u64,
    /// Revoked storage leases.
    pub revocations: u64,
}

//! Messages about live migration and storage migration.

messages! {
    // apply/migrations.rs
    LimitMigrations "open migrations"
    MoveToDevice(volume) "{volume} is a block device and cannot receive disk files"
    MigrationQueued(vm, from, to) "{vm} {from} → {to}"
    InPlaceChangesNode "an in-place move cannot change the VM's node"
    CannotStart "it cannot start"
    TicketFormat "32 bytes in hex"
    StateQueued "queued"
    CannotStartYet "it cannot start until its VM is running"
    SourceNotUp "the source is not up"
    MigrationStarted(vm, from, expects, to, reserved) "{vm} {from} ({expects}) → {to} ({reserved})"
    Outgoing "out"
    Incoming "in"
    CannotRenewToken "its fencing token cannot be renewed"
    TokenRenewed(burnt, fresh)
        "the claim with fencing token {burnt} was not acknowledged; the destination retries with {fresh}"
    NoDestinationMonitor "it has no destination monitor"
    StateActiveWithTokens(expected, reserved) "active from {expected} to {reserved}"
    CannotCutOverWithTokens(expects, claimed) "it cannot cut over from {expects} to {claimed}"
    CannotCutOver "it cannot cut over"
    DestinationNotUp "the destination is not up"
    CutOver(vm, source, expects, destination, claimed, post_copy)
        "{vm} and all its leases moved from {source} ({expects}) to {destination} ({claimed}){post_copy}"
    PostCopyFollows "; post-copy transfers the remaining memory"
    PostCopyComplete(name, to_name) "all memory of {name} has arrived on {to_name}"
    PostCopyLost(name, from_name, reason) "the memory of {name} that remained on {from_name} is lost: {reason}"
    CannotAbort "it cannot be aborted"
    CannotCancel "it can no longer be cancelled"
    CannotLimit "its bandwidth cannot be limited"
    BandwidthReset "bandwidth limit reset to the node's limit"
    BandwidthLimited(kib) "bandwidth limited to {kib} KiB/s"
    ImportAborted(node, name, reason) "{node} stopped receiving {name}: {reason}"
    MigrationAborted(name, node, reason) "{name} stays on {node}: {reason}"
    LimitSummary "migration summary (bytes)"
    NoSummaryYet "it has no summary yet"
    SourceClusterDecides "its source cluster decides it"
    StateActive "in progress"
    StateComplete(at) "complete (cutover at log entry {at})"
    StateAborted(reason) "aborted ({reason})"

    // apply/storage_migration.rs
    LimitLeftovers "files awaiting deletion or reuse"
    FileExists(left) "file {left} already exists; try again"
    CannotSwitchDisks "its disks cannot be switched"
    DisksSwitched(label, expects, token) "{label} switched to its new disks ({expects} → {token})"
    CopiesInUse "its disk copies are in use"
    CopiesDeleted(disks, of, node) "deleting the partial copies of {disks} of {of} on {node}"

    // rules/storage_migration.rs
    SnapshotBeingDeleted "is still being deleted; try again when `clusterctl vm snapshot list` no longer shows it"
    SnapshotBeingTaken "is still being taken; try again afterwards"
    SnapshotIncludesMemory "includes memory, which cannot move while the VM runs; stop the VM, or delete the snapshot"
    SnapshotCannotMove(snapshot, vm, problem) "snapshot {snapshot} of {vm} {problem}"
}

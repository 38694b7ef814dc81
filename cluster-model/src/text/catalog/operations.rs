//! Messages about operations and backup schedules.

messages! {
    // apply/operations.rs
    OperationTookEffect(id) "{id} has already taken effect"
    CancelledBy(actor) "cancelled by {actor}"
    OperationMovedOn(id) "{id} has moved on"
    OperationAlreadyEnded(id) "{id} has already ended"
    AttemptOver(attempt, id) "attempt {attempt} of {id} is over"
    UnexpectedReport(id) "the report does not fit the state of {id}"
    OperationLacksDisk(id) "{id} has no such disk"
    OperationEnded(task, subject, id, text) "{task} {subject} ({id}): {text}"
    OperationAbandoned "the cluster was recovered; start it again"

    // apply/operations/finish.rs
    DiskIncomplete "a disk is incomplete"
    ImageLacksChecksum "the image has no checksum"
    NoRunner "it has no runner"

    // apply/operations/keys.rs
    BackupKeyAdded(id) "added the backup key {id}"
    BackupKeySelected(volume, id) "new backups on {volume} are encrypted with the key {id}"
    BackupEncryptionOff(volume) "new backups on {volume} are not encrypted"
    BackupKeyRemoved(id) "removed the backup key {id}"
    BackupKeyUnknown(id) "there is no backup key {id}"
    BackupKeyInUse(id, volume) "{id} encrypts the backups on {volume}; first select another key for that volume"
    LimitBackupKeys "backup keys"

    // apply/operations/verification.rs
    VerificationNotDue "the verification is not due"

    // apply/replacement.rs
    ReplacementProtected(name) "{name} is protected; turn the protection off to replace its disks"
    ReplacementNeedsStop(name) "{name} is not stopped; stop it to replace its disks"
    ReplacementBusy(name) "the disks of {name} are still in use; wait until it has stopped and its operations have ended"
    DisksReplaced(name) "replaced the disks of {name}; the previous ones are in the trash"
    DisksReplacedAndKept(name) "replaced the disks of {name}; the previous ones are kept as unused files"

    // apply/operations/schedules.rs
    InvalidVerificationInterval "the verification interval must be between 10 seconds and 366 days"
    ScheduleLabel(name) "backup schedule {name}"
    LimitSchedules "backup schedules"
    ScheduleNeedsVms "a schedule needs VMs; use --vm or --tag"
    ScheduleTooManyTags(tags_max) "a schedule has at most {tags_max} tags"
    InvalidInterval "the interval must be between 10 seconds and 366 days"
    ScheduleKeepsNothing "a schedule must keep some backups; use --keep-daily, for example"
    BackupNotDue "the backup is not due"
    ScheduledBackupFailed(vm, name, error) "backup {vm} (schedule {name}): {error}"
    BackupsChanged "the VM's backups have changed meanwhile"
    BackupLost(backup, problem) "{backup} can no longer be restored: {problem}"

    // apply/operations/images.rs
    ImageFromTracker(name) "{name} only tracks changes, and has no contents"
    ImageFromNvram "the NVRAM cannot become an image; choose another disk"

    // apply/operations/snapshot_schedules.rs
    SnapshotScheduleLabel(name) "snapshot schedule {name}"
    LimitSnapshotSchedules "snapshot schedules"
    SnapshotScheduleNeedsVms "a schedule needs VMs or tags"
    InvalidSnapshotRetention(kept_max) "a schedule must keep between 1 and {kept_max} snapshots, counting all of its rules"
    SnapshotNotDue "the snapshot is not due"
    SnapshotNotExpired "the snapshot has not expired"
    ScheduledSnapshotFailed(vm, name, error) "snapshot of {vm} (schedule {name}): {error}"

    // apply/operations/start.rs
    ClientKeyTooLong "the client key is too long"
    OperationReplaced "replaced by a new run of the same command"
    LimitOperations "operations that are queued or running"
    LimitOperationFiles "files that wait to be deleted or taken"
    DisksJustChanged "the VM's disks have just changed; try again"
    InvalidTimeout "the timeout must be between 1 second and 1 day"
    Created "created"
    CopyNamesFiles "the disks of a copy cannot name files or images"
    CopyNeedsAllDisks "a copy needs all disks of the VM, with its NVRAM last"
    NoNodeReachesCopy "no node reaches the volumes of all disks; choose one with --volume"
    DeviceHoldsNoFiles(volume) "{volume} is a block device and holds no files; choose another volume"
    BackupNameTooLong "the backup's name is too long"
    UrlTooLong "the URL is too long"
    VmNotStopped(name) "{name} is not stopped"
    MoveUnverifiedDisks(name) "another host may have written the disks of {name}; start it once, then move them"
    NoDiskToMove(name, destination) "{name} has no disk outside {destination}"
    OperationBusy(other, subject)
        "{other} is still working on {subject}; wait for it (clusterctl operation wait {other}) or cancel it (clusterctl operation cancel {other})"
}

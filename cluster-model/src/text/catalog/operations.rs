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

    // apply/operations/schedules.rs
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

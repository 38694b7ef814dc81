//! Messages about volumes, disks, images and snapshots.

messages! {
    // apply/accounts.rs
    VolumeHasNoAccount(name) "{name} is neither an SMB share nor an RBD pool, so it takes no credentials"
    LimitAccount "volume's credentials (bytes)"
    AccountSet(volume) "{volume} has new credentials"
    AccountRefused(volume, node, reason)
        "the server of {volume} refused the sign-in of {node}: {reason}. Attempts that could lock the account are suspended. Enter the current credentials with `clusterctl volume set {volume} --user NAME` or `--keytab FILE`, or try again with: clusterctl volume check {volume}"
    AccountAccepted(volume) "the server of {volume} accepts the account again"

    // apply/certification.rs
    LimitSettleTime "volume's settle time (ms)"
    VolumeCertified(volume, class, former_class, settle_ms, settled_ms)
        "{volume} has fence class {class} (was {former_class}) and a settle time of {settle_ms} ms (was {settled_ms} ms)"

    // apply/disk_resize.rs
    NoSuchDisk(name, number) "{name} has no disk {number}"
    ResizeNvram(number, name) "disk {number} of {name} is its NVRAM, which cannot be resized"
    ResizeReadOnly(number, name) "disk {number} of {name} is read-only; stop the VM to resize it"
    ResizeSmaller(number, name, has) "disk {number} of {name} already has {has} bytes; disks can only grow"
    ResizeDevice(number, name) "disk {number} of {name} is a block device, which Baton cannot resize"
    ResizeWithSnapshots(name, snapshot)
        "cannot resize a disk while {name} has snapshots; delete them first, including {snapshot}"
    ResizeWhileMigrating(name) "{name} is migrating; try again when the migration has finished"
    DiskResized(number, name, has, size_bytes) "disk {number} of {name}, from {has} to {size_bytes} bytes"
    VmIsMigrating "the VM is migrating"

    // apply/disk_sizes.rs
    HintReachVolume "try again when a node reaches the volume: clusterctl volume list"
    HintStartOrFinalize "start the VM once, or run: clusterctl cluster upgrade finalize"
    SizeUnchecked(path, volume, next_step)
        "the size of {path} on {volume} has not been checked since the cluster was recovered; {next_step}"
    GrewAfterRecovery(path, vm, size_bytes, real)
        "{path} of {vm} grew after the recovered state was written, from {size_bytes} to {real} bytes"

    // apply/exports.rs
    ExportWhileRunning "the VM is set to run; stop it first"
    ExportWithoutDisks "the VM has no disks"
    ExportRequested(name) "export of the disks of {name} requested"

    // apply/luns.rs
    LunHostEvicted(node, volume, key) "the writes of {node} to {volume} under key {key} have ended; its files pass to other hosts"
    LunScanned(volume, files) "{volume} was scanned and is ready; files found: {files}"
    LunDamaged(volume, files, damaged)
        "{volume} was scanned; files found: {files}, damaged records: {damaged}. To list the affected files: storage-broker check-lun"
    LunGrown(volume, mib) "{volume} now has {mib} MiB for files"

    // apply/files.rs
    InvalidFileName(path) "`{path}` is not a valid disk file name"
    FileIsDisk(path, name, vm) "{path} on {name} is a disk of {vm}"
    FileIsImage(path, name, image) "{path} on {name} is the image {image}; use: clusterctl image delete"
    FileBeingWritten(path, name, operation)
        "{path} on {name} is being written by operation {operation}; to stop it: clusterctl operation cancel {operation}"
    FileMayBeForeign(name, path) "{name} is shared, so {path} may belong to another cluster"
    FileMayBeGone(path, name) "{path} on {name} is being deleted and may no longer exist"
    LimitUnusedFiles "files that belong to no VM"
    FileKept "is kept and can be attached to a VM"
    FileToBeDeleted "will be deleted"
    FileLeft(path, name, words) "{path} on {name} {words}"
    FileDeleted(path, volume, owner) "{path} on {volume} (belonged to {owner})"
    FilesLeftOnVolume(files) "; unused files left on the volume: {files}"
    FileBeingDeleted(path, volume) "{path} on {volume} is being deleted"
    FileSizeDiffers(path, volume, actual, requested) "{path} on {volume} has {actual} bytes, not {requested}"
    FileNotKept(path, volume) "{path} is not a kept file on {volume}; see: clusterctl volume files {volume}"

    // apply/backing.rs
    PathIsBlockMap(path) "the name {path} is reserved for block maps"
    CannotLink(image, problem) "cannot link the disk to {image}: {problem}"
    LinkNeedsImage "only an image of the cluster can be shared"
    LinkNeedsQemu "only the disks of a QEMU guest can be linked"
    LinkNeedsReach(source, volume) "the image is on {source}, which not every node of {volume} reaches"
    LinkNeedsMapName(map) "the name of its block map, {map}, is too long or in use"
    AdoptedDiskNeedsImage(path, digest)
        "{path} is incomplete without the image whose checksum begins with {digest}; import that image, or scan its volume: clusterctl cluster recover --scan VOLUME"
    ImageNeedsRepair(name, fault, path)
        "the file {path} of image {name} is {fault}; import the same contents again: clusterctl image import FILE --name {name}"
    DamagedImageIsOpen(name, vm)
        "{vm} may still read the damaged file of image {name}; stop the VM and start it again"
    ImageDiffers(name)
        "the data differs from that of image {name}, which is unchanged; import its original source, or choose another name"
    ImageAlreadyThere(name, volume) "image {name} is already on {volume}"
    ImageIsOpen(name, vm) "{vm} is reading image {name}; stop or unlink that VM, or eject the CD"
    ImageOutOfReach(name, vm, node, volume)
        "{vm} needs image {name}, and can run on {node}, which does not reach {volume}; choose another volume"
    FileWasImage(path, volume) "{path} is a deleted image; to restore it: clusterctl volume retain {volume} {path}"
    FileHasTrashedSnapshots(path, vm, volume, snapshot)
        "{path} has snapshots in the trash, which another VM's writes would destroy; to restore them with {vm}: clusterctl volume trash restore --vm {vm}; to give them up: clusterctl volume trash empty {volume} {snapshot}"
    TrashedFileNeedsImage(path, volume, image)
        "the deleted disk {path} needs image {image}, which nothing would protect any more; wait until it expires, or purge it: clusterctl volume trash empty {volume} {path}"
    VolumeHasClusterBackups(volume)
        "the cluster's backups are copied to {volume}; choose another volume for them, or none: clusterctl cluster set backup_volume="
    VolumeHasSchedule(volume, schedule)
        "the backup schedule {schedule} writes to {volume}; give it another volume, or remove it: clusterctl backup schedule remove {schedule}"
    KeptFileNeedsImage(path, volume)
        "the kept file {path} is incomplete without its image; attach it to a VM and run `clusterctl vm unlink`, or delete it: clusterctl volume delete-file {volume} {path}"
    NodeUsesVolume(node, name, vm)
        "{node} may be using {name} for {vm}; migrate or stop that VM, or wait until its disks are prepared"
    VolumeNodesSet(name, nodes) "{name} is now attached to {nodes}"
    FileIsBlockMap(path, disk) "{path} is the block map of {disk}, and is deleted with that disk"
    ImageBacksDisks(name, users) "image {name} holds data of linked disks; first {users}"
    BackedVm(vm) "unlink or delete VM {vm} (clusterctl vm unlink {vm})"
    BackedFillingVm(vm) "wait until the disks of VM {vm} are filled"
    BackedStoppedVm(vm) "start VM {vm} to fill its disks"
    BackedPendingDisk(vm) "restart and unlink VM {vm}, or remove its pending disk"
    BackedDetachedDisk(vm) "delete the snapshots of VM {vm} that include a former disk"
    BackedKeptFile(path, volume)
        "attach the kept file {path} on {volume} to a VM and unlink it, or delete it (clusterctl volume delete-file {volume} {path})"
    BackedTrashedFile(path, volume)
        "wait until {path} expires from the trash of {volume}, or empty it (clusterctl volume trash empty {volume} {path})"
    BackedOthers(count) "and do the same for {count} more"
    NoBackedDisk(vm) "no disk of {vm} depends on an image"
    FillNeedsRunningVm(vm) "{vm} is stopped; start it, or move its disks to one volume"
    BackedDiskCannotLeave(name, image)
        "a disk of {name} is linked to image {image}; unlink it first"
    BusyFilling "copying its image into its disks"
    FillAwaitsStart(name)
        "a disk of {name} is incomplete, and on shared storage without a fence it is filled only while the VM runs; start the VM"
    FillImageDeleted(name) "the fill of {name} cannot be cancelled, because its image was deleted"
    RetiredImageLabel(users) "a deleted image (to release it, {users})"
    FillAwaitsOperation(name) "another operation on {name} has not ended"

    // apply/images.rs
    LimitImages "images in the cluster"
    ImageOnDevice(volume) "{volume} is a block device and cannot hold files"
    InvalidImageSize(size_bytes, min, max, sector_bytes)
        "{size_bytes} bytes; use {min} to {max}, a multiple of {sector_bytes}"
    FirmwareTooLarge(size_bytes, firmware_bytes_max) "{size_bytes} bytes; firmware is limited to {firmware_bytes_max}"
    ImageOnVolume(name, volume) "image {name} on {volume}"
    ImageNeededByDisk(vm, name)
        "the disks of {vm} have not been created from {name} yet; start or delete that VM first, or run: clusterctl vm prepare {vm}"
    ImageInUse(vm, name) "{vm} uses {name} as a CD or as firmware; eject it first: clusterctl vm set {vm} --eject"
    UnknownDiskImage(name)
        "there is no image `{name}` (see: clusterctl image list); for a file on the nodes, use its absolute path"
    ImageBeingImported(name) "image {name} is still being imported"
    ImageLargerThanDisk(name, size_bytes, disk_bytes)
        "image {name} has {size_bytes} bytes, more than the disk's {disk_bytes}"

    // apply/preparation.rs, rules/preparation.rs
    DisksNotPrepared(name) "a disk of {name} has not been created or grown yet; run: clusterctl vm prepare {name}"
    PreparingDisks(name, node_name, token) "{node_name} creates or grows the disks of {name} with fencing token {token}"
    DisksPrepared(name, node_name) "{node_name} has created or grown the disks of {name}"
    FailureOnNode(node_name, failure) "on {node_name}, {failure}"
    PreparationFailed(name, why)
        "a disk of {name} cannot be created, grown or filled: {why}. Fix the cause, then run: clusterctl vm prepare {name}"
    PreparationFromFileFailed(name, why)
        "a disk of {name} cannot be created or grown: {why}. Start the VM on a node that has its image file, or fix the cause and run: clusterctl vm prepare {name}"
    DiskMayHaveMoved(name)
        "a disk of {name} had no file in the state from which the cluster was recovered, but may have been written and moved since; look for it with `clusterctl volume files VOLUME --unused`. To create a new file instead, run: clusterctl vm prepare {name}"
    PreparationAwaitsMove(name) "{name} is being moved"
    PreparationAwaitsSnapshots(name) "the deleted snapshots of {name} are being removed"

    // rules/disk_doubts.rs
    LostHostMayWrite(name, node)
        "the lost node {node} may still be using the disks of {name}; when its host is off, run: clusterctl node confirm-off {node}"
    FormerHostMayWrite(name)
        "a lost or removed host may still be using the disks of {name}, which have no fence; if no such host runs the VM, run: clusterctl vm set {name} --accept-disks"
    DisksMayBeReused(name)
        "a disk of {name} may have been given to another VM after the state from which the cluster was recovered; if the disks belong to {name}, run: clusterctl vm set {name} --accept-disks"

    // apply/snapshots.rs
    LimitSnapshotChain "snapshots of a machine, with deleted ones that older ones need"
    LimitTrackers "change trackers of a VM"
    LimitTemporarySnapshots "backups and clones of a VM in progress"
    LimitSnapshots "snapshots of a VM"
    LimitUnmergedSnapshots "snapshots of a VM, including deleted ones that wait for their merge"
    LimitFilesToDelete "files that wait to be deleted"
    SnapshotNameTaken(vm, name) "{vm} already has a snapshot named {name}; choose another name"
    SnapshotWithoutDisks(vm) "{vm} has no disks, or a disk that has not been created yet"
    SnapshotOfDevice(vm, device)
        "{vm} uses the block device {device}, which does not support snapshots; take one on the storage system instead"
    SnapshotWhileMoving(vm) "the disks of {vm} are being migrated; try again when the migration has finished"
    SnapshotWhileReverting(vm) "{vm} has a pending revert to an earlier snapshot; start it first, which finishes the revert: clusterctl vm start {vm}"
    InvalidDescription(bytes_max) "a description has at most {bytes_max} bytes, and no control characters"
    DisksBeingCopied(vm) "a backup, clone or new image is reading the disks of {vm}; try again when it has finished"
    ResizeWithSavedMemory(name) "{name} is saving its memory, or will resume from saved memory; resize the disk when it runs again"
    SnapshotsIncludeDisk "cannot remove a disk that a snapshot includes, or change the first disk; delete those snapshots first, and wait until they are merged"
    SnapshotHasDetachedDisk(snapshot, vm)
        "snapshot {snapshot} includes a disk that {vm} no longer has, so the VM's files cannot move; delete it, and wait until it is merged: clusterctl vm snapshot delete {vm} {snapshot}"
    SnapshotDisksChanged(vm, snapshot)
        "disks of {vm} were grown or added after {snapshot} saved its memory; revert only the disks"
    SnapshotWhileResizing(vm) "{vm} has a pending disk resize; try again when the disk has grown"
    SnapshotTooLarge(vm)
        "a disk of {vm} is too large for snapshots, backups, clones and replicas; their limit is 64 TiB less 8 GiB"
    SnapshotRefused(vm, why) "the storage refused a snapshot of {vm}: {why}"
    SnapshotTaken(name, vm) "snapshot {name} of {vm}"
    SnapshotNeededByRevert(vm, name) "{vm} has a pending revert to {name}; start it first, which finishes the revert: clusterctl vm start {vm}"
    SnapshotDeleted(name, vm_name) "snapshot {name} of {vm_name}"
    RevertToTracker(name) "{name} only tracks changed blocks and cannot be reverted to"
    RevertsAtNextStart "will revert to it at the next start"
    RevertUnneeded "has not changed since it was taken"
    RevertRequested(name, vm, when) "snapshot {name}: {vm} {when}"
    RevertCancelled(vm) "the pending revert of {vm} was cancelled"
    RevertBegun(vm)
        "the revert of {vm} has begun, so its disks may be partly reverted; to finish it: clusterctl vm start {vm}. If it cannot finish, stop the VM, accept the mixed contents with `clusterctl vm set {vm} --accept-disks`, and try again"
    TokenLabel(token) "token {token}"
    SnapshotFilesDeferred "the VM is migrating; its snapshot files are created afterwards"
    Reverted(vm, name) "the disks of {vm} were reverted to {name}"
    HeldAfterPartialRevert(vm)
        "a snapshot revert was pending in the record from which the VM was recovered, so the disks may be partly reverted; restore the VM from a backup, or start it anyway (clusterctl vm start {vm})"

    // apply/snapshots/memory.rs
    MemorySnapshotNeedsFirmware "only VMs with firmware support memory snapshots; omit --memory"
    MemorySnapshotBusy(vm) "{vm} is migrating, or another snapshot is in progress; try again later"
    MemoryNotSaved(snapshot, vm) "snapshot {snapshot} of {vm} contains only the disks: the memory was not saved"
    SnapshotLacksMemory(snapshot) "{snapshot} does not include memory"
    SnapshotHardwareChanged(vm, snapshot, hardware)
        "the hardware of {vm} has changed since {snapshot} saved its memory; revert with --disks-only, or restore this hardware: {hardware}"

    // apply/snapshots/merge.rs
    RekeyedForMerge(name, new) "{name} takes token {new} to merge a deleted snapshot"

    // apply/trash.rs
    VmDeletedToTrash(name, devices) "{name}; its disks are in the trash{devices}"
    FileTrashed "was moved to the trash"
    FileInTrash(path, volume)
        "{path} on {volume} is in the trash; restore it first: clusterctl volume trash restore {volume} {path}"
    PathInTrash(path, volume)
        "a deleted disk in the trash of {volume} has the name {path}; choose another name, or delete that disk permanently: clusterctl volume trash empty {volume} {path}"
    FileNotInTrash(path, volume) "{path} is not in the trash of {volume}; see: clusterctl volume trash list {volume}"
    VmNotInTrash(name) "the disks for {name} are no longer in the trash; see: clusterctl volume trash list"
    TrashLacksDisk(path, volume)
        "{path} on {volume} was deleted or reused, so the VM cannot be restored; restore its other disks one by one: clusterctl volume trash restore VOLUME FILE"
    TrashUnfenced(path, volume, node)
        "{volume} has fence class none, so {node} may still write to {path}; make sure that {node} is powered off, then run: clusterctl node confirm-off {node}"
    FileRestored(path, volume) "{path} on {volume} was restored from the trash, and can be attached to a VM"
    VmRestoredFromTrash(name) "{name} was restored from the trash"
    VmRestoredWithoutSnapshots(name)
        "{name} was restored from the trash without its snapshots, because one of their files was deleted or a disk was reused"
    SnapshotFileInTrash(path, vm)
        "{path} belongs to a snapshot, and can return only with its VM: clusterctl volume trash restore --vm {vm}"
    TrashLacksRevert(name)
        "{name} was deleted during a revert, and its snapshots are no longer in the trash, so its disks are inconsistent; restore it from a backup"
    TrashRequired "the trash cannot be turned off; to delete a VM permanently, use --purge"
    TrashEmptied(files, volume, reason) "{files} in the trash of {volume} will be deleted: {reason}"
    TrashEmptiedByUser "requested by a user"
    TrashExpired "the retention time has passed"
    TrashReclaimed "the volume is almost full"
    TrashOverflowed "the trash has too many files"

    // apply/volume_addresses.rs
    FieldVolume "volume"
    DeviceHasNoAddress(name) "{name} is a device, whose address cannot change, except by adding or removing `?fence=scsi-pr`"
    SharedVolumeKeepsAddress(name)
        "{name} is shared with another cluster, which would keep using the old address; end the share first: clusterctl volume unshare {name} --with REMOTE"
    VolumeHasActiveVms(name, vms)
        "{name} is in use by {vms}; stop them first: clusterctl vm stop VM (add --force if the server is gone)"
    VolumeHasLostWriter(name, vm, node)
        "{vm} may still write to {name} on the lost host {node}; bring it back, or power it off and run: clusterctl node confirm-off {node}"
    VolumeAwaitsOperation(name, operation)
        "the address of {name} cannot change during an operation; wait for it, or run: clusterctl operation cancel {operation}"
    VolumeRelocated(name, from, url, class) "{name} moved from {from} to {url}; fence class {class}"

    // apply/stale_records.rs
    RecordUnchecked(vm, volume)
        "the record of {vm} may be older than its files, and no node has compared it with volume {volume} yet; check that a node reaches the volume: clusterctl volume list"
    DisksMayHaveMoved(vm, volume)
        "the disks of {vm} may have been created and moved after the recovered state, and no node has searched volume {volume} yet; check that a node reaches the volume, or else start with new disks: clusterctl vm set {vm} --accept-disks"
    StoredDisksDiffer(vm, found)
        "its definition on the storage lists other disks than the cluster's record, which may be older. {found}When the disks are right, run: clusterctl vm set {vm} --accept-disks"
    DisksAddedLater(vm, disks)
        "The record lacks {disks}; attach each with `clusterctl volume retain VOLUME FILE` and `clusterctl vm set {vm} --add-disk VOLUME:existing:FILE`. "
    DisksRemovedLater(vm, disks)
        "Only the record has {disks}; detach each with `clusterctl vm set {vm} --remove-disk NUMBER`, which keeps the file. "
    DisksMovedLater(vm, volume, disks)
        "the cluster's record lists outdated files, because the disks have since moved to {disks}. Add any missing volume, and recreate the VM from the current files: clusterctl vm delete {vm} --keep-disks && clusterctl cluster recover --scan {volume}"
    DisksAbandonedLater(vm)
        "the cluster's record is outdated, because the VM has since been deleted or has moved to another cluster. To remove the record, run: clusterctl vm delete {vm} --keep-disks. To use the files that it left behind, run: clusterctl vm set {vm} --accept-disks"
    RevertLost(vm)
        "a snapshot revert was pending before the cluster was recovered and cannot be resumed, so the disks may be partly reverted. To use them, revert again or restore a backup, first run: clusterctl vm stop {vm} && clusterctl vm set {vm} --accept-disks"
    RevertUnrecoverable(vm)
        "{vm} was being reverted to a snapshot whose files are missing or outdated; restore it from a backup, or use its disks as they are: clusterctl vm create NAME --disk VOLUME:existing:FILE"
    SnapshotsLost(vm, names)
        "these snapshots or points of {vm} did not return, because they were deleted, or their files are missing or outdated: {names}"
    KeptFileUnchecked(path, volume)
        "the record of {path} may be older than the file, and no node has compared it with volume {volume} yet; check that a node reaches the volume: clusterctl volume list"
    SnapshotsRecovered(vm, snapshots) "recovered {snapshots} of {vm} from its volumes"
    HeldUnfencedAndOutdated(vm, mismatch)
        "{vm} is on a volume of fence class none, so first make sure that it runs on no old host. Also, {mismatch}"
    DiskMayExist(path, volume)
        "{path} on {volume} may have been created after the state from which the cluster was recovered; start the VM once, or run: clusterctl cluster upgrade finalize"

    // apply/volume_servers.rs
    CephReportsServers(name) "{name} is an RBD pool, so Ceph reports the nodes that serve it"
    NotInThatCeph(name) "{name} is not a pool of that Ceph cluster"
    VolumeServedBy(name, nodes) "{name} is served by {nodes}"
    VolumeServedByNone(name) "{name} is no longer served by a node"
    VolumeServerForgotten(name, host)
        "{name} was served by {host}; once that host is a node again, name it as the volume's server, so that drains check it"
    NooutSet(host) "setting noout on Ceph host {host} for its maintenance"
    NooutEnded(host) "Baton no longer holds noout on Ceph host {host}"
    NooutAbandoned(host)
        "no volume uses the Ceph cluster of host {host} any more; if its noout flag is still set, run: ceph osd unset-group noout {host}"

    // apply/volumes.rs
    VolumeReattached(volume) "{volume} was reattached with its disks"
    StorageTaken(name, url) "volume `{name}` already uses this storage ({url})"
    LimitVolumeUrl "volume address (bytes)"
    LimitVolumeCa "volume's certificate authority (bytes)"
    VolumeAdded(volume, url, class, tls) "{volume} at {url}, fence class {class}{tls}"
    TlsRequired ", TLS required"
    RelayIsSameNode "must be another node"
    VolumeNotRelayable "has no server that another node could relay to"
    InvalidRelayTicket "is not 32 bytes in hexadecimal"
    RelayLacksPath "has no direct path to the volume"
    Redirected(node_name, volume, relay) "{node_name} reaches {volume} through {relay}"
    RedirectEnded(node_name, volume) "{node_name} reaches {volume} directly again"
    ImageLabel(name) "image {name}"
    BackupVolumeRemoved "; cluster backups are no longer written to it"
}

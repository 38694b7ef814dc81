//! Messages about paired clusters.

messages! {
    // apply/remotes.rs
    DestinationDiscarded "the destination had discarded it"
    VmLocked(vm, why) "{vm} is locked: {why}"
    ForeignTokenTooHigh(token) "fencing token {token} would use up most of this cluster's tokens"
    MoveStalled(id, why) "{id} is waiting for the other cluster: {why}"
    MoveResolved "an administrator resolved the move"
    MoveMayBeIncomplete(id)
        "the disks of {id} are not known to be complete; if the source committed the move, they are: add --force"
    MoveWasAborted(id) "{id} was aborted, so the VM is still here; use --keep"
    MoveInProgress(id) "{id} is still in progress; to end it: clusterctl migration cancel {id}"
    MoveNotWaiting(id) "{id} is not waiting for another cluster"

    // apply/remotes/arrival.rs
    MoveEnded "this move has already ended"
    RemoteAcceptsNoVms(name)
        "it accepts no VMs from this cluster; to allow them, run there: clusterctl remote set {name} --volume VOLUME"
    RemoteLevelTooLow(level, source_level)
        "it is at format level {level}, below the source's {source_level}; upgrade it first"
    RemoteUnconfirmed "it was recovered, and has yet to confirm its VMs with the source"
    RemoteLacksNode(name) "it has no node {name}"
    TheSource "the source"
    InvalidOffer "the description of the VM is invalid"
    RemoteUuidTaken(other, uuid)
        "its VM {other} has the same UUID, {uuid}; if that is an outdated copy, run there: clusterctl vm delete {other}"
    UuidNeedsUpgrade(other)
        "its VM {other} has the same UUID; first run on the source: clusterctl cluster upgrade finalize"
    UuidNeedsCopy(volume)
        "one of its VMs has the same UUID, so this VM gets a new one and its disks must be copied to another volume; add: --with-storage --map-volume {volume}=VOLUME"
    UuidQualified(uuid, former) "UUID {former} is taken, so the VM gets {uuid}; its guest still sees the former"
    RemoteNameTaken(problem) "{problem} with --new-name"
    RemoteFull "it has the maximum number of VMs"
    RuleLabel(name) "rule {name}"
    RemotePolicyApplies(policy) "the destination's {policy} applies"
    RemoteVsockTaken(other) "its VM {other} has the same vsock address"
    QuotaMemory "MiB of memory"
    QuotaVcpus "vCPUs"
    QuotaStorage "MiB of storage"
    QuotaExceeded(max, what, used, needed)
        "it allows this cluster's VMs {max} {what}; they have {used}, and this one needs {needed}"
    RemoteNodeTooOld(node, version, source_version)
        "{node} runs Baton {version}, which is older than the source's {source_version}; upgrade it first"

    // apply/remotes/arrival/files.rs
    InvalidOfferedDisks "the description of the VM's disks or snapshots is invalid"
    VolumeCopied "copied"
    VolumeShared "shared"
    VolumeMapped(offered, volume, how) "volume {offered} → {volume} ({how})"
    OfferRepeatsFile "the VM names one file twice"
    VolumeNotAllowed(wanted, allowed) "it does not allow volume {wanted}, only {allowed}"
    VolumeNotAllowedOnNode(name, node)
        "it has added the shared volume {name}, but does not allow it on {node}; run there: clusterctl remote set NAME --volume VOLUMES"
    VolumeNeedsCopy(name)
        "volume {name} is not among the shared volumes that it allows; to copy the disks, add --with-storage"
    NoAllowedVolume(node, allowed) "{node} reaches none of the allowed volumes ({allowed})"
    CannotCopyMemorySnapshot(snapshot)
        "snapshot {snapshot} includes memory, which cannot be copied while the VM runs; stop the VM, or delete the snapshot"
    OfferLacksVolume "the VM names a volume that the offer does not describe"
    OfferedFileOutsideVolume "the VM names a file outside its volume"
    RemoteFileInUse(path, volume) "{path} on {volume} is already in use there"

    // apply/remotes/arrival/spec.rs
    ImageMapped(name, found) "image {name} → {found}"
    CdEjected(name) "CD {name} is ejected, because the destination has no such image"
    NoNetworkAllowed(to)
        "it allows this cluster no network, and the VM uses {to}; run there: clusterctl remote set NAME --network NETWORKS"
    NetworkNotAllowed(to, allowed, from)
        "it does not allow network {to}, only {allowed}; choose one with --map-network {from}=NAME"
    NetworkMapped(from, to) "network {from} → {to}"
    HostFileNotAllowed(path)
        "the VM names the host file {path}, which is outside the directories that this cluster may use there"
    RemoteLacksImage(name) "it has no image with the contents of {name}; import it there, or remove it from the VM"

    // apply/remotes/exports.rs
    RemotesUnconfirmed "the cluster was recovered, and not every remote has answered yet; see: clusterctl remote list"
    StillArriving(name) "{name} is still arriving"
    TooManyMappings "a move can have 256 mappings of each kind, of 256 bytes each"
    ExportUnverifiedDisks(name) "another host may have written the disks of {name}; start it once first"
    DeviceCannotLeave(name, device) "{name} uses the block device {device}, which cannot leave the cluster"
    DiskNotFilled(name) "a disk of {name} has not been created from its image yet; start it once first"
    DeviceChangesPending(name)
        "{name} has pending changes of disks or NICs; wait until they are hot-plugged, or restart it"
    NoOnlineNodeReachesDisks(name) "no online node can reach all disks of {name}"
    WaitingToStart(vm) "{vm} is waiting to start; stop it first"
    BusyStopping "stopping"
    BusyStarting "starting"
    BusyPostCopy "finishing a post-copy migration"
    BusyHotplug "changing its devices"
    BusyPreparing "creating or growing its disks"
    BusySnapshot "taking or deleting a snapshot"
    BusyOperation "in use by an operation"
    VmBusy(vm, doing) "{vm} is {doing}; try again afterwards"
    LimitRemoteMoves "unfinished moves to other clusters"
    ExportStarted(vm, from, expects, to, reserved) "{vm} {from} ({expects}) → {to} ({reserved})"
    TokenChangedDuringMove "the VM's fencing token changed while the move was being prepared"
    InvalidAnswer "the destination's answer is invalid"
    TokensDiffer "the fencing tokens do not match"
    ExportCommitted(name, from, expects, to, token)
        "{name} and all its leases moved from {from} ({expects}) to {to} ({token})"
    AlreadyReturned(other) "the VM has already returned, as {other}; use --discard"
    VolumeWasRemoved(vm) "a volume of {vm} has been removed"
    TakenBack(vm, reason) "{vm} is back in this cluster: {reason}"

    // apply/remotes/imports.rs
    MalformedTicket "the migration's ticket is malformed"
    LogTooShort "the cluster's log is too short to number the VM's snapshots"
    ImportStarted(name, from, expects, to, reserved) "{name} {from} ({expects}) → {to} ({reserved})"
    DecisionTokenDiffers "the decision names another fencing token"
    SourceLacksMove "the source has no record of the move"
    RestartsWithoutMemory "; its memory was lost, so it restarts"
    ImportCommitted(name, from, expects, to, token, restart)
        "{name} and all its leases moved from {from} ({expects}) to {to} ({token}){restart}"

    // apply/remotes/owners.rs
    VmAcquired(vm) "an administrator took the disks of {vm} from another cluster"
    RemoteTakenOver(cluster) "an administrator took over VMs of {cluster}"
    VmForgotten(vm) "{vm} was removed from this cluster; its files stay on their volumes"
    FileForgotten(path, volume, cluster) "{path} on {volume} belongs to cluster {cluster}, and is left to it"

    // apply/remotes/pairing.rs
    InvalidIdentity "the other cluster's description of itself is invalid"
    PairWithItself "a cluster cannot be paired with itself; run this on the other cluster"
    AlreadyPaired(other) "that cluster is already paired as {other}"
    LimitAllowance "volumes, networks or directories of a remote"
    InvalidDirectory "a directory must be an absolute path of at most 256 bytes"
    LimitPairingTokens "pairing tokens"
    PairingTokenIssued(name) "issued a pairing token for {name}"
    HintNewPairingToken "issue another one there: clusterctl remote add NAME"
    PairingTokenUnknown(again) "the pairing token is unknown or revoked; {again}"
    PairingTokenUsed(again) "the pairing token has been used; {again}"
    PairingTokenExpired(again) "the pairing token has expired; {again}"
    Paired(name, id) "paired with {name} ({id})"
    AllowanceChanged(name) "changed what {name} may use"
    PairingTokenRevoked(name) "revoked the pairing token for {name}"
    RemoteHasMoves(first, name)
        "{first} with {name} is unfinished; wait for it, or add --force and then use: clusterctl migration resolve"
    RemoteHasNotConfirmed(name)
        "{name} has not confirmed which VMs moved there before the recovery; if it is permanently gone, add --force"
    RemoteSharesVolume(volume, name)
        "volume {volume} is shared with {name}; end the sharing first, or add --force to leave it shared"
    PairingRemoved(name) "the pairing with {name} was removed"
    NotPaired "the clusters are not paired; see: clusterctl remote list"

    // apply/remotes/recovery.rs
    HeldUntilConfirmed
        "the cluster was recovered, and the VM may have moved to a remote cluster that has not answered yet; see: clusterctl remote list"
    MovedBeforeRecovery(vm, cluster) "{vm} had moved to {cluster} before the recovery"

    // apply/remotes/shares.rs
    VolumeOfOtherCluster(name, owner) "{name} belongs to {owner}; change its sharing there"
    VolumeNotShareable(name, class)
        "{name} has fence class {class}; only a fenced NFS export, SMB share or RBD pool can be shared"
    SharingStarted(name, peer) "{name} is shared with {peer}"
    SharingEnded(name, peer) "{name} is no longer shared with {peer}"
    NotShared(name, peer) "{name} is not shared with {peer}"
    VolumeBorrowed(volume) "{volume} belongs to another cluster and can hold only disks; choose another volume"
    VolumeLent(volume) "{volume} is shared with another cluster; end that first: clusterctl volume unshare"

    // state/sharing.rs
    LockedArriving(cluster, id) "it is arriving from {cluster}; see: clusterctl migration show m-{id}"
    LockedUnconfirmed(clusters)
        "the cluster was recovered, and {clusters} has yet to confirm that the VM has not moved there; see: clusterctl remote list"
    LockedLeaving(cluster, migration) "it is moving to {cluster}; wait, or: clusterctl migration cancel {migration}"
}

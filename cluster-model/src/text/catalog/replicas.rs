//! Messages about replicas.

messages! {
    // rules/replicas.rs
    ReplicaRolePending "its role as primary or replica is not on its volume yet"
    ReplicaVolumeUnfenced(name)
        "volume {name} is shared by several nodes and has no fence, so it cannot hold a replica; use a fenced volume, or one that a single node reaches"
    ReplicaVolumeShared(name)
        "volume {name} is shared between clusters, so it cannot hold a replica; use another volume"
    ReplicaWithoutDisks(vm) "{vm} has no disks to replicate"
    ReplicaOfDevice(vm) "{vm} uses a whole device or a SAN adapter, whose changes cannot be tracked"
    ReplicaAbandoned(cluster, name)
        "{cluster} no longer has this replica; to end it here too: clusterctl replica delete {name}"
    ReplicaDisputed(cluster, name)
        "{cluster} has taken over {name}, so both clusters may run it; to stop it here: clusterctl replica set {name} --allow-stop; to keep both: clusterctl replica delete {name}"
    ReplicaAwaitsDisks(name) "the disks or snapshots of {name} are being changed"
    ReplicaAwaitsStart(name) "{name} is waiting for its start"
    ReplicaAwaitsMerges(name)
        "{name} has too many points that are kept or not merged yet; see: clusterctl vm snapshot list {name}"

    // apply/replicas.rs
    NotReplicated(name) "{name} has no replica; to create one: clusterctl replica create {name} --to-cluster CLUSTER"
    AlreadyReplicated(name, cluster) "{name} is already replicated with {cluster}; see: clusterctl replica list"
    NeedsPrimary(name, cluster)
        "this cluster has the replica of {name}; run this command on {cluster}; if that cluster is gone: clusterctl replica failover {name}"
    NeedsReplica(name, cluster) "this cluster already has the primary of {name}; tests and failovers use its replica in {cluster}"
    LimitReplicas "replicated VMs"
    ReplicaCreated(name, cluster) "{name} is now replicated to {cluster}"
    ReplicaChanged(name) "the replication settings of {name} were changed"
    ReplicaDeleted(name, cluster) "{name} is no longer replicated with {cluster}"
    ReplicaStale "the replica has changed meanwhile"

    // apply/remotes/arrival.rs
    ReplicaRemains(other) "it still has the replicated VM {other}; to end that there: clusterctl replica delete {other}"

    // apply/replicas/lock.rs
    ReplicaLocked(name, cluster)
        "{name} is the replica of a VM in {cluster}, so it cannot be started or changed; use clusterctl replica test, failover or delete"
    ReplicaSwitching(name, cluster)
        "{name} is switching to {cluster}; to keep it here: clusterctl replica switch {name} --cancel"
    ReplicatedCannotLeave(name)
        "{name} is replicated; use clusterctl replica switch {name}, or first run: clusterctl replica delete {name}"
    PointInUse(name) "the newest point of the replica {name} cannot be deleted; wait for the next one"

    // apply/replicas/points.rs
    NoPoint(name) "{name} has no recovery point yet; see: clusterctl replica list"

    // apply/replicas/receiving.rs
    ReplicaAccepted(name, cluster) "{name} was created as the replica of a VM in {cluster}"

    // apply/replicas/recovery.rs, state/stored_replicas.rs, storage/stored_history.rs
    ReplicaOutdated(name, volume)
        "the record of the replicated VM {name} was removed, because its disks have changed since; to recreate it with its points: clusterctl cluster recover --scan {volume}"
    RoleUnknown(vm)
        "its volume holds replicas, and its definition does not say whether it is one. Check that no other cluster runs it. A replica's disks are consistent only at its points, so revert a replica to its newest one: clusterctl vm snapshot list {vm}. Then run: clusterctl vm set {vm} --accept-disks"
    FormerReplicaRestored(vm)
        "its replication ended after the backup, so another cluster may have it now, and its NICs are connected as they were then. Check that no other cluster runs it, and run: clusterctl vm set {vm} --accept-disks"
    PrimaryElsewhere(vm, cluster)
        "{cluster} has taken it over. To make this copy the replica: clusterctl replica set {vm} --allow-stop. To run both: clusterctl vm set {vm} --accept-disks"
    CopyElsewhere(vm, cluster)
        "{cluster} has a copy that may be newer and running. To use this one anyway, revert it to its newest point if it was the replica (clusterctl vm snapshot list {vm}), and run: clusterctl vm set {vm} --accept-disks"
    PointDefinitionLost(vm)
        "the definition of some recovery points of {vm} is too large to recover; they keep their disks, and get the other settings of {vm}"
    MayBeReplica(vm)
        "{vm} is held, because it may be the replica of a VM in another cluster. A replica's disks are consistent only at its points, so revert it to its newest one before you start it: clusterctl vm snapshot list {vm}"
    ReplicaNeedsUpgrade(vm)
        "{vm} may be replicated, and this cluster cannot record that yet; scan again after: clusterctl cluster upgrade finalize"

    // apply/replicas/roles.rs
    FailedOver(name, cluster, point) "{name} takes over from {cluster}, and starts from {point}"
    TookOver(name, cluster) "{cluster} has handed {name} over to this cluster"
    TookOverUnverified(name, cluster)
        "{cluster} has handed {name} over, but its last changes are not known to be here; check its points, and start it: clusterctl vm start {name}"
    Superseded(name, cluster) "{cluster} has taken over {name}, which is stopped here and becomes its replica"
    OwnWritesKept(name, point) "the disks of {name} are kept as point {point}, until an administrator deletes it"
    RoleRestored(name)
        "the volume of {name} shows that this cluster is its primary; check the VM, and start it: clusterctl vm start {name}"

    // apply/replicas/verification.rs
    PeerCannotVerify(cluster)
        "verification needs a finalized upgrade of this cluster and of {cluster}, and contact between them; see: clusterctl remote list"
    ReplicaMismatch(name, cluster)
        "the disks of {name} did not match those in {cluster}, so the points up to then are suspect; see: clusterctl replica show {name}"

    // apply/replicas/switches.rs
    SwitchWithoutPoint(name, cluster) "the copy of {name} in {cluster} must catch up first, so that the guest is down only briefly; see: clusterctl replica list"
    SwitchWithOtherDisks(name)
        "a change to the disks of {name} is pending, so the guest would be down while all disks are compared; to apply it first: clusterctl vm stop {name} && clusterctl vm start {name}"
    SwitchUnreversible(name, problem) "{name} could not be replicated back: {problem}"
    NotSwitching(name) "{name} is not being switched"
    SwitchRequested(name, cluster) "{name} will switch to {cluster}"
    SwitchCancelled(name, why) "the switch of {name} was cancelled: {why}"
    SwitchStalled "the replication has stalled; see: clusterctl replica list"
    SwitchWithdrawn "an administrator withdrew it"
    Switched(name, cluster) "{name} was handed over to {cluster}, and is now its replica"
}

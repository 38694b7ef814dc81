//! Messages about nodes, settings, trust and recovery.

messages! {
    // rules/quorum.rs
    OnlyVoter "is the only voter; add another node first: clusterctl node add"
    NeededForQuorum(down)
        "is needed for quorum while {down} is down, and without quorum nothing fails over, and VMs without a storage lease freeze; bring {down} back, or remove it first"
    And " and "
    KeepOnlyVoterOn(name) "keep {name} powered on: it is the only voter, and without quorum nothing fails over, and VMs without a storage lease freeze"
    KeepVoterOn(name, down)
        "keep {name} powered on while {down} is down: its vote is needed, and without quorum nothing fails over, and VMs without a storage lease freeze"
    KeepOtherVoterOn(drained)
        "power it off only while {drained} stays on: with both off the cluster loses quorum, and VMs without a storage lease freeze"

    // migration_networks.rs
    InvalidCidr(word) "`{word}` is not a network; use CIDR notation, such as 10.0.1.0/24 or fd00:1::/64"
    TooManyNetworks(count, networks_max) "{count} networks; use at most {networks_max}"

    // apply.rs
    TokensLow(left) "only {left} of 2^30 fencing tokens remain; plan to move the VMs to a new cluster"
    AnotherCluster "another cluster"

    // apply/alerts.rs
    AlertResolved(alert) "resolved: {alert}"

    // apply/node_names.rs
    NodeNameReserved(name, node)
        "{name} is a former name of {node}, and still selects its fence agent; update `[fence.{name}]` in clusterd.toml on every node, then run: clusterctl node rename {node} {node} --free-old-names"
    NodeStillJoining "has not finished joining; wait until it is up: clusterctl node list"
    NodeRenamed(before, name) "{before} is now named {name}"

    // apply/cluster.rs
    ClusterCreated(name, node_name) "cluster {name} with its first node {node_name}"
    NodeRunsVms(vms, name) "still runs {vms}; drain it first: clusterctl drain {name}"
    NodeServesMemory(vm) "still serves memory to {vm} after a post-copy migration; wait until that has finished"
    NodeMayWriteDisks(vm, name)
        "may still write to the disks of {vm}; power its host off, then run: clusterctl node confirm-off {name}"
    NodeMayWriteLun(name) "may still write to a LUN that has no fence; power its host off, then run: clusterctl node confirm-off {name}"
    NodeHasMigrations "has migrations in progress; wait for them: clusterctl migration list"
    LastNode "is the last node of the cluster"
    NodeLeaving(name) "removing {name} from the cluster, starting with its vote"
    NodeLeft(node) "{node} left the cluster"
    VoterPolicy "keep an odd number of healthy voters, at most five, and replace lost ones"
    VotersChanged(after) "voters: {after}"
    NodeRebooted(name) "{name} rebooted"
    AfterReboot ", after a host reboot"
    AfterRebootWithVms(vms) ", after a host reboot that stopped {vms}"
    NounVm "VM"
    NounNetwork "network"
    NounRule "rule"
    NounSchedule "schedule"
    RebootPolicy "a host reboot stops all of its VMs, so each is placed again with a new fencing token"
    FormerIncarnation "former life"
    CurrentIncarnation "present life"
    NodeUp(name, cpus, memory_mib, reboot) "{name} is up: {cpus} CPUs, {memory_mib} MiB{reboot}"
    LevelRaised(to) "the cluster is now at level {to}; nodes can no longer be downgraded below it"
    LimitAbsence "announced absence (ms)"
    NodeNotUp "it is not up"
    NodeAbsent(name, duration_ms) "clusterd on {name} is stopping for up to {duration_ms} ms; its VMs keep running"

    // apply/addresses.rs
    InvalidAddresses(most) "use at most {most} IP addresses with ports, including the node's own address"
    AddressesSet(name, addresses) "the cluster addresses of {name} are {addresses}"

    // apply/losses.rs
    NodeIsolated(name, vms) "{name} is isolated: it is silent on the cluster networks, but alive on shared storage, and keeps {vms}"
    NodeLostUnobserved(name, vms) "{name} is lost, but keeps {vms} until the other nodes can read their storage"
    ResizeWhileIsolated(name, node) "{name} is on {node}, which is cut off from the cluster; reconnect that node first"
    VmTakenFrom(vm, node) "{vm} no longer belongs to {node}"
    IsolatedNodeOwnsVms(vms, name)
        "may still run {vms}; reconnect it, or power its host off and run: clusterctl node confirm-off {name}"
    FormerOwnerMayRun(name, node)
        "{node} may still run {name} until another node has fenced its disks, which takes a few seconds if their storage is reachable; otherwise, power off the host of {node}, then run: clusterctl node confirm-off {node}"
    NodeLostWithVms(name, vms) "{name} is lost with {vms}"
    NodeQuarantined(name, recent)
        "{name} was lost {recent} times within an hour and is quarantined; to release it: clusterctl node uncordon {name}"
    NodeWasLost(name) "{name} was lost"
    HeldOnLun(vm, node)
        "{vm} has a disk on a LUN that {node} may still write to; make sure that {node} is powered off, then run: clusterctl node confirm-off {node}"
    HeldUnfenced(vm, node)
        "{vm} is on a volume of fence class none, so {node} may still write to it; make sure that {node} is powered off, then run: clusterctl node confirm-off {node}"
    FailoverDisabled
        "its node was lost and failover is disabled for this VM; to start it on another node: clusterctl vm start"
    HeldAfterLoss(name, reason) "{name} is not restarted: {reason}"

    // state/advice.rs
    HeldForFormerHost(vm)
        "{vm} is on a volume of fence class none, so the lost host that ran it may still write to it; make sure that this host is powered off or has rebooted, then run: clusterctl vm set {vm} --accept-disks && clusterctl vm start {vm}"
    HeldForReturnedHost(vm, node)
        "{vm} is on a volume of fence class none, and {node} was lost and is back without a reboot; make sure that {vm} no longer runs there, then run: clusterctl vm set {vm} --accept-disks && clusterctl vm start {vm}"
    VolumeOrphaned(volume, url)
        "all nodes that reached volume {volume} have left the cluster. To use its files again, run this on a node that has the storage: clusterctl volume add {volume} '{url}' --nodes NODE. If the storage is permanently lost, delete its VMs with --keep-disks, remove the volume, and restore the VMs from backups"
    RevertInterrupted(vm)
        "a snapshot revert is unfinished, so the disks may be partly reverted; to finish it: clusterctl vm start {vm}"

    // apply/fencing.rs
    HostIsOff(says) "its host is off: {says}"
    HostStillResponds "is not lost: it still responds, so its host is not powered off"
    CanFailOver(vms) "; {vms} can now fail over"
    HostConfirmedOff(name, says, machines) "the host of {name} is off: {says}{machines}"

    // apply/networks.rs
    WithVlan(vlan) ", VLAN {vlan}"
    NetworkSet(name, bridge, vlan) "network {name} is bridge {bridge}{vlan}"
    NetworkRemoved(name) "network {name} removed"
    NetworkInUse(vm, name)
        "{vm} is connected to {name}, so the network cannot be removed or get another bridge or VLAN; disconnect the VM first (clusterctl vm set)"

    // apply/recover.rs
    ClusterWasRecovered "the cluster was recovered"
    SnapshotsSetAside(snapshots) "; set aside {snapshots}, and will recover those that the volumes confirm"
    SnapshotsDiscarded(snapshots) "; discarded {snapshots} that may be inconsistent"
    Recovered(summary, vms, token, void)
        "{summary}; resetting the ownership of {vms}, with fencing tokens above t{token}{void}"
    RecoveryKeepsCopies(id, vm)
        "the recovery keeps the copies that {id} made of the disks of {vm}, because they may be the newest ones; see: clusterctl volume files"

    // apply/settings.rs
    SettingChanged(setting, change) "{setting}: {change}"
    RequestedByAdministrator "requested by an administrator"
    DefaultValue "default"
    QemuChanged(node, before, now) "the QEMU of {node} changed from {before} to {now}"
    ValueChanged(before, value) "{before} → {value}"

    // apply/trust.rs
    AuthorityNeedsOneRoot "a new authority must have exactly one root"
    AuthorityCreated(fingerprint) "certificate authority created with the root {fingerprint}"
    LimitJoinTokens "join tokens (revoke some: clusterctl node join-tokens list)"
    JoinTokenCreated(id, node, role) "join token {id} created for {node} as {role}"
    JoinTokenRevoked(id, node) "join token {id} for {node} revoked"
    LimitAddress "address (bytes)"
    LimitMembership "nodes, because their names and addresses are too long in total"
    NodeJoined(name, address, role, id) "{name} joined at {address} as {role} with join token {id}"
    LimitTokenTags "tags of a token"
    LimitAccessTokens "access tokens (revoke some: clusterctl token list)"
    AccessTokenCreated(id, user, role, scope) "access token {id} created for {user} with role {role}, for {scope}"
    ScopeAll "everything"
    ScopeTags(tags) "VMs tagged {tags}"
    FieldUser "user"
    LimitUsers "local users (remove some: clusterctl user list)"
    UserAdded(name, role) "user {name} added with role {role}"
    UserChanged(name) "user {name} changed"
    UserRemoved(name) "user {name} removed"
    UserExists(name) "{name} already exists; to see how to change it: clusterctl user set --help"
    UserChangedMeanwhile(name) "{name} was changed by another request; try again"
    DirectorySet(servers) "directory sign-in now uses {servers}"
    DirectoryRemoved "directory sign-in is off"
    OidcSet(issuer) "OIDC sign-in now uses {issuer}"
    LimitHashCost "the cost of a password hash in KiB"
    OidcChangedMeanwhile "the OIDC settings changed during the sign-in; start again"
    OidcRemoved "the cluster's OIDC provider was removed"
    TokenEndedWithCreator(id, user, creator) "access token {id} of {user} revoked, because its creator {creator} lost access"
    AccessTokenRevoked(id, user) "access token {id} of {user} revoked"
    NoTrustedRoot
        "one root must already be trusted, or the nodes would reject the change; add the new root alongside the old one first"
    RootCertificateChanged "the certificate of an existing root cannot change"
    RotationNeedsGeneration "without a new generation, the only allowed change is to add a second root"
    SecondRootTrusted "a second root is trusted"
    IssuingCaRotated(generation) "issuing CA generation {generation} now signs certificates"
    WrongGeneration "the new issuing CA must have the next generation number; see: clusterctl cluster ca show"
    RootRetired(fingerprint) "the root {fingerprint} is no longer trusted"
    LimitCertificate "certificate (bytes)"
    LimitTrustedClusters "trusted clusters (remove some: clusterctl cluster trust list)"
    ClusterTrusted(name, fingerprint) "cluster {name} is now trusted, with the root {fingerprint}"
    ClusterDistrusted(name) "cluster {name} is no longer trusted"
    NumberOf(what) "the number of {what}"
    InvalidRoots "it must have one root or two different roots"
    LimitSealedKey "sealed key (bytes)"

    // apply/mail.rs
    AlertMailSet(host) "alerts are sent by mail through {host}"
    AlertMailRemoved "alerts are no longer sent by mail"

    // apply/teams.rs, apply/team_shares.rs
    TeamListsSet(tag) "set the networks, VLANs and volumes of team {tag}"
    TeamListsRemoved(tag) "removed the lists of team {tag}"
    LimitTeamList "networks, VLAN ranges or volumes of a team"
    LimitTeamShare(contents)
        "the team's share of {contents}; retry when there are fewer, or ask an admin to make the request"

    // apply/quotas.rs
    TagQuotaSet(tag) "set the quota of tag {tag}"
    TagQuotaRemoved(tag) "removed the quota of tag {tag}"
    TagQuotaEmpty "set at least one limit, or remove the quota"
    TagQuotaExceeded(tag, what, max, used, needed)
        "the quota of tag {tag} is {max} {what}, with {used} in use, and this change adds {needed}; free some (deleted disks count while they are in the trash), or ask an admin to raise the quota; see: clusterctl quota list"
    TagPriorityExceeded(tag, max, priority)
        "the quota of tag {tag} allows priorities up to {max}, not {priority}; choose a lower one with --priority"

    // settings.rs
    ProxiesOrEmpty(proxies_max) "up to {proxies_max} comma-separated IP addresses or subnets, or empty"
    InvalidSetting(setting, value, must) "{setting} = {value} is invalid: must be {must}"
    FreezeRange "at least three heartbeats (so that one lost packet freezes no VM) and at most 600000"
    LostRange(lost_min, margin_ms_min)
        "{lost_min} (freeze_ms plus 20 %, and at least {margin_ms_min} ms more) to 900000"
    MigrationLimitRange "1 to 64, or 0 for a limit based on the link speed"
    SettleRange(settle_ms_min, settle_ms_max)
        "{settle_ms_min} to {settle_ms_max}, because a lost owner's writes can arrive up to a second late"
    BackupIntervalRange "0 (never) to 8760"
    VolumeNameOrEmpty "a volume name, or empty"
    NetworksOrEmpty(wrong) "a comma-separated list of networks, or empty ({wrong})"
    Range(least, most) "{least} to {most}"
    AtLeastOne "at least 1"
}

//! Messages about rejected commands.

messages! {
    // trust/refusal.rs
    NoAuthority "the cluster has no certificate authority; try: clusterctl cluster init"
    AuthorityExists "the cluster already has a certificate authority; to change it: clusterctl cluster ca rotate"
    InvalidAuthority(problem) "invalid certificate authority: {problem}"
    AuthorityChanged(is, expected)
        "the issuing CA was rotated meanwhile: its generation is {is}, not {expected}; see: clusterctl cluster ca show"
    UnknownRoot(fingerprint) "no trusted root has the fingerprint {fingerprint}; see: clusterctl cluster ca show"
    OnlyRoot
        "cannot retire the only root, because every certificate depends on it; create a new one first: clusterctl cluster ca rotate --root"
    InvalidTokenId(max) "a token id must have 1 to {max} letters, digits, '-' or '_'"
    TokenIdTaken(id) "a token with the id {id} already exists; try again with a new id"
    TokenExpiresAtOnce "the token would expire immediately; use a longer --ttl"
    JoinTokenExists(node, id)
        "a join token for `{node}` already exists; use it, or revoke it first: clusterctl node join-tokens revoke {id}"
    UnknownJoinToken(id) "there is no join token {id}; try: clusterctl node join-tokens list"
    InvalidJoinToken "this join token is not valid; create a new one on a cluster member: clusterctl node add"
    JoinTokenExpired(node)
        "the join token for `{node}` has expired; create a new one on a cluster member: clusterctl node add {node}"
    JoinTokenUsed(node)
        "the join token for `{node}` was already used; if that was not you, remove the node (clusterctl node remove {node}) and create a new token"
    JoinTokenForOtherNode(node, name) "the join token is for the node `{node}`, not for `{name}`; join as `{node}`"
    NodeKeyTaken(node) "this key already belongs to the node `{node}`; remove the copied key files and join again"
    UnknownAccessToken(id) "there is no access token {id}; try: clusterctl token list"
    ClusterNameTaken(name)
        "another cluster is trusted as `{name}`; choose another name, or remove it first: clusterctl cluster trust remove {name}"
    RootAlreadyTrusted(name) "that root is already trusted as the cluster `{name}`"
    UnknownCluster(name) "no cluster is trusted as `{name}`; try: clusterctl cluster trust list"

    // ids.rs
    InvalidName(text)
        "`{text}` is not a valid name: use 1 to 63 characters of a-z, 0-9 and '-', beginning and ending with a letter or digit"

    // event.rs
    CountOne(count, noun) "{count} {noun}"
    CountMany(count, noun) "{count} {noun}s"

    // rejection.rs
    AlreadyInitialised(name) "this node already belongs to the cluster `{name}`"
    NotInitialised "there is no cluster yet; try: clusterctl cluster init"
    NameTaken(kind, name) "{kind} `{name}` already exists; choose another name"
    UnknownObject(kind, what) "there is no {kind} {what}; try: clusterctl {kind} list"
    StaleOwner(vm, owner, token, expected)
        "{vm} is owned by {owner} under {token}, but the request expected {expected}; see: clusterctl vm show"
    Nobody "nobody"
    VmOwned(vm, owner) "{vm} is on {owner}; stop it first: clusterctl vm stop"
    VmNotRunning(vm) "{vm} is not running; start it first: clusterctl vm start"
    VmNotDesired(vm) "{vm} is set to be stopped; to start it: clusterctl vm start"
    VmHeld(vm, reason) "{vm} is held: {reason}; to try again: clusterctl vm start"
    NodeUnfit(node, reason) "{node} does not accept VMs: {reason}"
    CannotRun(node, vm, why) "{node} cannot run {vm}: {why}"
    SavingMemory(vm) "the memory of {vm} is being saved for a snapshot; try again when the snapshot is complete"
    NoRoom(node, what, needs, free) "{node} has insufficient {what}: {needs} needed, {free} free"
    VolumeUnreachable(node, volume)
        "{node} cannot reach volume `{volume}`; choose a node that can (clusterctl volume list), or migrate the disks too with --with-storage"
    BridgeMissing(node, bridge)
        "{node} has no bridge {bridge}; create it there, or correct the VM's NIC or its network"
    CpuVendorsDiffer(from, ours, to, theirs)
        "cannot migrate between CPU vendors: {from} has {ours} and {to} has {theirs}; stop the VM and start it on the destination"
    CpuLacksFeatures(vm, node, lacks)
        "cannot migrate {vm} to {node}: missing CPU features ({lacks}); choose a node that has them, or stop the VM and start it there"
    VersionsDiffer(to, theirs, from, ours)
        "{to} runs an older Baton ({theirs}) that cannot read the migration stream of {from} ({ours}); upgrade it first"
    SameNode(vm, node) "{vm} is already on {node}; choose another node with --to"
    AlreadyMigrating(vm, migration)
        "{vm} is already migrating ({migration}); wait for it, or: clusterctl migration cancel {migration}"
    TooManyMigrations(node, running, max, direction)
        "{node} already has {running} of {max} migrations {direction}; this migration waits in the queue"
    WrongMigrationState(migration, is, cannot) "{migration} is {is}, so {cannot}"
    RenewalsUsedUp(migration, tries)
        "{migration}: the destination's storage did not acknowledge {tries} claims; the migration must be aborted"
    OtherIncarnation(node) "{node} has registered again since the request was made; see: clusterctl node show"
    NodeInUse(node, reason) "{node} {reason}"
    VolumeInUse(volume, vms)
        "volume `{volume}` is in use by {vms}; move or delete them first: clusterctl vm move-storage, vm delete, image move, image delete. If only its address has changed, run: clusterctl volume set {volume} --url URL"
    WrongDrainState(node, is, hint) "{node} is {is}; {hint}"
    RuleForbids(rule, vm, node) "rule `{rule}` does not allow {vm} on {node}; change the rule, or choose another node"
    NoFence(vm)
        "{vm} is on a volume of fence class none, so its lost owner may still write to it; make sure that the host is powered off, then run: clusterctl node confirm-off"
    DisksExported(vm) "the disks of {vm} are exported; stop the export first: clusterctl vm stop"
    SnapshotsCannotMigrate(vm)
        "{vm} has snapshots, which cannot migrate with its disks; delete them first (clusterctl vm snapshot list), or migrate it without its disks"
    TokensUsedUp "all 2^30 fencing tokens have been issued; restore into a new cluster"
    LevelTooLow(needs, level)
        "this requires level {needs}, but the cluster is at level {level}; upgrade every node and finalize the upgrade; see: clusterctl cluster upgrade status"
    NodeTooOld(node, level)
        "{node} does not support level {level}: its clusterd is too old or has not registered yet; upgrade it first"
    RequestTaken(request)
        "the request id `{request}` was already used for a different request; try again with a new id"
    ChangedMeanwhile "another change of the same object came first, so this one was not made; repeat it"
    LimitExceeded(max, what) "limit of {max} exceeded: {what}"
    RemoteRefused(problem) "{problem}"
    QuotaRefused(problem) "{problem}"

    // state/rejection_text.rs
    OfNodes(nodes) " of {nodes}"
    DeviceUnreachable(volume, path, of, node)
        "`{volume}` is the device {path}{of}, which {node} cannot reach; a pass-through disk can migrate only between nodes that both reach it"
    Rejected(message, vm, node) "{message}"
}

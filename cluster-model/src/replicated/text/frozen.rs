//! The wording that levels 0 to 2 store, keyed by the current wording.
//!
//! Never change the right-hand side of an entry: old log entries would replay to a different state.

/// Expands to the frozen form of a literal that was passed to `text!`.
#[rustfmt::skip]
macro_rules! frozen {
    // cluster/quorum.rs
    ("is the only voter; add another node first: clusterctl node add") =>
    {"has the only vote; let another node in first: clusterctl node add"};
    ("is needed for quorum while {down} is down, and without quorum all VMs freeze; bring {down} back, or remove it first") =>
    {"has a vote that is needed while {down} is away: without both there is no majority, and the cluster stands still; bring {down} back, or remove it first"};
    ("keep {name} powered on: it is the only voter, and without quorum all VMs freeze") =>
    {"leave {name} on: it has the only vote, and without it the cluster stands still"};
    ("keep {name} powered on while {down} is down: its vote is needed, and without quorum all VMs freeze") =>
    {"leave {name} on while {down} is away: its vote is needed, and without it the cluster stands still"};
    ("power it off only while {drained} stays on: with both off the cluster loses quorum and all VMs freeze") =>
    {"switch it off only while {drained} stays on: with both off there is no majority, and the cluster stands still"};

    // apply.rs
    ("only {left} of 2^30 fencing tokens remain; plan to move the VMs to a new cluster") =>
    {"{left} of 2^30 fencing tokens are left; plan to move into a new cluster"};

    // apply/alerts.rs
    ("resolved: {alert}") =>
    {"over: {alert}"};

    // apply/certification.rs
    ("{volume} has fence class {class} (was {former_class}) and a settle time of {settle_ms} ms (was {settled_ms} ms)") =>
    {"{volume} has fence class {class} (it had {former_class}), and takeovers settle for {settle_ms} ms (they did for {settled_ms})"};

    // apply/cluster.rs
    ("still runs {vms}; drain it first: clusterctl drain {name}") =>
    {"still has {vms}; empty it first: clusterctl drain {name}"};
    ("still serves memory to {vm} after a post-copy migration; wait until that has finished") =>
    {"still has memory of {vm}, which runs elsewhere; wait"};
    ("has migrations in progress; wait for them: clusterctl migration list") =>
    {"has migrations under way; wait, or: clusterctl migration list"};
    ("removing {name} from the cluster, starting with its vote") =>
    {"{name} is to leave the cluster: its vote goes first"};
    ("keep an odd number of healthy voters, at most five, and replace lost ones") =>
    {"an odd number of healthy voters, at most five; lost ones are replaced"};
    (", after a host reboot") =>
    {", after a reboot of its host"};
    (", after a host reboot that stopped {vms}") =>
    {", after a reboot of its host, which ended {vms}"};
    ("a host reboot stops all of its VMs, so each is placed again with a new fencing token") =>
    {"a host that rebooted runs nothing of its former life: its machines are placed anew, each under the next token"};
    ("the cluster is now at level {to}; nodes can no longer be downgraded below it") =>
    {"the cluster works at level {to}; no node goes back below it"};
    ("clusterd on {name} is stopping for up to {duration_ms} ms; its VMs keep running") =>
    {"clusterd of {name} stops for up to {duration_ms} ms; its machines run on"};
    ("VM") =>
    {"machine"};
    ("{name} was lost {recent} times within an hour and is quarantined; to release it: clusterctl node uncordon {name}") =>
    {"{name} was lost {recent} times within an hour; clear it: clusterctl node uncordon {name}"};
    ("its node was lost and failover is disabled for this VM; to start it on another node: clusterctl vm start") =>
    {"its node was lost and failover is off for it; to run it elsewhere: clusterctl vm start"};

    // apply/definitions.rs
    ("cannot add or remove disks while the VM has snapshots; delete them first") =>
    {"it has snapshots, which are of the disks that it has; delete them first"};
    ("another host may still be using the VM's disks; start the VM once first") =>
    {"another host may still have its disks; have it run first"};
    ("no node can reach all of the requested disks; see: clusterctl volume list") =>
    {"no node reaches all the disks that it would have; look: clusterctl volume list"};
    ("too many files await deletion or reuse; see: clusterctl volume files") =>
    {"too many files wait to be deleted or taken; look: clusterctl volume files"};
    ("vm") =>
    {"machine"};
    ("{vm} was changed by another request; review it and try again") =>
    {"somebody else has just changed {vm}; look at it, and ask again"};
    ("the changes to {vm} remain pending: {why}") =>
    {"{vm} stays as it was, and its changes wait: {why}"};
    ("renamed to {name}") =>
    {"is called {name} now"};
    ("unchanged") =>
    {"stays as it is"};

    // apply/disk_resize.rs
    ("disk {number} of {name} is its NVRAM, which cannot be resized") =>
    {"disk {number} of {name} is its NVRAM, which has one size"};
    ("disk {number} of {name} already has {has} bytes; disks can only grow") =>
    {"disk {number} of {name} has {has} bytes already; disks only grow"};
    ("disk {number} of {name} is a block device, which Baton cannot resize") =>
    {"disk {number} of {name} is a whole device, and has the device's size"};
    ("cannot resize a disk while {name} has snapshots; delete them first, including {snapshot}") =>
    {"{name} has snapshots, which are of disks of one size; delete them first, {snapshot} too"};
    ("{name} is migrating; try again when the migration has finished") =>
    {"{name} is moving; ask again when it has arrived"};
    ("the VM is migrating") =>
    {"the machine moves"};

    // apply/drains.rs
    ("already being drained") =>
    {"being drained already"};
    ("to follow the progress: clusterctl node show") =>
    {"watch it: clusterctl node show"};
    ("draining {name}") =>
    {"{name} is being emptied"};
    ("draining {name}: {reason}") =>
    {"{name} is being emptied: {reason}"};
    ("no longer the owner of {label}") =>
    {"no longer where {label} is"};
    ("see: clusterctl vm show") =>
    {"look again: clusterctl vm show"};
    ("cannot move {label}: {reason}") =>
    {"{label} stays: {reason}"};
    ("will retry {label} ({tries} of {tries_max} attempts failed): {reason}") =>
    {"{label} will be tried again ({tries} of {tries_max} failed): {reason}"};
    ("to start a drain: clusterctl drain") =>
    {"begin: clusterctl drain"};
    ("still runs {vm}, which can be migrated") =>
    {"still has {vm}, which can move"};
    ("still serves memory to {vm} after a post-copy migration") =>
    {"still has memory of {vm}, which runs elsewhere already"};
    ("{name} still runs {vms} that cannot be moved") =>
    {"{name} keeps {vms} that cannot move"};
    (", {waits} waiting to restart on another node") =>
    {", {waits} ended and waiting for a node"};
    ("the drain was cancelled by uncordon") =>
    {"the drain was ended by uncordon"};
    ("{name} accepts VMs again") =>
    {"{name} takes machines again"};

    // apply/exports.rs
    ("the VM is set to run; stop it first") =>
    {"it is to run: stop it first"};
    ("the VM has no disks") =>
    {"it has none"};
    ("export of the disks of {name} requested") =>
    {"the disks of {name} are to be served to programs"};

    // apply/failback.rs
    ("{vm} cannot return to {node}: {reason}") =>
    {"{vm} does not return to {node}: {reason}"};
    ("is still waiting for {vm} to return") =>
    {"still waits for {vm} to return"};
    ("failback to {name} is complete") =>
    {"what a drain took from {name} is back"};
    ("failback to {name} is complete except for {vms}; to try again: clusterctl uncordon {name} --failback") =>
    {"what a drain took from {name} is back, but for {vms}; to try again: clusterctl uncordon {name} --failback"};
    ("not the target of a failback") =>
    {"not having its machines back"};
    ("to start one: clusterctl uncordon --failback") =>
    {"begin: clusterctl uncordon --failback"};
    ("no VMs will return") =>
    {"no machine returns"};
    ("1 VM will return") =>
    {"1 machine returns"};
    ("{more} VMs will return") =>
    {"{more} machines return"};

    // apply/fencing.rs
    ("is not lost: it still responds, so its host is not powered off") =>
    {"is not lost: it answers, and so its host is not off"};
    ("; {vms} can now fail over") =>
    {"; {vms} may run elsewhere"};

    // apply/files.rs
    ("`{path}` is not a valid disk file name") =>
    {"`{path}` is no name of a disk file"};
    ("{path} on {name} is the image {image}; use: clusterctl image delete") =>
    {"{path} on {name} is the image {image}: clusterctl image delete"};
    ("{path} on {name} is being deleted and may no longer exist") =>
    {"{path} on {name} is being deleted, and may be gone already"};
    ("files that belong to no VM") =>
    {"files that belong to no machine"};
    ("is kept and can be attached to a VM") =>
    {"waits for a machine that takes it"};
    ("will be deleted") =>
    {"is to be deleted"};
    ("{path} on {volume} (belonged to {owner})") =>
    {"{path} on {volume}, of {owner}"};
    ("; unused files left on the volume: {files}") =>
    {"; {files} of no machine stay there"};
    ("{path} is not a kept file on {volume}; see: clusterctl volume files {volume}") =>
    {"no kept file {path} is known on {volume}; look: clusterctl volume files {volume}"};

    // apply/images.rs
    ("images in the cluster") =>
    {"images of a cluster"};
    ("{volume} is a block device and cannot hold files") =>
    {"{volume} is a whole device, which holds no files"};
    ("{size_bytes} bytes; use {min} to {max}, a multiple of {SECTOR_BYTES}") =>
    {"{size_bytes} bytes; a disk has {min} to {max}, in sectors of {SECTOR_BYTES}"};
    ("{size_bytes} bytes; firmware is limited to {FIRMWARE_BYTES_MAX}") =>
    {"{size_bytes} bytes; a firmware has {FIRMWARE_BYTES_MAX} at most"};
    ("the disks of {vm} have not been created from {name} yet; start or delete that VM first") =>
    {"the disks of {vm} are yet to be made from {name}: start it first, or delete it"};
    ("{vm} uses {name} as a CD or as firmware; eject it first: clusterctl vm set {vm} --eject") =>
    {"{vm} has {name} as a CD or as its firmware; take it out first: clusterctl vm set {vm} --eject"};
    ("there is no image `{name}` (see: clusterctl image list); for a file on the nodes, use its absolute path") =>
    {"there is no image `{name}` (clusterctl image list); a file on the nodes is named by its whole path"};
    ("image {name} is still being imported") =>
    {"image {name} is still being brought in"};

    // apply/migrations.rs
    ("{volume} is a block device and cannot receive disk files") =>
    {"{volume} is a device, and takes no files"};
    ("it cannot start until its VM is running") =>
    {"it cannot start before its machine runs"};
    ("its fencing token cannot be renewed") =>
    {"its token cannot be renewed"};
    ("the claim with fencing token {burnt} was not acknowledged; the destination retries with {fresh}") =>
    {"a claim of {burnt} got no good answer; the destination claims {fresh}"};
    ("{vm} and all its leases moved from {source} ({expects}) to {destination} ({claimed}){post_copy}") =>
    {"{vm} passed from {source} ({expects}) to {destination} ({claimed}) with all its leases{post_copy}"};
    ("; post-copy transfers the remaining memory") =>
    {"; the rest of its memory follows"};
    ("all memory of {name} has arrived on {to_name}") =>
    {"all memory of {name} is on {to_name}"};
    ("the memory of {name} that remained on {from_name} is lost: {reason}") =>
    {"the memory that {name} has left on {from_name} is lost: {reason}"};
    ("its bandwidth cannot be limited") =>
    {"it sends nothing any more"};
    ("bandwidth limit reset to the node's limit") =>
    {"it may send as much as its node"};
    ("bandwidth limited to {kib} KiB/s") =>
    {"it may send {kib} KiB a second"};
    ("in progress") =>
    {"under way"};
    ("complete (cutover at log entry {at})") =>
    {"through (cutover was entry {at})"};

    // apply/networks.rs
    ("network {name} removed") =>
    {"network {name} is removed"};
    ("{vm} is connected to {name}, and this change would move it to another network; disconnect it first (clusterctl vm set)") =>
    {"{vm} is plugged into {name}, and would be in another network; plug it elsewhere first (clusterctl vm set)"};

    // apply/power_actions.rs
    ("{name} has no firmware and therefore no ACPI power button; try: clusterctl vm stop {name}, or vm reset {name}") =>
    {"{name} has no firmware, and so no power button that its guest could hear; try: clusterctl vm stop {name}, or vm reset {name}"};
    ("was asked to pause") =>
    {"is to stand still"};
    ("was asked to resume") =>
    {"is to go on"};
    ("was asked to reset") =>
    {"is to be reset"};
    ("was asked to shut down") =>
    {"is asked to shut down"};
    ("was asked to reboot") =>
    {"is asked to shut down, and is started again then"};

    // apply/recover.rs
    ("; discarded {snapshots} that may be inconsistent") =>
    {"; {snapshots} could not be relied on"};
    ("{summary}; resetting the ownership of {vms}, with fencing tokens above t{token}{void}") =>
    {"{summary}; {vms} begin anew, tokens go on above t{token}{void}"};

    // apply/settings.rs
    ("requested by an administrator") =>
    {"as asked"};

    // apply/snapshots.rs
    ("{vm} already has a snapshot named {name}; choose another name") =>
    {"{vm} has a snapshot {name} already; choose another name"};
    ("{vm} has no disks, or a disk that has not been created yet; start it once first") =>
    {"{vm} has no disk that ever held anything"};
    ("{vm} uses the block device {device}, which does not support snapshots; take one on the storage system instead") =>
    {"{vm} has the device {device} as a disk, and a device holds no snapshots: take one where it comes from"};
    ("the disks of {vm} are being migrated; try again when the migration has finished") =>
    {"the disks of {vm} are moving; take it when they have arrived"};
    ("{vm} has a pending revert to an earlier snapshot; start it first") =>
    {"{vm} is yet to go back to an earlier one; start it first"};
    ("{vm} has a pending disk resize; if it is stopped, start it first") =>
    {"the disks of {vm} are yet to grow; if it is off, start it first"};
    ("{vm} has a pending revert to {name}; start it first") =>
    {"{vm} is yet to go back to {name}; start it first"};
    ("{name} only tracks changed blocks and cannot be reverted to") =>
    {"{name} only notes what was written since"};
    ("will revert to it at the next start") =>
    {"goes back to it when it starts"};
    ("has not changed since it was taken") =>
    {"is still as it was then"};
    ("the pending revert of {vm} was cancelled") =>
    {"the disks of {vm} stay as they are"};
    ("the disks of {vm} were reverted to {name}") =>
    {"the disks of {vm} are as they were at {name}"};
    ("a snapshot revert was pending when the cluster was recovered, so the disks may be partly reverted; restore the VM from a backup, or start it anyway (clusterctl vm start {vm})") =>
    {"its disks were to go back to a snapshot when the cluster was recovered, and may have done so in part: restore it from a backup, or start it as it is (clusterctl vm start {vm})"};

    // apply/snapshots/memory.rs
    ("only VMs with firmware support memory snapshots; omit --memory") =>
    {"only machines with a firmware keep their memory in snapshots; leave out --memory"};
    ("{vm} is migrating, or another snapshot is in progress; try again later") =>
    {"{vm} moves, or another snapshot of it is being taken; ask again afterwards"};
    ("snapshot {snapshot} of {vm} contains only the disks: the memory was not saved") =>
    {"snapshot {snapshot} of {vm} has its disks alone: its memory was not saved"};
    ("{snapshot} does not include memory") =>
    {"{snapshot} keeps no memory"};
    ("the hardware of {vm} has changed since {snapshot} saved its memory; revert with --disks-only, or restore this hardware: {hardware}") =>
    {"{vm} has other hardware than the memory of {snapshot} ran on; revert with --disks-only, or set it back to {hardware}"};

    // apply/specs.rs
    ("UEFI and TPM state need an NVRAM file; choose its volume with --disk VOLUME:4MiB,bus=nvram") =>
    {"UEFI and a TPM remember things in a file; say on which volume: --disk VOLUME:4MiB,bus=nvram"};
    ("a VM without firmware supports only virtio devices; use --firmware") =>
    {"a machine without a firmware has virtio devices alone; give it --firmware"};
    ("{count}; use at most {disks_max}") =>
    {"{count}; use {disks_max} at most"};
    ("a VM can have one NVRAM file, of {NVRAM_BYTES} bytes") =>
    {"a machine has one NVRAM, of {NVRAM_BYTES} bytes"};
    ("a firmware image") =>
    {"a firmware"};
    ("there is no image `{name}`; import it first: clusterctl image import") =>
    {"there is no image `{name}`; bring it in: clusterctl image import"};
    ("{name} is not {what}; see: clusterctl image list") =>
    {"{name} is not {what}; look: clusterctl image list"};
    ("network {network} already has a VLAN; omit `vlan`") =>
    {"network {network} is a VLAN itself; leave out `vlan`"};
    ("another NIC of this VM") =>
    {"this machine itself"};
    ("{mac} on {bridge} is already used by {taken}; omit the address to generate one") =>
    {"{mac} on {bridge} is the address of {taken} already; leave it out to have one made"};
    ("{name} is a block device that {vm} already uses; a device can belong to only one VM") =>
    {"{name} is a whole device, and {vm} has it already: a device has one machine"};
    ("{name} is a block device, which Baton does not fill from an image; copy the image there yourself and omit it") =>
    {"{name} is a whole device, and nothing is written to it: copy the image there yourself, and leave it out"};
    ("{name} is a block device and has no files; use `--disk {name}`") =>
    {"{name} is a whole device and has no files; write `--disk {name}`"};
    ("{requested} bytes requested, but the device {name} has {size_bytes}; use `--disk {name}` for the whole device") =>
    {"{requested} bytes, and the device {name} has {size_bytes}; write `--disk {name}` for all of it"};
    ("run-until-fenced requires storage with fencing; {volume} has fence class {class}") =>
    {"run-until-fenced needs storage that fences; {volume} has class {class}"};
    ("a disk cannot be converted to or from NVRAM") =>
    {"a disk cannot become NVRAM, nor NVRAM a disk"};
    ("{path} on {volume} is already a disk of {vm}") =>
    {"{path} on {volume} is a disk of {vm} already"};
    ("{path} on {volume} is the image {image}; to create a disk from it, use {volume}:SIZE:{image}") =>
    {"{path} on {volume} is the image {image}; to have a disk made from it: {volume}:SIZE:{image}"};
    ("{path} on {volume} was left by {of}; attach it with `--disk {volume}:existing:{path}`, or choose another name") =>
    {"{path} on {volume} was left by {of}; take it with `--disk {volume}:existing:{path}`, or choose another name"};

    // apply/storage_migration.rs
    ("files awaiting deletion or reuse") =>
    {"files that wait to be deleted or taken"};
    ("file {left} already exists; try again") =>
    {"there is a file {left} already; ask again"};
    ("its disk copies are in use") =>
    {"its copies are in use"};
    ("deleting the partial copies of {disks} of {of} on {node}") =>
    {"what {node} has of {disks} of {of}, which did not go along, is to be deleted"};

    // apply/trust.rs
    ("a new authority must have exactly one root") =>
    {"it begins with one root"};
    ("certificate authority created with the root {fingerprint}") =>
    {"certificates lead to the root {fingerprint}"};
    ("join token {id} created for {node} as {role}") =>
    {"{node} may join as {role} by the token {id}"};
    ("join token {id} for {node} revoked") =>
    {"the token {id} for {node} lets nobody in any more"};
    ("nodes, because their names and addresses are too long in total") =>
    {"list of all nodes, whose names and addresses are too long together (nodes)"};
    ("{name} joined at {address} as {role} with join token {id}") =>
    {"{name} at {address} as {role}, by the token {id}"};
    ("access token {id} created for {user} with role {role}, for {scope}") =>
    {"{user} is {role} by the token {id}, for {scope}"};
    ("VMs tagged {tags}") =>
    {"machines tagged {tags}"};
    ("access token {id} of {user} revoked") =>
    {"the token {id} of {user} is worth nothing any more"};
    ("one root must already be trusted, or the nodes would reject the change; add the new root alongside the old one first") =>
    {"one of its roots must be trusted already, or no node would follow; add the new root beside the old one first"};
    ("the certificate of an existing root cannot change") =>
    {"a root that stays keeps its certificate"};
    ("without a new generation, the only allowed change is to add a second root") =>
    {"within one generation a second root can be put behind the only one, and nothing else"};
    ("issuing CA generation {generation} now signs certificates") =>
    {"generation {generation} signs certificates"};
    ("the new issuing CA must have the next generation number; see: clusterctl cluster ca show") =>
    {"the next issuing CA is of the next generation; look: clusterctl cluster ca show"};
    ("the root {fingerprint} is no longer trusted") =>
    {"the root {fingerprint} is not trusted any more"};
    ("cluster {name} is now trusted, with the root {fingerprint}") =>
    {"machines of {name} may come here: its root is {fingerprint}"};
    ("cluster {name} is no longer trusted") =>
    {"machines of {name} may not come here any more"};
    ("it must have one root or two different roots") =>
    {"it has one root, or two different ones"};

    // apply/vms.rs
    ("VMs") =>
    {"machines"};
    ("{name}; its disks are kept for another VM{devices}") =>
    {"{name}; its disks stay for another machine{devices}"};
    ("the VM is being stopped") =>
    {"the machine is to stop"};
    ("was asked to start") =>
    {"should run"};
    ("was asked to stop immediately, without flushing its disks") =>
    {"should stop at once, without waiting for its disks"};
    ("was asked to stop") =>
    {"should stop"};
    ("starting {vm} on {node} with fencing token {token}") =>
    {"{vm} is started on {node} under {token}"};
    ("the disks of {vm} are exported on") =>
    {"the disks of {vm} are served on"};
    ("restarting {vm} on another node, because {node} cannot reach its storage") =>
    {"{vm} is to leave {node}, which does not reach its storage"};
    ("the source cannot reach the VM's storage") =>
    {"the source does not reach the machine's storage"};
    ("the VM stopped on the source") =>
    {"the machine stopped on its source"};
    ("{name} stopped on {node_name} without flushing its disks") =>
    {"{name} stopped on {node_name} without waiting for its disks"};
    ("{name} shut down on {node_name} for a reboot") =>
    {"{name} has shut down on {node_name} in order to reboot"};
    ("{name} was shut down by its guest on {node_name}") =>
    {"{name} shut itself down on {node_name}"};
    ("{name} restarts for a reboot, because its boot files are no longer available on {node_name}") =>
    {"{name} reboots; {node_name} has not what it boots any more"};
    ("the monitor of {name} on {node_name} exited: {how}") =>
    {"the monitor of {name} on {node_name} ended: {how}"};
    ("{node_name} released {name}, because it cannot reach the VM's storage") =>
    {"{node_name} let go of {name}: it does not reach its storage"};
    ("{name} restarts, because not all of its memory arrived on {node_name}: {how}") =>
    {"{name} begins anew, since its memory had not all come to {node_name}: {how}"};
    ("{name} was not started: {how}") =>
    {"{name} is not started: {how}"};
    ("it failed {recent} times within ten minutes; last failure: {detail}") =>
    {"it ended {recent} times within ten minutes; last: {detail}"};
    ("{name} is not restarted: {reason}; try: clusterctl vm start {name}") =>
    {"{name} is not started again: {reason}; try: clusterctl vm start {name}"};
    ("{vm} has the new fencing token {token} on {node}: {reason}") =>
    {"{vm} takes {token} on {node}: {reason}"};

    // apply/volumes.rs
    ("{volume} was reattached with its disks") =>
    {"{volume} is reached again, with its disks"};
    ("volume `{name}` already uses this storage ({url})") =>
    {"this is volume `{name}` already ({url})"};
    ("must be another node") =>
    {"is the node itself"};
    ("has no server that another node could relay to") =>
    {"has no server that another node could reach"};
    ("has no direct path to the volume") =>
    {"has no way to the volume itself"};
    ("; cluster backups are no longer written to it") =>
    {"; no backups go there any more"};

    // limits.rs
    ("add a disk or a CD to boot from") =>
    {"give it one to boot from, or a CD"};
    ("a VM has only {CDROMS} CD drives") =>
    {"it has {CDROMS} CD drives"};
    ("use a name that QEMU supports; see: clusterctl node check") =>
    {"use a name that QEMU knows: clusterctl node check"};
    ("more than {CLOUD_INIT_BYTES_MAX} bytes; use `#include` to fetch the rest") =>
    {"over {CLOUD_INIT_BYTES_MAX} bytes; have it fetch the rest (`#include`)"};
    ("{bytes} bytes; the test guest needs at least {SELF_CHECK_DISK_BYTES_MIN}") =>
    {"{bytes} bytes; the self-checking guest needs {SELF_CHECK_DISK_BYTES_MIN} at least"};
    ("kernel and initrd must be absolute paths that exist on every node, of at most {PATH_BYTES_MAX} bytes each") =>
    {"kernel and initrd: absolute paths that every node has, at most {PATH_BYTES_MAX} bytes each"};

    // rejection/display.rs
    ("`{volume}` is the device {path}{of}, which {node} cannot reach; a pass-through disk can migrate only between nodes that both reach it") =>
    {"`{volume}` is the device {path}{of}, which {node} does not reach: a pass-through disk moves only between nodes that both reach it"};

    // settings.rs
    ("at least three heartbeats (so that one lost packet freezes no VM) and at most 600000") =>
    {"at least three heartbeats, so that one lost packet freezes nobody, and at most 600000"};
    ("{lost_min} (freeze_ms plus 20 %, and at least {MARGIN_MS_MIN} ms more) to 900000") =>
    {"{lost_min} (freeze_ms and a fifth, at least {MARGIN_MS_MIN} ms more) to 900000"};
    ("1 to 64, or 0 for a limit based on the link speed") =>
    {"1 to 64, or 0: as the link allows"};
    ("{SETTLE_MS_MIN} to {SETTLE_MS_MAX}, because a lost owner's writes can arrive up to a second late") =>
    {"{SETTLE_MS_MIN} to {SETTLE_MS_MAX}: under a second late writes of a lost owner were seen to land"};
    ("a volume name, or empty") =>
    {"a volume's name, or nothing"};
    ("a comma-separated list of networks, or empty ({wrong})") =>
    {"networks with commas between them, or nothing ({wrong})"};

    // scheduling/placement.rs
    ("it is a witness, which only votes") =>
    {"it is a witness: it only votes"};
    ("it is quarantined after repeated losses; to release it: clusterctl node uncordon") =>
    {"it was lost too often and is quarantined; clear it: clusterctl node uncordon"};
    ("it is drained; to return it to service: clusterctl node uncordon") =>
    {"it is drained; take it back: clusterctl node uncordon"};
    ("it is still receiving the memory of {vm} from {source}; wait until post-copy has finished") =>
    {"memory of {vm} is still arriving there from {source}: wait until it has"};

    // scheduling/qemu.rs
    ("QEMU {version} can lose memory when it migrates an emulated CPU; live migration requires QEMU {EMULATED_MOVES_FROM} or KVM; stop the VM and start it on the destination") =>
    {"QEMU {version} emulates its processor and would lose memory on the way: that takes QEMU {EMULATED_MOVES_FROM} or KVM; stop it and start it there"};
    ("with KVM") =>
    {"by KVM"};
    ("the VM runs {was} but would run {would} on the destination; stop it and start it there") =>
    {"it runs {was} and would run {would} there; stop it and start it there"};
    ("the VM runs on QEMU {source}, but the destination has the older version {destination}; upgrade the destination, or stop the VM and start it there") =>
    {"it runs on QEMU {source}, and the one there is older, {destination}: upgrade that, or stop it and start it there"};
    ("it has no {what}; run `{how}`, then restart clusterd on that node") =>
    {"it has no {what}: {how}, then restart clusterd there"};
    ("TPM emulator") =>
    {"TPM for guests"};
    ("its QEMU {version} does not support the {what} {missing} (best available: {best})") =>
    {"its QEMU {version} offers no {what} {missing} (at best: {best})"};
    ("its QEMU or CPU cannot restore the snapshot's memory; revert with --disks-only") =>
    {"its QEMU or its processor is less than what saved the snapshot's memory; revert with --disks-only"};
    ("a vsock address can be used only once per host; migrate the VM with its disks to another node") =>
    {"a host has each vsock address once: move its disks along to another node"};
    ("CPU model") =>
    {"processor model"};
}

pub(crate) use frozen;

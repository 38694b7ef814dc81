//! Messages about VMs and their specifications.

messages! {
    // rules/san.rs
    SanTooLarge(luns_max, adapters_max) "use at most {luns_max} LUNs and {adapters_max} adapters"
    LunsNeedFreeze "nothing can fence a pass-through LUN; set on_isolation to freeze"
    LunRepeated(wwid) "LUN {wwid} is listed twice"
    LunIsVolume(wwid, volume) "LUN {wwid} is volume {volume}; use another LUN, or put a disk on that volume"
    LunIsPassed(wwid, vm) "LUN {wwid} is passed through to {vm}; detach it first: clusterctl vm set {vm} --remove-lun {wwid}"
    LunNotShared(wwid, vm) "LUN {wwid} is attached to {vm}; for a guest cluster, mark it as shared in both VMs, and restart {vm} if it runs"
    FabricRepeated(fabric) "a VM can have only one adapter in fabric {fabric}"
    WwpnRepeated(wwpn) "WWPN {wwpn} is used twice; omit it to get a new one"
    WwpnTaken(wwpn, vm) "WWPN {wwpn} belongs to {vm}; omit it to get a new one"
    NoFabric(fabric) "it has no adapter in fabric {fabric}; set `fabric` in its clusterd.toml"
    SanCannotLeave(vm) "{vm} has pass-through LUNs or Fibre Channel adapters, which cannot move between clusters; remove them first"
    MemorySnapshotWithLuns(vm) "the saved memory would not match the pass-through LUNs of {vm}, which no snapshot includes; take a snapshot without memory"
    LunsStillWritten(vm, node)
        "{node} may still write to the pass-through LUNs of {vm}; make sure that {node} is powered off, then run: clusterctl node confirm-off {node}"
    HeldWithLuns(vm, node)
        "{vm} has pass-through LUNs, so {node} may still write to them; make sure that {node} is powered off, then run: clusterctl node confirm-off {node}"

    // apply/definitions.rs
    SnapshotsBeingRemoved "the VM's deleted snapshots are still being removed; try again shortly"
    SnapshotsFixDisks "cannot add or remove disks while the VM has snapshots; delete them first"
    DisksMayBeInUse "another host may still be using the VM's disks; start the VM once first"
    NoNodeReachesDisks "no node can reach all of the requested disks; see: clusterctl volume list"
    TooManyLeftovers "too many files await deletion or reuse; see: clusterctl volume files"
    FieldVm "vm"
    ExpectedRevision(revision) "revision {revision}"
    ConcurrentChange(vm) "{vm} was changed by another request; review it and try again"
    ChangesPending(vm, why) "the changes to {vm} remain pending: {why}"
    FieldSet(field, value) "{field} {value}"
    Renamed(name) "renamed to {name}"
    Unchanged "unchanged"
    VmRedefined(vm, changes) "{vm}: {changes}"

    // limits/compute.rs
    AboveMaxVcpus(vcpus, max) "{vcpus} exceeds the VM's maximum of {max}; raise its maximum vCPUs too (--max-cpu), which applies at the next start"
    AboveMaxMemory(memory_mib, max) "{memory_mib} MiB exceeds the VM's maximum of {max} MiB; raise its maximum memory too (--max-memory), which applies at the next start"
    TopologyMismatch(sockets, cores, threads, total)
        "sockets × cores × threads is {sockets} × {cores} × {threads}, but must equal {total}: the number of vCPUs, or their maximum if one is set"
    NumaNeedsSockets(sockets, nodes) "{nodes} NUMA nodes need a multiple of {nodes} sockets, not {sockets}"
    InvalidHugePage(page_mib) "{page_mib} MiB; use 2 MiB or 1 GiB"
    PartialHugePage(memory_mib, page_mib) "{memory_mib} MiB; use whole huge pages of {page_mib} MiB, at least one for each NUMA node"

    // apply/hot_add.rs
    MemoryStep(added_mib, step_mib) "cannot add {added_mib} MiB to a running VM; add a multiple of {step_mib} MiB"
    MemoryMisaligned(vm, block_mib) "the memory added to {vm} so far is not a multiple of {block_mib} MiB, so Linux would ignore more; stop and start it first"
    MemorySlotsUsed(vm, slots) "{vm} has used all {slots} memory slots since its start; stop and start it to free them"

    // rules/placement.rs, rules/qemu.rs
    SmallHugePagesMib "2 MiB huge pages (MiB)"
    LargeHugePagesMib "1 GiB huge pages (MiB)"
    NoHugePages(page_mib) "its host has no huge pages of {page_mib} MiB"

    // apply/hotplug.rs
    DiskLabel(path) "disk {path}"
    NicLabel(mac) "NIC {mac}"
    DeviceBeingAdded(device, vm) "{device} is being added to {vm}; try again shortly"
    DeviceChanged(vm, device) "{vm}: {device}"
    HotplugFailed(vm, why) "the change to {vm} remains pending: {why}"
    VmHasSnapshots "the VM has snapshots"
    CannotAttach(device) "{device} cannot be added now"
    CannotDetach(device) "{device} cannot be removed now"

    // apply/identity.rs
    UuidFixed(name, uuid) "{name} has the UUID {uuid}, which cannot change; remove `uuid` from the specification"
    UuidTaken(uuid, other)
        "{uuid} is already the UUID of {other}; remove `uuid` from the specification, or restore under a new name, to get a new one"
    NoSuchSlot(slot, last) "slot {slot} does not exist; use 0 to {last}"
    SlotTaken(slot) "two devices have slot {slot}; omit the slot of the new one"

    // apply/power_actions.rs
    NoPowerButton(name)
        "{name} has no firmware and therefore no ACPI power button; try: clusterctl vm stop {name}, or vm reset {name}"
    AskedToPause "was asked to pause"
    AskedToResume "was asked to resume"
    AskedToReset "was asked to reset"
    AskedToShutDown "was asked to shut down"
    AskedToReboot "was asked to reboot"
    PowerRequested(name, words) "{name} {words}"

    // apply/specs.rs
    NamedFileOnSharedVolume(volume, path)
        "{volume} is shared with another cluster, which may have a file {path}; omit the file name"
    NvramNeeded "UEFI and TPM state need an NVRAM file; choose its volume with --disk VOLUME:4MiB,bus=nvram"
    VolumeMissing "a volume does not exist"
    ArrivalNeedsFencing(volume) "run-until-fenced requires fencing, which {volume} lacks"
    VirtioOnly "a VM without firmware supports only virtio devices; use --firmware"
    TooManyDisks(count, disks_max) "{count}; use at most {disks_max}"
    InvalidNvram(nvram_bytes) "a VM can have one NVRAM file, of {nvram_bytes} bytes"
    IsoImage "an ISO image"
    FirmwareImage "a firmware image"
    UnknownImage(name) "there is no image `{name}`; import it first: clusterctl image import"
    WrongImageKind(name, what) "{name} is not {what}; see: clusterctl image list"
    InvalidMac(mac) "`{mac}` is not a unicast MAC address like 52:54:00:12:34:56"
    NetworkHasVlan(network) "network {network} already has a VLAN; omit `vlan`"
    AnotherNic "another NIC of this VM"
    MacTaken(mac, bridge, taken) "{mac} on {bridge} is already used by {taken}; omit the address to generate one"
    DeviceTaken(name, vm) "{name} is a block device that {vm} already uses; a device can belong to only one VM"
    DeviceWithImage(name)
        "{name} is a block device, which Baton does not fill from an image; copy the image there yourself and omit it"
    DeviceWithPath(name) "{name} is a block device and has no files; use `--disk {name}`"
    DeviceSizeDiffers(requested, name, size_bytes)
        "{requested} bytes requested, but the device {name} has {size_bytes}; use `--disk {name}` for the whole device"
    IsolationNeedsFencing(volume, class)
        "run-until-fenced requires storage with fencing; {volume} has fence class {class}"
    InvalidDiskPath(path)
        "path `{path}`; use a plain file name: letters, digits, '.', '-', '_', not beginning with '.'"
    DiskRepeated(path) "{path} appears twice"
    NvramConversion "a disk cannot be converted to or from NVRAM"
    PathIsDisk(path, volume, vm) "{path} on {volume} is already a disk of {vm}"
    PathIsImage(path, volume, image)
        "{path} on {volume} is the image {image}; to create a disk from it, use {volume}:SIZE:{image}"
    PathIsLeftover(path, volume, of)
        "{path} on {volume} was left by {of}; attach it with `--disk {volume}:existing:{path}`, or choose another name"
    InvalidPriority(priority) "{priority}; use 0 to 1000"
    InvalidDowntime "use 1 to 60000"
    InvalidReadyTimeout "use 1 to 3600"
    InvalidReadyDelay(timeout_s) "use at most the ready timeout ({timeout_s} s), or raise that too"
    TooManyTags(count, tags_max) "{count}; use at most {tags_max}"
    PathNotAbsolute "use an absolute path"
    InvalidBridge(bridge) "`{bridge}` is not the name of a bridge"
    InvalidVlan(min, max) "VLANs go from {min} to {max}"

    // apply/vms.rs
    VmProtected(vm)
        "{vm} is protected from deletion; to allow it, run: clusterctl vm set {vm} --protected=false"
    LimitVms "VMs"
    VmCreated(name, vcpus, memory_mib, disks) "{name}: {vcpus}, {memory_mib} MiB, {disks}"
    VmChanged(name, changes) "{name}: {changes}"
    DeviceKeepsContent(device) "; the device {device} keeps its content"
    VmDeletedKeepingDisks(name, devices) "{name}; its disks are kept for another VM{devices}"
    VmDeleted(name, devices) "{name} and its disks{devices}"
    VmBeingStopped "the VM is being stopped"
    AskedToStart "was asked to start"
    AskedToForceStop "was asked to stop immediately, without flushing its disks"
    AskedToStop "was asked to stop"
    ExpectedToken(expects) "token {expects}"
    VmStarting(vm, node, token) "starting {vm} on {node} with fencing token {token}"
    DisksExportedOn(vm) "the disks of {vm} are exported on"
    RunsOn(vm) "{vm} runs on"
    VmActivated(runs, node_name, token, cause) "{runs} {node_name} under {token} ({cause})"
    GuestRebooted(vm, node_name) "the guest of {vm} rebooted on {node_name}"
    GuestRebootedRepeatedly(vm, times, node_name) "the guest of {vm} rebooted {times} times on {node_name}"
    RestartingForStorage(vm, node) "restarting {vm} on another node, because {node} cannot provide its storage, network or monitor"
    SourceLostStorage "the source cannot provide the VM's storage or network"
    ExpectedOwner(node, token) "{node} under {token}"
    StoppedOnSource "the VM stopped on the source"
    VmStopped(name, node_name) "{name} stopped on {node_name}"
    ShutdownTimedOut(name, timeout_s, node_name)
        "{name} did not shut down within {timeout_s} s and was powered off on {node_name}"
    StoppedWithoutFlush(name, node_name) "{name} stopped on {node_name} without flushing its disks"
    ShutDownForReboot(name, node_name) "{name} shut down on {node_name} for a reboot"
    GuestShutDown(name, node_name) "{name} was shut down by its guest on {node_name}"
    RestartsForReboot(name, node_name)
        "{name} restarts for a reboot, because its boot files are no longer available on {node_name}"
    MonitorExited(name, node_name, how) "the monitor of {name} on {node_name} exited: {how}"
    ReleasedForStorage(node_name, name) "{node_name} released {name}, because it cannot provide the VM's storage, network or monitor"
    RestartsAfterMemoryLoss(name, node_name, how)
        "{name} restarts, because not all of its memory arrived on {node_name}: {how}"
    VmStoppedAndHeld(name, how) "{name} was stopped: {how}"
    VmNotStarted(name, how) "{name} was not started: {how}"
    StartFailed(name, node_name, how) "{name} could not start on {node_name}: {how}"
    CrashLoop(recent, detail) "it failed {recent} times within ten minutes; last failure: {detail}"
    HeldAfterCrashes(name, reason) "{name} is not restarted: {reason}; try: clusterctl vm start {name}"
    SourceRekeyed "the source needed a new fencing token"
    Rekeyed(vm, token, node, reason) "{vm} has the new fencing token {token} on {node}: {reason}"
    CauseStart "started"
    CauseRelease "released"
    CauseCutover "live migration"
    CauseRekey "re-keyed"
    CauseNodeLost "its node was lost"
    CauseNodeRebooted "its node rebooted"

    // limits.rs
    DiskOptionsUnsupported "`serial` and `read_only` need a virtio, SCSI or SATA disk of a VM with firmware"
    ReadOnlySata "a SATA disk cannot be read-only; use the bus virtio or scsi"
    InvalidSerial(bytes_max) "on this bus, use 1 to {bytes_max} letters, digits, spaces, `-`, `_`, `.` or `+`"
    InvalidField(field, problem) "{field}: {problem}"
    NeedsFirmware "needs a VM with firmware"
    TrunksOnVlanNetwork(network) "network {network} is a single VLAN; use a network without a VLAN for a trunk"
    InvalidTrunks(min, max, ranges_max) "use up to {ranges_max} VLANs or ranges of VLANs from {min} to {max}"
    PortAddressTaken(address) "{address} belongs to a VM with other tags; choose another address, or ask an admin"
    PortMacShared(mac) "a NIC with port security cannot share {mac} with another NIC; change one of the addresses"
    PortSecurityTooLarge(max) "use up to {max} addresses and {max} rules"
    DiskLimitsUnsupported "limits need a virtio, SCSI or SATA disk of a VM with firmware"
    DiskLimitsCombined "set either a total limit or separate limits for reading and writing"
    MtuUnsupported "needs a virtio NIC on a QEMU guest with hardware revision 2"
    VirtualProcessors "virtual processors"
    TooManyQemuDevices(qemu_disks_max, nics_max) "use at most {qemu_disks_max} disks and {nics_max} network interfaces"
    TooManyDevices(disks, nics, disks_max, nics_max, slots_max)
        "{disks} disks and {nics} network interfaces; use at most {disks_max} and {nics_max}, and {slots_max} together"
    InvalidDiskSize(bytes, sector_bytes) "{bytes} bytes; use 64 KiB to 64 TiB, a multiple of {sector_bytes}"
    NoBootDevice "add a disk or a CD to boot from"
    TooManyCds(cdroms) "a VM has only {cdroms} CD drives"
    InvalidSmbiosSerial(smbios_serial_bytes_max) "use 1 to {smbios_serial_bytes_max} printable ASCII characters"
    CpuOptionsNeedRevision "CPU flags and nested virtualization need hardware revision 2 or later"
    InvalidQemuName "use a name that QEMU supports; see: clusterctl node check"
    NotesTooLong(bytes_max) "more than {bytes_max} bytes; shorten them"
    CloudInitTooLarge(cloud_init_bytes_max) "more than {cloud_init_bytes_max} bytes; use `#include` to fetch the rest"
    InvalidWorkingSet(working_set_mib, most, memory_mib)
        "{working_set_mib} MiB; use 1 to {most} with {memory_mib} MiB of memory"
    TestDiskTooSmall(bytes, self_check_disk_bytes_min)
        "{bytes} bytes; the test guest needs at least {self_check_disk_bytes_min}"
    InvalidKernelPath(path_bytes_max)
        "kernel and initrd must be absolute paths that exist on every node, of at most {path_bytes_max} bytes each"
    InvalidCmdline(cmdline_bytes_max) "use at most {cmdline_bytes_max} printable ASCII characters"
    OutOfRange(value, unit, least, most) "{value} {unit}; use {least} to {most} {unit}"
    InvalidLabel(key, value)
        "`{key}={value}` is invalid; a key and a value each have 1 to 63 letters, digits, `.`, `_`, `-` or `/`"

    // state/hotplug.rs
    DiskInSlot(slot) "the disk in slot {slot}"
    NicInSlot(slot) "the NIC in slot {slot}"
}

//! Messages about placement, drains and failover.

messages! {
    // apply/drains.rs
    LimitReason "reason (bytes)"
    AlreadyDraining "already being drained"
    HintFollowDrain "to follow the progress: clusterctl node show"
    NodeBeingDrained(name) "{name} is being drained"
    DrainStarted(name) "draining {name}"
    DrainStartedWithReason(name, reason) "draining {name}: {reason}"
    NoLongerOwner(label) "no longer the owner of {label}"
    HintShowVm "see: clusterctl vm show"
    DrainStuck(label, reason) "cannot move {label}: {reason}"
    DrainRetry(label, tries, tries_max, reason) "will retry {label} ({tries} of {tries_max} attempts failed): {reason}"
    NotDraining "not being drained"
    HintStartDrain "to start a drain: clusterctl drain"
    DrainHasMovableVm(vm) "still runs {vm}, which can be migrated"
    DrainServesMemory(vm) "still serves memory to {vm} after a post-copy migration"
    Drained(name, summary) "{name} is drained and safe to power off; {summary}"
    DrainedButNeeded(name, summary, why) "{name} is drained, {summary}; {why}"
    DrainedServesStorage(name) "it serves storage, so check its status before you power it off; see: clusterctl node show {name}"
    DrainIncomplete(name, vms) "{name} still runs {vms} that cannot be moved"
    DrainMoved(vms) "{vms} moved"
    DrainStopped(stopped) ", {stopped} stopped meanwhile"
    DrainWaiting(waits) ", {waits} waiting to restart on another node"
    DrainCancelled "the drain was cancelled by uncordon"
    Cordoned(name) "{name} is cordoned, and accepts no further VMs"
    Uncordoned(name) "{name} accepts VMs again"

    // apply/failback.rs
    FailbackStarted(returning, node) "{returning} to {node}"
    FailbackNotWaiting(vm) "not waiting for {vm} to return"
    FailbackStuck(vm, node, reason) "{vm} cannot return to {node}: {reason}"
    FailbackWaiting(vm) "is still waiting for {vm} to return"
    FailbackComplete(name) "failback to {name} is complete"
    FailbackIncomplete(name, vms)
        "failback to {name} is complete except for {vms}; to try again: clusterctl uncordon {name} --failback"
    NoFailback "not the target of a failback"
    HintStartFailback "to start one: clusterctl uncordon NODE --failback"
    NoVmReturns "no VMs will return"
    OneVmReturns "1 VM will return"
    VmsReturn(more) "{more} VMs will return"

    // apply/failovers.rs
    FailoverClosed(node, summary) "failover of {node}: {summary}"
    FailoverRestarted(count, vms) "{count} of {vms} restarted"
    FailoverDuration(seconds, tenths) " within {seconds}.{tenths} s"
    AndOthers "and others"
    FailoverNotRestarted(vms) "; not restarted: {vms}"

    // apply/scheduling.rs
    LimitLabels "labels of a node"
    LabelsCleared(name) "{name} has no labels"
    LabelsSet(name, labels) "{name} has the labels {labels}"
    LimitBridges "missing bridges"
    BridgesPresent(name) "{name} has all bridges that VMs use"
    BridgesMissing(name, names) "{name} cannot run the VMs that use these missing bridges: {names}"
    VmDisplaced(vm, node) "shutting {vm} down on {node}; it starts again when a node can run it"
    QuarantineExpired(node) "the quarantine of {node} has expired"
    Disarmed(duration_s)
        "failover is disarmed for {duration_s} s: VMs keep running without a quorum, and those of a failed host are not restarted"
    Armed "failover is armed"
    InvalidPeriod(seconds) "{seconds} s; use 1 second to 24 hours"
    AllAlerts "all alerts"
    AlertsSilenced(alerts, duration_s) "notifications about {alerts} are silenced for {duration_s} s"
    AlertsUnsilenced(alerts) "the silence of {alerts} has ended"
    LimitSilences "silences, or bytes in the kind of an alert"

    // apply/cluster_shutdown.rs
    ClusterShuttingDown "the cluster is shutting down its VMs"
    ClusterResumed "the cluster has resumed, and starts its VMs"

    // apply/losses.rs
    NodeInMaintenance(name) "{name} is offline for maintenance"

    // rules/placement.rs
    StillReceivingMemory(vm, source)
        "it is still receiving the memory of {vm} from {source}; wait until post-copy has finished"
    MemoryMib "memory (MiB)"

    // rules/qemu.rs
    QemuLosesMemory(version, emulated_moves_from)
        "QEMU {version} can lose memory when it migrates an emulated CPU; live migration requires QEMU {emulated_moves_from} or KVM; stop the VM and start it on the destination"
    WithKvm "with KVM"
    Emulated "emulated"
    AcceleratorsDiffer(was, would)
        "the VM runs {was} but would run {would} on the destination; stop it and start it there"
    QemuOlder(source, destination)
        "the VM runs on QEMU {source}, but the destination has the older version {destination}; upgrade the destination, or stop the VM and start it there"
    NodeLacks(what, how) "it has no {what}; run `{how}`, then restart clusterd on that node"
    NodeLacksPackage(what, deb, rpm)
        "it has no {what}; run `apt-get install {deb}` or `dnf install {rpm}`, then restart clusterd on that node"
    UefiFirmware "UEFI firmware"
    SecureBootFirmware "firmware with Secure Boot"
    NoMatchingFlash(kib)
        "it has no UEFI build with a {kib} KiB flash, which the VM's NVRAM needs: install one, or discard the NVRAM with `clusterctl vm set NAME --new-nvram`"
    NoHpet "its QEMU has no HPET, which hardware revision 1 needs: clusterctl vm set NAME --hardware-revision 2"
    TpmEmulator "TPM emulator"
    LoadVsock "modprobe vhost_vsock"
    MachineType "machine type"
    CpuModelUnknown(model) "its QEMU offers no CPU model {model}; use common, host or a model that `clusterctl cpu --models` lists"
    NestingUnavailable "it lacks nested virtualization; load kvm_intel or kvm_amd with nested=1, then restart clusterd on that node"
    CpuOptionsUnmet(lacks) "it cannot provide {lacks}, which the VM's CPU options need; see: clusterctl cpu --models"
    CpuFeaturesUnreported "it has not reported its CPU features yet"
    CpuModel "CPU model"
    NoneAvailable "none"
    QemuLacks(version, what, missing, best)
        "its QEMU {version} does not support the {what} {missing} (best available: {best})"
    VcpusNeedX2apic(xapic_vcpus_max, emulated_x2apic_from)
        "more than {xapic_vcpus_max} vCPUs need KVM or QEMU {emulated_x2apic_from}"
    CannotRestoreMemory "its QEMU or CPU cannot restore the snapshot's memory; revert with --disks-only"
    VsockInUse "a vsock address can be used only once per host; migrate the VM with its disks to another node"
    GuestCpuUnmet(lacks)
        "its CPU lacks {lacks}, which the guest has used since it started; stop the VM and start it there"
    CpuLacksFlags(flags)
        "its CPU lacks {flags}, which the guest uses: update the microcode there, or stop the VM and start it there"
    CpuBaselineUnmet(lacks) "it cannot provide {lacks}, which the CPU baseline needs; see: clusterctl cpu"

    // rules/address_layout.rs
    AddressesTooNarrow(bits, needed)
        "its CPU has {bits} physical address bits, and the VM's memory needs {needed}; reduce its memory or maximum memory"

    // rules/requirements.rs
    UnfitWitness "it is a witness, which only votes"
    UnfitJoining "it has not started yet"
    UnfitLost "it is lost; see: clusterctl why node"
    UnfitQuarantined "it is quarantined after repeated losses; to release it: clusterctl node uncordon"
    UnfitDraining "it is being drained"
    UnfitLeaving "it is leaving the cluster"
    UnfitCordoned "it is cordoned; to return it to service: clusterctl node uncordon"
    UnfitDrained "it is drained; to return it to service: clusterctl node uncordon"
    OffMigrationNetworks(networks) "it has no address on the migration networks ({networks})"
    NeedsNftables "it cannot use nftables, which guards the NICs on bridges; see: clusterctl node check --all"
    BuiltInNeedsKvm "it has no /dev/kvm, which the built-in VMM needs"
    UnfitWithoutKvm "it does not use KVM, but the cluster does; see: clusterctl node check"

    // state/hardware.rs
    AddressBits(phys_bits) "{phys_bits} physical address bits"
}

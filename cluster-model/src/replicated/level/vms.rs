//! The levels of the types that describe VMs, their hardware and their storage.

use super::table::levels;
use crate::feature_levels::*;
use crate::replicated::cpu::CpuModel;
use crate::replicated::state::{Additions, Compute, HugePages};
use crate::replicated::state::{
    Backing, Boot, Bus, CatalogModel, CloudInit, CpuCatalog, CpuExtras, Desired, DetachedDisk,
    Device, Disk, DiskSource, DiskSpec, DrainStrategy, FcAdapter, FenceClass, Firmware,
    HardwareFacts, HardwareRevision, HotplugStep, ImageChange, ImageKind, MergeChange, MergeStage,
    NicModel, NicSpec, OnEnd, OnIsolation, Os, PassedLun, PowerAction, Qemu, QemuConfig, QemuFacts,
    Quiesce, Readiness, Redirect, San, SavedMemory, SchedulingPolicy, Snapshot, SnapshotChange,
    SnapshotKind, VmChange, VmSpec, Volume, VolumeRisks,
};
use crate::replicated::state::{
    DefaultGuards, DiskLimits, NetworkBoot, PortGuard, PortSecurity, VlanSet, Written,
};

impl<T> super::table::Leveled for Written<T> {
    fn min_level(&self) -> u32 {
        PORT_SECURITY
    }
}

impl super::table::Leveled for VlanSet {
    fn min_level(&self) -> u32 {
        LIVE_DEVICE_OPTIONS
    }
}

levels! {
    enum FenceClass {
        GidToken = FIRST, SmbSession = STORAGE_ACCOUNTS, RbdBlocklist = STORAGE_ACCOUNTS, Reservation = LUNS,
        Time = FIRST, None = FIRST,
    }
    struct VmSpec = FIRST {
        vcpus, memory_mib, boot, nics, priority, failover, on_isolation, on_reboot, on_crash,
        downtime_max_ms, witness, tags,
        hot_guest = HOT_GUESTS,
        migration_transport = TRANSPORTS,
        cpu_model = CPU_FEATURES,
        uuid = IDENTITY,
        scheduling = SCHEDULER,
        protected = DELETION_PROTECTION,
        notes = NOTES,
        overwrite_disks = BLANK_TEST_DISKS,
    }
    struct DiskSpec = FIRST {
        volume, path, size_bytes, source,
        bus = DISK_BOOTS,
        slot = IDENTITY,
        serial = DEVICE_OPTIONS,
        read_only = DEVICE_OPTIONS,
        limits = LIVE_DEVICE_OPTIONS,
    }
    enum Desired { Running = FIRST, Stopped = FIRST }
    struct VmChange = FIRST {
        vcpus, memory_mib, priority, failover, on_reboot, on_crash, downtime_max_ms,
        hot_guest = HOT_GUESTS,
        migration_transport = TRANSPORTS,
        cpu_model = CPU_FEATURES,
        accept_disks = ASKS_FOR_DISKS,
    }
    enum PowerAction {
        Pause = DAILY_VERBS,
        Resume = DAILY_VERBS,
        Reset = DAILY_VERBS,
        Shutdown = DAILY_VERBS,
        Reboot = DAILY_VERBS,
    }
    enum SnapshotChange {
        Take { name, keeps } = SNAPSHOTS,
        TakeTemporary { name } = TEMPORARY_SNAPSHOTS,
        TakeWithMemory { name } = SNAPSHOTS,
        Resume { snapshot } = SNAPSHOTS,
        Resumed { token } = SNAPSHOTS,
        Delete { snapshot } = SNAPSHOTS,
        Revert { snapshot } = SNAPSHOTS,
        Stay = SNAPSHOTS,
        Made { token, until } = SNAPSHOTS,
        Kept { token, snapshots, saved, quiesce = GUEST_TIMEOUTS } = SNAPSHOTS,
        Reverted { token } = SNAPSHOTS,
        Merge(change) = SNAPSHOT_MERGES,
        Describe { snapshot, description } = TEMPLATES,
        Refused { token, snapshot, why } = REFUSED_SNAPSHOTS,
    }
    enum HotplugStep {
        Prepare = HOTPLUG,
        Attach { device, defined } = HOTPLUG,
        Attached = HOTPLUG,
        Failed { why } = HOTPLUG,
        Detach { device } = HOTPLUG,
    }
    enum ImageChange {
        Begin { kind, volume, size_bytes, through } = IMAGES,
        Whole { token, content } = IMAGES,
        Leave { token, keep } = IMAGES,
        Delete = IMAGES,
        Retire = BACKED_DISKS,
    }
    struct QemuFacts = DISK_BOOTS {
        qemu, machine_types, cpus, firmwares, tpm, vsock,
        hardware = HARDWARE_REVISIONS,
    }
    enum Boot {
        SelfCheck { working_set_mib, dirty_mib_s } = FIRST,
        Linux { kernel, initrd, cmdline } = FIRST,
        Disk(pc) = DISK_BOOTS,
    }
    struct NicSpec = FIRST {
        bridge, mac,
        vlan = DAILY_VERBS,
        model = DAILY_VERBS,
        slot = DAILY_VERBS,
        mtu = HARDWARE_REVISIONS,
        link_down = DEVICE_OPTIONS,
        trunks = LIVE_DEVICE_OPTIONS,
        rate_bytes_s = LIVE_DEVICE_OPTIONS,
        replug = LIVE_DEVICE_OPTIONS,
        security = PORT_SECURITY,
        guards = SAFE_DEFAULTS,
    }
    enum DefaultGuards {
        Unset = SAFE_DEFAULTS, Trusted = SAFE_DEFAULTS, Mac = SAFE_DEFAULTS, Team = SAFE_DEFAULTS,
    }
    struct PortSecurity = PORT_SECURITY { guards, addresses, rules, set_by_team }
    enum PortGuard {
        Mac = PORT_SECURITY, Ip = PORT_SECURITY, Dhcp = PORT_SECURITY, Router = PORT_SECURITY,
    }
    struct DiskLimits = LIVE_DEVICE_OPTIONS {
        iops, read_iops, write_iops, bytes_s, read_bytes_s, write_bytes_s,
    }
    enum NetworkBoot { Off = NETWORK_BOOT, First = NETWORK_BOOT, Last = NETWORK_BOOT }
    enum OnIsolation { Freeze = FIRST, RunUntilFenced = FIRST }
    enum OnEnd { Restart = FIRST, Stop = FIRST }
    enum CpuModel { Common = CPU_FEATURES, Host = CPU_FEATURES }
    struct SchedulingPolicy = SCHEDULER {
        drain, auto_migrate, preemptible, start_order, ready, ready_delay_s, ready_timeout_s,
        isolation_response = STORAGE_LEASES,
        isolation_delay_s = STORAGE_LEASES,
    }
    enum DiskSource {
        Blank = FIRST,
        Image(text) = FIRST,
        Existing = FIRST,
        Linked(text) = BACKED_DISKS,
        Copied(text) = BACKED_DISKS,
    }
    struct Backing = BACKED_DISKS { image, image_bytes, digest, linked }
    enum Bus { Virtio = DISK_BOOTS, Scsi = DISK_BOOTS, Sata = DISK_BOOTS, Nvram = DISK_BOOTS }
    enum SnapshotKind { Contents = SNAPSHOTS, Changes = SNAPSHOTS }
    struct Quiesce = GUEST_TIMEOUTS { first, last, frozen }
    enum MergeChange {
        Retire { token, snapshots } = SNAPSHOT_MERGES,
        Release { token, sealed, closed } = SNAPSHOT_MERGES,
        Copied { snapshot, remaining } = SNAPSHOT_MERGES,
    }
    enum Device { Disk(slot) = HOTPLUG, Nic(slot) = HOTPLUG }
    enum ImageKind { Disk = IMAGES, Iso = IMAGES, Firmware = IMAGES }
    struct Volume = REMOTES {
        id, name, url, uuid, fence, settle_ms, nodes, size_bytes, tls_ca, redirected,
        has_protected_cache = SAFE_DEFAULTS, compresses = SAFE_DEFAULTS, risks = SAFE_DEFAULTS,
    }
    struct VolumeRisks = SAFE_DEFAULTS { ignores_flushes, lacks_encryption, is_public }
    struct Qemu = DISK_BOOTS { version, kvm }
    enum Firmware { Bios = DISK_BOOTS, Uefi = DISK_BOOTS, UefiSecure = DISK_BOOTS }
    struct HardwareFacts = HARDWARE_REVISIONS {
        cpu, uefi_kib, uefi_secure_kib, lacks_hpet,
        cpu_catalog = CPU_BASELINES,
        lacks_vhost_net = CPU_BASELINES,
        fabrics = PASSED_LUNS,
        huge_pages = COMPUTE,
    }
    struct CpuCatalog = CPU_BASELINES {
        amd, names, supported, optional, controls, immunities, nested, models,
    }
    struct CatalogModel = CPU_BASELINES { name, automatic, features }
    struct QemuConfig = DISK_BOOTS {
        firmware, firmware_image, cloud_init, os, tpm, local_time, vsock, cdroms, cdrom_first,
        machine_type, cpu,
        cpu_flags = CPU_BASELINES,
        nested = CPU_BASELINES,
        hardware_revision = HARDWARE_REVISIONS,
        flash_kib = HARDWARE_REVISIONS,
        shutdown_timeout_s = GUEST_TIMEOUTS,
        freeze_timeout_s = GUEST_TIMEOUTS,
        agent_timeout_s = AGENT_TIMEOUT,
        smbios_serial = DEVICE_OPTIONS,
        network_boot = NETWORK_BOOT,
        san = PASSED_LUNS,
        compute = COMPUTE,
    }
    struct Compute = COMPUTE {
        max_vcpus, max_memory_mib, sockets, cores, threads, numa_nodes, huge_page_mib, cpu_weight,
    }
    struct Additions = COMPUTE { vcpus, dimms_mib }
    struct HugePages = COMPUTE { small_mib, large_mib }
    struct San = PASSED_LUNS { luns, adapters }
    struct PassedLun = PASSED_LUNS { wwid, shared, reservations }
    struct FcAdapter = PASSED_LUNS { fabric, wwnn, wwpn_a, wwpn_b }
    enum NicModel { Virtio = DAILY_VERBS, E1000e = DAILY_VERBS }
    enum DrainStrategy {
        Live = SCHEDULER,
        WithStorage = SCHEDULER,
        Shutdown = SCHEDULER,
        Stay = SCHEDULER,
    }
    enum Readiness { Running = SCHEDULER, Agent = SCHEDULER }
    struct Redirect = REMOTES { through, ticket, since_ms }
    struct Disk = REMOTES {
        // An older cluster may drop the origin, which only describes the disk.
        origin = DISK_ORIGINS if false,
        id, volume, path, size_bytes, made, image, grows_to, grown_under, since, bus, slot, serial,
        read_only,
        limits = LIVE_DEVICE_OPTIONS,
        backing = BACKED_DISKS,
    }
    struct DetachedDisk = SAFE_DEFAULTS { number, disk }
    struct Snapshot = REMOTES {
        id, name, keeps, temporary, at_ms, files, disk_bytes, taken, deleted, memory, quiesced,
        merge, claimed_under,
        detached = SAFE_DEFAULTS,
        disk_numbers = SNAPSHOT_LAYOUTS, description = TEMPLATES, schedule = TEMPLATES,
        replica = REPLICAS, suspect = SAFE_DEFAULTS,
    }
    struct CpuExtras = HARDWARE_REVISIONS { flags, phys_bits, disabled = CPU_BASELINES }
    struct CloudInit = DISK_BOOTS { user_data, network_config, generation = CLOUD_INIT_GENERATIONS }
    enum Os {
        Linux = DISK_BOOTS,
        Windows11 = DISK_BOOTS,
        Windows2025 = DISK_BOOTS,
        Other = DISK_BOOTS,
    }
    enum HardwareRevision {
        V1 = HARDWARE_REVISIONS,
        V2 = HARDWARE_REVISIONS,
        V3 = HARDWARE_REVISIONS,
        V4 = HARDWARE_REVISIONS,
        V5 = HARDWARE_REVISION_5,
    }
    struct SavedMemory = REMOTES { hardware, qemu, cpu, qemu_cpu, qemu_cpu_extras, added = COMPUTE }
    enum MergeStage {
        Retired = REMOTES,
        Sealed = REMOTES,
        Copying { remaining } = REMOTES,
        Merged = REMOTES,
    }
}

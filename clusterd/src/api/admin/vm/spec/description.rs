//! Converts a VM's specification from the replicated state to the API's format.

use cluster_model::replicated::level::{HARDWARE_REVISIONS, IDENTITY};
use cluster_model::replicated::state::DefaultGuards;
use cluster_model::{
    Boot, Bus, ClusterState, CpuModel, Disk, HotGuest, Name, OnEnd, OnIsolation, QemuConfig,
    Transport, Vm, VmSpec,
};
use proto::admin as wire;

use crate::api::admin::vm::device_options;

/// Converts a specification to the API's format, as far as the cluster's level allows.
pub fn of(state: &ClusterState, spec: &VmSpec, disks: &[Disk]) -> wire::VmSpec {
    // Clients of the previous release refuse unknown keys, and may return until the level is raised.
    let mut described = describe(state, spec, disks);
    if state.level < IDENTITY {
        omit_identity(&mut described);
    }
    if let Some(wire::vm_spec::Boot::Disk(boot)) = &mut described.boot
        && state.level < HARDWARE_REVISIONS
    {
        boot.hardware_revision = None;
    }
    described
}

/// Removes the fields that a cluster below level 3 cannot record.
pub(in crate::api::admin) fn omit_identity(spec: &mut wire::VmSpec) {
    spec.uuid = None;
    spec.nic_slots.clear();
    for disk in &mut spec.disks {
        disk.slot = None;
    }
}

/// Like [`of`], with the UUID that the guest sees even if none is recorded. Save this form to restore the same VM.
pub fn of_vm(state: &ClusterState, vm: &Vm, spec: &VmSpec, disks: &[Disk]) -> wire::VmSpec {
    wire::VmSpec {
        uuid: (state.level >= IDENTITY).then(|| vm.uuid().to_string()),
        ..of(state, spec, disks)
    }
}

/// The complete specification, whatever the cluster's level.
pub(in crate::api::admin) fn describe(
    state: &ClusterState,
    spec: &VmSpec,
    disks: &[Disk],
) -> wire::VmSpec {
    let boot = match spec.boot.clone() {
        Boot::SelfCheck {
            working_set_mib,
            dirty_mib_s,
        } => wire::vm_spec::Boot::SelfCheck(wire::SelfCheckBoot {
            working_set_mib,
            dirty_mib_s,
            overwrite_disks: spec.overwrite_disks,
        }),
        Boot::Disk(pc) => wire::vm_spec::Boot::Disk(pc_of(*pc)),
        Boot::Linux {
            kernel,
            initrd,
            cmdline,
        } => wire::vm_spec::Boot::Linux(wire::LinuxBoot {
            kernel,
            initrd,
            cmdline,
        }),
    };
    let on_end = |what: OnEnd| match what {
        OnEnd::Restart => wire::OnEnd::Restart,
        OnEnd::Stop => wire::OnEnd::Stop,
    };
    let has_slots = spec.boot.pc().is_some();
    let nic_slots = spec.nics.iter().zip(0..);
    let mut nic_slots: Vec<u32> = nic_slots
        .map(|(nic, number)| nic.slot.map_or(number, u32::from))
        .collect();
    if !has_slots
        || nic_slots
            .iter()
            .zip(0..)
            .all(|(slot, number)| *slot == number)
    {
        nic_slots.clear();
    }
    let disks = disks.iter().zip(0..).map(|(disk, number)| wire::DiskSpec {
        slot: (has_slots && disk.bus != Bus::Nvram).then(|| disk.slot.map_or(number, u32::from)),
        bus: wire::Bus::from(disk.bus).into(),
        volume: state.volume_label(disk.volume),
        path: disk.path.clone(),
        size_bytes: disk.size_bytes,
        image: disk.image.clone().unwrap_or_default(),
        existing: disk.made,
        linked: (disk.backing.as_ref()).and_then(|it| (it.linked && !disk.made).then_some(true)),
        serial: disk.serial.clone(),
        read_only: disk.read_only.then_some(true),
        limits: wire::DiskLimits::from_model(disk.limits),
    });
    let nics = spec.nics.iter().map(|nic| wire::NicSpec {
        bridge: nic.bridge.clone(),
        mac: nic.mac.clone(),
        mac_generated: false,
        vlan: nic.vlan.map(u32::from),
        mtu: nic.mtu.map(u32::from),
        link_down: nic.link_down.then_some(true),
        trunks: (!nic.trunks.is_empty()).then(|| nic.trunks.to_string()),
        rate_bytes_s: nic.rate_bytes_s,
        security: crate::api::admin::network::security::describe(&nic.security),
        trusted: (nic.guards != DefaultGuards::Unset)
            .then_some(nic.guards == DefaultGuards::Trusted),
        model: wire::NicModel::from(nic.model).into(),
    });
    wire::VmSpec {
        vcpus: spec.vcpus,
        memory_mib: spec.memory_mib,
        boot: Some(boot),
        disks: disks.collect(),
        nics: nics.collect(),
        priority: Some(spec.priority.into()),
        failover: Some(spec.failover),
        on_isolation: match spec.on_isolation {
            OnIsolation::Freeze => wire::OnIsolation::Freeze,
            OnIsolation::RunUntilFenced => wire::OnIsolation::RunUntilFenced,
        }
        .into(),
        on_reboot: on_end(spec.on_reboot).into(),
        on_crash: on_end(spec.on_crash).into(),
        downtime_max_ms: spec.downtime_max_ms,
        hot_guest: match spec.hot_guest {
            None => wire::HotGuest::Usual,
            Some(HotGuest::Slow) => wire::HotGuest::Slow,
            Some(HotGuest::Leave) => wire::HotGuest::Leave,
            Some(HotGuest::Stop) => wire::HotGuest::Stop,
            Some(HotGuest::PostCopy) => wire::HotGuest::PostCopy,
        }
        .into(),
        migration_transport: transport_of(spec.migration_transport),
        cpu_model: match spec.cpu_model {
            CpuModel::Common => wire::CpuModel::Common,
            CpuModel::Host => wire::CpuModel::Host,
        }
        .into(),
        witness: spec.witness.clone(),
        tags: spec.tags.iter().map(Name::to_string).collect(),
        uuid: spec.uuid.map(String::from),
        scheduling: crate::api::admin::vm::scheduling_policy::of(&spec.scheduling),
        protected: spec.protected.then_some(true),
        notes: Some(spec.notes.clone()).filter(|notes| !notes.is_empty()),
        san: crate::api::admin::vm::san::describe(spec),
        nic_slots,
        os_defaults: None,
    }
}

fn pc_of(pc: QemuConfig) -> wire::DiskBoot {
    wire::DiskBoot {
        hardware_revision: Some(pc.hardware_revision.into()),
        flash_kib: pc.flash_kib,
        smbios_serial: pc.smbios_serial,
        shutdown_timeout_s: pc.shutdown_timeout_s,
        freeze_timeout_s: pc.freeze_timeout_s,
        agent_timeout_s: pc.agent_timeout_s,
        firmware: wire::Firmware::from(pc.firmware).into(),
        os: wire::Os::from(pc.os).into(),
        firmware_image: pc.firmware_image.as_ref().map(Name::to_string),
        cloud_init: pc.cloud_init.map(|cloud_init| wire::CloudInit {
            generation: Some(cloud_init.generation).filter(|generation| *generation != 0),
            user_data: cloud_init.user_data,
            network_config: cloud_init.network_config,
            options: None,
        }),
        tpm: pc.tpm,
        local_time: pc.local_time,
        vsock: pc.vsock,
        cdroms: pc.cdroms.iter().map(Name::to_string).collect(),
        cdrom_first: pc.cdrom_first,
        network_boot: device_options::describe_network_boot(pc.network_boot),
        machine_type: pc.machine_type,
        cpu: pc.cpu,
        cpu_flags: Some(pc.cpu_flags.to_string()).filter(|flags| !flags.is_empty()),
        nested: pc.nested.then_some(true),
        compute: wire::Compute::from_model(pc.compute),
    }
}

/// Reverses [`super::transport`].
pub fn transport_of(how: Option<Transport>) -> i32 {
    let how = match how {
        None => wire::Transport::Usual,
        Some(Transport::Tcp) => wire::Transport::Tcp,
        Some(Transport::Compression) => wire::Transport::Compression,
        Some(Transport::Multichannel) => wire::Transport::Multichannel,
        Some(Transport::Rdma) => wire::Transport::Rdma,
    };
    how.into()
}

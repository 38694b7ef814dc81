//! Decides, for each field of a VM's specification, whether a team may set it.
//!
//! The patterns have no `..`, so a new field does not compile until it is listed here. Before you ignore one, ask
//! whether a value could delay, reach or take resources from the VM of another team.

use super::TeamRefusal;
use crate::replicated::state::{
    Boot, Compute, Disk, DiskLimits, DiskSpec, DrainStrategy, NicSpec, QemuConfig,
    SchedulingPolicy, VmSpec, parse_mac,
};

/// Checks a new specification, or a change from `before`.
pub(super) fn check(
    before: Option<&VmSpec>,
    spec: &VmSpec,
    is_restricted: bool,
) -> Result<(), TeamRefusal> {
    let VmSpec {
        boot,
        nics,
        scheduling,
        // Checked by `check_team_rules`.
        tags: _,
        priority: _,
        // Limited by quotas.
        vcpus: _,
        memory_mib: _,
        // The node refuses files of its host.
        witness: _,
        // These can prolong a migration, but only within the team's share of the slots.
        downtime_max_ms: _,
        hot_guest: _,
        migration_transport: _,
        // `apply` refuses the UUID of another VM.
        uuid: _,
        // These affect only the VM itself.
        failover: _,
        on_isolation: _,
        on_reboot: _,
        on_crash: _,
        cpu_model: _,
        protected: _,
        notes: _,
        overwrite_disks: _,
    } = spec;
    if is_restricted {
        check_scheduling(
            before.map(|it| it.scheduling).unwrap_or_default(),
            *scheduling,
        )?;
        for nic in nics {
            check_nic(same_nic(before, nic), nic)?;
        }
    }
    match boot {
        Boot::Disk(config) => check_qemu(before, config),
        Boot::SelfCheck {
            working_set_mib: _,
            dirty_mib_s: _,
        } => Ok(()),
        // The node refuses files outside its directory of images.
        Boot::Linux {
            kernel: _,
            initrd: _,
            cmdline: _,
        } => Ok(()),
    }
}

fn check_scheduling(before: SchedulingPolicy, policy: SchedulingPolicy) -> Result<(), TeamRefusal> {
    let SchedulingPolicy {
        drain,
        auto_migrate,
        // A team's VM delays only the starts of that team.
        start_order: _,
        ready: _,
        ready_delay_s: _,
        ready_timeout_s: _,
        // These affect only the VM itself.
        preemptible: _,
        isolation_response: _,
        isolation_delay_s: _,
    } = policy;
    let blocks_drains = match drain {
        DrainStrategy::Stay => true,
        DrainStrategy::Live | DrainStrategy::WithStorage | DrainStrategy::Shutdown => false,
    };
    if blocks_drains && drain != before.drain {
        let option = "scheduling.drain to stay";
        return Err(TeamRefusal::Reserved { option });
    }
    // A failover may have to move this VM to make room.
    if before.auto_migrate && !auto_migrate {
        let option = "scheduling.auto_migrate to false";
        return Err(TeamRefusal::Reserved { option });
    }
    Ok(())
}

fn check_qemu(before: Option<&VmSpec>, config: &QemuConfig) -> Result<(), TeamRefusal> {
    let QemuConfig {
        compute,
        // Checked by `authorize_spec`.
        san: _,
        // All teams may read all images.
        firmware_image: _,
        cdroms: _,
        // A guest needs this time to keep its data intact. An administrator who waits for it can power it off.
        shutdown_timeout_s: _,
        freeze_timeout_s: _,
        // These affect only the VM itself.
        firmware: _,
        cloud_init: _,
        os: _,
        tpm: _,
        local_time: _,
        vsock: _,
        cdrom_first: _,
        network_boot: _,
        machine_type: _,
        cpu: _,
        cpu_flags: _,
        nested: _,
        hardware_revision: _,
        flash_kib: _,
        agent_timeout_s: _,
        smbios_serial: _,
    } = config;
    let Compute {
        cpu_weight,
        // Quotas limit the vCPUs and memory that the VM really gets.
        max_vcpus: _,
        max_memory_mib: _,
        huge_page_mib: _,
        // These affect only the VM itself.
        sockets: _,
        cores: _,
        threads: _,
        numa_nodes: _,
    } = compute;
    // A higher weight takes CPU time from other teams.
    let weight = cpu_weight.unwrap_or(Compute::CPU_WEIGHT);
    let granted = before.and_then(|it| it.compute().cpu_weight);
    let max = granted.unwrap_or(0).max(Compute::CPU_WEIGHT);
    if weight > max {
        return Err(TeamRefusal::CpuWeight { weight, max });
    }
    Ok(())
}

/// Finds a NIC in the VM's former specification.
pub(super) fn same_nic<'s>(before: Option<&'s VmSpec>, nic: &NicSpec) -> Option<&'s NicSpec> {
    let mac = parse_mac(&nic.mac);
    before?.nics.iter().find(|it| parse_mac(&it.mac) == mac)
}

fn check_nic(before: Option<&NicSpec>, nic: &NicSpec) -> Result<(), TeamRefusal> {
    let NicSpec {
        rate_bytes_s,
        // Checked by `check_team_request`.
        mac,
        bridge: _,
        vlan: _,
        trunks: _,
        // Checked by `check_team_ports`.
        security: _,
        guards: _,
        // These affect only the VM itself.
        model: _,
        slot: _,
        mtu: _,
        link_down: _,
        replug: _,
    } = nic;
    let old = before.and_then(|it| it.rate_bytes_s).unwrap_or(0);
    if loosens((old, rate_bytes_s.unwrap_or(0))) {
        let device = format!("NIC {mac}");
        return Err(TeamRefusal::Limit { device });
    }
    Ok(())
}

/// Checks a change to one of the VM's disks.
pub(super) fn check_disk(before: &Disk, disk: &DiskSpec) -> Result<(), TeamRefusal> {
    let DiskSpec {
        limits,
        // `apply` refuses the file of another VM.
        path,
        // For a new disk, checked by `check_team_request` and `authorize_spec`.
        volume: _,
        source: _,
        // Limited by quotas.
        size_bytes: _,
        // These affect only the VM itself.
        bus: _,
        slot: _,
        serial: _,
        read_only: _,
    } = disk;
    if std::iter::zip(rates(before.limits), rates(*limits)).any(loosens) {
        let device = format!("disk {path}");
        return Err(TeamRefusal::Limit { device });
    }
    Ok(())
}

fn rates(limits: DiskLimits) -> [u64; 6] {
    let DiskLimits {
        iops,
        read_iops,
        write_iops,
        bytes_s,
        read_bytes_s,
        write_bytes_s,
    } = limits;
    [
        iops,
        read_iops,
        write_iops,
        bytes_s,
        read_bytes_s,
        write_bytes_s,
    ]
}

/// Compares two limits, of which 0 is unlimited.
fn loosens((old, new): (u64, u64)) -> bool {
    old != 0 && (new == 0 || new > old)
}

//! Completes and parses the VM specifications of requests. `description` converts them back. Performs no I/O.

mod description;

use std::collections::BTreeSet;

use cluster_model::replicated::limits::{NICS_MAX, QEMU_DISKS_MAX, parse_mac};
use cluster_model::replicated::state::DefaultGuards;
use cluster_model::replicated::state::{HardwareRevision, PortGuard, San};
use cluster_model::{
    Boot, Bus, CloudInit, ClusterState, CpuModel, DiskSource, DiskSpec, HotGuest, Name, NicSpec,
    OnEnd, OnIsolation, QemuConfig, Transport, VmChange, VmId, VmSpec, VmUuid,
};
use proto::admin as wire;
use proto::cloud_init::ssh_keys;
use tonic::{Code, Status};

pub(in crate::api::admin) use self::description::{describe, omit_identity};
pub use self::description::{of, of_vm, transport_of};
use super::device_options;
use crate::api::admin::error::{invalid, name, status};
use crate::api::admin::network::security;

/// The default priority.
const PRIORITY: u32 = 500;

/// Parses a specification and its disks.
pub fn parse(spec: wire::VmSpec) -> Result<(VmSpec, Vec<DiskSpec>), Status> {
    let (on_isolation, on_reboot, on_crash) =
        (spec.on_isolation(), spec.on_reboot(), spec.on_crash());
    let cpu_model = cpu_model(spec.cpu_model());
    let san = super::san::parse(spec.san.unwrap_or_default())?;
    let overwrite_disks =
        matches!(&spec.boot, Some(wire::vm_spec::Boot::SelfCheck(guest)) if guest.overwrite_disks);
    let boot = match spec.boot {
        Some(wire::vm_spec::Boot::SelfCheck(_) | wire::vm_spec::Boot::Linux(_))
            if !san.is_empty() =>
        {
            return Err(invalid(
                "san: LUNs and Fibre Channel adapters need a VM that boots through firmware",
            ));
        }
        Some(wire::vm_spec::Boot::SelfCheck(guest)) => Boot::SelfCheck {
            working_set_mib: guest.working_set_mib,
            dirty_mib_s: guest.dirty_mib_s,
        },
        Some(wire::vm_spec::Boot::Linux(linux)) => Boot::Linux {
            kernel: linux.kernel,
            initrd: linux.initrd,
            cmdline: on_one_line(linux.cmdline),
        },
        Some(wire::vm_spec::Boot::Disk(disk)) => Boot::Disk(Box::new(pc(disk, san)?)),
        None => {
            return Err(invalid(
                "the VM has nothing to boot: set `boot` to a disk, a Linux kernel or the self-checking guest",
            ));
        }
    };
    if !spec.nic_slots.is_empty() && spec.nic_slots.len() != spec.nics.len() {
        return Err(invalid(
            "nic_slots: give one slot for each NIC, or omit the list",
        ));
    }
    let uuid = spec
        .uuid
        .filter(|text| !text.is_empty())
        .map(|text| text.parse::<VmUuid>());
    let uuid = uuid
        .transpose()
        .map_err(|error| invalid(format!("uuid: {error}")))?;
    let mut nic_slots = spec.nic_slots.into_iter().map(slot);
    let mut trunks = device_options::parse_trunks(&spec.nics)?.into_iter();
    let mut securities = security::parse_nics(&spec.nics)?.into_iter();
    let nic = |nic: wire::NicSpec| NicSpec {
        model: nic.model().into(),
        vlan: nic.vlan.map(narrow),
        mtu: nic.mtu.map(narrow),
        link_down: nic.link_down(),
        trunks: trunks.next().unwrap_or_default(),
        rate_bytes_s: nic.rate_bytes_s.filter(|rate| *rate != 0),
        replug: false,
        security: securities.next().unwrap_or_default(),
        guards: match nic.trusted {
            None => DefaultGuards::Unset,
            Some(true) => DefaultGuards::Trusted,
            Some(false) => DefaultGuards::Mac,
        },
        slot: nic_slots.next(),
        bridge: nic.bridge,
        mac: nic.mac,
    };
    let tags: Result<BTreeSet<Name>, Status> = spec.tags.iter().map(|tag| name(tag)).collect();
    let disks: Result<Vec<DiskSpec>, Status> = spec.disks.into_iter().map(disk).collect();
    let spec = VmSpec {
        vcpus: spec.vcpus,
        memory_mib: spec.memory_mib,
        boot,
        nics: spec.nics.into_iter().map(nic).collect(),
        priority: narrow(spec.priority.unwrap_or(PRIORITY)),
        failover: spec.failover.unwrap_or(true),
        on_isolation: match on_isolation {
            wire::OnIsolation::Freeze => OnIsolation::Freeze,
            wire::OnIsolation::RunUntilFenced => OnIsolation::RunUntilFenced,
        },
        on_reboot: on_end(on_reboot),
        on_crash: on_end(on_crash),
        downtime_max_ms: spec.downtime_max_ms,
        hot_guest: hot_guest(spec.hot_guest),
        migration_transport: transport(spec.migration_transport),
        cpu_model,
        witness: spec.witness,
        tags: tags?,
        uuid,
        scheduling: super::scheduling_policy::parse(spec.scheduling)?,
        protected: spec.protected.unwrap_or_default(),
        notes: super::printable::notes(spec.notes.unwrap_or_default())?,
        overwrite_disks,
    };
    Ok((spec, disks?))
}

/// Replaces the tabs and line ends of a kernel command line with spaces. YAML's block scalars end in a newline.
fn on_one_line(cmdline: String) -> String {
    const BREAKS: [char; 3] = ['\t', '\n', '\r'];
    if cmdline.contains(BREAKS) {
        cmdline.trim_end_matches(BREAKS).replace(BREAKS, " ")
    } else {
        cmdline
    }
}

/// Bounds the work on a request, and so must precede it. The log checks the exact limits later.
pub(in crate::api::admin) fn check_bounds(spec: &wire::VmSpec) -> Result<(), Status> {
    let refuse = |problem: String| Err(status(Code::InvalidArgument, "E-SPEC", problem));
    // The list of disks may include the NVRAM.
    if spec.nics.len() > NICS_MAX || spec.disks.len() > QEMU_DISKS_MAX + 1 {
        return refuse(format!(
            "the VM has too many devices; use at most {QEMU_DISKS_MAX} disks and {NICS_MAX} network interfaces"
        ));
    }
    // A generated address is replaced in the network configuration, which would grow if the address were shorter.
    let is_malformed = |nic: &wire::NicSpec| {
        nic.mac_generated
            && !nic.mac.is_empty()
            && parse_mac(&user_text::mac::with_colons(&nic.mac)).is_none()
    };
    match spec.nics.iter().position(is_malformed) {
        Some(number) => refuse(format!(
            "nics[{number}]: use a unicast MAC address like 52:54:00:12:34:56"
        )),
        None => Ok(()),
    }
}

/// Fills in the hardware revision if the request omits it: the VM's `current` one, or the newest that the cluster can run.
pub fn with_revision(
    mut spec: wire::VmSpec,
    state: &ClusterState,
    current: Option<&QemuConfig>,
) -> wire::VmSpec {
    if let Some(wire::vm_spec::Boot::Disk(boot)) = &mut spec.boot {
        let newest = HardwareRevision::newest_at(state.level);
        let default = current.map_or(newest, |pc| pc.hardware_revision);
        boot.hardware_revision.get_or_insert(default.into());
    }
    spec
}

/// Replaces cloud-init options with the text that they describe.
pub(in crate::api::admin) fn generate_cloud_init(spec: &mut wire::VmSpec) -> Result<(), Status> {
    if let Some(wire::vm_spec::Boot::Disk(boot)) = &mut spec.boot
        && let Some(cloud_init) = &mut boot.cloud_init
    {
        if let Some(options) = &mut cloud_init.options {
            // An entry may be a file of keys. An invalid one has passed validation because the VM already has it.
            let lines = |text: String| ssh_keys::parse(&text).unwrap_or_else(|_| vec![text]);
            let entries = std::mem::take(&mut options.ssh_keys);
            options.ssh_keys = entries.into_iter().flat_map(lines).collect();
        }
        proto::cloud_init::generate(cloud_init, &spec.nics)
            .map_err(|error| invalid(error.to_string()))?;
    }
    Ok(())
}

/// Names the remedy when only its hardware revision keeps a VM from being this large.
pub fn check_revision(spec: &VmSpec, disks: &[DiskSpec]) -> Result<(), Status> {
    let disks = disks.iter().filter(|disk| disk.bus != Bus::Nvram).count();
    let fits = |revision: HardwareRevision| {
        revision.vcpus().contains(&spec.vcpus) && disks <= revision.disks_max()
    };
    let newest = HardwareRevision::NEWEST;
    match spec.boot.pc().map(|pc| pc.hardware_revision) {
        Some(revision) if !fits(revision) && fits(newest) => Err(invalid(format!(
            "hardware revision {revision} supports {} vCPUs and {} disks; add --hardware-revision {newest}",
            revision.vcpus().end(),
            revision.disks_max()
        ))),
        _ => Ok(()),
    }
}

fn pc(boot: wire::DiskBoot, san: San) -> Result<QemuConfig, Status> {
    let revision = boot.hardware_revision.map(HardwareRevision::try_from);
    let revision = revision
        .transpose()
        .map_err(|error| invalid(error.to_string()))?;
    let cpu_flags = boot
        .cpu_flags()
        .parse::<cluster_model::replicated::state::CpuFlags>();
    Ok(QemuConfig {
        san,
        cpu_flags: cpu_flags.map_err(|error| invalid(error.to_string()))?,
        compute: super::compute::parse(boot.compute),
        nested: boot.nested(),
        network_boot: device_options::parse_network_boot(boot.network_boot())?,
        hardware_revision: revision.unwrap_or_default(),
        flash_kib: boot.flash_kib,
        smbios_serial: boot
            .smbios_serial
            .clone()
            .filter(|serial| !serial.is_empty()),
        shutdown_timeout_s: boot.shutdown_timeout_s,
        freeze_timeout_s: boot.freeze_timeout_s,
        agent_timeout_s: boot.agent_timeout_s.filter(|timeout| *timeout != 0),
        firmware: boot.firmware().into(),
        os: boot.os().into(),
        firmware_image: boot.firmware_image.as_deref().map(name).transpose()?,
        cloud_init: boot.cloud_init.map(|cloud_init| CloudInit {
            generation: cloud_init.generation.unwrap_or_default(),
            user_data: cloud_init.user_data,
            network_config: cloud_init.network_config,
        }),
        tpm: boot.tpm,
        local_time: boot.local_time,
        vsock: boot.vsock,
        cdroms: boot
            .cdroms
            .iter()
            .map(|image| name(image))
            .collect::<Result<_, _>>()?,
        cdrom_first: boot.cdrom_first,
        machine_type: boot.machine_type,
        // Without a version QEMU means the first.
        cpu: boot.cpu.map(|model| {
            if model.contains("-v") {
                model
            } else {
                format!("{model}-v1")
            }
        }),
    })
}

fn on_end(what: wire::OnEnd) -> OnEnd {
    match what {
        wire::OnEnd::Restart => OnEnd::Restart,
        wire::OnEnd::Stop => OnEnd::Stop,
    }
}

/// Parses the convergence policy. `None` inherits it.
pub fn hot_guest(what: i32) -> Option<HotGuest> {
    match wire::HotGuest::try_from(what).unwrap_or_default() {
        wire::HotGuest::Usual => None,
        wire::HotGuest::Slow => Some(HotGuest::Slow),
        wire::HotGuest::Leave => Some(HotGuest::Leave),
        wire::HotGuest::Stop => Some(HotGuest::Stop),
        wire::HotGuest::PostCopy => Some(HotGuest::PostCopy),
    }
}

/// Parses the migration transport. `None` inherits it.
pub fn transport(how: i32) -> Option<Transport> {
    match wire::Transport::try_from(how).unwrap_or_default() {
        wire::Transport::Usual => None,
        wire::Transport::Tcp => Some(Transport::Tcp),
        wire::Transport::Compression => Some(Transport::Compression),
        wire::Transport::Multichannel => Some(Transport::Multichannel),
        wire::Transport::Rdma => Some(Transport::Rdma),
    }
}

fn cpu_model(what: wire::CpuModel) -> CpuModel {
    match what {
        wire::CpuModel::Common => CpuModel::Common,
        wire::CpuModel::Host => CpuModel::Host,
    }
}

/// Parses a partial update of a VM.
pub fn change(change: &wire::VmChange) -> VmChange {
    let end = |word: Option<i32>| {
        let known = word.and_then(|word| wire::OnEnd::try_from(word).ok());
        known.map(on_end)
    };
    VmChange {
        vcpus: change.vcpus,
        memory_mib: change.memory_mib,
        priority: change.priority.map(narrow),
        failover: change.failover,
        on_reboot: end(change.on_reboot),
        on_crash: end(change.on_crash),
        downtime_max_ms: change.downtime_max_ms,
        hot_guest: hot_guest(change.hot_guest),
        migration_transport: transport(change.migration_transport),
        cpu_model: change.cpu_model.map(|_| cpu_model(change.cpu_model())),
        accept_disks: change.accept_disks,
    }
}

/// Saturates, so that the log still rejects a number that is too large.
pub fn narrow(number: u32) -> u16 {
    u16::try_from(number).unwrap_or(u16::MAX)
}

/// A number that is too large stays too large, so that the log refuses it.
fn slot(number: u32) -> u8 {
    u8::try_from(number).unwrap_or(u8::MAX)
}

fn disk(disk: wire::DiskSpec) -> Result<DiskSpec, Status> {
    let bus = disk.bus().into();
    let source = match (disk.image.as_str(), disk.existing) {
        ("", false) => DiskSource::Blank,
        ("", true) => DiskSource::Existing,
        (_, false) if disk.linked == Some(true) => DiskSource::Linked(disk.image),
        (_, false) => DiskSource::Image(disk.image),
        (_, true) => {
            return Err(invalid(format!(
                "{}:{} already exists and cannot be filled from an image",
                disk.volume, disk.path
            )));
        }
    };
    Ok(DiskSpec {
        volume: name(&disk.volume)?,
        path: disk.path,
        size_bytes: disk.size_bytes,
        source,
        bus,
        slot: disk.slot.map(slot),
        serial: disk.serial.filter(|serial| !serial.is_empty()),
        read_only: disk.read_only.unwrap_or_default(),
        limits: device_options::parse_limits(disk.limits.unwrap_or_default()),
    })
}

/// Gives a specification that was saved below level 3 the UUID that its guest saw, if its file names tell:
/// the cluster names a new VM's disks `NAME-NUMBER-DISK.raw`, and the UUID was derived from that number.
pub(in crate::api::admin) fn infer_uuid(spec: &mut wire::VmSpec) {
    let number = |disk: &wire::DiskSpec| {
        let path = cluster_model::replicated::state::first_path(&disk.path);
        let (rest, position) = path.strip_suffix(".raw")?.rsplit_once('-')?;
        position.parse::<u8>().ok()?;
        rest.rsplit_once('-')?.1.parse().ok().map(VmId)
    };
    if spec.uuid.is_none() {
        let vm = spec.disks.iter().filter_map(number).min();
        spec.uuid = vm.map(|vm| VmUuid::derived(vm).to_string());
    }
}

/// Keeps the cloud-init generation even if a request replaces the data, and the hash of an unchanged password.
pub(super) fn keep_cloud_init_identity(spec: &mut wire::VmSpec, current: &VmSpec) {
    if let Some(wire::vm_spec::Boot::Disk(boot)) = &mut spec.boot
        && let Some(cloud_init) = &mut boot.cloud_init
        && let Some(current) = current.boot.pc().and_then(|pc| pc.cloud_init.as_ref())
    {
        cloud_init.generation.get_or_insert(current.generation);
        if let Some(options) = &mut cloud_init.options {
            proto::cloud_init::password::reuse(options, &current.user_data);
        }
    }
}

/// Removes what identifies a VM from its specification, so that a copy gets an identity of its own.
pub(in crate::api::admin) fn forget_identity(spec: &mut wire::VmSpec) {
    for nic in &mut spec.nics {
        nic.mac.clear();
        // Without its addresses, the copy stays confined until it gets its own.
        if let Some(security) = &mut nic.security
            && !security.addresses.is_empty()
        {
            security.addresses.clear();
            security.guards.push(PortGuard::Ip.word().to_owned());
        }
    }
    // A static address belongs to the original.
    if let Some(wire::vm_spec::Boot::Disk(boot)) = &mut spec.boot
        && let Some(cloud_init) = &mut boot.cloud_init
    {
        cloud_init.network_config.clear();
    }
    if let Some(wire::vm_spec::Boot::Disk(boot)) = &mut spec.boot {
        boot.smbios_serial = None;
    }
    spec.witness = None;
    spec.protected = None;
    spec.san = None;
    spec.uuid = None;
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn written(spec: serde_json::Value) -> Result<(VmSpec, Vec<DiskSpec>), Status> {
        parse(serde_json::from_value(spec).expect("a spec"))
    }

    #[test]
    fn omitted_fields_get_defaults() {
        let boot = json!({"self-check": {"working_set_mib": 16}});
        let (spec, disks) =
            written(json!({"vcpus": 1, "memory_mib": 64, "boot": boot})).expect("enough");
        assert_eq!((spec.priority, spec.failover), (500, true));
        assert_eq!(spec.on_reboot, OnEnd::Restart);
        assert!(disks.is_empty() && spec.downtime_max_ms.is_none());
    }

    #[test]
    fn errors_name_the_invalid_field() {
        let boot = json!({"self-check": {}});
        let cases = [
            (json!({"vcpus": 1}), "nothing to boot"),
            (json!({"boot": boot, "tags": ["A B"]}), "A B"),
            (
                json!({"boot": boot, "disks": [{"volume": "v", "image": "/i", "existing": true}]}),
                "already exists",
            ),
        ];
        for (spec, word) in cases {
            let refused = written(spec).expect_err(word);
            assert!(refused.message().contains(word), "{refused:?}");
        }
    }

    #[test]
    fn an_old_backup_gets_the_uuid_that_its_guest_saw() {
        let inferred = |paths: &[&str]| {
            let disks = paths.iter().map(|path| wire::DiskSpec {
                path: (*path).into(),
                ..Default::default()
            });
            let mut spec = wire::VmSpec {
                disks: disks.collect(),
                ..Default::default()
            };
            infer_uuid(&mut spec);
            spec.uuid
        };
        let expected = VmUuid::derived(VmId(40)).to_string();
        assert_eq!(
            inferred(&["db-1-77-0.raw", "db-1-40-1.m90.raw"]),
            Some(expected)
        );
        assert_eq!(inferred(&["db.raw", "image-db-disk0-1234-t4.raw"]), None);
    }
}

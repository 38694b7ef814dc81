//! `clusterctl vm create`: builds a VM's configuration from options, and creates the VM.

use std::process::ExitCode;

use cluster_model::VolumeKind;
use proto::admin::vm_spec::Boot;
use proto::admin::{
    Bus, DiskBoot, DiskSpec, Firmware, HotGuest, ImageKind, LinuxBoot, NicSpec, OnEnd, OnIsolation,
    SelfCheckBoot, Transport, VmCreateRequest, VmSpec, VmStartRequest, VolumeListRequest,
};

use super::cloud_init::CloudInitArgs;
use super::devices::{self, Disk, Nic, Profile, QemuArgs, random_mac};
use super::disk_files;
use super::disk_uploads::NewVm;
use super::outcome::await_start;
use super::query::require_node;
use super::scheduling::SchedulingArgs;
use super::sizes::{parse_mib, parse_mib_u32};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::image::{self, BootDisk};
use crate::commands::volume;
use crate::output::{self, Format};
use crate::upload::{Checksum, ImageFormat, LocalImage};
use crate::value_error::ValueError;

/// `vm create`.
#[derive(Debug, clap::Args)]
#[command(
    mut_arg("address", |address| address.requires("nic")),
    mut_arg("user", |user| user.requires("login")),
    group = clap::ArgGroup::new("login").args(["ssh_key", "password_file", "ask_password"]).multiple(true),
)]
pub struct CreateArgs {
    /// The VM's name, using a-z, 0-9 and '-'.
    name: String,
    /// Number of vCPUs. Default: 1, or 2 for Windows.
    #[arg(long, value_name = "COUNT")]
    cpu: Option<u32>,
    /// Memory size, such as 512MiB or 4GiB; a plain number is MiB. Default: 1GiB, 4GiB for Windows,
    /// or 256MiB with --kernel or --self-check.
    #[arg(long, value_name = "SIZE", value_parser = parse_mib)]
    memory: Option<u64>,
    /// Boot from a cloud image or an installed system, given as a cluster image, a local file or an HTTP(S) URL.
    ///
    /// A file or URL is copied into the VM's first disk, and no other VM can use it; to share it, use `image import`. With a
    /// cluster image, the VM starts at once, and the disk is filled in the background. Without --disk, the disk has the image's size.
    #[arg(long, value_name = "IMAGE|FILE|URL")]
    image: Option<String>,
    /// Keep sharing the image, so that the disk stores only its own changes. The image then cannot be deleted until
    /// `vm unlink` or the VM's deletion. Applies to every disk that is created from an image.
    #[arg(long)]
    linked: bool,
    /// The format of the file or URL in --image, as for `image import`.
    #[arg(long, requires = "image", value_parser = image::parse_format)]
    format: Option<ImageFormat>,
    /// The checksum of the file or URL in --image: sha256:HEX or sha512:HEX.
    #[arg(long, requires = "image")]
    checksum: Option<Checksum>,
    /// Add a disk: `VOLUME:SIZE` (such as vol-a:40GiB), `VOLUME:SIZE:IMAGE`, `VOLUME:existing:FILE`
    /// or `VOLUME`. Can be repeated.
    ///
    /// `VOLUME:SIZE:IMAGE` copies an image to the disk. IMAGE is a name from `image list`, or the
    /// absolute path of a raw or qcow2 file on the nodes.
    ///
    /// `VOLUME:existing:FILE` attaches a retained file (see `volume files`). `VOLUME` alone
    /// attaches a whole device (see `volume add`).
    ///
    /// Append `,bus=virtio`, `,bus=scsi` or `,bus=sata` to any form to select the bus,
    /// `,serial=TEXT` to set the serial number, and `,read-only` to prevent writes (not on SATA).
    /// `,iops=500` and `,rate=50MB/s` set limits; see `vm set --disk-limit`.
    #[arg(long, value_parser = devices::disk)]
    disk: Vec<Disk>,
    /// Add a network interface on a network (see `network list`) or a bridge, such as prod or br0,vlan=20. Can be repeated.
    ///
    /// The full form is `NAME[,MAC][,vlan=NUMBER][,mtu=BYTES][,model=virtio|e1000e][,link=down][,trunks=10,20-29][,rate=100Mbit/s]`.
    /// For port security, add `guards=`, `addresses=` or `rules=`, with the lists of `network update`.
    /// In a cluster from `dev up`, a VM with firmware gets one on the network `nat` by default.
    #[arg(long, value_parser = devices::nic)]
    nic: Vec<Nic>,
    /// Create the VM without a network interface.
    #[arg(long, conflicts_with = "nic")]
    no_nic: bool,
    #[command(flatten)]
    pc: QemuArgs,
    #[command(flatten)]
    san: super::san::SanArgs,
    #[command(flatten)]
    cloud_init: CloudInitArgs,
    /// Boot this Linux kernel (ELF vmlinux or bzImage) directly. The path must exist on every node.
    #[arg(long)]
    kernel: Option<String>,
    /// The initramfs for --kernel.
    #[arg(long, requires = "kernel")]
    initrd: Option<String>,
    /// The kernel command line.
    #[arg(long, requires = "kernel", default_value = "console=ttyS0")]
    cmdline: String,
    /// Run Baton's self-checking test guest, which OVERWRITES its disks, instead of booting through firmware.
    #[arg(long, conflicts_with = "kernel")]
    self_check: bool,
    /// Memory that the self-checking guest writes and verifies, in MiB. Default: half of the VM's
    /// memory, at most 64.
    #[arg(long, requires = "self_check", conflicts_with = "kernel", value_parser = parse_mib_u32)]
    working_set: Option<u32>,
    /// Rate at which the self-checking guest writes memory, in MiB/s.
    #[arg(long, default_value_t = 20, value_parser = super::sizes::parse_mib_s, requires = "self_check", conflicts_with = "kernel")]
    dirty_rate: u32,
    /// Priority from 0 to 1000. VMs with a higher priority are started, migrated and kept running
    /// first.
    #[arg(long, default_value_t = 500)]
    priority: u16,
    /// Add a tag. Placement rules, backup schedules and access tokens can select VMs by tag. Can be repeated.
    #[arg(long, value_delimiter = ',')]
    tag: Vec<String>,
    /// Restart the VM on another node when its node is lost (high availability). Default: true.
    #[arg(long, value_name = "BOOL")]
    failover: Option<bool>,
    /// Protect the VM from deletion.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    protected: Option<bool>,
    #[command(flatten)]
    notes: super::notes::NotesArgs,
    /// Action when the VM's node loses its lease: freeze or run-until-fenced. Default: freeze.
    ///
    /// `run-until-fenced` keeps the VM running until the storage server rejects its I/O.
    #[arg(long = "on-lease-loss", value_name = "ACTION", value_parser = on_isolation)]
    on_isolation: Option<OnIsolation>,
    /// Action when the guest reboots: restart or stop.
    #[arg(long, value_name = "ACTION", default_value = "restart", value_parser = on_end)]
    on_reboot: OnEnd,
    /// Action when the guest or its VMM process crashes: restart or stop.
    ///
    /// A QEMU guest reports panics and watchdog expiry from hardware revision 5 on.
    #[arg(long, value_name = "ACTION", default_value = "restart", value_parser = on_end)]
    on_crash: OnEnd,
    /// Maximum downtime during live migration, in milliseconds. Default: the cluster setting.
    #[arg(long, value_parser = crate::span::millis_u32)]
    downtime_max_ms: Option<u32>,
    /// Convergence policy for a guest that writes memory faster than a migration can copy it: slow,
    /// leave, stop or post-copy. Default: the cluster setting.
    ///
    /// `slow` throttles the guest. `leave` abandons the migration. `stop` pauses the guest for up
    /// to a minute. `post-copy` switches over immediately and fetches the remaining memory on
    /// demand; until that completes, a failure of either node loses the running VM.
    #[arg(long = "convergence", value_name = "POLICY", value_parser = hot_guest)]
    hot_guest: Option<HotGuest>,
    /// Memory transport for live migration: tcp, compression, multichannel or rdma. Default: the
    /// source node's setting, then the cluster's.
    #[arg(long, value_name = "TRANSPORT", value_parser = transport)]
    migration_transport: Option<Transport>,
    /// The guest's CPU model: common, host or, for a VM with firmware, a QEMU model such as
    /// EPYC-Rome-v2.
    ///
    /// `common` provides the features shared by all nodes that may run the VM. `host` provides all
    /// features of the node where the VM starts; the VM can then migrate only to nodes with those
    /// features.
    #[arg(long, value_name = "MODEL", default_value = "common")]
    cpu_model: String,
    /// Append the self-checking guest's flushed sequence numbers to this file on the node (for
    /// tests).
    #[arg(long, requires = "self_check", conflicts_with = "kernel")]
    witness: Option<String>,
    /// Create the VM without starting it.
    #[arg(long)]
    no_start: bool,
    /// Start the VM on this node, if the node can run it. Default: the most suitable node.
    #[arg(long, value_name = "NODE", conflicts_with = "no_start")]
    on: Option<String>,
    #[command(flatten)]
    scheduling: SchedulingArgs,
}

/// Prepares a specification for a copy of the VM, by replacing or clearing everything that identifies the original.
pub(crate) fn reset_identity(spec: &mut VmSpec) {
    for nic in &mut spec.nics {
        (nic.mac, nic.mac_generated) = (random_mac(), true);
    }
    // Static addresses belong to the original.
    if let Some(Boot::Disk(disk)) = &mut spec.boot
        && let Some(cloud_init) = &mut disk.cloud_init
    {
        cloud_init.network_config.clear();
    }
    if let Some(Boot::Disk(disk)) = &mut spec.boot {
        disk.smbios_serial = None;
    }
    spec.witness = None;
    spec.uuid = None;
}

/// Builds the specification, without resolving its images yet.
fn spec(args: &CreateArgs) -> Result<VmSpec, CliError> {
    let profile = Profile::of(args.pc.os.unwrap_or_default());
    let (bus, model) = profile.devices;
    let nics: Vec<NicSpec> = args.nic.iter().map(|nic| nic.to_spec(model)).collect();
    let cloud_init = args.cloud_init.build(&nics)?;
    let disks: Vec<DiskSpec> = args.disk.iter().map(|disk| disk.to_spec(bus)).collect();
    let asks_for_pc =
        args.pc.are_given() || args.san.are_given() || args.image.is_some() || cloud_init.is_some();
    if !asks_for_pc && !args.self_check && args.kernel.is_none() && disks.is_empty() {
        return Err(CliError::Local(format!(
            "cannot create {}: it has nothing to boot; add --image, --disk or --boot network, or --self-check for the test guest",
            args.name
        )));
    }
    if asks_for_pc && args.self_check {
        return Err(CliError::Local(
            "--self-check cannot be combined with --image, firmware or cloud-init options".into(),
        ));
    }
    let is_pc = asks_for_pc || (args.kernel.is_none() && !args.self_check);
    let (vcpus, memory_mib) = if is_pc { profile.size } else { (1, 256) };
    let memory_mib = args.memory.unwrap_or(memory_mib);
    let boot = match (is_pc, &args.kernel) {
        (true, Some(_)) => {
            return Err(CliError::Local(
                "--kernel cannot be combined with --image, firmware or cloud-init options".into(),
            ));
        }
        (true, None) => Boot::Disk(DiskBoot {
            cloud_init,
            ..devices::disk_boot(&profile)
        }),
        (false, Some(kernel)) => Boot::Linux(LinuxBoot {
            kernel: kernel.clone(),
            initrd: args.initrd.clone(),
            cmdline: args.cmdline.clone(),
        }),
        (false, None) => Boot::SelfCheck(SelfCheckBoot {
            working_set_mib: args
                .working_set
                .unwrap_or((memory_mib / 2).clamp(1, 64) as u32),
            dirty_mib_s: args.dirty_rate,
            overwrite_disks: true,
        }),
    };
    let mut spec = VmSpec {
        vcpus: args.cpu.unwrap_or(vcpus),
        memory_mib,
        boot: Some(boot),
        disks,
        nics,
        priority: Some(args.priority.into()),
        failover: Some(args.failover.unwrap_or(true)),
        on_isolation: args.on_isolation.unwrap_or(OnIsolation::Freeze).into(),
        on_reboot: args.on_reboot.into(),
        on_crash: args.on_crash.into(),
        downtime_max_ms: args.downtime_max_ms,
        hot_guest: args.hot_guest.unwrap_or_default().into(),
        migration_transport: args.migration_transport.unwrap_or_default().into(),
        witness: args.witness.clone(),
        tags: args.tag.clone(),
        protected: args.protected.filter(|protected| *protected),
        ..VmSpec::default()
    };
    devices::set_cpu_model(&mut spec, &args.cpu_model)?;
    args.scheduling.apply(&mut spec);
    args.notes.apply(&mut spec)?;
    Ok(spec)
}

/// Whether one of the disks is a whole block device.
async fn has_device(connection: &mut Connection, args: &CreateArgs) -> Result<bool, CliError> {
    // A token that may not list volumes still creates VMs; the server then protects devices alone.
    let volumes = match connection.api.volume_list(VolumeListRequest {}).await {
        Err(status) if status.code() == tonic::Code::PermissionDenied => return Ok(false),
        reply => reply?.into_inner().volumes,
    };
    let mut devices = volumes
        .iter()
        .filter(|volume| VolumeKind::of(&volume.url).is_device());
    Ok(devices.any(|device| {
        args.disk
            .iter()
            .any(|disk| disk.to_spec(Bus::Virtio).volume == device.name)
    }))
}

/// Picks the firmware for an existing file or a device when no option implies one: UEFI if the file's former VM
/// left an NVRAM file, else BIOS.
async fn choose_firmware(
    c: &Context,
    connection: &mut Connection,
    args: &CreateArgs,
    on_device: bool,
    spec: &mut VmSpec,
) -> Result<(), CliError> {
    let Some(Boot::Disk(pc)) = &mut spec.boot else {
        return Ok(());
    };
    let implied = args.pc.are_given()
        || args.image.is_some()
        || pc.cloud_init.is_some()
        || spec.disks.iter().any(|disk| disk.bus() == Bus::Nvram);
    let Some(first) = spec
        .disks
        .first()
        .filter(|first| !implied && first.image.is_empty() && (first.existing || on_device))
    else {
        return Ok(());
    };
    let files = if first.existing && !on_device {
        volume::files(connection, &first.volume).await?
    } else {
        Vec::new()
    };
    let mut former = disk_files::group(files).into_values();
    let former = former.find(|vm| vm.disks.iter().any(|file| file.path == first.path));
    let note = match former.and_then(|vm| vm.nvram) {
        Some(nvram) => format!(
            "using UEFI with new NVRAM; to keep the old boot entries and TPM state, create the VM with --disk {}:existing:{},bus=nvram as well",
            first.volume, nvram.path
        ),
        None => {
            pc.set_firmware(Firmware::Bios);
            "using BIOS; for a system that was installed under UEFI, use --firmware uefi".into()
        }
    };
    if c.output == Format::Table {
        eprintln!("note: {note}");
    }
    Ok(())
}

/// Applies the hardware options of a QEMU guest, and resolves its images. Returns the file for its first disk, if any.
async fn apply_qemu_options(
    c: &Context,
    connection: &mut Connection,
    args: &CreateArgs,
    spec: &mut VmSpec,
) -> Result<Option<LocalImage>, CliError> {
    let volume = spec.disks.first().map(|disk| disk.volume.clone());
    let Ok(pc) = devices::qemu_config(spec) else {
        return Ok(None);
    };
    args.pc.apply(c, connection, pc, volume.as_deref()).await?;
    let ((bus, _), Some(text)) = (Profile::of(pc.os()).devices, &args.image) else {
        return Ok(None);
    };
    if spec
        .disks
        .first()
        .is_some_and(|first| first.existing || !first.image.is_empty())
    {
        return Err(CliError::Local(
            "--image fills the first disk, but --disk already specifies its contents".into(),
        ));
    }
    let expected = image::Expected {
        kind: ImageKind::Disk,
        format: args.format,
        checksum: args.checksum.clone(),
    };
    let contents = BootDisk::of(connection, text, &expected, volume.as_deref()).await?;
    let (volume, size_bytes) = match &contents {
        BootDisk::Image(image) => (image.volume.clone(), image.size_bytes),
        BootDisk::File(local, volume) => (volume.clone(), local.disk_bytes()),
    };
    if spec.disks.is_empty() {
        spec.disks.push(DiskSpec {
            volume,
            bus: bus.into(),
            ..DiskSpec::default()
        });
    }
    let first = &mut spec.disks[0];
    if first.size_bytes == 0 {
        first.size_bytes = size_bytes;
    }
    match contents {
        BootDisk::Image(image) => {
            first.image = image.name;
            Ok(None)
        }
        BootDisk::File(..) if args.linked => Err(CliError::Local(
            "--linked needs an image of the cluster, not a file; publish the file first: clusterctl image import".into(),
        )),
        BootDisk::File(..) if first.size_bytes < size_bytes => Err(CliError::Local(format!(
            "the disk in --image has {}, more than the {} in --disk; use a larger disk",
            output::bytes(size_bytes),
            output::bytes(first.size_bytes)
        ))),
        BootDisk::File(local, _) => Ok(Some(local.grow_to(first.size_bytes))),
    }
}

pub(super) fn transport(word: &str) -> Result<Transport, ValueError> {
    let known = Transport::of_word(word).filter(|how| *how != Transport::Usual);
    known.ok_or(ValueError::Expected(
        "tcp, compression, multichannel or rdma",
    ))
}

pub(super) fn hot_guest(word: &str) -> Result<HotGuest, ValueError> {
    let known = HotGuest::of_word(word).filter(|what| *what != HotGuest::Usual);
    known.ok_or(ValueError::Expected("slow, leave, stop or post-copy"))
}

pub(super) fn on_isolation(word: &str) -> Result<OnIsolation, ValueError> {
    OnIsolation::of_word(word).ok_or(ValueError::Expected("freeze or run-until-fenced"))
}

/// Parses `--on-reboot` and `--on-crash`.
pub(super) fn on_end(word: &str) -> Result<OnEnd, ValueError> {
    OnEnd::of_word(word).ok_or(ValueError::Expected("restart or stop"))
}

pub(super) async fn run(c: &Context, args: &CreateArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    if let Some(node) = &args.on {
        require_node(&mut connection, node).await?;
    }
    let on_device = has_device(&mut connection, args).await?;
    let mut spec = spec(args)?;
    args.san.apply(&mut spec);
    choose_firmware(c, &mut connection, args, on_device, &mut spec).await?;
    let file = apply_qemu_options(c, &mut connection, args, &mut spec).await?;
    if args.linked {
        super::image_disks::link(&mut spec)?;
    }
    if !args.no_nic {
        super::ssh::add_default_nic(&mut connection, &mut spec).await;
    }
    let has_image = file.is_some() || spec.disks.first().is_some_and(|it| !it.image.is_empty());
    let access_warning = super::ssh::access_warning(&args.name, &spec, has_image, args.no_nic);
    let guest = super::show::guest_kind(&spec);
    let created = format!("✔ created {} with {guest}", args.name);
    // Only a separate start can name a node.
    let start = !args.no_start && args.on.is_none();
    let vm = if let Some(file) = file {
        let new = NewVm {
            name: &args.name,
            spec,
            start,
            files: vec![(0, file)],
            has_device: on_device,
        };
        new.create(c, &mut connection, c.change()).await?;
        super::find(&mut connection, &args.name).await?
    } else {
        let request = VmCreateRequest {
            change: c.change(),
            name: args.name.clone(),
            spec: Some(spec),
            start,
        };
        let reply = connection.api.vm_create(request).await?.into_inner();
        reply.vm.unwrap_or_default()
    };
    for warning in &vm.warnings {
        eprintln!("warning: {}", user_text::escape::line(warning));
    }
    if let Some(warning) = access_warning {
        eprintln!("warning: {warning}");
    }
    if args.no_start {
        let vm = super::disks::await_files(c, &mut connection, vm).await?;
        let hint = format!("to start it: clusterctl vm start {}", args.name);
        return c.print(&vm, format!("{created}\n  {hint}"));
    }
    if c.output == Format::Table {
        output::text(created)?;
    }
    if let Some(node) = &args.on {
        let request = VmStartRequest {
            change: c.change_of("start"),
            name: args.name.clone(),
            node: node.clone(),
            skip_admission: false,
        };
        connection.api.vm_start(request).await?;
    }
    let preferred = args.on.as_deref().unwrap_or_default();
    await_start(c, &mut connection, &args.name, preferred).await
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proto::admin::NicModel;

    use super::*;

    fn of(line: &str) -> Result<VmSpec, CliError> {
        #[derive(Parser)]
        struct Line {
            #[command(flatten)]
            args: CreateArgs,
        }
        let line = Line::try_parse_from(line.split(' ')).map_err(CliError::local)?;
        spec(&line.args)
    }

    #[test]
    fn only_its_own_option_selects_the_test_guest() {
        assert!(
            of("x w")
                .unwrap_err()
                .to_string()
                .contains("nothing to boot")
        );
        for line in ["x w --disk v:20MiB", "x w --disk v:existing:w.raw"] {
            assert!(
                matches!(of(line).unwrap().boot, Some(Boot::Disk(_))),
                "{line}"
            );
        }
        for option in ["--working-set 1", "--dirty-rate 1", "--witness /w"] {
            let refusal = of(&format!("x w {option}")).unwrap_err().to_string();
            assert!(refusal.contains("--self-check"), "{refusal}");
            let spec = of(&format!("x w {option} --self-check")).unwrap();
            assert!(matches!(spec.boot, Some(Boot::SelfCheck(_))));
        }
    }

    #[test]
    fn tags_go_into_the_spec() {
        let spec = of("x web-1 --disk v:1MiB --tag web --tag blue").unwrap();
        assert_eq!(spec.tags, ["web", "blue"]);
        assert_eq!((spec.vcpus, spec.on_crash()), (1, OnEnd::Restart));
    }

    #[test]
    fn policies_reach_the_specification() {
        let spec =
            of("x w --self-check --failover=false --on-lease-loss run-until-fenced").unwrap();
        assert_eq!(spec.failover, Some(false));
        assert_eq!(spec.on_isolation(), OnIsolation::RunUntilFenced);
        assert_eq!(
            of("x --protected w --self-check").unwrap().protected,
            Some(true)
        );
    }

    #[test]
    fn windows_defaults_can_be_overridden() {
        let mut spec =
            of("x w --os windows-11 --disk v:64GiB --disk v:1GiB,bus=virtio --nic lan").unwrap();
        assert_eq!((spec.vcpus, spec.memory_mib), (2, 4_096));
        assert_eq!(
            (
                spec.disks[0].bus(),
                spec.disks[1].bus(),
                spec.nics[0].model()
            ),
            (Bus::Sata, Bus::Virtio, NicModel::E1000e)
        );
        let pc = devices::qemu_config(&mut spec).unwrap();
        assert!(pc.tpm && pc.local_time && pc.firmware() == Firmware::UefiSecure);
        assert!(of("x w --os windows-11 --kernel /k").is_err());
    }

    #[test]
    fn the_servers_defaults_give_the_same_vm() {
        for os in ["linux", "windows-11", "windows-2025", "other"] {
            let nic = "lan,52:54:00:00:00:07";
            let mut ours = of(&format!("x w --os {os} --disk v:1MiB --nic {nic}")).unwrap();
            devices::qemu_config(&mut ours)
                .unwrap()
                .set_os(proto::admin::Os::of_word(os).unwrap());
            let mut theirs = serde_json::from_value(serde_json::json!({
                "boot": {"disk": {"os": os}}, "os_defaults": {}, "priority": 500, "failover": true,
                "disks": [{"volume": "v", "size_bytes": 1 << 20}],
                "nics": [{"bridge": "lan", "mac": "52:54:00:00:00:07"}],
            }))
            .unwrap();
            proto::os_profile::apply(&mut theirs).unwrap();
            assert_eq!(ours, theirs);
        }
    }
}

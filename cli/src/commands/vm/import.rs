//! `clusterctl vm import`: imports VMs from libvirt, Proxmox VE, VMware and VirtualBox.
//!
//! ```text
//!  libvirt ───────────────┐
//!  proxmox ───────────────┼─► SourceVm ─► report of kept, changed and dropped settings ─► upload disks ─► create VM
//!  ova (its files) ─► ovf ┘
//! ```

mod libvirt;
mod ova;
mod ovf;
mod proxmox;
mod source_vm;
mod xml;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use proto::admin::vm_spec::Boot;
use proto::admin::{DiskBoot, DiskSpec, Firmware, ImageView, NicSpec, Os, VmSpec, VmView};

use self::ova::Package;
use self::source_vm::{Content, Nic, SourceVm, is_there, printable};
use super::{clone, devices, find};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::volume;
use crate::output::{self, Format};
use crate::upload;

/// The longest description. One with its licence in a dozen languages has a tenth of it.
const DESCRIPTION_BYTES_MAX: u64 = 4 << 20;

/// `vm import`.
#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    /// The source format.
    from: System,
    /// The VM's definition: the output of `virsh dumpxml VM`, /etc/pve/qemu-server/ID.conf, an .ova
    /// file, or an .ovf file next to its disks.
    file: PathBuf,
    /// The new VM's name. Default: the original name.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// The volume for the VM's disks. Required unless the cluster has only one.
    #[arg(long, value_name = "VOLUME")]
    volume: Option<String>,
    /// A directory with copies of the disks, under their original file names. Default: the paths in
    /// the definition, on this host.
    #[arg(long, value_name = "DIRECTORY")]
    disks: Option<PathBuf>,
    /// Map a bridge or network of the old host to one in this cluster, such as vmbr0=lan. Can be
    /// repeated. Default: the same name.
    #[arg(long, value_name = "OLD=NEW", value_parser = pair)]
    bridge: Vec<(String, String)>,
    /// Only show which settings would be kept, changed or dropped.
    #[arg(long)]
    dry_run: bool,
    /// Create the VM without starting it.
    #[arg(long)]
    no_start: bool,
}

/// The format of an imported VM definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum System {
    /// A libvirt domain XML file.
    Libvirt,
    /// A Proxmox VE .conf file.
    Proxmox,
    /// An .ova or .ovf file, as exported by VMware and VirtualBox. The disks are extracted to
    /// $TMPDIR.
    #[value(alias = "ovf")]
    Ova,
}

fn pair(text: &str) -> Result<(String, String), String> {
    let pair = text
        .split_once('=')
        .filter(|(old, new)| !old.is_empty() && !new.is_empty());
    let (old, new) = pair.ok_or("expected OLD=NEW, such as vmbr0=lan")?;
    Ok((old.to_owned(), new.to_owned()))
}

/// The text of a description.
fn text_of(from: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = from.take(DESCRIPTION_BYTES_MAX + 1).read_to_end(&mut bytes);
    if read.map_err(|error| error.to_string())? as u64 > DESCRIPTION_BYTES_MAX {
        let most = output::bytes(DESCRIPTION_BYTES_MAX);
        return Err(format!(
            "the file is too large for a VM definition (limit: {most})"
        ));
    }
    String::from_utf8(bytes).map_err(|_| "the file is not UTF-8 text".into())
}

/// The machine that a file describes, and the package that has its disks, if it is one.
fn read(args: &ImportArgs) -> Result<(SourceVm, Option<Package>), String> {
    let text = || text_of(File::open(&args.file).map_err(|error| error.to_string())?);
    let (mut found, package) = match args.from {
        System::Libvirt => (libvirt::parse(&text()?)?, None),
        System::Proxmox => (proxmox::parse(&text()?)?, None),
        System::Ova => {
            let (found, package) = Package::open(&args.file, args.disks.as_deref())?;
            (found, Some(package))
        }
    };
    found.name = args.name.clone().unwrap_or_else(|| plain(&found.name));
    found.settle(&args.bridge, args.disks.as_deref());
    Ok((found, package))
}

/// The files that its disks are filled from, in their order. Those of a package last as long as it does.
fn files(found: &SourceVm, mut package: Option<&mut Package>) -> Result<Vec<PathBuf>, String> {
    let mut files = Vec::new();
    for disk in &found.disks {
        match &disk.content {
            Content::File(file) => {
                is_there(file).map_err(|why| format!("{}: {why}", file.display()))?;
                files.push(file.clone());
            }
            Content::Packed(packed) => {
                let package = package
                    .as_mut()
                    .ok_or("the disk is not part of an OVA or OVF package")?;
                files.push(package.unpack(packed)?);
            }
            Content::Empty { .. } => {}
        }
    }
    Ok(files)
}

/// The source's UUID, unless the cluster cannot record it or another VM has it.
async fn usable_uuid(
    connection: &mut Connection,
    found: &SourceVm,
) -> Result<Option<String>, CliError> {
    if found.uuid.is_none() || !crate::operations::are_available(connection).await? {
        return Ok(None);
    }
    let has_it = |vm: &VmView| vm.spec.as_ref().is_some_and(|spec| spec.uuid == found.uuid);
    if let Some(other) = super::list(connection, "").await?.into_iter().find(has_it) {
        eprintln!(
            "warning: {} has the same UUID, so {} gets a new one",
            other.name, found.name
        );
        return Ok(None);
    }
    Ok(found.uuid.clone())
}

/// What the cluster is asked for: the machine that was found, with the disks that were brought in from its [`files`].
fn spec(found: &SourceVm, volume: &str, brought: &[ImageView]) -> VmSpec {
    let firmware = match (found.uefi, found.secure_boot) {
        (true, true) => Firmware::UefiSecure,
        (true, false) => Firmware::Uefi,
        (false, _) => Firmware::Bios,
    };
    let os = match found.os {
        source_vm::Os::Linux => Os::Linux,
        source_vm::Os::Windows11 => Os::Windows11,
        source_vm::Os::Windows2025 => Os::Windows2025,
        source_vm::Os::Other => Os::Other,
    };
    let nic = |nic: &Nic| NicSpec {
        bridge: nic.bridge.clone(),
        mac: nic.mac.clone().unwrap_or_else(devices::random_mac),
        mac_generated: nic.mac.is_none(),
        vlan: nic.vlan.map(u32::from),
        model: nic.model.into(),
        mtu: None,
    };
    let mut spec = VmSpec {
        vcpus: found.vcpus,
        memory_mib: found.memory_mib,
        boot: Some(Boot::Disk(DiskBoot {
            firmware: firmware.into(),
            os: os.into(),
            tpm: found.tpm,
            local_time: found.rtc_local,
            ..DiskBoot::default()
        })),
        disks: vec![DiskSpec::default(); brought.len()],
        nics: found.nics.iter().map(nic).collect(),
        tags: found.tags.clone(),
        ..VmSpec::default()
    };
    clone::take_disks(&mut spec, brought);
    for (place, disk) in found.disks.iter().enumerate() {
        if let Content::Empty { size_bytes } = disk.content {
            let empty = DiskSpec {
                volume: volume.to_owned(),
                size_bytes,
                ..DiskSpec::default()
            };
            spec.disks.insert(place, empty);
        }
        spec.disks[place].set_bus(disk.bus);
    }
    spec
}

/// A name as machines and tags have it here.
fn plain(name: &str) -> String {
    upload::name_of(Path::new(&name.replace(['.', '/'], "-")))
}

/// Runs the command.
///
/// # Errors
/// When the description or a disk cannot be read, or what the node refused.
pub async fn run(c: &Context, args: ImportArgs) -> Result<ExitCode, CliError> {
    let refused =
        |why: String| CliError::Local(format!("{}: {}", args.file.display(), printable(&why)));
    let (found, mut package) = read(&args).map_err(refused)?;
    super::require_name(&found.name, "give one with --name")?;
    if args.dry_run {
        match c.output {
            Format::Json => output::json(&found)?,
            Format::Table => output::text(found.tell())?,
        }
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("{}", found.tell());
    let mut connection = c.connect().await?;
    if find(&mut connection, &found.name).await.is_ok() {
        return Err(CliError::Local(format!(
            "a VM named {} already exists; choose another name with --name",
            found.name
        )));
    }
    let volume = match args.volume {
        Some(volume) => volume,
        None => volume::only_one(&mut connection).await?,
    };
    let uuid = usable_uuid(&mut connection, &found).await?;
    let files = files(&found, package.as_mut()).map_err(refused)?;
    let files = files.into_iter().map(|file| (file, volume.clone()));
    let disks = upload::disks(c, &mut connection, &found.name, files).await?;
    let spec = VmSpec {
        uuid,
        ..spec(&found, &volume, &disks)
    };
    let machine = (found.name.as_str(), spec, !args.no_start);
    clone::make(c, &mut connection, machine, &disks).await
}

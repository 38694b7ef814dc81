//! The options and the help of `vm import`.

use std::path::PathBuf;

use super::hyperv;
use super::source_vm::Os;
use crate::value_error::ValueError;

/// `vm import`.
#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    /// The source format.
    pub(super) from: System,
    /// The VM's definition: the output of `virsh dumpxml VM`, /etc/pve/qemu-server/ID.conf, an .ova
    /// or .ovf file, a .vmx file or its directory, or the JSON file of a Hyper-V VM.
    pub(super) file: PathBuf,
    /// The new VM's name. Default: the original name.
    #[arg(long, value_name = "NAME")]
    pub(super) name: Option<String>,
    /// The volume for the VM's disks. Required unless the cluster has only one.
    #[arg(long, value_name = "VOLUME")]
    pub(super) volume: Option<String>,
    /// A directory with copies of the disks, under their original file or volume names. Default: the
    /// paths in the definition for libvirt and Proxmox VE, and otherwise the definition's directory.
    #[arg(long, value_name = "DIRECTORY")]
    pub(super) disks: Option<PathBuf>,
    /// Read one disk from a file, such as scsi1=/srv/data.qcow2. SOURCE is the disk's name in the
    /// report, or its original path or volume. Can be repeated.
    #[arg(long, value_name = "SOURCE=FILE", value_parser = |text: &str| pair(text, "SOURCE=FILE, such as scsi1=data.qcow2"))]
    pub(super) disk: Vec<(String, String)>,
    /// Import the VM without this disk. Can be repeated.
    #[arg(long, value_name = "SOURCE")]
    pub(super) skip_disk: Vec<String>,
    /// Map a bridge, network or MAC address of the original to a network or bridge in this cluster,
    /// such as vmbr0=lan. Can be repeated. Default: the same name.
    #[arg(long, value_name = "OLD=NEW", value_parser = |text: &str| pair(text, "OLD=NEW, such as vmbr0=lan"))]
    pub(super) bridge: Vec<(String, String)>,
    /// The guest operating system. Default: as in the definition.
    #[arg(long)]
    pub(super) os: Option<Os>,
    /// Only show which settings would be kept, changed or dropped, and check the disks and whether
    /// the cluster would accept the VM.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Create the VM without starting it.
    #[arg(long)]
    pub(super) no_start: bool,
}

/// The format of an imported VM definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum System {
    /// A libvirt domain XML file.
    Libvirt,
    /// A Proxmox VE .conf file.
    Proxmox,
    /// An .ova or .ovf file, as exported by VMware, VirtualBox and oVirt. The disks are extracted to
    /// $TMPDIR.
    Ova,
    /// A VMware .vmx file, or its directory.
    Vmx,
    /// The JSON file that the PowerShell command below writes on a Hyper-V host.
    Hyperv,
}

pub(crate) const EXAMPLES: &str = "Examples:
  clusterctl vm import libvirt web.xml --dry-run
  clusterctl vm import proxmox 100.conf --disks /srv/copies --bridge vmbr0=prod
  clusterctl vm import ova appliance.ova --volume vol-a
  clusterctl vm import vmx /srv/copies/mail --bridge 'VM Network=prod'
  clusterctl vm import hyperv app.json --disks /srv/copies --os windows-2025";

/// The end of the command's `--help`.
pub(crate) fn examples() -> String {
    let command: Vec<String> = hyperv::COMMAND
        .lines()
        .map(|line| format!("  {line}"))
        .collect();
    format!(
        "{EXAMPLES}

To write app.json, run this in PowerShell on the Hyper-V host:
{}",
        command.join("\n")
    )
}

fn pair(text: &str, expected: &'static str) -> Result<(String, String), ValueError> {
    let pair = text
        .split_once('=')
        .filter(|(old, new)| !old.is_empty() && !new.is_empty());
    let (old, new) = pair.ok_or(ValueError::Expected(expected))?;
    Ok((old.to_owned(), new.to_owned()))
}

//! `clusterctl vm import`: imports VMs from libvirt, Proxmox VE, VMware, Hyper-V, VirtualBox and oVirt.
//!
//! ```text
//!  definition ─► Setting tree ─► SourceVm ─► find disks, map networks ─► validate ─► report ─► upload disks ─► create VM
//!                     └─ whatever the importer did not read ─────────────────────────┘
//! ```

mod args;
mod cluster;
mod create;
mod detect;
mod disk_files;
mod encoding;
mod error;
mod hyperv;
mod libvirt;
mod networks;
mod ova;
mod ovf;
mod proxmox;
mod report;
mod settings;
pub(crate) mod source_vm;
#[cfg(test)]
mod tests;
mod tuning;
mod vmx;
mod xml;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

pub use self::args::ImportArgs;
use self::args::System;
pub(super) use self::args::{EXAMPLES, examples};
use self::error::ImportError;
use self::ova::Package;
use self::report::printable;
use self::source_vm::{Content, SourceVm, plain};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::volume;
use crate::output::{self, Format};

/// The longest definition. One with its licence in a dozen languages has a tenth of it.
const DEFINITION_BYTES_MAX: u64 = 4 << 20;
/// The bytes that are read to recognize a file's format.
const HEAD_BYTES: u64 = 64 << 10;

/// Reads a definition, within its size limit.
fn bytes_of(from: impl Read) -> Result<Vec<u8>, ImportError> {
    let mut bytes = Vec::new();
    if from
        .take(DEFINITION_BYTES_MAX + 1)
        .read_to_end(&mut bytes)? as u64
        > DEFINITION_BYTES_MAX
    {
        let limit = output::bytes(DEFINITION_BYTES_MAX);
        return Err(ImportError::Malformed(format!(
            "the file is too large for a VM definition (limit: {limit})"
        )));
    }
    Ok(bytes)
}

fn decode(bytes: &[u8]) -> Result<String, ImportError> {
    // oVirt pads its descriptors with zeros. In UTF-16, the last zero is part of a character.
    let padding = bytes.iter().rev().take_while(|byte| **byte == 0).count();
    let is_utf16 = bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff");
    let bytes = &bytes[..bytes.len() - if is_utf16 { 0 } else { padding }];
    encoding::decode(bytes)
}

impl System {
    fn parse(self, bytes: &[u8]) -> Result<SourceVm, ImportError> {
        match self {
            System::Libvirt => libvirt::parse(&decode(bytes)?),
            System::Proxmox => proxmox::parse(&decode(bytes)?),
            System::Ova => ovf::parse(&decode(bytes)?),
            System::Vmx => vmx::parse(&decode(bytes)?),
            System::Hyperv => hyperv::parse(&decode(bytes)?),
        }
    }

    fn ending(self) -> &'static str {
        match self {
            System::Libvirt => "xml",
            System::Proxmox => "conf",
            System::Ova => "ovf",
            System::Vmx => "vmx",
            System::Hyperv => "json",
        }
    }
}

/// A VM whose definition was read, and whose disks were looked for.
#[derive(Debug)]
struct Import {
    vm: SourceVm,
    package: Option<Package>,
    /// An error for each disk that is not on this host.
    missing: Vec<ImportError>,
}

impl Import {
    fn read(args: &ImportArgs) -> Result<Import, ImportError> {
        let file = if args.file.is_dir() {
            detect::definition_in(&args.file, args.from.ending())?
        } else {
            args.file.clone()
        };
        let (mut vm, package) = parse(args, &file).map_err(|error| {
            let mut head = Vec::new();
            // A pipe cannot be read again.
            let reopened = file.is_file().then(|| File::open(&file));
            let _ = reopened.map(|it| it?.take(HEAD_BYTES).read_to_end(&mut head));
            detect::other_format(&file, &head, args.from).unwrap_or(error)
        })?;
        complete(&mut vm, args, &file);
        let is_beside = matches!(args.from, System::Vmx | System::Hyperv);
        let choices = disk_files::Choices {
            directory: args
                .disks
                .as_deref()
                .or(file.parent().filter(|_| is_beside)),
            files: &args.disk,
            skipped: &args.skip_disk,
        };
        disk_files::resolve(&mut vm, choices)?;
        let mut missing = disk_files::inspect(&mut vm)?;
        if let Some(package) = &package {
            missing.extend(package.inspect(&mut vm)?);
        }
        Ok(Import {
            vm,
            package,
            missing,
        })
    }

    /// Returns the file of each disk that has one. Those of a package are extracted, and last as long as this does.
    fn files(&mut self) -> Result<Vec<(usize, PathBuf)>, ImportError> {
        let mut files = Vec::new();
        for (number, disk) in self.vm.disks.iter().enumerate() {
            match (&disk.content, &mut self.package) {
                (Content::File(file), _) => files.push((number, file.clone())),
                (Content::Packed(packed), Some(package)) => {
                    files.push((number, package.unpack(packed)?))
                }
                (Content::Packed(_), None) => return Err(ImportError::Missing("package")),
                (Content::Empty { .. }, _) => {}
            }
        }
        Ok(files)
    }

    /// Extracts the file of each CD.
    fn cd_files(&mut self) -> Result<Vec<PathBuf>, ImportError> {
        let Some(package) = &mut self.package else {
            return Ok(Vec::new());
        };
        self.vm
            .cd_files
            .iter()
            .map(|it| package.unpack(it))
            .collect()
    }
}

fn parse(args: &ImportArgs, file: &Path) -> Result<(SourceVm, Option<Package>), ImportError> {
    if args.from == System::Ova {
        let (vm, package) = Package::open(file, args.disks.as_deref())?;
        return Ok((vm, Some(package)));
    }
    Ok((args.from.parse(&bytes_of(File::open(file)?)?)?, None))
}

/// Applies `--name` and `--os`, and notes what differs whatever the source is.
fn complete(vm: &mut SourceVm, args: &ImportArgs, file: &Path) {
    let original = std::mem::take(&mut vm.name);
    vm.name = match (&args.name, original.is_empty()) {
        (Some(name), _) => name.clone(),
        (None, false) => plain(&original),
        // Proxmox VE names the file after the VM's number.
        (None, true) => match plain(&file.file_stem().unwrap_or_default().to_string_lossy()) {
            number if number.parse::<u32>().is_ok() => format!("vm-{number}"),
            name => name,
        },
    };
    if args.name.is_none() && vm.name != original {
        vm.changed.push(if original.is_empty() {
            format!(
                "the VM has no name, and is named {} after its file (--name)",
                vm.name
            )
        } else {
            format!("the name {original} becomes {} (--name)", vm.name)
        });
    }
    vm.os = args.os.unwrap_or(vm.os);
    if args.from == System::Hyperv && args.os.is_none() {
        vm.unchecked.push(
            "the guest OS: Hyper-V does not record it, so it is guessed from the Secure Boot settings (--os)".into(),
        );
    }
    if vm.rtc_follows_os {
        vm.rtc_local = vm.os.is_windows();
    }
    if vm.uefi {
        vm.changed.push(
            "UEFI variables are not imported: the VM boots from \\EFI\\BOOT\\BOOTX64.EFI".into(),
        );
    }
    if vm.tpm {
        vm.changed.push(
            "the TPM state is not imported: have the recovery keys of encrypted disks ready".into(),
        );
    }
}

pub async fn run(c: &Context, args: ImportArgs) -> Result<ExitCode, CliError> {
    let refused = |why: ImportError| {
        CliError::Local(format!(
            "{}: {}",
            args.file.display(),
            printable(&why.to_string())
        ))
    };
    let mut import = Import::read(&args).map_err(refused)?;
    super::checks::require_name(&import.vm.name, "give one with --name")?;
    let connected = async {
        let mut connection = c.connect().await?;
        Ok::<_, CliError>((cluster::networks(&mut connection).await?, connection))
    };
    let connected = connected.await;
    let networks = connected.as_ref().map_or(&[][..], |(networks, _)| networks);
    networks::map(&mut import.vm, &args.bridge, networks).map_err(refused)?;
    let mut connection = match connected {
        Ok((_, connection)) => connection,
        Err(error) if args.dry_run => return print_dry_run(c, import, Some(&error)),
        Err(error) => return Err(error),
    };
    let volume = validate(c, &mut connection, &mut import.vm, &args).await;
    if args.dry_run {
        // These refusals do not depend on the VM.
        let is_no_verdict = |error: &CliError| matches!(error, CliError::Refused { code, .. } if code == "E-DENIED" || code == "E-NOQUORUM");
        return match volume {
            Err(error) if is_no_verdict(&error) => print_dry_run(c, import, Some(&error)),
            verdict => print_dry_run(c, import, None).and_then(|code| verdict.map(|_| code)),
        };
    }
    eprintln!("{}", import.vm.report());
    let volume = volume?;
    if let Some(missing) = import.missing.drain(..).next() {
        return Err(refused(missing));
    }
    let files = import.files().map_err(refused)?;
    let cd_files = import.cd_files().map_err(refused)?;
    create::inspect_extracted(&import.vm, &files)?;
    create::upload_cds(c, &mut connection, &mut import.vm, (&volume, &cd_files)).await?;
    create::run(
        c,
        &mut connection,
        &import.vm,
        (&volume, &files),
        !args.no_start,
    )
    .await
}

/// Checks that the cluster would create the VM, and returns the volume for its disks.
async fn validate(
    c: &Context,
    connection: &mut Connection,
    vm: &mut SourceVm,
    args: &ImportArgs,
) -> Result<String, CliError> {
    let volume = match &args.volume {
        Some(volume) => volume.clone(),
        None => volume::default_volume(connection).await?,
    };
    cluster::validate(c, connection, vm, (&volume, !args.no_start)).await?;
    Ok(volume)
}

/// Prints the report. `unasked` is the reason why the cluster could not validate the VM.
fn print_dry_run(
    c: &Context,
    import: Import,
    unasked: Option<&CliError>,
) -> Result<ExitCode, CliError> {
    let Import {
        mut vm, missing, ..
    } = import;
    if let Some(cause) = unasked.map(CliError::to_string) {
        let cause = cause.lines().next().unwrap_or_default();
        vm.unchecked
            .push(format!("whether the cluster accepts the VM: {cause}"));
    }
    vm.unchecked.extend(missing.iter().map(|error| match error {
        ImportError::Disk { disk, problem } => format!("disk {disk} {problem}"),
        other => other.to_string(),
    }));
    if vm
        .disks
        .iter()
        .any(|disk| matches!(disk.content, Content::Packed(_)))
    {
        vm.unchecked.push(
            "the contents of the package's disks, which are verified when they are extracted"
                .into(),
        );
    }
    if !vm.cd_files.is_empty() {
        vm.unchecked
            .push("the contents of the package's CDs, and whether you may import images".into());
    }
    match c.output {
        Format::Json => output::json(&vm)?,
        Format::Table => output::text(vm.report())?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the report of each importer that accepts a definition. Reads no files.
pub(crate) fn reports(definition: &[u8]) -> Vec<String> {
    let systems = <System as clap::ValueEnum>::value_variants().iter();
    let reports = systems.filter_map(|system| {
        let mut vm = system.parse(definition).ok()?;
        networks::map(&mut vm, &[], &[]).ok()?;
        Some(vm.report())
    });
    reports.collect()
}

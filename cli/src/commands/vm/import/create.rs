//! Uploads the disks and CDs of an imported VM, and creates it.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use proto::admin::{ImageKind, VmImportRequest};

use super::report::printable;
use super::source_vm::{Content, Disk, SourceVm};
use super::{cluster, disk_files};
use crate::client::{self, CliError, Connection};
use crate::commands::image;
use crate::commands::vm::clone;
use crate::upload::{self, DiskSource, ImageFormat, LocalImage};
use crate::{Context, operations};

/// The format level that introduced the operation.
const LEVEL: u32 = 4;

/// The cluster ends the operation after this long without a report.
const CLIENT_TIMEOUT_S: u32 = 60;

/// Creates the VM. `files` has the number and the file of each disk that is not blank.
pub(super) async fn run(
    c: &Context,
    connection: &mut Connection,
    vm: &SourceVm,
    (volume, files): (&str, &[(usize, PathBuf)]),
    start: bool,
) -> Result<ExitCode, CliError> {
    // A VM with only blank disks is created in one request at every level.
    if files.is_empty() || !operations::has_level(connection, LEVEL).await? {
        return create_in_steps(c, connection, vm, (volume, files), start).await;
    }
    let mut spec = cluster::spec(vm, volume);
    let sizes = spec.disks.iter().map(|disk| disk.size_bytes);
    let mut disks: Vec<_> = sizes
        .map(|size_bytes| DiskSource::Blank { size_bytes })
        .collect();
    for (position, (number, file)) in files.iter().enumerate() {
        let local = open(&vm.disks[*number], file)?;
        let warnings = local.warnings(position == 0);
        warnings.into_iter().for_each(client::warn);
        if let Content::Packed(_) = vm.disks[*number].content {
            // An open file stays readable, and one that was converted makes room for the next.
            std::fs::remove_file(file)?;
        }
        spec.disks[*number].size_bytes = local.disk_bytes();
        disks[*number] = DiskSource::File(local.into());
    }
    let request = VmImportRequest {
        // Each run uploads everything, because nothing shows whether the source VM has run since the last one.
        change: c.change_of(&format!("import-{:08x}", rand::random::<u32>())),
        name: vm.name.clone(),
        spec: Some(spec),
        start,
        client_key: operations::client_key(&vm.name),
        data_bytes: DiskSource::data_bytes(&disks, connection, volume).await?,
    };
    let started = connection.operations.vm_import(request).await?.into_inner();
    // Slow storage may accept no data for longer than the timeout.
    let heartbeats = operations::keep_alive(connection.clone(), &started, CLIENT_TIMEOUT_S);
    tokio::select! {
        ended = operations::upload(c, connection, started.clone(), &disks) => ended?,
        never = heartbeats => match never {},
    };
    drop(disks);
    clone::show_created(c, connection, &vm.name, start).await
}

/// Checks the disks that were extracted from a package, as the others were before the report.
pub(super) fn inspect_extracted(vm: &SourceVm, files: &[(usize, PathBuf)]) -> Result<(), CliError> {
    for (number, file) in files {
        if let Content::Packed(_) = vm.disks[*number].content {
            upload::inspect(file, vm.disks[*number].format)?;
        }
    }
    Ok(())
}

/// Stores the extracted CDs as images, and inserts them. The VM does without one that is no ISO image, or that the
/// caller may not import.
pub(super) async fn upload_cds(
    c: &Context,
    connection: &mut Connection,
    vm: &mut SourceVm,
    (volume, files): (&str, &[PathBuf]),
) -> Result<(), CliError> {
    for (packed, file) in vm.cd_files.iter().zip(files) {
        let name = printable(&packed.name);
        let opened = LocalImage::open_as(file, Some(ImageFormat::Raw));
        if let Err(why) = opened.map_or(Err("is not an ISO image"), |it| it.is(ImageKind::Iso)) {
            client::warn(format!("the CD {name} is dropped, because it {why}"));
            continue;
        }
        match image::import_extracted_iso(c, connection, file, &name, volume).await {
            Ok(image) => {
                eprintln!("imported {name} as image {}", image.name);
                vm.cd_images.push(image.name);
            }
            Err(CliError::Refused { code, .. }) if code == "E-DENIED" => client::warn(format!(
                "the CD {name} is dropped, because you may not import images; have an administrator import it, and run: clusterctl vm set {} --cdrom IMAGE",
                vm.name
            )),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn open(disk: &Disk, file: &Path) -> Result<LocalImage, CliError> {
    let local = LocalImage::open_as(file, disk.format)?;
    Ok(match &disk.content {
        // An OVF package may hold only the beginning of a disk.
        Content::Packed(packed) => local.grow_to(disk_files::rounded(packed.size_bytes)),
        Content::File(_) | Content::Empty { .. } => local,
    })
}

/// Uploads each disk, and then creates the VM. If this process is killed, the complete disks remain as kept files.
async fn create_in_steps(
    c: &Context,
    connection: &mut Connection,
    vm: &SourceVm,
    (volume, files): (&str, &[(usize, PathBuf)]),
    start: bool,
) -> Result<ExitCode, CliError> {
    let source = |(number, file): &(usize, PathBuf)| {
        let local = open(&vm.disks[*number], file)?;
        Ok((DiskSource::File(local.into()), volume.to_owned()))
    };
    let uploaded = upload::sources(c, connection, &vm.name, files.iter().map(source)).await?;
    let mut spec = cluster::spec(vm, volume);
    for ((number, _), image) in files.iter().zip(&uploaded) {
        let disk = &mut spec.disks[*number];
        (disk.path, disk.size_bytes, disk.existing) = (image.path.clone(), image.size_bytes, true);
    }
    clone::create_with_disks(c, connection, (&vm.name, spec, start), &uploaded).await
}

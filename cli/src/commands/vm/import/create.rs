//! Uploads the disks and CDs of an imported VM, and creates it.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use proto::admin::ImageKind;

use super::report::printable;
use super::source_vm::{Content, Disk, SourceVm};
use super::{cluster, disk_files};
use crate::Context;
use crate::client::{self, CliError, Connection};
use crate::commands::image;
use crate::commands::vm::clone;
use crate::commands::vm::disk_uploads::NewVm;
use crate::upload::{self, ImageFormat, LocalImage};

/// Creates the VM. `files` has the number and the file of each disk that is not blank.
pub(super) async fn run(
    c: &Context,
    connection: &mut Connection,
    vm: &SourceVm,
    (volume, files): (&str, &[(usize, PathBuf)]),
    start: bool,
) -> Result<ExitCode, CliError> {
    let mut opened = Vec::new();
    for (number, file) in files {
        opened.push((*number, open(&vm.disks[*number], file)?));
        if let Content::Packed(_) = vm.disks[*number].content {
            // An open file stays readable, and one that was converted makes room for the next.
            std::fs::remove_file(file)?;
        }
    }
    let new = NewVm {
        name: &vm.name,
        spec: cluster::spec(vm, volume),
        start,
        files: opened,
        has_device: false,
    };
    // Each run uploads everything, because nothing shows whether the source VM has run since the last one.
    let change = c.change_of(&format!("import-{:08x}", rand::random::<u32>()));
    new.create(c, connection, change).await?;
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

/// Stores the extracted CDs as private images, and inserts them. The VM does without one that is no ISO image, or that the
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
            Ok(image) => vm.cd_images.push(image.name),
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
    let local = match &disk.content {
        // An OVF package may hold only the beginning of a disk.
        Content::Packed(packed) => local.grow_to(disk_files::rounded(packed.size_bytes)),
        Content::File(_) | Content::Empty { .. } => local,
    };
    local.check_length()?;
    Ok(local)
}

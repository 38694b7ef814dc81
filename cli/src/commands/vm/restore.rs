//! `clusterctl vm restore`: creates a VM from a backup on a volume or in a local directory.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use proto::admin::{OperationView, VmRestoreRequest};
use vm_backup::{BackupError, DiskBackup, Manifest, Repository};

use super::clone;
use crate::client::{CliError, Connection};
use crate::compat::restore::restore_in_steps;
use crate::upload::{DiskSource, LocalImage};
use crate::{Context, backup_directory, operations};

/// `vm restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl vm restore db-20261224020000123 --from-volume backups
  clusterctl vm restore /srv/backups/db-20261224020000123.json --name db-copy --no-start")]
pub struct RestoreArgs {
    /// The backup's .json file, or its name with --from-volume.
    backup: PathBuf,
    /// The volume that holds the backup, or the URL of another cluster's volume.
    #[arg(long, value_name = "VOLUME")]
    from_volume: Option<String>,
    /// The VM's name. Under a new name, it gets a new UUID and MAC addresses. Default: the name in the backup.
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// The volume for all disks. Default: the volumes named in the backup.
    #[arg(long, value_name = "VOLUME")]
    pub(crate) volume: Option<String>,
    /// Do not start the VM.
    #[arg(long)]
    pub(crate) no_start: bool,
}

/// Restores the backup, and waits until the VM is running.
pub async fn run(c: &Context, args: RestoreArgs) -> Result<ExitCode, CliError> {
    if let Some(name) = &args.name {
        super::require_name(name, "give one with --name")?;
    }
    let mut request = VmRestoreRequest {
        change: c.change(),
        backup: args.backup.to_string_lossy().into_owned(),
        from: args.from_volume.clone().unwrap_or_default(),
        name: args.name.clone().unwrap_or_default(),
        volume: args.volume.clone().unwrap_or_default(),
        start: !args.no_start,
        ..VmRestoreRequest::default()
    };
    if !request.from.is_empty() {
        let mut connection = c.connect().await?;
        let started = start(&mut connection, request).await?;
        return clone::await_creation(c, &mut connection, started, !args.no_start).await;
    }
    let (manifest, disks) = open(&args.backup).await?;
    let mut connection = c.connect().await?;
    if !operations::are_available(&mut connection).await? {
        return restore_in_steps(c, &mut connection, args, manifest, disks).await;
    }
    request.manifest_json = serde_json::to_string(&manifest)?;
    request.backup = manifest.name;
    let identity = (
        &request.manifest_json,
        &request.name,
        &request.volume,
        request.start,
    );
    request.client_key = operations::client_key(&identity);
    let started = start(&mut connection, request).await?;
    let ended = operations::upload(c, &mut connection, started, &disks).await?;
    clone::show_created(c, &mut connection, &ended.vm, !args.no_start).await
}

async fn start(
    connection: &mut Connection,
    request: VmRestoreRequest,
) -> Result<OperationView, CliError> {
    let started = connection
        .operations
        .vm_restore(request)
        .await?
        .into_inner();
    operations::print_warnings(&started);
    Ok(started)
}

/// Opens a local backup, and checks everything that can be checked without reading its data.
async fn open(file: &Path) -> Result<(Manifest, Vec<DiskSource>), CliError> {
    if file.is_dir() {
        return Err(CliError::Local(format!(
            "{0} is a directory; choose a backup in it: clusterctl backup list --dir {0}",
            file.display()
        )));
    }
    let with_extension = format!("{}.json", file.display());
    let path = file
        .canonicalize()
        .or_else(|_| Path::new(&with_extension).canonicalize());
    let path = path.map_err(|error| {
        CliError::Local(format!(
            "cannot open {}: {error}; for a backup on a volume, add --from-volume",
            file.display()
        ))
    })?;
    let directory = path.parent().unwrap_or(Path::new("/"));
    let repository = Arc::new(backup_directory::open(directory));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let manifest = repository.manifest_in(&name).await?;
    repository.files().await?.check_files(&manifest)?;
    let mut disks = Vec::new();
    for disk in &manifest.disks {
        disks.push(open_disk(&repository, directory, disk).await?);
    }
    Ok((manifest, disks))
}

async fn open_disk(
    repository: &Arc<Repository>,
    directory: &Path,
    disk: &DiskBackup,
) -> Result<DiskSource, CliError> {
    let checked = async { repository.open(disk).await?.check_tables().await };
    match checked.await {
        Ok(()) => Ok(DiskSource::Backup(repository.clone(), disk.clone())),
        // Without a checksum, a file that qemu-img has compressed or rebased is as good as the original.
        Err(BackupError::Converted { .. }) if disk.layer.checksum.is_none() => Ok(
            DiskSource::File(LocalImage::open(&directory.join(&disk.layer.file))?.into()),
        ),
        Err(error) => Err(error.into()),
    }
}

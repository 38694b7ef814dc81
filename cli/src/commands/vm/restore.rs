//! `clusterctl vm restore`: restores a backup from a volume or a local directory, as a new VM or in place.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use proto::admin::{OperationView, TrashedFile, VmRestoreRequest};
use vm_backup::{BackupError, BackupKey, DiskBackup, Manifest, Repository};

use super::clone;
use crate::client::{CliError, Connection};
use crate::commands::volume::trash;
use crate::upload::{DiskSource, LocalImage};
use crate::{Context, backup_directory, operations, output};

/// `vm restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl vm restore db-20261224020000123 --from-volume backups
  clusterctl vm restore db-20261224020000123 --from-volume backups --in-place
  clusterctl vm restore /srv/backups/db-20261224020000123.json --name db-copy --no-start")]
pub struct RestoreArgs {
    /// The backup's .json file, or its name with --from-volume.
    backup: PathBuf,
    /// The volume that holds the backup, or the URL of another cluster's volume.
    #[arg(long, value_name = "VOLUME")]
    from_volume: Option<String>,
    /// The VM's name. A new VM with another name than in the backup gets a new UUID and MAC addresses. Default: the name in the backup.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// The volume for all disks. Default: the volumes named in the backup, or with --in-place the VM's own.
    #[arg(long = "to-volume", value_name = "VOLUME")]
    volume: Option<String>,
    /// Do not start the VM.
    #[arg(long)]
    no_start: bool,
    /// Replace the disks and hardware of the existing, stopped VM. It keeps its identity, and its disks go to the trash.
    #[arg(long)]
    in_place: bool,
    /// Keep the NICs connected, and keep all tags, although the original VM still exists. Default: such a copy is
    /// disconnected, and has only the tags of teams.
    #[arg(long, conflicts_with = "in_place")]
    connect: bool,
    /// The key of an encrypted backup. A backup on a volume needs none if the cluster stores its key.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Also use the space that is reserved for guests and the trash. A full volume pauses its guests, and loses its trash. Administrators only.
    #[arg(long)]
    skip_space_check: bool,
}

/// Restores the backup, and waits until the VM is running.
pub async fn run(c: &Context, args: RestoreArgs) -> Result<ExitCode, CliError> {
    if let Some(name) = &args.name {
        super::checks::require_name(name, "give one with --name")?;
    }
    let key = args
        .key_file
        .as_deref()
        .map(backup_directory::read_key)
        .transpose()?;
    let mut request = VmRestoreRequest {
        change: c.change(),
        backup: args.backup.to_string_lossy().into_owned(),
        from: args.from_volume.clone().unwrap_or_default(),
        name: args.name.clone().unwrap_or_default(),
        volume: args.volume.clone().unwrap_or_default(),
        start: !args.no_start,
        in_place: args.in_place,
        skip_space_check: args.skip_space_check,
        connect: args.connect,
        ..VmRestoreRequest::default()
    };
    if !request.from.is_empty() {
        let mut connection = c.connect().await?;
        let vm = vm_backup::split_name(request.backup.trim_end_matches(".json"));
        if !confirm(c, &args, vm.map_or("the VM", |(vm, _)| vm))? {
            return Ok(ExitCode::FAILURE);
        }
        request.backup_key = key.map(|key| key.passphrase()).unwrap_or_default();
        let started = start(&mut connection, request).await?;
        if c.no_wait && operations::is_open(&started) {
            return c.print(&started, operations::started(&started));
        }
        let ended = operations::wait(&mut connection, started, operations::timeout(c)).await?;
        return show_restored(c, &mut connection, &args, &ended.vm).await;
    }
    let (manifest, disks) = open(&args.backup, key).await?;
    let mut connection = c.connect().await?;
    if !confirm(c, &args, &manifest.vm)? {
        return Ok(ExitCode::FAILURE);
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
    show_restored(c, &mut connection, &args, &ended.vm).await
}

/// Asks before a restore in place. `saved_name` is the VM's name in the backup.
fn confirm(c: &Context, args: &RestoreArgs, saved_name: &str) -> Result<bool, CliError> {
    let name = args.name.as_deref().unwrap_or(saved_name);
    let question = format!("Replace the disks and snapshots of {name} with the backup's disks?");
    Ok(!args.in_place || output::confirm(c.yes, &question)?)
}

async fn show_restored(
    c: &Context,
    connection: &mut Connection,
    args: &RestoreArgs,
    name: &str,
) -> Result<ExitCode, CliError> {
    if !args.in_place {
        return clone::show_created(c, connection, name, !args.no_start).await;
    }
    let is_replaced = |file: &TrashedFile| file.vm == name && file.reason == "disk-replaced";
    if trash::time_left(connection, is_replaced).await.is_some() {
        eprintln!(
            "note: the previous disks are in the trash; to undo the restore, stop {name} and run: clusterctl volume trash restore --vm {name}"
        );
    }
    if !args.no_start {
        return clone::show_created(c, connection, name, true).await;
    }
    let words = format!("✔ restored {name}; to start it: clusterctl vm start {name}");
    c.print(&super::find(connection, name).await?, words)
}

async fn start(
    connection: &mut Connection,
    request: VmRestoreRequest,
) -> Result<OperationView, CliError> {
    let reply = connection.operations.vm_restore(request).await;
    let mut reply = reply.map_err(CliError::from);
    if let Err(CliError::Refused { message, .. }) = &mut reply
        && message.ends_with("already exists; choose another name")
    {
        message.push_str(" with --name, or replace its disks with --in-place");
    }
    let started = reply?.into_inner();
    operations::print_warnings(&started);
    Ok(started)
}

/// Opens a local backup, and checks everything that can be checked without reading its data.
async fn open(
    file: &Path,
    key: Option<BackupKey>,
) -> Result<(Manifest, Vec<DiskSource>), CliError> {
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
    let repository = backup_directory::open(directory);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let stored = repository.manifest_in(&name).await?;
    let manifest = stored.decrypted(key.as_ref())?;
    let repository = Arc::new(repository.with_key(key.filter(|_| stored.key_id().is_some())));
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

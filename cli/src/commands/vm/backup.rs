//! `clusterctl vm backup`: backs a VM up to a volume or a local directory.

mod download;
pub(crate) mod job;
mod local;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use proto::admin::{VmBackupCreateRequest, VmBackupListRequest, VolumeListRequest};
use vm_backup::Manifest;

use super::snapshot;
use crate::client::{CliError, Connection};
use crate::{Context, operations, output};

/// `vm backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl vm backup db --to-volume backups     runs in the cluster; add --no-wait to return at once
  clusterctl vm backup db --to-dir /srv/backups   writes the files on this host")]
#[command(group = clap::ArgGroup::new("destination").required(true))]
pub struct BackupArgs {
    /// The VM. It may be running.
    vm: String,
    /// Write the backup to this directory on this host.
    #[arg(long = "to-dir", value_name = "DIRECTORY", group = "destination")]
    to: Option<PathBuf>,
    /// Write the backup to this volume.
    #[arg(long, value_name = "VOLUME", group = "destination")]
    to_volume: Option<String>,
    /// Copy all data, and start a new chain.
    #[arg(long)]
    full: bool,
    /// Continue an interrupted backup to this directory, with the VM as it was when that began.
    #[arg(long, conflicts_with = "to_volume")]
    resume: bool,
    /// Encrypt the backup in the directory with this key. A volume gets its key from `backup key add`.
    #[arg(long, value_name = "FILE", conflicts_with = "to_volume")]
    key_file: Option<PathBuf>,
}

/// Backs the VM up, and prints the manifest.
pub async fn run(c: &Context, args: BackupArgs) -> Result<ExitCode, CliError> {
    let began = Instant::now();
    let mut connection = c.connect().await?;
    let (manifest, place) = match (&args.to, args.to_volume.clone()) {
        (Some(directory), _) => {
            refuse_volume_name(&mut connection, directory).await?;
            if c.no_wait {
                eprintln!(
                    "warning: --no-wait has no effect, because this command writes the files; use --to-volume"
                );
            }
            let manifest = local::back_up(c, &mut connection, &args, directory).await?;
            let file = directory.join(format!("{}.json", manifest.name));
            (manifest, file.display().to_string())
        }
        (None, volume) => {
            let volume = volume.unwrap_or_default();
            if volume.is_empty() || volume.contains('/') {
                return Err(CliError::local(
                    "--to-volume needs the name of a volume; for a directory, use --to-dir",
                ));
            }
            let request = VmBackupCreateRequest {
                change: c.change(),
                vm: args.vm,
                volume: volume.clone(),
                full: args.full,
                ..VmBackupCreateRequest::default()
            };
            let started = connection
                .operations
                .vm_backup_create(request)
                .await?
                .into_inner();
            operations::print_warnings(&started);
            if c.no_wait {
                return c.print(&started, operations::started(&started));
            }
            let ended = operations::wait(&mut connection, started, operations::timeout(c)).await?;
            let manifest = manifest_on(&mut connection, &volume, &ended.backup).await?;
            (manifest, format!("{} on {volume}", ended.backup))
        }
    };
    let copied_bytes = manifest.disks.iter().map(|disk| disk.copied_bytes).sum();
    let words = format!(
        "✔ {} backed up: {}{}, {} in {}{}; {place}",
        manifest.vm,
        if manifest.is_full() {
            "full"
        } else {
            "incremental"
        },
        manifest.key_id().map_or("", |_| ", encrypted"),
        output::bytes(copied_bytes),
        output::millis(began.elapsed().as_millis() as u64),
        snapshot::consistency(manifest.quiesced),
    );
    c.print(&manifest, words)
}

/// Refuses to create a directory that is named like a volume, which would leave the guest's data on the wrong host.
async fn refuse_volume_name(connection: &mut Connection, directory: &Path) -> Result<(), CliError> {
    if directory.exists() {
        return Ok(());
    }
    let volumes = connection
        .api
        .volume_list(VolumeListRequest::default())
        .await;
    let mut volumes = volumes.into_iter().flat_map(|it| it.into_inner().volumes);
    if let Some(volume) = volumes.find(|it| directory == Path::new(&it.name)) {
        let name = volume.name;
        return Err(CliError::Local(format!(
            "{name} is a volume; use --to-volume {name}, or --to-dir ./{name} for a local directory"
        )));
    }
    Ok(())
}

/// The backup has succeeded, so the loss of a node must not make this command fail.
async fn manifest_on(
    connection: &mut Connection,
    volume: &str,
    backup: &str,
) -> Result<Manifest, CliError> {
    const TRIES_MAX: u32 = 60;
    let request = VmBackupListRequest {
        from: volume.to_owned(),
        backup: backup.to_owned(),
        ..VmBackupListRequest::default()
    };
    let mut tries = 0;
    let reply = loop {
        tries += 1;
        match connection
            .operations
            .vm_backup_list(request.clone())
            .await
            .map_err(CliError::from)
        {
            Err(error) if operations::is_transient(&error) && tries < TRIES_MAX => {
                operations::reconnect(connection).await?;
            }
            reply => break reply?.into_inner(),
        }
    };
    let text = reply.backups.first().map_or("", |it| &it.manifest_json);
    Ok(Manifest::parse(backup, text.as_bytes())?)
}

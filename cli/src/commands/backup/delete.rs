//! `clusterctl backup delete`: deletes one backup on a volume or in a local directory.

use std::path::Path;
use std::process::ExitCode;

use proto::admin::{OperationView, VmBackupDeleteRequest};
use vm_backup::DeleteError;

use super::{LocationArgs, backup_name, not_found};
use crate::backup_directory::{self, Lock};
use crate::client::CliError;
use crate::{Context, operations, output};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  clusterctl backup delete db-20261224020000123 --volume backups")]
pub(crate) struct Args {
    /// The backup's name.
    backup: String,
    #[command(flatten)]
    place: LocationArgs,
}

pub(crate) async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let backup = backup_name(&args.backup);
    if let Some(directory) = &args.place.dir {
        return delete_in(c, directory, backup).await;
    }
    let mut connection = c.connect().await?;
    if !confirm(
        c,
        backup,
        "It can be restored only if the cluster's trash is on.",
    )? {
        return Ok(ExitCode::FAILURE);
    }
    let request = VmBackupDeleteRequest {
        change: c.change(),
        volume: args.place.volume.unwrap_or_default(),
        backup: backup.to_owned(),
    };
    let started = connection.operations.vm_backup_delete(request).await?;
    operations::conclude(c, &mut connection, started.into_inner()).await
}

fn confirm(c: &Context, backup: &str, consequence: &str) -> Result<bool, CliError> {
    let question = format!("Delete the backup {backup}? {consequence}");
    output::confirm(c.yes, &question)
}

/// Unlike `verify`, this does not look into the subdirectories of a volume, whose backups the cluster may be changing.
async fn delete_in(c: &Context, directory: &Path, backup: &str) -> Result<ExitCode, CliError> {
    let (vm, _) = vm_backup::split_name(backup).ok_or_else(|| not_found(backup))?;
    let repository = backup_directory::open_existing(directory)?;
    if !repository.files().await?.contains(backup) {
        return Err(not_found(backup));
    }
    if !confirm(c, backup, "It cannot be restored afterwards.")? {
        return Ok(ExitCode::FAILURE);
    }
    let _lock = Lock::take(directory, vm)?;
    let summary = repository.delete(backup).await;
    let summary = summary.map_err(|error| match error {
        DeleteError::Backup(error) => error.into(),
        error => CliError::Refused {
            code: "E-REFUSED".into(),
            message: error.to_string(),
        },
    })?;
    let result = OperationView {
        kind: "backup-delete".into(),
        state: "succeeded".into(),
        description: format!("delete {backup}"),
        summary: summary.into(),
        backup: backup.to_owned(),
        vm: vm.to_owned(),
        ..OperationView::default()
    };
    c.print(&result, operations::succeeded(&result))
}

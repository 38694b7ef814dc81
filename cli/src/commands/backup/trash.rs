//! `clusterctl backup trash`: lists, restores and permanently deletes the backups in a volume's trash.

use std::collections::BTreeMap;
use std::process::ExitCode;

use proto::admin::{
    VmBackupListRequest, VmBackupPurgeRequest, VmBackupUndeleteRequest, VmBackupView,
};

use super::{backup_name, list_pages};
use crate::client::{CliError, Connection};
use crate::commands::volume::trash::rounded;
use crate::output::{self, Format};
use crate::{Context, operations};

/// The server's limit for one request.
const PURGED_BACKUPS_MAX: usize = 256;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the deleted and pruned backups that can still be restored.
    List {
        /// List only this VM's backups.
        vm: Option<String>,
        /// The volume that holds the backups.
        #[arg(long)]
        volume: String,
    },
    /// Take a backup out of the trash. Extend its schedule's retention first, or the next run removes it again.
    #[command(after_help = "\
Example:
  clusterctl backup trash restore db-20261224020000123 --volume backups")]
    Restore {
        /// The backup's name.
        backup: String,
        /// The volume that holds the backup.
        #[arg(long)]
        volume: String,
    },
    /// Permanently delete the backups in the trash. Administrators only.
    Empty {
        /// Delete only this backup.
        backup: Option<String>,
        /// The volume that holds the backups.
        #[arg(long)]
        volume: String,
    },
}

pub(crate) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let connection = &mut c.connect().await?;
    match command {
        Command::List { vm, volume } => {
            print(c, &list(connection, &volume, vm.unwrap_or_default()).await?)
        }
        Command::Restore { backup, volume } => {
            let backup = backup_name(&backup).to_owned();
            let request = VmBackupUndeleteRequest {
                change: c.change(),
                volume,
                backup,
            };
            let started = connection.operations.vm_backup_undelete(request).await?;
            operations::conclude(c, connection, started.into_inner()).await
        }
        Command::Empty { backup, volume } => {
            let only = backup.as_deref().map(backup_name);
            empty(c, connection, &volume, only).await
        }
    }
}

async fn list(
    connection: &mut Connection,
    volume: &str,
    vm: String,
) -> Result<Vec<VmBackupView>, CliError> {
    let request = VmBackupListRequest {
        from: volume.to_owned(),
        vm,
        trashed: true,
        ..VmBackupListRequest::default()
    };
    list_pages(connection, request).await
}

fn print(c: &Context, backups: &[VmBackupView]) -> Result<ExitCode, CliError> {
    if c.output == Format::Json || backups.is_empty() {
        return c.print(&backups, "no backups in the trash");
    }
    let row = |backup: &VmBackupView| {
        let trashed = backup.trashed.unwrap_or_default();
        vec![
            backup.name.clone(),
            output::bytes(backup.file_bytes),
            backup.schedule.clone(),
            output::utc(trashed.deleted_at_ms),
            rounded(trashed.expires_in_s),
            backup.problem.clone(),
        ]
    };
    let header = ["NAME", "SIZE", "SCHEDULE", "DELETED", "EXPIRES", "DAMAGE"];
    output::table_with(&header, &["SCHEDULE"], backups.iter().map(row).collect())?;
    Ok(ExitCode::SUCCESS)
}

/// Names each backup, so that none is deleted that arrives while the question is open.
async fn empty(
    c: &Context,
    connection: &mut Connection,
    volume: &str,
    only: Option<&str>,
) -> Result<ExitCode, CliError> {
    let mut backups = list(connection, volume, String::new()).await?;
    backups.retain(|backup| only.is_none_or(|name| backup.name == name));
    if let Some(name) = only.filter(|_| backups.is_empty()) {
        return Err(CliError::Refused {
            code: "E-NOTFOUND".into(),
            message: format!(
                "{name} is not in the trash; see: clusterctl backup trash list --volume {volume}"
            ),
        });
    }
    let count = output::counted(backups.len() as u64, "backup");
    let question = format!("Permanently delete {count} in the trash of {volume}?");
    if !backups.is_empty() && !output::confirm(c.yes, &question)? {
        return Ok(ExitCode::FAILURE);
    }
    let mut by_vm = BTreeMap::<&str, Vec<String>>::new();
    for backup in &backups {
        let vm = vm_backup::split_name(&backup.name).map_or("", |(vm, _)| vm);
        by_vm.entry(vm).or_default().push(backup.name.clone());
    }
    let batches: Vec<&[String]> = by_vm
        .values()
        .flat_map(|it| it.chunks(PURGED_BACKUPS_MAX))
        .collect();
    for (number, batch) in batches.into_iter().enumerate() {
        let request = VmBackupPurgeRequest {
            change: c.change_of(&number.to_string()),
            volume: volume.to_owned(),
            backups: batch.to_vec(),
        };
        let started = connection.operations.vm_backup_purge(request).await?;
        operations::wait(connection, started.into_inner(), operations::timeout(c)).await?;
    }
    c.print(&backups, format!("✔ permanently deleted {count}"))
}

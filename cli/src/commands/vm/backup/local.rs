//! Writes a backup into a local directory. The cluster owns the snapshots; this process owns the files.

use std::path::Path;

use proto::admin::operation_report_request::Report;
use proto::admin::{BackupFinished, VmBackupCreateRequest};
use vm_backup::Manifest;

use super::BackupArgs;
use super::job::Job;
use crate::backup_directory::{self, Lock};
use crate::client::{CliError, Connection};
use crate::commands::vm::find;
use crate::compat::backup::back_up_in_steps;
use crate::{Context, operations};

pub(super) async fn back_up(
    c: &Context,
    connection: &mut Connection,
    args: &BackupArgs,
    directory: &Path,
) -> Result<Manifest, CliError> {
    let vm = find(connection, &args.vm).await?;
    if vm.disks.is_empty() {
        return Err(CliError::Local(format!(
            "{} has no disks to back up",
            vm.name
        )));
    }
    let key = args
        .key_file
        .as_deref()
        .map(backup_directory::read_key)
        .transpose()?;
    let _lock = Lock::take(directory, &vm.name)?;
    let repository = backup_directory::open(directory).with_key(key);
    if !operations::are_available(connection).await? {
        return back_up_in_steps(c, connection, (&repository, args.full), &vm).await;
    }
    // The lock proves that an open operation with this key has lost its client.
    let request = VmBackupCreateRequest {
        change: c.change(),
        vm: vm.name,
        volume: String::new(),
        full: args.full,
        client_key: operations::client_key(&directory.canonicalize()?),
        resume: args.resume,
    };
    let started = connection
        .operations
        .vm_backup_create(request)
        .await?
        .into_inner();
    operations::print_warnings(&started);
    let write = async |connection: &mut Connection| {
        let operation = operations::watch(connection, started.clone(), |it| it.transfer.is_some());
        let operation = tokio::time::timeout(c.timeout, operation)
            .await
            .map_err(|_| {
                CliError::timed_out(format!(
                    "the backup's snapshot was not taken in time; see: clusterctl why vm/{}",
                    started.vm
                ))
            })??;
        let Some(transfer) = &operation.transfer else {
            // A repeated request ID: the backup is already there.
            return Ok(repository.manifest(&operation.backup).await?);
        };
        let job = Job {
            repository: &repository,
            name: &operation.backup,
            full: args.full,
            transfer,
            operation: Some(&operation),
        };
        let (manifest, replaces) = job.write(connection).await?;
        let finished = BackupFinished {
            summary: manifest.summary(),
            replaces: replaces.unwrap_or_default(),
        };
        // The backup is complete even if the cluster never hears of it. The next one is then a full one.
        if let Err(error) =
            operations::report(connection, &operation, Report::Finished(finished)).await
        {
            eprintln!("the backup is complete, but its operation did not end normally: {error}");
        }
        Ok(manifest)
    };
    let result = operations::run_client_part(c, connection, &started, write).await;
    if result
        .as_ref()
        .is_err_and(|error| !error.is_connection_error())
    {
        let _ = repository.clean_up(&started.backup).await;
    }
    result
}

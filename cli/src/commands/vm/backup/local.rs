//! Writes a backup into a local directory. The cluster owns the snapshots; this process owns the files.

use std::path::Path;
use std::time::Duration;

use proto::admin::operation_report_request::Report;
use proto::admin::{BackupFinished, VmBackupCreateRequest, VmView, VolumeListRequest, VolumeView};
use vm_backup::Manifest;

use super::BackupArgs;
use super::job::Job;
use crate::backup_directory::{self, Lock};
use crate::client::{CliError, Connection};
use crate::commands::vm::find;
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
        let waited = tokio::time::timeout(c.timeout, operation).await;
        let Ok(operation) = waited else {
            return Err(snapshot_timeout(connection, &started.vm).await);
        };
        let operation = operation?;
        let Some(transfer) = &operation.transfer else {
            // A repeated request ID: the backup is already there.
            return Ok(repository.manifest(&operation.backup).await?);
        };
        let job = Job {
            repository: &repository,
            name: &operation.backup,
            full: args.full,
            transfer,
            operation: &operation,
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

/// Reports that the snapshot is late, with the cause if the cluster names one promptly.
async fn snapshot_timeout(connection: &mut Connection, name: &str) -> CliError {
    const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
    let cause = tokio::time::timeout(LOOKUP_TIMEOUT, async {
        let vm = find(connection, name).await.ok()?;
        let listed = connection.api.volume_list(VolumeListRequest {}).await;
        let volumes = listed.map(|it| it.into_inner().volumes).unwrap_or_default();
        snapshot_obstacle(&vm, &volumes).map(|it| format!(": {it}"))
    });
    let cause = cause.await.ok().flatten().unwrap_or_default();
    CliError::timed_out(format!(
        "the backup's snapshot was not taken in time{cause}; see: clusterctl why vm/{name}"
    ))
}

fn snapshot_obstacle(vm: &VmView, volumes: &[VolumeView]) -> Option<String> {
    let mut full = volumes
        .iter()
        .filter(|it| it.size_bytes > 0 && it.free_bytes == 0);
    match full.find(|it| vm.disks.iter().any(|disk| disk.volume == it.name)) {
        Some(volume) => Some(format!(
            "volume {} has no space for it; delete files there or grow the volume",
            volume.name
        )),
        None => [&vm.storage_says, &vm.retrying]
            .into_iter()
            .find(|it| !it.is_empty())
            .cloned(),
    }
}

#[cfg(test)]
mod tests {
    use proto::admin::LeaseView;

    use super::*;

    #[test]
    fn a_late_snapshot_names_its_full_volume() {
        let vm = VmView {
            disks: vec![LeaseView {
                volume: "san".into(),
                ..LeaseView::default()
            }],
            retrying: "no answer".into(),
            ..VmView::default()
        };
        let if_full = |name: &str| {
            let volume = VolumeView {
                name: name.into(),
                size_bytes: 1 << 30,
                ..VolumeView::default()
            };
            snapshot_obstacle(&vm, &[volume]).unwrap()
        };
        assert!(if_full("san").starts_with("volume san has no space"));
        assert_eq!(if_full("other"), "no answer");
    }
}

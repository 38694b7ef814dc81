//! Writes a local backup on a cluster below format level 3.

use proto::admin::{ClientTransfer, SnapshotAction, VmView};
use vm_backup::{Manifest, Repository};

use crate::client::{CliError, Connection};
use crate::commands::vm::backup::job::Job;
use crate::commands::vm::{find, snapshot};
use crate::{Context, output, span};

/// Takes the snapshots, writes the backup, and deletes the snapshots that the next backup does not need.
pub(crate) async fn back_up_in_steps(
    c: &Context,
    connection: &mut Connection,
    (repository, full): (&Repository, bool),
    vm: &VmView,
) -> Result<Manifest, CliError> {
    let now_ms = span::now_ms();
    let digits: String = output::utc(now_ms).matches(char::is_numeric).collect();
    let stamp = format!("{digits}{:03}", now_ms % 1_000);
    let trackers = vm.snapshots.iter().filter(|it| it.changes_only && it.taken);
    let transfer = ClientTransfer {
        vm_id: vm.name.clone(),
        snapshot: format!("backup-{stamp}"),
        tracker: format!("changes-{stamp}"),
        earlier_trackers: trackers.map(|tracker| tracker.name.clone()).collect(),
        ..ClientTransfer::default()
    };
    let job = Job {
        repository,
        name: &format!("{}-{stamp}", vm.name),
        full,
        transfer: &transfer,
        operation: None,
    };
    let write = async {
        // The tracker comes first, so that the next backup misses no write.
        snapshot::take(c, connection, &vm.name, &transfer.tracker, true).await?;
        snapshot::take_temporary(c, connection, &vm.name, &transfer.snapshot).await?;
        job.write(connection).await
    };
    let result = tokio::select! {
        biased;
        result = write => result,
        signal = output::termination_signal() => {
            signal.and(Err(CliError::Interrupted("cancelled the backup".into())))
        }
    };
    let useless = match &result {
        Ok((_, replaces)) => replaces.as_ref(),
        Err(_) => {
            let _ = repository.clean_up(job.name).await;
            Some(&transfer.tracker)
        }
    };
    let existing = find(connection, &vm.name)
        .await
        .map(|vm| vm.snapshots)
        .unwrap_or_default();
    for name in useless.into_iter().chain([&transfer.snapshot]) {
        if existing.iter().any(|snapshot| snapshot.name == *name) {
            snapshot::send_action(c, connection, &vm.name, SnapshotAction::Delete, name).await?;
        }
    }
    result.map(|(manifest, _)| manifest)
}

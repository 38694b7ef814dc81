//! The API calls that start, migrate and remove a test VM.

use std::time::Duration;

use proto::admin::operation_report_request::Report;
use proto::admin::{
    BackupFinished, MigrationState, MigrationView, MigrationWatchRequest, OperationFailed,
    OperationView, VmListRequest, VmMigrateRequest, VmStartRequest, VmState, VmView,
};

use super::Plan;
use crate::client::{CliError, Connection, exit};
use crate::operations;

const POLL: Duration = Duration::from_millis(200);
/// A watch ends a few seconds after the cutover, which can be before slow nodes have reported their measurements.
const WATCHES_MAX: usize = 10;

async fn find(connection: &mut Connection, name: &str) -> Result<Option<VmView>, CliError> {
    let request = VmListRequest {
        name: name.to_owned(),
        ..Default::default()
    };
    match connection
        .api
        .vm_list(request)
        .await
        .map_err(CliError::from)
    {
        Ok(reply) => Ok(reply.into_inner().vms.pop()),
        Err(error) if error.exit_code() == exit::NOT_FOUND => Ok(None),
        Err(error) => Err(error),
    }
}

pub(super) async fn start(
    plan: &Plan<'_>,
    connection: &mut Connection,
    name: &str,
    node: &str,
) -> Result<VmView, CliError> {
    let request = VmStartRequest {
        change: plan.change(),
        name: name.to_owned(),
        node: node.to_owned(),
        skip_admission: false,
    };
    connection.api.vm_start(request).await?;
    running_on(connection, name, node).await
}

/// Waits until the VM runs on the node, unless it has stopped or gone elsewhere.
pub(super) async fn running_on(
    connection: &mut Connection,
    name: &str,
    node: &str,
) -> Result<VmView, CliError> {
    loop {
        let vm = find(connection, name).await?;
        let vm = vm.ok_or_else(|| CliError::local("the test VM was deleted"))?;
        let problem = match vm.state() {
            _ if !vm.node.is_empty() && vm.node != node => {
                format!("on {} instead of {node}", vm.node)
            }
            VmState::Running => return Ok(vm),
            VmState::Waiting
            | VmState::Starting
            | VmState::Migrating
            | VmState::Frozen
            | VmState::Unknown => {
                tokio::time::sleep(POLL).await;
                continue;
            }
            VmState::Held => format!("held: {}", vm.held),
            state => state.to_string(),
        };
        return Err(CliError::Local(format!("the test VM is {problem}")));
    }
}

/// Returns the completed migration, and its downtime target in milliseconds.
pub(super) async fn migrate(
    connection: &mut Connection,
    request: VmMigrateRequest,
) -> Result<(MigrationView, u64), CliError> {
    let reply = connection.api.vm_migrate(request).await?.into_inner();
    let mut view = reply.migration.unwrap_or_default();
    for _ in 0..WATCHES_MAX {
        let migration = view.id.clone();
        let mut views = connection
            .api
            .migration_watch(MigrationWatchRequest { migration })
            .await?
            .into_inner();
        while let Some(next) = views.message().await? {
            view = next;
        }
        if view.measured || view.state() != MigrationState::CutOver {
            break;
        }
    }
    match view.state() {
        MigrationState::CutOver => Ok((view, reply.predicted_blackout_ms)),
        MigrationState::Aborted => Err(CliError::Local(format!(
            "{} was aborted: {}",
            view.id, view.reason
        ))),
        _ => Err(CliError::Broken(format!("{} has not ended", view.id))),
    }
}

/// Ends the operation, and waits until the cluster has deleted the VM. Fails if the operation was ended otherwise.
pub(super) async fn remove(
    connection: &mut Connection,
    operation: &OperationView,
    has_failed: bool,
) -> Result<(), CliError> {
    let report = if has_failed {
        Report::Failed(OperationFailed {
            code: "E-FAILED".into(),
            message: "a check of the test VM failed".into(),
        })
    } else {
        Report::Finished(BackupFinished {
            summary: "no check of the test VM failed".into(),
            replaces: String::new(),
        })
    };
    operations::report(connection, operation, report).await?;
    loop {
        match find(connection, &operation.vm).await {
            Ok(None) => return Ok(()),
            Ok(Some(_)) => tokio::time::sleep(POLL).await,
            Err(error) if operations::is_transient(&error) => {
                operations::reconnect(connection).await?
            }
            Err(error) => return Err(error),
        }
    }
}

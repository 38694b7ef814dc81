//! Finds and describes the backups that are queued or running.

use proto::admin::{OperationListRequest, OperationView};

use crate::client::Connection;
use crate::commands::operation::progress;
use crate::operations;

/// Lists the open backups that the caller may see. They only supplement another list, so an error yields none.
pub(super) async fn open_backups(connection: &mut Connection) -> Vec<OperationView> {
    let request = OperationListRequest {};
    let Ok(reply) = connection.operations.operation_list(request).await else {
        return Vec::new();
    };
    let mut backups = reply.into_inner().operations;
    backups.retain(|it| it.kind == "backup" && operations::is_open(it));
    backups
}

/// Formats a backup's state, such as `running: 25% of 8 GiB (op-12)`.
pub(super) fn status(backup: &OperationView) -> String {
    let OperationView { id, state, .. } = backup;
    match progress(backup).as_str() {
        "" => format!("{state} ({id})"),
        done => format!("{state}: {done} ({id})"),
    }
}

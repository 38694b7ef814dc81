//! Copies the disks of a clone on a cluster below format level 3.

use proto::admin::{ImageView, SnapshotAction, VmBackupRequest, VmView};

use crate::client::{CliError, Connection};
use crate::commands::vm::{find, snapshot};
use crate::upload::{self, Destination};
use crate::{Context, output};

/// Copies the disks from a temporary snapshot, and deletes the copies if one fails.
pub(crate) async fn copy_disks(
    c: &Context,
    connection: &mut Connection,
    vm: &VmView,
    name: &str,
    volume: Option<&str>,
) -> Result<Vec<ImageView>, CliError> {
    let mut disks = Vec::new();
    let snapshot_name = format!("backup-clone-{:08x}", rand::random::<u32>());
    let copying = async {
        snapshot::take_temporary(c, connection, &vm.name, &snapshot_name).await?;
        for (number, disk) in vm.disks.iter().enumerate() {
            let volume = volume.unwrap_or(&disk.volume);
            let to = Destination::disk(name, number, volume);
            let from = VmBackupRequest {
                name: vm.name.clone(),
                snapshot: snapshot_name.clone(),
                disk: number as u32,
                ..VmBackupRequest::default()
            };
            let copy = upload::snapshot(c, connection, &to, disk.size_bytes, from);
            disks.push(copy.await?);
        }
        Ok(())
    };
    let copied = tokio::select! {
        biased;
        copied = copying => copied,
        signal = output::termination_signal() => {
            signal.and(Err(CliError::Interrupted("cancelled the clone".into())))
        }
    };
    let known = find(connection, &vm.name).await.map(|vm| vm.snapshots);
    if known.is_ok_and(|known| known.iter().any(|known| known.name == snapshot_name)) {
        let action = SnapshotAction::Delete;
        snapshot::send_action(c, connection, &vm.name, action, &snapshot_name).await?;
    }
    if let Err(error) = copied {
        upload::delete_disks(c, connection, &disks).await;
        return Err(error);
    }
    Ok(disks)
}

//! Serves one disk or image to QEMU over NBD.

use std::os::unix::net::UnixStream;
use std::sync::Arc;

use migration_core::HostError;
use nbd::Export;
use serde_json::json;
use storage_disk::disk::Disk;
use tokio_util::sync::CancellationToken;

use super::consoles::on_runtime;
use super::guest::{QemuGuest, blocking};
use crate::disk_server::socket_pair;

/// Serves a disk until QEMU closes its end of `socket`.
pub(super) fn serve(
    socket: UnixStream,
    disk: Arc<dyn Disk>,
    read_only: bool,
) -> std::io::Result<()> {
    serve_until(CancellationToken::new(), socket, disk, read_only)
}

/// Like [`serve`], but also ends when `closed` is cancelled.
pub(super) fn serve_until(
    closed: CancellationToken,
    socket: UnixStream,
    disk: Arc<dyn Disk>,
    read_only: bool,
) -> std::io::Result<()> {
    let socket = on_runtime(socket)?;
    let export = [Export {
        name: String::new(),
        disk,
        read_only,
    }];
    tokio::spawn(async move {
        let served = closed.run_until_cancelled(nbd::serve_child(socket, &export));
        if let Some(Err(error)) = served.await {
            tracing::warn!(%error, "QEMU's connection to a disk was lost");
        }
    });
    Ok(())
}

/// Gives a running QEMU a new connection to a disk, and returns the name of its block node.
pub(super) async fn add(
    guest: &Arc<QemuGuest>,
    disk: Arc<dyn Disk>,
    read_only: bool,
    closed: CancellationToken,
) -> Result<String, HostError> {
    let node = guest.unique_name();
    let (near, far) = socket_pair()?;
    let (lender, name) = (guest.clone(), node.clone());
    blocking(move || lender.lend(&name, far)).await?;
    serve_until(closed, near, disk, read_only)?;
    let added = json!({
        "driver": "nbd", "node-name": node, "server": { "type": "fd", "str": node }, "read-only": read_only, "discard": "unmap",
    });
    guest.call("blockdev-add", added).await?;
    Ok(node)
}

pub(super) async fn remove(guest: &Arc<QemuGuest>, node: &str) -> Result<(), HostError> {
    let node = json!({ "node-name": node });
    guest.call("blockdev-del", node).await.map(drop)
}

//! Serves one disk or image to QEMU over NBD.

use std::os::unix::net::UnixStream;
use std::sync::Arc;

use migration_core::HostError;
use serde_json::json;
use storage_disk::disk::Disk;
use tokio_util::sync::CancellationToken;

use super::guest::{QemuGuest, blocking};
use crate::disk_server::{self, socket_pair};

/// Serves an image or the UEFI variables until QEMU closes its end of `socket`. They need no thread of their own.
pub(super) fn serve(
    socket: UnixStream,
    disk: Arc<dyn Disk>,
    read_only: bool,
) -> std::io::Result<()> {
    disk_server::serve(CancellationToken::new(), socket, disk, read_only)
}

/// Gives a running QEMU a new connection, passes its other end to `serve`, and returns the name of its block node.
pub(super) async fn add(
    guest: &Arc<QemuGuest>,
    read_only: bool,
    serve: impl FnOnce(UnixStream) -> std::io::Result<()>,
) -> Result<String, HostError> {
    let node = guest.unique_name();
    let (near, far) = socket_pair()?;
    let (lender, name) = (guest.clone(), node.clone());
    blocking(move || lender.lend(&name, far)).await?;
    serve(near)?;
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

//! Changes CDs and grows disks while the VM runs. Each drive is an NBD export on its own connection.

use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cluster_model::replicated::limits::CDROMS;
use migration_core::HostError;
use nbd::Export;
use serde_json::json;
use storage_disk::disk::{Disk, StorageRoutes};

use super::consoles::on_runtime;
use super::guest::{QemuGuest, blocking};
use crate::disk_server::socket_pair;
use crate::disks::OtherFiles;
use crate::spec::MachineImage;

/// Serves one disk to QEMU, which has the other end.
pub(super) fn serve(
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
        if let Err(error) = nbd::serve_child(socket, &export).await {
            tracing::warn!(%error, "QEMU's connection to a disk was lost");
        }
    });
    Ok(())
}

/// What is in a CD drive.
#[derive(Clone, Debug)]
pub(super) struct Medium {
    /// The image's file; no other image ever has its name.
    pub path: String,
    /// What QEMU calls it.
    pub node: String,
    pub disk: Arc<dyn Disk>,
}

/// The drives of one machine.
#[derive(Debug)]
pub(super) struct Drives {
    guest: Arc<QemuGuest>,
    disks: Arc<[Export]>,
    media: Mutex<Vec<Option<Medium>>>,
    /// What QEMU calls the connection of each disk.
    nodes: Mutex<Vec<String>>,
    /// How many connections were added.
    added: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drives {
    /// As QEMU was started with them.
    pub fn new(guest: Arc<QemuGuest>, disks: Arc<[Export]>, media: &[Medium]) -> Drives {
        Drives {
            guest,
            nodes: Mutex::new(
                (0..disks.len())
                    .map(|number| format!("nbd{number}"))
                    .collect(),
            ),
            disks,
            media: Mutex::new(
                (0..CDROMS)
                    .map(|number| media.get(number).cloned())
                    .collect(),
            ),
            added: AtomicU64::new(0),
        }
    }

    pub fn take_ways(&self, ways: &StorageRoutes) {
        for medium in lock(&self.media).iter().flatten() {
            medium.disk.take_ways(ways);
        }
    }

    /// Gives QEMU one more connection to a disk; answers what it calls it.
    async fn add(&self, disk: Arc<dyn Disk>, read_only: bool) -> Result<String, HostError> {
        let node = format!("added{}", self.added.fetch_add(1, Ordering::Relaxed));
        let (near, far) = socket_pair()?;
        let (guest, name) = (self.guest.clone(), node.clone());
        blocking(move || guest.lend(&name, far)).await?;
        serve(near, disk, read_only)?;
        let added = json!({
            "driver": "nbd", "node-name": node, "server": { "type": "fd", "str": node }, "read-only": read_only, "discard": "unmap",
        });
        self.guest.call("blockdev-add", added).await?;
        Ok(node)
    }

    async fn remove(&self, node: &str) -> Result<(), HostError> {
        self.guest
            .call("blockdev-del", json!({ "node-name": node }))
            .await
            .map(drop)
    }

    /// Has these in the CD drives, and nothing in the others.
    pub async fn load(&self, wanted: &[MachineImage], files: &OtherFiles) -> Result<(), HostError> {
        for number in 0..CDROMS {
            let (present, wanted) = (lock(&self.media)[number].clone(), wanted.get(number));
            if present.as_ref().map(|it| &it.path) == wanted.map(|it| &it.file.path) {
                continue;
            }
            let id = format!("cdrom{number}");
            self.guest
                .call("blockdev-open-tray", json!({ "id": id, "force": true }))
                .await?;
            if let Some(present) = present {
                self.guest
                    .call("blockdev-remove-medium", json!({ "id": id }))
                    .await?;
                lock(&self.media)[number] = None;
                self.remove(&present.node).await?;
            }
            if let Some(image) = wanted {
                let disk = files.open_image(image).await?;
                let node = self.add(disk.clone(), true).await?;
                // QEMU may put it in when nobody waits any more: then it is taken out before the next.
                lock(&self.media)[number] = Some(Medium {
                    path: String::new(),
                    node: node.clone(),
                    disk: disk.clone(),
                });
                self.guest
                    .call(
                        "blockdev-insert-medium",
                        json!({ "id": id, "node-name": node }),
                    )
                    .await?;
                lock(&self.media)[number] = Some(Medium {
                    path: image.file.path.clone(),
                    node,
                    disk,
                });
            }
            self.guest
                .call("blockdev-close-tray", json!({ "id": id }))
                .await?;
        }
        Ok(())
    }

    /// Tells the guest of a disk's new size. NBD says a size once, as a connection begins: so the disk gets a new one.
    pub async fn has_grown(&self, number: usize) -> Result<(), HostError> {
        let disk = &self.disks.get(number).ok_or("no such disk")?.disk;
        let (node, above) = (
            self.add(disk.clone(), false).await?,
            format!("disk{number}"),
        );
        let reopened = json!({ "options": [{ "driver": "raw", "node-name": above, "file": node, "discard": "unmap" }] });
        if let Err(error) = self.guest.call("blockdev-reopen", reopened).await {
            self.remove(&node).await?;
            return Err(error);
        }
        let before = std::mem::replace(&mut lock(&self.nodes)[number], node);
        self.remove(&before).await?;
        let resized = json!({ "node-name": above, "size": disk.size_bytes() });
        self.guest.call("block_resize", resized).await.map(drop)
    }
}

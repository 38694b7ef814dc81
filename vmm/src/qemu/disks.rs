//! Connects the VM's disks to QEMU, and grows them while it runs. Each disk is an NBD export on its own connection.

use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard};

use cluster_model::replicated::state::{Bus, Device};
use host_util::lock::MutexExt;
use migration_core::HostError;
use monitor_core::hypervisor::{Disk, WatchedDisk};
use serde_json::json;
use storage_disk::disk::DiskState;
use tokio_util::sync::CancellationToken;

use super::guest::QemuGuest;
use super::{exports, throttle};
use crate::disk_server::{self, DiskThread, RequestGate};
use crate::nvram::Nvram;
use crate::spec::MachineDisk;

/// One disk of the VM.
#[derive(Clone, Debug)]
pub(super) struct Drive {
    pub config: MachineDisk,
    pub disk: Arc<WatchedDisk>,
    /// The disk behind the gate, as QEMU uses it.
    pub served: Arc<dyn Disk>,
    nodes: Option<Nodes>,
    /// Whether it has ever had a limit.
    is_throttled: bool,
    /// Ends its connections.
    closed: CancellationToken,
    thread: DiskThread,
}

impl Drive {
    fn serve(&self, socket: UnixStream) -> std::io::Result<()> {
        let (closed, disk) = (self.closed.clone(), self.served.clone());
        (self.thread).serve(closed, socket, disk, self.config.read_only)
    }
}

/// A disk's nodes in QEMU's block graph.
#[derive(Clone, Debug)]
struct Nodes {
    /// The one that the guest's device uses.
    raw: String,
    /// The child of `raw`, which is replaced when the disk grows.
    connection: String,
}

/// The disks of one VM, in order.
#[derive(Debug)]
pub(super) struct Disks {
    gate: Arc<RequestGate>,
    nvram: Arc<Nvram>,
    drives: Mutex<Vec<Drive>>,
}

impl Disks {
    pub fn new(gate: Arc<RequestGate>, nvram: Arc<Nvram>) -> Disks {
        Disks {
            gate,
            nvram,
            drives: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Drive>> {
        self.drives.locked()
    }

    /// Whether the guest cannot be waiting for storage. A disk whose request hangs may still report that it is ready.
    pub(super) fn are_idle(&self) -> bool {
        let is_ready = |drive: &Drive| drive.disk.watch().borrow().state == DiskState::Ready;
        self.gate.is_idle() && self.lock().iter().all(is_ready)
    }

    /// Maps all disks.
    pub fn each<T>(&self, map: impl Fn(&Drive) -> T) -> Vec<T> {
        self.lock().iter().map(map).collect()
    }

    pub fn find(&self, device: Device) -> Option<Drive> {
        let drives = self.lock();
        let found = drives.iter().find(|it| it.config.device() == Some(device));
        found.cloned()
    }

    /// Adds a disk that QEMU does not know yet, and that was opened on `thread`.
    pub fn insert(
        &self,
        number: usize,
        config: &MachineDisk,
        disk: Arc<WatchedDisk>,
        thread: DiskThread,
    ) {
        let drive = Drive {
            config: config.clone(),
            served: disk_server::for_qemu(&disk, &self.gate, Some(&self.nvram)),
            disk,
            nodes: None,
            is_throttled: false,
            closed: CancellationToken::new(),
            thread,
        };
        let mut drives = self.lock();
        let number = number.min(drives.len());
        drives.insert(number, drive);
    }

    /// Serves a disk on the connection that QEMU's command line names.
    pub fn serve_inherited(&self, number: usize, socket: UnixStream) -> Result<(), HostError> {
        let mut drives = self.lock();
        let drive = drives.get_mut(number).ok_or("no such disk")?;
        drive.nodes = Some(Nodes {
            raw: format!("disk{number}"),
            connection: format!("nbd{number}"),
        });
        Ok(drive.serve(socket)?)
    }

    fn set_nodes(&self, drive: &Drive, nodes: Nodes) {
        let mut drives = self.lock();
        let same = drives
            .iter_mut()
            .find(|it| Arc::ptr_eq(&it.disk, &drive.disk));
        if let Some(same) = same {
            same.nodes = Some(nodes);
        }
    }

    async fn open_connection(guest: &Arc<QemuGuest>, drive: &Drive) -> Result<String, HostError> {
        exports::add(guest, drive.config.read_only, |socket| drive.serve(socket)).await
    }

    /// Returns the node for a disk's device, and creates it if necessary.
    pub async fn connect(
        &self,
        guest: &Arc<QemuGuest>,
        drive: &Drive,
    ) -> Result<String, HostError> {
        if let Some(nodes) = &drive.nodes {
            return Ok(nodes.raw.clone());
        }
        let connection = Self::open_connection(guest, drive).await?;
        let raw = guest.unique_name();
        let mut options = raw_node(&raw, &connection);
        options["read-only"] = drive.config.read_only.into();
        let nodes = Nodes {
            raw: raw.clone(),
            connection,
        };
        self.set_nodes(drive, nodes);
        guest.call("blockdev-add", options).await?;
        Ok(raw)
    }

    /// Records the limits of `wanted`, for [`Disks::throttle`].
    pub fn set_limits(&self, wanted: &[MachineDisk]) {
        let key = |number: usize, disk: &MachineDisk| {
            (
                disk.bus == Bus::Nvram,
                disk.slot.map_or(number, usize::from),
            )
        };
        for (number, drive) in self.lock().iter_mut().enumerate() {
            let own = key(number, &drive.config);
            let mut disks = wanted.iter().enumerate();
            if let Some((_, new)) = disks.find(|&(number, new)| key(number, new) == own) {
                drive.config.limits = new.limits;
            }
        }
    }

    /// Gives QEMU the limits of the disks that the guest has.
    pub async fn throttle(&self, guest: &Arc<QemuGuest>) -> Result<(), HostError> {
        let limited = |drive: &mut Drive| {
            drive.is_throttled |= !drive.config.limits.is_unlimited();
            let nodes = drive.nodes.as_ref().filter(|_| drive.is_throttled)?;
            Some((nodes.raw.clone(), drive.config.limits))
        };
        let nodes: Vec<_> = self.lock().iter_mut().filter_map(limited).collect();
        let applied = throttle::apply(guest, &nodes).await;
        applied.map_err(|error| format!("cannot limit a disk: {error}").into())
    }

    /// Removes a disk that no device uses, and returns its number. Its connection ends first, so that QEMU cannot block on it.
    pub fn remove(&self, guest: &QemuGuest, device: Device) -> Option<(usize, Arc<WatchedDisk>)> {
        let mut drives = self.lock();
        let number = drives
            .iter()
            .position(|it| it.config.device() == Some(device))?;
        let drive = drives.remove(number);
        drive.closed.cancel();
        for node in drive
            .nodes
            .into_iter()
            .flat_map(|it| [it.raw, it.connection])
        {
            guest.post("blockdev-del", json!({ "node-name": node }));
        }
        Some((number, drive.disk))
    }

    /// Tells the guest a disk's new size. NBD reports a size only when it connects, so the disk gets a new connection.
    pub async fn has_grown(&self, guest: &Arc<QemuGuest>, number: usize) -> Result<(), HostError> {
        let drive = self.lock().get(number).cloned().ok_or("no such disk")?;
        if drive.config.read_only {
            // QEMU cannot resize it. It grows only while the VM is stopped.
            return Ok(());
        }
        let old = drive.nodes.clone().ok_or("the disk is not connected")?;
        let connection = Self::open_connection(guest, &drive).await?;
        let reopened = json!({ "options": [raw_node(&old.raw, &connection)] });
        if let Err(error) = guest.call("blockdev-reopen", reopened).await {
            exports::remove(guest, &connection).await?;
            return Err(error);
        }
        let raw = old.raw.clone();
        self.set_nodes(&drive, Nodes { raw, connection });
        exports::remove(guest, &old.connection).await?;
        let resized = json!({ "node-name": old.raw, "size": drive.served.size_bytes() });
        guest.call("block_resize", resized).await.map(drop)
    }
}

fn raw_node(name: &str, connection: &str) -> serde_json::Value {
    json!({ "driver": "raw", "node-name": name, "file": connection, "discard": "unmap" })
}

//! Moves a running VM's disks to other volumes without a second monitor, and so without copying memory.
//!
//! ```text
//!  copy ─► pause, drain, copy the rest ─► quiet ─► the log switches or aborts ─► the re-key names the files to use
//! ```
//! Both sets of files are complete and unwritten from *quiet* until the re-key, so either outcome loses nothing.
//!
//! *Quiet* is the monitor's promise to keep the guest paused until the Raft log decides. `clusterd` requests the copy,
//! and later delivers that decision with a *re-key*, which gives the disks a new fencing token.

use std::sync::Arc;

use cluster_model::ids::{MigrationId, SnapshotId, Token};
use migration_core::{
    BandwidthCap, CopyStage, CopyStatus, Credentials, HostError, MachineSource, SendOptions,
    SendStage, SendStatus, Ticket, local_sinks,
};
use proto::machine_file::{MachineDevices, MachineDisk, MachineSnapshot};
use storage_disk::snapshot::SnapshotWriter;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::source::Source;
use super::storage::{IncomingDisk, MovedSnapshotFile, StorageCopy};
use super::{Job, SendRefused};
use crate::clock;
use crate::hypervisor::Disk;
use crate::monitor::Monitor;

/// A request to move disks in place.
#[derive(Clone, Debug)]
pub(crate) struct CopyRequest {
    pub(crate) id: MigrationId,
    /// The number and the new file of each disk that moves, with the new files of all its snapshots.
    pub(crate) targets: Vec<(u32, MachineDisk)>,
    /// The token that the new files were created under.
    pub(crate) token: Token,
    /// The present files of those snapshots, in the same order.
    pub(crate) snapshot_files: Vec<MovedSnapshotFile>,
    pub(crate) cap: BandwidthCap,
}

/// The open copy of one disk and of its snapshots.
#[derive(Debug)]
pub(in crate::monitor) struct DiskCopy {
    number: usize,
    config: MachineDisk,
    file: Arc<dyn Disk>,
    snapshots: Vec<(MachineSnapshot, Arc<dyn Disk>)>,
}

impl Monitor {
    /// Begins a move in place. A repeated request changes nothing.
    pub(crate) fn copy_disks(self: &Arc<Self>, request: CopyRequest) -> Result<(), SendRefused> {
        self.begin(Job::Disks(request))
    }

    async fn open_copies(&self, request: &CopyRequest) -> Result<Vec<DiskCopy>, HostError> {
        let files = self.machine.disk_files();
        let files = files.ok_or("this monitor cannot move disks in place")?;
        let mut copies = Vec::new();
        for (number, config) in &request.targets {
            let (number, mut snapshots) = (*number as usize, Vec::new());
            for snapshot in &config.snapshots {
                let disk_bytes = snapshot.disk_bytes.unwrap_or(config.size_bytes);
                let file = MachineDisk {
                    path: snapshot.path.clone(),
                    size_bytes: snapshot.keeps.file_bytes(disk_bytes),
                    ..config.clone()
                };
                let file = files.open_copy(number, &file, request.token).await?;
                snapshots.push((snapshot.clone(), file));
            }
            copies.push(DiskCopy {
                number,
                config: config.clone(),
                file: files.open_copy(number, config, request.token).await?,
                snapshots,
            });
        }
        Ok(copies)
    }

    pub(super) async fn move_in_place(
        self: &Arc<Self>,
        request: CopyRequest,
        (status, copied): (watch::Sender<SendStatus>, watch::Sender<CopyStatus>),
        cancel: CancellationToken,
    ) -> Result<(), HostError> {
        status.send_modify(|status| {
            status.stage = SendStage::StorageCopy;
            status.cap_bytes_s = request.cap.bytes_s();
            status.timings.started_ns = clock::monotonic_ns();
        });
        let copies = cancel.run_until_cancelled(self.open_copies(&request)).await;
        let copies = copies.ok_or(CANCELLED)??;
        let numbers: Vec<u32> = request.targets.iter().map(|(number, _)| *number).collect();
        let sources = self
            .open_outgoing_disks(&numbers, &request.snapshot_files)
            .await?;
        let snapshots = copies.iter().flat_map(|copy| &copy.snapshots);
        let files = (copies.iter().map(|copy| &copy.file)).chain(snapshots.map(|(_, file)| file));
        let sinks = files.map(|file| IncomingDisk::sink(file.clone(), Vec::new()));
        let credentials = Credentials {
            migration_id: request.id.0,
            ticket: Ticket([0; size_of::<Ticket>()]),
        };
        let options = SendOptions {
            cap: request.cap.clone(),
            ..SendOptions::default()
        };
        let connector = local_sinks(sinks.collect());
        let failed = cancel.clone();
        let copy = StorageCopy::begin(sources, connector, credentials, options, copied, failed);
        let copy = Arc::new(copy);
        let mut progress = copy.status();
        let is_mirrored = |copy: &CopyStatus| {
            let cap_bytes_s = request.cap.bytes_s();
            status.send_modify(|status| status.cap_bytes_s = cap_bytes_s);
            copy.stage != CopyStage::Copying
        };
        let mirrored = async { progress.wait_for(is_mirrored).await.is_ok() };
        if cancel.run_until_cancelled(mirrored).await != Some(true) {
            return Err(copy.failure().await.unwrap_or_else(|| CANCELLED.into()));
        }

        let source = Source::new(self.clone(), (), Some(copy));
        let stopped_ns = source.pause().await?;
        source.drain_disks().await?;
        // The log may switch as soon as the status shows the promise.
        self.lock().disk_copies = copies;
        if let Err(error) = source.mark_quiet() {
            self.lock().disk_copies.clear();
            return Err(error);
        }
        status.send_modify(|status| {
            status.stage = SendStage::Complete;
            status.timings.vcpus_stopped_ns = stopped_ns;
            status.timings.quiet_ns = clock::monotonic_ns();
        });
        Ok(())
    }

    /// Continues with the copies if they are the VM's disks now. The VM is quiet, and its disks are held.
    pub(in crate::monitor) fn switch_to_copies(&self, devices: &MachineDevices) {
        let copies = {
            let mut state = self.lock();
            let is_listed = |copy: &DiskCopy| {
                let listed = devices.disks.get(copy.number);
                listed.is_some_and(|listed| listed.path == copy.config.path)
            };
            if state.disk_copies.is_empty() || !state.disk_copies.iter().all(is_listed) {
                return;
            }
            std::mem::take(&mut state.disk_copies)
        };
        let disks = self.machine.current_disks();
        // Change trackers do not move on their own, and are then dropped from every disk.
        let snapshots = copies.iter().flat_map(|copy| &copy.snapshots);
        let mut moved: Vec<SnapshotId> = snapshots.map(|(snapshot, _)| snapshot.id).collect();
        // A snapshot stays in use even if only a disk that was added later has moved.
        moved.extend(
            disks
                .iter()
                .filter_map(|it| it.cow_disk().written_snapshot()),
        );
        for disk in &disks {
            disk.cow_disk().let_go(&moved);
        }
        for copy in copies {
            let Some(disk) = disks.get(copy.number) else {
                continue;
            };
            let written = disk.cow_disk().ids();
            let snapshots = copy.snapshots.into_iter();
            let snapshots = snapshots.filter(|(snapshot, _)| written.contains(&snapshot.id));
            let size_bytes = disk.size_bytes();
            let writers = snapshots.map(|(snapshot, file)| {
                let disk_bytes = snapshot.disk_bytes.unwrap_or(size_bytes);
                SnapshotWriter::new(snapshot.id, snapshot.keeps, file, disk_bytes)
            });
            disk.cow_disk().replace_files(copy.file, writers.collect());
            if let Some(files) = self.machine.disk_files() {
                files.relocate(copy.number, &copy.config);
            }
        }
        self.apply_routes();
        tracing::info!("switched to the copies of the disks");
    }
}

const CANCELLED: &str = "the move was cancelled";

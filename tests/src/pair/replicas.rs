//! Reads, writes and observes a VM that a [`Pair`] replicates.

use anyhow::{Context, ensure};
use bytes::Bytes;
use host_util::testing::wait_until;
use nbd::NbdDisk;
use proto::admin::{ReplicaView, VmBackupRequest};
use tokio::net::UnixStream;
use tokio::process::Child;

use super::Pair;
use crate::cluster::{TestCluster, shift_wall_clock};

/// The contents of a VM's disks.
pub type Disks = Vec<Vec<u8>>;

/// A stopped VM's disks, open through `vm export`. Its monitor tracks and preserves writes as it does for a guest.
pub struct Export {
    pub disks: Vec<NbdDisk>,
    client: Child,
}

impl Export {
    /// Exports all disks of the VM.
    pub async fn open(cluster: &TestCluster, vm: &str) -> anyhow::Result<Export> {
        let socket = cluster
            .local
            .plan
            .folder
            .join(format!("{:08x}.nbd", rand::random::<u32>()));
        let path = socket.display().to_string();
        // The export lasts until `cat` has read the end of its input.
        let mut client =
            cluster.ctl_open(&["vm", "export", vm, "--socket", &path, "--run", "cat"])?;
        let mut disks = Vec::new();
        for number in 0..cluster.vm(vm).await?.disks.len() {
            let connect = async || {
                if let Some(status) = client.try_wait()? {
                    return Ok(Some(Err(status)));
                }
                let stream = UnixStream::connect(&socket).await?;
                Ok(Some(Ok(
                    NbdDisk::connect(stream, &number.to_string()).await?
                )))
            };
            let connected = wait_until("the export", connect).await?;
            disks.push(
                connected
                    .map_err(|status| anyhow::anyhow!("the export of {vm} ended: {status}"))?,
            );
        }
        Ok(Export { disks, client })
    }

    /// Writes and flushes.
    pub async fn write(&self, disk: usize, offset: u64, data: &[u8]) -> anyhow::Result<()> {
        self.disks[disk]
            .write(offset, Bytes::copy_from_slice(data))
            .await?;
        Ok(self.disks[disk].flush().await?)
    }

    /// Reads every disk to its end.
    pub async fn read(&self) -> anyhow::Result<Disks> {
        const READ_BYTES: u64 = 1 << 20;
        let mut disks = Disks::new();
        for disk in &self.disks {
            let mut data = Vec::new();
            for offset in (0..disk.size_bytes()).step_by(READ_BYTES as usize) {
                let length = READ_BYTES.min(disk.size_bytes() - offset) as u32;
                data.extend_from_slice(&disk.read(offset, length).await?);
            }
            disks.push(data);
        }
        Ok(disks)
    }

    /// Ends the export, and returns whether it was still intact.
    pub async fn close(mut self) -> anyhow::Result<bool> {
        drop((self.disks, self.client.stdin.take()));
        Ok(self.client.wait().await?.success())
    }
}

impl TestCluster {
    /// This cluster's view of a replicated VM.
    pub async fn replica(&self, vm: &str) -> anyhow::Result<ReplicaView> {
        let request = proto::admin::ReplicaListRequest { vm: vm.to_owned() };
        let mut listed = self
            .api()
            .await?
            .replicas
            .replica_list(request)
            .await?
            .into_inner();
        listed
            .replicas
            .pop()
            .with_context(|| format!("{vm} is not replicated"))
    }

    /// Waits until the view satisfies a condition.
    pub async fn replica_when(
        &self,
        vm: &str,
        what: &str,
        holds: impl Fn(&ReplicaView) -> bool,
    ) -> anyhow::Result<ReplicaView> {
        let look = async || {
            let view = self.replica(vm).await?;
            ensure!(holds(&view), "{view:?}");
            Ok(Some(view))
        };
        wait_until(what, look).await
    }

    /// Reads the disks of a point or another snapshot.
    pub async fn read_point(&self, vm: &str, point: &str) -> anyhow::Result<Disks> {
        let (mut api, view) = (self.api().await?.api, self.vm(vm).await?);
        let snapshot = view.snapshots.iter().find(|it| it.name == point);
        let later = &snapshot
            .with_context(|| format!("{vm} has no point {point}"))?
            .later_disks;
        let points = self.replica(vm).await.map(|it| it.points);
        let listed = points.into_iter().flatten().find(|it| it.name == point);
        // Release 0.3.0 lists no sizes.
        let count = listed.map(|it| it.disk_bytes.len()).filter(|it| *it > 0);
        let mut disks = Disks::new();
        for disk in 0..count.unwrap_or(view.disks.len() - later.len()) as u32 {
            let request = VmBackupRequest {
                name: vm.to_owned(),
                snapshot: point.to_owned(),
                disk,
                ..VmBackupRequest::default()
            };
            let mut data = Vec::new();
            // A stream that a new fencing token interrupts has no end, and the client must ask for the rest.
            let read_rest = async || {
                let offset = data.len() as u64;
                let rest = VmBackupRequest {
                    offset,
                    ..request.clone()
                };
                let read = async {
                    let mut parts = api.vm_backup(rest).await?.into_inner();
                    while let Some(part) = parts.message().await? {
                        if part.end {
                            return Ok(Some(()));
                        }
                        data.resize(part.offset as usize, 0);
                        data.extend_from_slice(&part.data);
                    }
                    anyhow::Ok(None)
                };
                Ok(read.await.transpose())
            };
            wait_until("the point's last part", read_rest).await??;
            disks.push(data);
        }
        Ok(disks)
    }
}

/// Whether two disks are equal, apart from zeroes at their ends.
pub fn are_equal(one: &[u8], other: &[u8]) -> bool {
    let common = one.len().min(other.len());
    let mut rest = one[common..].iter().chain(&other[common..]);
    one[..common] == other[..common] && rest.all(|byte| *byte == 0)
}

impl Pair {
    /// Sets the wall clocks of both clusters this far ahead, which makes the next pass due. Needs `Setup::clocks`.
    pub fn shift_clocks(&self, seconds: i64) -> anyhow::Result<()> {
        let mut nodes = self.0.iter().flat_map(|it| &it.local.nodes);
        nodes.try_for_each(|node| {
            shift_wall_clock(&node.folder.join("clock"), seconds * 1_000_000_000)
        })
    }

    /// Advances the clocks from `shift_s` until the cluster `to` has a point of a later time, and returns its name.
    pub async fn next_point(
        &self,
        to: usize,
        vm: &str,
        shift_s: &mut i64,
    ) -> anyhow::Result<String> {
        const STEP_S: i64 = 31;
        *shift_s += STEP_S;
        self.shift_clocks(*shift_s)?;
        // A point's time has an uncertainty of one request.
        let after_ms =
            (host_util::clock::realtime_ns() / 1_000_000) as i64 + (*shift_s - STEP_S / 2) * 1_000;
        let look = async || {
            let (sender, receiver) = (
                self.0[1 - to].replica(vm).await?,
                self.0[to].replica(vm).await?,
            );
            let is_new = |at_ms: u64| at_ms as i64 >= after_ms;
            let point = receiver.points.iter().rfind(|it| is_new(it.at_ms));
            let point = point.filter(|_| is_new(sender.newest_point_at_ms));
            Ok(Some(
                point
                    .with_context(|| format!("{sender:?}\n{receiver:?}"))?
                    .name
                    .clone(),
            ))
        };
        wait_until("the next point", look).await
    }
}

//! Reads and writes a stopped VM's disks through `vm export`, with an NBD client in this process.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use nbd::{NbdDisk, NbdError};
use tokio::net::UnixStream;
use tokio::runtime::Handle;

use super::client::Invocation;
use super::cluster::Cluster;

const READ_BYTES: u64 = 1 << 20;

/// An export in progress.
pub struct Export {
    /// The VM's disks.
    pub disks: Vec<NbdDisk>,
    pub(super) socket: PathBuf,
    invocation: Invocation,
    patience: Duration,
    runtime: Handle,
}

impl Export {
    /// Exports a VM that has this many disks.
    pub fn open(cluster: &Cluster, vm: &str, disks: usize) -> anyhow::Result<Export> {
        let socket = format!("{vm}.nbd");
        // The export lasts until `cat` has read the end of its input.
        let line = format!("vm export {vm} --socket {socket} --run cat");
        let mut invocation = cluster.client.spawn(&line)?;
        invocation.wait_for_output()?;
        if !invocation.is_running()? {
            invocation.finish()?;
            bail!("the export of {vm} ended before it was used");
        }
        let connect = async |disk: usize| {
            let stream = UnixStream::connect(cluster.folder.join(&socket)).await?;
            anyhow::Ok(NbdDisk::connect(stream, &disk.to_string()).await?)
        };
        let disks = (0..disks).map(|disk| {
            let connected = cluster.runtime.block_on(connect(disk));
            connected.with_context(|| format!("cannot connect to disk {disk} of {vm}"))
        });
        Ok(Export {
            disks: disks.collect::<Result<_, _>>()?,
            socket: cluster.folder.join(&socket),
            invocation,
            patience: cluster.client.patience,
            runtime: cluster.runtime.handle().clone(),
        })
    }

    /// Reads every disk to its end.
    pub fn read_all(&self) -> Result<Vec<Vec<u8>>, NbdError> {
        let read = |disk: &NbdDisk| {
            let mut data = Vec::new();
            for offset in (0..disk.size_bytes()).step_by(READ_BYTES as usize) {
                let length = READ_BYTES.min(disk.size_bytes() - offset) as u32;
                data.extend_from_slice(&self.runtime.block_on(disk.read(offset, length))?);
            }
            Ok(data)
        };
        self.disks.iter().map(read).collect()
    }

    /// Writes without flushing.
    pub fn write(&self, disk: usize, offset: usize, data: &[u8]) -> Result<(), NbdError> {
        let write = self.disks[disk].write(offset as u64, Bytes::copy_from_slice(data));
        self.runtime.block_on(write)
    }

    /// Zeroes a range and lets the volume free it.
    pub fn discard(&self, disk: usize, offset: usize, length: usize) -> Result<(), NbdError> {
        let discard = self.disks[disk].write_zeroes(offset as u64, length as u64, true);
        self.runtime.block_on(discard)
    }

    /// Puts a disk's completed writes on stable storage.
    pub fn flush(&self, disk: usize) -> Result<(), NbdError> {
        self.runtime.block_on(self.disks[disk].flush())
    }

    /// Ends the export, which puts all writes on stable storage.
    pub fn close(mut self) -> anyhow::Result<()> {
        drop(self.disks);
        // An export may last for many steps.
        self.invocation.deadline = Instant::now() + self.patience;
        self.invocation.finish().map(drop)
    }
}

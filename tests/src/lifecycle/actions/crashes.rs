//! Kills a monitor during scattered first writes, and checks that the next incremental backups miss none of them.

use std::fs;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use rand::RngExt;
use rand::seq::SliceRandom;
use serde_json::Value;

use crate::lifecycle::cluster::kill;
use crate::lifecycle::export::Export;
use crate::lifecycle::guest;
use crate::lifecycle::model::Target;
use crate::lifecycle::world::World;

/// The unit of change tracking.
const BLOCK: usize = 64 << 10;
const BLOCKS: usize = 160;
/// The length of each write. It lies in one sector, so a crash cannot tear it.
const LENGTH: usize = 512;
/// Enough first writes to make a tracker mark ahead.
const BURST: usize = 40;
const DEPTH: usize = 16;

/// A write's offset, and the byte that it repeats.
type Write = (usize, u8);

impl World {
    pub fn crash_during_writes(&mut self) -> anyhow::Result<()> {
        let (vm, volume) = (self.make_room("")?, self.pick_volume(&self.volumes()));
        self.create_vm(&vm, volume, BLOCKS * BLOCK)?;
        let mut blocks = Vec::from_iter(guest::AREA_BYTES / BLOCK..BLOCKS);
        blocks.shuffle(&mut self.random);
        let writes = blocks.into_iter().map(|block| {
            let sector = self.random.random_range(0..BLOCK / LENGTH);
            let byte = self.random.random_range(1..=u8::MAX);
            (block * BLOCK + sector * LENGTH, byte)
        });
        let writes = Vec::from_iter(writes);
        let (burst, rest) = writes.split_at(BURST);

        // At the crash, the first target's tracker has been trimmed and may be marked ahead again, and the second one's is new.
        let [first, second] = [0, 1].map(|index| self.targets()[index]);
        let export = self.open_and_compare(&vm)?;
        self.back_up_to(&vm, first, false)?;
        self.back_up_to(&vm, second, false)?;
        self.scatter(&export, burst, BURST, || {})?;
        for &(offset, byte) in burst {
            self.vm(&vm).contents.disk_mut(0)[offset..][..LENGTH].fill(byte);
        }
        let copied_bytes = self.back_up_incrementally(&vm, second)?;
        ensure!(
            copied_bytes == BURST * BLOCK,
            "a backup copied {copied_bytes} bytes after writes to {BURST} blocks"
        );

        let flushed = self.random.random_range(1..rest.len() - DEPTH);
        self.kill_monitor(&vm, export, rest, flushed)?;
        let export = Export::open(&self.cluster, &vm, 1)?;
        let actual = export.read_all()?;
        export.close()?;
        for (number, &(offset, byte)) in rest.iter().enumerate() {
            if number < flushed || actual[0][offset] != 0 {
                self.vm(&vm).contents.disk_mut(0)[offset..][..LENGTH].fill(byte);
            }
        }
        self.vm(&vm).contents.compare(&actual)?;
        self.back_up_incrementally(&vm, first)?;
        self.back_up_incrementally(&vm, second)?;
        self.discard_vm(&vm)
    }

    /// Makes concurrent writes, each with a flush. Calls `then` when the first `count` are stable, and abandons the others.
    fn scatter(
        &self,
        export: &Export,
        writes: &[Write],
        count: usize,
        then: impl FnOnce(),
    ) -> anyhow::Result<()> {
        let disk = &export.disks[0];
        let writes = stream::iter(writes).map(|&(offset, byte)| async move {
            let data = Bytes::from(vec![byte; LENGTH]);
            disk.write(offset as u64, data).await?;
            disk.flush().await
        });
        let mut writes = writes.buffered(DEPTH);
        let stable = writes.by_ref().take(count).try_collect::<()>();
        self.cluster.runtime.block_on(stable)?;
        then();
        Ok(())
    }

    /// Kills the export's monitor once `flushed` writes are stable, and waits until the VM is stopped.
    fn kill_monitor(
        &mut self,
        vm: &str,
        export: Export,
        writes: &[Write],
        flushed: usize,
    ) -> anyhow::Result<()> {
        self.is_disturbed = true;
        let (client, show) = (&self.cluster.client, format!("vm show {vm}"));
        let pid = client.eventually(|| {
            let pid = client.query(&show)?["monitor_pid"].as_i64();
            pid.filter(|pid| *pid > 0).context("there is no monitor")
        })?;
        client.note(format!("kill the monitor after {flushed} scattered writes"));
        self.scatter(&export, writes, flushed, || kill(pid as i32))?;
        drop(export);
        client.eventually(|| {
            let view = client.query(&show)?;
            ensure!(view["state"] == "stopped", "{vm} is not stopped: {view}");
            Ok(())
        })
    }

    /// Backs up a VM and compares the backup, which must be incremental. Returns the bytes that it copied.
    fn back_up_incrementally(&mut self, vm: &str, target: Target) -> anyhow::Result<usize> {
        let index = self.model.backups.len();
        self.back_up_to(vm, target, false)?;
        let backup = self.model.backups.get(index).context("no new backup")?;
        ensure!(!backup.is_full, "{} is not incremental", backup.name);
        let folder = self.backup_folder(target, vm);
        let manifest = fs::read(folder.join(format!("{}.json", backup.name)))?;
        let manifest: Value = serde_json::from_slice(&manifest)?;
        let copied_bytes = manifest["disks"][0]["copied_bytes"].as_u64();
        Ok(copied_bytes.context("no copied_bytes")? as usize)
    }
}

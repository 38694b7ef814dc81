//! A cluster with one QEMU VM, and that VM's processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use clusterctl::client::change;
use proto::admin::{HotGuest, MigrationState, MigrationView, Transport, VmMigrateRequest};
use tests::cluster::{Leases, Setup, TestCluster};
use tests::loopback::Contents;
use tests::pc;
use tests::writer::{Hypervisor, Writer};

use crate::process::Process;

pub const VM: &str = "measured";

/// The guest of [`random_image`] prints this when it has filled its memory.
pub const FILLED: &str = "R";

/// The interval for checking whether a migration's source has exited.
const SAMPLE_EVERY: Duration = Duration::from_millis(10);
/// The interval for asking the cluster whether it has aborted a migration. Each request costs it a TLS handshake.
const ABORT_CHECK_EVERY: Duration = Duration::from_secs(10);

/// Migration options. The defaults are the cluster's settings.
#[derive(Clone, Copy, Default)]
pub struct Options {
    pub transport: Transport,
    pub channels: u32,
    pub hot_guest: HotGuest,
}

impl Options {
    pub fn over(transport: Transport) -> Options {
        Options {
            transport,
            ..Options::default()
        }
    }
}

/// Builds an idle guest that fills its memory with random data.
pub fn random_image(folder: &Path, memory_mib: u64) -> anyhow::Result<PathBuf> {
    let guest = Writer {
        memory_mib,
        contents: Some(Contents::Random),
        dirty_mib_s: 0,
        working_set_mib: 0,
    };
    let image = guest.build(folder, Hypervisor::Qemu)?;
    // A BIOS does not boot from a disk of less than a cylinder.
    let file = fs::File::options().write(true).open(&image)?;
    file.set_len(2 << 20)?;
    Ok(image)
}

/// Baton's side of a comparison.
pub struct BatonVm {
    pub cluster: TestCluster,
    /// The source image of the VM's disk.
    pub image: PathBuf,
}

impl BatonVm {
    /// Boots the worker guest.
    pub async fn worker() -> anyhow::Result<BatonVm> {
        BatonVm::boot(&pc::worker_image()?, "--memory 256", pc::READY).await
    }

    /// Boots `image` and waits until the guest prints `ready`.
    pub async fn boot(image: &Path, options: &str, ready: &str) -> anyhow::Result<BatonVm> {
        let ours = BatonVm::start(image, options, None).await?;
        ours.wait_for(ready).await?;
        Ok(ours)
    }

    /// Starts `image`, on the volume at `volume_url` or on the cluster's own NFS server.
    pub async fn start(
        image: &Path,
        options: &str,
        volume_url: Option<&str>,
    ) -> anyhow::Result<BatonVm> {
        let cluster = TestCluster::start(Setup::new(3, Leases::Standard)).await?;
        let volume = volume_url.map_or("vol-a", |_| "bench");
        if let Some(url) = volume_url {
            cluster.does(&format!("volume add {volume} {url}")).await?;
        }
        let file = image.display().to_string();
        let import = [
            "image", "import", &file, "--name", "guest", "--volume", volume,
        ];
        cluster.ctl(&import).await?.ended(0)?;
        let create = format!("vm create {VM} --firmware bios --disk {volume}:40MiB:guest");
        cluster.does(&format!("{create} {options}")).await?;
        cluster.wait_running(VM).await?;
        Ok(BatonVm {
            cluster,
            image: image.to_owned(),
        })
    }

    pub async fn wait_for(&self, text: &str) -> anyhow::Result<()> {
        self.cluster.terminal(VM).await?.wait_for(text).await?;
        Ok(())
    }

    pub async fn set_paused(&self, paused: bool) -> anyhow::Result<()> {
        let verb = if paused { "pause" } else { "resume" };
        self.cluster
            .does(&format!("vm {verb} {VM}"))
            .await
            .map(drop)
    }

    /// Migrates the VM; a downtime limit of 0 is the default.
    pub async fn migrate(
        &self,
        how: Options,
        downtime_max_ms: u32,
    ) -> anyhow::Result<MigrationView> {
        let source = self.process("qemu").await?;
        let id = self.begin_migration(how, downtime_max_ms).await?;
        let is_running = || source.resident_mib().is_ok();
        self.finish_migration(&id, is_running).await
    }

    /// Returns the migration's ID.
    pub async fn begin_migration(
        &self,
        how: Options,
        downtime_max_ms: u32,
    ) -> anyhow::Result<String> {
        let request = VmMigrateRequest {
            change: Some(change(None, "bench")),
            name: VM.into(),
            transport: how.transport.into(),
            channels: how.channels,
            hot_guest: how.hot_guest.into(),
            downtime_max_ms,
            ..Default::default()
        };
        let reply = self.cluster.api().await?.api.vm_migrate(request).await?;
        Ok(reply.into_inner().migration.context("no migration")?.id)
    }

    /// Waits for a migration without loading the cluster: it polls `is_source_running` instead.
    pub async fn finish_migration(
        &self,
        id: &str,
        mut is_source_running: impl FnMut() -> bool,
    ) -> anyhow::Result<MigrationView> {
        let mut exited = async || {
            while is_source_running() {
                tokio::time::sleep(SAMPLE_EVERY).await;
            }
        };
        while (tokio::time::timeout(ABORT_CHECK_EVERY, exited()).await).is_err() {
            let shown = self
                .cluster
                .does(&format!("-o json migration show {id}"))
                .await?;
            let view: MigrationView = serde_json::from_str(&shown)?;
            ensure!(view.state() != MigrationState::Aborted, "{}", view.reason);
        }
        let end = self.cluster.wait_migration(id).await?;
        ensure!(end.state() == MigrationState::CutOver, "{}", end.reason);
        // Otherwise the times would lack the transit of one message.
        ensure!(end.same_host, "the nodes do not share a clock");
        Ok(end)
    }

    /// Lists the VM's monitor and its descendants.
    pub async fn processes(&self) -> anyhow::Result<Vec<Process>> {
        Ok(Process(self.cluster.vm(VM).await?.monitor_pid).tree())
    }

    /// Finds the last of the VM's processes whose name starts with `program`.
    pub async fn process(&self, program: &str) -> anyhow::Result<Process> {
        let mut processes = self.processes().await?.into_iter();
        let found = processes.rfind(|process| process.is_named(program));
        found.with_context(|| format!("the VM has no {program}"))
    }
}

//! A cluster with one machine on QEMU, and that machine's processes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clusterctl::client::change;
use proto::admin::{MigrationState, MigrationView, Transport, VmMigrateRequest};
use tests::cluster::{Setup, TestCluster};
use tests::pc;

/// The machine's name.
pub const VM: &str = "measured";

/// Baton's side of a comparison.
pub struct Ours {
    pub cluster: TestCluster,
    /// What its disk was made from.
    pub image: PathBuf,
}

impl Ours {
    /// With the worker, ready.
    pub async fn worker() -> anyhow::Result<Ours> {
        Ours::boot(&pc::worker_image()?, 256, pc::READY).await
    }

    /// With a machine that has booted from that image until it said `ready`.
    pub async fn boot(image: &Path, memory_mib: u64, ready: &str) -> anyhow::Result<Ours> {
        let setup = Setup {
            fast: false,
            relay: false,
            ..Setup::default()
        };
        let cluster = TestCluster::start(setup).await?;
        let (file, memory) = (image.display().to_string(), memory_mib.to_string());
        let import = ["image", "import", &file, "--name", "guest"];
        cluster.ctl(&import).await?.ended(0)?;
        let create = ["vm", "create", VM, "--firmware", "bios"];
        let sizes = ["--memory", &memory, "--disk", "vol-a:40MiB:guest"];
        cluster
            .ctl(&[&create[..], &sizes].concat())
            .await?
            .ended(0)?;
        cluster.terminal(VM).await?.wait_for(ready).await?;
        Ok(Ours {
            cluster,
            image: image.to_owned(),
        })
    }

    /// Moves it, over one connection.
    pub async fn migrate(&self, downtime_max_ms: u32) -> anyhow::Result<MigrationView> {
        let request = VmMigrateRequest {
            change: Some(change(None, "bench")),
            name: VM.into(),
            transport: Transport::Tcp.into(),
            downtime_max_ms,
            ..Default::default()
        };
        let reply = self.cluster.api().await?.api.vm_migrate(request).await?;
        let begun = reply.into_inner().migration.context("no migration")?;
        let end = self.cluster.wait_migration(&begun.id).await?;
        ensure!(end.state() == MigrationState::CutOver, "{}", end.reason);
        Ok(end)
    }

    /// Of its monitor and all that descend from it, the last whose program's name begins so.
    pub async fn process(&self, program: &str) -> anyhow::Result<Process> {
        let mut open = vec![Process(self.cluster.vm(VM).await?.monitor_pid)];
        let mut found = None;
        while let Some(process) = open.pop() {
            open.extend(process.children());
            if process.read("comm")?.starts_with(program) {
                found = Some(process);
            }
        }
        found.with_context(|| format!("the machine has no {program}"))
    }
}

/// A process, as `/proc` shows it.
pub struct Process(u32);

impl Process {
    pub fn arguments(&self) -> anyhow::Result<Vec<String>> {
        Ok(self.read("cmdline")?.split('\0').map(Into::into).collect())
    }

    pub fn resident_mib(&self) -> anyhow::Result<f64> {
        let status = self.read("status")?;
        let (_, rest) = status.split_once("VmRSS:").context("it has ended")?;
        let kib: f64 = rest.split_whitespace().next().unwrap_or_default().parse()?;
        Ok(kib / 1024.0)
    }

    pub fn uses_kvm(&self) -> anyhow::Result<bool> {
        Ok(self.read("maps")?.contains("kvm-vcpu"))
    }

    fn children(&self) -> Vec<Process> {
        let parent = format!("\nPPid:\t{}\n", self.0);
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Process))
            .filter(|other| {
                other
                    .read("status")
                    .is_ok_and(|text| text.contains(&parent))
            })
            .collect()
    }

    fn read(&self, file: &str) -> anyhow::Result<String> {
        let path = format!("/proc/{}/{file}", self.0);
        fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
    }
}

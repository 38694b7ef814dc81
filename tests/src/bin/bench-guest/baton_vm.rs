//! A cluster with one QEMU VM, and that VM's processes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clusterctl::client::change;
use proto::admin::{HotGuest, MigrationState, MigrationView, Transport, VmMigrateRequest};
use tests::cluster::{Setup, TestCluster};
use tests::loopback::Contents;
use tests::pc;
use tests::writer::{Hypervisor, Writer};

pub const VM: &str = "measured";

/// The guest of [`BatonVm::random`] prints this when it has filled its memory.
pub const FILLED: &str = "R";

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

    /// Boots an idle guest whose memory is full of random data.
    pub async fn random(folder: &Path, memory_mib: u64) -> anyhow::Result<BatonVm> {
        let guest = Writer {
            memory_mib,
            contents: Some(Contents::Random),
            dirty_mib_s: 0,
            working_set_mib: 0,
        };
        let image = guest.build(folder, Hypervisor::Qemu)?;
        // A BIOS does not boot from a disk of less than a cylinder.
        fs::File::options()
            .write(true)
            .open(&image)?
            .set_len(2 << 20)?;
        BatonVm::boot(&image, &format!("--memory {memory_mib}"), FILLED).await
    }

    /// Boots `image` and waits until the guest prints `ready`.
    pub async fn boot(image: &Path, options: &str, ready: &str) -> anyhow::Result<BatonVm> {
        let setup = Setup {
            fast: false,
            relay: false,
            ..Setup::default()
        };
        let cluster = TestCluster::start(setup).await?;
        let file = image.display().to_string();
        let import = ["image", "import", &file, "--name", "guest"];
        cluster.ctl(&import).await?.ended(0)?;
        let create = format!("vm create {VM} --firmware bios --disk vol-a:40MiB:guest {options}");
        cluster.does(&create).await?;
        cluster.terminal(VM).await?.wait_for(ready).await?;
        Ok(BatonVm {
            cluster,
            image: image.to_owned(),
        })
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
        let begun = reply.into_inner().migration.context("no migration")?;
        let end = self.cluster.wait_migration(&begun.id).await?;
        ensure!(end.state() == MigrationState::CutOver, "{}", end.reason);
        Ok(end)
    }

    /// Finds the last process in the monitor's process tree whose name starts with `program`.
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

    /// The CPU time of all its threads (proc_pid_stat(5), fields 14 and 15).
    pub fn cpu_s(&self) -> anyhow::Result<f64> {
        let stat = self.read("stat")?;
        let (_, fields) = stat.rsplit_once(')').context("no statistics")?;
        let ticks = fields
            .split_whitespace()
            .skip(11)
            .take(2)
            .map(str::parse::<f64>);
        Ok(ticks.sum::<Result<f64, _>>()? / 100.0)
    }

    pub fn resident_mib(&self) -> anyhow::Result<f64> {
        self.memory_mib("VmRSS:")
    }

    pub fn peak_mib(&self) -> anyhow::Result<f64> {
        self.memory_mib("VmHWM:")
    }

    fn memory_mib(&self, field: &str) -> anyhow::Result<f64> {
        let status = self.read("status")?;
        let (_, rest) = status.split_once(field).context("it has ended")?;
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

//! Starts the VMs that are compared, and measures one load on them.

use std::fmt;

use anyhow::ensure;
use clap::ValueEnum;
use clusterctl::local::processes_of;
use host_util::testing::wait_until;
use tests::cluster::TestCluster;
use tests::linux::Terminal;
use tests::qemu::QemuVm;

use super::storage::{Storage, Volume};
use crate::load_guest::{Console, Load, MEMORY_MIB, Operation, READY};
use crate::process::Process;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Contender {
    /// Baton, with a full copy of the image.
    Default,
    /// Baton, reading a shared image.
    Linked,
    /// Plain QEMU, with I/O in its main loop.
    Qemu,
    /// Plain QEMU, with an I/O thread.
    QemuIothread,
}

enum Launch {
    /// With these options of `vm create`.
    Baton(&'static str),
    /// With these properties of the device.
    Plain(&'static str),
}

impl Contender {
    fn launch(self) -> Launch {
        match self {
            Contender::Default => Launch::Baton(""),
            Contender::Linked => Launch::Baton(" --linked"),
            Contender::Qemu => Launch::Plain(""),
            Contender::QemuIothread => Launch::Plain(",iothread=io"),
        }
    }

    pub fn is_plain(self) -> bool {
        matches!(self.launch(), Launch::Plain(_))
    }

    /// A write would end the sharing of a linked disk, and a whole device has no images.
    pub fn runs(self, volume: Volume, load: Load) -> bool {
        self != Contender::Linked || (load.operation == Operation::Read && volume != Volume::Dev)
    }
}

impl fmt::Display for Contender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

pub struct Sample {
    pub iops: f64,
    /// The CPU time per request of QEMU, the monitors and the broker. It excludes the storage server.
    pub cpu_us: f64,
}

/// The running VMs of one contender.
pub struct Group {
    pub contender: Contender,
    guests: Vec<Guest>,
    brokers: Vec<Process>,
}

struct Guest {
    console: Console,
    processes: Vec<Process>,
}

impl Group {
    pub async fn start(
        contender: Contender,
        vms: u32,
        cluster: &TestCluster,
        storage: &mut Storage,
    ) -> anyhow::Result<Group> {
        let mut guests = Vec::new();
        for number in 0..vms {
            let name = format!("{contender}-{number}");
            let mut guest = match contender.launch() {
                Launch::Baton(options) => start_baton(cluster, storage, &name, options).await?,
                Launch::Plain(properties) => {
                    start_plain(cluster, storage, &name, properties).await?
                }
            };
            guest.console.wait_for(READY).await?;
            if !contender.is_plain() && contender != Contender::Linked {
                let is_full =
                    async || Ok(cluster.vm(&name).await?.image_disks.is_none().then_some(()));
                wait_until("the copy of the image", is_full).await?;
            }
            guests.push(guest);
        }
        let mut brokers = Vec::new();
        if !contender.is_plain() {
            let pids = processes_of(&cluster.local.nodes[0].folder).into_iter();
            let processes = pids.map(|pid| Process(pid as u32));
            brokers.extend(processes.filter(|it| it.is_named("storage-broker")));
            ensure!(!brokers.is_empty(), "cannot find the storage broker");
        }
        Ok(Group {
            contender,
            guests,
            brokers,
        })
    }

    pub async fn run(&mut self, load: Load, run_ms: u32) -> anyhow::Result<Sample> {
        let vms = load.vms as usize;
        let cpu_before_s = self.cpu_s(vms)?;
        for guest in &mut self.guests[..vms] {
            guest.console.begin(load, run_ms).await?;
        }
        let (mut total, mut longest_s) = (0.0, 0.0_f64);
        for guest in &mut self.guests[..vms] {
            let (requests, seconds) = guest.console.finish().await?;
            total += requests;
            longest_s = longest_s.max(seconds);
        }
        Ok(Sample {
            iops: total / longest_s,
            cpu_us: (self.cpu_s(vms)? - cpu_before_s) * 1e6 / total,
        })
    }

    fn cpu_s(&self, vms: usize) -> anyhow::Result<f64> {
        let own = self.guests[..vms].iter().flat_map(|guest| &guest.processes);
        own.chain(&self.brokers).map(Process::cpu_s).sum()
    }
}

async fn start_baton(
    cluster: &TestCluster,
    storage: &mut Storage,
    name: &str,
    options: &str,
) -> anyhow::Result<Guest> {
    let disk = storage.baton_disk(cluster, name).await?;
    let create = format!(
        "vm create {name} --firmware bios --memory {MEMORY_MIB} --no-nic --disk {disk} --no-start{options}"
    );
    cluster.does(&create).await?;
    // The node may not have probed a new volume or its QEMU yet.
    let start = format!("vm start {name} --on n1");
    wait_until(&start, async || cluster.does(&start).await.map(Some)).await?;
    let has_monitor =
        async || Ok(Some(cluster.vm(name).await?.monitor_pid).filter(|pid| *pid != 0));
    let processes = Process(wait_until("the monitor's report", has_monitor).await?).tree();
    let console = Console::Baton(Box::new(Terminal::open(cluster, name).await?));
    Ok(Guest { console, processes })
}

async fn start_plain(
    cluster: &TestCluster,
    storage: &mut Storage,
    name: &str,
    properties: &str,
) -> anyhow::Result<Guest> {
    let drive = storage.plain_disk(name)?;
    let is_probed = async || {
        Ok(cluster
            .nodes()
            .await?
            .pop()
            .filter(|it| !it.qemu.is_empty()))
    };
    let node = wait_until("the node's QEMU", is_probed).await?;
    let accelerator = if node.qemu.ends_with("(kvm)") {
        "kvm"
    } else {
        "tcg"
    };
    let line = format!(
        "-machine q35 -accel {accelerator} -m {MEMORY_MIB} -object iothread,id=io \
         -drive if=none,id=disk,format=raw,{drive} -device virtio-blk-pci,drive=disk,bootindex=0{properties}"
    );
    let folder = storage.folder.join(name);
    std::fs::create_dir(&folder)?;
    let vm = QemuVm::start(&folder, line.split(' ').map(String::from).collect()).await?;
    Ok(Guest {
        processes: vec![Process(vm.pid()?)],
        console: Console::Qemu(Box::new(vm)),
    })
}

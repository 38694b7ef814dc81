//! A QEMU guest of one boot sector that increments a counter on its disk.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use nix::unistd::Pid;

use crate::cluster::TestCluster;

/// The counters on the guest's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Counters {
    /// Never decreases, even across reboots and failovers.
    pub number: u32,
    pub boots: u32,
}

pub fn has_qemu() -> bool {
    let version = Command::new("qemu-system-x86_64").arg("--version").output();
    version.is_ok_and(|response| response.status.success())
}

/// Assembles a boot sector into a 1 MiB disk image in `folder`. Needs binutils.
pub fn boot_disk(folder: &Path, source: &str) -> anyhow::Result<PathBuf> {
    let file = |name: &str| folder.join(name).display().to_string();
    std::fs::write(file("counter.s"), source)?;
    let tools: [&[&str]; 2] = [
        &["as", "--32", "-o", &file("counter.o"), &file("counter.s")],
        &[
            "ld",
            "-melf_i386",
            "-Ttext=0x7c00",
            "--oformat=binary",
            "-o",
            &file("counter.img"),
            &file("counter.o"),
        ],
    ];
    for tool in tools {
        let done = Command::new(tool[0]).args(&tool[1..]).output()?;
        let response = String::from_utf8_lossy(&done.stderr);
        ensure!(done.status.success(), "{tool:?}: {response}");
    }
    let image = folder.join("counter.img");
    let file = std::fs::File::options().write(true).open(&image)?;
    file.set_len(1 << 20)?;
    Ok(image)
}

/// Starts the guest on `node`. The VM has a TPM, so that its monitor has every kind of child process.
pub async fn start(cluster: &TestCluster, name: &str, node: &str) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let image = boot_disk(folder.path(), include_str!("counter.s"))?
        .display()
        .to_string();
    let import = ["image", "import", &image, "--volume", "vol-a"];
    cluster.ctl(&import).await?.ended(0)?;
    cluster.does(&format!("vm create {name} --firmware bios --tpm --memory 64 --disk vol-a:1MiB:counter --no-start")).await?;
    cluster
        .does(&format!("vm start {name} --on {node}"))
        .await
        .map(drop)
}

/// Returns the children of a node's monitors whose name starts with `program`.
pub fn children(cluster: &TestCluster, node: &str, program: &str) -> anyhow::Result<Vec<Pid>> {
    let folder = &cluster.local.nodes[cluster.local.index_of(node)?].folder;
    // A process may exit at any time.
    let read = |pid: i32, file: &str| {
        std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/{file}")).unwrap_or_default()
    };
    let monitors = clusterctl::local::processes_of(&folder.join("vms"));
    let all: String = monitors.iter().map(|pid| read(*pid, "children")).collect();
    let all = all.split_whitespace().filter_map(|pid| pid.parse().ok());
    Ok(all
        .filter(|pid| read(*pid, "comm").starts_with(program))
        .map(Pid::from_raw)
        .collect())
}

/// Reads the counters directly from the NFS server's directory.
pub async fn counted(cluster: &TestCluster, name: &str) -> anyhow::Result<Counters> {
    let disk = cluster.vm(name).await?.disks[0].path.clone();
    read_counted(&cluster.local.nfs_root().join(disk))
}

pub fn read_counted(disk: &Path) -> anyhow::Result<Counters> {
    let mut content = [0; 520];
    std::io::Read::read_exact(&mut std::fs::File::open(disk)?, &mut content)?;
    let number = |at: usize| content.get(at..)?.first_chunk().copied();
    Ok(Counters {
        number: u32::from_le_bytes(number(512).context("a disk")?),
        boots: u32::from_le_bytes(number(516).context("a disk")?),
    })
}

pub async fn counts_beyond(
    cluster: &TestCluster,
    name: &str,
    number: u32,
) -> anyhow::Result<Counters> {
    wait_until(&format!("the guest to count beyond {number}"), async || {
        let now = counted(cluster, name).await?;
        Ok((now.number > number).then_some(now))
    })
    .await
}

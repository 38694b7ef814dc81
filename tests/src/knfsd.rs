//! Debian's kernel NFS server with its default configuration, in an emulated VM. Needs root and QEMU, but no KVM.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::guest_files;

/// The timeout for booting and for each command, sized for emulation on a busy host.
const TIMEOUT: Duration = Duration::from_secs(240);
/// The size of the sparse ext4 file system at `/srv`.
const DISK_BYTES: u64 = 64 << 30;
const KERNEL_ARGUMENTS: &str = "console=ttyS0 quiet panic=-1 no_timer_check mitigations=off nokaslr \
    cryptomgr.notests init_on_alloc=0 tsc=reliable";
const READY: &str = "knfsd: ready";
const EXIT_STATUS: &str = "knfsd: exit ";

/// A running server. Dropping it kills the VM and deletes its disk.
pub struct Knfsd {
    _qemu: Child,
    shell: BufReader<UnixStream>,
    directory: TempDir,
}

impl Knfsd {
    /// Boots a server without exports that has `address` (such as `10.9.0.10/24`) on the existing tap device `tap`.
    ///
    /// `namespace` is the tap's network namespace (`/run/netns/NAME` or `/proc/PID/ns/net`), if it is not the caller's.
    /// The kernel and initramfs come from the directory `BATON_KNFSD_GUEST`, or from `cargo xtask guest knfsd`.
    pub async fn start(
        namespace: Option<&Path>,
        tap: &str,
        address: &str,
    ) -> anyhow::Result<Knfsd> {
        let kernel = guest_files::file("knfsd", "BATON_KNFSD_GUEST", "vmlinuz")?.canonicalize()?;
        let directory = tempfile::tempdir()?;
        format_disk(&directory.path().join("disk")).await?;
        let serial = UnixListener::bind(directory.path().join("serial"))?;
        let mut qemu = Command::new("nsenter")
            .args(namespace.map(|path| format!("--net={}", path.display())))
            .args(["qemu-system-x86_64", "-accel", "tcg", "-m", "1024"])
            .args(["-nodefaults", "-no-reboot", "-display", "none"])
            .args([
                "-serial",
                "unix:serial",
                "-qmp",
                "unix:qmp,server=on,wait=off",
            ])
            .args([
                "-drive",
                "id=disk,file=disk,format=raw,if=virtio,cache=unsafe",
            ])
            .args(["-device", "virtio-net-pci,netdev=net,romfile=", "-netdev"])
            .arg(format!("tap,id=net,ifname={tap},script=no,downscript=no"))
            .args(["-append", KERNEL_ARGUMENTS, "-kernel"])
            .arg(&kernel)
            .arg("-initrd")
            .arg(kernel.with_file_name("initramfs"))
            .current_dir(directory.path())
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("cannot run nsenter")?;
        let shell = tokio::select! {
            accepted = serial.accept() => BufReader::new(accepted?.0),
            status = qemu.wait() => bail!("the NFS server's QEMU exited: {}", status?),
        };
        let mut server = Knfsd {
            _qemu: qemu,
            shell,
            directory,
        };
        read_until(&mut server.shell, READY).await?;
        server
            .run(&format!("ip addr add {address} dev eth0"))
            .await?;
        Ok(server)
    }

    /// Runs a script as root with busybox `sh -e`, and returns its standard output and standard error.
    pub async fn run(&mut self, script: &str) -> anyhow::Result<String> {
        let quoted = script.replace('\'', r"'\''");
        let line = format!("sh -ec '{quoted}' </dev/null 2>&1; echo \"{EXIT_STATUS}$?\"\n");
        self.shell.write_all(line.as_bytes()).await?;
        let (output, status) = read_until(&mut self.shell, EXIT_STATUS).await?;
        ensure!(
            status == "0",
            "`{script}` exited with {status} on the NFS server: {output}"
        );
        Ok(output)
    }

    /// Limits writes to the server's disk. Zero removes the limit.
    pub async fn throttle(&self, bytes_per_second: u64) -> anyhow::Result<()> {
        let mut qmp = BufReader::new(UnixStream::connect(self.directory.path().join("qmp")).await?);
        let limit = serde_json::json!({"execute": "block_set_io_throttle", "arguments": {
            "device": "disk", "bps": 0, "bps_rd": 0, "bps_wr": bytes_per_second, "iops": 0, "iops_rd": 0, "iops_wr": 0,
        }});
        for command in [serde_json::json!({"execute": "qmp_capabilities"}), limit] {
            qmp.write_all(format!("{command}\n").as_bytes()).await?;
            read_until(&mut qmp, "\"return\"").await?;
        }
        Ok(())
    }
}

async fn format_disk(path: &Path) -> anyhow::Result<()> {
    File::create(path)?.set_len(DISK_BYTES)?;
    let status = Command::new("/sbin/mke2fs")
        .args([
            "-q",
            "-t",
            "ext4",
            "-N",
            "65536",
            "-E",
            "lazy_journal_init=1",
        ])
        .arg(path)
        .status()
        .await
        .context("cannot run mke2fs")?;
    ensure!(status.success(), "mke2fs failed: {status}");
    Ok(())
}

/// Returns the text before `marker`, and the rest of the marker's line.
async fn read_until(
    stream: &mut BufReader<UnixStream>,
    marker: &str,
) -> anyhow::Result<(String, String)> {
    let mut text = String::new();
    loop {
        let read = timeout(TIMEOUT, stream.read_line(&mut text)).await;
        ensure!(
            matches!(read, Ok(Ok(1..))),
            "the NFS server did not print `{marker}` ({read:?}): {text}"
        );
        if let Some((before, after)) = text.split_once(marker) {
            return Ok((before.to_owned(), after.trim().to_owned()));
        }
    }
}

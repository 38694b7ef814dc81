//! Runs `latency.c` below the clients, so that Baton and plain QEMU meet the same delay. Needs private namespaces.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use tests::storage_bench::Process;

use crate::setup::run_in;

/// Delays the packets to NFS, Samba and Ceph on 127.0.0.1. The nodes have other addresses, and replies other ports.
pub fn slow_network(folder: &Path, latency_us: u32) -> anyhow::Result<Process> {
    let process = start(folder, latency_us, "tun")?;
    for (setting, value) in [
        ("all/route_localnet", "1"),
        ("all/accept_local", "1"),
        ("all/rp_filter", "0"),
        ("slow/rp_filter", "0"),
    ] {
        fs::write(format!("/proc/sys/net/ipv4/conf/{setting}"), value)?;
    }
    for line in [
        "ip link set slow mtu 65000 txqueuelen 10000 up",
        "ip route add 127.0.0.1 dev slow src 127.0.0.1 table 100",
        "ip rule add pref 2 lookup local",
        "ip rule del pref 0",
        "ip rule add pref 1 iif lo dport 2049-7568 lookup 100",
    ] {
        run_in(folder, line)?;
    }
    Ok(process)
}

/// Slow loop devices in memory. Each accepts 128 requests at once.
pub struct SlowArray {
    /// The kernel detaches a device when it is closed.
    devices: Vec<File>,
    used_bytes: u64,
    folder: PathBuf,
    _process: Process,
}

impl SlowArray {
    pub fn start(folder: &Path, latency_us: u32) -> anyhow::Result<SlowArray> {
        fs::write(folder.join("slow"), "")?;
        Ok(SlowArray {
            devices: Vec::new(),
            used_bytes: 0,
            folder: folder.into(),
            _process: start(folder, latency_us, "file")?,
        })
    }

    /// Returns the path of a new device of at least this size.
    pub fn add_device(&mut self, gib: u64) -> anyhow::Result<String> {
        // Baton identifies a device without a serial number by its size.
        let (offset, bytes) = (
            self.used_bytes,
            (gib << 30) + ((self.devices.len() as u64) << 20),
        );
        let attach = format!(
            "losetup --find --show --direct-io=on --sector-size 512 --offset {offset} --sizelimit {bytes} slow"
        );
        let path = run_in(&self.folder, &attach)?;
        self.devices.push(File::open(&path)?);
        run_in(&self.folder, &format!("losetup --detach {path}"))?;
        self.used_bytes += bytes;
        Ok(path)
    }
}

fn start(folder: &Path, latency_us: u32, mode: &str) -> anyhow::Result<Process> {
    fs::write(folder.join("latency.c"), include_str!("latency.c"))?;
    run_in(folder, "cc -O2 -o latency latency.c")?;
    let mut command = Command::new(folder.join("latency"));
    command.arg(latency_us.to_string()).args([mode, "slow"]);
    let mut process = Process(command.current_dir(folder).stdout(Stdio::piped()).spawn()?);
    let output = process.0.stdout.as_mut().context("no pipe")?;
    output
        .read_exact(&mut [0])
        .context("cannot add latency; it needs FUSE and TUN")?;
    Ok(process)
}

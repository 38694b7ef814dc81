//! The Linux test guest for the built-in VMM, and access to serial consoles.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{bail, ensure};
use clusterctl::client::change;
use host_util::testing::{PATIENCE, wait_until};
use proto::admin::{VmConsoleInput, VmConsoleOutput, VmCreateRequest};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::cluster::TestCluster;
use crate::guest_files;

pub const PROMPT: &str = "guest# ";

/// The kernel command line, to which the monitor appends the devices. It disables the features that a software KVM
/// cannot emulate, and also works on ordinary KVM.
const COMMAND_LINE: &str = "console=ttyS0 quiet panic=-1 noxsave clearcpuid=smap,smep,cx16,popcnt \
     tsc=reliable no_timer_check lpj=10000000 rodata=off mem=64M";

/// The guest's worker writes a ring of 1 MiB.
const DISK_BYTES: u64 = 16 << 20;

/// The files to boot.
#[derive(Clone, Debug)]
pub struct LinuxGuest {
    kernel: PathBuf,
    initrd: PathBuf,
}

/// A network interface for the guest.
#[derive(Clone, Copy, Debug)]
pub struct Nic<'a> {
    pub bridge: &'a str,
    pub mac: &'a str,
    /// The IPv4 address, in a /24 network.
    pub ip: &'a str,
}

impl LinuxGuest {
    /// Finds the guest in the directory `BATON_LINUX_GUEST`, or builds it with `cargo xtask guest linux`.
    pub fn find() -> anyhow::Result<LinuxGuest> {
        let kernel = guest_files::file("linux", "BATON_LINUX_GUEST", "vmlinux")?;
        let initrd = kernel.with_file_name("initramfs.cpio");
        Ok(LinuxGuest { kernel, initrd })
    }

    /// Creates a VM and waits until it runs. Linux is still booting on return.
    pub async fn create(
        &self,
        cluster: &TestCluster,
        name: &str,
        nic: Option<Nic<'_>>,
    ) -> anyhow::Result<()> {
        let address = nic.map_or(String::new(), |nic| format!(" baton.ip={}", nic.ip));
        let nics: Vec<_> = nic
            .iter()
            .map(|nic| json!({ "bridge": nic.bridge, "mac": nic.mac }))
            .collect();
        let spec = json!({
            "vcpus": 1,
            "memory_mib": 80,
            "boot": { "linux": {
                "kernel": self.kernel, "initrd": self.initrd, "cmdline": format!("{COMMAND_LINE}{address}"),
            } },
            "disks": [{ "volume": "vol-a", "path": format!("{name}.raw"), "size_bytes": DISK_BYTES }],
            "nics": nics,
            "priority": 500,
        });
        let request = VmCreateRequest {
            change: Some(change(None, "test")),
            name: name.into(),
            spec: Some(serde_json::from_value(spec)?),
            start: true,
        };
        cluster.api().await?.api.vm_create(request).await?;
        cluster.wait_running(name).await?;
        Ok(())
    }
}

/// A VM's serial console and its output so far.
pub struct Terminal {
    typed: mpsc::Sender<VmConsoleInput>,
    output: tonic::Streaming<VmConsoleOutput>,
    text: String,
    seen: usize,
}

/// The status of the guest's worker process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Completed passes that verify and rewrite memory.
    pub rounds: u64,
    pub errors: u64,
    /// The last flushed block.
    pub block: u64,
    /// The longest time between two iterations.
    pub gap_us: u64,
}

impl Terminal {
    pub async fn open(cluster: &TestCluster, vm: &str) -> anyhow::Result<Terminal> {
        let (typed, input) = mpsc::channel(4);
        typed
            .send(VmConsoleInput {
                name: vm.into(),
                data: Vec::new(),
            })
            .await?;
        let mut api = cluster.api().await?;
        let output = api
            .api
            .vm_console(ReceiverStream::new(input))
            .await?
            .into_inner();
        Ok(Terminal {
            typed,
            output,
            text: String::new(),
            seen: 0,
        })
    }

    /// Returns all output so far.
    pub fn text(&self) -> &str {
        &self.text
    }

    pub async fn type_line(&self, line: &str) -> anyhow::Result<()> {
        let data = format!("{line}\n").into_bytes();
        let input = VmConsoleInput {
            name: String::new(),
            data,
        };
        Ok(self.typed.send(input).await?)
    }

    /// Reads until `wanted` appears after the previous match, and returns the text between the two.
    pub async fn wait_for(&mut self, wanted: &str) -> anyhow::Result<String> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(at) = self.text[self.seen..].find(wanted) {
                let before = self.text[self.seen..self.seen + at].to_owned();
                self.seen += at + wanted.len();
                return Ok(before);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            match tokio::time::timeout(left, self.output.message()).await {
                Ok(Ok(Some(output))) => self.text.push_str(&String::from_utf8_lossy(&output.data)),
                Ok(end) => bail!(
                    "the console ended ({end:?}) without `{wanted}`:\n{}",
                    self.text
                ),
                Err(_) => bail!("no `{wanted}` within {PATIENCE:?}:\n{}", self.text),
            }
        }
    }

    /// Runs a command in the guest's shell and returns its output.
    pub async fn run(&mut self, command: &str) -> anyhow::Result<String> {
        self.type_line(command).await?;
        // Skip the echoed command.
        self.wait_for("\n").await?;
        self.wait_for(PROMPT).await
    }

    pub async fn status(&mut self) -> anyhow::Result<Status> {
        // The file is missing at first, and briefly empty whenever the worker rewrites it.
        let read = async || {
            Ok(self
                .run("cat /tmp/status")
                .await
                .map(|it| Status::parse(&it))
                .transpose())
        };
        wait_until("the worker's status", read).await?
    }

    /// Waits until the worker has checked its memory and written blocks beyond `before`.
    pub async fn wait_progress(&mut self, before: Status) -> anyhow::Result<Status> {
        let look = async || {
            let status = self.status().await?;
            let has_advanced = status.rounds > before.rounds && status.block > before.block;
            ensure!(
                has_advanced || status.errors > 0,
                "{before:?}, then {status:?}"
            );
            Ok(Some(status))
        };
        let status = wait_until("the worker's progress", look).await?;
        ensure!(status.errors == 0, "the guest's worker found: {status:?}");
        Ok(status)
    }
}

impl Status {
    /// Reads `rounds=R errors=E block=B gap_us=G`.
    pub fn parse(text: &str) -> Option<Status> {
        let field = |name: &str| -> Option<u64> {
            let value = text
                .split_whitespace()
                .find_map(|word| word.strip_prefix(name))?;
            value.parse().ok()
        };
        Some(Status {
            rounds: field("rounds=")?,
            errors: field("errors=")?,
            block: field("block=")?,
            gap_us: field("gap_us=")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Status;

    #[test]
    fn partial_status_is_rejected() {
        let status = Status::parse("x\r\nrounds=3 errors=0 block=41 gap_us=900\r\n");
        let wanted = Status {
            rounds: 3,
            errors: 0,
            block: 41,
            gap_us: 900,
        };
        assert_eq!(status, Some(wanted));
        assert_eq!(Status::parse("rounds=3 errors=0 block="), None);
    }
}

//! The QEMU guests of `tests/guests/pc`: their images, and commands to the worker guest over its console.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use host_util::testing::{PATIENCE, wait_until};
use tokio::time::{Instant, timeout, timeout_at};

use crate::cluster::TestCluster;
use crate::linux::Terminal;
use crate::{counter, guest_files};

/// The `--disk` value for a VM that boots the imported worker image.
pub const WORKER_DISK: &str = "vol-a:40MiB:worker";
/// The worker prints this when it has booted.
pub const READY: &str = "worker: ready";
/// The address of the worker's first interface, in a /24 network.
pub const ADDRESS: &str = "10.0.2.15";

/// An unanswered command is resent after this time, because a booting guest discards input.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// The guest's shell takes lines of 1,024 bytes, and a command travels in hexadecimal.
const COMMAND_BYTES_MAX: usize = 480;
/// Ctrl-U, which discards a partial line from an earlier console session.
const FORGET_LINE: char = '\x15';

/// Finds the worker's disk in the directory `BATON_PC_GUEST`, or builds it with `cargo xtask guest pc`.
pub fn worker_image() -> anyhow::Result<PathBuf> {
    guest_files::file("pc", "BATON_PC_GUEST", "worker.qcow2")
}

/// The same guest as a CD.
pub fn worker_iso() -> anyhow::Result<PathBuf> {
    Ok(worker_image()?.with_extension("iso"))
}

/// Finds the Debian cloud image in the directory `BATON_CLOUD_GUEST`, or builds it with `cargo xtask guest cloud`.
pub fn cloud_image() -> anyhow::Result<PathBuf> {
    guest_files::file("cloud", "BATON_CLOUD_GUEST", "cloud.qcow2")
}

/// Finds the small image with an SSH server in the directory `BATON_SSH_GUEST`, or builds it with `cargo xtask guest ssh`.
pub fn ssh_image() -> anyhow::Result<PathBuf> {
    guest_files::file("ssh", "BATON_SSH_GUEST", "ssh.qcow2")
}

/// Finds the database guest in the directory `BATON_DATABASE_GUEST`, or builds it with `cargo xtask guest database`.
pub fn database_image() -> anyhow::Result<PathBuf> {
    guest_files::file("database", "BATON_DATABASE_GUEST", "database.qcow2")
}

/// Finds QEMU 7.2 below the directory `BATON_OLD_QEMU`, or unpacks it with `cargo xtask guest qemu-7.2`. The program
/// locates its modules and BIOS relative to itself.
pub fn old_qemu() -> anyhow::Result<PathBuf> {
    guest_files::file("qemu-7.2", "BATON_OLD_QEMU", "usr/bin/qemu-system-x86_64")
}

/// Whether QEMU and the worker image are available; reports a skip if not.
pub fn worker_or_skip(test: &str) -> bool {
    if !counter::has_qemu() {
        host_util::skip!(test, "no QEMU; .ci/packages installs it");
        return false;
    }
    let image = worker_image();
    if let Err(error) = &image {
        host_util::skip!(test, "{error:#}");
    }
    image.is_ok()
}

/// The worker's status. Errors are counted since the last boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The number of boots with this disk; 0 without a disk.
    pub boots: u64,
    /// The last block that was on the disk at this boot.
    pub found: u64,
    /// The last flushed block.
    pub flushed: u64,
    /// Completed passes that verify and rewrite memory.
    pub rounds: u64,
    /// Pages with wrong contents.
    pub memory_errors: u64,
    /// Blocks with wrong contents.
    pub disk_errors: u64,
    /// Failed disk requests.
    pub io_errors: u64,
    /// The number of backward clock steps.
    pub clock_back: u64,
    /// The longest time between two clock readings since `worker reset`. The normal interval is 10 ms.
    pub gap_ms: u64,
}

impl Status {
    /// Parses the output of `worker status`.
    pub fn parse(text: &str) -> Option<Status> {
        let field = |name: &str| {
            let mut words = text.split_whitespace();
            words.find_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
        };
        Some(Status {
            boots: field("boots")?,
            found: field("found")?,
            flushed: field("flushed")?,
            rounds: field("rounds")?,
            memory_errors: field("memerr")?,
            disk_errors: field("dskerr")?,
            io_errors: field("ioerr")?,
            clock_back: field("clock_back")?,
            gap_ms: field("gap_ms")?,
        })
    }

    /// Whether the worker has found no errors.
    pub fn is_sound(&self) -> bool {
        self.memory_errors + self.disk_errors + self.io_errors + self.clock_back == 0
    }
}

impl TestCluster {
    /// Imports the worker's disk as the image that [`WORKER_DISK`] names.
    pub async fn import_worker(&self) -> anyhow::Result<()> {
        let image = worker_image()?.display().to_string();
        let import = ["image", "import", &image, "--volume", "vol-a"];
        self.ctl(&import).await?.ended(0).map(drop)
    }

    /// Waits for the worker's status, and fails if it reports an error.
    pub async fn worker(&self, vm: &str) -> anyhow::Result<Status> {
        let text = self.shell(vm, "worker status").await?;
        let status = Status::parse(&text).with_context(|| format!("no status: `{text}`"))?;
        ensure!(status.is_sound(), "{vm}'s worker found: {status:?}");
        Ok(status)
    }

    /// Waits until the worker's status satisfies `wanted`.
    pub async fn wait_worker(
        &self,
        vm: &str,
        wanted: impl Fn(&Status) -> bool,
    ) -> anyhow::Result<Status> {
        // A worker that reports wrong data ends the wait.
        let look = async || match self.worker(vm).await {
            Ok(status) if !wanted(&status) => anyhow::bail!("{status:?}"),
            result => Ok(Some(result)),
        };
        wait_until(&format!("{vm}'s worker"), look).await?
    }

    /// Runs a command in the worker guest and returns its output. Waits for a boot and follows migrations. The command
    /// runs once, unless the guest reboots before replying.
    pub async fn shell(&self, vm: &str, command: &str) -> anyhow::Result<String> {
        ensure!(command.len() <= COMMAND_BYTES_MAX, "too long: {command}");
        let name = format!("{:08x}", rand::random::<u32>());
        let deadline = Instant::now() + PATIENCE;
        let mut output = loop {
            let mut terminal = self.terminal(vm).await?;
            match timeout_at(deadline, ask(&mut terminal, &name, command)).await {
                Ok(Ok(output)) => break output,
                // The console closes when its monitor exits.
                _ => ensure!(
                    Instant::now() < deadline,
                    "{vm} does not answer to `{command}`:\n{}",
                    terminal.text()
                ),
            }
        };
        let code = output.pop().context("an answer without an exit code")?;
        let text = String::from_utf8_lossy(&output).trim_end().to_owned();
        ensure!(code == 0, "`{command}` in {vm} ended with {code}: {text}");
        Ok(text)
    }

    /// Waits for the guest, then types a command that never returns, such as `shutdown -r`.
    pub async fn shell_last(&self, vm: &str, command: &str) -> anyhow::Result<()> {
        self.shell(vm, "true").await?;
        let mark = format!("{:08x}", rand::random::<u32>());
        let mut terminal = self.terminal(vm).await?;
        let line = format!("{FORGET_LINE}echo {mark}''.; {command}");
        terminal.type_line(&line).await?;
        // The console may close before the echo arrives, which also shows that the command ran.
        let _ = terminal.wait_for(&format!("{mark}.")).await;
        Ok(())
    }

    /// Waits until the VM's console can be opened.
    pub async fn terminal(&self, vm: &str) -> anyhow::Result<Terminal> {
        let open = async || Ok(Some(Terminal::open(self, vm).await?));
        wait_until(&format!("{vm}'s console"), open).await
    }
}

/// Resends the command until a complete reply arrives or the console closes. See `run_once` in `worker.c`.
async fn ask(terminal: &mut Terminal, name: &str, command: &str) -> anyhow::Result<Vec<u8>> {
    let digits: Vec<String> = command.bytes().map(|byte| format!("{byte:02x}")).collect();
    let line = format!("{FORGET_LINE}worker once {name} {}.", digits.concat());
    loop {
        terminal.type_line(&line).await?;
        if let Ok(begun) = timeout(ASK_AGAIN, terminal.wait_for(&format!("{name}="))).await {
            begun?;
            if let Some(answer) = decode(&terminal.wait_for("\n").await?) {
                return Ok(answer);
            }
        }
    }
}

fn decode(line: &str) -> Option<Vec<u8>> {
    let digits = line.trim_end().strip_suffix('.')?;
    let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (0..digits.len()).step_by(2).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn partial_reply_is_rejected() {
        assert_eq!(decode("6f6b00.\r"), Some(b"ok\0".to_vec()));
        for broken in ["6f6b", "6f6.", "6fworker once 1 6c73."] {
            assert_eq!(decode(broken), None, "{broken}");
        }
    }
}

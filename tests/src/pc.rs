//! The guests of `tests/guests/pc` in a test: where their images lie, and how the worker is asked over its console.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::time::{Instant, timeout, timeout_at};

use crate::cluster::TestCluster;
use crate::ensure_data;
use crate::linux::{PATIENCE, Terminal};
use crate::{built, counter};

/// `--disk` of a machine that boots the worker, once that is imported.
pub const WORKER_DISK: &str = "vol-a:40MiB:worker";
/// What the worker's machine prints when it has booted.
pub const READY: &str = "worker: ready";
/// The address of its first network interface, with 24 bits of network.
pub const ADDRESS: &str = "10.0.2.15";

/// A question without an answer is asked again after so long: a guest that boots throws away what is typed.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// The guest's shell takes lines of 1,024 bytes, and a command travels in hexadecimal.
const COMMAND_BYTES_MAX: usize = 480;
/// Ctrl-U: has the shell forget the half of a line that an earlier console left.
const FORGET_LINE: char = '\x15';

/// The worker's disk: in the folder `BATON_PC_GUEST`, or where `cargo xtask guest pc` builds it.
///
/// # Errors
/// When it cannot be built.
pub fn worker_image() -> anyhow::Result<PathBuf> {
    built::file("pc", "BATON_PC_GUEST", "worker.qcow2")
}

/// The same guest as a CD.
///
/// # Errors
/// When it cannot be built.
pub fn worker_iso() -> anyhow::Result<PathBuf> {
    Ok(worker_image()?.with_extension("iso"))
}

/// A cloud image of Debian: in the folder `BATON_CLOUD_GUEST`, or where `cargo xtask guest cloud` builds it.
///
/// # Errors
/// When it cannot be built.
pub fn cloud_image() -> anyhow::Result<PathBuf> {
    built::file("cloud", "BATON_CLOUD_GUEST", "cloud.qcow2")
}

/// The program of QEMU 7.2, which finds its modules and its BIOS beside itself: below the folder `BATON_OLD_QEMU`, or where
/// `cargo xtask guest qemu-7.2` unpacks it.
///
/// # Errors
/// When it cannot be unpacked.
pub fn old_qemu() -> anyhow::Result<PathBuf> {
    built::file("qemu-7.2", "BATON_OLD_QEMU", "usr/bin/qemu-system-x86_64")
}

/// Whether there is a QEMU and the worker for it; prints the reason as a skip if not.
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

/// What the worker says of itself. Errors are counted since its machine booted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// How often a machine has booted with its disk; 0 without one.
    pub boots: u64,
    /// The last block that was on the disk at this boot.
    pub found: u64,
    /// The last block that it wrote and flushed.
    pub flushed: u64,
    /// How often it has checked and rewritten its memory.
    pub rounds: u64,
    /// Pages that did not hold what it had written.
    pub memory_errors: u64,
    /// Blocks that did not.
    pub disk_errors: u64,
    /// Requests that its disk refused.
    pub io_errors: u64,
    /// How often a clock went back.
    pub clock_back: u64,
    /// The longest time between two looks at its clock since `worker reset`; it looks every 10 ms.
    pub gap_ms: u64,
}

impl Status {
    /// Reads what `worker status` prints.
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

    /// Whether it has found nothing wrong.
    pub fn is_sound(&self) -> bool {
        self.memory_errors + self.disk_errors + self.io_errors + self.clock_back == 0
    }
}

impl TestCluster {
    /// Imports the worker's disk as the image that [`WORKER_DISK`] names.
    ///
    /// # Errors
    /// When it cannot be built, or the cluster refuses.
    pub async fn import_worker(&self) -> anyhow::Result<()> {
        let image = worker_image()?.display().to_string();
        let import = ["image", "import", &image, "--volume", "vol-a"];
        self.ctl(&import).await?.ended(0).map(drop)
    }

    /// What a machine's worker says, as soon as it is ready to.
    ///
    /// # Errors
    /// When it does not answer, or has found something wrong.
    pub async fn worker(&self, vm: &str) -> anyhow::Result<Status> {
        let text = self.shell(vm, "worker status").await?;
        let status = Status::parse(&text).with_context(|| format!("no status: `{text}`"))?;
        ensure_data!(status.is_sound(), "{vm}'s worker found: {status:?}");
        Ok(status)
    }

    /// Waits until a machine's worker says what is wanted.
    ///
    /// # Errors
    /// When it does not, or finds something wrong.
    pub async fn wait_worker(
        &self,
        vm: &str,
        wanted: impl Fn(&Status) -> bool,
    ) -> anyhow::Result<Status> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let status = self.worker(vm).await?;
            if wanted(&status) {
                return Ok(status);
            }
            ensure!(Instant::now() < deadline, "{vm}'s worker stays: {status:?}");
        }
    }

    /// Runs a command in the worker's machine and answers what it printed. It waits for a machine that boots and follows one
    /// that moves; the command runs once, unless the machine boots anew before it has answered.
    ///
    /// # Errors
    /// When the command fails, or there is no answer within [`PATIENCE`].
    pub async fn shell(&self, vm: &str, command: &str) -> anyhow::Result<String> {
        ensure!(command.len() <= COMMAND_BYTES_MAX, "too long: {command}");
        let name = format!("{:08x}", rand::random::<u32>());
        let deadline = Instant::now() + PATIENCE;
        let mut output = loop {
            let mut terminal = self.terminal(vm).await?;
            match timeout_at(deadline, ask(&mut terminal, &name, command)).await {
                Ok(Ok(output)) => break output,
                // The console of a monitor ends with it.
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

    /// Types a command that never answers, as `shutdown -r`, once the worker's machine is ready.
    ///
    /// # Errors
    /// When it does not become ready.
    pub async fn shell_last(&self, vm: &str, command: &str) -> anyhow::Result<()> {
        self.shell(vm, "true").await?;
        let mark = format!("{:08x}", rand::random::<u32>());
        let mut terminal = self.terminal(vm).await?;
        let line = format!("{FORGET_LINE}echo {mark}''.; {command}");
        terminal.type_line(&line).await?;
        // The console may end before it has passed that on, which says as much.
        let _ = terminal.wait_for(&format!("{mark}.")).await;
        Ok(())
    }

    /// A machine's console, as soon as it has one.
    ///
    /// # Errors
    /// When it does not come to run.
    pub async fn terminal(&self, vm: &str) -> anyhow::Result<Terminal> {
        let open = async || Ok(Some(Terminal::open(self, vm).await?));
        self.wait(&format!("{vm}'s console"), open).await
    }
}

/// Asks until a whole answer has come or the console ends: see `run_once` in `worker.c`.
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
    fn an_answer_is_read_whole_or_not_at_all() {
        assert_eq!(decode("6f6b00.\r"), Some(b"ok\0".to_vec()));
        for broken in ["6f6b", "6f6.", "6fworker once 1 6c73."] {
            assert_eq!(decode(broken), None, "{broken}");
        }
    }
}

//! Starts the test site and runs commands on its hosts, through the script `tests/acceptance/lab`.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, bail, ensure};

use crate::guest::{self, pc};
use crate::{build, package, upgrade};

/// Ends a step that hangs. The slowest boots a cloud image on an emulated CPU, which takes ten minutes on a busy host.
const STEP_TIMEOUT: &str = "30m";
/// The exit code of timeout(1).
const TIMED_OUT: i32 = 124;

/// A running site. It ends when this value is dropped or the process dies.
pub struct Site {
    directory: PathBuf,
    lab: Child,
    /// Keeps a second run out of the directory.
    _lock: File,
}

/// Fails before anything is built if the site cannot run here.
pub fn check_requirements() -> anyhow::Result<()> {
    require_root()?;
    build::output(Command::new("systemd-nspawn").arg("--version"))
        .context("run .ci/packages to install what the acceptance test needs")
        .map(drop)
}

/// Fails unless this process runs as root.
pub fn require_root() -> anyhow::Result<()> {
    ensure!(
        fs::metadata("/proc/self")?.uid() == 0,
        "the acceptance test needs root"
    );
    Ok(())
}

/// Removes the files of an earlier run, and returns a lock that keeps a second run out of the directory.
pub fn claim(directory: &Path) -> anyhow::Result<File> {
    fs::create_dir_all(directory)?;
    let lock = File::create(directory.with_extension("lock"))?;
    lock.try_lock()
        .context("another acceptance test is running")?;
    fs::remove_dir_all(directory)?;
    Ok(lock)
}

impl Site {
    /// Boots bare hosts that have the packages and `image` in their user's home directory. With `release`, those are the
    /// release's packages, and this checkout's are in `new`.
    pub fn start(
        programs: Option<&Path>,
        release: Option<&str>,
        image: &Path,
        ports: &[&str],
    ) -> anyhow::Result<Site> {
        let directory = build::target_dir().join("acceptance");
        let lock = claim(&directory)?;

        let mut files = directory.join("files");
        if let Some(release) = release {
            upgrade::debs(release, &files)?;
            files.push("new");
        }
        package::dev_debs(programs, &files)?;
        let cache = std::path::absolute(guest::cache())?;
        symlink(image.canonicalize()?, directory.join("files/debian.qcow2"))?;
        symlink(
            pc::HOST.folder(&cache)?.join("root"),
            directory.join("root"),
        )?;
        symlink(pc::KNFSD.folder(&cache)?, directory.join("knfsd"))?;
        fs::write(directory.join("ports"), ports.join(","))?;
        fs::copy(
            build::root().join("tests/acceptance/lab"),
            directory.join("lab"),
        )?;

        let mut lab = Command::new(directory.join("lab"))
            .arg("up")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // Ctrl-C must not interrupt its cleanup.
            .process_group(0)
            .spawn()?;
        let stdout = lab.stdout.take().context("no pipe")?;
        let site = Site {
            directory,
            lab,
            _lock: lock,
        };
        let ready = BufReader::new(stdout).lines().next().transpose()?;
        ensure!(ready.as_deref() == Some("ready"), "the site did not start");
        Ok(site)
    }

    /// Explains how to use the site, and keeps it running until this process is interrupted.
    pub fn keep(self) -> ! {
        let lab = self.directory.join("lab");
        let lab = lab.display();
        println!("The site is ready. Interrupt this command to remove it. In another terminal:");
        println!("  {lab} on n1|n2|n3|ws|nfs ['COMMANDS']\n  {lab} power-off|power-on HOST");
        loop {
            std::thread::park();
        }
    }

    /// Runs a script, which stops at its first failed command. Shows and returns the output.
    pub fn run(&self, host: &str, script: &str) -> anyhow::Result<String> {
        finish(self.spawn(host, script)?, |_| Ok(()))
    }

    /// Like [`Site::run`], for a script that asks one question.
    pub fn run_and_answer(&self, host: &str, script: &str, answer: &str) -> anyhow::Result<String> {
        if host == "nfs" {
            // The server has no terminal, and takes its input together with the script.
            let mut child = self.spawn(host, script)?;
            writeln!(child.stdin.take().context("no pipe")?, "{answer}")?;
            return finish(child, |_| Ok(()));
        }
        let quoted = script.replace('\'', r"'\''");
        let on_terminal = format!("TERM=dumb script -qec 'set -e; {quoted}' /dev/null");
        let mut child = self.spawn(host, &on_terminal)?;
        let mut keyboard = child.stdin.take().context("no pipe")?;
        finish(child, |screen| {
            // A password prompt discards what was typed before it appeared.
            screen.fill_buf()?;
            writeln!(keyboard, "{answer}")
        })
    }

    /// Cuts a host's power.
    pub fn power_off(&self, host: &str) -> anyhow::Result<()> {
        build::run(self.lab().args(["power-off", host]))
    }

    /// Boots a host that was powered off.
    pub fn power_on(&self, host: &str) -> anyhow::Result<()> {
        build::run(self.lab().args(["power-on", host]))
    }

    /// Shows the cluster's events, and saves the logs of the hosts that still run.
    pub fn save_logs(&self) {
        let _ = self.run("ws", "clusterctl events");
        let script =
            "sudo journalctl; sudo find /var/lib/baton -name '*.log' -exec tail -vn 200 {} +";
        for host in ["n1", "n2", "n3"] {
            if let Ok(file) = File::create(self.directory.join(format!("{host}-journal.log"))) {
                let _ = self.lab().args(["on", host, script]).stdout(file).status();
            }
        }
        eprintln!("the logs are in {}", self.directory.display());
    }

    fn spawn(&self, host: &str, script: &str) -> io::Result<Child> {
        self.lab()
            .args(["on", host, script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
    }

    fn lab(&self) -> Command {
        let mut command = Command::new("timeout");
        command
            .arg(STEP_TIMEOUT)
            .arg(self.directory.join("lab"))
            .stdin(Stdio::null());
        command
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // Waiting closes the script's standard input, which ends the site.
        let _ = self.lab.wait();
    }
}

/// Calls `interact`, then shows and collects a script's output until the script exits.
fn finish(
    mut child: Child,
    interact: impl FnOnce(&mut dyn BufRead) -> io::Result<()>,
) -> anyhow::Result<String> {
    drop(child.stdin.take());
    let mut screen = BufReader::new(child.stdout.take().context("no pipe")?);
    interact(&mut screen)?;
    let mut lines = Vec::new();
    for line in screen.split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        println!("  {line}");
        lines.push(line);
    }
    let status = child.wait()?;
    match status.code() {
        Some(0) => Ok(lines.join("\n")),
        Some(TIMED_OUT) => bail!("timed out after {STEP_TIMEOUT}"),
        _ => bail!("{status}"),
    }
}

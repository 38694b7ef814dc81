//! Executes the commands of the README's tour, with a locally built image in place of the download.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use clusterctl::local::program;
use tests::{all_or_skip, lab, pc};

const README: &str = include_str!("../../../README.md");

/// Stands for the person at the keyboard, who accepts the host's key and types one command.
const SSH: &str = r#"#!/bin/sh
exec /usr/bin/ssh -F none -i "$HOME/.ssh/id_ed25519" -o "UserKnownHostsFile=$HOME/known_hosts" \
  -o StrictHostKeyChecking=accept-new -o BatchMode=yes "$@" 'sync; echo $(id -un)@$(hostname) $(cat /proc/sys/kernel/random/boot_id)'
"#;

/// A user's home directory, with a key, and with replacements for `curl` and `ssh`. It also stands for the clone, so
/// the programs are only in its `target/debug`.
struct Home {
    folder: tempfile::TempDir,
    /// The `export` commands so far, because each line runs in a new shell.
    exports: String,
}

impl Home {
    fn new(image: &Path) -> anyhow::Result<Home> {
        let home = Home {
            folder: tempfile::tempdir()?,
            exports: String::new(),
        };
        home.run("mkdir bin target .ssh && ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")?;
        let clusterctl = program("clusterctl")?;
        let programs = clusterctl.parent().context("a directory")?;
        std::os::unix::fs::symlink(programs, home.folder.path().join("target/debug"))?;
        let curl = format!("#!/bin/sh\nexec cp '{}' \"$2\"\n", image.display());
        for (name, script) in [("curl", curl.as_str()), ("ssh", SSH)] {
            let path = home.folder.path().join("bin").join(name);
            std::fs::write(&path, script)?;
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
        }
        Ok(home)
    }

    /// Runs a line in a shell, and returns its output.
    fn run(&self, line: &str) -> anyhow::Result<String> {
        let home = self.folder.path();
        let path = format!("{}/bin:{}", home.display(), std::env::var("PATH")?);
        let kept = std::env::vars().filter(|(name, _)| name.starts_with("BATON_"));
        let output = Command::new("sh")
            .args(["-c", &format!("{}{line}", self.exports)])
            .current_dir(home)
            .env_clear()
            .envs(kept)
            .envs([("HOME", home), ("TMPDIR", home), ("PATH", Path::new(&path))])
            .stdin(Stdio::null())
            .output()?;
        let [out, err] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        ensure!(
            output.status.success() && !err.contains("warning: web"),
            "{line}\n{out}{err}"
        );
        Ok(out.into_owned())
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let _ = self.run("clusterctl dev down");
    }
}

fn tour(image: &Path) -> anyhow::Result<()> {
    lab::enter()?;
    let (_, section) = README.split_once("## Try a real guest").context("a tour")?;
    let (_, block) = section.split_once("```sh\n").context("commands")?;
    let (block, _) = block.split_once("```").context("their end")?;
    let (mut home, mut printed, mut logins) = (Home::new(image)?, None, Vec::new());
    for line in block.lines() {
        let output = home.run(line)?;
        if line.starts_with("export ") {
            home.exports += &format!("{line}\n");
            let found = home.run("command -v clusterctl")?;
            ensure!(Path::new(&found).starts_with(home.folder.path()), "{found}");
        }
        if line.starts_with("clusterctl vm create") {
            ensure!(output.contains("web runs on n1"), "{line}: {output}");
        }
        if let Some((_, command)) = output.split_once(": ssh ") {
            printed = command.lines().next().map(|rest| format!("ssh {rest}"));
        }
        if line.starts_with("clusterctl vm ssh") {
            ensure!(output.starts_with("demo@web "), "{line}: {output}");
            let again = home.run(printed.as_deref().context("no ssh command was printed")?)?;
            ensure!(again == output, "{printed:?}: {again}");
            logins.push(output);
        }
    }
    let [first, migrated, restarted] = &logins[..] else {
        anyhow::bail!(
            "expected logins after the start, the migration and the failover: {logins:?}"
        );
    };
    ensure!(first == migrated && migrated != restarted, "{logins:?}");
    let listeners = home.run("ss -Hltn")?;
    ensure!(
        listeners.lines().all(|it| it.contains(" 127.")),
        "{listeners}"
    );
    home.run("clusterctl dev down")?;
    let left = clusterctl::local::processes_of(home.folder.path());
    ensure!(left.is_empty(), "processes remain: {left:?}");
    Ok(())
}

#[test]
fn tour_ends_with_a_shell_in_the_guest() -> anyhow::Result<()> {
    let test = "tour_ends_with_a_shell_in_the_guest";
    if !all_or_skip(test) || !pc::worker_or_skip(test) {
        return Ok(());
    }
    tour(&pc::ssh_image()?)
}

#[test]
#[ignore = "long tier: .ci/long cloud-image"]
fn tour_works_with_cloud_init() -> anyhow::Result<()> {
    if !all_or_skip("tour_works_with_cloud_init") {
        return Ok(());
    }
    tour(&pc::cloud_image()?)
}

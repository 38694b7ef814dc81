//! `clusterctl` as a person uses it: a process, its exit code, what it printed.

use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use clusterctl::local::program;
use tokio::process::{Child, Command};

use crate::cluster::TestCluster;

/// The longest that a command of a test may take.
const PATIENCE: Duration = Duration::from_secs(60);

/// What a command answered.
#[derive(Clone, Debug)]
pub struct Said {
    /// Its exit code; -1 after a signal.
    pub code: i32,
    /// Its standard output.
    pub out: String,
    /// Its standard error.
    pub err: String,
}

impl Said {
    /// Whether it failed as refusals do, and its message has every one of these words.
    pub fn refuses_with(&self, words: &[&str]) -> bool {
        self.code != 0 && words.iter().all(|word| self.err.contains(word))
    }
}

/// Runs one of Baton's programs to its end.
///
/// # Errors
/// When it cannot be started or does not end.
pub async fn run(name: &str, arguments: &[&str]) -> anyhow::Result<Said> {
    run_with(name, arguments, &[]).await
}

fn command(name: &str, arguments: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<Command> {
    let mut command = Command::new(program(name)?);
    for kept in [
        "CLUSTERCTL_SERVER",
        "CLUSTERCTL_TOKEN",
        "CLUSTERCTL_CONTEXT",
    ] {
        command.env_remove(kept);
    }
    command
        .env("XDG_CONFIG_HOME", "/nonexistent")
        .env("BATON_CONFIG", "/dev/null")
        .env("NO_PROXY", "127.0.0.1")
        .args(arguments)
        .envs(variables.iter().copied())
        .kill_on_drop(true);
    Ok(command)
}

/// The same, with variables: secrets go there, arguments are everybody's to read. What the test's own user keeps
/// of contexts and tokens is out of sight.
///
/// # Errors
/// When it cannot be started or does not end.
pub async fn run_with(
    name: &str,
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> anyhow::Result<Said> {
    let mut command = command(name, arguments, variables)?;
    let output = tokio::time::timeout(PATIENCE, command.stdin(Stdio::null()).output())
        .await
        .with_context(|| format!("{name} {arguments:?} does not end"))??;
    let said = Said {
        code: output.status.code().unwrap_or(-1),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    };
    for text in [&said.out, &said.err] {
        anyhow::ensure!(
            cluster_model::worded(text) == *text,
            "{name} {arguments:?} printed a message in its stored form: {text}"
        );
    }
    Ok(said)
}

impl Said {
    /// What it printed, as JSON.
    ///
    /// # Errors
    /// When it is none.
    pub fn json(&self) -> anyhow::Result<serde_json::Value> {
        serde_json::from_str(&self.out).with_context(|| format!("no JSON: {self:?}"))
    }

    /// It, if it ended so.
    ///
    /// # Errors
    /// Otherwise; with all that it said.
    pub fn ended(self, code: i32) -> anyhow::Result<Said> {
        crate::ensure_data!(
            self.code == code || !self.err.contains("checksum"),
            "{self:?}"
        );
        anyhow::ensure!(
            self.code == code,
            "ended with {}, not {code}: {self:?}",
            self.code
        );
        Ok(self)
    }
}

impl TestCluster {
    /// `clusterctl` with these arguments, asking that node on its own socket.
    ///
    /// # Errors
    /// When it cannot be started or does not end.
    pub async fn ctl_at(&self, node: &str, arguments: &[&str]) -> anyhow::Result<Said> {
        let node = &self.local.nodes[self.local.index_of(node)?];
        let socket = node.folder.join("clusterd.sock").display().to_string();
        run_with("clusterctl", arguments, &[("CLUSTERCTL_SERVER", &socket)]).await
    }

    /// `clusterctl` with these arguments, asking the first node that lives.
    ///
    /// # Errors
    /// When it cannot be started or does not end.
    pub async fn ctl(&self, arguments: &[&str]) -> anyhow::Result<Said> {
        let (server, token) = self.way_in()?;
        let variables = [
            ("CLUSTERCTL_SERVER", &*server),
            ("CLUSTERCTL_TOKEN", &*token),
        ];
        run_with("clusterctl", arguments, &variables).await
    }

    /// What `clusterctl` prints for a line of words that is to succeed.
    ///
    /// # Errors
    /// When it does not.
    pub async fn does(&self, line: &str) -> anyhow::Result<String> {
        let said = self.ctl(&line.split(' ').collect::<Vec<_>>()).await?;
        Ok(said.ended(0).with_context(|| line.to_owned())?.out)
    }

    /// Sees that such a line is refused, and in which words.
    ///
    /// # Errors
    /// When it is not.
    pub async fn refuses(&self, line: &str, words: &str) -> anyhow::Result<()> {
        let said = self.ctl(&line.split(' ').collect::<Vec<_>>()).await?;
        anyhow::ensure!(
            said.refuses_with(&[words]),
            "{line}: no `{words}` in {said:?}"
        );
        Ok(())
    }

    /// As [`TestCluster::ctl`], of a command that talks on: with pipes to it.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn ctl_open(&self, arguments: &[&str]) -> anyhow::Result<Child> {
        let (server, token) = self.way_in()?;
        let variables = [
            ("CLUSTERCTL_SERVER", &*server),
            ("CLUSTERCTL_TOKEN", &*token),
        ];
        let mut command = command("clusterctl", arguments, &variables)?;
        let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Ok(pipes.spawn()?)
    }

    /// The first node that lives, and the administrator's token.
    fn way_in(&self) -> anyhow::Result<(String, String)> {
        let living = self.local.nodes.iter().find(|node| node.pid != 0);
        let server = living.context("no node lives")?.address.to_string();
        Ok((server, self.local.token()?.line()))
    }
}

//! Runs `clusterctl` and the other programs as processes, and captures their output.

use std::process::Stdio;

use anyhow::Context;
use clusterctl::local::program;
use host_util::testing::PATIENCE;
use tokio::process::{Child, Command};

use crate::cluster::TestCluster;

#[derive(Clone, Debug)]
pub struct CommandOutput {
    /// The exit code, or -1 after a signal.
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl CommandOutput {
    /// Whether the command failed and its standard error contains all of `words`.
    pub fn refuses_with(&self, words: &[&str]) -> bool {
        self.code != 0 && words.iter().all(|word| self.err.contains(word))
    }
}

/// Runs one of Baton's programs and waits for its exit.
pub async fn run(name: &str, arguments: &[&str]) -> anyhow::Result<CommandOutput> {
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
        // No test may depend on how fast this host's drive flushes.
        .env("CLUSTERCTL_PROTECTED_CACHE", "true")
        .args(arguments)
        .envs(variables.iter().copied())
        .kill_on_drop(true);
    Ok(command)
}

/// Like [`run`], with environment variables. Pass secrets this way, because any user can read arguments. The program
/// cannot see the current user's contexts and tokens.
pub async fn run_with(
    name: &str,
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> anyhow::Result<CommandOutput> {
    let mut command = command(name, arguments, variables)?;
    let output = tokio::time::timeout(PATIENCE, command.stdin(Stdio::null()).output())
        .await
        .with_context(|| format!("{name} {arguments:?} does not end"))??;
    let response = CommandOutput {
        code: output.status.code().unwrap_or(-1),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    };
    for text in [&response.out, &response.err] {
        anyhow::ensure!(
            cluster_model::worded(text) == *text,
            "{name} {arguments:?} printed a message in its stored form: {text}"
        );
    }
    Ok(response)
}

impl CommandOutput {
    /// Parses the standard output.
    pub fn json(&self) -> anyhow::Result<serde_json::Value> {
        serde_json::from_str(&self.out).with_context(|| format!("no JSON: {self:?}"))
    }

    /// Checks the exit code.
    pub fn ended(self, code: i32) -> anyhow::Result<CommandOutput> {
        anyhow::ensure!(
            self.code == code,
            "ended with {}, not {code}: {self:?}",
            self.code
        );
        Ok(self)
    }
}

impl TestCluster {
    /// Runs `clusterctl` against a node's Unix socket.
    pub async fn ctl_at(&self, node: &str, arguments: &[&str]) -> anyhow::Result<CommandOutput> {
        let node = &self.local.nodes[self.local.index_of(node)?];
        let socket = node.folder.join("clusterd.sock").display().to_string();
        run_with(&self.client, arguments, &[("CLUSTERCTL_SERVER", &socket)]).await
    }

    /// Runs `clusterctl` against the first node that has not been killed.
    pub async fn ctl(&self, arguments: &[&str]) -> anyhow::Result<CommandOutput> {
        let (server, token) = self.credentials()?;
        let variables = [
            ("CLUSTERCTL_SERVER", &*server),
            ("CLUSTERCTL_TOKEN", &*token),
        ];
        run_with(&self.client, arguments, &variables).await
    }

    /// Runs a space-separated command line that must succeed, and returns its standard output.
    pub async fn does(&self, line: &str) -> anyhow::Result<String> {
        let response = self.ctl(&line.split(' ').collect::<Vec<_>>()).await?;
        Ok(response.ended(0).with_context(|| line.to_owned())?.out)
    }

    /// Runs a space-separated command line that must fail with `words` in its message.
    pub async fn refuses(&self, line: &str, words: &str) -> anyhow::Result<()> {
        let response = self.ctl(&line.split(' ').collect::<Vec<_>>()).await?;
        anyhow::ensure!(
            response.refuses_with(&[words]),
            "{line}: no `{words}` in {response:?}"
        );
        Ok(())
    }

    /// Starts `clusterctl` with piped standard input and output.
    pub fn ctl_open(&self, arguments: &[&str]) -> anyhow::Result<Child> {
        self.ctl_open_with(arguments, &[])
    }

    /// Like [`TestCluster::ctl_open`], with more environment variables.
    pub fn ctl_open_with(
        &self,
        arguments: &[&str],
        more: &[(&str, &str)],
    ) -> anyhow::Result<Child> {
        let (server, token) = self.credentials()?;
        let variables = [
            ("CLUSTERCTL_SERVER", &*server),
            ("CLUSTERCTL_TOKEN", &*token),
        ];
        let mut command = command(&self.client, arguments, &variables)?;
        command.envs(more.iter().copied());
        let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Ok(pipes.spawn()?)
    }

    /// Returns the first running node's address and the administrator's token.
    fn credentials(&self) -> anyhow::Result<(String, String)> {
        let living = self.local.nodes.iter().find(|node| node.pid != 0);
        let server = living.context("no node lives")?.address.to_string();
        Ok((server, self.local.token()?.line()))
    }
}

//! Loads this node's nftables table, and sets the bridge option that it depends on.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use cluster_model::{ClusterState, NicSpec};
use tokio::io::AsyncWriteExt;
use xxhash_rust::xxh3::xxh3_64;

use super::ruleset::Ruleset;

/// A table for hundreds of ports loads within a second.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub(crate) enum FilterError {
    #[error(
        "cannot run {program}, which port security needs: {source}; install nftables and iproute2"
    )]
    Run {
        program: &'static str,
        source: io::Error,
    },
    #[error("{program} cannot apply port security: {cause}")]
    Failed {
        program: &'static str,
        cause: String,
    },
    #[error("cannot list the host's interfaces for port security: {0}")]
    Links(#[from] io::Error),
}

/// This node's table in the `bridge` family, and its companion with `host.nft`.
#[derive(Debug)]
pub(super) struct Table {
    name: String,
    pub(super) may_exist: bool,
    /// When the loaded rules were last found to be missing or replaced.
    pub(super) lost_at: Option<Instant>,
    /// The rules that this daemon loaded last, and their stamp.
    loaded: Option<(Ruleset, String)>,
}

impl Table {
    /// Nodes that share a host each have their own table.
    pub(super) fn of(data_dir: &Path) -> Table {
        let digest = xxh3_64(data_dir.as_os_str().as_encoded_bytes());
        Table {
            name: format!("baton_{:08x}", digest as u32),
            may_exist: false,
            lost_at: None,
            loaded: None,
        }
    }

    /// Looks for the table, and returns the log index of the state that it was made from.
    pub(super) async fn find(&mut self) -> Option<u64> {
        let stamp = self.stamp().await?;
        self.may_exist = true;
        stamp.split_once(' ')?.0.parse().ok()
    }

    /// Reads the text that identifies the table's contents. It is the comment of a rule, so a flush removes it.
    async fn stamp(&self) -> Option<String> {
        let arguments = ["list", "chain", "bridge", self.name.as_str(), "stamp"];
        let listed = run("nft", &arguments, "").await.ok()?;
        listed.split('"').nth(1).map(str::to_owned)
    }

    /// Makes the table match the NICs of these taps in one transaction, or deletes it if none has port security.
    pub(super) async fn update(
        &mut self,
        state: &ClusterState,
        taps: &[(&str, &[NicSpec])],
    ) -> Result<(), FilterError> {
        let found = self.stamp().await;
        self.may_exist |= found.is_some();
        if self
            .loaded
            .as_ref()
            .is_some_and(|it| found.as_ref() != Some(&it.1))
        {
            tracing::warn!(table = %self.name, "the port security rules are missing; restoring them");
            self.lost_at = Some(Instant::now());
        }
        // After a failure, a cancellation or a firewall reload, the contents are unknown.
        let intact = self
            .loaded
            .take()
            .filter(|it| found.as_ref() == Some(&it.1));
        let (before, mut stamp) = intact.unwrap_or_default();
        let (wanted, name) = (Ruleset::new(state, taps, &before), &self.name);
        if wanted.is_empty() {
            if self.may_exist {
                let script = ["bridge", "inet"]
                    .map(|it| format!("add table {it} {name}\ndelete table {it} {name}\n"))
                    .concat();
                run("nft", &["-f", "-"], &script).await?;
            }
            self.may_exist = false;
            return Ok(());
        }
        if wanted != before {
            stamp = format!("{} {}", state.applied.0, rand::random::<u64>());
            run("nft", &["-f", "-"], &wanted.script(name, &before, &stamp)).await?;
            self.may_exist = true;
            tracing::info!(table = %name, "loaded the port security rules");
        }
        self.loaded = Some((wanted, stamp));
        Ok(())
    }
}

/// Checks that this host can load the table, without changing anything.
pub(crate) async fn probe() -> Result<(), FilterError> {
    let empty = Ruleset::default();
    let script = empty.script("baton_probe", &empty, "0 0");
    run("nft", &["--check", "-f", "-"], &script).await.map(drop)
}

/// Stops a bridge from learning the sources of link-local frames. LLDP frames can bypass all of its hooks, so a guest
/// could otherwise attract another's traffic with a forged one.
pub(super) async fn ignore_link_local_sources(bridge: &str) -> Result<(), FilterError> {
    let arguments = [
        "link",
        "set",
        "dev",
        bridge,
        "type",
        "bridge",
        "no_linklocal_learn",
        "1",
    ];
    run("ip", &arguments, "").await.map(drop)
}

async fn run(
    program: &'static str,
    arguments: &[&str],
    input: &str,
) -> Result<String, FilterError> {
    let exchange = async {
        let mut child = tokio::process::Command::new(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // A program that stops reading reports why.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let failed = |cause: &str| FilterError::Failed {
        program,
        cause: cause.to_owned(),
    };
    let output = tokio::time::timeout(TIMEOUT, exchange)
        .await
        .map_err(|_| failed("it timed out"))?
        .map_err(|source| FilterError::Run { program, source })?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(failed(errors.lines().next().unwrap_or("it was killed")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

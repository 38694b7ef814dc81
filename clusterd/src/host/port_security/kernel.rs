//! Loads this node's nftables table, and sets the bridge option that it depends on.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use xxhash_rust::xxh3::xxh3_64;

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

/// The name of a table in the `bridge` family.
#[derive(Debug)]
pub(super) struct Table(String);

/// Identifies a table's contents. It is the comment of a rule, so any flush removes it.
pub(super) struct Stamp {
    /// The log index of the state that the table was made from.
    pub(super) applied: u64,
    digest: u64,
}

impl Table {
    /// Nodes that share a host each have their own table.
    pub(super) fn of(data_dir: &Path) -> Table {
        let digest = xxh3_64(data_dir.as_os_str().as_encoded_bytes());
        Table(format!("baton_{:08x}", digest as u32))
    }

    pub(super) async fn stamp(&self) -> Option<Stamp> {
        let listed = run("nft", &["list", "chain", "bridge", &self.0, "stamp"], "")
            .await
            .ok()?;
        let (applied, digest) = listed.split('"').nth(1)?.split_once(' ')?;
        Some(Stamp {
            applied: applied.parse().ok()?,
            digest: digest.parse().ok()?,
        })
    }

    /// Replaces the table's rules in one transaction, unless it has these already.
    pub(super) async fn load(&self, chains: &str, applied: u64) -> Result<(), FilterError> {
        let digest = xxh3_64(chains.as_bytes());
        if self.stamp().await.is_some_and(|it| it.digest == digest) {
            return Ok(());
        }
        // Unlike a deletion, a flush keeps the hooks registered. Unused chains stay empty until their numbers are reused.
        let table = format!("table bridge {}", self.0);
        let stamp = format!("chain stamp {{\nreturn comment \"{applied} {digest}\"\n}}");
        let script = format!("add {table}\nflush {table}\n{table} {{\n{chains}{stamp}\n}}\n");
        run("nft", &["-f", "-"], &script).await?;
        tracing::info!(%table, "loaded the port security rules");
        Ok(())
    }

    /// Deletes the table if it exists.
    pub(super) async fn delete(&self) -> Result<(), FilterError> {
        let script = format!("add table bridge {0}\ndelete table bridge {0}\n", self.0);
        run("nft", &["-f", "-"], &script).await.map(drop)
    }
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

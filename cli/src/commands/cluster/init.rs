//! `clusterctl cluster init`: creates a cluster on this host, and prints its secrets once.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use proto::admin::{
    ClusterInitReply, ClusterInitRequest, NodeListRequest, NodeState, VolumeAddRequest,
};
use proto::ca_file::read_as_pem;

use crate::Context;
use crate::client::{CliError, Connection};
use crate::commands::volume::credentials::CredentialArgs;
use crate::output::{self, Format};

/// `cluster init`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The cluster's name, using a-z, 0-9 and '-'.
    #[arg(default_value = "baton")]
    name: String,
    /// Set up a standalone host: also add this directory as the volume `local`, for its disks.
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "takes_over")]
    standalone: Option<PathBuf>,
    /// Declare that a battery or capacitors protect the write cache under the --standalone directory.
    #[arg(long, requires = "standalone", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    protected_cache: Option<bool>,
    /// Declare a node lost after 2.8 s instead of 4 s. Use only on networks without stalls.
    #[arg(long)]
    fast: bool,
    /// Allow a node address that only this host can reach. No other node can then join.
    #[arg(long)]
    loopback: bool,
    /// Replace a permanently lost cluster that has no backup, and take over its disks. Specify the
    /// URL of one of its volumes.
    #[arg(long, value_name = "URL")]
    takes_over: Option<String>,
    /// A PEM file with the CA certificate for the server of the --takes-over volume.
    #[arg(long, value_name = "FILE", requires = "takes_over")]
    tls_ca: Option<PathBuf>,
    #[command(flatten)]
    credentials: CredentialArgs,
}

pub async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    if let Some(url) = &args.takes_over {
        let question = format!(
            "Are all hosts of the cluster that used {url} permanently powered off or wiped? Two clusters that share a volume take over each other's disks."
        );
        if !output::confirm(c.yes, &question)? {
            return Ok(ExitCode::FAILURE);
        }
    }
    let tls_ca = args.tls_ca.as_deref().map(read_as_pem).transpose()?;
    let mut connection = Connection::open(&c.given.socket()?).await?;
    let directory = args
        .standalone
        .as_deref()
        .map(create_directory)
        .transpose()?;
    let request = ClusterInitRequest {
        change: c.change(),
        name: args.name.clone(),
        fast: args.fast,
        loopback: args.loopback,
        takes_over_url: args.takes_over.clone().unwrap_or_default(),
        tls_ca: tls_ca.unwrap_or_default(),
        credentials: args
            .takes_over
            .as_ref()
            .map_or(Ok(None), |url| args.credentials.read(url))?,
    };
    let reply = connection.api.cluster_init(request).await?.into_inner();
    match c.output {
        Format::Json => output::json(&reply)?,
        Format::Table => {
            // Print the secrets even if this lookup fails, because they cannot be retrieved later.
            let address = match connection.api.node_list(NodeListRequest {}).await {
                Ok(list) => list.into_inner().nodes.into_iter().next(),
                Err(_) => None,
            };
            let address = address.map_or_else(|| "HOST:7440".to_owned(), |node| node.address);
            let next = if directory.is_some() {
                NEXT_STANDALONE
            } else {
                NEXT
            };
            output::text(format!(
                "{}\n{next}",
                summary_text(&args.name, &reply, &address)
            ))?;
            if let Some(url) = &args.takes_over {
                output::text(format!(
                    "\nTo recover the VMs of the replaced cluster:\n  clusterctl volume add NAME {url}\n  clusterctl cluster recover --scan NAME"
                ))?;
            }
        }
    }
    if !c.no_wait || directory.is_some() {
        wait_until_up(&mut connection).await;
    }
    if let Some(directory) = directory {
        let request = VolumeAddRequest {
            change: c.change_of("volume"),
            name: "local".into(),
            url: format!("dir:{}", directory.display()),
            nodes: vec![reply.node.clone()],
            protected_cache: args.protected_cache == Some(true),
            ..VolumeAddRequest::default()
        };
        if let Err(error) = connection.api.volume_add(request).await {
            eprintln!(
                "note: the cluster exists, but has no volume; instead of repeating this command, run: clusterctl volume add local dir:{} --nodes {}",
                directory.display(),
                reply.node
            );
            return Err(error.into());
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Creates a directory if necessary, and returns its absolute path.
fn create_directory(path: &Path) -> Result<PathBuf, CliError> {
    let created = std::fs::create_dir_all(path).and_then(|()| path.canonicalize());
    created.map_err(|error| CliError::Local(format!("cannot create {}: {error}", path.display())))
}

const NEXT: &str = "\
Next (on this node with sudo; three nodes survive the loss of one):
  clusterctl node add n2
  clusterctl volume add NAME nfs://server/export";

const NEXT_STANDALONE: &str = "\
Next (disks go to the volume `local`):
  clusterctl vm create --help
  clusterctl remote add OTHER-HOST --volume local --network BRIDGE";

/// Gives the first node time to register, so that a script's next command finds it up. The cluster exists either way.
async fn wait_until_up(connection: &mut Connection) {
    const TIMEOUT: Duration = Duration::from_secs(15);
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    let polling = async {
        while let Ok(list) = connection.api.node_list(NodeListRequest {}).await
            && list
                .get_ref()
                .nodes
                .iter()
                .all(|node| node.state() != NodeState::Up)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(TIMEOUT, polling).await;
}

/// A border that makes the recovery key stand out.
const RULE: &str =
    "════════════════════════════════════════════════════════════════════════════════";

fn summary_text(name: &str, reply: &ClusterInitReply, address: &str) -> String {
    format!(
        "✔ cluster {name} ({id}) created, with its first node {node}\n\n\
         {RULE}\n\
         \x20 RECOVERY KEY — shown now and NEVER AGAIN. Write it down and keep it away from the nodes.\n\n\
         \x20     {recovery}\n\n\
         \x20 It decrypts the root CA's key, which you need to restore a backup or rotate the CA\n\
         \x20 (clusterctl cluster ca rotate). Anyone with it and a node's files can join the cluster.\n\
         {RULE}\n\n\
         The first administrator's access token is also shown only once. It expires in 90 days;\n\
         create another before then with `clusterctl token create`.\n\n\
         {token}\n\n\
         On your workstation (it prompts for the token):\n\
         \x20 clusterctl context add {name} {address}",
        id = reply.cluster_id,
        node = reply.node,
        recovery = reply.recovery_key,
        token = reply.access_token,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_shows_each_secret_once() {
        let reply = ClusterInitReply {
            cluster_id: "0b5a".into(),
            node: "n1".into(),
            recovery_key: "RECOVER-ME".into(),
            access_token: "BT1.first".into(),
            ca_sha256: "ab".repeat(32),
        };
        let text = summary_text("lab", &reply, "10.0.0.11:7440") + NEXT;
        assert_eq!(text.matches("RECOVER-ME").count(), 1);
        assert_eq!(text.matches("BT1.first").count(), 1);
        for words in [
            "NEVER AGAIN",
            "expires in 90 days",
            "clusterctl context add lab 10.0.0.11:7440",
            "clusterctl node add n2",
        ] {
            assert!(text.contains(words), "{words}");
        }
        // The token has its own line, for copying.
        assert!(text.lines().any(|line| line == "BT1.first"));
    }
}

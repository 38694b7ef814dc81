//! `clusterctl cluster ca`: shows and rotates the certificate authority.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{
    CaRotateReply, CaRotateRequest, CaShowReply, CaShowRequest, NodeListRequest, NodeState,
};
use proto::token::Secret;

use crate::Context;
use crate::client::{CliError, Connection};
use crate::output::{self, Format};
use crate::{private_file, prompt};

/// The variable that may hold the recovery key.
const RECOVERY_KEY: &str = "BATON_RECOVERY_KEY";
const FILE_BYTES_MAX: u64 = 4_096;

/// Subcommands of `cluster ca`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the root certificates, the age of the issuing key, and the nodes with certificates from
    /// an older key.
    Show,
    /// Create a new issuing key, and with --root a new root. Nodes keep running; both keys are
    /// trusted during the rotation.
    Rotate {
        /// Also create a new root. All access tokens pin the old root and must be recreated.
        #[arg(long)]
        root: bool,
        /// Read the recovery key from this file (mode 0600). Default: `BATON_RECOVERY_KEY`, then a
        /// prompt.
        #[arg(long, value_name = "FILE")]
        recovery_key_file: Option<PathBuf>,
    },
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Show => {
            let mut connection = c.connect().await?;
            let reply = connection.api.ca_show(CaShowRequest {}).await?.into_inner();
            match c.output {
                Format::Json => output::json(&reply)?,
                Format::Table => output::text(summary_text(&reply))?,
            }
            if reply.roots.len() > 1 {
                warn_about_absent_nodes(&mut connection).await;
            }
        }
        Command::Rotate {
            root,
            recovery_key_file,
        } => {
            let question = if root {
                "Create a new root? All access tokens must be recreated, and the recovery key changes."
            } else {
                "Create a new issuing key? Every node gets a new certificate."
            };
            if !output::confirm(c.yes, question)? {
                return Ok(ExitCode::FAILURE);
            }
            let mut connection = c.connect().await?;
            let request = CaRotateRequest {
                change: c.change(),
                recovery_key: recovery_key(recovery_key_file)?.expose().to_owned(),
                root,
                recover: false,
            };
            let reply = connection.api.ca_rotate(request).await?.into_inner();
            match c.output {
                Format::Json => output::json(&reply)?,
                Format::Table => output::text(rotated(&reply))?,
            }
            if root {
                warn_about_absent_nodes(&mut connection).await;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Names the nodes that a root rotation waits for. The rotation has succeeded so far, so a failed lookup is no error.
async fn warn_about_absent_nodes(connection: &mut Connection) {
    let Ok(reply) = connection.api.node_list(NodeListRequest::default()).await else {
        return;
    };
    for node in reply.into_inner().nodes {
        if matches!(
            node.state(),
            NodeState::Joining | NodeState::Suspect | NodeState::Lost | NodeState::Isolated
        ) {
            eprintln!(
                "warning: the rotation waits for {0}, which is {1}, and the old root stays trusted until then; start it, or if it is gone for good, run: clusterctl node remove {0}",
                node.name,
                node.state()
            );
        }
    }
}

/// Reads the key from the file, the environment or a prompt. Other users could read an argument.
pub(super) fn recovery_key(file: Option<PathBuf>) -> Result<Secret, CliError> {
    let text = match file {
        Some(path) => private_file::read(&path, FILE_BYTES_MAX)
            .map_err(CliError::local)?
            .ok_or_else(|| CliError::Local(format!("there is no file {}", path.display())))?,
        None => match std::env::var(RECOVERY_KEY) {
            Ok(text) => text,
            Err(_) => prompt::secret(
                "recovery key (not shown)",
                "--recovery-key-file FILE, or BATON_RECOVERY_KEY in the environment",
            )?,
        },
    };
    match text.trim() {
        "" => Err(CliError::Local("the recovery key is empty".into())),
        key => Ok(Secret::from_text(key)),
    }
}

fn summary_text(reply: &CaShowReply) -> String {
    let mut lines: Vec<String> = reply
        .roots
        .iter()
        .map(|root| {
            let until = output::utc(root.ends_at_ms);
            format!("root         {}, until {until}", root.sha256)
        })
        .collect();
    lines.push(format!(
        "issuing key  generation {}, created by {}, renewed automatically before {}",
        reply.generation,
        reply.issuing_made_by,
        output::utc(reply.issuing_ends_at_ms)
    ));
    lines.push(format!(
        "this node    certificate of generation {}, until {}",
        reply.certificate_generation,
        output::utc(reply.certificate_ends_at_ms)
    ));
    lines.push(if reply.behind.is_empty() {
        "nodes        all certificates are from this generation".into()
    } else {
        format!(
            "nodes        with an older or unknown certificate: {}",
            reply.behind.join(", ")
        )
    });
    lines.join("\n")
}

fn rotated(reply: &CaRotateReply) -> String {
    let watch = "watch: clusterctl cluster ca show";
    if reply.recovery_key.is_empty() {
        return format!(
            "✔ created the issuing key of generation {}; nodes are renewing their certificates, {watch}\n  root  {}",
            reply.generation, reply.ca_sha256
        );
    }
    format!(
        "✔ created a new root; each node will trust it and then renew its certificate, {watch}\n  root  {}\n\n  NEW RECOVERY KEY — shown now and NEVER AGAIN; it replaces the old one:\n\n      {}\n\n  existing access tokens pin the old root; replace them while both roots are trusted: clusterctl token create USER --role ROLE",
        reply.ca_sha256, reply.recovery_key
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::admin::RootView;

    #[test]
    fn summary_lists_roots_and_outdated_nodes() {
        let root = |sha256: &str| RootView {
            sha256: sha256.into(),
            certificate_pem: String::new(),
            ends_at_ms: 0,
        };
        let reply = CaShowReply {
            roots: vec![root("aa"), root("bb")],
            behind: vec!["n2".into(), "n3".into()],
            ..CaShowReply::default()
        };
        let text = summary_text(&reply);
        assert!(text.contains("aa") && text.contains("bb"));
        assert!(text.contains("n2, n3"));
        let level = CaShowReply {
            behind: Vec::new(),
            ..reply
        };
        assert!(summary_text(&level).contains("all certificates"));
    }

    #[test]
    fn a_new_recovery_key_is_shown_only_with_a_new_root() {
        let reply = CaRotateReply {
            generation: 3,
            recovery_key: String::new(),
            ca_sha256: "aa".into(),
        };
        assert!(!rotated(&reply).contains("RECOVERY KEY"));
        let with_root = CaRotateReply {
            recovery_key: "RECOVER-ME".into(),
            ..reply
        };
        assert!(rotated(&with_root).contains("NEVER AGAIN"));
        assert_eq!(rotated(&with_root).matches("RECOVER-ME").count(), 1);
    }

    #[test]
    fn recovery_key_file_must_be_private() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("key");
        private_file::write(&path, b"RECOVER-ME\n").expect("written");
        let key = recovery_key(Some(path.clone())).expect("read");
        assert_eq!(key.expose(), "RECOVER-ME");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("a mode");
        assert!(recovery_key(Some(path)).is_err());
        assert!(recovery_key(Some(folder.path().join("none"))).is_err());
    }
}

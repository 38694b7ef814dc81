//! `clusterctl node add`: prints a single-use join command for a new node.

use std::process::ExitCode;

use clap::ValueEnum;
use proto::admin::{NodeAddReply, NodeAddRequest};

use crate::Context;
use crate::client::{CliError, join_token};
use crate::output::{self, Format};
use crate::span;

/// `node add`.
#[derive(Debug, clap::Args)]
pub struct AddArgs {
    /// The new node's name, as configured for its clusterd (by default, its host name).
    name: String,
    /// Lifetime of the join token, such as 30m, 1h or 7d.
    #[arg(long, default_value = "1h", value_parser = span::lifetime_s)]
    ttl: u64,
    /// The node's role.
    #[arg(long, value_enum, default_value = "voter")]
    role: Role,
}

/// A node's role in the cluster.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Role {
    /// Runs VMs and can vote (up to five nodes vote).
    Voter,
    /// Runs VMs and never votes.
    Learner,
    /// Votes and runs no VMs.
    Witness,
}

pub(super) async fn run(c: &Context, args: AddArgs) -> Result<ExitCode, CliError> {
    let role = match args.role {
        Role::Voter => "voter",
        Role::Learner => "learner",
        Role::Witness => "witness",
    };
    let request = NodeAddRequest {
        change: c.change(),
        name: args.name.clone(),
        role: role.into(),
        ttl_s: args.ttl,
    };
    let reply = c.connect().await?.api.node_add(request).await?.into_inner();
    match c.output {
        Format::Json => output::json(&reply)?,
        Format::Table => {
            let line = join_line(&reply)?;
            eprintln!("{}", instructions(&reply, &args.name, role));
            if !reply.notice.is_empty() {
                eprintln!("! {}", reply.notice);
            }
            output::text(line)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats the command to run on the new node.
fn join_line(reply: &NodeAddReply) -> Result<String, CliError> {
    Ok(format!("sudo clusterd join <<<{}", join_token(reply)?))
}

fn instructions(reply: &NodeAddReply, name: &str, role: &str) -> String {
    format!(
        "Run this command on {name}, where clusterd must be running. It works once, only for a node named {name},\nwhich joins as {role}. It expires at {}. To revoke it: clusterctl node join-tokens revoke {}",
        output::utc(reply.expires_at_ms),
        reply.id
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::token::{JoinToken, Secret};

    fn reply(line: String) -> NodeAddReply {
        NodeAddReply {
            id: "j1".into(),
            line,
            expires_at_ms: 0,
            notice: String::new(),
        }
    }

    #[test]
    fn join_line_accepts_a_token_or_a_command() {
        let token = JoinToken {
            cluster: "c".into(),
            ca_sha256: "ab".repeat(32),
            addresses: vec!["n1:7440".into()],
            id: "j1".into(),
            secret: Secret::new(&[7; 32]),
            node: "n2".into(),
            expires_at_ms: 0,
        }
        .line();
        let wanted = format!("sudo clusterd join <<<{token}");
        for said in [token.clone(), wanted.clone()] {
            assert_eq!(join_line(&reply(said)).expect("a line"), wanted);
        }
        let talk = instructions(&reply(token.clone()), "n2", "voter");
        assert!(talk.contains("1970-01-01T00:00:00Z"), "{talk}");
        assert!(talk.contains("join-tokens revoke j1"), "{talk}");
        assert!(!talk.contains(&token), "{talk}");
    }

    #[test]
    fn reply_without_a_token_is_refused() {
        assert!(join_line(&reply("rm -rf".into())).is_err());
        assert!(join_line(&reply(String::new())).is_err());
    }
}

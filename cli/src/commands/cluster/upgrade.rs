//! `clusterctl cluster upgrade`: checks and finalizes a rolling upgrade.

use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{UpgradeFinalizeRequest, UpgradeStatusReply, UpgradeStatusRequest};

use crate::Context;
use crate::client::CliError;
use crate::output::{self, Format};

/// Subcommands of `cluster upgrade`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show each node's version and whether the cluster feature level can be raised.
    Status,
    /// Raise the cluster feature level to the highest that all nodes support. Nodes can be
    /// downgraded before this step, but not after.
    Finalize,
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let reply = match command {
        Command::Status => {
            let asked = UpgradeStatusRequest {};
            c.connect().await?.api.upgrade_status(asked).await?
        }
        Command::Finalize => {
            let question = "Finalize the upgrade? Nodes cannot be downgraded afterwards.";
            if !output::confirm(c.yes, question)? {
                return Ok(ExitCode::FAILURE);
            }
            let asked = UpgradeFinalizeRequest { change: c.change() };
            c.connect().await?.api.upgrade_finalize(asked).await?
        }
    };
    let reply = reply.into_inner();
    match c.output {
        Format::Json => output::json(&reply)?,
        Format::Table => {
            let rows = reply.nodes.iter().map(|node| {
                vec![
                    node.node.clone(),
                    node.version.clone(),
                    format!("{}-{}", node.oldest, node.newest),
                    node.state().to_string(),
                ]
            });
            output::table(&["NODE", "VERSION", "LEVELS", "STATE"], rows.collect())?;
            output::text(verdict(&reply))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn verdict(reply: &UpgradeStatusReply) -> String {
    let UpgradeStatusReply { level, common, .. } = reply;
    if common > level {
        return format!(
            "the cluster is at level {level}; all nodes support level {common}: clusterctl cluster upgrade finalize"
        );
    }
    let newer: Vec<&str> = reply
        .nodes
        .iter()
        .filter(|node| node.newest > *level)
        .map(|node| node.node.as_str())
        .collect();
    if newer.is_empty() {
        format!("the cluster is at level {level}, the highest that its nodes support")
    } else {
        format!(
            "the cluster is at level {level}; a higher level is supported only by {}, so upgrade the other nodes next",
            newer.join(", ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::admin::NodeLevels;

    #[test]
    fn verdict_names_the_next_step() {
        let node = |node: &str, newest| NodeLevels {
            node: node.into(),
            newest,
            ..NodeLevels::default()
        };
        let reply = |level, common, newest: [u32; 2]| UpgradeStatusReply {
            level,
            common,
            nodes: vec![node("n1", newest[0]), node("n2", newest[1])],
        };
        assert!(verdict(&reply(1, 1, [1, 1])).contains("the highest"));
        assert!(verdict(&reply(1, 1, [2, 1])).contains("supported only by n1"));
        assert!(verdict(&reply(1, 2, [2, 2])).contains("upgrade finalize"));
    }
}

//! `clusterctl node rename`: changes a node's name in the cluster.

use std::process::ExitCode;

use proto::admin::NodeRenameRequest;

use crate::Context;
use crate::client::CliError;
use crate::output::{self, Format};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl node rename n1 rack2-a")]
pub(crate) struct Args {
    /// The node's current name.
    name: String,
    /// The new name.
    new_name: String,
    /// Let other nodes take this node's former names. First update the `fence` tables in every
    /// node's clusterd.toml, which select hosts by name.
    #[arg(long)]
    free_old_names: bool,
}

pub(crate) async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let request = NodeRenameRequest {
        change: c.change(),
        node: args.name.clone(),
        new_name: args.new_name.clone(),
        free_old_names: args.free_old_names,
    };
    let done = c.connect().await?.api.node_rename(request).await?;
    match c.output {
        Format::Json => output::json(&done.into_inner())?,
        Format::Table => output::text(format!("✔ {} is named {}", args.name, args.new_name))?,
    }
    Ok(ExitCode::SUCCESS)
}

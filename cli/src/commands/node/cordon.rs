//! `clusterctl node cordon`: keeps further VMs off a node.

use std::process::ExitCode;

use proto::admin::NodeCordonRequest;

use crate::Context;
use crate::client::CliError;

#[derive(Debug, clap::Args)]
pub(crate) struct CordonArgs {
    /// The node to cordon.
    node: String,
}

pub(crate) async fn run(c: &Context, args: CordonArgs) -> Result<ExitCode, CliError> {
    let node = args.node;
    let request = NodeCordonRequest {
        change: c.change(),
        node: node.clone(),
    };
    let reply = c.connect().await?.api.node_cordon(request).await?;
    let text = format!("{node} accepts no further VMs; to undo: clusterctl uncordon {node}");
    c.print(&reply.into_inner(), text)
}

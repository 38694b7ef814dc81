//! `clusterctl node label`: sets and removes a node's labels.

use std::collections::BTreeMap;
use std::process::ExitCode;

use proto::admin::NodeLabelRequest;

use crate::Context;
use crate::client::CliError;

/// `node label`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl node label n1 fault-domain=rack-1 gpu=yes
  clusterctl node label n1 --remove gpu")]
pub struct LabelArgs {
    /// The node's name.
    node: String,
    /// The labels to add or replace. Without labels or --remove, the command prints the labels.
    #[arg(value_name = "KEY=VALUE", value_delimiter = ',', value_parser = label)]
    labels: Vec<(String, String)>,
    /// Remove the labels with these comma-separated keys.
    #[arg(long, value_name = "KEY", value_delimiter = ',')]
    remove: Vec<String>,
}

pub(crate) fn label(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text
        .split_once('=')
        .ok_or("expected KEY=VALUE, such as fault-domain=rack-1")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

pub(crate) fn labels_text(labels: &BTreeMap<String, String>) -> String {
    labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect::<Vec<_>>()
        .join(" ")
}

pub(super) async fn run(c: &Context, args: LabelArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    if !args.labels.is_empty() || !args.remove.is_empty() {
        let request = NodeLabelRequest {
            change: c.change(),
            node: args.node.clone(),
            set: args.labels.into_iter().collect(),
            remove: args.remove,
        };
        connection.api.node_label(request).await?;
    }
    let nodes = super::list(&mut connection).await?;
    let labels = &super::named(&nodes, &args.node)?.labels;
    if labels.is_empty() {
        c.print(labels, format!("{} has no labels", args.node))
    } else {
        c.print(labels, format!("{}  {}", args.node, labels_text(labels)))
    }
}

//! `clusterctl network`: manages named VM networks.

use std::process::ExitCode;

use clap::Subcommand;
use proto::admin::{Network, NetworkListRequest, NetworkSetRequest};

use crate::Context;
use crate::client::CliError;
use crate::output;
use crate::value_error::ValueError;

/// Subcommands of `network`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Add or replace a VM network.
    #[command(alias = "set")]
    #[command(after_help = "\
Examples:
  clusterctl network add prod --bridge br0
  clusterctl network add dmz --bridge br0 --vlan 20 --on n2=br1")]
    Add {
        /// The network's name.
        name: String,
        /// The Linux bridge that carries the network on the nodes.
        #[arg(long)]
        bridge: String,
        /// Put guests in this VLAN; guests see untagged traffic. The bridge must filter VLANs
        /// (`vlan_filtering 1`).
        #[arg(long, value_name = "NUMBER")]
        vlan: Option<u32>,
        /// Use a different bridge on one node. Can be repeated.
        #[arg(long, value_name = "NODE=BRIDGE", value_parser = on_node)]
        on: Vec<(String, String)>,
    },
    /// List networks.
    #[command(alias = "ls")]
    List,
    /// Remove a network that no VM uses.
    #[command(alias = "rm")]
    Remove {
        /// The network's name.
        name: String,
    },
}

fn on_node(text: &str) -> Result<(String, String), ValueError> {
    let (node, bridge) = text
        .split_once('=')
        .ok_or(ValueError::Expected("NODE=BRIDGE, such as n2=br1"))?;
    Ok((node.to_owned(), bridge.to_owned()))
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut api = c.connect().await?.api;
    let (words, network, remove) = match command {
        Command::List => {
            let networks = api
                .network_list(NetworkListRequest::default())
                .await?
                .into_inner()
                .networks;
            let rows = networks.iter().map(row).collect();
            return c.print(
                &networks,
                output::table_string(&["NAME", "BRIDGE", "VLAN", "VMS", "NODE BRIDGES"], rows),
            );
        }
        Command::Add {
            name,
            bridge,
            vlan,
            on,
        } => (
            format!("✔ network {name}; to use it: clusterctl vm create NAME --nic {name}"),
            Network {
                name,
                bridge,
                vlan,
                elsewhere: on.into_iter().collect(),
                vms: 0,
            },
            false,
        ),
        Command::Remove { name } => (
            format!("✔ removed network {name}"),
            Network {
                name,
                ..Network::default()
            },
            true,
        ),
    };
    let check = network.name.clone();
    let request = NetworkSetRequest {
        change: c.change(),
        network: Some(network),
        remove,
        create_only: false,
    };
    let done = api.network_set(request).await?.into_inner();
    if !remove {
        let warnings = match api.network_list(NetworkListRequest { check }).await {
            Ok(reply) => reply.into_inner().warnings,
            Err(status) => vec![format!("cannot check the bridges: {}", status.message())],
        };
        for warning in warnings {
            eprintln!("warning: {warning}");
        }
    }
    c.print(&done, words)
}

fn row(network: &Network) -> Vec<String> {
    let elsewhere = network
        .elsewhere
        .iter()
        .map(|(node, bridge)| format!("{node}={bridge}"));
    vec![
        network.name.clone(),
        network.bridge.clone(),
        network
            .vlan
            .map(|vlan| vlan.to_string())
            .unwrap_or_default(),
        network.vms.to_string(),
        elsewhere.collect::<Vec<_>>().join(" "),
    ]
}

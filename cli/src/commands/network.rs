//! `clusterctl network`: manages named VM networks.

use std::process::ExitCode;

use clap::{ArgGroup, Subcommand};
use proto::admin::{Network, NetworkListRequest, NetworkSetRequest, PortSecurity};

use crate::Context;
use crate::client::{CliError, Connection};
use crate::output;
use crate::port_security;
use crate::update::not_found;
use crate::value_error::ValueError;

/// Subcommands of `network`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Add a VM network. If it exists, omitted options keep their values.
    #[command(after_help = "\
Examples:
  clusterctl network add prod --bridge br0
  clusterctl network add dmz --bridge br0 --vlan 20 --on n2=br1")]
    Add(Options),
    /// List networks.
    List,
    /// Remove a network that no VM uses.
    Remove {
        /// The network's name.
        name: String,
    },
}

#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("changes").required(true).multiple(true).args(["bridge", "vlan", "on", "guards", "addresses", "rules"])))]
#[command(after_help = "\
Examples:
  clusterctl network update dmz --on n2=br1
  clusterctl network update dmz --vlan off
  clusterctl network update dmz --guards mac,dhcp,router --rules 'deny 10.9.0.0/16'")]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The network's name.
    name: String,
    /// The Linux bridge that carries the network on the nodes. Required for a new network.
    #[arg(long)]
    bridge: Option<String>,
    /// Put guests in this VLAN, or in none with `off`. Guests see untagged traffic. The bridge must filter VLANs
    /// (`vlan_filtering 1`).
    #[arg(long, value_name = "NUMBER", value_parser = vlan)]
    vlan: Option<Vlan>,
    /// Use a different bridge on one node, or the network's own with `NODE=`. Other nodes keep theirs. Can be repeated.
    #[arg(long, value_name = "NODE=BRIDGE", value_parser = on_node)]
    on: Vec<(String, String)>,
    /// Block forged addresses, DHCP servers or router advertisements: mac, ip, dhcp, router, all or off.
    #[arg(long, value_name = "LIST")]
    guards: Vec<String>,
    /// Allow only these source addresses, subnets or ranges, or any with `off`.
    #[arg(long, value_name = "LIST")]
    addresses: Vec<String>,
    /// Replace the stateless rules, or remove them with `off`. The first match decides.
    ///
    /// A rule is `allow|deny [in|out] [tcp|udp|icmp|NUMBER] [REMOTE-ADDRESS] [local-port PORTS] [remote-port PORTS]`.
    #[arg(long, value_name = "LIST")]
    rules: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
struct Vlan(Option<u32>);

fn vlan(text: &str) -> Result<Vlan, ValueError> {
    match text.trim().to_ascii_lowercase().as_str() {
        "" | "off" | "none" => Ok(Vlan(None)),
        number => number
            .parse()
            .map(|id| Vlan(Some(id)))
            .map_err(|_| ValueError::Expected("a VLAN's number, or off")),
    }
}

fn on_node(text: &str) -> Result<(String, String), ValueError> {
    let (node, bridge) = text
        .split_once('=')
        .ok_or(ValueError::Expected("NODE=BRIDGE, such as n2=br1"))?;
    Ok((node.to_owned(), bridge.to_owned()))
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    match command {
        Command::List => {
            let networks = list(&mut connection).await?;
            let rows = networks.iter().map(row).collect();
            c.print(
                &networks,
                output::table_string(
                    &[
                        "NAME",
                        "BRIDGE",
                        "VLAN",
                        "VMS",
                        "NODE BRIDGES",
                        "PORT SECURITY",
                    ],
                    rows,
                ),
            )
        }
        Command::Add(options) => {
            let mut networks = list(&mut connection).await?.into_iter();
            let before = networks.find(|it| it.name == options.name);
            save(c, &mut connection, before.unwrap_or_default(), options).await
        }
        Command::Remove { name } => {
            let words = format!("✔ removed network {name}");
            let request = NetworkSetRequest {
                change: c.change(),
                network: Some(Network {
                    name,
                    ..Network::default()
                }),
                remove: true,
                create_only: false,
            };
            let done = connection.api.network_set(request).await?.into_inner();
            c.print(&done, words)
        }
    }
}

pub(crate) async fn update(c: &Context, args: UpdateArgs) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let (name, networks) = (&args.options.name, list(&mut connection).await?);
    let before = networks.into_iter().find(|it| it.name == *name);
    let before = before.ok_or_else(|| not_found(&format!("network {name}"), "network"))?;
    save(c, &mut connection, before, args.options).await
}

async fn list(connection: &mut Connection) -> Result<Vec<Network>, CliError> {
    let reply = connection.api.network_list(NetworkListRequest::default());
    Ok(reply.await?.into_inner().networks)
}

async fn save(
    c: &Context,
    connection: &mut Connection,
    before: Network,
    args: Options,
) -> Result<ExitCode, CliError> {
    if before.bridge.is_empty() && args.bridge.is_none() {
        return Err(CliError::local("a new network needs --bridge BRIDGE"));
    }
    // A network still lists the nodes that were removed, which a request cannot name.
    let nodes = super::node::list(connection).await?;
    let mut elsewhere = before.elsewhere.clone();
    elsewhere.retain(|node, _| nodes.iter().any(|it| it.name == *node));
    for (node, bridge) in args.on {
        if !bridge.is_empty() {
            elsewhere.insert(node, bridge);
        } else if !before.elsewhere.contains_key(&node) {
            super::node::named(&nodes, &node)?;
        } else {
            elsewhere.remove(&node);
        }
    }
    let mut security: Option<PortSecurity> = None;
    for (list, given) in
        port_security::LISTS
            .into_iter()
            .zip([args.guards, args.addresses, args.rules])
    {
        if !given.is_empty() {
            let edited =
                security.get_or_insert_with(|| before.security.clone().unwrap_or_default());
            port_security::set(edited, list, &given.join(","));
        }
    }
    let network = Network {
        name: args.name.clone(),
        security: security.or(before.security),
        bridge: args.bridge.unwrap_or(before.bridge),
        vlan: args.vlan.map_or(before.vlan, |it| it.0),
        elsewhere,
        vms: 0,
    };
    let name = args.name;
    let request = NetworkSetRequest {
        change: c.replacement(),
        network: Some(network),
        remove: false,
        create_only: false,
    };
    let done = connection.api.network_set(request).await?.into_inner();
    let words = format!("✔ network {name}; to use it: clusterctl vm create NAME --nic {name}");
    let check = NetworkListRequest { check: name };
    let warnings = match connection.api.network_list(check).await {
        Ok(reply) => reply.into_inner().warnings,
        Err(status) => vec![format!("cannot check the bridges: {}", status.message())],
    };
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    c.print(&done, words)
}

fn node_bridges(network: &Network) -> Vec<String> {
    let pairs = network.elsewhere.iter();
    pairs
        .map(|(node, bridge)| format!("{node}={bridge}"))
        .collect()
}

fn row(network: &Network) -> Vec<String> {
    vec![
        network.name.clone(),
        network.bridge.clone(),
        network
            .vlan
            .map(|vlan| vlan.to_string())
            .unwrap_or_default(),
        network.vms.to_string(),
        node_bridges(network).join(" "),
        port_security::describe(network.security.as_ref())
            .trim_start_matches(", ")
            .to_owned(),
    ]
}

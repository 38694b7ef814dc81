//! Checks the Linux bridges that VMs are connected to.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use cluster_model::{ClusterState, NicSpec, NodeId, NodeRole};
use proto::peer::BridgeFacts;
use serde_json::Value;

use super::Finding;
use crate::base::config::Config;
use crate::resources::host::port_security;

/// `ip` blocks while another process reconfigures the network.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// The bridges that a node needs, each with whether it must filter VLANs.
pub type Required = BTreeMap<String, bool>;

/// Collects the requirements of ports, each given as a bridge and a VLAN.
pub fn required<'s>(ports: impl IntoIterator<Item = (&'s str, Option<u16>)>) -> Required {
    let mut required = Required::new();
    for (bridge, vlan) in ports {
        *required.entry(bridge.to_owned()).or_default() |= vlan.is_some();
    }
    required
}

/// Returns a NIC's bridge on a node, and one of its VLANs if it has any.
pub(crate) fn port<'s>(
    state: &'s ClusterState,
    nic: &'s NicSpec,
    node: NodeId,
) -> (&'s str, Option<u16>) {
    let (bridge, vlan) = state.port_of(nic, node);
    (bridge, vlan.or(nic.trunks.ids().next()))
}

/// Checks this host's bridges for all networks and VMs of the cluster.
pub(super) async fn check(config: &Config, state: &ClusterState, me: NodeId) -> Vec<Finding> {
    if state
        .nodes
        .get(&me)
        .is_some_and(|node| node.role == NodeRole::Witness)
    {
        return Vec::new();
    }
    let networks = state
        .networks
        .values()
        .map(|network| (network.bridge_on(me), network.vlan));
    let nics = state.vms.records().flat_map(|vm| &vm.spec.nics);
    let required = required(networks.chain(nics.map(|nic| port(state, nic, me))));
    let names: Vec<String> = required.keys().cloned().collect();
    let mut found = match describe(config, &names).await {
        Ok(bridges) => findings(&required, &bridges),
        Err(error) => vec![Finding::warning(
            "bridges",
            format!("cannot run `ip link show`: {error}"),
            "install iproute2",
        )],
    };
    if port_security::is_used(state)
        && let Err(error) = port_security::probe().await
    {
        let advice = "install nftables, and run clusterd as root";
        found.push(Finding::warning("port security", error.to_string(), advice));
    }
    found
}

/// Describes the bridges that the cluster knows by these names.
///
/// # Errors
/// If `ip` is missing or fails.
pub async fn describe(config: &Config, names: &[String]) -> io::Result<Vec<BridgeFacts>> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    // sysfs would show the network namespace of the process that mounted it.
    let output = tokio::process::Command::new("ip")
        .args(["-json", "-details", "link", "show", "type", "bridge"])
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(LIST_TIMEOUT, output).await??;
    let links: Vec<Value> = serde_json::from_slice(&output.stdout)?;
    let describe = |name: &String| {
        let name = config.bridges.get(name).unwrap_or(name);
        if let Some(socket) = proto::nat::socket(name) {
            return BridgeFacts {
                name: name.clone(),
                exists: socket.exists(),
                up: true,
                mtu: super::MTU_USUAL,
                ..BridgeFacts::default()
            };
        }
        let link = links
            .iter()
            .find(|link| link["ifname"] == *name)
            .unwrap_or(&Value::Null);
        let enabled = |key: &str| {
            link["linkinfo"]["info_data"][key]
                .as_u64()
                .is_some_and(|value| value != 0)
        };
        BridgeFacts {
            name: name.clone(),
            exists: !link.is_null(),
            up: link["flags"]
                .as_array()
                .is_some_and(|flags| flags.contains(&"UP".into())),
            stp: enabled("stp_state"),
            vlan_filtering: enabled("vlan_filtering"),
            mtu: link["mtu"].as_u64().map_or(0, |mtu| mtu as u32),
        }
    };
    Ok(names.iter().map(describe).collect())
}

/// Compares bridges with their requirements, which are in the same order.
pub fn findings(required: &Required, bridges: &[BridgeFacts]) -> Vec<Finding> {
    let pairs = bridges.iter().zip(required.values());
    pairs
        .flat_map(|(bridge, vlans)| judge(bridge, *vlans))
        .collect()
}

fn judge(bridge: &BridgeFacts, needs_vlans: bool) -> Vec<Finding> {
    let name = &bridge.name;
    let subject = format!("bridge {name}");
    let warning = |detail: &str, advice: String| Finding::warning(&subject, detail, advice);
    if !bridge.exists {
        return vec![warning(
            "does not exist, so VMs that use it cannot run on this node",
            format!(
                "if the name is wrong: clusterctl network add NETWORK --bridge BRIDGE; otherwise: ip link add {name} up type bridge && ip link set INTERFACE master {name}; add it to the host's network configuration too"
            ),
        )];
    }
    let mut findings = Vec::new();
    if !bridge.up {
        findings.push(warning("is down", format!("ip link set {name} up")));
    }
    if bridge.stp {
        findings.push(warning(
            "has STP enabled, which disconnects a VM after every start and migration (for 30 s by default)",
            format!("ip link set {name} type bridge stp_state 0; make it permanent with `STP=no` (systemd-networkd), `bridge_stp off` (ifupdown), `stp: false` (netplan) or `bridge.stp no` (nmcli)"),
        ));
    }
    if needs_vlans && !bridge.vlan_filtering {
        findings.push(warning(
            "does not filter VLANs",
            format!("ip link set {name} type bridge vlan_filtering 1"),
        ));
    }
    if findings.is_empty() {
        findings.push(Finding::ok(&subject, "is up, with STP disabled"));
    }
    findings
}

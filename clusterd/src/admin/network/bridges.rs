//! Checks the nodes' bridges, for `network add`, a NIC's change, the migration preflight and the drain plan.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::migration::support::ignored_options;
use cluster_model::{ClusterState, Liveness, Name, Network, NicSpec, NodeId, NodeRole, Vm};
use proto::admin::DrainMove;
use proto::peer::peer_client::PeerClient;
use proto::peer::{BridgeFacts, HostFactsRequest};
use tonic::{Code, Status};

use crate::admin::error::status;
use crate::admin::service::{AdminService, node_named};
use crate::check::State;
use crate::check::bridges::{self, Required};

/// A node that does not answer delays the request by this much at most.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

impl AdminService {
    /// Problems with a network's bridge on the nodes that are up and can run VMs.
    pub(in crate::admin) async fn network_warnings(
        &self,
        state: &ClusterState,
        network: &Network,
    ) -> Vec<String> {
        let hosts = state
            .nodes
            .values()
            .filter(|node| node.liveness == Liveness::Up && node.role != NodeRole::Witness);
        let checks = hosts.map(|node| {
            let required = bridges::required([(network.bridge_on(node.id), network.vlan)]);
            self.bridge_warnings(state, node.id, required)
        });
        futures::future::join_all(checks).await.concat()
    }

    /// Problems with the bridges that a VM would use on a node.
    pub(in crate::admin) async fn nic_warnings(
        &self,
        state: &ClusterState,
        vm: &Vm,
        node: NodeId,
    ) -> Vec<String> {
        let nics = vm.spec.nics.iter();
        let required = bridges::required(nics.map(|nic| bridges::port(state, nic, node)));
        self.bridge_warnings(state, node, required).await
    }

    /// Refuses to move a running VM's NICs to a bridge or VLAN that its node cannot provide. The definition would
    /// otherwise name a network that the guest is not on. If the node does not answer, its monitor reports the failure.
    pub(in crate::admin) async fn check_nic_moves(
        &self,
        state: &ClusterState,
        node: NodeId,
        (before, after): (&[NicSpec], &[NicSpec]),
    ) -> Result<(), Status> {
        let mut ports = Vec::new();
        for nic in after {
            let port = bridges::port(state, nic, node);
            let stays =
                |old: &NicSpec| old.mac == nic.mac && bridges::port(state, old, node) == port;
            if !before.iter().any(stays) {
                ports.push(port);
            }
        }
        let required = bridges::required(ports);
        if required.is_empty() {
            return Ok(());
        }
        let names = required.keys().cloned().collect();
        let described = self.describe_bridges(node, names).await.unwrap_or_default();
        for (bridge, needs_vlans) in described.iter().zip(required.values()) {
            let (host, name) = (state.node_label(node), &bridge.name);
            let message = if !bridge.exists {
                format!(
                    "there is no bridge {name} on {host}, which runs the VM; create it, or migrate the VM first"
                )
            } else if !needs_vlans || bridge.vlan_filtering {
                continue;
            } else if proto::nat::socket(name).is_some() {
                "the NAT network has no VLANs".to_owned()
            } else {
                format!(
                    "the bridge {name} on {host} does not filter VLANs; run there: ip link set {name} type bridge vlan_filtering 1"
                )
            };
            return Err(status(Code::FailedPrecondition, "E-BRIDGE", message));
        }
        Ok(())
    }

    /// The preflight warnings of a drain's migrations. Each destination is asked once.
    pub(in crate::admin) async fn drain_warnings(
        &self,
        state: &ClusterState,
        moves: &[DrainMove],
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut ports: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for planned in moves {
            let name = Name::new(planned.vm.as_str()).ok();
            let vm = name.and_then(|name| state.vm_named(&name));
            if let (Some(vm), Ok(node)) = (vm, node_named(state, &planned.to)) {
                if planned.how == "live" {
                    let ignored = ignored_options(state, vm, node.id, &Default::default());
                    warnings.extend(ignored.iter().map(|text| format!("{}: {text}", vm.name)));
                }
                let nics = vm.spec.nics.iter();
                let used = nics.map(|nic| bridges::port(state, nic, node.id));
                ports.entry(node.id).or_default().extend(used);
            }
        }
        let mut checks = Vec::new();
        for (node, ports) in ports {
            checks.push(self.bridge_warnings(state, node, bridges::required(ports)));
        }
        warnings.extend(futures::future::join_all(checks).await.concat());
        warnings
    }

    async fn bridge_warnings(
        &self,
        state: &ClusterState,
        node: NodeId,
        required: Required,
    ) -> Vec<String> {
        if required.is_empty() {
            return Vec::new();
        }
        let label = state.node_label(node);
        let described = self
            .describe_bridges(node, required.keys().cloned().collect())
            .await;
        let Some(described) = described.filter(|bridges| !bridges.is_empty()) else {
            return vec![format!(
                "{label}: cannot check its bridges; try: clusterctl node check {label}"
            )];
        };
        bridges::findings(&required, &described)
            .into_iter()
            .filter(|finding| finding.state != State::Ok)
            .map(|finding| {
                format!(
                    "{label}: {} {}\n  try: {}",
                    finding.name, finding.detail, finding.advice
                )
            })
            .collect()
    }

    async fn describe_bridges(&self, node: NodeId, names: Vec<String>) -> Option<Vec<BridgeFacts>> {
        let handle = self.backend.node().ok()?;
        if handle.member()?.me.node == node {
            return bridges::describe(handle.config(), &names).await.ok();
        }
        let mut peer = PeerClient::new(handle.node_channel(node).ok()?);
        let reply = tokio::time::timeout(
            PEER_TIMEOUT,
            peer.host_facts(HostFactsRequest { bridges: names }),
        )
        .await;
        Some(reply.ok()?.ok()?.into_inner().bridges)
    }
}

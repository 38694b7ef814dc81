//! Checks the nodes' bridges, for `network add`, a NIC's change, the migration preflight and the drain plan.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::migration::support::ignored_options;
use cluster_model::{ClusterState, Liveness, Name, Network, NicSpec, NodeId, NodeRole, Vm};
use proto::admin::DrainMove;
use proto::peer::peer_client::PeerClient;
use proto::peer::{BridgeFacts, HostFactsRequest};
use tonic::{Code, Status};

use crate::api::admin::error::status;
use crate::api::admin::service::{AdminService, node_named};
use crate::resources::check::State;
use crate::resources::check::bridges::{self, Required};

/// A node that does not answer delays the request by this much at most.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

impl AdminService {
    /// Problems with a network's bridge on the nodes that are up and can run VMs.
    pub(in crate::api::admin) async fn network_warnings(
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
    pub(in crate::api::admin) async fn nic_warnings(
        &self,
        state: &ClusterState,
        vm: &Vm,
        node: NodeId,
    ) -> Vec<String> {
        let nics = vm.spec.nics.iter();
        let required = bridges::required(nics.map(|nic| bridges::port(state, nic, node)));
        self.bridge_warnings(state, node, required).await
    }

    /// Refuses to give a running VM's NICs a bridge, VLAN or MTU that its node cannot provide. The definition would
    /// otherwise name a network that the guest is not on.
    pub(in crate::api::admin) async fn check_nic_changes(
        &self,
        state: &ClusterState,
        node: NodeId,
        before: &[NicSpec],
        after: &[NicSpec],
    ) -> Result<(), Status> {
        let (mut changed, mut names) = (Vec::new(), Vec::new());
        for nic in after {
            let port = bridges::port(state, nic, node);
            let stays = |old: &NicSpec| {
                (&old.mac, old.mtu) == (&nic.mac, nic.mtu)
                    && bridges::port(state, old, node) == port
            };
            if !before.iter().any(stays) {
                changed.push((nic, port.1.is_some()));
                names.push(port.0.to_owned());
            }
        }
        if changed.is_empty() {
            return Ok(());
        }
        let host = state.node_label(node);
        let refuse = |message: String| Err(status(Code::FailedPrecondition, "E-BRIDGE", message));
        let Some(described) = self.describe_bridges(node, names).await else {
            return refuse(format!(
                "{host}, which runs the VM, does not answer, so its bridges cannot be checked; try again, or stop the VM first"
            ));
        };
        for (bridge, (nic, needs_vlans)) in described.iter().zip(changed) {
            let (name, is_nat) = (&bridge.name, proto::nat::socket(&bridge.name).is_some());
            // A node of release 0.3.0 reports an MTU of 0.
            let lacking_mtu = (nic.mtu).filter(|mtu| (1..u32::from(*mtu)).contains(&bridge.mtu));
            return refuse(if !bridge.exists {
                format!(
                    "there is no bridge {name} on {host}, which runs the VM; create it, or migrate the VM first"
                )
            } else if let Some(mtu) = lacking_mtu {
                format!(
                    "the NIC needs MTU {mtu}, but {} has MTU {} on {host}; raise the bridge's MTU, or lower the NIC's",
                    nic.bridge, bridge.mtu
                )
            } else if !needs_vlans || bridge.vlan_filtering {
                continue;
            } else if is_nat {
                "the NAT network has no VLANs".to_owned()
            } else {
                format!(
                    "the bridge {name} on {host} does not filter VLANs; run there: ip link set {name} type bridge vlan_filtering 1"
                )
            });
        }
        Ok(())
    }

    /// The preflight warnings of a drain's migrations. Each destination is asked once.
    pub(in crate::api::admin) async fn drain_warnings(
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

    /// Returns `None` if the node does not answer, and an empty list if it cannot describe its bridges.
    async fn describe_bridges(&self, node: NodeId, names: Vec<String>) -> Option<Vec<BridgeFacts>> {
        let handle = self.backend.node().ok()?;
        if handle.member()?.me.node == node {
            return Some((bridges::describe(handle.config(), &names).await).unwrap_or_default());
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

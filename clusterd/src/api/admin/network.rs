//! API calls for named VM networks.

pub(super) mod bridges;
pub(super) mod security;

use cluster_model::{ClusterState, Command, Name, Network};
use proto::admin as wire;
use proto::admin::{Done, NetworkListReply, NetworkListRequest, NetworkSetRequest};
use tonic::Status;

use super::error::{invalid, not_found};
use super::pipeline::Update;
use super::principal::Principal;
use super::service::{AdminService, name, node_named, parse_change};
use super::vm::spec::narrow;

impl AdminService {
    pub(super) async fn network_set(
        &self,
        principal: &Principal,
        request: NetworkSetRequest,
    ) -> Result<Done, Status> {
        let update = Update::of(request.change.as_ref());
        let change = parse_change(principal, request.change)?;
        let (state, written) = (
            self.state_for_update(&change).await?,
            request.network.unwrap_or_default(),
        );
        let name = name(&written.name)?;
        let stored = state.networks.get(&name).filter(|_| !request.remove);
        let stored = stored.map(|network| {
            // A network still lists the nodes that were removed, which a request cannot name.
            let mut network = network.clone();
            network
                .elsewhere
                .retain(|node, _| state.nodes.contains_key(node));
            view(&state, &name, &network)
        });
        let written = update.apply(written, stored)?;
        let elsewhere = written.elsewhere.into_iter();
        let elsewhere = elsewhere.map(|(node, bridge)| Ok((node_named(&state, &node)?.id, bridge)));
        let network = Network {
            bridge: written.bridge,
            elsewhere: elsewhere.collect::<Result<_, Status>>()?,
            vlan: written.vlan.map(narrow),
            security: security::parse("security", written.security.as_ref())?,
        };
        if network.bridge == proto::nat::BRIDGE && !network.security.is_empty() {
            return Err(invalid(security::NOT_ON_NAT));
        }
        let command = match (!request.remove).then_some(network) {
            Some(network) if request.create_only => {
                let command = cluster_model::ConditionalCommand::AddNetwork { name, network };
                self.creation(&change, command)?
            }
            network => Command::SetNetwork { name, network },
        };
        let (index, _) = self.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(super) async fn network_list(
        &self,
        principal: &Principal,
        request: NetworkListRequest,
    ) -> Result<NetworkListReply, Status> {
        let state = self.cluster_state()?;
        let warnings = match request.check.as_str() {
            "" => Vec::new(),
            checked => {
                let network = state.networks.get(&name(checked)?);
                let network = network.ok_or_else(|| not_found(&state, "network", checked))?;
                self.network_warnings(&state, network).await
            }
        };
        let networks = state.networks.iter().map(|(name, network)| wire::Network {
            vms: state
                .plugged_into(name)
                .filter(|vm| principal.sees(vm))
                .count() as u32,
            ..view(&state, name, network)
        });
        Ok(NetworkListReply {
            networks: networks.collect(),
            warnings,
        })
    }
}

fn view(state: &ClusterState, name: &Name, network: &Network) -> wire::Network {
    let elsewhere = network.elsewhere.iter();
    wire::Network {
        name: name.to_string(),
        bridge: network.bridge.clone(),
        vlan: network.vlan.map(u32::from),
        security: security::describe(&network.security),
        elsewhere: elsewhere
            .map(|(node, bridge)| (state.node_label(*node), bridge.clone()))
            .collect(),
        vms: 0,
    }
}

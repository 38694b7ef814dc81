//! Changes the nodes that a volume is attached to.

use std::collections::BTreeSet;

use cluster_model::replicated::command::VolumeChange;
use cluster_model::{ClusterState, Command, NodeId, NodeRole, Volume};
use proto::admin::{VolumeFilesRequest, VolumeSetRequest, VolumeView};
use tonic::{Code, Status};

use super::{AdminClient, forwarded, node_named, volume_named};
use crate::api::admin::error::{invalid, status};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::ChangeRequest;
use crate::api::admin::storage::trash::LISTING_TIMEOUT;
use crate::api::admin::{AdminService, views};

impl AdminService {
    pub(super) async fn set_nodes(
        &self,
        change: &ChangeRequest<'_>,
        (state, volume): (&ClusterState, &Volume),
        request: VolumeSetRequest,
    ) -> Result<VolumeView, Status> {
        let has_address =
            !request.url.is_empty() || !request.tls_ca.is_empty() || request.mount_in_clear;
        if has_address
            || request.credentials.is_some()
            || (request.all_nodes && !request.nodes.is_empty())
        {
            return Err(invalid(
                "specify either `nodes` or `all_nodes`, and change the address or the credentials separately",
            ));
        }
        let nodes = request
            .nodes
            .iter()
            .map(|name| Ok(node_named(state, name.trim())?.id));
        let nodes: BTreeSet<NodeId> = nodes.collect::<Result<_, Status>>()?;
        // A node gets the credentials or the key of a brokered volume only once it is attached, and then checks the label.
        for node in state.nodes.values() {
            let is_added =
                !volume.reaches(node.id) && (nodes.is_empty() || nodes.contains(&node.id));
            if is_added && node.role != NodeRole::Witness && !volume.kind().needs_broker() {
                let found = tokio::time::timeout(
                    LISTING_TIMEOUT,
                    self.find_on(change.principal, (state, volume), node.id),
                )
                .await;
                found
                    .unwrap_or_else(|_| Err(Status::unavailable("it does not answer")))
                    .map_err(|error| {
                        let message = format!(
                            "{} cannot use {}: {}",
                            node.name,
                            volume.name,
                            error.message()
                        );
                        status(Code::FailedPrecondition, "E-VOLUME", message)
                    })?;
            }
        }
        self.propose(
            change,
            Command::Volume {
                volume: volume.id,
                change: VolumeChange::SetNodes { nodes },
            },
        )
        .await?;
        let state = self.state();
        Ok(views::volume(&state, volume_named(&state, &request.name)?))
    }

    async fn find_on(
        &self,
        principal: &Principal,
        (state, volume): (&ClusterState, &Volume),
        node: NodeId,
    ) -> Result<(), Status> {
        let (here, me) = self.here()?;
        if node == me {
            return self.measure_here(state, volume, &[]).await.map(drop);
        }
        let channel = here
            .node_channel(node)
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let request = VolumeFilesRequest {
            name: volume.name.to_string(),
            measure: true,
            ..Default::default()
        };
        AdminClient::new(channel)
            .volume_files(forwarded(principal, request))
            .await
            .map(drop)
    }
}

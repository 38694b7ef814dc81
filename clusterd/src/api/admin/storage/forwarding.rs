//! Passes a call about a volume's files to a node that reaches the volume.

use cluster_model::{ClusterState, Volume};
use proto::admin::admin_client::AdminClient;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::images;
use crate::api::admin::BackendError;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::AdminService;

impl AdminService {
    /// Connects to the node that must answer instead of this one, where the volume's path may be empty or another
    /// directory. A volume whose nodes have all left the cluster is read here, as `volume add` would read it.
    pub(super) fn node_for_volume(
        &self,
        state: &ClusterState,
        volume: &Volume,
    ) -> Result<Option<AdminClient<Channel>>, Status> {
        if volume.nodes.is_empty() || volume.is_orphan(state) {
            return Ok(None);
        }
        let (node, me) = self.here()?;
        if volume.reaches(me) {
            return Ok(None);
        }
        let channel = node.node_channel(images::by(state, volume, me)?);
        let channel = channel.map_err(|error| BackendError::Failed(error.to_string()))?;
        Ok(Some(AdminClient::new(channel)))
    }
}

/// Wraps a message for another node, on behalf of its caller.
pub(super) fn forwarded<T>(principal: &Principal, message: T) -> Request<T> {
    let mut request = Request::new(message);
    principal.forward_credentials(request.metadata_mut());
    request
}

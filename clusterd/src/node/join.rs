//! Joins this node to an existing cluster.

use cluster_model::{ClusterInfo, NodeId};
use proto::token::JoinToken;

use super::run_to_completion;
use crate::member::{BEGIN_TIMEOUT, BeginError, NodeError, NodeHandle};
use crate::resources::trust;

impl NodeHandle {
    /// Joins the cluster that issued the join token `line`.
    pub async fn join(&self, line: &str) -> Result<(NodeId, ClusterInfo), BeginError> {
        let (node, line) = (self.clone(), line.to_owned());
        run_to_completion(async move { node.join_now(&line).await }).await
    }

    async fn join_now(&self, line: &str) -> Result<(NodeId, ClusterInfo), BeginError> {
        let token = JoinToken::parse(line).map_err(|error| BeginError::Token(error.to_string()))?;
        let _one = self.shared.initialization.lock().await;
        if let Some(member) = self.member() {
            return Err(BeginError::AlreadyMember {
                node: member.me.node,
            });
        }
        let config = &self.shared.config;
        if token.node != config.name.as_str() {
            return Err(BeginError::Token(format!(
                "the join token is for a node named {}, but this node is {}; start it with --name {}, or create a token for {}: clusterctl node add {}",
                token.node, config.name, token.node, config.name, config.name
            )));
        }
        let cert_store = &self.shared.cert_store;
        let (node, certificates) =
            trust::ask_to_join(&self.shared.dialer, cert_store, &token, &config.advertise)
                .await
                .map_err(|why| BeginError::Refused { why })?;
        cert_store.install(certificates).map_err(NodeError::from)?;
        let member = self.become_member(self.identity(node)).await?;
        let mut state = member.log.raft.state();
        let there =
            state.wait_for(|state| state.cluster.is_some() && state.nodes.contains_key(&node));
        let no_log = || BeginError::NoLog {
            address: config.advertise.clone(),
        };
        let state = tokio::time::timeout(BEGIN_TIMEOUT, there)
            .await
            .map_err(|_| no_log())?
            .map_err(|_| no_log())?
            .clone();
        let cluster = state.cluster.clone().ok_or_else(no_log)?;
        Ok((node, cluster))
    }
}

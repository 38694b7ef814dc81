//! API calls that report the nodes' format levels and finalize an upgrade.

use cluster_model::Command;
use proto::admin::{NodeLevels, UpgradeFinalizeRequest, UpgradeStatusReply, UpgradeStatusRequest};
use tonic::{Code, Status};

use crate::api::admin::error::status;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, parse_change};
use crate::api::admin::views;

impl AdminService {
    async fn levels(&self) -> Result<UpgradeStatusReply, Status> {
        let (state, soft) = (self.cluster_state()?, self.backend.soft_of(&[]).await);
        let is_suspect = |node| soft.nodes.get(&node).is_some_and(|known| known.suspect);
        let nodes = state.nodes.values().map(|node| NodeLevels {
            node: node.name.to_string(),
            version: node.facts.version.clone(),
            oldest: node.facts.levels.oldest,
            newest: node.facts.levels.newest,
            state: views::state_in(&state, node, is_suspect(node.id)).into(),
        });
        Ok(UpgradeStatusReply {
            level: state.level,
            common: state.common_level(),
            nodes: nodes.collect(),
        })
    }

    pub(in crate::api::admin) async fn upgrade_status(
        &self,
        _: &Principal,
        _: UpgradeStatusRequest,
    ) -> Result<UpgradeStatusReply, Status> {
        self.levels().await
    }

    pub(in crate::api::admin) async fn upgrade_finalize(
        &self,
        principal: &Principal,
        request: UpgradeFinalizeRequest,
    ) -> Result<UpgradeStatusReply, Status> {
        let change = parse_change(principal, request.change)?;
        if self.answered(&change)?.is_some() {
            return self.levels().await;
        }
        let state = self.cluster_state()?;
        let common = state.common_level();
        if common <= state.level {
            let behind: Vec<&str> = state
                .behind(state.level + 1)
                .map(|node| node.name.as_str())
                .collect();
            return Err(status(
                Code::FailedPrecondition,
                "E-LEVEL",
                format!(
                    "there is nothing to finalize: the highest level supported by {} is {}, which the cluster already uses",
                    behind.join(", "),
                    state.level
                ),
            ));
        }
        // Raise one level at a time, so that every node can read each entry.
        for to in state.level + 1..=common {
            let raise = Command::RaiseLevel { to };
            if to == common {
                self.propose(&change, raise).await?
            } else {
                self.propose_part(&change, &to.to_string(), raise).await?
            };
        }
        self.levels().await
    }
}

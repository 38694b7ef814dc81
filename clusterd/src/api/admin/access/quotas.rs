//! The `Quotas` gRPC service, which sets and lists the quotas of tags and the lists of teams.

mod team_lists;

use std::sync::Arc;

use cluster_model::Command;
use cluster_model::replicated::state::Quota;
use proto::admin as wire;
use proto::admin::quotas_server::{Quotas, QuotasServer};
use proto::admin::{
    Done, QuotaListReply, QuotaListRequest, QuotaSetRequest, QuotaView, TeamListReply,
    TeamListRequest, TeamSetRequest,
};
use tonic::Status;

use crate::api::admin::NodeBackend;
use crate::api::admin::error::name;
use crate::api::admin::pipeline::{Update, grpc_service};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, parse_change};
use crate::member::NodeHandle;

pub(in crate::api::admin) fn service(node: &NodeHandle) -> QuotasServer<QuotasService> {
    let backend = Arc::new(NodeBackend::new(node.clone()));
    let admin = AdminService::new(backend);
    QuotasServer::new(QuotasService { admin })
}

pub(in crate::api::admin) struct QuotasService {
    admin: AdminService,
}

grpc_service! {
    impl Quotas for QuotasService via admin;
    unary {
        quota_set(QuotaSetRequest) -> Done;
        quota_list(QuotaListRequest) -> QuotaListReply;
        team_set(TeamSetRequest) -> Done;
        team_list(TeamListRequest) -> TeamListReply;
    }
}

impl QuotasService {
    async fn quota_set(
        &self,
        principal: &Principal,
        request: QuotaSetRequest,
    ) -> Result<Done, Status> {
        let update = Update::of(request.change.as_ref());
        let change = parse_change(principal, request.change)?;
        let (state, tag) = (
            self.admin.state_for_update(&change).await?,
            name(&request.tag)?,
        );
        let stored = state.quotas.get(&tag).map(view);
        let quota = request
            .quota
            .map(|it| update.apply(it, stored))
            .transpose()?;
        let quota = quota.map(|quota| Quota {
            vcpus: quota.vcpus,
            memory_mib: quota.memory_mib,
            storage_bytes: quota.storage_bytes,
            // The log rejects a value that is out of range.
            priority_max: (quota.priority_max).map(|max| max.try_into().unwrap_or(u16::MAX)),
        });
        let (index, _) = self
            .admin
            .propose(&change, Command::SetQuota { tag, quota })
            .await?;
        Ok(Done { log_index: index.0 })
    }

    async fn quota_list(
        &self,
        principal: &Principal,
        _: QuotaListRequest,
    ) -> Result<QuotaListReply, Status> {
        let state = self.admin.cluster_state()?;
        let mut usage = state.quota_usage();
        usage.retain(|tag, _| principal.narrowed_to().is_none_or(|own| own.contains(tag)));
        let quotas = usage.iter().map(|(tag, used)| QuotaView {
            tag: tag.to_string(),
            quota: state.quotas.get(tag).map(view),
            used_vcpus: used.vcpus,
            used_memory_mib: used.memory_mib,
            used_storage_bytes: used.storage_bytes,
        });
        Ok(QuotaListReply {
            quotas: quotas.collect(),
        })
    }
}

fn view(quota: &Quota) -> wire::Quota {
    wire::Quota {
        vcpus: quota.vcpus,
        memory_mib: quota.memory_mib,
        storage_bytes: quota.storage_bytes,
        priority_max: quota.priority_max.map(u32::from),
    }
}

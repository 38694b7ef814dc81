//! The `Monitoring` gRPC service, which merges the load histories of all nodes.

use std::sync::Arc;
use std::time::Duration;

use cluster_model::{Liveness, NodeId, NodeRole};
use proto::admin::monitoring_client::MonitoringClient;
use proto::admin::monitoring_server::{Monitoring, MonitoringServer};
use proto::admin::{LoadSample, VmLoadReply, VmLoadRequest};
use tonic::metadata::MetadataValue;
use tonic::service::Routes;
use tonic::{Request, Status};

use super::error::invalid;
use super::pipeline::grpc_service;
use super::service::vm_named;
use super::{AdminService, NodeBackend, Principal};
use crate::load::{self, LoadHistory, Sample};
use crate::member::NodeHandle;

/// A slower node is left out, so that one failed host does not block every graph.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds the service, and starts the task that samples this node's VMs.
pub(super) fn serve(node: &NodeHandle, routes: Routes) -> Routes {
    let history = LoadHistory::default();
    node.spawn(load::record(node.clone(), history.clone()));
    routes.add_service(MonitoringServer::new(MonitoringService {
        admin: AdminService::new(Arc::new(NodeBackend::new(node.clone()))),
        node: node.clone(),
        history,
    }))
}

struct MonitoringService {
    admin: AdminService,
    node: NodeHandle,
    history: LoadHistory,
}

grpc_service! {
    impl Monitoring for MonitoringService via admin;
    unary {
        vm_load(VmLoadRequest) -> VmLoadReply;
    }
}

impl MonitoringService {
    async fn vm_load(
        &self,
        principal: &Principal,
        request: VmLoadRequest,
    ) -> Result<VmLoadReply, Status> {
        let mut reply = self.local_load(principal, &request)?;
        let mut missing = Vec::new();
        if !request.local_only {
            let asked = self.other_nodes().into_iter().map(|(node, name)| {
                let samples = self.load_on(node, principal, &request);
                async move { samples.await.ok_or(name) }
            });
            for samples in futures::future::join_all(asked).await {
                match samples {
                    Ok(samples) => reply.samples.extend(samples),
                    Err(name) => missing.push(name),
                }
            }
            reply.samples.sort_by_key(|sample| sample.at_ms);
        }
        if !missing.is_empty() {
            let nodes = missing.join(", ");
            let warning = format!("the history may be incomplete: {nodes} did not answer");
            principal.warning.get_or_init(|| warning);
        }
        Ok(reply)
    }

    fn local_load(
        &self,
        principal: &Principal,
        request: &VmLoadRequest,
    ) -> Result<VmLoadReply, Status> {
        let vm = vm_named(principal, &*self.admin.cluster_state()?, &request.name)?.id;
        let range_s = match request.range_s {
            0 => load::FINE.range_s,
            range_s => range_s,
        };
        let resolution = load::resolution(range_s).ok_or_else(|| {
            let most = load::COARSE.range_s;
            invalid(format!("range_s: the load history covers {most} s at most"))
        })?;
        let now_ms = self.node.clock().wall_ms();
        let after_ms = now_ms.saturating_sub(u64::from(range_s) * 1_000);
        let samples = self.history.samples(vm, resolution, after_ms).into_iter();
        let node = self.node.name();
        Ok(VmLoadReply {
            samples: samples.map(|sample| view(&sample, node.as_str())).collect(),
            step_s: resolution.step_s,
        })
    }

    /// The other nodes that may have samples and should be able to answer, with their names.
    fn other_nodes(&self) -> Vec<(NodeId, String)> {
        let (state, me) = (self.node.state(), self.node.member().map(|it| it.me.node));
        let others = state.nodes.values().filter(|node| {
            Some(node.id) != me && node.role != NodeRole::Witness && node.liveness == Liveness::Up
        });
        others.map(|it| (it.id, it.name.to_string())).collect()
    }

    async fn load_on(
        &self,
        node: NodeId,
        principal: &Principal,
        request: &VmLoadRequest,
    ) -> Option<Vec<LoadSample>> {
        let mut request = Request::new(VmLoadRequest {
            local_only: true,
            ..request.clone()
        });
        let metadata = request.metadata_mut();
        principal.forward_credentials(metadata);
        // This node has already confirmed the read, if the caller wanted that.
        metadata.insert(proto::confirm::STALE_OK, MetadataValue::from_static("1"));
        let mut client = MonitoringClient::new(self.node.node_channel(node).ok()?);
        let reply = tokio::time::timeout(NODE_TIMEOUT, client.vm_load(request)).await;
        Some(reply.ok()?.ok()?.into_inner().samples)
    }
}

fn view(sample: &Sample, node: &str) -> LoadSample {
    let [cpu, memory, read, written, received, sent] = sample.values;
    LoadSample {
        at_ms: sample.at_ms,
        node: node.to_owned(),
        cpu_load: (f64::from(cpu) * 1e4).round() / 1e4,
        memory_bytes: memory as u64,
        disk_read_bytes_s: read as u64,
        disk_written_bytes_s: written as u64,
        network_received_bytes_s: received as u64,
        network_sent_bytes_s: sent as u64,
    }
}

//! The `History` and `Monitoring` gRPC services, which report the recorded resource usage.

use std::sync::Arc;

use cluster_model::NodeId;
use proto::admin::history_server::{History, HistoryServer};
use proto::admin::monitoring_server::{Monitoring, MonitoringServer};
use proto::admin::{
    LoadSample, NodeHistoryReply, NodeHistoryRequest, NodeSample, VmHistoryReply, VmHistoryRequest,
    VmLoadReply, VmLoadRequest, VmSample, VolumeHistoryReply, VolumeHistoryRequest, VolumeSample,
};
use tonic::Status;
use tonic::service::Routes;

use super::error::invalid;
use super::pipeline::grpc_service;
use super::service::{node_named, vm_named, volume_named};
use super::{AdminService, BackendError, NodeBackend, Principal};
use crate::member::NodeHandle;
use crate::tasks::history::query::{self, Found};
use crate::tasks::history::track::{Point, Subject, Tier};
use crate::tasks::history::{self, replication};

/// A warning names at most this many nodes.
const NAMED_NODES_MAX: usize = 8;

/// Adds the services, and starts the task that records the history.
pub(super) fn serve(node: &NodeHandle, routes: Routes) -> Routes {
    let history = history::History::default();
    node.spawn(history::run(node.clone(), history.clone()));
    let service = HistoryService {
        admin: AdminService::new(Arc::new(NodeBackend::new(node.clone()))),
        node: node.clone(),
        history: history.clone(),
    };
    let released = MonitoringService {
        admin: service.admin.clone(),
        history: service.clone(),
    };
    routes
        .add_service(HistoryServer::new(service))
        .add_service(MonitoringServer::new(released))
        .add_service(replication::service(node.clone(), history))
}

#[derive(Clone)]
struct HistoryService {
    admin: AdminService,
    node: NodeHandle,
    history: history::History,
}

grpc_service! {
    impl History for HistoryService via admin;
    unary {
        vm_history(VmHistoryRequest) -> VmHistoryReply;
        node_history(NodeHistoryRequest) -> NodeHistoryReply;
        volume_history(VolumeHistoryRequest) -> VolumeHistoryReply;
    }
}

impl HistoryService {
    async fn vm_history(
        &self,
        principal: &Principal,
        request: VmHistoryRequest,
    ) -> Result<VmHistoryReply, Status> {
        let state = self.admin.cluster_state()?;
        let vm = Subject::Vm(vm_named(principal, &state, &request.name)?.id);
        let (found, step_s) = self.find(principal, vm, request.range_s, true).await?;
        let samples = found.combined().into_iter();
        let samples = samples.map(|(node, point)| vm_sample(state.node_label(node), &point));
        Ok(VmHistoryReply {
            samples: samples.collect(),
            step_s,
        })
    }

    async fn node_history(
        &self,
        principal: &Principal,
        request: NodeHistoryRequest,
    ) -> Result<NodeHistoryReply, Status> {
        let node = Subject::Node(node_named(&*self.admin.cluster_state()?, &request.name)?.id);
        let (found, step_s) = self.find(principal, node, request.range_s, true).await?;
        let samples = found.combined().into_iter();
        Ok(NodeHistoryReply {
            samples: samples.map(|(_, point)| node_sample(&point)).collect(),
            step_s,
        })
    }

    async fn volume_history(
        &self,
        principal: &Principal,
        request: VolumeHistoryRequest,
    ) -> Result<VolumeHistoryReply, Status> {
        let id = volume_named(&*self.admin.cluster_state()?, &request.name)?.id;
        let volume = Subject::Volume(id);
        let (found, step_s) = self.find(principal, volume, request.range_s, true).await?;
        let samples = found.combined().into_iter();
        Ok(VolumeHistoryReply {
            samples: samples.map(|(_, point)| volume_sample(&point)).collect(),
            step_s,
        })
    }

    /// Returns a subject's points and the interval between them, and warns of nodes that did not answer.
    async fn find(
        &self,
        principal: &Principal,
        subject: Subject,
        range_s: u32,
        everywhere: bool,
    ) -> Result<(Found, u32), Status> {
        let range_s = match range_s {
            0 => Tier::Hour.range_s(),
            range_s => range_s,
        };
        let tier = Tier::covering(range_s)
            .ok_or_else(|| invalid("range_s: the history covers 31 days at most"))?;
        let member = self.node.member().ok_or(BackendError::NoCluster)?;
        let wanted = (subject, tier, range_s);
        let found = query::collect(&member, &self.history, wanted, everywhere).await;
        if !found.silent.is_empty() {
            let (state, silent) = (member.state(), found.silent.iter().take(NAMED_NODES_MAX));
            let nodes = Vec::from_iter(silent.map(|it| state.node_label(*it))).join(", ");
            let warning = format!("the history may be incomplete: {nodes} did not answer");
            principal.warning.get_or_init(|| warning);
        }
        Ok((found, tier.step_s()))
    }
}

struct MonitoringService {
    admin: AdminService,
    history: HistoryService,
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
        let state = self.admin.cluster_state()?;
        let vm = Subject::Vm(vm_named(principal, &state, &request.name)?.id);
        let most = Tier::Day.range_s();
        if request.range_s > most {
            let message = format!("range_s: the load history covers {most} s at most");
            return Err(invalid(message));
        }
        let everywhere = !request.local_only;
        let finding = self
            .history
            .find(principal, vm, request.range_s, everywhere);
        let (found, step_s) = finding.await?;
        let me: Option<NodeId> = self.history.node.member().map(|it| it.me.node);
        let points = found.by_source().into_iter();
        let points = points.filter(|(node, _)| everywhere || Some(*node) == me);
        let samples = points.map(|(node, point)| vm_sample(state.node_label(node), &point));
        Ok(VmLoadReply {
            samples: samples.map(load_sample).collect(),
            step_s,
        })
    }
}

fn rounded(value: f32) -> f64 {
    (f64::from(value) * 1e4).round() / 1e4
}

fn at_ms(point: &Point) -> u64 {
    u64::from(point.at_s) * 1_000
}

fn vm_sample(node: String, point: &Point) -> VmSample {
    let [running, waiting, memory, read, written, received, sent, _] = point.values;
    VmSample {
        at_ms: at_ms(point),
        node,
        cpu_use: rounded(running),
        cpu_wait: rounded(waiting),
        memory_bytes: memory as u64,
        disk_read_bytes_s: read as u64,
        disk_written_bytes_s: written as u64,
        network_received_bytes_s: received as u64,
        network_sent_bytes_s: sent as u64,
    }
}

fn load_sample(sample: VmSample) -> LoadSample {
    LoadSample {
        at_ms: sample.at_ms,
        node: sample.node,
        cpu_load: sample.cpu_use,
        memory_bytes: sample.memory_bytes,
        disk_read_bytes_s: sample.disk_read_bytes_s,
        disk_written_bytes_s: sample.disk_written_bytes_s,
        network_received_bytes_s: sample.network_received_bytes_s,
        network_sent_bytes_s: sample.network_sent_bytes_s,
    }
}

fn node_sample(point: &Point) -> NodeSample {
    let [running, waiting, used, total, received, sent, ..] = point.values;
    NodeSample {
        at_ms: at_ms(point),
        cpu_use: rounded(running),
        cpu_wait: rounded(waiting),
        memory_used_bytes: used as u64,
        memory_total_bytes: total as u64,
        network_received_bytes_s: received as u64,
        network_sent_bytes_s: sent as u64,
    }
}

fn volume_sample(point: &Point) -> VolumeSample {
    let [size, used, read, reads, read_us, written, writes, write_us] = point.values;
    let latency = |us: f32, requests: f32| (requests > 0.0).then(|| (us / requests).round() as u64);
    VolumeSample {
        at_ms: at_ms(point),
        size_bytes: size as u64,
        used_bytes: used as u64,
        read_bytes_s: read as u64,
        written_bytes_s: written as u64,
        read_iops: rounded(reads),
        write_iops: rounded(writes),
        read_latency_us: latency(read_us, reads),
        write_latency_us: latency(write_us, writes),
    }
}

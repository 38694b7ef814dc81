//! Converts the CPU and memory options of VMs, and admits the growth of running ones.

use cluster_model::replicated::state::{Compute, Node};
use cluster_model::{ClusterState, Command, LogIndex};
use proto::admin as wire;
use tonic::{Code, Status};

use crate::api::admin::error::status;
use crate::api::admin::service::{AdminService, ChangeRequest};

/// Treats 0 as unset, so that a client can restore a default.
pub(super) fn parse(compute: Option<wire::Compute>) -> Compute {
    let compute = compute.unwrap_or_default();
    let set = |value: Option<u32>| value.filter(|value| *value != 0);
    Compute {
        max_vcpus: set(compute.max_vcpus),
        max_memory_mib: compute.max_memory_mib.filter(|mib| *mib != 0),
        sockets: set(compute.sockets),
        cores: set(compute.cores),
        threads: set(compute.threads),
        numa_nodes: set(compute.numa_nodes),
        huge_page_mib: set(compute.huge_page_mib),
        cpu_weight: set(compute.cpu_weight),
    }
}

pub(in crate::api::admin) fn huge_page_pools(
    state: &ClusterState,
    node: &Node,
) -> Vec<wire::HugePagePool> {
    let committed = state.huge_pages_committed(node.id).by_size();
    let pools = node.facts.huge_pages().by_size().into_iter().zip(committed);
    let pools = pools.map(
        |((page_mib, total_mib), (_, committed_mib))| wire::HugePagePool {
            page_mib,
            total_mib,
            committed_mib,
        },
    );
    pools.filter(|pool| pool.total_mib != 0).collect()
}

impl AdminService {
    /// Applies admission control to a [`Command::DefineVm`], and refuses to add memory on a host that is short of it.
    pub(in crate::api::admin) async fn admit_definition(
        &self,
        change: &ChangeRequest<'_>,
        command: &Command,
    ) -> Result<(), Status> {
        let state = self.cluster_state()?;
        let next = LogIndex(state.applied.0 + 1);
        if let Command::DefineVm {
            vm,
            name,
            spec,
            disks,
            ..
        } = command
            && state.settings.memory_overcommit_percent > 100
            && let Ok(after) = state.redefinition(next, *vm, name, (spec, disks))
            && (state.vms.get(vm)).is_some_and(|it| it.hotplug.added != after.hotplug.added)
            && let Some(why) = self
                .backend
                .observed()
                .await?
                .growth_obstacle(&state, &after)
        {
            return Err(status(Code::ResourceExhausted, "E-ROOM", why));
        }
        self.admit(change, std::slice::from_ref(command)).await
    }
}

//! Reports the guests' CPU, previews changes of hosts, and checks CPU flags.

use std::collections::BTreeMap;

use cluster_model::cluster::cpu_report::{self, CpuGroup, cpu_groups};
use cluster_model::{QemuFacts, VmSpec};
use proto::admin::{CpuGroupView, CpuHostView, CpuReportReply, CpuReportRequest};
use tonic::Status;

use crate::api::admin::error::{invalid, name, not_found};
use crate::api::admin::principal::Principal;
use crate::api::admin::service::AdminService;

/// One description for each kind of hardware is enough.
const ADDED_MAX: usize = 16;
/// Twice the size that a node can register.
const DESCRIPTION_BYTES_MAX: usize = 64 << 10;
/// The VM names listed for each host, which bounds the reply of a large cluster.
const NAMED_VMS_MAX: usize = 100;

impl AdminService {
    /// Refuses CPU flags that would have no effect, such as a misspelled one.
    pub(in crate::api::admin) fn check_cpu_flags(&self, spec: &VmSpec) -> Result<(), Status> {
        let Some(pc) = spec.boot.pc() else {
            return Ok(());
        };
        let state = self.cluster_state()?;
        cpu_report::check_cpu_flags(&state, pc.cpu.as_deref(), &pc.cpu_flags)
            .map_err(|error| invalid(error.to_string()))
    }

    pub(in crate::api::admin) async fn cpu_report(
        &self,
        _: &Principal,
        request: CpuReportRequest,
    ) -> Result<CpuReportReply, Status> {
        if request.with_hosts.len() > ADDED_MAX {
            return Err(invalid(format!(
                "a preview can add at most {ADDED_MAX} hosts"
            )));
        }
        let added = request.with_hosts.iter().zip(1..).map(|(text, number)| {
            let facts = parse_host(text).ok_or_else(|| invalid(format!(
                "the description of new host {number} is invalid; create it on that host with Baton 0.2.0 or later: vmm --qemu-facts qemu-system-x86_64 kvm"
            )))?;
            Ok((format!("new host {number}"), facts))
        });
        let added = added.collect::<Result<Vec<_>, Status>>()?;
        let state = self.cluster_state()?;
        let may_emulate = !state.scheduling.uses_kvm || state.settings.allow_emulation;
        let (added, refused): (BTreeMap<_, _>, _) = added
            .into_iter()
            .partition(|(_, facts)| facts.qemu.kvm || may_emulate);
        let removed = request.without_nodes.iter().map(|node| {
            let known = state.node_named(&name(node)?);
            Ok(known.ok_or_else(|| not_found(&state, "node", node))?.id)
        });
        let removed = removed.collect::<Result<_, Status>>()?;
        let groups = self
            .plan(move |state| cpu_groups(state, &added, &removed))
            .await?;
        let without_kvm = state.nodes.values().filter(|node| state.lacks_kvm(node));
        Ok(CpuReportReply {
            groups: groups.into_iter().map(view).collect(),
            nodes_without_kvm: without_kvm
                .map(|node| node.name.to_string())
                .chain(refused.into_keys())
                .collect(),
        })
    }
}

fn parse_host(text: &str) -> Option<QemuFacts> {
    if text.len() > DESCRIPTION_BYTES_MAX {
        return None;
    }
    let facts: QemuFacts = serde_json::from_str(text).ok()?;
    facts
        .hardware
        .cpu_catalog
        .as_ref()?
        .is_well_formed()
        .then_some(facts)
}

fn view(group: CpuGroup) -> CpuGroupView {
    let hosts = group.hosts.into_iter().map(|host| CpuHostView {
        name: host.name,
        model: host.model,
        level: host.level,
        nested: host.nested,
        lacks: host.lacks,
        blocked_vm_count: u32::try_from(host.blocked_vms.len()).unwrap_or(u32::MAX),
        blocked_vms: host.blocked_vms.into_iter().take(NAMED_VMS_MAX).collect(),
    });
    CpuGroupView {
        vendor: group.vendor.to_owned(),
        kvm: group.kvm,
        baseline: group.baseline,
        model: group.model,
        added: group.extras.flags.into_iter().collect(),
        removed: group.extras.disabled.into_iter().collect(),
        phys_bits: group.extras.phys_bits.into(),
        level: group.level,
        gained: group.gained,
        lost: group.lost,
        pin: group.pin,
        models: group.models,
        hosts: hosts.collect(),
    }
}

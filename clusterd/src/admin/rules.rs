//! API calls for placement rules: affinity, anti-affinity, and possible and preferred owners.

use std::collections::BTreeSet;

use cluster_model::{ClusterState, Command, NodeId, Rule, VmId};
use proto::admin::{self as wire, Done, RuleKind, RuleListReply, RuleListRequest, RuleSetRequest};
use tonic::Status;

use super::error::invalid;
use super::principal::Principal;
use super::service::{AdminService, asked, name, node_named, vm_named};

/// Machines and nodes that one rule names at most.
const NAMED_MAX: usize = 1_000;

impl AdminService {
    pub(super) async fn rule_set(
        &self,
        principal: &Principal,
        request: RuleSetRequest,
    ) -> Result<Done, Status> {
        let change = asked(principal, request.change)?;
        let written = request.rule.unwrap_or_default();
        let command = Command::SetRule {
            name: name(&written.name)?,
            rule: match request.remove {
                true => None,
                false => Some(parse(principal, &*self.cluster_state()?, &written)?),
            },
        };
        let (index, _) = self.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(super) async fn rule_list(
        &self,
        _: &Principal,
        _: RuleListRequest,
    ) -> Result<RuleListReply, Status> {
        let state = self.cluster_state()?;
        let rules = state.rules.iter().map(|(name, rule)| {
            let vms = |vms: &BTreeSet<VmId>| vms.iter().map(|vm| state.vm_label(*vm)).collect();
            let nodes = |nodes: &BTreeSet<NodeId>| {
                let labels = nodes.iter().map(|node| state.node_label(*node));
                labels.collect()
            };
            let one = |vm: &VmId| vec![state.vm_label(*vm)];
            let (kind, vms, nodes) = match rule {
                Rule::Affinity { vms: all } => (RuleKind::Affinity, vms(all), Vec::new()),
                Rule::AntiAffinity { vms: all } => (RuleKind::AntiAffinity, vms(all), Vec::new()),
                Rule::PossibleOwners { vm, nodes: on } => {
                    (RuleKind::PossibleOwners, one(vm), nodes(on))
                }
                Rule::PreferredOwners { vm, nodes: on } => {
                    (RuleKind::PreferredOwners, one(vm), nodes(on))
                }
            };
            wire::Rule {
                name: name.to_string(),
                kind: kind.into(),
                vms,
                nodes,
            }
        });
        Ok(RuleListReply {
            rules: rules.collect(),
        })
    }
}

/// A rule as people write it, with names, into the log's, with numbers.
fn parse(principal: &Principal, state: &ClusterState, rule: &wire::Rule) -> Result<Rule, Status> {
    if rule.vms.len() + rule.nodes.len() > NAMED_MAX {
        return Err(invalid(format!(
            "a rule can name at most {NAMED_MAX} VMs and nodes"
        )));
    }
    let vms: Result<BTreeSet<VmId>, Status> = rule
        .vms
        .iter()
        .map(|vm| Ok(vm_named(principal, state, vm)?.id))
        .collect();
    let nodes: Result<BTreeSet<NodeId>, Status> = rule
        .nodes
        .iter()
        .map(|node| Ok(node_named(state, node)?.id))
        .collect();
    let (vms, nodes) = (vms?, nodes?);
    let several = |vms: BTreeSet<VmId>| match vms.len() {
        ..2 => Err(invalid("an affinity rule needs at least two VMs: --vm a,b")),
        _ => Ok(vms),
    };
    let owned = || match (vms.first(), nodes.is_empty()) {
        (None, _) => Err(invalid("the rule needs a VM: --vm NAME")),
        (_, true) => Err(invalid("the rule needs a node: --node NAME")),
        (Some(vm), false) => Ok((*vm, nodes.clone())),
    };
    match rule.kind() {
        RuleKind::Affinity => several(vms).map(|vms| Rule::Affinity { vms }),
        RuleKind::AntiAffinity => several(vms).map(|vms| Rule::AntiAffinity { vms }),
        RuleKind::PossibleOwners => owned().map(|(vm, nodes)| Rule::PossibleOwners { vm, nodes }),
        RuleKind::PreferredOwners => owned().map(|(vm, nodes)| Rule::PreferredOwners { vm, nodes }),
        RuleKind::Unknown => Err(invalid(
            "kind: expected affinity, anti-affinity, possible-owners or preferred-owners",
        )),
    }
}

//! API calls for placement rules: affinity, anti-affinity, and possible and preferred owners.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::replicated::limits::check_labels;
use cluster_model::scheduling::rules::{check_conflicts, violations};
use cluster_model::{ClusterState, Command, GeneralRule, Name, NodeId, Rule, RuleEffect, VmId};
use proto::admin as wire;
use proto::admin::{Done, RuleKind, RuleListReply, RuleListRequest, RuleSetRequest};
use tonic::{Code, Status};

use crate::api::admin::access::visibility;
use crate::api::admin::error::{invalid, status};
use crate::api::admin::pipeline::Update;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, name, node_named, parse_change, vm_named};

/// The VMs, tags, nodes and labels that one rule names at most.
const NAMED_MAX: usize = 1_000;
/// The violations that are listed for one rule.
const VIOLATIONS_MAX: usize = 16;

impl AdminService {
    pub(in crate::api::admin) async fn rule_set(
        &self,
        principal: &Principal,
        request: RuleSetRequest,
    ) -> Result<Done, Status> {
        let update = Update::of(request.change.as_ref());
        let change = parse_change(principal, request.change)?;
        if let Some((index, _)) = self.answered(&change)? {
            return Ok(Done { log_index: index.0 });
        }
        let written = request.rule.unwrap_or_default();
        let name = name(&written.name)?;
        let rule = if request.remove {
            None
        } else {
            let state = self.state_for_update(&change).await?;
            let written = update.apply(written, stored(&state, &name))?;
            Some(parse(principal, &state, &written)?)
        };
        let command = match (name.clone(), rule.clone()) {
            (name, Some(rule)) if request.create_only => {
                let command = cluster_model::ConditionalCommand::AddRule { name, rule };
                self.creation(&change, command)?
            }
            (name, rule) => Command::SetRule { name, rule },
        };
        if let Some(rule) = rule {
            let checked = self
                .plan(move |state| check_conflicts(state, &name, &rule))
                .await?;
            checked.map_err(|conflict| {
                status(Code::FailedPrecondition, "E-RULE", conflict.to_string())
            })?;
            self.admit(&change, std::slice::from_ref(&command)).await?;
        }
        let (index, _) = self.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(in crate::api::admin) async fn rule_list(
        &self,
        principal: &Principal,
        _: RuleListRequest,
    ) -> Result<RuleListReply, Status> {
        let principal = principal.clone();
        self.plan(move |state| {
            let sees = |vm: &VmId| principal.sees_records_of(state.vms.get(vm));
            let tags = visibility::tags_in_scope(&principal, state);
            let mut rules: BTreeMap<&Name, wire::Rule> = state
                .rules
                .iter()
                .filter(|(_, rule)| tags.as_ref().is_none_or(|tags| applies(rule, tags, sees)))
                .map(|(name, rule)| (name, view(state, name, rule, sees)))
                .collect();
            let visible = violations(state).into_iter();
            for violation in visible.filter(|it| it.vms.iter().all(|(vm, _)| sees(vm))) {
                if let Some(rule) = rules
                    .get_mut(&violation.rule)
                    .filter(|rule| rule.violations.len() < VIOLATIONS_MAX)
                {
                    rule.violations.push(violation.describe(state));
                }
            }
            RuleListReply {
                rules: rules.into_values().collect(),
            }
        })
        .await
    }
}

/// Whether a rule names one of these tags or VMs.
fn applies(rule: &Rule, tags: &BTreeSet<Name>, sees: impl Fn(&VmId) -> bool) -> bool {
    let terms = rule.terms();
    !terms.tags.is_disjoint(tags) || terms.named_vms().any(|vm| sees(&vm))
}

fn view(
    state: &ClusterState,
    name: &Name,
    rule: &Rule,
    sees: impl Fn(&VmId) -> bool,
) -> wire::Rule {
    let terms = rule.terms();
    let kind = match terms.effect {
        RuleEffect::Affinity => RuleKind::Affinity,
        RuleEffect::AntiAffinity | RuleEffect::DomainAntiAffinity => RuleKind::AntiAffinity,
        RuleEffect::Nodes if terms.soft => RuleKind::PreferredOwners,
        RuleEffect::Nodes => RuleKind::PossibleOwners,
    };
    wire::Rule {
        name: name.to_string(),
        kind: kind.into(),
        vms: terms
            .named_vms()
            .filter(sees)
            .map(|vm| member_label(state, vm))
            .collect(),
        nodes: terms
            .nodes
            .iter()
            .map(|node| state.node_label(*node))
            .collect(),
        soft: terms.soft,
        tags: terms.tags.iter().map(Name::to_string).collect(),
        labels: terms.labels.clone(),
        by_domain: terms.effect == RuleEffect::DomainAntiAffinity,
        violations: Vec::new(),
    }
}

/// The values that a request keeps if it omits them.
fn stored(state: &ClusterState, name: &Name) -> Option<wire::Rule> {
    let mut rule = view(state, name, state.rules.get(name)?, |_| true);
    // A rule still lists the nodes that were removed, which a request cannot name.
    rule.nodes.retain(|node| node_named(state, node).is_ok());
    // The kind already says so, and `possible-owners` must make the rule a requirement.
    rule.soft &= rule.kind() != RuleKind::PreferredOwners;
    Some(rule)
}

/// The label of an absent VM is no valid name, because another VM may have taken its name.
fn member_label(state: &ClusterState, vm: VmId) -> String {
    let name = state.member_name(vm);
    match state.vms.get(&vm) {
        Some(_) => name,
        None => format!("{name} (absent)"),
    }
}

/// Resolves the names of a written rule.
fn parse(principal: &Principal, state: &ClusterState, rule: &wire::Rule) -> Result<Rule, Status> {
    if rule.vms.len() + rule.tags.len() + rule.nodes.len() + rule.labels.len() > NAMED_MAX {
        return Err(invalid(format!(
            "a rule can name at most {NAMED_MAX} VMs and nodes"
        )));
    }
    // A client that changes a rule sends back the labels of its absent VMs.
    let before = state.rules.get(&name(&rule.name)?).into_iter();
    let before = before.flat_map(|it| it.terms().named_vms());
    let absent: Vec<VmId> = before.filter(|vm| !state.vms.contains_key(vm)).collect();
    let mut vms = BTreeSet::new();
    for text in &rule.vms {
        let labeled = absent
            .iter()
            .filter(|vm| member_label(state, **vm) == *text);
        match labeled.copied().collect::<Vec<_>>() {
            found if found.is_empty() => vms.extend([vm_named(principal, state, text)?.id]),
            found => vms.extend(found),
        }
    }
    let nodes: Result<BTreeSet<NodeId>, Status> = rule
        .nodes
        .iter()
        .map(|node| Ok(node_named(state, node)?.id))
        .collect();
    let tags: Result<BTreeSet<Name>, Status> = rule.tags.iter().map(|tag| name(tag)).collect();
    let (mut nodes, tags) = (nodes?, tags?);
    check_labels(&rule.labels).map_err(|error| invalid(error.to_string()))?;
    let effect = match (rule.kind(), rule.by_domain) {
        (RuleKind::Unknown, _) => {
            return Err(invalid(
                "kind: expected affinity, anti-affinity, possible-owners or preferred-owners",
            ));
        }
        (RuleKind::AntiAffinity, true) => RuleEffect::DomainAntiAffinity,
        (_, true) => return Err(invalid("--by-domain is for anti-affinity rules")),
        (RuleKind::AntiAffinity, _) => RuleEffect::AntiAffinity,
        (RuleKind::Affinity, _) => RuleEffect::Affinity,
        (RuleKind::PossibleOwners | RuleKind::PreferredOwners, _) => RuleEffect::Nodes,
    };
    if effect == RuleEffect::Nodes {
        if vms.is_empty() && tags.is_empty() {
            return Err(invalid("the rule needs a VM: --vm NAME, or --tag TAG"));
        }
        if nodes.is_empty() && rule.labels.is_empty() {
            return Err(invalid(
                "the rule needs a node: --node NAME, or --label KEY=VALUE",
            ));
        }
    } else if vms.len() < 2 && tags.is_empty() {
        return Err(invalid(
            "the rule needs at least two VMs: --vm a,b, or --tag TAG",
        ));
    } else if !rule.labels.is_empty() {
        return Err(invalid(
            "--label is for possible-owners and preferred-owners rules",
        ));
    } else {
        // Earlier releases accept and ignore them.
        nodes.clear();
    }
    let soft = rule.soft || rule.kind() == RuleKind::PreferredOwners;
    Ok(GeneralRule {
        effect,
        soft,
        vms,
        tags,
        nodes,
        labels: rule.labels.clone(),
    }
    .into())
}

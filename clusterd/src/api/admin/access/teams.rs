//! Keeps the specification of a VM within what a caller that is limited to tags may use.

use std::collections::BTreeSet;

use cluster_model::replicated::state::DEFAULT_PRIORITY;
use cluster_model::{CallerIdentity, ClusterState, Name, VmSpec};
use proto::admin as wire;
use tonic::Status;

use crate::api::admin::principal::refuse_team;

/// Refuses a specification that breaks a rule for teams. Unlike `authorize_spec`, it says which rule.
pub(in crate::api::admin) fn check(
    state: &ClusterState,
    who: &CallerIdentity,
    before: Option<&VmSpec>,
    spec: &VmSpec,
) -> Result<(), Status> {
    state
        .check_team_rules(who, before, spec)
        .map_err(|why| refuse_team(who, &why))
}

/// Adapts the specification of a clone or restored VM to what the caller could give a new VM, because their requests
/// have no fields for tags and priority. Returns a warning for each change.
pub(in crate::api::admin) fn confine_copy(
    state: &ClusterState,
    who: &CallerIdentity,
    spec: &mut wire::VmSpec,
) -> Vec<String> {
    let mut warnings = crate::api::admin::network::security::address_warnings(spec);
    let mut tags: BTreeSet<Name> = spec.tags.iter().filter_map(|it| it.parse().ok()).collect();
    let mut max = u16::MAX;
    if let Some(scope) = who.narrowed_to() {
        for nic in &mut spec.nics {
            if nic.trusted.take() == Some(true) {
                warnings.push("only an admin can make the new VM's NICs trusted".into());
            }
        }
        let before = tags.clone();
        tags.retain(|tag| scope.contains(tag));
        // A VM that has none of the caller's tags stays refused.
        while !tags.is_empty()
            && let Some(tag) = state.avoided_quota(scope, None, &tags)
        {
            tags.insert(tag.clone());
        }
        if tags != before {
            spec.tags = tags.iter().map(Name::to_string).collect();
            let list = spec.tags.join(", ");
            warnings.push(format!(
                "the new VM has only those tags that this token is limited to: {list}"
            ));
        }
        max = state.priority_allowed(scope, &tags);
    }
    let limits = tags
        .iter()
        .filter_map(|tag| state.quotas.get(tag)?.priority_max);
    let max = u32::from(limits.fold(max, u16::min));
    if spec.priority.unwrap_or(DEFAULT_PRIORITY.into()) > max {
        spec.priority = Some(max);
        warnings.push(format!(
            "the new VM has priority {max}, the highest that this token may use for its tags"
        ));
    }
    let default = cluster_model::replicated::state::Compute::CPU_WEIGHT;
    if who.narrowed_to().is_some()
        && let Some(proto::admin::vm_spec::Boot::Disk(boot)) = &mut spec.boot
        && let Some(compute) = &mut boot.compute
        && compute.cpu_weight.take_if(|it| *it > default).is_some()
    {
        warnings.push(format!("the new VM has the CPU weight {default}"));
    }
    if state.restricts(who)
        && let Some(policy) = &mut spec.scheduling
    {
        let drain = policy
            .drain
            .take_if(|it| matches!(it.as_str(), "stay" | "with-storage"));
        let pinned = policy.auto_migrate.take_if(|it| !*it);
        if drain.is_some() || pinned.is_some() {
            warnings.push("drains and the load balancer may live-migrate the new VM".into());
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use cluster_model::Bearer;
    use cluster_model::access::Role;

    use super::*;

    #[test]
    fn only_a_restricted_team_loses_the_drain_strategy_of_a_copy() {
        let who = CallerIdentity::Bearer(Bearer {
            token: "t".into(),
            user: Name::new("ann").unwrap(),
            role: Role::Operator,
            tags: [Name::new("shop").unwrap()].into(),
        });
        for is_restricted in [false, true] {
            let (mut state, mut copy) = (ClusterState::default(), wire::VmSpec::default());
            state.settings.restrict_teams = is_restricted;
            copy.scheduling.get_or_insert_default().drain = Some("stay".into());
            confine_copy(&state, &who, &mut copy);
            assert_eq!(copy.scheduling.unwrap().drain.is_none(), is_restricted);
        }
    }

    #[test]
    fn a_copy_that_lost_its_addresses_gets_a_warning() {
        let who = CallerIdentity::Bearer(Bearer {
            token: "t".into(),
            user: Name::new("ann").unwrap(),
            role: Role::Admin,
            tags: BTreeSet::new(),
        });
        let spec = r#"{"nics": [{}, {"security": {"addresses": ["10.0.0.5"]}}]}"#;
        let mut copy: wire::VmSpec = serde_json::from_str(spec).unwrap();
        let state = ClusterState::default();
        assert!(confine_copy(&state, &who, &mut copy).is_empty());
        crate::api::admin::vm::spec::forget_identity(&mut copy);
        let warnings = confine_copy(&state, &who, &mut copy).concat();
        assert!(warnings.contains("--edit-nic 1,addresses="), "{warnings}");
    }

    #[test]
    fn a_copy_by_a_team_loses_a_high_cpu_weight() {
        let spec = |cpu_weight: Option<u32>| -> wire::VmSpec {
            let compute = Some(wire::Compute {
                cpu_weight,
                ..Default::default()
            });
            wire::VmSpec {
                tags: vec!["shop".into()],
                boot: Some(wire::vm_spec::Boot::Disk(wire::DiskBoot {
                    compute,
                    ..Default::default()
                })),
                ..Default::default()
            }
        };
        for (scope, weight, expected) in [
            (Some("shop"), 500, None),
            (Some("shop"), 50, Some(50)),
            (None, 500, Some(500)),
        ] {
            let who = CallerIdentity::Bearer(Bearer {
                token: "t".into(),
                user: Name::new("ann").unwrap(),
                role: Role::Operator,
                tags: scope.iter().map(|tag| Name::new(*tag).unwrap()).collect(),
            });
            let mut copy = spec(Some(weight));
            let warnings = confine_copy(&ClusterState::default(), &who, &mut copy);
            assert_eq!(copy, spec(expected));
            assert_eq!(warnings.len(), usize::from(expected.is_none()));
        }
    }
}

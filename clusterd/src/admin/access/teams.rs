//! Keeps the tags and priority of a VM within what a caller that is limited to tags may use.

use std::collections::BTreeSet;

use cluster_model::replicated::state::DEFAULT_PRIORITY;
use cluster_model::{CallerIdentity, ClusterState, Name, VmSpec};
use proto::admin as wire;
use tonic::{Code, Status};

use crate::admin::error::status;

/// Refuses a specification that breaks a rule for teams. Unlike `authorize_spec`, it says which rule.
pub(in crate::admin) fn check(
    state: &ClusterState,
    who: &CallerIdentity,
    before: Option<&VmSpec>,
    spec: &VmSpec,
) -> Result<(), Status> {
    state.check_team_rules(who, before, spec).map_err(|why| {
        let scope = who.narrowed_to().into_iter().flatten();
        let scope = scope.map(Name::as_str).collect::<Vec<_>>().join(", ");
        let message = format!("the token is limited to VMs tagged {scope}, so {why}");
        status(Code::PermissionDenied, "E-DENIED", message)
    })
}

/// Removes what the caller could not give a new VM from the specification of a clone or restored VM. Returns a warning
/// for each change.
pub(in crate::admin) fn confine_copy(
    state: &ClusterState,
    who: &CallerIdentity,
    spec: &mut wire::VmSpec,
) -> Vec<String> {
    let Some(scope) = who.narrowed_to() else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    let is_kept = |own: &&Name| spec.tags.iter().any(|tag| tag == own.as_str());
    let tags: BTreeSet<Name> = scope.iter().filter(is_kept).cloned().collect();
    if tags.len() < spec.tags.len() {
        spec.tags = tags.iter().map(Name::to_string).collect();
        warnings.push("the new VM has only those tags that this token is limited to".to_owned());
    }
    let max = u32::from(state.priority_allowed(scope, &tags));
    if spec.priority.unwrap_or(DEFAULT_PRIORITY.into()) > max {
        spec.priority = Some(max);
        warnings.push(format!(
            "the new VM has priority {max}, the highest that this token may use"
        ));
    }
    warnings
}

//! Checks that a request's target is within the tags of its caller.
//!
//! A missing object and one outside the scope get the same refusal. Handlers check again, because the state moves on.

use cluster_model::access::Needs;
use cluster_model::{Call, ClusterState, Denied, Object, Reply, VmId};
use proto::admin::{Change, VmSpec};
use tonic::Status;

use super::targets::Target;
use crate::api::admin::operation_ids::{parse_id, sees, unknown};
use crate::api::admin::principal::{Principal, refuse};
use crate::api::admin::service::{migration_named, object_named, request_id, vm_named};
use crate::api::admin::views;

/// Returns the VM to which the caller must keep access while a stream is open.
pub(super) fn check(
    principal: &Principal,
    call: Call,
    state: &ClusterState,
    target: Target<'_>,
) -> Result<Option<VmId>, Status> {
    let Some(tags) = principal.narrowed_to() else {
        return Ok(None);
    };
    let of_vm = |name: &str| vm_named(principal, state, name).map(|vm| Some(vm.id));
    let of_new = |spec: Option<&VmSpec>| {
        let is_own = |tag: &String| tags.iter().any(|own| own.as_str() == tag);
        if spec.is_none_or(|spec| spec.tags.iter().any(is_own)) {
            return Ok(None);
        }
        let denied = Denied {
            who: principal.who().to_string(),
            call,
            needs: Needs::Tags(tags.clone()),
        };
        let refusal = refuse(principal, &denied);
        let list: Vec<&str> = tags.iter().map(|tag| tag.as_str()).collect();
        let message = format!(
            "{} is limited to VMs tagged {}; give the new VM such a tag, as in: --tag {}",
            denied.who,
            list.join(", "),
            list.first().unwrap_or(&"TAG")
        );
        Err(Status::with_metadata(
            refusal.code(),
            message,
            refusal.metadata().clone(),
        ))
    };
    // A node that lags does not know a new operation yet, so the handler decides about missing ones.
    let hides_operation = |id: &str| match parse_id(id) {
        Some(id) => {
            (state.operations.records.get(&id)).is_some_and(|it| !sees(principal.who(), it))
        }
        None => views::parse_migration(state, id)
            .is_some_and(|it| !principal.sees_records_of(state.vms.get(&it.vm))),
    };
    match target {
        Target::None
        | Target::Shared(..)
        | Target::Backup(_)
        | Target::VmFilter("")
        | Target::Object("") => Ok(None),
        Target::ChangedVm(name, Some(change))
            if !exists(state, name) && is_repeated(principal, state, change) =>
        {
            Ok(None)
        }
        Target::Vm(name) | Target::ChangedVm(name, _) | Target::VmFilter(name) => of_vm(name),
        Target::AppliedVm(name, _) if !is_new(state, name) => of_vm(name),
        Target::NewVm(_, spec) | Target::ImportedVm(_, spec) | Target::AppliedVm(_, spec) => {
            of_new(spec)
        }
        Target::Migration(id) => migration_named(principal, state, id).map(|it| Some(it.vm)),
        Target::Operation(id) if hides_operation(id) => Err(unknown(id)),
        Target::Transfer(id) if hides_operation(id) => principal.may_touch(None).map(|()| None),
        Target::Operation(_) | Target::Transfer(_) => Ok(None),
        Target::Object(text) => {
            let vm = match object_named(principal, state, text) {
                Ok(Object::Node(_) | Object::Volume(_) | Object::Cluster) => return Ok(None),
                Ok(Object::Vm(vm)) => Some(vm),
                Ok(Object::Migration(id)) => state.migrations.get(&id).map(|it| it.vm),
                // The error would suggest a similar name.
                Err(_) if may_name_vm(text) => None,
                Err(_) => return Ok(None),
            };
            principal.may_touch(vm.and_then(|vm| state.vms.get(&vm)))?;
            Ok(vm)
        }
    }
}

/// Whether `vm apply` with this name creates a VM.
pub(super) fn is_new(state: &ClusterState, name: &str) -> bool {
    views::vm_with_name_or_uuid(state, name).is_none()
}

fn exists(state: &ClusterState, name: &str) -> bool {
    views::vm_named(state, name.strip_prefix("vm/").unwrap_or(name)).is_some()
}

fn may_name_vm(object: &str) -> bool {
    let kind = object.split_once('/').map(|(kind, _)| kind);
    matches!(kind, None | Some("vm" | "migration"))
}

/// Whether the log has already answered this request of this caller.
fn is_repeated(principal: &Principal, state: &ClusterState, change: &Change) -> bool {
    let request = cluster_model::RequestId(request_id(change));
    let answer = state.answer_to(&request, &principal.name(""), principal.content());
    answer.is_some_and(|reply| !matches!(reply, Reply::Rejected(_)))
}

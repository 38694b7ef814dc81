//! Compares a VM with the revision on which a request is based.

use cluster_model::Vm;
use tonic::Status;

use crate::api::admin::error::changed_meanwhile;

/// Returns the revision for an ETag. `defined` is 0 until the first change, and so would also fit a later VM of the
/// same name.
pub(in crate::api::admin) fn of(vm: &Vm) -> u64 {
    match vm.defined.0 {
        0 => vm.id.0,
        defined => defined,
    }
}

/// Refuses a request that is based on another revision.
pub(in crate::api::admin) fn check(vm: &Vm, expected: Option<u64>) -> Result<(), Status> {
    if expected.is_none_or(|it| it == vm.defined.0 || it == of(vm)) {
        Ok(())
    } else {
        Err(changed_meanwhile(&vm.name))
    }
}

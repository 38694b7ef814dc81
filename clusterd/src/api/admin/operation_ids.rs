//! Identifies the operation that a request names, and decides who sees it.

use cluster_model::operations::Operation;
use cluster_model::{CallerIdentity, OperationId};
use tonic::{Code, Status};

use super::error::status;

/// Accepts `op-12`, `operation/op-12` and `12`.
pub(super) fn parse_id(text: &str) -> Option<OperationId> {
    let text = text.strip_prefix("operation/").unwrap_or(text);
    let number = text.strip_prefix("op-").unwrap_or(text);
    number.parse().ok().map(OperationId)
}

pub(super) fn unknown(id: &str) -> Status {
    let message = format!("there is no operation {id}; list them: clusterctl operation list");
    status(Code::NotFound, "E-NOTFOUND", message)
}

pub(super) fn sees(who: &CallerIdentity, operation: &Operation) -> bool {
    who.narrowed_to()
        .is_none_or(|tags| !tags.is_disjoint(&operation.tags))
}

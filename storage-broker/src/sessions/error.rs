//! Converts the errors of a share or pool for the broker's clients.

use cluster_model::Token;
use session_store::StoreError;
use storage_disk::lun::wire::Failure;

/// Converts the error of an operation that cannot have lost a write, so that its client may just repeat it.
pub(super) fn failure(error: StoreError) -> Failure {
    match error {
        StoreError::NotFound => Failure::NotFound,
        StoreError::Exists => Failure::Exists,
        StoreError::NewerToken(token) => Failure::Refused(Token(token)),
        StoreError::Locked(why) => Failure::Locked(why),
        StoreError::Full(why) => Failure::NoSpace(why),
        StoreError::Invalid(why) => Failure::Invalid(why),
        error => Failure::Unavailable(error.to_string()),
    }
}

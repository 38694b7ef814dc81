//! Refuses a request with a token in the wrong field. Names, paths and reasons reach the logs even if their command is
//! rejected.

use prost_reflect::{Kind, MessageDescriptor};
use proto::token::contains_token;
use tonic::Status;

use super::digest::SECRETS;
use super::schema;
use crate::api::admin::error::invalid;

/// A guest may need a token, and a VM whose notes already have one must stay editable.
const VM_TEXTS: [&str; 6] = [
    "user_data",
    "network_config",
    "cmdline",
    "smbios_serial",
    "notes",
    "manifest_json",
];

/// Checks an encoded request.
pub(super) fn check(message: &MessageDescriptor, bytes: &[u8]) -> Result<(), Status> {
    for field in schema::fields(message, bytes) {
        let name = field.descriptor.name();
        let has_token = || std::str::from_utf8(field.content).is_ok_and(contains_token);
        match field.descriptor.kind() {
            Kind::Message(nested) => check(&nested, field.content)?,
            Kind::String if !may_hold_token(message.name(), name) && has_token() => {
                return Err(invalid(format!(
                    "{name}: the value contains a token, which must not be logged; remove the token"
                )));
            }
            _ => {}
        }
    }
    Ok(())
}

fn may_hold_token(message: &str, field: &str) -> bool {
    matches!(message, "TokenRevokeRequest" | "JoinTokenRevokeRequest")
        || VM_TEXTS.contains(&field)
        || SECRETS.iter().any(|it| field.ends_with(it))
}

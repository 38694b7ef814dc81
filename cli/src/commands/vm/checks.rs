//! Checks that several `vm` commands make before they change anything.

use crate::client::CliError;

/// Refuses an empty name for a new VM before any disk is copied. `remedy` is appended to the error.
pub(crate) fn require_name(name: &str, remedy: &str) -> Result<(), CliError> {
    if name.trim().is_empty() {
        return Err(CliError::Refused {
            code: "E-NAME".into(),
            message: format!("the VM needs a name made of a-z, 0-9 and '-'; {remedy}"),
        });
    }
    Ok(())
}

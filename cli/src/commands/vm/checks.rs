//! Checks that several `vm` commands make before they change anything.

use proto::admin::NetworkListRequest;

use crate::client::{CliError, Connection};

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

/// Refuses a node that predates dry runs and VLANs. It would ignore those fields, and so apply a dry run or drop a
/// VLAN. `NetworkList` arrived in the same release, and serves as the probe.
pub(super) async fn require_network_api(connection: &mut Connection) -> Result<(), CliError> {
    match connection
        .api
        .network_list(NetworkListRequest::default())
        .await
    {
        Err(status) if status.code() == tonic::Code::Unimplemented => Err(CliError::Local(
            "this node's release does not support the request; see: clusterctl cluster upgrade status"
                .into(),
        )),
        _ => Ok(()),
    }
}

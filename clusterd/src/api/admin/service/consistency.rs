//! Confirms reads with a quorum, so that a node that is cut off never returns old state unnoticed.

use std::sync::Arc;

use cluster_model::{Call, ClusterState};
use proto::confirm::{ASKS, PROBE, STALE_OK};
use tonic::{Code, Request, Status};

use super::{AdminService, ChangeRequest};
use crate::api::admin::error::status;
use crate::api::admin::principal::Principal;
use crate::resources::net::{Caller, Credential};

impl AdminService {
    /// Returns the state with every completed change. The log refuses the request if its object changes afterwards.
    pub(in crate::api::admin) async fn state_for_update(
        &self,
        change: &ChangeRequest<'_>,
    ) -> Result<Arc<ClusterState>, Status> {
        self.cluster_state()?;
        self.backend.confirm().await?;
        let state = self.cluster_state()?;
        Ok(change.based_on.get_or_init(|| state).clone())
    }

    /// Confirms a read. Without a quorum it fails, unless the caller accepts a marked reply: then it returns the time
    /// at which the node last had a quorum.
    pub(in crate::api::admin) async fn unconfirmed(
        &self,
        call: Call,
        principal: &Principal,
        request: &Request<()>,
    ) -> Result<Option<u64>, Status> {
        let has = |key| request.metadata().contains_key(key);
        // `clusterctl` follows the stream of a watch, which catches up.
        let is_followed = has(ASKS) && matches!(call, Call::MigrationWatch | Call::OperationWatch);
        if self.state().cluster.is_none() || is_never_confirmed(call) || is_followed {
            return Ok(None);
        }
        // The status reports the quorum itself.
        let reads = !call.changes() && !matches!(call, Call::Version | Call::ClusterStatus);
        if has(ASKS) {
            let is_unconfirmed = (reads || has(PROBE)) && self.backend.confirm().await.is_err();
            return Ok(is_unconfirmed.then(|| self.backend.majority_heard_ms()));
        }
        // A node that forwards a call has already confirmed it, if its caller wanted that.
        let caller = request.extensions().get::<Caller>();
        let is_forwarded = caller.is_some_and(|it| matches!(it.shown, Credential::Node(_)));
        let is_exempt = !reads || is_about_this_node(call) || is_forwarded || has(STALE_OK);
        if is_exempt {
            return Ok(None);
        }
        if self.backend.confirm().await.is_ok() {
            // Catching up may have applied the revocation of the caller's token.
            principal.recheck(&self.state(), None, self.backend.wall_ms())?;
            return Ok(None);
        }
        Err(status(
            Code::Unavailable,
            "E-NOQUORUM",
            "this node has no quorum, so its state may be outdated; use another node, or accept its last known state with `stale_ok=true` (REST) or the metadata `baton-stale-ok: 1` (gRPC)",
        ))
    }
}

/// Calls that carry a guest's data, and those without which the console could not open when there is no quorum.
fn is_never_confirmed(call: Call) -> bool {
    matches!(
        call,
        Call::VmConsole
            | Call::VmScreen
            | Call::VmDisks
            | Call::VmBackup
            | Call::ImagePut
            | Call::ImageVerify
            | Call::OperationUpload
            | Call::SessionGet
            | Call::SignInLinkCreate
    )
}

/// Calls that read a host's own files and checks, and that a recovery needs without a quorum.
fn is_about_this_node(call: Call) -> bool {
    matches!(
        call,
        Call::NodeCheck
            | Call::BackupCreate
            | Call::BackupList
            | Call::BackupRead
            | Call::BackupVerify
    )
}

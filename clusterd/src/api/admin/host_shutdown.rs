//! Proposes the changes of a learner's shutdown hook as the node's own.
//!
//! The leader accepts a user's change from a learner only with an access token, and the hook has none. The log grants
//! the node itself the few steps that the hook needs.

use cluster_model::{
    ClusterState, Command, Desired, Envelope, HostStep, Node, Rejection, RequestId,
    SchedulingCommand,
};
use tonic::{Code, Status};

use super::error::{rejected, status};
use super::principal::Principal;
use super::service::AdminService;

/// The metadata key that marks a request of the shutdown hook. It counts only on the local socket.
pub(crate) const HOST_HOOK: &str = "baton-host-hook";

impl AdminService {
    /// Returns this node if it is a learner and the caller is its shutdown hook.
    pub(super) fn learner_of_hook<'s>(
        &self,
        principal: &Principal,
        state: &'s ClusterState,
    ) -> Option<&'s Node> {
        if !principal.is_host_hook {
            return None;
        }
        let me = self.backend.node().ok()?.member()?.me.node;
        state.nodes.get(&me).filter(|node| !node.role.may_lead())
    }
}

/// Converts the hook's entry to the learner's own. An entry that is no step of a host shutdown is unchanged.
pub(super) fn as_own(
    state: &ClusterState,
    learner: &Node,
    envelope: Envelope,
) -> Result<Envelope, Status> {
    let step = match envelope.command {
        Command::StartDrain { node, .. } if node == learner.id => HostStep::Drain,
        Command::Uncordon { node, .. } if node == learner.id => HostStep::Uncordon,
        Command::SetDesired { vm, desired, .. } => match desired {
            Desired::Running => HostStep::Start { vm },
            Desired::Stopped => HostStep::Stop { vm },
        },
        _ => return Ok(envelope),
    };
    let (node, name) = (learner.id, &learner.name);
    let command = Command::Scheduling(SchedulingCommand::HostShutdown { node, step });
    match state.may_write(&command) {
        Ok(()) => Ok(Envelope {
            request: RequestId(format!("{node}/{}", envelope.request.0)),
            actor: format!("node/{name}"),
            at_ms: envelope.at_ms,
            asked: None,
            command,
        }),
        Err(Rejection::TooNew { needs, level }) => Err(status(
            Code::FailedPrecondition,
            "E-LEVEL",
            format!(
                "{name} is a learner, which can apply on-host-stop only from format level {needs}, and the cluster is at level {level}; finish the upgrade (clusterctl cluster upgrade finalize), or run this on a voter before each shutdown: clusterctl drain {name}"
            ),
        )),
        Err(rejection) => Err(rejected(state, &rejection)),
    }
}

//! Decides which nodes are members, and which commands each may propose to the leader.
//!
//! Voters and witnesses hold the log and may lead, so restricting them gains nothing. A learner controls only its own
//! VMs, and an attacker who takes it over gets no more:
//!
//! ```text
//!  from a voter or witness ───────────────────────────────────────► accepted
//!  from a learner, about itself, its VMs or its migrations ───────► accepted
//!  from a learner, otherwise ──► with an authorized access token ─► accepted, as the token's user
//!                            └─► without one ─► rejected
//!  from any other node ──► rejected
//! ```

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;

use crate::access::authorization::{CallerIdentity, Denied, authorise_tagged};
use crate::access::call::Call;
use crate::ids::{LogIndex, MigrationId, Name, NodeId, VmId};
use crate::replicated::command::remote::RemoteCommand;
use crate::replicated::command::{Command, Envelope, SchedulingCommand};
use crate::replicated::state::{
    ClusterState, Desired, ImageChange, MigrationCause, Node, SnapshotChange,
};

/// The largest entry that a learner hands on of its own, bytes of JSON: a migration's summary, the largest of
/// them, has up to 16 KiB.
pub const OWN_ENTRY_BYTES_MAX: usize = 32 * 1024;
/// The longest request id of such an entry, bytes: a node's number and a UUID have under 60.
pub const OWN_REQUEST_BYTES_MAX: usize = 256;

/// How the ids of what people and programs ask for begin.
pub const ASKED: &str = "api";

/// Whether a node belongs to the cluster, according to this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStatus {
    /// It belongs to it.
    Member {
        /// Whether it may have a vote, and so may lead.
        may_lead: bool,
    },
    /// It was let in once and is not any more: refuse it, whatever its certificate says.
    Removed,
    /// This replica has not applied the entry that lets it in: look again later.
    NotYetKnown,
}

/// Why the leader rejects a node's proposal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposalDenied {
    /// It does not belong to the cluster.
    #[error(
        "{node} is not a member of this cluster, so its proposals are rejected; to add it: clusterctl node add"
    )]
    NotAMember {
        /// Who.
        node: NodeId,
    },
    /// It declares a node lost, which only who leads may: it led when it saw so, and its successor may have renewed
    /// that node's lease since.
    #[error(
        "{node} is no longer the leader and may not declare {object} lost; no action is needed, because the new leader tracks that node's lease"
    )]
    LeadsNoMore {
        /// Who.
        node: Name,
        /// Who would be lost, in words.
        object: String,
    },
    /// A learner asked for what is neither its own nor asked for by a person.
    #[error(
        "{node} is a learner and may not change {object}: a learner may propose only its own changes, or those that an access token allows; try a voter: clusterctl node list"
    )]
    NotItsOwn {
        /// Who.
        node: Name,
        /// What it is about, in words.
        object: String,
    },
    /// The token that a learner showed does not allow it.
    #[error(transparent)]
    Denied(Denied),
    /// It wanted it done in the name of somebody else.
    #[error(
        "{node} presented the token of {user}, so it may not act as `{actor}`; do not set another actor"
    )]
    OtherActor {
        /// Who.
        node: Name,
        /// Whose token.
        user: Name,
        /// In whose name.
        actor: String,
    },
    /// A learner's own entry is larger than any that it has reason for.
    #[error(
        "{node} proposed an entry of more than {OWN_ENTRY_BYTES_MAX} bytes, or a request id of more than {OWN_REQUEST_BYTES_MAX}; shorten it"
    )]
    TooLarge {
        /// Who.
        node: Name,
    },
    /// It used an id that is another's to use.
    #[error(
        "{node} may only use request ids that begin with `{beginning}`; upgrade clusterd there"
    )]
    OtherRequest {
        /// Who.
        node: Name,
        /// How its own begin.
        beginning: String,
    },
    /// A person's change that would leave no trace in the audit.
    #[error(
        "{node} presented the token of {user} without the request's origin and method; upgrade clusterd on that node"
    )]
    Unrecorded {
        /// Who.
        node: Name,
        /// Whose token.
        user: Name,
    },
}

impl ClusterState {
    /// What a node is to the cluster, as far as this replica knows: ids are log indices, so one that
    /// lies ahead of what is applied here may be a newcomer's.
    pub fn peer_standing(&self, id: NodeId) -> MemberStatus {
        match self.nodes.get(&id) {
            Some(node) => MemberStatus::Member {
                may_lead: node.role.may_lead(),
            },
            None if LogIndex(id.0) > self.applied => MemberStatus::NotYetKnown,
            None => MemberStatus::Removed,
        }
    }

    /// Whether the leader takes an entry that `from` (by its certificate) hands to it, with the access
    /// token that came along, if one did and it holds.
    ///
    /// A repeated request is no exception: by the time that it is applied its answer may be forgotten.
    ///
    /// # Errors
    /// [`ProposalDenied`]: who may not change what, and what to try.
    pub fn may_propose(
        &self,
        from: NodeId,
        credential: Option<&CallerIdentity>,
        envelope: &Envelope,
    ) -> Result<(), ProposalDenied> {
        let Some(node) = self.nodes.get(&from) else {
            return Err(ProposalDenied::NotAMember { node: from });
        };
        if node.role.may_lead() {
            // Whoever may lead may write what it wants, but a loss is for the present leader alone to see.
            if matches!(envelope.command, Command::NodeLost { .. }) {
                return Err(ProposalDenied::LeadsNoMore {
                    node: node.name.clone(),
                    object: envelope.command.object(self),
                });
            }
            return Ok(());
        }
        // Its own acts bear its own name, and are nobody's wish: they forge neither event nor audit.
        let speaks_for_itself =
            envelope.asked.is_none() && envelope.actor == format!("node/{}", node.name);
        if speaks_for_itself && self.concerns_node(node, &envelope.command) {
            id_of(node, envelope, format!("{}/", node.id))?;
            return small_enough(node, envelope);
        }
        let command = &envelope.command;
        let (Some(who @ CallerIdentity::Bearer(bearer)), Some(call)) =
            (credential, call_of(command))
        else {
            let object = command.object(self);
            return Err(ProposalDenied::NotItsOwn {
                node: node.name.clone(),
                object: if object.is_empty() {
                    "the cluster".to_owned()
                } else {
                    object
                },
            });
        };
        match command {
            Command::Operation(command) => command.authorize(self, who),
            Command::CreateVm { spec, disks, .. } => self.authorize_spec(who, None, spec, disks),
            Command::DefineVm {
                vm, spec, disks, ..
            } => authorise_tagged(who, call, self.tags_touched(command)).and_then(|()| {
                let before = self.vms.get(vm).map(|vm| &vm.spec);
                self.authorize_spec(who, before, spec, &self.new_disks(*vm, disks))
            }),
            _ => authorise_tagged(who, call, self.tags_touched(command)),
        }
        .map_err(ProposalDenied::Denied)?;
        if envelope.actor != bearer.user.as_str() {
            return Err(ProposalDenied::OtherActor {
                node: node.name.clone(),
                user: bearer.user.clone(),
                actor: envelope.actor.clone(),
            });
        }
        if envelope.asked.is_none() {
            return Err(ProposalDenied::Unrecorded {
                node: node.name.clone(),
                user: bearer.user.clone(),
            });
        }
        id_of(node, envelope, format!("{ASKED}/"))
    }

    /// Whether a command is about the node itself, a machine that it owns, or a migration that it is a side of.
    fn concerns_node(&self, node: &Node, command: &Command) -> bool {
        let me = node.id;
        let owns = |vm: &VmId| {
            self.vms
                .get(vm)
                .is_some_and(|vm| vm.ownership.owner == Some(me))
        };
        let destination = |migration: &MigrationId| {
            self.migrations
                .get(migration)
                .is_some_and(|migration| migration.to == me)
        };
        let source = |migration: &MigrationId| {
            self.migrations
                .get(migration)
                .is_some_and(|migration| migration.from == me)
        };
        match command {
            Command::RegisterNode { node, .. }
            | Command::Absent { node, .. }
            | Command::Returned { node, .. } => *node == me,
            Command::DisksMade { vm, .. }
            | Command::DisksGrown { vm, .. }
            | Command::Hotplug { vm, .. } => owns(vm),
            Command::Snapshot {
                vm,
                change: SnapshotChange::Merge(_),
            } => self.vms.get(vm).and_then(|vm| self.merging_node(vm)) == Some(me),
            Command::Snapshot { vm, change } => change.is_owners() && owns(vm),
            Command::FileGone { volume, .. } | Command::VolumeMeasured { volume, .. } => self
                .volumes
                .get(volume)
                .is_some_and(|volume| volume.reaches(me)),
            Command::Activated { vm, node, .. }
            | Command::Rebooted { vm, node, .. }
            | Command::Release { vm, node, .. }
            | Command::Rekey { vm, node, .. } => *node == me && owns(vm),
            Command::RenewMigrationToken { migration, .. }
            | Command::Cutover { migration, .. }
            | Command::SwitchDisks { migration, .. }
            | Command::ReportMigration { migration, .. }
            | Command::LeaveCopies { migration }
            | Command::EndPostCopy {
                migration,
                lost: None,
            } => destination(migration),
            Command::EndPostCopy {
                migration,
                lost: Some(_),
            } => source(migration),
            Command::AbortMigration { migration, .. } => {
                source(migration) || destination(migration)
            }
            Command::Image { name, change } => {
                let known = self.images.get(name);
                change.is_carriers() && known.is_some_and(|image| image.through == me)
            }
            Command::Operation(command) => command.is_report_from_runner(self, me),
            Command::Scheduling(command) => {
                matches!(command, SchedulingCommand::MissingBridges { node, .. } if *node == me)
            }
            Command::Remote(command) => match &**command {
                RemoteCommand::Complete { migration } | RemoteCommand::Stall { migration, .. } => {
                    destination(migration)
                }
                RemoteCommand::Decide { cluster, key, .. } => {
                    let import = self.remotes.import(cluster, *key);
                    import.is_some_and(|(migration, _)| destination(&migration))
                }
                _ => false,
            },
            Command::Note { .. } => true,
            Command::LimitMigration { .. }
            | Command::GrowDisk { .. }
            | Command::InitCluster { .. }
            | Command::JoinNode { .. }
            | Command::RemoveNode { .. }
            | Command::Voters { .. }
            | Command::GiveUp { .. }
            | Command::Redirect { .. }
            | Command::SetAlert { .. }
            | Command::Recover { .. }
            | Command::RaiseLevel { .. }
            | Command::NodeLost { .. }
            | Command::HostOff { .. }
            | Command::StartDrain { .. }
            | Command::DrainTrouble { .. }
            | Command::EndDrain { .. }
            | Command::Uncordon { .. }
            | Command::StayAway { .. }
            | Command::EndFailback { .. }
            | Command::AddVolume { .. }
            | Command::RemoveVolume { .. }
            | Command::CertifyVolume { .. }
            | Command::CreateVm { .. }
            | Command::DeleteVm { .. }
            | Command::ChangeVm { .. }
            | Command::DefineVm { .. }
            | Command::Wish { .. }
            | Command::LeaveFile { .. }
            | Command::StopVm { .. }
            | Command::SetDesired { .. }
            | Command::ExportDisks { .. }
            | Command::EndExport { .. }
            | Command::StartVm { .. }
            | Command::QueueMigration { .. }
            | Command::StartMigration { .. }
            | Command::SetSettings { .. }
            | Command::LongerLeasesEnded { .. }
            | Command::SetRule { .. }
            | Command::SetNetwork { .. }
            | Command::FoundTrust { .. }
            | Command::CreateJoinToken { .. }
            | Command::RevokeJoinToken { .. }
            | Command::CreateAccessToken { .. }
            | Command::RevokeAccessToken { .. }
            | Command::RotateAuthority { .. }
            | Command::RetireRoot { .. }
            | Command::TrustCluster { .. }
            | Command::DistrustCluster { .. } => false,
        }
    }

    /// The tags of the machine that a call by a person touches with this command.
    fn tags_touched<'s>(&'s self, command: &'s Command) -> Option<&'s BTreeSet<Name>> {
        let of_vm = |vm: &VmId| self.vms.get(vm).map(|vm| &vm.spec.tags);
        match command {
            Command::CreateVm { spec, .. } => Some(&spec.tags),
            Command::DeleteVm { vm, .. }
            | Command::ChangeVm { vm, .. }
            | Command::DefineVm { vm, .. }
            | Command::Wish { vm, .. }
            | Command::StopVm { vm, .. }
            | Command::SetDesired { vm, .. }
            | Command::ExportDisks { vm, .. }
            | Command::EndExport { vm, .. }
            | Command::Snapshot { vm, .. }
            | Command::GrowDisk { vm, .. }
            | Command::QueueMigration { vm, .. } => of_vm(vm),
            Command::AbortMigration { migration, .. }
            | Command::LimitMigration { migration, .. } => self
                .migrations
                .get(migration)
                .and_then(|migration| of_vm(&migration.vm)),
            Command::InitCluster { .. }
            | Command::Image { .. }
            | Command::JoinNode { .. }
            | Command::RemoveNode { .. }
            | Command::Voters { .. }
            | Command::GiveUp { .. }
            | Command::Redirect { .. }
            | Command::SetAlert { .. }
            | Command::Recover { .. }
            | Command::RaiseLevel { .. }
            | Command::RegisterNode { .. }
            | Command::Absent { .. }
            | Command::Returned { .. }
            | Command::NodeLost { .. }
            | Command::HostOff { .. }
            | Command::StartDrain { .. }
            | Command::DrainTrouble { .. }
            | Command::EndDrain { .. }
            | Command::Uncordon { .. }
            | Command::StayAway { .. }
            | Command::EndFailback { .. }
            | Command::AddVolume { .. }
            | Command::RemoveVolume { .. }
            | Command::CertifyVolume { .. }
            | Command::LeaveFile { .. }
            | Command::FileGone { .. }
            | Command::VolumeMeasured { .. }
            | Command::StartVm { .. }
            | Command::DisksMade { .. }
            | Command::DisksGrown { .. }
            | Command::Hotplug { .. }
            | Command::SwitchDisks { .. }
            | Command::Activated { .. }
            | Command::Rebooted { .. }
            | Command::Release { .. }
            | Command::Rekey { .. }
            | Command::StartMigration { .. }
            | Command::RenewMigrationToken { .. }
            | Command::Cutover { .. }
            | Command::EndPostCopy { .. }
            | Command::LeaveCopies { .. }
            | Command::ReportMigration { .. }
            | Command::SetSettings { .. }
            | Command::LongerLeasesEnded { .. }
            | Command::SetRule { .. }
            | Command::SetNetwork { .. }
            | Command::FoundTrust { .. }
            | Command::CreateJoinToken { .. }
            | Command::RevokeJoinToken { .. }
            | Command::CreateAccessToken { .. }
            | Command::RevokeAccessToken { .. }
            | Command::RotateAuthority { .. }
            | Command::RetireRoot { .. }
            | Command::TrustCluster { .. }
            | Command::DistrustCluster { .. }
            | Command::Operation(_)
            | Command::Scheduling(_)
            | Command::Remote(_)
            | Command::Note { .. } => None,
        }
    }
}

/// Answers are kept by id for all alike: whoever took another's id would be answered in its place.
fn id_of(node: &Node, envelope: &Envelope, beginning: String) -> Result<(), ProposalDenied> {
    if envelope.request.0.starts_with(&beginning) {
        Ok(())
    } else {
        Err(ProposalDenied::OtherRequest {
            node: node.name.clone(),
            beginning,
        })
    }
}

/// The state keeps thousands of requests and events: one learner's entries must not fill every node's memory.
fn small_enough(node: &Node, envelope: &Envelope) -> Result<(), ProposalDenied> {
    let bytes = serde_json::to_vec(envelope).map_or(usize::MAX, |json| json.len());
    if envelope.request.0.len() <= OWN_REQUEST_BYTES_MAX && bytes <= OWN_ENTRY_BYTES_MAX {
        Ok(())
    } else {
        Err(ProposalDenied::TooLarge {
            node: node.name.clone(),
        })
    }
}

/// The call by which a person asks for a command; none for what only nodes and controllers ask for.
fn call_of(command: &Command) -> Option<Call> {
    match command {
        Command::Operation(command) => command.call(),
        Command::Remote(command) => command.call(),
        Command::Scheduling(command) => match command {
            SchedulingCommand::StartDrains { .. } => Some(Call::NodeDrain),
            SchedulingCommand::SetLabels { .. } => Some(Call::NodeLabel),
            SchedulingCommand::Disarm { .. } => Some(Call::HaDisarm),
            // It takes the same role as changing the admission policy.
            SchedulingCommand::Admit { .. } => Some(Call::SettingsSet),
            SchedulingCommand::Arm { .. } => Some(Call::HaArm),
            SchedulingCommand::MissingBridges { .. }
            | SchedulingCommand::Restart { .. }
            | SchedulingCommand::ReleaseQuarantine { .. }
            | SchedulingCommand::CloseFailover { .. } => None,
        },
        Command::InitCluster { .. } => Some(Call::ClusterInit),
        Command::RemoveNode { .. } => Some(Call::NodeRemove),
        Command::HostOff { .. } => Some(Call::NodeConfirmOff),
        Command::RaiseLevel { .. } => Some(Call::UpgradeFinalize),
        Command::StartDrain { .. } => Some(Call::NodeDrain),
        Command::Uncordon { .. } => Some(Call::NodeUncordon),
        Command::AddVolume { .. } => Some(Call::VolumeAdd),
        Command::RemoveVolume { .. } => Some(Call::VolumeRemove),
        Command::CertifyVolume { .. } => Some(Call::VolumeCheck),
        Command::CreateVm { .. } => Some(Call::VmCreate),
        Command::DeleteVm { .. } => Some(Call::VmDelete),
        Command::ChangeVm { .. } | Command::DefineVm { .. } => Some(Call::VmSet),
        Command::Wish { .. } => Some(Call::VmWish),
        Command::SetNetwork { .. } => Some(Call::NetworkSet),
        Command::LeaveFile { .. } => Some(Call::VolumeFileLeave),
        Command::SetDesired {
            desired: Desired::Running,
            ..
        } => Some(Call::VmStart),
        Command::SetDesired {
            desired: Desired::Stopped,
            ..
        }
        | Command::StopVm { .. } => Some(Call::VmStop),
        Command::QueueMigration { cause, .. } => Some(match cause {
            MigrationCause::Asked => Call::VmMigrate,
            MigrationCause::Drain(_) => Call::NodeDrain,
            MigrationCause::Balance | MigrationCause::MakeRoom(_) | MigrationCause::Repair => {
                Call::BalanceRun
            }
            MigrationCause::Failback(_) => Call::NodeUncordon,
        }),
        Command::Snapshot { change, .. } => (!change.is_owners()).then_some(Call::VmSnapshot),
        Command::GrowDisk { .. } => Some(Call::VmResize),
        Command::ExportDisks { .. } | Command::EndExport { .. } => Some(Call::VmExport),
        Command::Image { change, .. } => match change {
            ImageChange::Begin { .. } => Some(Call::ImagePut),
            ImageChange::Delete => Some(Call::ImageDelete),
            ImageChange::Whole { .. } | ImageChange::Leave { .. } => None,
        },
        Command::AbortMigration { .. } => Some(Call::MigrationCancel),
        Command::LimitMigration { .. } => Some(Call::MigrationLimit),
        Command::SetSettings { .. } => Some(Call::SettingsSet),
        Command::SetRule { .. } => Some(Call::RuleSet),
        Command::CreateJoinToken { .. } => Some(Call::NodeAdd),
        Command::RevokeJoinToken { .. } => Some(Call::JoinTokenRevoke),
        Command::CreateAccessToken { .. } => Some(Call::TokenCreate),
        Command::RevokeAccessToken { .. } => Some(Call::TokenRevoke),
        Command::RotateAuthority { .. } | Command::RetireRoot { .. } => Some(Call::CaRotate),
        Command::TrustCluster { .. } => Some(Call::TrustAdd),
        Command::DistrustCluster { .. } => Some(Call::TrustRemove),
        // A newcomer's proof is a secret, and what a learner could hand on of it is the hash, which it
        // knows of every token: newcomers knock at a voter.
        Command::JoinNode { .. }
        | Command::Voters { .. }
        | Command::GiveUp { .. }
        | Command::Redirect { .. }
        | Command::SetAlert { .. }
        | Command::Recover { .. }
        | Command::FileGone { .. }
        | Command::VolumeMeasured { .. }
        | Command::FoundTrust { .. }
        | Command::RegisterNode { .. }
        | Command::Absent { .. }
        | Command::Returned { .. }
        | Command::NodeLost { .. }
        | Command::LongerLeasesEnded { .. }
        | Command::DrainTrouble { .. }
        | Command::EndDrain { .. }
        | Command::StayAway { .. }
        | Command::EndFailback { .. }
        | Command::StartVm { .. }
        | Command::DisksMade { .. }
        | Command::DisksGrown { .. }
        | Command::Hotplug { .. }
        | Command::SwitchDisks { .. }
        | Command::Activated { .. }
        | Command::Rebooted { .. }
        | Command::Release { .. }
        | Command::Rekey { .. }
        | Command::StartMigration { .. }
        | Command::RenewMigrationToken { .. }
        | Command::Cutover { .. }
        | Command::EndPostCopy { .. }
        | Command::LeaveCopies { .. }
        | Command::ReportMigration { .. }
        | Command::Note { .. } => None,
    }
}

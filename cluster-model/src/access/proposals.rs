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
use crate::replicated::command::VolumeChange;
use crate::replicated::command::remote::RemoteCommand;
use crate::replicated::command::replicas::ReplicaCommand;
use crate::replicated::command::{
    Command, Envelope, SchedulingCommand, SignInCommand, TrashCommand,
};
use crate::replicated::state::{
    ClusterState, Desired, ImageChange, MigrationCause, Node, SnapshotChange,
};

/// The size limit, as JSON, of an entry that a learner proposes for itself. The largest legitimate one is a migration
/// summary of up to 16 KiB.
pub const OWN_ENTRY_BYTES_MAX: usize = 32 * 1024;
/// The length limit of such an entry's request ID. A node ID and a UUID take under 60 bytes.
pub const OWN_REQUEST_BYTES_MAX: usize = 256;

/// The prefix of the request IDs of API calls.
pub const ASKED: &str = "api";

/// Whether a node belongs to the cluster, according to this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStatus {
    Member {
        /// Whether the node may vote, and therefore lead.
        may_lead: bool,
    },
    /// The node was removed, and must be rejected even if its certificate is valid.
    Removed,
    /// This replica may not have applied the node's join yet. Check again later.
    NotYetKnown,
}

/// The leader's reason for rejecting a node's proposal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposalDenied {
    /// The proposer is not a member of the cluster.
    #[error(
        "{node} is not a member of this cluster, so its proposals are rejected; to add it: clusterctl node add"
    )]
    NotAMember { node: NodeId },
    /// A former leader declares a node lost. The current leader may have renewed that node's lease since.
    #[error(
        "{node} is no longer the leader and may not declare {object} lost; no action is needed, because the new leader tracks that node's lease"
    )]
    LeadsNoMore {
        node: Name,
        /// A description of the node that would be lost.
        object: String,
    },
    /// A learner proposed a change that is neither its own nor requested by a user.
    #[error(
        "{node} is a learner and may not change {object}: a learner may propose only its own changes, or those that an access token allows; try a voter: clusterctl node list"
    )]
    NotItsOwn {
        node: Name,
        /// A description of the command's target.
        object: String,
    },
    /// The access token that the learner presented does not allow the change.
    #[error(transparent)]
    Denied(Denied),
    /// The entry's actor is not the token's user.
    #[error(
        "{node} presented the token of {user}, so it may not act as `{actor}`; do not set another actor"
    )]
    OtherActor {
        node: Name,
        /// The token's user.
        user: Name,
        /// The actor named in the entry.
        actor: String,
    },
    /// A learner's own entry exceeds the size limits.
    #[error(
        "{node} proposed an entry of more than {OWN_ENTRY_BYTES_MAX} bytes, or a request id of more than {OWN_REQUEST_BYTES_MAX}; shorten it"
    )]
    TooLarge { node: Name },
    /// The request ID has another proposer's prefix.
    #[error(
        "{node} may only use request ids that begin with `{beginning}`; upgrade clusterd there"
    )]
    OtherRequest {
        node: Name,
        /// The required prefix.
        beginning: String,
    },
    /// A user's change lacks its audit context, or names another token in it.
    #[error(
        "{node} presented the token of {user} without the request's origin and method; upgrade clusterd on that node"
    )]
    Unrecorded {
        node: Name,
        /// The token's user.
        user: Name,
    },
}

impl ClusterState {
    /// Returns a node's membership according to this replica. Node IDs are log indices, so an ID beyond the applied
    /// index may belong to a new node.
    pub fn peer_standing(&self, id: NodeId) -> MemberStatus {
        match self.nodes.get(&id) {
            Some(node) => MemberStatus::Member {
                may_lead: node.role.may_lead(),
            },
            None if LogIndex(id.0) > self.applied => MemberStatus::NotYetKnown,
            None => MemberStatus::Removed,
        }
    }

    /// Checks that the leader may accept an entry from the authenticated node `from`. `credential` identifies the valid
    /// access token that accompanied the entry, if any.
    ///
    /// A repeated request is checked too, because its stored reply may be gone by the time it is applied.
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
            // A node that may lead can propose anything, but only the current leader may declare a node lost.
            if matches!(envelope.command, Command::NodeLost { .. }) {
                return Err(ProposalDenied::LeadsNoMore {
                    node: node.name.clone(),
                    object: envelope.command.object(self),
                });
            }
            return Ok(());
        }
        // A learner's own entries carry its name and no audit context, so they cannot impersonate another actor.
        let speaks_for_itself =
            envelope.asked.is_none() && envelope.actor == format!("node/{}", node.name);
        if speaks_for_itself && self.concerns_node(node, &envelope.command) {
            id_of(node, envelope, format!("{}/", node.id))?;
            return small_enough(node, envelope);
        }
        let unconditional = match &envelope.command {
            Command::Conditional(command) => Some(command.unconditional()),
            _ => None,
        };
        let command = unconditional.as_ref().unwrap_or(&envelope.command);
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
            Command::SignIn(command) if command.closes_only(&bearer.token) => Ok(()),
            Command::CreateVm { spec, disks, .. } => self.authorize_spec(who, None, spec, disks),
            Command::DefineVm {
                vm, spec, disks, ..
            } => authorise_tagged(who, call, self.tags_touched(command)).and_then(|()| {
                let before = self.vms.get(vm).map(|vm| vm.wanted().spec);
                self.authorize_spec(who, before.as_ref(), spec, &self.new_disks(*vm, disks))
            }),
            Command::ChangeVm { vm, change } => {
                authorise_tagged(who, call, self.tags_touched(command)).and_then(|()| {
                    self.vms.get(vm).map_or(Ok(()), |vm| {
                        self.authorize_spec(who, Some(&vm.spec), &change.of(&vm.spec), &[])
                    })
                })
            }
            Command::Replica(step) => authorise_tagged(who, call, self.tags_touched(command))
                .and_then(|()| match &**step {
                    ReplicaCommand::Test { target, .. } => {
                        self.authorize_spec(who, None, &target.spec, &target.disks)
                    }
                    _ => Ok(()),
                }),
            _ => authorise_tagged(who, call, self.tags_touched(command)),
        }
        .and_then(|()| self.authorize_point_deletion(who, command))
        .map_err(ProposalDenied::Denied)?;
        if self.check_team_request(who, command).is_err() {
            let (who, needs) = (
                who.to_string(),
                super::Needs::Unnarrowed(bearer.tags.clone()),
            );
            return Err(ProposalDenied::Denied(Denied { who, call, needs }));
        }
        if envelope.actor != bearer.user.as_str() {
            return Err(ProposalDenied::OtherActor {
                node: node.name.clone(),
                user: bearer.user.clone(),
                actor: envelope.actor.clone(),
            });
        }
        // The audit log takes the person from this token. A node that is still below level 4 names none.
        let is_own = |token: &str| token.is_empty() || token == bearer.token;
        if !envelope.asked.as_ref().is_some_and(|it| is_own(&it.token)) {
            return Err(ProposalDenied::Unrecorded {
                node: node.name.clone(),
                user: bearer.user.clone(),
            });
        }
        id_of(node, envelope, format!("{ASKED}/"))
    }

    /// Whether a command concerns the node itself, a VM that it owns, or a migration that it takes part in.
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
            Command::Replica(command) => match **command {
                ReplicaCommand::Step { vm, node, .. } => {
                    node == me && self.vms.get(&vm).and_then(|vm| self.replica_node(vm)) == Some(me)
                }
                _ => false,
            },
            Command::Prepare { vm, step } => {
                step.node() == Some(me)
                    && self.vms.get(vm).and_then(|vm| self.preparing_node(vm)) == Some(me)
            }
            Command::FileGone { volume, .. }
            | Command::VolumeMeasured { volume, .. }
            | Command::Volume {
                volume,
                change:
                    VolumeChange::ImageChecked { .. }
                    | VolumeChange::SnapshotsFound { .. }
                    | VolumeChange::ReplicaFound { .. }
                    | VolumeChange::RisksTested { .. },
            }
            | Command::Trash(TrashCommand::Reclaim { volume, .. }) => self
                .volumes
                .get(volume)
                .is_some_and(|volume| volume.reaches(me)),
            Command::Lun { volume, node, .. } | Command::SignedIn { volume, node, .. } => {
                *node == me && self.volumes.get(volume).is_some_and(|it| it.reaches(me))
            }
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
            Command::Operation(command) => command.is_report_from(self, me),
            // `apply` confines the steps of a host shutdown to the node's own drain and VMs.
            Command::Scheduling(
                SchedulingCommand::MissingBridges { node, .. }
                | SchedulingCommand::SetAddresses { node, .. }
                | SchedulingCommand::HostShutdown { node, .. },
            ) => *node == me,
            Command::Scheduling(SchedulingCommand::LeaseRevoked { vm, node, .. }) => {
                let may_revoke = |vm| self.revokers(vm).contains(&me);
                *node == me && self.vms.get(vm).is_some_and(may_revoke)
            }
            Command::Remote(command) => match &**command {
                RemoteCommand::Complete { migration } | RemoteCommand::Stall { migration, .. } => {
                    destination(migration)
                }
                RemoteCommand::Decide { cluster, key, .. } => {
                    let import = self.remotes.import(cluster, *key);
                    import.is_some_and(|(migration, _)| destination(&migration))
                }
                RemoteCommand::ForgetFile { volume, .. } => {
                    self.volumes.get(volume).is_some_and(|it| it.reaches(me))
                }
                _ => false,
            },
            // A report that is no refusal must not read like a change.
            Command::ReportActivity { node, reports } => {
                let is_access = |method: &str| Call::parse(method).is_some_and(Call::is_recorded);
                let mut activities = reports.iter().map(|report| &report.activity);
                *node == me && activities.all(|it| !it.refused.is_empty() || is_access(&it.method))
            }
            Command::Note { .. } => true,
            Command::LimitMigration { .. }
            | Command::GrowDisk { .. }
            | Command::InitCluster { .. }
            | Command::JoinNode { .. }
            | Command::RemoveNode { .. }
            | Command::RenameNode { .. }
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
            | Command::RelocateVolume { .. }
            | Command::Volume { .. }
            | Command::SetAccount { .. }
            | Command::RemoveVolume { .. }
            | Command::CertifyVolume { .. }
            | Command::CreateVm { .. }
            | Command::DeleteVm { .. }
            | Command::ChangeVm { .. }
            | Command::DefineVm { .. }
            | Command::Wish { .. }
            | Command::LeaveFile { .. }
            | Command::Trash(_)
            | Command::Scheduling(_)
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
            | Command::SetMail { .. }
            | Command::SetQuota { .. }
            | Command::SetTeam { .. }
            | Command::Conditional(_)
            | Command::SetNetwork { .. }
            | Command::FoundTrust { .. }
            | Command::CreateJoinToken { .. }
            | Command::RevokeJoinToken { .. }
            | Command::CreateAccessToken { .. }
            | Command::RevokeAccessToken { .. }
            | Command::SignIn(_)
            | Command::RotateAuthority { .. }
            | Command::RetireRoot { .. }
            | Command::TrustCluster { .. }
            | Command::DistrustCluster { .. } => false,
        }
    }

    /// Returns the tags of the VM that a user's command affects.
    fn tags_touched<'s>(&'s self, command: &'s Command) -> Option<&'s BTreeSet<Name>> {
        let of_vm = |vm: &VmId| self.vms.get(vm).map(|vm| &vm.spec.tags);
        match command {
            Command::CreateVm { spec, .. } => Some(&spec.tags),
            Command::DeleteVm { vm, .. }
            | Command::Trash(TrashCommand::PurgeVm { vm })
            | Command::ChangeVm { vm, .. }
            | Command::DefineVm { vm, .. }
            | Command::Wish { vm, .. }
            | Command::StopVm { vm, .. }
            | Command::SetDesired { vm, .. }
            | Command::ExportDisks { vm, .. }
            | Command::EndExport { vm, .. }
            | Command::Snapshot { vm, .. }
            | Command::GrowDisk { vm, .. }
            | Command::Prepare { vm, .. }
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
            | Command::RenameNode { .. }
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
            | Command::RelocateVolume { .. }
            | Command::Volume { .. }
            | Command::SetAccount { .. }
            | Command::RemoveVolume { .. }
            | Command::CertifyVolume { .. }
            | Command::LeaveFile { .. }
            | Command::Trash(_)
            | Command::Lun { .. }
            | Command::SignedIn { .. }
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
            | Command::SetMail { .. }
            | Command::SetQuota { .. }
            | Command::Replica(_)
            | Command::SetTeam { .. }
            | Command::Conditional(_)
            | Command::SetNetwork { .. }
            | Command::FoundTrust { .. }
            | Command::CreateJoinToken { .. }
            | Command::RevokeJoinToken { .. }
            | Command::CreateAccessToken { .. }
            | Command::RevokeAccessToken { .. }
            | Command::SignIn(_)
            | Command::RotateAuthority { .. }
            | Command::RetireRoot { .. }
            | Command::TrustCluster { .. }
            | Command::DistrustCluster { .. }
            | Command::Operation(_)
            | Command::Scheduling(_)
            | Command::Remote(_)
            | Command::ReportActivity { .. }
            | Command::Note { .. } => None,
        }
    }
}

/// Checks the request ID's prefix. Replies are stored by ID, so using another proposer's ID could preempt its request.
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

/// Limits an entry's size. The state keeps thousands of requests and events, so a learner could otherwise fill every
/// node's memory.
fn small_enough(node: &Node, envelope: &Envelope) -> Result<(), ProposalDenied> {
    let bytes = crate::json::encode(envelope).map_or(usize::MAX, |json| json.len());
    if envelope.request.0.len() <= OWN_REQUEST_BYTES_MAX && bytes <= OWN_ENTRY_BYTES_MAX {
        Ok(())
    } else {
        Err(ProposalDenied::TooLarge {
            node: node.name.clone(),
        })
    }
}

/// Returns the API call that proposes a command, or `None` if only nodes and controllers do.
fn call_of(command: &Command) -> Option<Call> {
    match command {
        Command::Operation(command) => command.call(),
        Command::Remote(command) => command.call(),
        Command::Scheduling(command) => match command {
            SchedulingCommand::StartDrains { .. } => Some(Call::NodeDrain),
            SchedulingCommand::Cordon { .. } => Some(Call::NodeCordon),
            SchedulingCommand::SetLabels { .. } => Some(Call::NodeLabel),
            SchedulingCommand::Disarm { .. } => Some(Call::HaDisarm),
            // Overriding admission needs the same role as changing its policy.
            SchedulingCommand::Admit { .. } => Some(Call::SettingsSet),
            SchedulingCommand::Arm { .. } => Some(Call::HaArm),
            SchedulingCommand::ShutDownCluster => Some(Call::ClusterShutdown),
            SchedulingCommand::ResumeCluster { .. } => Some(Call::ClusterResume),
            SchedulingCommand::Silence { .. } => Some(Call::AlertSilence),
            SchedulingCommand::MissingBridges { .. }
            | SchedulingCommand::HostShutdown { .. }
            | SchedulingCommand::SetAddresses { .. }
            | SchedulingCommand::NodeIsolated { .. }
            | SchedulingCommand::UpdateIsolation { .. }
            | SchedulingCommand::LeaseRevoked { .. }
            | SchedulingCommand::UpdateAlert { .. }
            | SchedulingCommand::Restart { .. }
            | SchedulingCommand::StopForShutdown { .. }
            | SchedulingCommand::ReleaseQuarantine { .. }
            | SchedulingCommand::CloseFailover { .. } => None,
        },
        Command::InitCluster { .. } => Some(Call::ClusterInit),
        Command::RemoveNode { .. } => Some(Call::NodeRemove),
        Command::RenameNode { .. } => Some(Call::NodeRename),
        Command::HostOff { .. } => Some(Call::NodeConfirmOff),
        Command::RaiseLevel { .. } => Some(Call::UpgradeFinalize),
        Command::StartDrain { .. } => Some(Call::NodeDrain),
        Command::Uncordon { .. } => Some(Call::NodeUncordon),
        Command::AddVolume { .. } => Some(Call::VolumeAdd),
        Command::RelocateVolume { .. } | Command::SetAccount { .. } => Some(Call::VolumeSet),
        Command::Volume { change, .. } => match change {
            VolumeChange::SetNodes { .. }
            | VolumeChange::SetServers { .. }
            | VolumeChange::SetCache { .. }
            | VolumeChange::SetCompression { .. } => Some(Call::VolumeSet),
            VolumeChange::CephFound { .. }
            | VolumeChange::Noout { .. }
            | VolumeChange::RisksTested { .. }
            | VolumeChange::ImageChecked { .. }
            | VolumeChange::SnapshotsFound { .. }
            | VolumeChange::ReplicaFound { .. } => None,
            VolumeChange::AdoptImage { .. }
            | VolumeChange::ForgetMap { .. }
            | VolumeChange::RecoverVm { .. } => Some(Call::VolumeFileLeave),
        },
        Command::RemoveVolume { .. } => Some(Call::VolumeRemove),
        Command::CertifyVolume { .. } => Some(Call::VolumeCheck),
        Command::CreateVm { .. } => Some(Call::VmCreate),
        Command::DeleteVm { .. } => Some(Call::VmDelete),
        Command::ChangeVm { .. } | Command::DefineVm { .. } => Some(Call::VmSet),
        Command::Wish { .. } => Some(Call::VmWish),
        Command::SetNetwork { .. } => Some(Call::NetworkSet),
        Command::LeaveFile { .. } => Some(Call::VolumeFileLeave),
        Command::Trash(command) => match command {
            TrashCommand::PurgeVm { .. } => Some(Call::VmDelete),
            TrashCommand::RestoreVm { .. } | TrashCommand::RestoreFile { .. } => {
                Some(Call::TrashRestore)
            }
            TrashCommand::Empty { .. } => Some(Call::TrashEmpty),
            TrashCommand::Reclaim { .. } | TrashCommand::Age { .. } => None,
        },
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
        Command::Prepare { step, .. } => step.node().is_none().then_some(Call::VmPrepare),
        Command::ExportDisks { .. } | Command::EndExport { .. } => Some(Call::VmExport),
        Command::Image { change, .. } => match change {
            ImageChange::Begin { .. } => Some(Call::ImagePut),
            ImageChange::Delete | ImageChange::Retire => Some(Call::ImageDelete),
            ImageChange::Whole { .. } | ImageChange::Leave { .. } => None,
        },
        Command::AbortMigration { .. } => Some(Call::MigrationCancel),
        Command::LimitMigration { .. } => Some(Call::MigrationLimit),
        Command::SetSettings { .. } => Some(Call::SettingsSet),
        Command::SetRule { .. } => Some(Call::RuleSet),
        Command::Conditional(command) => call_of(&command.unconditional()),
        Command::SetMail { .. } => Some(Call::MailSet),
        Command::SetQuota { .. } => Some(Call::QuotaSet),
        Command::Replica(command) => command.call(),
        Command::SetTeam { .. } => Some(Call::TeamSet),
        Command::CreateJoinToken { .. } => Some(Call::NodeAdd),
        Command::RevokeJoinToken { .. } => Some(Call::JoinTokenRevoke),
        Command::CreateAccessToken { .. } => Some(Call::TokenCreate),
        Command::RevokeAccessToken { .. } => Some(Call::TokenRevoke),
        Command::SignIn(command) => match **command {
            SignInCommand::PutUser { .. } => Some(Call::UserSet),
            SignInCommand::RemoveUser { .. } => Some(Call::UserRemove),
            SignInCommand::CloseSessions { .. } => Some(Call::TokenRevoke),
            SignInCommand::SetDirectory(_) | SignInCommand::IdentifyGroups { .. } => {
                Some(Call::DirectorySet)
            }
            SignInCommand::SetOidc(_) => Some(Call::OidcSet),
            // A learner passes sign-ins on to the leader.
            SignInCommand::OpenSession(_) => None,
        },
        Command::RotateAuthority { .. } | Command::RetireRoot { .. } => Some(Call::CaRotate),
        Command::TrustCluster { .. } => Some(Call::TrustAdd),
        Command::DistrustCluster { .. } => Some(Call::TrustRemove),
        // New nodes must join through a voter. The command carries only the hash of the join secret, and a learner
        // knows the hash of every token.
        Command::JoinNode { .. }
        | Command::Voters { .. }
        | Command::GiveUp { .. }
        | Command::Redirect { .. }
        | Command::SetAlert { .. }
        | Command::Recover { .. }
        | Command::Lun { .. }
        | Command::SignedIn { .. }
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
        | Command::ReportActivity { .. }
        | Command::Note { .. } => None,
    }
}

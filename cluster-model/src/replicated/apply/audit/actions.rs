//! Describes the arguments of a command for its audit record. Describing more of a released command needs a format level.

use super::description::Description;
use crate::feature_levels::AUDIT_TARGETS;
use crate::replicated::command::operations::OperationCommand;
use crate::replicated::command::remote::RemoteCommand;
use crate::replicated::command::replicas::ReplicaCommand;
use crate::replicated::command::{Command, SchedulingCommand, TrashCommand};
use crate::replicated::state::operations::{Task, TrashAction};
use crate::replicated::state::{ClusterState, PowerAction};

impl ClusterState {
    /// Adds the arguments of a command whose effect is no field of its object, or comes later.
    pub(super) fn describe_action(&self, command: &Command, it: &mut Description) {
        match command {
            Command::Wish { wish, .. } => it.show("power_action", wish),
            Command::SetDesired { forced, on, .. } => {
                it.show("forced", forced);
                it.show("node", on.map(|node| self.node_label(node)));
            }
            Command::QueueMigration { to, .. } => it.show("destination", self.node_label(*to)),
            Command::LimitMigration {
                bandwidth_max_bytes_s,
                ..
            } => it.show("bandwidth_max_bytes_s", bandwidth_max_bytes_s),
            Command::Scheduling(SchedulingCommand::StartDrains { nodes, .. })
                if nodes.len() > 1 =>
            {
                it.show("nodes", self.names_of_nodes(nodes));
            }
            Command::Replica(command) => self.describe_replica(command, it),
            Command::Remote(command) => match &**command {
                RemoteCommand::Export { target, .. } | RemoteCommand::Drain { target, .. } => {
                    it.show("destination", self.remotes.label(&target.cluster));
                }
                RemoteCommand::Resolve { keep, .. } => {
                    it.show("decision", if *keep { "keep" } else { "release" });
                }
                _ => {}
            },
            Command::Operation(command) => {
                if let OperationCommand::Start { task, .. } = &**command {
                    self.describe_task(task, it);
                }
            }
            _ if self.level < AUDIT_TARGETS => {}
            Command::Conditional(command) => self.describe_action(&command.unconditional(), it),
            Command::DeleteVm { keep_disks, .. } => it.show("keep_disks", keep_disks),
            Command::LeaveFile { keep, .. } => it.show("keep", keep),
            Command::StopVm { timeout_s, .. } => it.show("timeout_s", timeout_s),
            Command::Uncordon { failback, .. } => it.show("failback", failback),
            Command::Trash(command) => describe_trash(command, it),
            // The object's own fields show the effect, or no user sends the command.
            Command::InitCluster { .. }
            | Command::JoinNode { .. }
            | Command::Voters { .. }
            | Command::RemoveNode { .. }
            | Command::RenameNode { .. }
            | Command::RegisterNode { .. }
            | Command::Absent { .. }
            | Command::Returned { .. }
            | Command::NodeLost { .. }
            | Command::HostOff { .. }
            | Command::StartDrain { .. }
            | Command::DrainTrouble { .. }
            | Command::EndDrain { .. }
            | Command::StayAway { .. }
            | Command::EndFailback { .. }
            | Command::AddVolume { .. }
            | Command::CertifyVolume { .. }
            | Command::RelocateVolume { .. }
            | Command::RemoveVolume { .. }
            | Command::Redirect { .. }
            | Command::CreateVm { .. }
            | Command::ChangeVm { .. }
            | Command::DefineVm { .. }
            | Command::SetNetwork { .. }
            | Command::Volume { .. }
            | Command::Lun { .. }
            | Command::SetAccount { .. }
            | Command::SignedIn { .. }
            | Command::FileGone { .. }
            | Command::VolumeMeasured { .. }
            | Command::ExportDisks { .. }
            | Command::EndExport { .. }
            | Command::StartVm { .. }
            | Command::DisksMade { .. }
            | Command::Activated { .. }
            | Command::Rebooted { .. }
            | Command::Release { .. }
            | Command::Rekey { .. }
            | Command::GiveUp { .. }
            | Command::Snapshot { .. }
            | Command::GrowDisk { .. }
            | Command::DisksGrown { .. }
            | Command::Prepare { .. }
            | Command::Hotplug { .. }
            | Command::SwitchDisks { .. }
            | Command::Image { .. }
            | Command::Scheduling(_)
            | Command::StartMigration { .. }
            | Command::RenewMigrationToken { .. }
            | Command::Cutover { .. }
            | Command::EndPostCopy { .. }
            | Command::LeaveCopies { .. }
            | Command::AbortMigration { .. }
            | Command::ReportMigration { .. }
            | Command::SetSettings { .. }
            | Command::LongerLeasesEnded { .. }
            | Command::SetRule { .. }
            | Command::SetQuota { .. }
            | Command::SetTeam { .. }
            | Command::SetMail { .. }
            | Command::FoundTrust { .. }
            | Command::CreateJoinToken { .. }
            | Command::RevokeJoinToken { .. }
            | Command::CreateAccessToken { .. }
            | Command::SignIn(_)
            | Command::RevokeAccessToken { .. }
            | Command::RotateAuthority { .. }
            | Command::RetireRoot { .. }
            | Command::TrustCluster { .. }
            | Command::DistrustCluster { .. }
            | Command::SetAlert { .. }
            | Command::Recover { .. }
            | Command::RaiseLevel { .. }
            | Command::ReportActivity { .. }
            | Command::Note { .. } => {}
        }
    }

    fn describe_replica(&self, command: &ReplicaCommand, it: &mut Description) {
        if command.only_vm().is_none() {
            let names = command.vms().into_iter().map(|vm| self.vm_label(vm));
            it.show("vms", Vec::from_iter(names));
        }
        let point = |vm, id| Some(&self.chosen_point(vm, id).ok()?.name);
        match command {
            ReplicaCommand::Create {
                target,
                options,
                allows_stop,
                ..
            } => {
                it.show("destination", self.remotes.label(&target.cluster));
                it.show("options", options);
                it.show("allows_stop", allows_stop);
            }
            ReplicaCommand::Set { change, .. } => it.show("change", change),
            ReplicaCommand::Test {
                vm,
                point: id,
                target,
            } => {
                it.show("clone", &target.name);
                it.show("point", point(*vm, Some(*id)));
            }
            ReplicaCommand::FailOver { vms } => {
                it.show(
                    "points",
                    Vec::from_iter(vms.iter().map(|(vm, id)| point(*vm, *id))),
                );
            }
            ReplicaCommand::CancelSwitch { .. } => it.show("cancel", true),
            _ => {}
        }
    }

    fn describe_task(&self, task: &Task, it: &mut Description) {
        match task {
            Task::Shutdown { .. } => it.show("power_action", PowerAction::Shutdown),
            Task::Clone { target, .. } => it.show("clone", &target.name),
            Task::CreateImage { source, .. } => {
                it.show("url", source.shown_url());
                it.show("vm", task.vm().map(|vm| self.vm_label(vm)));
            }
            Task::Restore { backup, .. } | Task::DeleteBackup { backup, .. } => {
                it.show("backup", backup);
                if task.vm().is_some() {
                    it.show("in_place", true);
                }
            }
            Task::BackupTrash { action, .. } => match action {
                TrashAction::Undelete(backup) => it.show("backup", backup),
                TrashAction::Purge(backups) => it.show("backups", backups),
                TrashAction::Expire => {}
            },
            Task::MoveDisks { to, .. } | Task::Backup { to: Some(to), .. } => {
                it.show("destination", self.volume_label(*to));
            }
            _ => {}
        }
    }
}

fn describe_trash(command: &TrashCommand, it: &mut Description) {
    match command {
        TrashCommand::PurgeVm { .. } => it.show("purge", true),
        TrashCommand::RestoreVm { deletion, .. } => it.show("deletion", deletion),
        TrashCommand::RestoreFile { path, .. }
        | TrashCommand::Empty {
            path: Some(path), ..
        } => it.show("file", path),
        TrashCommand::Empty { path: None, .. } => it.show("all_files", true),
        TrashCommand::Reclaim { .. } | TrashCommand::Age { .. } => {}
    }
}

//! Names the object of a command, for audit records and authorization errors.

use super::remote::RemoteCommand;
use super::{Command, TrashCommand};
use crate::ids::{MigrationId, NodeId, VmId, VolumeId};
use crate::replicated::event::Object;
use crate::replicated::state::ClusterState;

impl Command {
    /// Names the command's object, such as `vm/web-1` or `migration/m-12`; empty for the cluster itself.
    ///
    /// Call this before applying the command, which may remove the object.
    pub fn object(&self, state: &ClusterState) -> String {
        match self {
            Command::InitCluster { .. }
            | Command::SetSettings { .. }
            | Command::LongerLeasesEnded { .. }
            | Command::Voters { .. }
            | Command::FoundTrust { .. }
            | Command::Recover { .. }
            | Command::RaiseLevel { .. }
            | Command::RotateAuthority { .. }
            | Command::RetireRoot { .. } => String::new(),
            Command::JoinNode { name, .. } | Command::CreateJoinToken { node: name, .. } => {
                format!("node/{name}")
            }
            Command::SignIn(command) => command.object(),
            Command::RevokeJoinToken { id } => format!("join-token/{id}"),
            Command::CreateAccessToken { id, .. } | Command::RevokeAccessToken { id } => {
                format!("token/{id}")
            }
            Command::TrustCluster { name, .. } | Command::DistrustCluster { name } => {
                format!("cluster/{name}")
            }
            Command::RemoveNode { node }
            | Command::RenameNode { node, .. }
            | Command::RegisterNode { node, .. }
            | Command::Absent { node, .. }
            | Command::Returned { node, .. }
            | Command::NodeLost { node, .. }
            | Command::HostOff { node, .. }
            | Command::StartDrain { node, .. }
            | Command::DrainTrouble { node, .. }
            | Command::EndDrain { node }
            | Command::Uncordon { node, .. }
            | Command::StayAway { node, .. }
            | Command::ReportActivity { node, .. }
            | Command::EndFailback { node } => named_node(state, *node),
            Command::AddVolume { name, .. } => format!("volume/{name}"),
            Command::RemoveVolume { volume }
            | Command::CertifyVolume { volume, .. }
            | Command::RelocateVolume { volume, .. }
            | Command::Volume { volume, .. }
            | Command::SetAccount { volume, .. }
            | Command::SignedIn { volume, .. }
            | Command::Redirect { volume, .. } => named_volume(state, *volume),
            Command::LeaveFile { volume, path, .. } | Command::FileGone { volume, path, .. } => {
                format!("{}/{path}", named_volume(state, *volume))
            }
            Command::VolumeMeasured { volume, .. } | Command::Lun { volume, .. } => {
                named_volume(state, *volume)
            }
            Command::Trash(command) => match command {
                TrashCommand::PurgeVm { vm } => named_vm(state, *vm),
                TrashCommand::RestoreVm { name, .. } => format!("vm/{name}"),
                TrashCommand::RestoreFile { volume, .. }
                | TrashCommand::Empty { volume, .. }
                | TrashCommand::Reclaim { volume, .. } => named_volume(state, *volume),
                TrashCommand::Age { .. } => String::new(),
            },
            Command::Image { name, .. } => format!("image/{name}"),
            Command::CreateVm { name, .. } => format!("vm/{name}"),
            Command::DeleteVm { vm, .. }
            | Command::ChangeVm { vm, .. }
            | Command::DefineVm { vm, .. }
            | Command::Wish { vm, .. }
            | Command::StopVm { vm, .. }
            | Command::SetDesired { vm, .. }
            | Command::ExportDisks { vm, .. }
            | Command::EndExport { vm, .. }
            | Command::StartVm { vm, .. }
            | Command::DisksMade { vm, .. }
            | Command::Activated { vm, .. }
            | Command::Rebooted { vm, .. }
            | Command::Release { vm, .. }
            | Command::Rekey { vm, .. }
            | Command::GiveUp { vm, .. }
            | Command::Snapshot { vm, .. }
            | Command::GrowDisk { vm, .. }
            | Command::Prepare { vm, .. }
            | Command::DisksGrown { vm, .. }
            | Command::Hotplug { vm, .. }
            | Command::QueueMigration { vm, .. } => named_vm(state, *vm),
            Command::StartMigration { migration, .. }
            | Command::RenewMigrationToken { migration, .. }
            | Command::Cutover { migration, .. }
            | Command::SwitchDisks { migration, .. }
            | Command::EndPostCopy { migration, .. }
            | Command::LeaveCopies { migration }
            | Command::AbortMigration { migration, .. }
            | Command::LimitMigration { migration, .. }
            | Command::ReportMigration { migration, .. } => named_migration(*migration),
            Command::SetNetwork { name, .. } => format!("network/{name}"),
            Command::Conditional(command) => command.unconditional().object(state),
            Command::SetMail { .. } => "cluster/mail".to_owned(),
            Command::SetQuota { tag, .. } => format!("quota/{tag}"),
            Command::SetTeam { tag, .. } => format!("team/{tag}"),
            Command::SetRule { name, .. } => format!("rule/{name}"),
            Command::SetAlert { kind, .. } => named(state, kind.objects().first()),
            Command::Operation(command) => command.object(state),
            Command::Scheduling(command) => named(state, command.object().as_ref()),
            Command::Remote(command) => match &**command {
                RemoteCommand::Invite { name, .. }
                | RemoteCommand::Accept { name, .. }
                | RemoteCommand::Pair { name, .. }
                | RemoteCommand::Allow { name, .. }
                | RemoteCommand::Remove { name, .. } => format!("remote/{name}"),
                RemoteCommand::Lend { volume, .. } => named_volume(state, *volume),
                RemoteCommand::Borrow { volume, .. } => format!("volume/{}", volume.name),
                RemoteCommand::Drain { node, .. } => named_node(state, *node),
                RemoteCommand::Export { vm, .. }
                | RemoteCommand::ForgetVm { vm }
                | RemoteCommand::AcquireVm { vm, .. } => named_vm(state, *vm),
                RemoteCommand::TakeOver { cluster, .. } => {
                    format!("remote/{}", state.remotes.label(cluster))
                }
                RemoteCommand::AdoptFile { volume, path, .. }
                | RemoteCommand::ForgetFile { volume, path, .. } => {
                    format!("{}/{path}", named_volume(state, *volume))
                }
                RemoteCommand::Resolve { migration, .. } => named_migration(*migration),
                _ => String::new(),
            },
            Command::Replica(command) => named(state, command.only_vm().map(Object::Vm).as_ref()),
            Command::Note { objects, .. } => named(state, objects.first()),
        }
    }
}

fn named(state: &ClusterState, object: Option<&Object>) -> String {
    match object {
        None | Some(Object::Cluster) => String::new(),
        Some(Object::Node(node)) => named_node(state, *node),
        Some(Object::Vm(vm)) => named_vm(state, *vm),
        Some(Object::Volume(volume)) => named_volume(state, *volume),
        Some(Object::Migration(migration)) => named_migration(*migration),
    }
}

fn named_node(state: &ClusterState, node: NodeId) -> String {
    format!("node/{}", state.node_label(node))
}

fn named_vm(state: &ClusterState, vm: VmId) -> String {
    format!("vm/{}", state.vm_label(vm))
}

fn named_volume(state: &ClusterState, volume: VolumeId) -> String {
    match state.volumes.get(&volume) {
        Some(known) => format!("volume/{}", known.name),
        None => format!("volume/{volume}"),
    }
}

fn named_migration(migration: MigrationId) -> String {
    format!("migration/{migration}")
}

//! Decides whether a stopped VM's disk files can be created, grown or filled now, and by which node.

use crate::feature_levels::{PREPARED_DISKS, STOPPED_UNLINK};
use crate::ids::{Name, NodeId};
use crate::replicated::state::operations::Task;
use crate::replicated::state::{
    ClusterState, Desired, Disk, Liveness, MaintenanceState, Node, NodeRole, Vm,
};
use crate::text::text;

/// The state of a stopped VM whose disk files are missing, too small or unfilled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PreparationStatus {
    /// This node creates, grows or fills the files, or is about to.
    Running(NodeId),
    /// The preparation waits for something that ends by itself.
    Waiting(String),
    /// The preparation needs an administrator. Show the reason with [`crate::worded`].
    Blocked(String),
}

impl Vm {
    /// Explains why a stopped VM's disks are not ready, and how to get them.
    pub(crate) fn preparation_advice(&self) -> String {
        let name = &self.name;
        let is_path = |disk: &Disk| disk.image.as_ref().is_some_and(|it| it.starts_with('/'));
        match &self.preparation.failure {
            _ if self.preparation.may_have_moved => text!(DiskMayHaveMoved, name),
            Some(why) if self.preparation.is_suspended && self.disks.iter().any(is_path) => {
                text!(PreparationFromFileFailed, name, why)
            }
            Some(why) if self.preparation.is_suspended => text!(PreparationFailed, name, why),
            _ => text!(DisksNotPrepared, name),
        }
    }
}

impl ClusterState {
    /// Returns the state of the VM's preparation; `None` if it needs none, or if its next start does the work.
    pub fn preparation_status(&self, vm: &Vm) -> Option<PreparationStatus> {
        use PreparationStatus::{Blocked, Running, Waiting};
        if let Some(runner) = self.preparation_runner(vm) {
            return Some(Running(runner));
        }
        let awaits_start = vm.preparation_fills() && !self.allows_stopped_fill(vm);
        if self.level < PREPARED_DISKS || !vm.is_preparation_due() || awaits_start {
            return None;
        }
        let name = &vm.name;
        if vm.preparation.is_suspended {
            return Some(Blocked(vm.preparation_advice()));
        }
        if let Some(why) = vm.disk_mismatch().or_else(|| self.disk_doubt(vm)) {
            return Some(Blocked(why));
        }
        let failures = |node: &Node| {
            let failed_on = vm.preparation.failed_on.iter();
            failed_on.filter(|failed| **failed == node.id).count()
        };
        let rank = |node: &&Node| {
            let may_stop = node.duty != MaintenanceState::Active || node.absence.is_some();
            (failures(node), may_stop, spread(vm, node.id))
        };
        let Some(node) = self.preparers(vm).min_by_key(rank) else {
            return Some(Blocked(text!(NoOnlineNodeReachesDisks, name)));
        };
        let is_moving = self.locked_by_remote(vm.id).is_some()
            || self.open_migration(vm.id).is_some()
            || (self.open_operations())
                .any(|it| matches!(it.task, Task::MoveDisks { vm: moved, .. } if moved == vm.id));
        Some(if let Some(reason) = self.comparison_wait(vm) {
            Waiting(reason)
        } else if vm.preparation_fills() {
            self.fill_obstacle(vm).map_or(Running(node.id), Waiting)
        } else if is_moving {
            Waiting(text!(PreparationAwaitsMove, name))
        } else if vm.disks_made() && !vm.snapshots_are_settled() {
            Waiting(text!(PreparationAwaitsSnapshots, name))
        } else {
            Running(node.id)
        })
    }

    /// Explains why the fill of a stopped VM must wait. It can take minutes, so all other work comes first.
    fn fill_obstacle(&self, vm: &Vm) -> Option<String> {
        let is_obstacle = |task: &Task| {
            let awaits_fill = self.level >= STOPPED_UNLINK && matches!(task, Task::Fill { .. });
            task.vm() == Some(vm.id) && !awaits_fill
        };
        let name = &vm.name;
        let is_moving =
            self.locked_by_remote(vm.id).is_some() || self.open_migration(vm.id).is_some();
        if is_moving && !self.is_export_queued(vm.id) {
            Some(text!(PreparationAwaitsMove, name))
        } else if self.open_operations().any(|it| is_obstacle(&it.task)) {
            Some(text!(FillAwaitsOperation, name))
        } else if vm.snapshots.iter().any(|it| it.deleted) {
            Some(text!(PreparationAwaitsSnapshots, name))
        } else {
            None
        }
    }

    /// Whether the VM is stopped, and a preparation could fill all its backed disks.
    pub fn can_unlink_stopped(&self, vm: &Vm) -> bool {
        let can_fill = |disk: &Disk| {
            let volume = self.volumes.get(&disk.volume);
            disk.made && volume.is_some_and(|it| it.allows_stopped_fill())
        };
        self.level >= STOPPED_UNLINK
            && vm.desired == Desired::Stopped
            && vm.ownership.owner.is_none()
            && vm
                .disks
                .iter()
                .filter(|it| it.backing.is_some())
                .all(can_fill)
    }

    /// Whether the attempt that began with this record may take another step of its fill. Any change ends the attempt,
    /// so a start waits for one step at most.
    pub fn may_continue_fill(&self, vm: &Vm) -> bool {
        self.vms.get(&vm.id) == Some(vm)
            && vm.is_preparation_due()
            && self.allows_stopped_fill(vm)
            && self.fill_obstacle(vm).is_none()
    }

    /// The node that prepares the VM's disks, or should begin to.
    pub fn preparing_node(&self, vm: &Vm) -> Option<NodeId> {
        match self.preparation_status(vm)? {
            PreparationStatus::Running(node) => Some(node),
            PreparationStatus::Waiting(_) | PreparationStatus::Blocked(_) => None,
        }
    }

    /// The node whose attempt is in progress. A lost node's attempt is replaced under a new token.
    pub(crate) fn preparation_runner(&self, vm: &Vm) -> Option<NodeId> {
        let runner = self.nodes.get(&vm.preparation.runner?)?;
        (runner.liveness == Liveness::Up).then_some(runner.id)
    }

    /// The nodes that are up and reach the VM's disks and their images. A learner is trusted only with its own VMs, so
    /// it qualifies only if no voter reaches them.
    pub(crate) fn preparers(&self, vm: &Vm) -> impl Iterator<Item = &Node> + use<'_> {
        let images = vm.disks.iter().filter_map(|disk| disk.image.as_deref());
        let images = images.filter_map(|image| self.images.get(&Name::new(image).ok()?));
        let volumes = (vm.disks.iter().map(|disk| disk.volume)).chain(images.map(|it| it.volume));
        let volumes: Vec<_> = volumes.map(|volume| self.volumes.get(&volume)).collect();
        let reaches = move |node: &Node| {
            (volumes.iter()).all(|volume| volume.is_some_and(|volume| volume.reaches(node.id)))
        };
        let has_voter = (self.nodes.values()).any(|it| it.role == NodeRole::Voter && reaches(it));
        let role = if has_voter {
            NodeRole::Voter
        } else {
            NodeRole::Learner
        };
        (self.nodes.values())
            .filter(move |it| it.role == role && it.liveness == Liveness::Up && reaches(it))
    }
}

/// A hash of both IDs, which spreads the work on stopped VMs over the nodes.
pub(super) fn spread(vm: &Vm, node: NodeId) -> u64 {
    (node.0 ^ vm.id.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

//! Applies disk exports, which serve a VM's disks over NBD instead of running its guest.
//!
//! ```text
//!  off ─► asked for ─► placed and started as any VM is, under a token of its own ─► stopped, or its owner lost: off
//! ```
//!
//! An export has an owner, leases and a deadline like a running VM, so nothing else uses its disks. It ends with its
//! owner and is not restarted elsewhere.

use super::{Applied, Entry};
use crate::feature_levels::EXCLUSIVE_EXPORTS;
use crate::ids::{NodeId, VmId};
use crate::replicated::event::{Object, Severity};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::state::{ClusterState, Desired, Vm};
use crate::text::text;

impl Vm {
    /// Ends any export, because the VM has lost its owner.
    pub(super) fn is_released(&mut self) {
        self.export = None;
        if std::mem::take(&mut self.exported) {
            self.desired = Desired::Stopped;
        }
    }
}

impl ClusterState {
    pub(super) fn end_export(&mut self, entry: &mut Entry<'_>, vm: VmId) -> Applied {
        if self.vm(vm)?.exported {
            return self.set_desired(entry, vm, Desired::Stopped, false, None);
        }
        Ok(Outcome::Nothing)
    }

    pub(super) fn export_disks(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        on: Option<NodeId>,
    ) -> Applied {
        if let Some(node) = on {
            self.node(node)?;
        }
        let is_exclusive = self.level >= EXCLUSIVE_EXPORTS;
        let known = self.vm_mut(vm)?;
        if known.exported {
            return if is_exclusive {
                Err(Rejection::Exported { vm })
            } else {
                Ok(Outcome::Nothing)
            };
        }
        if let Some(owner) = known.ownership.owner {
            return Err(Rejection::Owned { vm, owner });
        }
        let problem = match known.desired {
            Desired::Running => text!(ExportWhileRunning),
            Desired::Stopped if known.disks.is_empty() => text!(ExportWithoutDisks),
            Desired::Stopped => "",
        };
        if !problem.is_empty() {
            return Err(Rejection::BadSpec {
                field: "disks".into(),
                problem: problem.into(),
            });
        }
        known.exported = true;
        known.export = is_exclusive.then_some(entry.index);
        // NBD clients may change the disks, which invalidates saved memory.
        known.resumes_from = None;
        let name = known.name.clone();
        self.request_run(vm, on)?;
        self.note(
            entry,
            Severity::Info,
            vec![Object::Vm(vm)],
            "vm.export-asked",
            text!(ExportRequested, name),
            None,
        );
        Ok(Outcome::Nothing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::command::{Command, ReleaseReason};
    use crate::replicated::state::MigrationCause;
    use crate::testing::World;

    fn export(vm: VmId) -> Command {
        Command::ExportDisks {
            vm,
            on: None,
            ends: false,
        }
    }

    fn end(vm: VmId) -> Command {
        Command::ExportDisks {
            vm,
            on: None,
            ends: true,
        }
    }

    /// Creates a VM whose disks `node` exports.
    fn exported(world: &mut World, label: &str, node: NodeId) -> VmId {
        let vm = world.running(label, 64, node);
        let refused = world.refused(export(vm));
        assert!(refused.to_string().contains("stop it first"), "{refused}");
        world.desire(vm, Desired::Stopped);
        release(world, vm, node);
        world.done(export(vm));
        assert_eq!(world.refused(export(vm)), Rejection::Exported { vm });
        world.start(vm, node);
        world.activate(vm);
        vm
    }

    fn release(world: &mut World, vm: VmId, node: NodeId) {
        let expects = world.token(vm);
        world.done(Command::Release {
            vm,
            node,
            expects,
            reason: ReleaseReason::Stopped,
        });
    }

    #[test]
    fn exported_vm_cannot_run_or_migrate() {
        let mut world = World::new(3, 1_024);
        let vm = exported(&mut world, "db", NodeId(1));
        let refused = world.refused(Command::SetDesired {
            vm,
            desired: Desired::Running,
            forced: false,
            on: None,
        });
        assert!(refused.to_string().contains("exported"), "{refused}");
        let away = World::queue_command(vm, NodeId(2), MigrationCause::Asked);
        let refused = world.refused(away);
        assert!(refused.to_string().contains("exported"), "{refused}");
        world.done(end(vm));
        assert!(world.vm(vm).exported);
        release(&mut world, vm, NodeId(1));
        assert!(!world.vm(vm).exported);
        world.desire(vm, Desired::Running);
        world.start(vm, NodeId(2));
        assert!(!world.vm(vm).exported);
        // The former client's end request arrives late.
        world.done(end(vm));
        assert_eq!(world.vm(vm).desired, Desired::Running);
    }

    #[test]
    fn failed_export_is_not_restarted() {
        let mut world = World::new(3, 1_024);
        let lost = exported(&mut world, "db", NodeId(1));
        let broken = exported(&mut world, "web", NodeId(2));
        world.lose(NodeId(1));
        let expects = world.token(broken);
        world.done(Command::Release {
            vm: broken,
            node: NodeId(2),
            expects,
            reason: ReleaseReason::MonitorEnded("killed".into()),
        });
        for vm in [lost, broken] {
            let vm = world.vm(vm);
            assert_eq!((vm.exported, vm.desired), (false, Desired::Stopped));
            assert!(vm.ownership.settle, "its last writes may be under way");
        }
    }

    #[test]
    fn stop_ends_an_unplaced_export() {
        let mut world = World::new(1, 1_024);
        let vm = world.running("db", 64, NodeId(1));
        world.desire(vm, Desired::Stopped);
        release(&mut world, vm, NodeId(1));
        world.done(export(vm));
        world.desire(vm, Desired::Stopped);
        assert!(!world.vm(vm).exported);
    }

    #[test]
    fn a_late_end_request_does_not_end_the_next_export() {
        let mut world = World::new(1, 1_024);
        let vm = exported(&mut world, "db", NodeId(1));
        let first = world.vm(vm).export.unwrap();
        world.desire(vm, Desired::Stopped);
        release(&mut world, vm, NodeId(1));
        world.done(export(vm));
        world.done(Command::EndExport { vm, export: first });
        let export = world.vm(vm).export.expect("the second export continues");
        world.done(Command::EndExport { vm, export });
        assert!(!world.vm(vm).exported);
    }
}

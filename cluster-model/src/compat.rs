//! Public paths of earlier releases. New code does not use them.

use crate::node::permit::ClaimAck;
use crate::{
    Call, ClusterState, Disk, DiskSpec, LogIndex, MonitorView, Name, PowerAction, PowerRequests,
    Rejection, Vm, VmChange, VmId, VmSpec,
};

#[doc(hidden)]
pub use crate::{
    AuditContext as Asked, CallerIdentity as Who, MaintenanceState as Duty,
    MemberStatus as Standing, MonitorActivity as Attends, PlacementError as NoPlace,
    PowerAction as Wish, PowerRequests as Wishes, ProposalDenied as NotYours, QemuConfig as Pc,
    SnapshotKind as Keeps, StoredReply as Answered, access as trust,
    cluster::{alert, membership, quorum as votes, recovery},
    migration::{
        arrival, networks, queue, summary, supervisor as supervise, support as migration_support,
    },
    node::{agent, flow, permit, phase},
    ownership::{fencing, lease, lease_deadline as fuse, settle, watchdog},
    replicated::{command, event, level, limits, rejection, reply, settings, state},
    scheduling::{
        admission, balance, cpu, decision, drain, failback, failover, fleet, memory, placement,
        qemu,
    },
    storage::{file_names, migration as storage_move, paths, snapshots},
};

impl ClusterState {
    #[doc(hidden)]
    pub fn defined_anew(
        &self,
        index: LogIndex,
        vm: VmId,
        name: &Name,
        asked: (&VmSpec, &[DiskSpec]),
    ) -> Result<Vm, Rejection> {
        self.redefinition(index, vm, name, asked)
    }
}

impl Vm {
    #[doc(hidden)]
    pub fn goes_on(&self) -> bool {
        self.has_guest_state()
    }

    #[doc(hidden)]
    pub fn disks_spoken_for(&self) -> impl Iterator<Item = &Disk> {
        self.reserved_disks()
    }

    #[doc(hidden)]
    pub fn has_names_of_its_own(&self) -> bool {
        self.has_generated_disk_names()
    }
}

impl ClaimAck {
    #[doc(hidden)]
    pub fn of_a_machine_that_ran(monitor: &MonitorView) -> Option<ClaimAck> {
        Self::from_paused_monitor(monitor)
    }
}

impl PowerRequests {
    #[doc(hidden)]
    pub fn pressed_after(&self, heard: LogIndex) -> Option<PowerAction> {
        self.one_shot_after(heard)
    }
}

impl crate::Capabilities {
    #[doc(hidden)]
    pub fn needs_broker(&self) -> bool {
        self.is_brokered || self.has_account
    }
}

impl Call {
    #[doc(hidden)]
    pub fn concerns_machine(self) -> bool {
        self.concerns_vm()
    }
}

impl VmChange {
    #[doc(hidden)]
    pub fn takes_a_start(&self) -> bool {
        self.requires_restart()
    }
}

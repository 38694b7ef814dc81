//! Applies a planned switch, which only the primary's log decides.
//!
//! ```text
//!  request ─► stop the guests ─► a last pass for each ─► commit: the next term ─► the other cluster starts them
//!      └──────────── withdrawn, or a pass stalls ─► the guests start here again
//! ```

use super::super::{Applied, Entry};
use super::points::NewPoint;
use super::{refuse, wait_for};
use crate::feature_levels::SAFE_DEFAULTS;
use crate::ids::{LogIndex, VmId};
use crate::replicated::event::Severity;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::replicas::SwitchStep;
use crate::replicated::state::replicas::{Handover, PassId, PlannedSwitch};
use crate::replicated::state::{ClusterState, Desired};
use crate::text::text;

impl ClusterState {
    pub(super) fn request_switch(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
    ) -> Result<(), Rejection> {
        self.check_side(vm, true)?;
        self.check_not_replica(vm)?;
        self.check_unlocked(vm)?;
        let ((known, replica), (name, cluster)) = (self.replica_of(vm)?, self.replica_labels(vm));
        if known.exported {
            return Err(Rejection::Exported { vm });
        }
        if let Some(problem) = self.replica_volume_problem(known) {
            return refuse(text!(SwitchUnreversible, name, problem));
        }
        wait_for(self.sending_wait(known).or_else(|| self.pass_wait(known)))?;
        wait_for(replica.problem.clone())?;
        // The guest would be down while its disks are compared, or while the link catches up.
        if self.level >= SAFE_DEFAULTS && known.has_pending_disk_change() {
            return refuse(text!(SwitchWithOtherDisks, name));
        }
        let open = replica.sending.pass.map_or(PassId(0), |it| it.id);
        let has_base = known.pass_bases(open).next().is_some();
        let is_behind = replica.sending.is_behind || replica.verification.is_repairing();
        if replica.sending.point_at_ms.is_none() || is_behind || !has_base {
            return wait_for(Some(text!(SwitchWithoutPoint, name, cluster)));
        }
        let switch = PlannedSwitch {
            group: entry.index,
            starts: known.desired == Desired::Running,
            point: None,
        };
        let replica = self.replica_mut(vm)?;
        replica.switch = Some(switch);
        // The guest may have run since a cancelled switch began this pass.
        if let Some(pass) = &mut replica.sending.pass {
            pass.is_final = false;
        }
        let detail = text!(SwitchRequested, name, cluster);
        self.note_replica(entry, vm, (Severity::Info, "replica.switching"), detail);
        Ok(())
    }

    pub(super) fn withdraw_switches(&mut self, entry: &mut Entry<'_>, vms: &[VmId]) -> Applied {
        for vm in vms {
            let (known, replica) = self.replica_of(*vm)?;
            if replica.switch.is_none() {
                return refuse(text!(NotSwitching, name = known.name));
            }
        }
        for vm in vms {
            self.cancel_switch_of(entry, *vm, text!(SwitchWithdrawn));
        }
        Ok(Outcome::Nothing)
    }

    /// Cancels the switch of a VM and of all that were to change sides with it.
    pub(super) fn cancel_switch_of(&mut self, entry: &mut Entry<'_>, vm: VmId, why: &str) {
        let Some(switch) = self.replica_of(vm).ok().and_then(|(_, it)| it.switch) else {
            return;
        };
        let members: Vec<VmId> = self.switch_group(switch.group).map(|it| it.id).collect();
        for id in members {
            if let Some(known) = self.vms.get_mut(&id)
                && let Some(switch) = known.replica.as_mut().and_then(|it| it.switch.take())
                && switch.starts
                && known.desired == Desired::Stopped
            {
                // The VM exists, so this cannot fail.
                let _ = self.request_run(id, None);
            }
            let detail = text!(SwitchCancelled, name = self.vm_label(id), why);
            self.note_replica(
                entry,
                id,
                (Severity::Warn, "replica.switch-cancelled"),
                detail,
            );
        }
    }

    pub(super) fn advance_switch(&mut self, entry: &mut Entry<'_>, group: LogIndex) -> Applied {
        let members: Vec<VmId> = self.switch_group(group).map(|it| it.id).collect();
        match (self.switch_step(group), members.first()) {
            (Some(SwitchStep::Stop(vms)), _) => {
                for vm in vms {
                    self.set_desired(entry, vm, Desired::Stopped, false, None)?;
                }
            }
            (Some(SwitchStep::Commit), Some(first)) => {
                let committed = self.for_all(&members, |state, vm| state.hand_over(entry, *vm));
                if let Err(rejection) = committed {
                    self.cancel_switch_of(entry, *first, &rejection.in_words(self));
                }
            }
            _ => {}
        }
        Ok(Outcome::Nothing)
    }

    fn hand_over(&mut self, entry: &mut Entry<'_>, vm: VmId) -> Result<(), Rejection> {
        let replica = self.replica_of(vm)?.1;
        let at_ms = replica.sending.point_at_ms.unwrap_or(entry.at_ms);
        let handover = replica.switch.and_then(|switch| {
            Some(Handover {
                point: switch.point?,
                starts: switch.starts,
            })
        });
        let Some(handover) = handover else {
            return refuse(text!(ReplicaStale));
        };
        self.forget_passes(entry, vm);
        let point = NewPoint {
            id: handover.point,
            kind: None,
            at_ms,
            quiesced: None,
        };
        self.add_point(entry, vm, point)?;
        let known = self.vm_mut(vm)?;
        (known.held, known.resumes_from) = (None, None);
        let replica = self.replica_mut(vm)?;
        replica.enter(replica.role.term + 1);
        (replica.handover, replica.receiving.base) = (Some(handover), Some(handover.point));
        replica.role.consents = replica.allows_stop;
        let (name, cluster) = self.replica_labels(vm);
        let detail = text!(Switched, name, cluster);
        self.note_replica(entry, vm, (Severity::Info, "replica.switched"), detail);
        Ok(())
    }
}

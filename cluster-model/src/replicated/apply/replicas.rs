//! Applies the commands of replicas; see [`crate::replica`] for the protocol.

mod lock;
mod points;
mod receiving;
mod recovery;
mod roles;
mod sending;
mod switches;
mod takeover;
mod verification;

use super::{Applied, Entry};
use crate::ids::{NodeId, VmId};
use crate::replicated::command::replicas::{ReplicaChange, ReplicaCommand, ReplicaStep};
use crate::replicated::event::{Object, Severity};
use crate::replicated::limits::within;
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::replicas::{
    BANDWIDTH_BYTES_S, EVERY_S, REPLICAS_MAX, RETAINED_EVERY_S, RETAINED_POINTS, VERIFY_EVERY_S,
};
use crate::replicated::state::remotes::Target;
use crate::replicated::state::replicas::{Replica, ReplicaId, ReplicaOptions, SiteRole};
use crate::replicated::state::{ClusterState, Vm};
use crate::text::text;

fn refuse<T>(problem: impl Into<String>) -> Result<T, Rejection> {
    let problem = problem.into();
    Err(Rejection::Remote { problem })
}

/// Rejects a command for as long as there is a reason to wait.
fn wait_for(reason: Option<impl Into<String>>) -> Result<(), Rejection> {
    match reason.map(Into::into) {
        Some(problem) => Err(Rejection::RemoteBusy { problem }),
        None => Ok(()),
    }
}

/// Rejects a command whose proposer saw an older state.
fn expect(is_current: bool) -> Result<(), Rejection> {
    wait_for((!is_current).then(|| text!(ReplicaStale)))
}

impl ReplicaOptions {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        within("every_s", self.every_s, &EVERY_S, "seconds")?;
        if let Some(every_s) = self.verify_every_s {
            within("verify_every_s", every_s, &VERIFY_EVERY_S, "seconds")?;
        }
        if let rate @ 1.. = self.bandwidth_max_bytes_s {
            within("bandwidth_max_bytes_s", rate, &BANDWIDTH_BYTES_S, "bytes/s")?;
        }
        Ok(())
    }
}

impl Replica {
    fn new(id: ReplicaId, target: Target, is_first_site: bool, allows_stop: bool) -> Replica {
        Replica {
            id,
            target,
            is_first_site,
            role: SiteRole {
                term: 0,
                consents: allows_stop,
                revision: 0,
            },
            recorded: None,
            must_read_role: false,
            allows_stop,
            options: ReplicaOptions::default(),
            retention: Default::default(),
            peer: None,
            is_abandoned: false,
            problem: None,
            switch: None,
            handover: None,
            takeover: None,
            sending: Default::default(),
            receiving: Default::default(),
            verification: Default::default(),
            peer_verifies: false,
            earlier: Vec::new(),
        }
    }
}

impl ClusterState {
    pub(super) fn apply_replica(
        &mut self,
        entry: &mut Entry<'_>,
        command: &ReplicaCommand,
    ) -> Applied {
        match command {
            ReplicaCommand::Create {
                vms,
                target,
                options,
                allows_stop,
            } => self.for_all(vms, |state, (vm, id)| {
                let replica = Replica {
                    options: *options,
                    ..Replica::new(*id, target.clone(), true, *allows_stop)
                };
                state.create_replica(entry, *vm, replica)
            }),
            ReplicaCommand::Set { vms, change } => {
                self.for_all(vms, |state, vm| state.change_replica(entry, *vm, change))
            }
            ReplicaCommand::Delete { vms } => {
                self.for_all(vms, |state, vm| state.delete_replica(entry, *vm))
            }
            ReplicaCommand::Test { vm, point, target } => {
                self.check_side(*vm, false)?;
                let id = self.start_point_clone(entry, (*vm, *point), target)?;
                Ok(Outcome::Operation(id))
            }
            ReplicaCommand::Switch { vms } => {
                self.for_all(vms, |state, vm| state.request_switch(entry, *vm))
            }
            ReplicaCommand::CancelSwitch { vms } => self.withdraw_switches(entry, vms),
            ReplicaCommand::FailOver { vms } => self.for_all(vms, |state, (vm, point)| {
                state.fail_over(entry, *vm, *point)
            }),
            ReplicaCommand::Verify { vms } => {
                self.for_all(vms, |state, vm| state.request_verification(entry, *vm))
            }
            ReplicaCommand::Compared {
                vm,
                base,
                began_at_ms,
                outcome,
            } => {
                expect(self.replica_of(*vm)?.1.accepts_slice(*base, *began_at_ms))?;
                self.slice_compared(entry, *vm, *outcome)
            }
            ReplicaCommand::AdvanceSwitch { group } => self.advance_switch(entry, *group),
            ReplicaCommand::Heard {
                cluster,
                reports,
                missing,
            } => self.hear(entry, cluster, reports, missing),
            ReplicaCommand::Accept { cluster, id, offer } => {
                self.accept_replica(entry, cluster, *id, offer)
            }
            ReplicaCommand::Define { vm, offer } => {
                self.atomically(|state| state.define_replica(entry, *vm, offer))
            }
            ReplicaCommand::Begin {
                vm,
                term,
                pass,
                method,
                age_ms,
                quiesced,
            } => self.begin_incoming(entry, (*vm, *term), (*pass, *method), (*age_ms, *quiesced)),
            ReplicaCommand::Step { vm, node, step } => {
                self.apply_replica_step(entry, (*vm, *node), step)
            }
        }
    }

    fn apply_replica_step(
        &mut self,
        entry: &mut Entry<'_>,
        (vm, node): (VmId, NodeId),
        step: &ReplicaStep,
    ) -> Applied {
        expect(self.replica_node(self.vm(vm)?) == Some(node))?;
        match *step {
            ReplicaStep::Recorded { revision, volume } => {
                self.role_recorded(entry, vm, (revision, volume))?;
            }
            ReplicaStep::Restored { role } => self.role_restored(entry, vm, role)?,
            ReplicaStep::Claim { expects, above } => {
                let token = self.claim_stopped(entry, (vm, node), expects, above)?;
                return Ok(Outcome::Token(token));
            }
            ReplicaStep::Ready { token, until } => self.files_ready(entry, vm, token, until)?,
            ReplicaStep::Track { pass } => self.track(entry, vm, pass)?,
            ReplicaStep::Capture { pass } => self.capture(entry, vm, pass)?,
            ReplicaStep::CaptureTrackers { pass } => self.capture_trackers(entry, vm, pass)?,
            ReplicaStep::Release { pass } => self.release_capture(entry, vm, pass),
            ReplicaStep::Progress {
                pass,
                done_permille,
            } => self.pass_progressed(vm, pass, done_permille)?,
            ReplicaStep::Sent { pass, point_at_ms } => {
                self.pass_sent(entry, vm, pass, point_at_ms)?;
            }
            ReplicaStep::Stalled { ref problem } => self.sender_stalled(entry, vm, problem)?,
            ReplicaStep::Altered { base } => {
                expect(self.replica_of(vm)?.1.receiving.base == Some(base))?;
                self.record_mismatch(entry, vm)?;
            }
            ReplicaStep::Written {
                token,
                since,
                position,
                is_exact,
            } => self.pass_written(entry, (vm, token), since, (position, is_exact))?,
        }
        Ok(Outcome::Nothing)
    }

    fn for_all<T>(
        &mut self,
        items: &[T],
        mut change: impl FnMut(&mut ClusterState, &T) -> Result<(), Rejection>,
    ) -> Applied {
        self.atomically(|state| items.iter().try_for_each(|item| change(state, item)))?;
        Ok(Outcome::Nothing)
    }

    pub(crate) fn replica_of(&self, vm: VmId) -> Result<(&Vm, &Replica), Rejection> {
        let known = self.vm(vm)?;
        match known.replica.as_deref() {
            Some(replica) => Ok((known, replica)),
            None => refuse(text!(NotReplicated, name = known.name)),
        }
    }

    fn replica_mut(&mut self, vm: VmId) -> Result<&mut Replica, Rejection> {
        let known = self.vm_mut(vm)?;
        match known.replica.as_deref_mut() {
            Some(replica) => Ok(replica),
            None => refuse(text!(NotReplicated, name = known.name)),
        }
    }

    /// The names of a replicated VM and of the other cluster.
    fn replica_labels(&self, vm: VmId) -> (String, String) {
        let replica = self.vms.get(&vm).and_then(|it| it.replica.as_ref());
        let cluster = replica.map(|it| self.remotes.label(&it.target.cluster));
        (self.vm_label(vm), cluster.unwrap_or_default())
    }

    /// Checks that this cluster has a VM's primary, or else its replica.
    ///
    /// # Errors
    /// If the VM is not replicated, or the command belongs in the other cluster.
    pub fn check_side(&self, vm: VmId, needs_primary: bool) -> Result<(), Rejection> {
        let (name, cluster) = self.replica_labels(vm);
        match (self.replica_of(vm)?.1.is_primary(), needs_primary) {
            (false, true) => refuse(text!(NeedsPrimary, name, cluster)),
            (true, false) => refuse(text!(NeedsReplica, name, cluster)),
            (true, true) | (false, false) => Ok(()),
        }
    }

    fn note_replica(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        (severity, kind): (Severity, &str),
        detail: String,
    ) {
        self.note(entry, severity, vec![Object::Vm(vm)], kind, detail, None);
    }

    fn check_replica_count(&self) -> Result<(), Rejection> {
        if self.replicated().count() < REPLICAS_MAX {
            return Ok(());
        }
        Err(Rejection::TooLarge {
            what: text!(LimitReplicas).into(),
            max: REPLICAS_MAX as u64,
        })
    }

    fn create_replica(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        replica: Replica,
    ) -> Result<(), Rejection> {
        let known = self.vm(vm)?;
        if known.replica.is_some() {
            let (name, cluster) = self.replica_labels(vm);
            return refuse(text!(AlreadyReplicated, name, cluster));
        }
        self.check_unlocked(vm)?;
        self.check_mappings(&replica.target)?;
        self.check_replica_count()?;
        replica.options.check()?;
        if let Some(problem) = self.replication_problem(known) {
            return refuse(problem);
        }
        self.vm_mut(vm)?.replica = Some(Box::new(replica));
        self.vms.reindex();
        let (name, cluster) = self.replica_labels(vm);
        let detail = text!(ReplicaCreated, name, cluster);
        self.note_replica(entry, vm, (Severity::Info, "replica.created"), detail);
        Ok(())
    }

    fn change_replica(
        &mut self,
        entry: &mut Entry<'_>,
        vm: VmId,
        change: &ReplicaChange,
    ) -> Result<(), Rejection> {
        if change.has_options() {
            self.check_side(vm, true)?;
        }
        let replica = self.replica_mut(vm)?;
        replica.options = change.options(replica.options);
        replica.options.check()?;
        replica.retention = change.retention(replica.retention);
        let retention = replica.retention;
        within("keep", retention.count, &RETAINED_POINTS, "points")?;
        within(
            "keep_every_s",
            retention.every_s,
            &RETAINED_EVERY_S,
            "seconds",
        )?;
        if let Some(allows_stop) = change.allows_stop {
            // The volume may have a later revision.
            wait_for(replica.must_read_role.then(|| text!(ReplicaRolePending)))?;
            replica.allows_stop = allows_stop;
            replica.role.revision += u64::from(replica.role.consents != allows_stop);
            replica.role.consents = allows_stop;
        }
        let detail = text!(ReplicaChanged, name = self.vm_label(vm));
        self.note_replica(entry, vm, (Severity::Info, "replica.changed"), detail);
        self.expire_points(entry, vm);
        self.follow_peer(entry, vm)
    }
}

//! Decides the next action for a VM that this node owns, from its ownership record and its monitor process.
//!
//! Each fencing token is *claimed* (set on the disk files) at most once, because a delayed claim could readmit a former
//! writer. In doubt, the agent *re-keys*: it asks the log for a new token. If earlier writes may be in flight, it also
//! *settles* by waiting for them.

mod hotplug;
mod migration;
mod snapshots;

use super::{Act, Arrival, MonitorPhase, MonitorView, NodeView, Side, kill};
use crate::feature_levels::GUEST_TIMEOUTS;
use crate::ids::{LogIndex, Token};
use crate::replicated::command::ReleaseReason;
use crate::replicated::state::{
    ClusterState, Desired, Liveness, MigrationState, Ownership, OwnershipCause, Vm,
};
use crate::safeguards::{Safeguard, Safeguards};

/// A VM that this node owns, with no action in progress.
pub(super) struct Owned<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) view: &'a NodeView,
    pub(super) vm: &'a Vm,
    pub(super) session_since: LogIndex,
    pub(super) safeguards: Safeguards,
}

impl Owned<'_> {
    fn record(&self) -> &Ownership {
        &self.vm.ownership
    }

    /// Returns whether the record's token may be claimed, because no claim of it can have started.
    fn fresh(&self) -> bool {
        let record = self.record();
        record.since > self.session_since
            && !self.view.begun.contains(&(self.vm.id, record.token))
            && match record.cause {
                OwnershipCause::Start | OwnershipCause::Rekey => true,
                // Claimed before it was granted.
                OwnershipCause::Cutover => false,
                OwnershipCause::Created
                | OwnershipCause::Release
                | OwnershipCause::NodeLost
                | OwnershipCause::NodeRebooted => false,
            }
    }

    fn rekey(&self, settle: bool, reason: &str) -> Option<Act> {
        // Without the lease the fresh token could not be used either.
        self.view.lease_valid.then(|| Act::Rekey {
            vm: self.vm.id,
            expects: self.record().token,
            settle: settle && self.safeguards.hold(Safeguard::RekeySettles),
            reason: reason.to_owned(),
        })
    }

    fn release(&self, reason: ReleaseReason) -> Act {
        Act::Release {
            vm: self.vm.id,
            expects: self.record().token,
            reason,
        }
    }

    /// Releases a stopped VM. No token stops a write that this host's kernel has queued for a device or directory, so a
    /// monitor that may have one must exit first.
    fn release_stopped(&self, monitor: &MonitorView, reason: ReleaseReason) -> Vec<Act> {
        let is_fenced = self.vm.disks.iter().all(|disk| {
            let volume = self.state.volumes.get(&disk.volume);
            volume.is_some_and(|volume| volume.capabilities().checks_tokens)
        });
        let may_write = !is_fenced && (monitor.undrained || monitor.writes_unanswered);
        let end = may_write.then(|| kill(monitor, "it stopped without draining its disks"));
        end.into_iter().chain([self.release(reason)]).collect()
    }

    /// Whether the monitor is the source of the VM's active migration to another monitor.
    fn is_sending(&self, monitor: &MonitorView) -> bool {
        let active = self.state.active_migration(self.vm.id);
        let both = active.zip(monitor.migration.as_ref());
        both.is_some_and(|(active, part)| {
            part.id == active.id && part.side == Side::Source && !active.options.is_in_place()
        })
    }

    fn thaw(&self, monitor: &MonitorView) -> Act {
        Act::Thaw {
            vm: self.vm.id,
            token: self.record().token,
            nonce: monitor.nonce,
        }
    }

    pub(super) fn without_monitor(&self) -> Option<Act> {
        let record = self.record();
        let vm = self.vm.id;
        let migration = self.state.active_migration(vm);
        let in_place = migration.is_some_and(|migration| migration.options.is_in_place());
        if !in_place && migration.is_some_and(|it| self.view.quiet_lost.contains(&it.id)) {
            return None;
        }
        if let Some(migration) = migration
            && (in_place || !record.activated)
        {
            // The monitor exited after a re-key or during an in-place move. A cutover may still commit, so nothing
            // starts here until the log ends the migration.
            return Some(Act::ProposeAbort {
                vm,
                migration: migration.id,
                reason: "the source's monitor has exited".to_owned(),
            });
        }
        if self.vm.leaves {
            return Some(self.release(ReleaseReason::PathLost));
        }
        // After a re-key, writes under the previous token may be in flight although the record does not show it.
        let rekeyed = record.cause == OwnershipCause::Rekey;
        if self.stops_at_once() && (record.activated || rekeyed || !self.fresh()) {
            return Some(self.release(ReleaseReason::StoppedUndrained));
        }
        if record.activated {
            return Some(self.release(ReleaseReason::MonitorEnded(
                "its monitor process no longer exists".to_owned(),
            )));
        }
        if let Some(why) = self.view.start_failures.get(&(vm, record.token)) {
            return Some(self.release(why.clone()));
        }
        let settle = record.settle || rekeyed;
        if self.vm.desired == Desired::Running && self.fresh() {
            if let Some(discard) = self.discard_uncreated_snapshots() {
                return Some(discard);
            }
            if self.vm.exported && !self.vm.snapshots_made() && self.vm.must_merge_first() {
                return None;
            }
        }
        match (self.vm.desired, self.fresh()) {
            (Desired::Running, true) if self.vm.reverts_to.is_some() => Some(Act::Revert {
                vm,
                token: record.token,
                settle,
            }),
            (Desired::Running, true) => Some(Act::Start {
                vm,
                token: record.token,
                settle,
            }),
            (Desired::Running, false) => self.rekey(
                true,
                "its fencing token may already have been claimed, and no monitor uses it",
            ),
            (Desired::Stopped, true) => Some(self.release(ReleaseReason::Stopped)),
            (Desired::Stopped, false) => Some(self.release(ReleaseReason::StoppedUndrained)),
        }
    }

    /// Returns a reason to kill the monitor: the VM must move to a node that meets its needs, or a forced stop
    /// cannot proceed. The VM is released after the monitor has exited.
    fn reason_to_kill(&self, monitor: &MonitorView, current: bool) -> Option<&'static str> {
        let stands_still = match monitor.phase {
            MonitorPhase::Running => !current,
            MonitorPhase::Frozen | MonitorPhase::Refused | MonitorPhase::Quiet => true,
            MonitorPhase::Ready
            | MonitorPhase::Incoming
            | MonitorPhase::Complete
            | MonitorPhase::Stopped
            | MonitorPhase::Failed => return None,
        };
        // The destination may already have all state, so the log must end the migration first.
        if self.state.active_migration(self.vm.id).is_some() {
            None
        } else if self.vm.leaves {
            Some("this node does not meet its needs, but another one does")
        } else if self.stops_at_once() && stands_still {
            Some("a forced stop was requested")
        } else {
            None
        }
    }

    /// Returns the reason that the remaining post-copy memory will never arrive.
    fn memory_lost(&self, monitor: &MonitorView) -> Option<String> {
        let left = self.vm.remainder.as_ref()?;
        let source = self.state.nodes.get(&left.with);
        match arrival(monitor) {
            // The guest has ended and needs no more memory.
            _ if matches!(monitor.phase, MonitorPhase::Stopped | MonitorPhase::Failed) => None,
            Arrival::Whole => None,
            Arrival::Follows => left.lost.clone(),
            Arrival::CutOff => {
                let is_up = source.is_some_and(|source| source.liveness == Liveness::Up);
                let gone = !is_up && self.view.cut_off.contains(&left.migration);
                let why = || "the node that held the remaining memory was lost".to_owned();
                left.lost.clone().or_else(|| gone.then(why))
            }
        }
    }

    /// Reports that the source monitor of a post-copy migration within this node has exited.
    fn report_lost_post_copy_source(&self, monitor: &MonitorView) -> Option<Act> {
        let left = self.vm.remainder.as_ref()?;
        let waits = left.lost.is_none() && arrival(monitor) == Arrival::CutOff;
        let parts = self.view.monitors.iter();
        let mut parts = parts.filter_map(|monitor| monitor.migration.as_ref());
        let serves = parts.any(|part| part.side == Side::Source && part.id == left.migration);
        (waits && left.with == self.view.me && !serves).then(|| Act::EndPostCopy {
            vm: self.vm.id,
            migration: left.migration,
            lost: Some("the monitor that held the remaining memory has exited".to_owned()),
        })
    }

    fn stops_at_once(&self) -> bool {
        self.vm.desired == Desired::Stopped && self.vm.stop_forced
    }

    pub(super) fn with_monitor(&self, image: Token, monitor: &MonitorView) -> Vec<Act> {
        let record = self.record();
        let vm = self.vm.id;
        let current = image == record.token;
        if let Some(why) = self.reason_to_kill(monitor, current) {
            return vec![kill(monitor, why)];
        }
        if let Some(report) = self.report_lost_post_copy_source(monitor) {
            return vec![report];
        }
        if let Some(why) = self.memory_lost(monitor) {
            return vec![
                kill(monitor, &why),
                self.release(ReleaseReason::MemoryLost(why)),
            ];
        }
        match monitor.phase {
            MonitorPhase::Ready => vec![kill(monitor, super::UNSTARTED)],
            // A source that is slow to exit may have sent everything. A release would abort the migration, so the
            // destination decides first, as for a source that is already gone.
            MonitorPhase::Failed if monitor.writes_unanswered && self.is_sending(monitor) => {
                vec![kill(monitor, "the monitor failed")]
            }
            MonitorPhase::Failed => vec![
                kill(monitor, "the monitor failed"),
                self.release(ReleaseReason::MonitorEnded(
                    monitor
                        .failure
                        .clone()
                        .unwrap_or_else(|| "no reason given".to_owned()),
                )),
            ],
            MonitorPhase::Stopped
                if monitor.attends.shutdown_timed_out && self.state.level >= GUEST_TIMEOUTS =>
            {
                self.release_stopped(monitor, ReleaseReason::ShutdownTimedOut)
            }
            // Only the monitor knows whether I/O was left in flight. Since the forced stop, the record may have changed
            // to running and then to a graceful stop (seed 20,759).
            MonitorPhase::Stopped if monitor.undrained => {
                let reason = if monitor.stop_asked {
                    ReleaseReason::StoppedUndrained
                } else {
                    ReleaseReason::MonitorEnded(
                        "it stopped before its disk I/O had completed".to_owned(),
                    )
                };
                self.release_stopped(monitor, reason)
            }
            MonitorPhase::Stopped if monitor.to_restart => {
                self.release_stopped(monitor, ReleaseReason::GuestReset)
            }
            // A requested stop is not a guest shutdown, so the VM restarts if it should be running by now.
            MonitorPhase::Stopped => {
                let reason = match self.vm.desired {
                    Desired::Running
                        if !monitor.stop_asked
                            || !self.safeguards.hold(Safeguard::StopIsNoShutDown) =>
                    {
                        ReleaseReason::GuestShutDown
                    }
                    Desired::Running | Desired::Stopped => ReleaseReason::Stopped,
                };
                self.release_stopped(monitor, reason)
            }
            // The monitor's status lags the log or is wrong. Wait in either case.
            MonitorPhase::Incoming => Vec::new(),
            MonitorPhase::Complete => match &monitor.migration {
                Some(part) if current && !record.activated => vec![Act::RunAfterCutover {
                    vm,
                    token: record.token,
                    migration: part.id,
                    nonce: monitor.nonce,
                }],
                _ if current => Vec::new(),
                _ => self.catch_up(monitor, None).into_iter().collect(),
            },
            MonitorPhase::Running | MonitorPhase::Frozen | MonitorPhase::Refused
                if monitor.said_quiet =>
            {
                self.after_quiet(current, monitor).into_iter().collect()
            }
            MonitorPhase::Quiet if !self.safeguards.hold(Safeguard::QuietBinds) => {
                vec![self.thaw(monitor)]
            }
            MonitorPhase::Quiet => self.after_quiet(current, monitor).into_iter().collect(),
            MonitorPhase::Running | MonitorPhase::Frozen | MonitorPhase::Refused if !current => {
                self.catch_up(monitor, None).into_iter().collect()
            }
            MonitorPhase::Refused => {
                let reason = "the storage server rejected its fencing token, or the outcome of a write is unknown";
                self.rekey(monitor.writes_unanswered, reason)
                    .into_iter()
                    .collect()
            }
            MonitorPhase::Frozen if !self.safeguards.hold(Safeguard::FrozenThaws) => {
                vec![kill(monitor, "frozen")]
            }
            MonitorPhase::Frozen if arrival(monitor) == Arrival::CutOff => Vec::new(),
            MonitorPhase::Frozen => {
                let mut acts = vec![self.thaw(monitor)];
                acts.extend(self.source_trouble(monitor));
                acts
            }
            MonitorPhase::Running => {
                let acts = self.running(monitor);
                // Device and snapshot changes come last, because they can keep failing on a full volume.
                if acts.is_empty() {
                    (self.change_devices(monitor))
                        .or_else(|| self.keep_snapshots(monitor))
                        .into_iter()
                        .collect()
                } else {
                    acts
                }
            }
        }
    }

    /// Switches a monitor from an older token to the record's, if that is unclaimed and was granted later than the
    /// entry `after`. Otherwise re-keys.
    ///
    /// The monitor may be running if the re-key was decided on an outdated status. Its writes are then unknown, so the
    /// switch settles regardless of the record.
    fn catch_up(&self, monitor: &MonitorView, after: Option<LogIndex>) -> Option<Act> {
        let record = self.record();
        let writes = monitor.writes_unanswered || monitor.phase == MonitorPhase::Running;
        if self.fresh() && after.is_none_or(|after| record.since > after) {
            Some(Act::TakeUpToken {
                vm: self.vm.id,
                token: record.token,
                settle: (record.settle || writes) && self.safeguards.hold(Safeguard::RekeySettles),
                nonce: monitor.nonce,
            })
        } else {
            self.rekey(
                writes,
                "its monitor could not switch to the previous fencing token",
            )
        }
    }

    fn running(&self, monitor: &MonitorView) -> Vec<Act> {
        let record = self.record();
        let vm = self.vm.id;
        if !record.activated {
            return vec![Act::Activated {
                vm,
                token: record.token,
            }];
        }
        if monitor.reboots > self.vm.reboots {
            return vec![Act::Rebooted {
                vm,
                token: record.token,
                reboots: monitor.reboots,
            }];
        }
        let waiting = monitor.attends.shutdown_timeout_s;
        if waiting.is_some() && waiting == self.vm.shutdown_timeout_s() && !self.vm.stop_forced {
            return Vec::new();
        }
        // A stop in progress is completed despite later requests, because the vCPUs may already be paused.
        if self.vm.desired == Desired::Stopped || monitor.stop_asked {
            return vec![Act::StopGuest {
                vm,
                token: record.token,
                forced: self.vm.stop_forced,
            }];
        }
        if let Some(trouble) = self.source_trouble(monitor) {
            return vec![trouble];
        }
        if let Some(act) = self.match_devices(monitor) {
            return vec![act];
        }
        // Deliver power actions before migrating, because the destination assumes that they are done.
        if monitor
            .attends
            .wishes
            .is_some_and(|heard| heard < self.vm.wishes.since)
        {
            return vec![Act::TellWishes {
                vm,
                nonce: monitor.nonce,
            }];
        }
        let part = monitor.migration.as_ref();
        if let Some(migration) = self.state.active_migration(vm)
            && let MigrationState::Active { expects, .. } = &migration.state
            && part.is_none_or(|part| part.id != migration.id)
        {
            return vec![if migration.options.is_in_place() {
                Act::CopyDisks {
                    vm,
                    migration: migration.id,
                    nonce: monitor.nonce,
                }
            } else {
                Act::Send {
                    vm,
                    migration: migration.id,
                    expects: *expects,
                }
            }];
        }
        let Some(part) = part else {
            // The guest has restarted since, so it needs none of its earlier memory.
            return self.has_all_memory().into_iter().collect();
        };
        if part.side == Side::Destination && part.memory != Arrival::Whole {
            return Vec::new();
        }
        match self.state.migrations.get(&part.id) {
            Some(known)
                if part.side == Side::Source
                    && part.failed.is_none()
                    && matches!(known.state, MigrationState::Aborted { .. }) =>
            {
                vec![Act::CancelSend {
                    vm,
                    migration: part.id,
                }]
            }
            Some(known)
                if (part.side == Side::Destination || known.options.is_in_place())
                    && known.to == self.view.me
                    && known.summary.is_none()
                    && matches!(known.state, MigrationState::CutOver { .. }) =>
            {
                let report = Act::ReportMigration {
                    vm,
                    migration: part.id,
                };
                let whole = self.has_all_memory();
                [report].into_iter().chain(whole).collect()
            }
            _ => self.has_all_memory().into_iter().collect(),
        }
    }
}

fn arrival(monitor: &MonitorView) -> Arrival {
    let part = monitor.migration.as_ref();
    part.map_or(Arrival::Whole, |part| part.memory)
}

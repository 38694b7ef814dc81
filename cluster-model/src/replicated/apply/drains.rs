//! Applies the commands that drain, cordon and uncordon a node.

use std::collections::{BTreeMap, BTreeSet};

use super::{Applied, Entry, REASON_BYTES_MAX};
use crate::ids::{NodeId, VmId};
use crate::replicated::event::{Object, Severity, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::quorum;
use crate::replicated::state::{
    ClusterState, Desired, Drain, Liveness, MaintenanceState, MigrationCause, MigrationState,
};
use crate::safeguards::Safeguard;
use crate::text::text;

impl ClusterState {
    pub(super) fn check_drain(&self, node: NodeId, reason: &str) -> Result<(), Rejection> {
        if reason.len() > REASON_BYTES_MAX {
            return Err(Rejection::TooLarge {
                what: text!(LimitReason).into(),
                max: REASON_BYTES_MAX as u64,
            });
        }
        self.node(node)?;
        let running = self
            .drains
            .get(&node)
            .is_some_and(|drain| drain.ended_at_ms == 0 && !drain.by_node);
        // An incomplete drain may be retried after it ends. A node's own drain never blocks an administrator's.
        if running {
            return Err(Rejection::DrainState {
                node,
                is: text!(AlreadyDraining).into(),
                hint: text!(HintFollowDrain).into(),
            });
        }
        Ok(())
    }

    pub(super) fn start_drain(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        reason: &str,
        with_storage: bool,
    ) -> Applied {
        self.check_drain(node, reason)?;
        let name = self.node(node)?.name.clone();
        self.failbacks.remove(&node);
        self.remotes.drains.remove(&node);
        let machines: BTreeSet<VmId> = self.owned_by(node).map(|vm| vm.id).collect();
        for &vm in &machines {
            let known = self.vm_mut(vm)?;
            known.home = known.home.or(Some(node));
        }
        self.node_mut(node)?.duty = MaintenanceState::Draining;
        let earlier = self.drains.get(&node).map(Drain::turn);
        let first_since = earlier.filter(|_| self.serves_storage(node));
        self.drains.insert(
            node,
            Drain {
                node,
                actor: entry.actor.to_owned(),
                reason: reason.to_owned(),
                since: entry.index,
                started_at_ms: entry.at_ms,
                ended_at_ms: 0,
                failures: BTreeMap::new(),
                counted: BTreeMap::new(),
                stuck: BTreeMap::new(),
                machines,
                with_storage,
                deadline: None,
                by_node: false,
                first_since,
            },
        );
        self.abort_incoming(entry, node, None, &text!(NodeBeingDrained, name));
        self.note(
            entry,
            Severity::Info,
            vec![Object::Node(node)],
            "drain.started",
            if reason.is_empty() {
                text!(DrainStarted, name)
            } else {
                text!(DrainStartedWithReason, name, reason)
            },
            None,
        );
        Ok(Outcome::Nothing)
    }

    pub(super) fn cordon(&mut self, entry: &mut Entry<'_>, node: NodeId) -> Applied {
        let known = self.node_mut(node)?;
        if !std::mem::replace(&mut known.cordoned, true) {
            let detail = text!(Cordoned, name = known.name);
            self.failbacks.remove(&node);
            self.abort_incoming(entry, node, Some(node), &detail);
            let objects = vec![Object::Node(node)];
            self.note(
                entry,
                Severity::Info,
                objects,
                "node.cordoned",
                detail,
                None,
            );
        }
        Ok(Outcome::Nothing)
    }

    fn abort_incoming(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        except_from: Option<NodeId>,
        reason: &str,
    ) {
        let incoming: Vec<_> = self
            .migrations
            .values()
            .filter(|migration| migration.to == node && migration.is_open())
            .filter(|migration| Some(migration.from) != except_from)
            .map(|migration| migration.id)
            .collect();
        for migration in incoming {
            self.end_migration_aborted(entry, migration, reason);
        }
    }

    pub(super) fn drain_trouble(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        vm: VmId,
        reason: &str,
        stuck: bool,
    ) -> Applied {
        self.running_drain(node)?;
        let label = self.vm_label(vm);
        let owner = self.vm(vm)?.ownership.owner;
        let leaves_stopped = owner.is_none() && self.remotes.drains.contains_key(&node);
        if owner != Some(node) && !leaves_stopped {
            return Err(Rejection::DrainState {
                node,
                is: text!(NoLongerOwner, label),
                hint: text!(HintShowVm).into(),
            });
        }
        let reason = &super::clip(reason.to_owned(), REASON_BYTES_MAX);
        let tries_max = self.settings.drain_tries_max;
        let drain = self.running_drain(node)?;
        let failures = drain.failures.entry(vm).or_default();
        *failures = failures.saturating_add(1);
        let tries = *failures;
        drain.counted.insert(vm, entry.index);
        let stays = stuck || tries >= tries_max;
        if stays {
            drain.stuck.insert(vm, reason.to_owned());
        }
        self.note(
            entry,
            Severity::Warn,
            vec![Object::Vm(vm), Object::Node(node)],
            if stays { "drain.stuck" } else { "drain.retry" },
            if stays {
                text!(DrainStuck, label, reason)
            } else {
                text!(DrainRetry, label, tries, tries_max, reason)
            },
            None,
        );
        Ok(Outcome::Nothing)
    }

    fn running_drain(&mut self, node: NodeId) -> Result<&mut Drain, Rejection> {
        match self.drains.get_mut(&node) {
            Some(drain) if drain.ended_at_ms == 0 => Ok(drain),
            _ => Err(Rejection::DrainState {
                node,
                is: text!(NotDraining).into(),
                hint: text!(HintStartDrain).into(),
            }),
        }
    }

    pub(super) fn end_drain(&mut self, entry: &mut Entry<'_>, node: NodeId) -> Applied {
        let left: Vec<VmId> = self.owned_by(node).map(|vm| vm.id).collect();
        let served = self.served_by(node).map(|vm| vm.name.clone()).next();
        let at_ms = entry.at_ms;
        let name = self.node(node)?.name.clone();
        let drain = self.running_drain(node)?;
        if let Some(vm) = left.iter().find(|vm| !drain.stuck.contains_key(vm)) {
            return Err(Rejection::NodeInUse {
                node,
                reason: text!(DrainHasMovableVm, vm),
            });
        }
        if let Some(vm) = &served {
            return Err(Rejection::NodeInUse {
                node,
                reason: text!(DrainServesMemory, vm),
            });
        }
        drain.ended_at_ms = at_ms.max(1);
        let machines = drain.machines.clone();
        if left.is_empty() || !entry.safeguards.hold(Safeguard::DrainedIsEmpty) {
            self.node_mut(node)?.duty = MaintenanceState::Drained;
            self.note(
                entry,
                Severity::Info,
                vec![Object::Node(node)],
                "drain.done",
                match self.is_dispensable(node) {
                    Ok(()) => text!(Drained, name, summary = self.drain_summary(&machines)),
                    Err(why) => text!(
                        DrainedButNeeded,
                        name,
                        summary = self.drain_summary(&machines),
                        why
                    ),
                },
                None,
            );
        } else {
            self.note(
                entry,
                Severity::Warn,
                vec![Object::Node(node)],
                "drain.incomplete",
                text!(
                    DrainIncomplete,
                    name,
                    vms = counted(left.len(), text!(NounVm))
                ),
                None,
            );
        }
        Ok(Outcome::Nothing)
    }

    /// Never true below the level that records the servers, so older entries replay unchanged.
    fn serves_storage(&self, node: NodeId) -> bool {
        self.volumes_served_by(node).next().is_some()
    }

    /// Checks that the log alone shows a power-off to be safe. The storage's answer can change at any time.
    fn is_dispensable(&self, node: NodeId) -> Result<(), String> {
        if self.serves_storage(node) {
            return Err(text!(DrainedServesStorage, name = self.node_label(node)));
        }
        quorum::may_power_off(self, node)
    }

    /// Counts the drained VMs that migrated, stopped or await a node.
    fn drain_summary(&self, machines: &BTreeSet<VmId>) -> String {
        let (mut moved, mut stopped, mut waits) = (0, 0, 0);
        for vm in machines {
            match self.vms.get(vm) {
                Some(vm) if vm.ownership.owner.is_some() => moved += 1,
                Some(vm) if vm.desired == Desired::Running => waits += 1,
                None if self
                    .migrations
                    .values()
                    .any(|it| it.vm == *vm && it.is_export()) =>
                {
                    moved += 1
                }
                _ => stopped += 1,
            }
        }
        let mut words = text!(DrainMoved, vms = counted(moved, text!(NounVm)));
        if stopped > 0 {
            words += &text!(DrainStopped, stopped);
        }
        if waits > 0 {
            words += &text!(DrainWaiting, waits);
        }
        words
    }

    pub(super) fn uncordon(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        failback: bool,
    ) -> Applied {
        let known = self.node_mut(node)?;
        known.cordoned = false;
        if known.liveness == Liveness::Quarantined {
            known.losses.clear();
            // The node counts as lost until it registers at its next heartbeat.
            known.liveness = Liveness::Lost;
        }
        self.remove_drain(entry, node, failback)
    }

    /// Makes a node active again, but leaves its quarantine in force.
    pub(super) fn remove_drain(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        failback: bool,
    ) -> Applied {
        let known = self.node_mut(node)?;
        let name = known.name.clone();
        known.duty = MaintenanceState::Active;
        let drain = self.drains.remove(&node);
        self.remotes.drains.remove(&node);
        let with_storage = drain.is_some_and(|drain| drain.with_storage);
        // Abort the drain's queued migrations, but let active ones finish.
        let queued: Vec<_> = self
            .migrations
            .values()
            .filter(|migration| {
                migration.state == MigrationState::Queued
                    && migration.cause == MigrationCause::Drain(node)
            })
            .map(|migration| migration.id)
            .collect();
        for migration in queued {
            self.end_migration_aborted(entry, migration, text!(DrainCancelled));
        }
        self.note(
            entry,
            Severity::Info,
            vec![Object::Node(node)],
            "node.uncordoned",
            text!(Uncordoned, name),
            None,
        );
        if failback {
            self.begin_failback(entry, node, with_storage);
        } else {
            self.forget_home(node);
        }
        Ok(Outcome::Nothing)
    }
}

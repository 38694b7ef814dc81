//! Applies the commands that create and upgrade the cluster, and that register and remove nodes.

use std::collections::BTreeSet;

use super::{Applied, Entry};
use crate::feature_levels::STORED_FACTS;
use crate::ids::{Incarnation, LogIndex, Name, NodeId, VmId};
use crate::replicated::event::{Object, Severity, Why, counted};
use crate::replicated::rejection::Rejection;
use crate::replicated::reply::Outcome;
use crate::replicated::rules::quorum;
use crate::replicated::state::{
    Absence, ClusterInfo, ClusterState, Liveness, MaintenanceState, Node, NodeFacts, NodeRole,
    OwnershipCause,
};
use crate::replicated::trust::Sha256;
use crate::safeguards::Safeguard;
use crate::text::{encoding, store_at, text};
use crate::{ABSENT_MS_MAX, FIRST_NODE};

pub(super) const NODES_MAX: usize = 1_000;

/// Added to the broker's uid and a node's number to make the node's uid.
const NODE_UID_STEP: u32 = 1;

impl ClusterState {
    pub(super) fn init_cluster(
        &mut self,
        entry: &mut Entry<'_>,
        id: &str,
        name: &Name,
        broker_uid: u32,
        node_name: &Name,
        address: &str,
    ) -> Applied {
        if let Some(cluster) = &self.cluster {
            return Err(Rejection::AlreadyInitialised(cluster.name.clone()));
        }
        self.cluster = Some(ClusterInfo {
            id: id.to_owned(),
            name: name.clone(),
            broker_uid,
        });
        self.lost_ms_longest = self.settings.lost_ms;
        self.insert_node(FIRST_NODE, node_name, address, NodeRole::Voter, None);
        self.voters = BTreeSet::from([FIRST_NODE]);
        self.note(
            entry,
            Severity::Info,
            vec![Object::Cluster, Object::Node(FIRST_NODE)],
            "cluster.made",
            text!(ClusterCreated, name, node_name),
            None,
        );
        Ok(Outcome::Node(FIRST_NODE))
    }

    pub(super) fn insert_node(
        &mut self,
        id: NodeId,
        name: &Name,
        address: &str,
        role: NodeRole,
        key: Option<Sha256>,
    ) {
        let broker_uid = self
            .cluster
            .as_ref()
            .map_or(0, |cluster| cluster.broker_uid);
        // Each node's uid for data calls lies above the broker's and below the token range.
        let spread = u32::try_from(id.0 % 1_000_000).unwrap_or(0) + NODE_UID_STEP;
        self.nodes.insert(
            id,
            Node {
                id,
                name: name.clone(),
                address: address.to_owned(),
                incarnation: Incarnation(0),
                role,
                liveness: Liveness::Joining,
                up_since: LogIndex(0),
                duty: MaintenanceState::Active,
                cordoned: false,
                facts: NodeFacts::default(),
                uid: broker_uid.saturating_add(spread),
                absence: None,
                losses: Vec::new(),
                key,
            },
        );
    }

    pub(super) fn remove_node(&mut self, entry: &mut Entry<'_>, node: NodeId) -> Applied {
        let name = self.node(node)?.name.clone();
        let owned: Vec<String> = self.owned_by(node).map(|vm| vm.name.to_string()).collect();
        if !owned.is_empty() && self.scheduling.isolated.contains_key(&node) {
            return Err(Rejection::NodeInUse {
                node,
                reason: text!(IsolatedNodeOwnsVms, vms = owned.join(", "), name),
            });
        }
        if !owned.is_empty() {
            return Err(Rejection::NodeInUse {
                node,
                reason: text!(NodeRunsVms, vms = owned.join(", "), name),
            });
        }
        let open = self
            .migrations
            .values()
            .any(|m| m.is_open() && (m.from == node || m.to == node));
        if let Some(vm) = self.served_by(node).next() {
            return Err(Rejection::NodeInUse {
                node,
                reason: text!(NodeServesMemory, vm = vm.name),
            });
        }
        if open {
            return Err(Rejection::NodeInUse {
                node,
                reason: text!(NodeHasMigrations).into(),
            });
        }
        if self.may_write_unfenced_lun(node) {
            return Err(Rejection::NodeInUse {
                node,
                reason: text!(NodeMayWriteLun, name),
            });
        }
        if self.nodes.len() == 1 {
            return Err(Rejection::NodeInUse {
                node,
                reason: text!(LastNode).into(),
            });
        }
        if self.voters.contains(&node) {
            quorum::may_go(self, node)?;
            let known = self.node_mut(node)?;
            if known.duty != MaintenanceState::Leaving {
                known.duty = MaintenanceState::Leaving;
                self.forget_home(node);
                self.note(
                    entry,
                    Severity::Info,
                    vec![Object::Node(node)],
                    "node.leaving",
                    text!(NodeLeaving, name),
                    None,
                );
            }
            return Ok(Outcome::Nothing);
        }
        self.forget_node(entry, node);
        Ok(Outcome::Nothing)
    }

    pub(super) fn forget_node(&mut self, entry: &mut Entry<'_>, node: NodeId) {
        let Some(gone) = self.nodes.remove(&node) else {
            return;
        };
        self.retire_lun_keys(entry.index, node, true);
        self.drains.remove(&node);
        self.scheduling.labels.remove(&node);
        self.scheduling.former_names.remove(&node);
        self.scheduling.addresses.remove(&node);
        self.scheduling.isolated.remove(&node);
        self.scheduling.lost_writers.remove(&node);
        self.scheduling.missing_bridges.remove(&node);
        self.scheduling.stopped_by.retain(|_, by| *by != node);
        for volume in self.volumes.values_mut() {
            volume
                .redirected
                .retain(|from, way| *from != node && way.through != node);
        }
        for servers in self.volume_servers.values_mut() {
            std::sync::Arc::make_mut(servers).nodes.remove(&node);
        }
        self.forget_home(node);
        self.leave_copies_on(entry, node);
        self.trust
            .join_tokens
            .retain(|_, token| token.node != gone.name);
        self.note(
            entry,
            Severity::Info,
            vec![Object::Node(node)],
            "node.removed",
            text!(NodeLeft, node = gone.name),
            None,
        );
    }

    pub(super) fn voters_changed(
        &mut self,
        entry: &mut Entry<'_>,
        voters: &BTreeSet<NodeId>,
    ) -> Applied {
        if self.voters != *voters {
            let before = self.labels(&self.voters);
            self.voters = voters.clone();
            let after = self.labels(voters);
            let why = Why::rule(text!(VoterPolicy))
                .with("before", before)
                .with("after", &after);
            self.note(
                entry,
                Severity::Info,
                voters.iter().map(|node| Object::Node(*node)).collect(),
                "raft.voters",
                text!(VotersChanged, after),
                Some(why),
            );
        }
        let leaving: Vec<NodeId> = self
            .nodes
            .values()
            .filter(|node| node.duty == MaintenanceState::Leaving && !voters.contains(&node.id))
            .map(|node| node.id)
            .collect();
        for node in leaving {
            self.forget_node(entry, node);
        }
        Ok(Outcome::Nothing)
    }

    fn labels(&self, nodes: &BTreeSet<NodeId>) -> String {
        let labels: Vec<String> = nodes.iter().map(|&node| self.node_label(node)).collect();
        labels.join(", ")
    }

    pub(super) fn register_node(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        (incarnation, replaces): (Incarnation, Incarnation),
        address: &str,
        facts: &NodeFacts,
    ) -> Applied {
        let known = self.node(node)?;
        if !facts.levels.include(self.level) {
            return Err(Rejection::TooOld {
                node,
                level: self.level,
            });
        }
        if known.incarnation != incarnation && known.incarnation != replaces {
            return Err(Rejection::OtherIncarnation { node });
        }
        let rebooted = known.incarnation != Incarnation(0) && known.incarnation != incarnation;
        let (before, former) = (known.liveness, known.incarnation);
        let name = known.name.clone();
        let mut ended: Vec<VmId> = Vec::new();
        if rebooted {
            ended.extend(self.owned_by(node).map(|vm| vm.id));
            self.tokens_left(ended.len())?;
            self.end_lost_writers(node);
            self.revoke_vms_of(entry, node, OwnershipCause::NodeRebooted)?;
            self.abort_migrations_of(entry, node, &text!(NodeRebooted, name));
        }
        if self.level >= crate::feature_levels::QEMU_CHANGES {
            self.track_qemu(entry, node, facts)?;
        }
        self.scheduling.lost_writers.remove(&node);
        self.scheduling.isolated.remove(&node);
        let quarantine = before == Liveness::Quarantined;
        let known = self.node_mut(node)?;
        known.incarnation = incarnation;
        known.address = address.to_owned();
        known.facts = facts.clone();
        // A reboot ends all monitors. Without one, they may still rely on the announced absence.
        if rebooted
            || !entry
                .safeguards
                .hold(Safeguard::AbsenceOutlivesRegistration)
        {
            known.absence = None;
        }
        if !quarantine {
            known.liveness = Liveness::Up;
            if before != Liveness::Up || rebooted {
                known.up_since = entry.index;
            }
        }
        if rebooted {
            self.free_unfenced(node, former);
        }
        if before != Liveness::Up || rebooted {
            let reboot = match (rebooted, ended.len()) {
                (false, _) => String::new(),
                (true, 0) => text!(AfterReboot).into(),
                (true, some) => text!(AfterRebootWithVms, vms = counted(some, text!(NounVm))),
            };
            let severity = if ended.is_empty() {
                Severity::Info
            } else {
                Severity::Error
            };
            let mut objects = vec![Object::Node(node)];
            objects.extend(ended.iter().map(|&vm| Object::Vm(vm)));
            let why = (!ended.is_empty()).then(|| {
                Why::rule(text!(RebootPolicy))
                    .with(text!(FormerIncarnation), former)
                    .with(text!(CurrentIncarnation), incarnation)
            });
            self.note(
                entry,
                severity,
                objects,
                "node.up",
                text!(
                    NodeUp,
                    name,
                    cpus = facts.cpus,
                    memory_mib = facts.memory_mib,
                    reboot
                ),
                why,
            );
        }
        Ok(Outcome::Nothing)
    }

    /// Records what must outlast a node's previous facts: the QEMU of its running VMs, and the use of KVM.
    fn track_qemu(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        facts: &NodeFacts,
    ) -> Result<(), Rejection> {
        let known = self.node(node)?;
        let [before, now] =
            [&known.facts, facts].map(|facts| facts.qemu.as_ref().map(|it| it.qemu));
        if known.role != NodeRole::Witness {
            self.scheduling.uses_kvm |= before.iter().chain(&now).any(|qemu| qemu.kvm);
        }
        if before != now {
            let running = self
                .owned_by(node)
                .filter(|vm| vm.pc().is_some() && vm.replaced_qemu.is_none());
            for vm in running.map(|vm| vm.id).collect::<Vec<_>>() {
                self.vm_mut(vm)?.replaced_qemu = before;
            }
            if let Some((before, now)) = before.zip(now) {
                let severity = if before.kvm && !now.kvm {
                    Severity::Warn
                } else {
                    Severity::Info
                };
                let detail = text!(QemuChanged, node = self.node_label(node), before, now);
                self.note(
                    entry,
                    severity,
                    vec![Object::Node(node)],
                    "node.qemu-changed",
                    detail,
                    None,
                );
            }
        }
        Ok(())
    }

    pub(super) fn raise_level(&mut self, entry: &mut Entry<'_>, to: u32) -> Applied {
        if to != self.level + 1 {
            // The request is a repeat, or skips a level.
            return if to <= self.level {
                Ok(Outcome::Nothing)
            } else {
                Err(Rejection::TooNew {
                    needs: to,
                    level: self.level,
                })
            };
        }
        if let Some(node) = self.behind(to).next() {
            return Err(Rejection::TooOld {
                node: node.id,
                level: to,
            });
        }
        self.level = to;
        let _storing = store_at(to);
        // Lower levels stored users' text unchecked.
        if to == STORED_FACTS
            && let Some(state) = encoding::sanitized(self)
        {
            *self = state;
        }
        if to == crate::feature_levels::LOSSLESS_RECOVERY && self.last_recovery().is_some() {
            self.distrust_disk_sizes();
        }
        if to == crate::feature_levels::PREPARED_DISKS {
            let unowned = self
                .vms
                .values_mut()
                .filter(|vm| vm.ownership.owner.is_none());
            unowned.for_each(|vm| vm.suspend_preparation());
        }
        // Only clusters that were created with backed disks have a trash by default. Scripts for the others expect complete files.
        if to == crate::feature_levels::FILE_RECORDS {
            self.settings.full_copies = self.settings.trash_retention_s == 0;
        }
        if to == crate::feature_levels::LUN_TRIMS {
            self.allow_lun_trims(entry.index);
        }
        if to == crate::feature_levels::COMPARED_RECORDS {
            self.mark_recovered_records(entry);
        }
        if to == crate::feature_levels::SAFE_DEFAULTS {
            self.adopt_safe_defaults();
        }
        if to == crate::replicated::rules::memory::OVERHEAD_LEVEL {
            self.overhead_since = Some(entry.index);
        }
        self.note(
            entry,
            Severity::Info,
            vec![Object::Cluster],
            "cluster.upgraded",
            text!(LevelRaised, to),
            None,
        );
        Ok(Outcome::Nothing)
    }

    pub(super) fn absent(
        &mut self,
        entry: &mut Entry<'_>,
        node: NodeId,
        incarnation: Incarnation,
        duration_ms: u32,
    ) -> Applied {
        let disarmed_ms = self
            .scheduling
            .disarmed
            .as_ref()
            .map_or(0, |it| it.duration_ms);
        if duration_ms > ABSENT_MS_MAX.max(disarmed_ms) {
            return Err(Rejection::TooLarge {
                what: text!(LimitAbsence).into(),
                max: u64::from(ABSENT_MS_MAX),
            });
        }
        let known = self.node_mut(node)?;
        if known.incarnation != incarnation {
            return Err(Rejection::OtherIncarnation { node });
        }
        if known.liveness != Liveness::Up {
            return Err(Rejection::NodeUnfit {
                node,
                reason: text!(NodeNotUp).into(),
            });
        }
        // Monitors that missed this announcement may still rely on the previous one.
        let earlier_ms = known.absence.map_or(0, |absence| absence.duration_ms);
        known.absence = Some(Absence {
            since: entry.index,
            duration_ms: duration_ms.max(earlier_ms),
        });
        let name = known.name.clone();
        // The event of the disarming stands for the announcements of all nodes.
        if disarmed_ms > 0 {
            return Ok(Outcome::Nothing);
        }
        self.note(
            entry,
            Severity::Info,
            vec![Object::Node(node)],
            "node.absent",
            text!(NodeAbsent, name, duration_ms),
            None,
        );
        Ok(Outcome::Nothing)
    }

    pub(super) fn returned(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        absence: LogIndex,
    ) -> Applied {
        let known = self.node_mut(node)?;
        if known.incarnation != incarnation {
            return Err(Rejection::OtherIncarnation { node });
        }
        // A newer absence remains in force.
        if known.absence.is_some_and(|known| known.since == absence) {
            known.absence = None;
        }
        Ok(Outcome::Nothing)
    }
}

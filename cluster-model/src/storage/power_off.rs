//! Decides whether the storage that a host serves allows the host to be powered off.
//!
//! Ceph answers for the present only, so it would let each of two drained hosts stop. The hosts therefore take turns in
//! the order of their drains, and the question about a host includes every host before it. Any replica that has applied
//! a drain has applied the earlier ones too.

#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeSet;

use super::noout;
use crate::ceph::{CephAnswer, CephReport, CephRequest};
use crate::feature_levels::VOLUME_SERVERS;
use crate::ids::NodeId;
use crate::replicated::state::{
    ClusterState, Desired, HostDaemons, Liveness, Vm, Volume, VolumeKind,
};

/// The check of one volume that a node serves.
pub struct StopCheck<'s> {
    pub state: &'s ClusterState,
    pub node: NodeId,
    pub volume: &'s Volume,
    pub daemons: &'s HostDaemons,
    /// The nodes that miss heartbeats. Ceph notices a dead host later than Baton.
    pub suspect: &'s BTreeSet<NodeId>,
    /// The nodes that a plan would drain together with this one.
    pub planned: &'s BTreeSet<NodeId>,
}

/// The answers that Ceph has given for one check.
#[derive(Debug, Default)]
pub struct StopAnswers {
    pub report: Option<CephReport>,
    /// The answer to [`StopCheck::question`], if there was a question.
    pub may_stop: Option<CephAnswer>,
}

/// The result of a check.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StopVerdict {
    /// The reason to keep the host on.
    pub problem: Option<String>,
    /// Whether the problem lasts until an administrator acts.
    pub needs_action: bool,
    /// The progress of Ceph's recovery, until it is complete.
    pub recovery: Option<String>,
    /// A precaution that the volume's key does not permit.
    pub warning: Option<String>,
}

impl StopCheck<'_> {
    /// Whether the host has Ceph daemons on which I/O depends. A manager is not one.
    pub fn needs_ceph(&self) -> bool {
        !self.daemons.monitors.is_empty() || !self.daemons.osds.is_empty()
    }

    /// Returns the question for Ceph. A cluster shutdown has none, because Ceph would never let all hosts stop.
    pub fn question(&self) -> Option<CephRequest> {
        if !self.needs_ceph() || self.state.scheduling.shutdown.is_some() {
            return None;
        }
        let (mut monitors, mut osds) = (BTreeSet::new(), BTreeSet::new());
        let others = self.others_off().into_iter().map(|(_, daemons)| daemons);
        for daemons in others.chain([self.daemons]) {
            monitors.extend(daemons.monitors.iter().cloned());
            osds.extend(daemons.osds.keys().copied());
        }
        Some(CephRequest::MayStop { monitors, osds })
    }

    pub fn judge(&self, answers: &StopAnswers) -> StopVerdict {
        let is_shut_down = self.state.scheduling.shutdown.is_some();
        let mut verdict = StopVerdict::default();
        if is_shut_down || self.volume.kind() != VolumeKind::Rbd {
            verdict.problem = self.users();
            verdict.needs_action = verdict.problem.is_some();
        }
        if verdict.problem.is_some() || !self.needs_ceph() {
            return verdict;
        }
        let (volume, node) = (&self.volume.name, self.state.node_label(self.node));
        let mut problem = match &answers.may_stop {
            None | Some(CephAnswer::Yes) => None,
            Some(CephAnswer::No(why)) => {
                verdict.needs_action = self.others_off().iter().any(|(id, _)| !self.is_down(*id));
                Some(self.refusal(why, answers))
            }
            Some(CephAnswer::Unknown(why)) => Some(format!(
                "has not confirmed that its daemons may stop: {why}"
            )),
            Some(CephAnswer::Report(_)) => Some("has answered another question".to_owned()),
            Some(CephAnswer::NotPermitted) => {
                verdict.warning = Some(format!(
                    "the key of volume {volume} may not ask Ceph whether {node} may stop; check that before you power it off"
                ));
                return verdict;
            }
        };
        if answers.report.as_ref().is_none_or(noout::is_permitted) {
            // In a cluster shutdown, a silent Ceph has already lost the other hosts.
            let is_too_late = is_shut_down && answers.report.is_none();
            if problem.is_none() && !is_too_late && self.lacks_noout(answers) {
                problem = Some("is waiting for Baton to set the host's noout flag".to_owned());
            }
        } else if !self.daemons.osds.is_empty() {
            verdict.warning = Some(format!(
                "the key of volume {volume} may not set noout, so Ceph may rebalance its data while {node} is off"
            ));
        }
        let of_ceph = |text: String| format!("Ceph (volume {volume}) {text}");
        verdict.problem = problem.map(of_ceph);
        verdict.recovery = self.recovery(answers).map(of_ceph);
        verdict
    }

    /// Describes the VMs that would lose their disks. Baton cannot tell whether another server would take over.
    fn users(&self) -> Option<String> {
        // A VM cannot take a volume along that only this node reaches.
        let is_local = self.volume.nodes.iter().eq([&self.node]);
        let may_start = !is_local && self.state.scheduling.shutdown.is_none();
        let is_user = |vm: &&Vm| {
            let needs_disks = match vm.ownership.owner {
                Some(owner) => !is_local || owner != self.node,
                None => may_start && vm.desired == Desired::Running && !vm.is_held(),
            };
            needs_disks && self.state.uses_volume(vm, self.volume.id)
        };
        // A count would include VMs that the reader may not see.
        let users = self.state.vms.records().filter(is_user);
        let is_running = users.map(|vm| vm.ownership.owner.is_some()).max()?;
        let users = if is_running {
            "running VMs"
        } else {
            "VMs that wait to start"
        };
        Some(format!("it serves volume {} to {users}", self.volume.name))
    }

    fn is_down(&self, node: NodeId) -> bool {
        let known = self.state.nodes.get(&node);
        self.suspect.contains(&node) || known.is_none_or(|it| it.liveness != Liveness::Up)
    }

    /// Lists the volume's other hosts that are off, or whose turn comes first.
    fn others_off(&self) -> Vec<(NodeId, &HostDaemons)> {
        let turn = |node: NodeId| match self.state.drains.get(&node) {
            Some(drain) => Some((drain.turn().0, node)),
            None => (node == self.node || self.planned.contains(&node)).then_some((u64::MAX, node)),
        };
        let is_first = |node: NodeId| turn(node).is_some() && turn(node) < turn(self.node);
        let servers = self.state.volume_servers.get(&self.volume.id);
        (servers.into_iter().flat_map(|it| &it.nodes))
            .map(|(node, daemons)| (*node, daemons))
            .filter(|(node, _)| *node != self.node && (self.is_down(*node) || is_first(*node)))
            .collect()
    }

    fn refusal(&self, why: &str, answers: &StopAnswers) -> String {
        let (mut absent, mut advice) = (Vec::new(), String::new());
        let off = self.others_off();
        for &(node, _) in &off {
            let name = self.state.node_label(node);
            if self.is_down(node) {
                absent.push(format!("{name} (down)"));
            } else {
                absent.push(format!("{name} (drained)"));
                advice = format!("; finish the maintenance of {name} first, and uncordon it");
            }
        }
        let servers = self.state.volume_servers.get(&self.volume.id);
        for (node, daemons) in servers.into_iter().flat_map(|it| &it.nodes) {
            if *node != self.node && off.iter().all(|it| it.0 != *node) {
                let down = (answers.report.iter()).flat_map(|it| noout::osds_down(daemons, it));
                let name = self.state.node_label(*node);
                absent.extend(down.map(|id| format!("osd.{id} on {name} (down)")));
            }
        }
        if absent.is_empty() {
            format!("cannot spare its daemons: {why}")
        } else {
            let absent = absent.join(", ");
            format!("cannot spare its daemons together with {absent}: {why}{advice}")
        }
    }

    fn lacks_noout(&self, answers: &StopAnswers) -> bool {
        let report = answers.report.as_ref();
        noout::is_due(self.state, self.node)
            && !self.is_down(self.node)
            && noout::crush_hosts(self.daemons)
                .any(|host| report.is_none_or(|it| !it.noout_hosts.contains(host)))
    }

    /// Misplaced objects have all of their copies, so they do not count.
    fn recovery(&self, answers: &StopAnswers) -> Option<String> {
        let report = answers.report.as_ref();
        let mut down = Vec::new();
        if let Some(report) = report {
            for (name, monitor) in report.monitors.iter().flatten() {
                if !monitor.is_up && self.daemons.monitors.contains(name) {
                    down.push(format!("mon.{name}"));
                }
            }
            down.extend(noout::osds_down(self.daemons, report).map(|id| format!("osd.{id}")));
        }
        if !down.is_empty() {
            return Some(format!("waits for {}", down.join(", ")));
        }
        let is_complete = report.is_some_and(|it| it.monitors.is_some() && it.osds.is_some());
        match report.and_then(|it| it.recovery.as_ref()) {
            Some(it) if it.degraded_groups > 0 || it.inactive_groups > 0 => Some(format!(
                "has not recovered yet: {} of {} placement groups are clean, {} object copies are missing",
                it.clean_groups, it.groups, it.degraded_objects
            )),
            Some(it) if is_complete && it.groups > 0 => None,
            _ => Some("does not report its recovery".to_owned()),
        }
    }
}

/// Warns if the cluster's format level is too low to record where Ceph runs.
pub fn level_warning(state: &ClusterState) -> Option<String> {
    let has_ceph = || (state.volumes.values()).any(|it| it.kind() == VolumeKind::Rbd);
    (state.level < VOLUME_SERVERS && has_ceph()).then(|| {
        "Baton does not check for Ceph daemons on the host until the upgrade is finalized".into()
    })
}

//! Decides when Baton sets and clears Ceph's `noout` flag, which keeps Ceph from rebalancing during a host's maintenance.
//!
//! ```text
//!  maintenance begins ─► Record ─► Set ─► maintenance ends ─► Clear ─► Forget
//! ```
//! Each step follows from the state and Ceph's report alone, so any leader can continue. A flag without a record is an
//! administrator's.

use std::collections::BTreeMap;

use crate::ceph::{CephReport, CephTopic};
use crate::ids::{NodeId, VolumeId};
use crate::replicated::command::Command;
use crate::replicated::state::{ClusterState, HostDaemons, Liveness, NooutFlag};

/// The time that a returned host's OSDs get to start. After a long absence, Ceph would mark them out at once.
const OSD_START_MS: u64 = 120_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NooutStep {
    Record,
    Set,
    Clear,
    Forget,
}

/// Compares the flags with the maintenance in progress. A new leader only begins the wait for the OSDs again.
#[derive(Debug, Default)]
pub struct NooutPlanner {
    /// The time at which the maintenance behind each recorded flag ended.
    ended_ms: BTreeMap<NooutFlag, u64>,
}

impl NooutPlanner {
    /// Returns the next step for each flag that needs one, in the Ceph cluster of a volume.
    pub fn steps(
        &mut self,
        state: &ClusterState,
        volume: VolumeId,
        report: &CephReport,
        now_ms: u64,
    ) -> Vec<(NooutFlag, NooutStep)> {
        let is_up =
            |node: NodeId| (state.nodes.get(&node)).is_some_and(|it| it.liveness == Liveness::Up);
        (self.ended_ms)
            .retain(|flag, _| state.noout_flags.contains(flag) && !is_due(state, flag.node));
        let mut steps = Vec::new();
        let servers = state.volume_servers.get(&volume);
        let Some(servers) = servers.filter(|it| it.fsid.as_ref() == Some(&report.fsid)) else {
            return steps;
        };
        if report.osds.is_none() {
            return steps;
        }
        let mut wanted = wanted_hosts(state, &report.fsid);
        for flag in (state.noout_flags.iter()).filter(|it| it.fsid == report.fsid) {
            let is_wanted = wanted.contains_key(&flag.crush_host);
            let step = match (is_wanted, report.noout_hosts.contains(&flag.crush_host)) {
                (true, true) => continue,
                (true, false) => NooutStep::Set,
                (false, false) => NooutStep::Forget,
                (false, true) => {
                    let ended_ms = *self.ended_ms.entry(flag.clone()).or_insert(now_ms);
                    let daemons = servers.nodes.get(&flag.node);
                    if is_up(flag.node)
                        && daemons.is_some_and(|it| osds_down(it, report).next().is_some())
                        && now_ms.saturating_sub(ended_ms) < OSD_START_MS
                    {
                        continue;
                    }
                    NooutStep::Clear
                }
            };
            steps.push((flag.clone(), step));
        }
        // Ceph must remain free to replace the copies of a host that died before its drain.
        wanted.retain(|host, node| is_up(*node) && !report.noout_hosts.contains(host));
        for (crush_host, node) in wanted {
            if steps.iter().all(|(flag, _)| flag.crush_host != crush_host) {
                let fsid = report.fsid.clone();
                steps.push((
                    NooutFlag {
                        fsid,
                        crush_host,
                        node,
                    },
                    NooutStep::Record,
                ));
            }
        }
        steps.retain(|(_, step)| *step == NooutStep::Forget || is_permitted(report));
        steps
    }
}

/// Whether any flag is recorded or may be needed.
pub fn has_work(state: &ClusterState) -> bool {
    let pools = state.volume_servers.values().filter(|it| it.fsid.is_some());
    let mut nodes = pools.flat_map(|it| it.nodes.keys());
    !state.noout_flags.is_empty() || nodes.any(|node| is_due(state, *node))
}

/// Lists the flags that Baton could no longer clear after the removal of a volume.
pub fn orphaned_without(state: &ClusterState, volume: VolumeId) -> Vec<NooutFlag> {
    let mut after = state.clone();
    if after.suppose(&Command::RemoveVolume { volume }).is_err() {
        return Vec::new();
    }
    let orphaned = state.noout_flags.difference(&after.noout_flags);
    orphaned.cloned().collect()
}

/// Whether a flag has outlasted its maintenance, and the volume's key may no longer clear it.
pub(crate) fn is_stuck(state: &ClusterState, flag: &NooutFlag, report: &CephReport) -> bool {
    flag.fsid == report.fsid && !is_due(state, flag.node) && !is_permitted(report)
}

/// Returns the CRUSH hosts in maintenance. It covers all volumes of the cluster, so that they never undo each other's steps.
fn wanted_hosts(state: &ClusterState, fsid: &str) -> BTreeMap<String, NodeId> {
    let all = state.volume_servers.values();
    all.filter(|it| it.fsid.as_deref() == Some(fsid))
        .flat_map(|it| &it.nodes)
        .filter(|(node, _)| is_due(state, **node))
        .flat_map(|(node, daemons)| crush_hosts(daemons).map(move |host| (host.clone(), *node)))
        .collect()
}

/// Whether a node's host is expected to stop and return.
pub(super) fn is_due(state: &ClusterState, node: NodeId) -> bool {
    state.drains.contains_key(&node) || state.scheduling.shutdown.is_some()
}

/// Whether the volume's key may change the flags.
pub(super) fn is_permitted(report: &CephReport) -> bool {
    !report.denied.contains(&CephTopic::Noout)
}

pub(super) fn crush_hosts(daemons: &HostDaemons) -> impl Iterator<Item = &String> {
    (daemons.osds.values()).filter_map(|osd| osd.crush_host.as_ref())
}

/// Lists a host's OSDs that are down although Ceph places data on them.
pub(super) fn osds_down(daemons: &HostDaemons, report: &CephReport) -> impl Iterator<Item = u32> {
    (report.osds.iter().flatten())
        .filter(move |(id, osd)| osd.is_in && !osd.daemon.is_up && daemons.osds.contains_key(*id))
        .map(|(id, _)| *id)
}

#[cfg(test)]
mod tests {
    use super::NooutStep::{Clear, Forget, Record, Set};
    use super::*;
    use crate::replicated::command::{SchedulingCommand, VolumeChange};
    use crate::storage::power_off::tests::{N2, Site};

    /// Takes up to `passes` rounds of steps, each as a new leader, and returns the steps.
    fn reconcile(site: &mut Site, passes: usize) -> Vec<NooutStep> {
        let (mut taken, volume) = (Vec::new(), site.world.volume());
        for _ in 0..passes {
            let steps = NooutPlanner::default().steps(&site.world.state, volume, &site.report, 0);
            assert!(steps.is_empty() || has_work(&site.world.state));
            for (flag, step) in steps {
                match step {
                    Set => assert!(site.report.noout_hosts.insert(flag.crush_host)),
                    Clear => assert!(site.report.noout_hosts.remove(&flag.crush_host)),
                    Record | Forget => {
                        let change = VolumeChange::Noout {
                            flag,
                            set: step == Record,
                        };
                        site.world.done(Command::Volume { volume, change });
                    }
                }
                taken.push(step);
            }
        }
        taken
    }

    #[test]
    fn a_flag_ends_with_its_drain_after_any_step() {
        for (passes, undone) in [(0, vec![]), (1, vec![Forget]), (2, vec![Clear, Forget])] {
            let mut site = Site::new();
            site.drain(N2);
            assert_eq!(reconcile(&mut site, passes), [Record, Set][..passes]);
            assert!(site.report.noout_hosts.iter().all(|it| it == "h2"));
            site.uncordon(N2);
            assert_eq!(reconcile(&mut site, 3), undone);
            assert!(!has_work(&site.world.state));
        }
    }

    #[test]
    fn a_flag_lasts_while_the_host_is_off_and_ends_with_its_removal() {
        let mut site = Site::new();
        site.drain(N2);
        reconcile(&mut site, 2);
        site.world.lose(N2);
        site.stop_osd(2);
        assert!(reconcile(&mut site, 1).is_empty());
        site.world.done(Command::RemoveNode { node: N2 });
        assert_eq!(reconcile(&mut site, 3), [Clear, Forget]);
    }

    #[test]
    fn a_foreign_flag_a_dead_host_and_a_limited_key_cause_no_step() {
        let cases: [fn(&mut Site); 4] = [
            |site| site.report.noout_hosts = ["h2".to_owned()].into(),
            |site| site.world.lose(N2),
            |site| site.report.denied = [CephTopic::Noout].into(),
            |site| site.report.osds = None,
        ];
        for prepare in cases {
            let mut site = Site::new();
            prepare(&mut site);
            site.drain(N2);
            assert!(reconcile(&mut site, 2).is_empty());
            site.uncordon(N2);
            assert!(reconcile(&mut site, 2).is_empty());
        }
    }

    #[test]
    fn starting_osds_keep_the_flag_for_a_limited_time() {
        let mut site = Site::new();
        site.drain(N2);
        reconcile(&mut site, 2);
        site.stop_osd(2);
        site.uncordon(N2);
        let (mut planner, volume) = (NooutPlanner::default(), site.world.volume());
        let mut at = |ms| planner.steps(&site.world.state, volume, &site.report, ms);
        assert!(at(5).is_empty() && at(OSD_START_MS).is_empty());
        assert_eq!(at(OSD_START_MS + 5)[0].1, Clear);
    }

    #[test]
    fn only_an_accepted_volume_removal_orphans_the_flags() {
        let mut site = Site::new();
        site.world
            .done(Command::Scheduling(SchedulingCommand::ShutDownCluster));
        reconcile(&mut site, 2);
        let volume = site.world.volume();
        assert_eq!(orphaned_without(&site.world.state, volume).len(), 3);
        site.world.create("web", 64);
        assert!(orphaned_without(&site.world.state, volume).is_empty());
    }
}

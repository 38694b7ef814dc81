//! Tests the storage's part in powering off a host.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::ceph::{CephDaemon, CephOsd, CephRecovery, CephTopic};
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::state::{HostedOsd, VolumeServers};
use crate::testing::World;
use crate::text::worded;

const N1: NodeId = NodeId(1);
pub(crate) const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// Three nodes, each with a monitor and an OSD of a healthy Ceph cluster.
pub(crate) struct Site {
    pub world: World,
    pub report: CephReport,
    suspect: BTreeSet<NodeId>,
    planned: BTreeSet<NodeId>,
}

impl Site {
    pub(crate) fn new() -> Site {
        let (mut nodes, mut monitors, mut osds) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for id in 1..=3_u32 {
            let hosted = HostedOsd {
                crush_host: Some(format!("h{id}")),
                ..HostedOsd::default()
            };
            let daemons = HostDaemons {
                monitors: [format!("h{id}")].into(),
                osds: [(id, hosted)].into(),
                ..HostDaemons::default()
            };
            nodes.insert(NodeId(id.into()), daemons);
            let daemon = CephDaemon {
                is_up: true,
                ..CephDaemon::default()
            };
            monitors.insert(format!("h{id}"), daemon.clone());
            osds.insert(
                id,
                CephOsd {
                    daemon,
                    is_in: true,
                    ..CephOsd::default()
                },
            );
        }
        let report = CephReport {
            fsid: "f".into(),
            monitors: Some(monitors),
            osds: Some(osds),
            recovery: Some(CephRecovery {
                groups: 8,
                ..CephRecovery::default()
            }),
            ..CephReport::default()
        };
        let mut world = World::new(3, 1_024);
        let (volume, fsid) = (world.volume(), Some(report.fsid.clone()));
        world.state.volumes.get_mut(&volume).unwrap().url = "rbd:vms".into();
        let servers = Arc::new(VolumeServers { fsid, nodes });
        world.state.volume_servers.insert(volume, servers);
        Site {
            world,
            report,
            suspect: BTreeSet::new(),
            planned: BTreeSet::new(),
        }
    }

    /// Every host already has `noout`.
    fn flagged() -> Site {
        let mut site = Site::new();
        site.report.noout_hosts = ["h1", "h2", "h3"].map(String::from).into();
        site
    }

    pub(crate) fn drain(&mut self, node: NodeId) {
        self.world.done(Command::StartDrain {
            node,
            reason: String::new(),
            with_storage: false,
        });
        self.world.done(Command::EndDrain { node });
    }

    pub(crate) fn uncordon(&mut self, node: NodeId) {
        self.world.done(Command::Uncordon {
            node,
            failback: false,
        });
    }

    pub(crate) fn stop_osd(&mut self, id: u32) {
        let osds = self.report.osds.as_mut().unwrap();
        osds.get_mut(&id).unwrap().daemon.is_up = false;
    }

    fn check(&self, node: NodeId) -> StopCheck<'_> {
        let state = &self.world.state;
        let (volume, daemons) = state.volumes_served_by(node).next().unwrap();
        StopCheck {
            state,
            node,
            volume,
            daemons,
            suspect: &self.suspect,
            planned: &self.planned,
        }
    }

    /// Asks a Ceph that can spare one host.
    fn verdict(&self, node: NodeId) -> StopVerdict {
        let check = self.check(node);
        let may_stop = check.question().map(|question| match question {
            CephRequest::MayStop { monitors, osds } if monitors.len() + osds.len() == 2 => {
                CephAnswer::Yes
            }
            _ => CephAnswer::No("too few".into()),
        });
        check.judge(&StopAnswers {
            report: Some(self.report.clone()),
            may_stop,
        })
    }

    fn safe(&self) -> [bool; 3] {
        [N1, N2, N3].map(|node| self.verdict(node).problem.is_none())
    }
}

#[test]
fn only_the_first_drained_host_may_stop() {
    let mut site = Site::flagged();
    site.planned = [N2, N3].into();
    assert_eq!(site.safe()[1..], [true, false]);
    site.planned.clear();
    // The shutdown hook drains a drained node again.
    for node in [N3, N2, N3, N3] {
        site.drain(node);
        assert_eq!(site.safe(), [false, false, true]);
    }
    let verdict = site.verdict(N2);
    let problem = verdict.problem.unwrap();
    assert!(verdict.needs_action && problem.contains("n3 (drained)"));
    assert!(problem.ends_with("of n3 first, and uncordon it"));
    site.uncordon(N3);
    assert_eq!(site.safe(), [false, true, false]);
}

#[test]
fn a_silent_host_counts_before_ceph_notices() {
    let mut site = Site::flagged();
    site.drain(N2);
    site.suspect.insert(N3);
    let verdict = site.verdict(N2);
    assert!(!verdict.needs_action && verdict.problem.unwrap().contains("n3 (down)"));
}

#[test]
fn an_unknown_answer_is_no_consent_unless_the_key_may_not_ask() {
    let site = Site::flagged();
    for (answer, waits) in [
        (CephAnswer::Unknown("timeout".into()), true),
        (CephAnswer::NotPermitted, false),
    ] {
        let verdict = site.check(N2).judge(&StopAnswers {
            report: None,
            may_stop: Some(answer),
        });
        assert_eq!(verdict.problem.is_some(), waits);
        assert_eq!(verdict.recovery.is_some(), waits);
        assert_eq!(verdict.warning.is_none(), waits);
    }
}

#[test]
fn a_drained_host_waits_for_noout_if_the_key_can_set_it() {
    let mut site = Site::new();
    assert_eq!(site.verdict(N2), StopVerdict::default());
    site.drain(N2);
    assert!(site.verdict(N2).problem.unwrap().contains("noout"));
    site.report.denied.insert(CephTopic::Noout);
    let verdict = site.verdict(N2);
    assert!(verdict.problem.is_none() && verdict.warning.is_some());
}

#[test]
fn recovery_needs_the_daemons_and_all_copies() {
    let mut site = Site::new();
    site.stop_osd(2);
    assert!(site.verdict(N2).recovery.unwrap().contains("osd.2"));
    assert_eq!(site.verdict(N3).recovery, None);
    site.report.recovery.as_mut().unwrap().degraded_groups = 8;
    assert!(site.verdict(N3).recovery.unwrap().contains("0 of 8"));
}

#[test]
fn a_cluster_shutdown_waits_for_the_guests_instead_of_ceph() {
    let mut site = Site::flagged();
    site.drain(N2);
    site.world.running("web", 64, N3);
    site.world
        .done(Command::Scheduling(SchedulingCommand::ShutDownCluster));
    assert_eq!(site.safe(), [false; 3]);
    site.world.lose(N3);
    assert_eq!(site.safe(), [true; 3]);
    assert_eq!(site.check(N2).judge(&StopAnswers::default()).problem, None);
}

#[test]
fn the_event_calls_only_a_node_without_storage_safe() {
    let mut site = Site::new();
    for is_safe in [false, true] {
        site.drain(N2);
        let text = worded(&site.world.state.events.back().unwrap().detail);
        assert_eq!(text.contains("safe to power off"), is_safe, "{text}");
        assert_eq!(site.world.state.drains[&N2].first_since, None);
        site.world.state.volume_servers.clear();
    }
}

#[test]
fn a_lower_level_gets_a_warning() {
    let mut site = Site::new();
    assert_eq!(level_warning(&site.world.state), None);
    site.world.state.level = VOLUME_SERVERS - 1;
    assert!(level_warning(&site.world.state).is_some());
}

#[test]
fn a_named_server_stays_on_for_a_vm_that_waits_to_start() {
    let mut site = Site::new();
    let (volume, vm) = (site.world.volume(), site.world.create("web", 64));
    let state = &mut site.world.state;
    state.volumes.get_mut(&volume).unwrap().url = "nfs://n2/vms".into();
    let nodes = [(N2, HostDaemons::default())].into();
    let servers = Arc::new(VolumeServers { fsid: None, nodes });
    state.volume_servers.insert(volume, servers);
    for (desired, waits) in [(Desired::Stopped, false), (Desired::Running, true)] {
        site.world.state.vms.get_mut(&vm).unwrap().desired = desired;
        let problem = site.verdict(N2).problem.unwrap_or_default();
        assert_eq!(problem.contains("wait to start"), waits, "{problem}");
    }
    site.world
        .done(Command::Scheduling(SchedulingCommand::ShutDownCluster));
    assert_eq!(site.verdict(N2).problem, None);
}

#[test]
fn a_refusal_names_the_osd_that_is_down() {
    let mut site = Site::flagged();
    site.stop_osd(3);
    let verdict = site.check(N2).judge(&StopAnswers {
        report: Some(site.report.clone()),
        may_stop: Some(CephAnswer::No("unsafe".into())),
    });
    assert!(verdict.problem.unwrap().contains("osd.3 on n3 (down)"));
}

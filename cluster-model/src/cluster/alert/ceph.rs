//! Derives the alerts about a Ceph cluster that runs on the nodes. An external one has its own monitoring.
//!
//! Every reboot of a host makes Ceph warn for a while. So `ceph-failure` covers only what maintenance does not explain,
//! and `ceph-warning` is sent only if it lasts.

use std::collections::{BTreeMap, BTreeSet};

use super::ActiveAlert;
use crate::ceph::CephReport;
use crate::ids::{NodeId, VolumeId};
use crate::replicated::event::Object;
use crate::replicated::state::{ClusterState, HostDaemons, NooutFlag};
use crate::scheduling::observed::Observed;
use crate::scheduling::redundancy::is_presumed_off;
use crate::storage::noout::is_stuck;
use crate::text::encoding::MARKERS;

const FAILURE: &str = "ceph-failure";
const WARNING: &str = "ceph-warning";
/// Keeps Ceph's words from filling a status or a mail.
const QUOTE_CHARS_MAX: usize = 400;

/// Lists the alerts about Ceph, which every reader may see.
pub fn of_ceph(state: &ClusterState, observed: &Observed) -> Vec<ActiveAlert> {
    let mut alerts = Vec::new();
    // For each Ceph cluster, the volume with the best report speaks for the others.
    let mut clusters: BTreeMap<&str, VolumeId> = BTreeMap::new();
    let quality = |volume| current(observed, volume).map(|it| it.health.is_some());
    for (&volume, servers) in &state.volume_servers {
        let Some(fsid) = (servers.fsid.as_deref()).filter(|_| !servers.nodes.is_empty()) else {
            continue;
        };
        let best = clusters.entry(fsid).or_insert(volume);
        if quality(volume) > quality(*best) {
            *best = volume;
        }
        let pool = (observed.ceph.get(&volume)).and_then(|it| it.report.pool.as_ref());
        if let Some(warning) = pool.and_then(|it| it.redundancy_warning()) {
            alerts.push(about(state, "ceph-redundancy", volume, &warning));
        }
    }
    for (fsid, volume) in clusters {
        let report = current(observed, volume);
        for (node, daemons) in &state.volume_servers[&volume].nodes {
            let says = of_daemons(state, *node, daemons, report);
            alerts.extend(says.map(|it| about(state, FAILURE, volume, &it)));
        }
        if let Some((kind, says)) = report.and_then(|it| of_health(state, fsid, it)) {
            alerts.push(about(state, kind, volume, &says));
        }
        for flag in &state.noout_flags {
            if report.is_some_and(|it| is_stuck(state, flag, it)) {
                let says = format!(
                    "its key may not clear the flag from the last maintenance; run: ceph osd unset-group noout {}",
                    quoted(std::slice::from_ref(&flag.crush_host))
                );
                alerts.push(about(state, WARNING, volume, &says));
            }
        }
        // A new leader has no observation until its first poll.
        let is_silent = report.is_none() && observed.ceph.contains_key(&volume);
        if is_silent && state.scheduling.shutdown.is_none() {
            let says = "Ceph does not answer; check that a majority of its monitors run";
            alerts.push(about(state, FAILURE, volume, says));
        }
    }
    for node in state.nodes.values() {
        let limit_mib = observed.limit_beside_osds_mib(state, node, state.memory_limit_mib(node));
        if limit_mib.is_some_and(|it| state.memory_committed_mib(node.id) > it) {
            let says = format!(
                "the VMs on {} are assigned memory that Ceph's OSDs need; migrate or stop some",
                node.name
            );
            alerts.push(ActiveAlert::new(WARNING, &[Object::Node(node.id)], says));
        }
    }
    alerts.sort_by_key(|alert| alert.kind != FAILURE);
    alerts
}

fn current(observed: &Observed, volume: VolumeId) -> Option<&CephReport> {
    observed.ceph.get(&volume)?.current()
}

fn about(state: &ClusterState, kind: &'static str, volume: VolumeId, says: &str) -> ActiveAlert {
    let says = format!("volume {}: {says}", state.volume_label(volume));
    ActiveAlert::new(kind, &[Object::Volume(volume)], says)
}

/// Joins Ceph's words into one line of plain text.
fn quoted(parts: &[String]) -> String {
    let text = parts.join(", ");
    let plain = text.replace(|it: char| it.is_control() || MARKERS.contains(&it), " ");
    plain.chars().take(QUOTE_CHARS_MAX).collect()
}

/// Names the OSDs and monitors of a node that are down outside its maintenance.
fn of_daemons(
    state: &ClusterState,
    id: NodeId,
    daemons: &HostDaemons,
    report: Option<&CephReport>,
) -> Option<String> {
    let node = state.nodes.get(&id)?;
    let is_planned =
        |flag: &NooutFlag| flag.node == id && !report.is_some_and(|it| is_stuck(state, flag, it));
    if state.is_in_maintenance(node) || state.noout_flags.iter().any(is_planned) {
        return None;
    }
    let is_off = is_presumed_off(state, id);
    let mut names = Vec::new();
    for osd in daemons.osds.keys() {
        let known = report.and_then(|it| it.osds.as_ref()?.get(osd));
        if is_off || known.is_some_and(|it| !it.daemon.is_up) {
            names.push(format!("osd.{osd}"));
        }
    }
    for monitor in &daemons.monitors {
        let known = report.and_then(|it| it.monitors.as_ref()?.get(monitor));
        if is_off || known.is_some_and(|it| !it.is_up) {
            names.push(format!("mon.{monitor}"));
        }
    }
    let (list, name) = (quoted(&names), &node.name);
    match (names.is_empty(), is_off) {
        (true, _) => None,
        (false, true) => Some(format!(
            "the lost node {name} carries Ceph's {list}; keep the other hosts running until it is back"
        )),
        (false, false) => Some(format!(
            "Ceph reports {list} on {name} as down; check that host's Ceph services and disks"
        )),
    }
}

fn of_health(
    state: &ClusterState,
    fsid: &str,
    report: &CephReport,
) -> Option<(&'static str, String)> {
    let health = report.health.as_ref()?;
    let flags = state.noout_flags.iter().filter(|it| it.fsid == fsid);
    let own: BTreeSet<String> = flags.map(|it| it.crush_host.clone()).collect();
    let has_only_own_flags = !own.is_empty() && report.noout_hosts.is_subset(&own);
    let checks: Vec<String> = (health.checks.iter())
        .filter(|(code, _)| !(has_only_own_flags && code.as_str() == "OSD_FLAGS"))
        .map(|(_, summary)| summary.clone())
        .collect();
    let (kind, finding) = match health.status.as_str() {
        "HEALTH_ERR" => (FAILURE, "an error"),
        "HEALTH_WARN" if !checks.is_empty() => (WARNING, "a warning"),
        _ => return None,
    };
    let mut says = format!("Ceph reports {finding}: {}", quoted(&checks));
    if let Some(recovery) = (report.recovery.as_ref()).filter(|it| it.clean_groups < it.groups) {
        let (clean, all) = (recovery.clean_groups, recovery.groups);
        says += &format!("; {clean} of {all} placement groups are clean");
    }
    Some((kind, says))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ceph::CephTopic;
    use crate::replicated::state::MaintenanceState;
    use crate::testing::ceph_site::CephSite;

    const N2: NodeId = NodeId(2);

    fn alerts(site: &CephSite) -> Vec<ActiveAlert> {
        of_ceph(&site.world.state, &site.observed())
    }

    fn kinds(site: &CephSite) -> Vec<&'static str> {
        alerts(site).iter().map(|it| it.kind).collect()
    }

    fn fail_check(site: &mut CephSite, status: &str, code: &str, summary: &str) {
        let health = site.report.health.get_or_insert_default();
        health.status = status.into();
        health.checks.insert(code.into(), summary.into());
    }

    #[test]
    fn a_failure_names_the_osd_and_its_node_once() {
        let mut site = CephSite::new();
        site.add_second_pool();
        assert!(kinds(&site).is_empty());
        site.osd(2).daemon.is_up = false;
        assert_eq!(kinds(&site), [FAILURE]);
        assert!(alerts(&site)[0].says.contains("osd.2 on n2 as down"));

        // Ceph has not noticed yet, and then the leader is new.
        site.osd(2).daemon.is_up = true;
        site.world.lose(N2);
        for observed in [site.observed(), Observed::default()] {
            let alerts = of_ceph(&site.world.state, &observed);
            assert_eq!(alerts.len(), 1);
            assert!(alerts[0].says.contains("n2 carries Ceph's osd.2, mon.h2"));
        }
    }

    #[test]
    fn maintenance_is_no_failure_and_its_flag_is_no_warning() {
        let mut site = CephSite::new();
        site.report.noout_hosts.insert("h2".into());
        fail_check(&mut site, "HEALTH_WARN", "OSD_FLAGS", "flags are set");
        assert_eq!(kinds(&site), [WARNING], "an administrator's flag");
        site.world.state.noout_flags.insert(NooutFlag {
            fsid: site.report.fsid.clone(),
            crush_host: "h2".into(),
            node: N2,
        });
        assert!(kinds(&site).is_empty());

        site.osd(2).daemon.is_up = false;
        fail_check(&mut site, "HEALTH_WARN", "OSD_DOWN", "1 osds down");
        assert_eq!(kinds(&site), [WARNING]);
        site.world.state.noout_flags.clear();
        site.world.state.nodes.get_mut(&N2).unwrap().duty = MaintenanceState::Drained;
        assert_eq!(kinds(&site), [WARNING], "a key that may not set the flag");
        site.osd(3).daemon.is_up = false;
        assert_eq!(kinds(&site), [FAILURE, WARNING]);
    }

    #[test]
    fn errors_and_silence_are_failures_unless_ceph_is_external() {
        let mut site = CephSite::new();
        let summary = format!("a\n\x1b{}b{}", MARKERS[0], "ü".repeat(5_000));
        fail_check(&mut site, "HEALTH_ERR", "OSD_FULL", &summary);
        let says = alerts(&site).remove(0).says;
        assert!(says.contains("an error: a   b") && says.len() < 1_000);
        assert_eq!(kinds(&site), [FAILURE]);
        site.age_ms = 60_000;
        assert!(alerts(&site)[0].says.contains("does not answer"));
        site.world.state.volume_servers.clear();
        assert!(kinds(&site).is_empty());
    }

    #[test]
    fn too_few_copies_and_too_little_memory_are_reported() {
        let mut site = CephSite::new();
        for (size, min_size, is_weak) in [(2, 2, true), (2, 1, true), (3, 1, true), (3, 2, false)] {
            site.set_copies(size, min_size);
            assert_eq!(kinds(&site) == ["ceph-redundancy"], is_weak);
        }
        site.world.running("a", 600, N2);
        assert!(kinds(&site).is_empty());
        site.world.running("b", 64, N2);
        assert_eq!(kinds(&site), [WARNING]);
    }

    #[test]
    fn a_flag_that_the_key_cannot_clear_is_reported_and_hides_nothing() {
        let mut site = CephSite::new();
        site.report.noout_hosts.insert("h2".into());
        site.world.state.noout_flags.insert(NooutFlag {
            fsid: site.report.fsid.clone(),
            crush_host: "h2".into(),
            node: N2,
        });
        site.osd(2).daemon.is_up = false;
        assert!(kinds(&site).is_empty());
        site.report.denied.insert(CephTopic::Noout);
        assert_eq!(kinds(&site), [FAILURE, WARNING]);
        assert!(alerts(&site)[1].says.ends_with("unset-group noout h2"));
    }
}

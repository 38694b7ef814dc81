//! Failure tolerance and capacity when the nodes serve their own storage.

use super::*;
use crate::replicated::settings::AdmissionPolicy;
use crate::replicated::state::FAULT_DOMAIN;
use crate::scheduling::admission::{assess, review, storage_problem};
use crate::scheduling::capacity::capacity;
use crate::scheduling::description::Description;
use crate::scheduling::osd_memory::osd_reserve_mib;
use crate::testing::ceph_site::CephSite;

impl CephSite {
    fn one_loss(&self) -> Option<String> {
        assess(&self.world.state, &self.observed()).one_loss
    }

    fn problem(&self, lost: &[NodeId]) -> Option<String> {
        let lost = lost.iter().copied().collect();
        storage_problem(&self.world.state, &self.observed(), &lost)
    }

    fn separate_by(&mut self, level: &str) {
        self.report.pool.get_or_insert_default().failure_domain = Some(level.into());
    }

    fn review_start(&mut self, label: &str, memory_mib: u64) -> Option<String> {
        let vm = self.world.create(label, memory_mib);
        self.world.desire(vm, Desired::Stopped);
        let start = Command::SetDesired {
            vm,
            desired: Desired::Running,
            forced: false,
            on: None,
        };
        review(&self.world.state, &self.observed(), &[start])
    }

    fn settle(&mut self) {
        for _ in 0..5 {
            let observed = self.observed();
            self.world.schedule(&observed);
            self.world.act();
        }
    }
}

/// Checks the nodes whose loss the storage does not tolerate after a change, also in an exported plan.
#[track_caller]
fn check(needed: &[NodeId], change: impl FnOnce(&mut CephSite)) {
    let mut site = CephSite::new();
    site.world.running("a", 64, N1);
    change(&mut site);
    let description = Description::of(&site.world.state, &site.observed());
    let (state, observed) = description.to_cluster().unwrap();
    for (node, described) in [N1, N2, N3].into_iter().zip(state.nodes.keys()) {
        let problem = site.problem(&[node]);
        assert_eq!(problem.is_some(), needed.contains(&node), "{node}");
        let offline = storage_problem(&state, &observed, &[*described].into());
        assert_eq!(offline.is_some(), problem.is_some(), "{node}");
    }
    assert_eq!(site.one_loss().is_none(), needed.is_empty());
}

#[test]
fn a_pool_needs_its_copies_and_monitors() {
    check(&[], |_| ());
    check(&[N1, N2], |site| site.osd(3).daemon.is_up = false);
    check(&[N1, N2], |site| site.osd(3).is_in = false);
    check(&[N1, N2], |site| site.world.lose(N3));
    check(&[N1, N2, N3], |site| site.set_copies(2, 2));
    check(&[], |site| site.set_copies(2, 1));
    check(&[N1, N2, N3], |site| {
        site.report.recovery.get_or_insert_default().degraded_groups = 1;
    });
    check(&[N2, N3], |site| {
        let monitors = site.report.monitors.get_or_insert_default();
        monitors.get_mut("h1").unwrap().is_up = false;
    });
}

#[test]
fn the_crush_rule_decides_which_osds_count() {
    check(&[], |site| site.add_osd(4, N1));
    check(&[N1], |site| {
        site.add_osd(4, N1);
        site.separate_by("osd");
    });
    check(&[], |site| {
        site.add_osd(4, N1);
        site.osd(4).daemon.is_up = false;
        site.report.pool.get_or_insert_default().osds = Some([1, 2, 3].into());
    });
    check(&[N1, N2, N3], |site| {
        site.separate_by("rack");
        site.world.label(N1, FAULT_DOMAIN, "a");
        site.world.label(N2, FAULT_DOMAIN, "a");
    });
}

#[test]
fn silence_counts_only_if_ceph_is_hosted() {
    check(&[N1, N2, N3], |site| site.age_ms = 60_000);
    check(&[N1, N2, N3], |site| site.report.recovery = None);
    check(&[], |site| {
        site.age_ms = 60_000;
        site.servers().nodes.clear();
    });
}

#[test]
fn a_volume_needs_its_named_server() {
    check(&[N2], |site| {
        site.servers().fsid = None;
        site.servers().nodes = [(N2, Default::default())].into();
    });
}

#[test]
fn only_volumes_in_use_count() {
    let mut site = CephSite::new();
    assert_eq!(site.problem(&[N1, N2]), None);
    site.world.running("a", 64, N1);
    let problem = site.problem(&[N1, N2]).unwrap();
    assert!(problem.ends_with("min_size 2, and 3 of 3 copies"));
}

#[test]
fn admission_objects_to_a_start_on_a_degraded_pool_but_not_to_silence() {
    let mut site = CephSite::new();
    assert_eq!(site.review_start("a", 64), None);
    site.osd(3).daemon.is_up = false;
    assert!(
        site.review_start("b", 64)
            .unwrap()
            .contains("2 of 3 copies")
    );
    site.age_ms = 60_000;
    assert_eq!(site.review_start("c", 64), None);
}

#[test]
fn neither_a_degraded_pool_nor_osd_memory_strands_a_vm() {
    let mut site = CephSite::new();
    let vm = site.world.running("a", 900, N1);
    (site.world).settings(|it| it.admission_policy = AdmissionPolicy::Enforce);
    site.osd(3).daemon.is_up = false;
    site.settle();
    assert_eq!(site.world.node_of(vm), Some(N1));
    site.world.drain(&[N1]);
    site.settle();
    assert_eq!(site.world.node_of(vm), Some(N2));
    site.world.lose(N2);
    site.settle();
    assert_eq!(site.world.node_of(vm), Some(N3));
}

#[test]
fn osd_memory_is_counted_once() {
    let mut site = CephSite::new();
    let reserve = |site: &CephSite, total_mib| osd_reserve_mib(&site.world.state, N1, total_mib);
    site.add_second_pool();
    let daemons = site.servers().nodes.get_mut(&N1).unwrap();
    daemons.osds.get_mut(&1).unwrap().memory_target_mib = None;
    // The host offers everything, the default, 300 MiB less, and far less.
    let totals = [1_000, 2_000, 2_324, 8_000];
    assert_eq!(totals.map(|it| reserve(&site, it)), [400, 400, 100, 0]);
    site.world.settings(|it| it.memory_reserve_mib = 50);
    assert_eq!(totals.map(|it| reserve(&site, it)), [350, 350, 50, 0]);
    site.world.state.volume_servers.pop_first();
    assert_eq!(reserve(&site, 5_974), 96, "Ceph's default target");
}

#[test]
fn promises_do_not_count_on_osd_memory() {
    let mut site = CephSite::new();
    let slots = |observed: &Observed| capacity(&site.world.state, observed, 1, 300).nodes[0].1;
    assert_eq!(
        (slots(&Observed::default()), slots(&site.observed())),
        (2, 1)
    );
    assert!(site.review_start("large", 700).unwrap().contains("OSDs"));
    for node in [N1, N2, N3] {
        assert_eq!(site.one_loss(), None);
        site.world.running(&format!("v{}", node.0), 400, node);
    }
    assert!(site.one_loss().unwrap().contains("OSDs"));
    assert!(site.problem(&[N1]).unwrap().contains("OSDs"));
    let description = Description::of(&site.world.state, &site.observed());
    let (state, observed) = description.to_cluster().unwrap();
    assert!(assess(&state, &observed).one_loss.is_some());
}

#[test]
fn a_failover_avoids_osd_memory_if_it_can() {
    let mut site = CephSite::new();
    site.add_osd(4, N2);
    let vm = site.world.running("a", 300, N1);
    site.world.running("b", 200, N3);
    site.world.lose(N1);
    site.settle();
    assert_eq!(site.world.node_of(vm), Some(N3));
}

use super::*;
use crate::ceph::CephOsd;
use crate::testing::World;

struct Site {
    world: World,
    hosts: BTreeMap<NodeId, HostIdentity>,
    volume: VolumeId,
}

impl Site {
    fn new() -> Site {
        let (mut world, mut hosts) = (World::new(3, 1_024), BTreeMap::new());
        let volume = world.add_rbd_volume("pool");
        for (id, node) in &mut world.state.nodes {
            let n = id.0;
            node.address = format!("10.0.0.{n}:7443");
            let name = format!("host{n}.example.com");
            let addresses = parse(&format!("127.0.0.1 172.17.0.1 10.1.0.{n} fd00::{n}"));
            hosts.insert(*id, HostIdentity { name, addresses });
        }
        Site {
            world,
            hosts,
            volume,
        }
    }

    fn change(&self, report: &CephReport) -> Option<Command> {
        locate_daemons(&self.world.state, &self.hosts, self.volume, report)
    }

    /// Applies a report, and lists the recorded daemons with their nodes.
    fn learn(&mut self, report: &CephReport) -> String {
        if let Some(command) = self.change(report) {
            self.world.done(command);
        }
        assert_eq!(self.change(report), None, "a second poll writes nothing");
        let servers = self.world.state.volume_servers.values();
        let daemons = servers.flat_map(|it| &it.nodes).flat_map(|(node, it)| {
            let names = it.outages(report).into_iter();
            names.map(move |(name, _)| format!("{name}@{}", node.0))
        });
        daemons.collect::<Vec<_>>().join(" ")
    }
}

fn parse(addresses: &str) -> BTreeSet<IpAddr> {
    let addresses = addresses.split_whitespace();
    addresses.map(|it| it.parse().unwrap()).collect()
}

/// Reports one daemon of each kind on the same host.
fn report(host: Option<&str>, addresses: &str, is_up: bool) -> CephReport {
    let daemon = CephDaemon {
        host: host.map(Into::into),
        addresses: parse(addresses),
        is_up,
    };
    let named = BTreeMap::from([("a".to_owned(), daemon.clone())]);
    let osd = CephOsd {
        daemon,
        memory_target_mib: is_up.then_some(4_096),
        ..CephOsd::default()
    };
    CephReport {
        fsid: "f".into(),
        managers: Some(if is_up {
            named.clone()
        } else {
            BTreeMap::new()
        }),
        monitors: Some(named),
        osds: Some([(0, osd)].into()),
        ..CephReport::default()
    }
}

const ON_2: &str = "mon.a@2 mgr.a@2 osd.0@2";

#[test]
fn daemons_are_matched_by_address_and_then_by_name() {
    for (host, addresses, expected) in [
        (None, "10.0.0.2", ON_2),
        (None, "10.1.0.2", ON_2),
        (None, "172.17.0.1 fd00::2", ON_2),
        (None, "::ffff:10.1.0.2", ON_2),
        (Some("host1"), "10.1.0.2", ON_2),
        (Some("HOST2"), "192.0.2.1", ON_2),
        (Some("host2.example.com."), "", ON_2),
        (Some("n2.example.com"), "", ON_2),
        (Some("n2"), "192.0.2.1", ""),
        (Some("host2.example.org"), "192.0.2.1", ""),
        (Some("host2"), "127.0.0.1", ""),
        (None, "172.17.0.1", ""),
    ] {
        let mut site = Site::new();
        let found = site.learn(&report(host, addresses, true));
        assert_eq!(found, expected, "{host:?} {addresses}");
        assert_eq!(site.world.state.volume_servers.is_empty(), found.is_empty());
    }
}

#[test]
fn a_shared_host_name_matches_no_node() {
    let (mut site, report) = (Site::new(), report(Some("dev"), "192.0.2.1", true));
    for host in site.hosts.values_mut() {
        host.name = "dev".into();
    }
    assert_eq!(site.learn(&report), "");
    site.hosts.retain(|node, _| *node == NodeId(1));
    assert_eq!(site.learn(&report), "", "the others have not reported yet");
}

#[test]
fn outages_and_a_new_leader_forget_nothing() {
    let (mut site, healthy) = (Site::new(), report(Some("host2"), "10.1.0.2", true));
    assert_eq!(site.learn(&healthy), ON_2);
    let unanswered = CephReport {
        fsid: "f".into(),
        ..CephReport::default()
    };
    assert_eq!(site.change(&unanswered), None);
    assert_eq!(site.change(&report(None, "", false)), None);
    site.hosts.clear();
    assert_eq!(site.change(&healthy), None);
}

#[test]
fn moved_and_removed_daemons_are_forgotten() {
    let (mut site, healthy) = (Site::new(), report(Some("host2"), "10.1.0.2", true));
    let removed = CephReport {
        managers: Some(BTreeMap::new()),
        osds: Some(BTreeMap::new()),
        ..healthy.clone()
    };
    let other_ceph = CephReport {
        fsid: "g".into(),
        ..CephReport::default()
    };
    for (later, expected) in [
        (report(None, "fd00::3", true), "mon.a@3 mgr.a@3 osd.0@3"),
        (report(Some("nas"), "192.0.2.1", true), ""),
        (removed, "mon.a@2"),
        (other_ceph, ""),
    ] {
        assert_eq!(site.learn(&healthy), ON_2);
        assert_eq!(site.learn(&later), expected);
    }
}

#[test]
fn a_report_counts_before_it_is_recorded() {
    let site = Site::new();
    for (address, expected) in [("10.1.0.2", Some(1)), ("192.0.2.1", None)] {
        let found = report(None, address, true);
        let after = anticipate(&site.world.state, &site.hosts, site.volume, &found);
        assert_eq!(
            after.map(|it| it.volumes_served_by(NodeId(2)).count()),
            expected
        );
    }
}

//! Reads the daemons, their hosts and flags, and the pool's redundancy. These answers grow with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use cluster_model::ceph::{CephDaemon, CephOsd, CephPool, CephReport, CephTopic};
use serde::Deserialize;

use super::crush::{Rule, Tree};
use super::monitors::{Monitors, Result, if_permitted};

pub(super) struct Topology {
    /// Lacks health, recovery and memory targets.
    pub(super) report: CephReport,
    pub(super) tree: Tree,
}

/// The daemons, by the host name that they have reported.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Hosts {
    mon: BTreeMap<String, Vec<String>>,
    mgr: BTreeMap<String, Vec<String>>,
    osd: BTreeMap<String, Vec<u32>>,
}

#[derive(Deserialize)]
struct Quorum {
    quorum_names: BTreeSet<String>,
    monmap: MonitorMap,
}

#[derive(Deserialize)]
struct MonitorMap {
    mons: Vec<Endpoint>,
}

#[derive(Deserialize)]
struct Endpoint {
    name: String,
    #[serde(default)]
    addr: String,
}

#[derive(Deserialize)]
struct OsdMap {
    fsid: String,
    crush_node_flags: BTreeMap<String, BTreeSet<String>>,
    pools: Vec<Pool>,
    osds: Vec<Osd>,
}

#[derive(Deserialize)]
struct Pool {
    pool_name: String,
    size: u32,
    min_size: u32,
    crush_rule: i64,
}

#[derive(Deserialize)]
struct Osd {
    osd: u32,
    r#in: u8,
    state: BTreeSet<String>,
    public_addr: String,
    cluster_addr: String,
}

impl Topology {
    /// Only the managers' details can be denied. A key that may not read the rest cannot open a pool either.
    pub(super) fn read(monitors: &Monitors<'_>, pool: &str) -> Result<Topology> {
        let map: OsdMap = monitors.read("osd dump")?;
        let hosts: Hosts = monitors.read("node ls")?;
        let rules: Vec<Rule> = monitors.read("osd crush rule dump")?;
        let tree = Tree::read(monitors)?;
        let pool = map.pools.iter().find(|it| it.pool_name == pool);
        let flagged = map
            .crush_node_flags
            .into_iter()
            .filter(|(_, flags)| flags.contains("noout"));
        let mut managers = list_managers(hosts.mgr);
        let is_denied = if_permitted(describe_managers(monitors, &mut managers))?.is_none();
        let report = CephReport {
            fsid: map.fsid,
            monitors: Some(list_monitors(monitors.read("quorum_status")?, hosts.mon)),
            managers: Some(managers),
            osds: Some(list_osds(&map.osds, hosts.osd, &tree)),
            noout_hosts: flagged.map(|(name, _)| name).collect(),
            pool: pool.map(|it| describe_pool(it, &rules, &tree)),
            denied: BTreeSet::from_iter(is_denied.then_some(CephTopic::Managers)),
            ..CephReport::default()
        };
        Ok(Topology { report, tree })
    }
}

fn list_monitors(
    quorum: Quorum,
    hosts: BTreeMap<String, Vec<String>>,
) -> BTreeMap<String, CephDaemon> {
    let hosts = by_daemon(hosts);
    let monitors = quorum.monmap.mons.iter().map(|it| {
        let daemon = CephDaemon {
            host: hosts.get(&it.name).cloned(),
            addresses: BTreeSet::from_iter(ip_of(&it.addr)),
            is_up: quorum.quorum_names.contains(&it.name),
        };
        (it.name.clone(), daemon)
    });
    monitors.collect()
}

/// Ceph lists only the managers that are running.
fn list_managers(hosts: BTreeMap<String, Vec<String>>) -> BTreeMap<String, CephDaemon> {
    let managers = by_daemon(hosts).into_iter().map(|(name, host)| {
        let daemon = CephDaemon {
            host: Some(host),
            is_up: true,
            ..CephDaemon::default()
        };
        (name, daemon)
    });
    managers.collect()
}

fn describe_managers(
    monitors: &Monitors<'_>,
    managers: &mut BTreeMap<String, CephDaemon>,
) -> Result<()> {
    for endpoint in monitors.read::<Vec<Endpoint>>("mgr metadata")? {
        if let Some(manager) = managers.get_mut(&endpoint.name) {
            manager.addresses.extend(ip_of(&endpoint.addr));
        }
    }
    Ok(())
}

fn list_osds(
    osds: &[Osd],
    hosts: BTreeMap<String, Vec<u32>>,
    tree: &Tree,
) -> BTreeMap<u32, CephOsd> {
    let (hosts, crush_hosts) = (by_daemon(hosts), tree.hosts_by_osd());
    let existing = osds.iter().filter(|it| !it.state.contains("destroyed"));
    let osds = existing.map(|it| {
        let addresses = [ip_of(&it.public_addr), ip_of(&it.cluster_addr)];
        let osd = CephOsd {
            daemon: CephDaemon {
                host: hosts.get(&it.osd).cloned(),
                addresses: addresses.into_iter().flatten().collect(),
                is_up: it.state.contains("up"),
            },
            is_in: it.r#in != 0,
            crush_host: crush_hosts.get(&it.osd).cloned(),
            memory_target_mib: None,
        };
        (it.osd, osd)
    });
    osds.collect()
}

fn describe_pool(pool: &Pool, rules: &[Rule], tree: &Tree) -> CephPool {
    let rule = rules.iter().find(|it| it.rule_id == pool.crush_rule);
    CephPool {
        size: pool.size,
        min_size: pool.min_size,
        failure_domain: rule.and_then(Rule::failure_domain),
        osds: rule.and_then(|it| tree.osds_of(it)),
    }
}

fn by_daemon<T: Ord>(hosts: BTreeMap<String, Vec<T>>) -> BTreeMap<T, String> {
    let mut inverse = BTreeMap::new();
    for (host, daemons) in hosts {
        inverse.extend(daemons.into_iter().map(|it| (it, host.clone())));
    }
    inverse
}

/// Parses `IP:PORT/NONCE` or `IP`. A daemon that has never started has neither.
fn ip_of(address: &str) -> Option<IpAddr> {
    let address = address.split('/').next()?;
    let with_port = address.parse::<SocketAddr>().map(|it| it.ip());
    let ip = with_port.or_else(|_| address.parse::<IpAddr>()).ok()?;
    (!ip.is_unspecified()).then_some(ip)
}

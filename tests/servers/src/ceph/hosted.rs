//! A Ceph cluster with a monitor, a manager and an OSD on each host, and three copies.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use nix::sys::signal::Signal;
use tempfile::TempDir;

use super::{CLUSTER_ID, MON_CAPS, MONITOR_PORT, POOL, USER, format_osd, osd_uuid, prepare, tool};
use crate::host::{Server, run, wait_until};

const MONITOR: &str = "ceph-mon";
pub const OSD: &str = "ceph-osd";
/// A standby manager ignores SIGTERM, because it has no handler and is the first process of its namespace.
pub const MANAGER: &str = "ceph-mgr";
pub const DAEMONS: [&str; 3] = [MONITOR, MANAGER, OSD];

/// The further monitor capabilities that the manual advises for this layout.
const HOSTED_CAPS: [&str; 4] = [
    r#"allow command "osd set-group" with flags=noout"#,
    r#"allow command "osd unset-group" with flags=noout"#,
    r#"allow command "config show" with key=osd_memory_target"#,
    r#"allow command "mgr metadata""#,
];

/// The settings that the manual advises. Baton's own clients do not read them.
const TIMING: &str = "\
mon lease = 1
mon election timeout = 1
paxos propose interval = 0.1
osd heartbeat interval = 1
osd heartbeat grace = 6
osd mon report interval = 1
mon osd adjust heartbeat grace = false
mon client ping interval = 1
mon client ping timeout = 3
mon client hunt interval max multiple = 1
mon mgr beacon grace = 10
ms max backoff = 1";
/// With deferred writes, a Ceph 16 OSD on a file has failed a checksum after a restart.
const DIRECT_WRITES: &str = "bluestore prefer deferred size hdd = 0";

/// A host of the cluster. Its index is the ID of its OSD.
pub struct CephHost {
    pub name: &'static str,
    pub ip: String,
    /// The command prefix that runs a program in the host's network.
    pub prefix: Vec<String>,
}

/// A running cluster. Its processes and files are removed when it is dropped.
pub struct HostedCeph {
    running: BTreeMap<(usize, &'static str), Server>,
    hosts: Vec<CephHost>,
    directory: TempDir,
}

impl HostedCeph {
    /// Starts a cluster in one /24 subnet. The first host has the leading monitor and the active manager.
    pub fn start(hosts: Vec<CephHost>) -> HostedCeph {
        let address = |host: &CephHost| format!("[v2:{}:{MONITOR_PORT}]", host.ip);
        let monitors = Vec::from_iter(hosts.iter().map(address)).join(",");
        let (subnet, _) = hosts[0].ip.rsplit_once('.').expect("an IPv4 address");
        let layout = format!(
            "mon host = {monitors}\npublic network = {subnet}.0/24\n{TIMING}\n{DIRECT_WRITES}"
        );
        let names = Vec::from_iter(hosts.iter().map(|it| it.name));
        let mut ceph = HostedCeph {
            running: BTreeMap::new(),
            directory: prepare(&layout, &names),
            hosts,
        };
        let mut map = ceph.command("monmaptool");
        for host in &ceph.hosts {
            map.args(["--addv", host.name, &address(host)]);
        }
        run(map.args(["--create", "--fsid", CLUSTER_ID, "monmap"]));
        for (at, &name) in names.iter().enumerate() {
            run(ceph
                .command(MONITOR)
                .args(["--mkfs", "-i", name, "--monmap", "monmap"]));
            ceph.start_daemons(at, &[MONITOR]);
        }
        for at in 0..names.len() {
            format_osd(ceph.directory.path(), at);
            run(ceph.command("ceph").args(["osd", "create", &osd_uuid(at)]));
            ceph.start_daemons(at, &DAEMONS);
            wait_until("the first manager", || {
                run(ceph.command("ceph").args(["mgr", "stat"])).contains(names[0])
            });
        }
        run(ceph
            .command("ceph")
            .args(["osd", "pool", "create", POOL, "8"]));
        run(ceph
            .command("timeout")
            .args(["180", "rbd", "pool", "init", POOL]));
        run(ceph
            .command("ceph")
            .args(["auth", "caps", &format!("client.{USER}")])
            .args(["mon", &format!("{MON_CAPS}, {}", HOSTED_CAPS.join(", "))])
            .args(["osd", &format!("profile rbd pool={POOL}")]));
        ceph
    }

    /// The argument of `clusterctl volume add`.
    pub fn url(&self) -> String {
        let monitors = self
            .hosts
            .iter()
            .map(|it| format!("{}:{MONITOR_PORT}", it.ip));
        format!("rbd:{POOL}?mon={}", Vec::from_iter(monitors).join(","))
    }

    /// The keyring of [`USER`].
    pub fn keyring(&self) -> PathBuf {
        self.directory.path().join(format!("{USER}.keyring"))
    }

    /// Prepares one of Ceph's programs to run as the administrator.
    pub fn command(&self, program: &str) -> Command {
        tool(self.directory.path(), program)
    }

    /// Returns the cluster log, with the errors of all daemons.
    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("daemons.log")).unwrap_or_default()
    }

    /// Starts those of a host's daemons that are stopped.
    pub fn start_daemons(&mut self, at: usize, programs: &[&'static str]) {
        let (host, root) = (&self.hosts[at], self.directory.path());
        let (config, osd) = (root.join("ceph.conf").display().to_string(), at.to_string());
        let script = r#"hostname "$0" && exec "$@""#;
        let mut prefix = Vec::from_iter(host.prefix.iter().map(String::as_str));
        prefix.extend(["unshare", "--uts", "sh", "-c", script, host.name]);
        for &program in programs {
            let id = if program == OSD {
                osd.as_str()
            } else {
                host.name
            };
            let logging = "--mon-cluster-log-to-stderr=true";
            let arguments = [program, "-c", &config, "-f", "-i", id, logging];
            let start = || Server::start_behind(&prefix, &root.join("daemons.log"), &arguments);
            self.running.entry((at, program)).or_insert_with(start);
        }
    }

    /// Signals a host's daemons at the same time, as systemd does, and waits until they have exited.
    pub fn stop_daemons(&mut self, at: usize, programs: &[&'static str], signal: Signal) {
        let stopping = programs
            .iter()
            .filter_map(|it| self.running.remove(&(at, *it)));
        let stopping = Vec::from_iter(stopping);
        stopping.iter().for_each(|it| it.signal(signal));
        stopping.into_iter().for_each(Server::wait);
    }
}

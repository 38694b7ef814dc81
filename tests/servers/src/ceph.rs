//! A Ceph cluster with one monitor and one OSD.
//!
//! It also has a manager without modules, because only a manager reports capacity and makes quotas take effect.

pub mod hosted;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::host::{self, Server, run, wait_for_port, wait_until};

/// The pool that [`Ceph::start`] creates.
pub const POOL: &str = "vms";
/// The name of the client that is limited to [`POOL`].
pub const USER: &str = "baton";
/// The monitor capabilities that the manual advises. `profile rbd` can add blocklist entries, but cannot remove them.
pub const MON_CAPS: &str = r#"profile rbd, allow command "osd blocklist" with blocklistop=rm"#;

const MONITOR_PORT: u16 = 3300;
/// The file is sparse.
const DEVICE_BYTES: u64 = 16 << 30;
const CLUSTER_ID: &str = "6261746f-6e00-4000-8000-000000000001";
const SINGLE_HOST: &str = "\
osd pool default size = 1
# With a single OSD, Ceph 16 never serves a placement group again once its read lease has expired.
osd pool default read lease ratio = 30
osd crush chooseleaf type = 0
mgr stats period = 1
mgr tick period = 1
# By default, the monitor collects changes for a second.
paxos propose interval = 0.01
paxos min wait = 0.001
mon tick interval = 1";

/// A running cluster. Its processes and files are removed when it is dropped.
pub struct Ceph {
    osd: Option<Server>,
    _monitor_and_manager: [Server; 2],
    monitor: String,
    directory: TempDir,
}

impl Ceph {
    /// Returns the prerequisite that this host lacks, if any.
    pub fn missing() -> Option<String> {
        let tools = ["ceph", "rbd", "ceph-authtool", "monmaptool"];
        host::missing(&["ceph-mon", "ceph-mgr", "ceph-osd"]).or_else(|| host::missing(&tools))
    }

    /// Starts a cluster on 127.0.0.1. Call it inside [`host::isolated`].
    pub fn start() -> Ceph {
        Ceph::start_on("127.0.0.1")
    }

    /// Starts a cluster on an IPv4 address that the current network namespace already has.
    pub fn start_on(ip: &str) -> Ceph {
        let monitor = format!("{ip}:{MONITOR_PORT}");
        let layout = format!("mon host = v2:{monitor}\npublic addr = {ip}\n{SINGLE_HOST}");
        let directory = prepare(&layout, &["a"]);
        let root = directory.path();
        run(tool(root, "monmaptool")
            .args(["--create", "--fsid", CLUSTER_ID, "--addv", "a"])
            .args([&format!("[v2:{monitor}]"), "monmap"]));
        let servers = std::thread::scope(|scope| {
            scope.spawn(|| format_osd(root, 0));
            run(tool(root, "ceph-mon").args(["--mkfs", "-i", "a", "--monmap", "monmap"]));
            let server = daemon(root, "ceph-mon", "a");
            wait_for_port(&monitor, true);
            scope.spawn(|| run(tool(root, "ceph").args(["osd", "create", &osd_uuid(0)])));
            scope.spawn(|| run(tool(root, "ceph").args(["osd", "pool", "create", POOL, "8"])));
            [server, daemon(root, "ceph-mgr", "a")]
        });
        let ceph = Ceph {
            osd: Some(daemon(root, "ceph-osd", "0")),
            _monitor_and_manager: servers,
            monitor,
            directory,
        };
        ceph.rbd(&["pool", "init", POOL]);
        wait_until("the pool's statistics", || {
            let usage = ceph.ceph(&["df", "--format", "json"]);
            usage.contains(POOL) && !usage.contains(r#""max_avail":0"#)
        });
        ceph
    }

    /// The argument of `clusterctl volume add`.
    pub fn url(&self) -> String {
        format!("rbd:{POOL}?mon={}", self.monitor)
    }

    /// The monitor's `IP:PORT`.
    pub fn monitor(&self) -> String {
        self.monitor.clone()
    }

    /// The keyring of [`USER`].
    pub fn keyring(&self) -> PathBuf {
        self.directory.path().join("baton.keyring")
    }

    /// The `ceph.conf`. Its keyring has the keys of `client.admin` and [`USER`].
    pub fn config(&self) -> PathBuf {
        self.directory.path().join("ceph.conf")
    }

    /// Runs `ceph` as the administrator, and returns its output. The command must succeed.
    pub fn ceph(&self, arguments: &[&str]) -> String {
        run(self.command("ceph").args(arguments))
    }

    /// Runs `rbd` as the administrator, and returns its output. The command must succeed.
    pub fn rbd(&self, arguments: &[&str]) -> String {
        run(self.command("rbd").args(arguments))
    }

    /// Prepares one of Ceph's programs to run as the administrator.
    pub fn command(&self, program: &str) -> Command {
        tool(self.directory.path(), program)
    }

    /// Kills the OSD, starts it again with its data, and waits until it serves requests.
    pub fn crash_and_restart(&mut self) {
        let process = Path::new("/proc").join(self.osd_pid().to_string());
        self.osd = None;
        // The device stays locked until the last thread has exited.
        wait_until("the OSD's exit", || {
            fs::read_dir(process.join("task")).map_or(true, |threads| threads.count() <= 1)
        });
        self.osd = Some(daemon(self.directory.path(), "ceph-osd", "0"));
        self.rbd(&["ls", POOL]);
    }

    /// Suspends the OSD, so that requests get no answer. The monitor keeps running.
    pub fn pause(&self) {
        kill(self.osd_pid(), Signal::SIGSTOP).expect("the OSD runs");
    }

    /// Undoes [`Ceph::pause`].
    pub fn resume(&self) {
        kill(self.osd_pid(), Signal::SIGCONT).expect("the OSD runs");
    }

    /// The OSD's own PID file is useless, because it runs in another PID namespace.
    fn osd_pid(&self) -> Pid {
        let config = self.config();
        let wanted = format!("ceph-osd\0-c\0{}\0", config.display());
        let processes = fs::read_dir("/proc").expect("/proc").flatten();
        let mut matching = processes.filter(|process| {
            let arguments = fs::read(process.path().join("cmdline"));
            arguments.is_ok_and(|it| it.starts_with(wanted.as_bytes()))
        });
        let pid = matching.find_map(|process| process.file_name().to_str()?.parse().ok());
        Pid::from_raw(pid.expect("the OSD runs"))
    }
}

fn tool(root: &Path, program: &str) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root).env_remove("CEPH_ARGS");
    command.env("CEPH_CONF", root.join("ceph.conf"));
    command
}

fn daemon(root: &Path, program: &str, id: &str) -> Server {
    let config = root.join("ceph.conf").display().to_string();
    let log = root.join(format!("{program}.log"));
    Server::start(&log, &[program, "-c", &config, "-f", "-i", id])
}

/// Creates a cluster's directory, with its configuration and keys. `layout` has the global settings that differ.
fn prepare(layout: &str, hosts: &[&str]) -> TempDir {
    let directory = tempfile::Builder::new().prefix("ceph-").tempdir();
    let directory = directory.expect("a temporary directory");
    let root = directory.path();
    fs::write(root.join("ceph.conf"), configuration(root, layout)).expect("ceph.conf");
    fs::create_dir(root.join("mgr")).expect("the manager's directory");
    create_keys(root, hosts);
    directory
}

fn create_keys(root: &Path, hosts: &[&str]) {
    let key = |name: &str, caps: &[&str]| {
        let path = root.join(format!("{}.keyring", name.trim_start_matches("client.")));
        let mut command = tool(root, "ceph-authtool");
        command.arg("--create-keyring").arg(&path);
        for (service, &caps) in ["mon", "osd", "mgr"].into_iter().zip(caps) {
            command.args(["--cap", service, caps]);
        }
        run(command.args(["--gen-key", "--name", name]));
        fs::read_to_string(path).expect("the new keyring")
    };
    let (user, pool_caps) = (format!("client.{USER}"), format!("profile rbd pool={POOL}"));
    let mut keyrings = vec![
        key("mon.", &["allow *"; 2]),
        key("client.admin", &["allow *"; 3]),
        key(&user, &[MON_CAPS, &pool_caps]),
    ];
    for (id, host) in hosts.iter().enumerate() {
        keyrings.push(key(
            &format!("mgr.{host}"),
            &["allow profile mgr", "allow *"],
        ));
        keyrings.push(key(&format!("osd.{id}"), &["allow profile osd", "allow *"]));
    }
    fs::write(root.join("keyring"), keyrings.concat()).expect("the cluster's keyring");
}

fn osd_uuid(id: usize) -> String {
    format!("6261746f-6e00-4000-8000-{:012}", id + 2)
}

fn format_osd(root: &Path, id: usize) {
    let data = root.join(format!("osd-{id}"));
    fs::create_dir(&data).expect("the OSD's directory");
    let device = File::create(data.join("block")).and_then(|it| it.set_len(DEVICE_BYTES));
    device.expect("the OSD's device");
    run(tool(root, "ceph-osd")
        .args(["-i", &id.to_string(), "--mkfs", "--no-mon-config"])
        .args(["--osd-uuid", &osd_uuid(id)]));
}

fn configuration(root: &Path, layout: &str) -> String {
    let root = root.display();
    format!(
        "[global]
fsid = {CLUSTER_ID}
{layout}
keyring = {root}/keyring
run dir = {root}
crash dir = {root}
admin socket =
log file =
mon cluster log file =
osd pool default pg autoscale mode = off
mgr initial modules =

[client]
public addr =

[mon]
mon data = {root}/mon-$id
mon data avail crit = 0
mon allow pool delete = true
auth allow insecure global id reclaim = false

[mgr]
mgr data = {root}/mgr
mgr module path = {root}/mgr

[osd]
osd data = {root}/osd-$id
osd objectstore = bluestore
osd memory target = 1073741824
osd op num shards = 2
osd class update on start = false
bluestore fsck on mkfs = false
# Ceph 17 and later would benchmark the device at the first start.
osd op queue = wpq
"
    )
}

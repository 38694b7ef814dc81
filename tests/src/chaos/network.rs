//! The chaos cluster's network: a namespace for each member, all on one bridge, and the harness beside them.
//!
//! ```text
//!   harness 10.78.0.254 ── chaos ──┬── eth0 of n1 10.78.0.11
//!                                  ├── eth0 of n2 10.78.0.12
//!                                  └── eth0 of nfs 10.78.0.100
//! ```
//! A cut is an nftables rule in one member's namespace, so it can be one-way. A slow link is a token bucket on the
//! member's interface. The kernel removes a namespace when its last process exits.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::sched::{CloneFlags, unshare};

/// The first three octets of every address.
pub const SUBNET: [u8; 3] = [10, 78, 0];
/// The bridge that every member is on.
const BRIDGE: &str = "chaos";
/// The timeout for creating a namespace.
const PATIENCE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Moves this thread and its future children into a new network namespace with the bridge. Needs root.
pub fn enter() -> anyhow::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET)
        .context("no network namespace; run this as root: sudo cargo xtask chaos")?;
    run("ip", "link set lo up")?;
    let [a, b, c] = SUBNET;
    add_bridge(BRIDGE, Some(IpAddr::from([a, b, c, 254])))
}

/// Adds a bridge, optionally with an address for the harness.
pub fn add_bridge(name: &str, harness: Option<IpAddr>) -> anyhow::Result<()> {
    run("ip", &format!("link add {name} type bridge"))?;
    if let Some(address) = harness {
        run("ip", &format!("addr add {} dev {name}", held(address)))?;
    }
    run("ip", &format!("link set {name} up"))
}

/// Gives the harness another address on the members' bridge.
pub fn add_address(address: IpAddr) -> anyhow::Result<()> {
    run("ip", &format!("addr add {} dev {BRIDGE}", held(address)))
}

/// Formats an address for `ip addr add`. IPv6 skips duplicate address detection, to be usable at once.
fn held(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{address}/24"),
        IpAddr::V6(address) => format!("{address}/64 nodad"),
    }
}

/// One member's namespace, held by a process that ends with the harness.
pub struct Namespace {
    address: IpAddr,
    path: PathBuf,
    holder: Child,
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

impl Namespace {
    /// Creates a namespace that has `address` on the bridge.
    pub fn make(name: &str, address: IpAddr) -> anyhow::Result<Namespace> {
        let holder = Command::new("unshare")
            .args(["--net", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .context("cannot run unshare; install util-linux")?;
        let pid = holder.id();
        let path = PathBuf::from(format!("/proc/{pid}/ns/net"));
        let own = std::fs::read_link("/proc/thread-self/ns/net")?;
        let deadline = Instant::now() + PATIENCE;
        while std::fs::read_link(&path)? == own {
            ensure!(Instant::now() < deadline, "{name} got no namespace");
            std::thread::sleep(POLL_INTERVAL);
        }
        let this = Namespace {
            address,
            path,
            holder,
        };
        this.run("ip", "link set lo up")?;
        this.attach(BRIDGE, &format!("to-{name}"), "eth0", address)?;
        Ok(this)
    }

    /// Adds an interface with that address; `port` is its other end, on the bridge.
    pub fn attach(
        &self,
        bridge: &str,
        port: &str,
        interface: &str,
        address: IpAddr,
    ) -> anyhow::Result<()> {
        let pid = self.holder.id();
        let add = format!("link add {port} type veth peer name {interface} netns {pid}");
        run("ip", &add)?;
        run("ip", &format!("link set {port} master {bridge} up"))?;
        self.run("ip", &format!("addr add {} dev {interface}", held(address)))?;
        self.run("ip", &format!("link set {interface} up"))
    }

    /// Silently drops incoming packets larger than `bytes`, like an MTU black hole.
    pub fn lose_larger(&self, interface: &str, bytes: u32) -> anyhow::Result<()> {
        self.nft(&format!(
            "table inet narrow {{ chain in {{ type filter hook input priority 0; iifname {interface} meta length > {bytes} drop; }}; }}"
        ))
    }

    /// Disables segmentation offload, so that packets have their size on a real link.
    pub fn send_packets_singly(&self, interface: &str) -> anyhow::Result<()> {
        self.run("ip", &format!("link set {interface} gso_max_segs 1"))
    }

    pub fn sent_bytes(&self, interface: &str) -> anyhow::Result<u64> {
        let mut command = self.command("ip");
        let output = command
            .args(["-j", "-s", "link", "show", "dev", interface])
            .output()?;
        let links: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        links[0]["stats64"]["tx"]["bytes"]
            .as_u64()
            .context("what the interface has sent")
    }

    /// Returns the command prefix that runs a program in this namespace.
    pub fn prefix(&self) -> Vec<String> {
        vec![
            "nsenter".into(),
            format!("--net={}", self.path.display()),
            "--".into(),
        ]
    }

    /// Drops packets from `other`, and with `both` also packets to it. `fault` names the cut for healing.
    pub fn cut(&self, fault: &str, other: &Namespace, both: bool) -> anyhow::Result<()> {
        let peer = other.address;
        let mut rules = format!(
            "table inet {fault} {{ chain in {{ type filter hook input priority 0; ip saddr {peer} drop; }};"
        );
        if both {
            rules += &format!(
                " chain out {{ type filter hook output priority 0; ip daddr {peer} drop; }};"
            );
        }
        rules += " }";
        self.nft(&rules)
    }

    /// Removes the named cut.
    pub fn heal(&self, fault: &str) -> anyhow::Result<()> {
        self.nft(&format!("delete table inet {fault}"))
    }

    fn nft(&self, rules: &str) -> anyhow::Result<()> {
        let mut command = self.command("nft");
        finish(command.arg(rules), rules)
    }

    /// Limits the outgoing bandwidth.
    pub fn slow(&self, mbit: u32) -> anyhow::Result<()> {
        self.run(
            "tc",
            &format!("qdisc replace dev eth0 root tbf rate {mbit}mbit burst 128kb latency 300ms"),
        )
    }

    /// Removes the bandwidth limit.
    pub fn fast(&self) -> anyhow::Result<()> {
        self.run("tc", "qdisc del dev eth0 root")
    }

    fn run(&self, program: &str, arguments: &str) -> anyhow::Result<()> {
        let mut command = self.command(program);
        finish(command.args(arguments.split(' ')), arguments)
    }

    fn command(&self, program: &str) -> Command {
        let prefix = self.prefix();
        let mut command = Command::new(&prefix[0]);
        command.args(&prefix[1..]).arg(program);
        command
    }
}

fn run(program: &str, arguments: &str) -> anyhow::Result<()> {
    finish(
        Command::new(program).args(arguments.split(' ')),
        &format!("{program} {arguments}"),
    )
}

fn finish(command: &mut Command, what: &str) -> anyhow::Result<()> {
    let output = command.output();
    let output = output
        .with_context(|| format!("cannot run {what}; install iproute2, nftables and util-linux"))?;
    if !output.status.success() {
        bail!("{what}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// Describes a prerequisite that this host lacks.
pub fn missing() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("it needs root, for network namespaces: sudo cargo xtask chaos".into());
    }
    let places = ["/usr/bin", "/usr/sbin", "/bin", "/sbin"];
    let absent = ["ip", "nft", "tc", "nsenter", "unshare"]
        .into_iter()
        .find(|program| {
            !places
                .iter()
                .any(|place| Path::new(place).join(program).exists())
        })?;
    Some(format!(
        "`{absent}` is not installed: apt-get install iproute2 nftables util-linux"
    ))
}

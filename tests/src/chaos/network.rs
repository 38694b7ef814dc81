//! The chaos cluster's network: a namespace for each member, all on one bridge, and the harness beside them.
//!
//! ```text
//!   harness 10.78.0.254 ── chaos ──┬── eth0 of n1 10.78.0.11
//!                                  ├── eth0 of n2 10.78.0.12
//!                                  └── eth0 of nfs 10.78.0.100
//! ```
//! Members can join further [`Network`]s, and a switch for guests. A slow link is a token bucket on the member's
//! interface; [`Traffic`] has the other faults. The kernel removes a namespace when its last process exits.

mod faults;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, bail};
use host_util::testing::wait_until_blocking;
use nix::sched::{CloneFlags, unshare};

pub use faults::{Counter, NetworkFault, Traffic};

/// The first three octets of the first network's addresses.
pub const SUBNET: [u8; 3] = [10, 78, 0];
/// The bridge that every member is on.
const BRIDGE: &str = "chaos";
/// The guests' switch, and the bridge name that VMs use. It maps to `lan-n1` on n1.
pub const GUEST_BRIDGE: &str = "lan";

/// A network between the members, on its own bridge. [`enter`] creates the first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    First,
    Second,
    Storage,
}

impl Network {
    pub const ALL: [Network; 3] = [Network::First, Network::Second, Network::Storage];
    pub const CLUSTER: [Network; 2] = [Network::First, Network::Second];

    /// Creates its bridge.
    pub fn add(self) -> anyhow::Result<()> {
        add_bridge(self.bridge(), None)
    }

    /// Its name in a node's list of links. That of a cluster network is its subnet.
    pub fn name(self) -> String {
        match self {
            Network::Storage => "storage".into(),
            _ => format!("{}/24", self.address([0; 4].into())),
        }
    }

    /// Returns the address that ends like a member's first one.
    pub fn address(self, first: IpAddr) -> IpAddr {
        let last = match first {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => address.octets()[15],
        };
        let [a, b, c] = SUBNET;
        IpAddr::from([a, b, c + self as u8, last])
    }

    pub(crate) fn bridge(self) -> &'static str {
        match self {
            Network::First => BRIDGE,
            Network::Second => "second",
            Network::Storage => "storage",
        }
    }

    /// The name of a member's port on the bridge.
    pub(crate) fn port(self, member: &str) -> String {
        match self {
            Network::First => format!("to-{member}"),
            _ => format!("{}-{member}", self.bridge()),
        }
    }
}

/// Moves this thread and its future children into a new network namespace with the bridge. Needs root.
pub fn enter() -> anyhow::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET)
        .context("no network namespace; run this as root: sudo cargo xtask chaos")?;
    add_first_bridge()
}

/// Like [`enter`], for a thread that has its own network namespace already.
pub fn add_first_bridge() -> anyhow::Result<()> {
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

/// Adds the guests' switch. The harness is in the worker guest's subnet.
pub fn add_guest_switch() -> anyhow::Result<()> {
    add_bridge(GUEST_BRIDGE, Some(IpAddr::from([10, 0, 2, 1])))
}

/// The name of a member's port on the guests' switch.
pub(crate) fn uplink_port(member: &str) -> String {
    format!("guests-{member}")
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
    name: String,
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
        let has_own = || Ok((std::fs::read_link(&path)? != own).then_some(()));
        wait_until_blocking(&format!("the namespace of {name}"), has_own)?;
        let this = Namespace {
            name: name.into(),
            address,
            path,
            holder,
        };
        this.run("ip", "link set lo up")?;
        this.attach(BRIDGE, &Network::First.port(name), "eth0", address)?;
        Ok(this)
    }

    /// Adds an interface on a further network.
    pub fn join(&self, network: Network) -> anyhow::Result<()> {
        let (port, interface) = (network.port(&self.name), format!("eth{}", network as u8));
        let address = network.address(self.address);
        self.attach(network.bridge(), &port, &interface, address)
    }

    /// Adds a bridge for VMs, with an uplink to the guests' switch.
    pub fn add_guest_bridge(&self) -> anyhow::Result<()> {
        self.plug(GUEST_BRIDGE, &uplink_port(&self.name), "uplink")?;
        self.bridge_uplink()
    }

    /// Creates the bridge for VMs on the existing uplink.
    pub(crate) fn bridge_uplink(&self) -> anyhow::Result<()> {
        let bridge = format!("{GUEST_BRIDGE}-{}", self.name);
        self.run("ip", &format!("link add {bridge} up type bridge"))?;
        self.run("ip", &format!("link set uplink master {bridge} up"))
    }

    /// Connects a new interface to a new port of a bridge.
    fn plug(&self, bridge: &str, port: &str, interface: &str) -> anyhow::Result<()> {
        let pid = self.holder.id();
        let add = format!("link add {port} type veth peer name {interface} netns {pid}");
        run("ip", &add)?;
        run("ip", &format!("link set {port} master {bridge} up"))
    }

    /// Adds an interface with that address; `port` is its other end, on the bridge.
    pub fn attach(
        &self,
        bridge: &str,
        port: &str,
        interface: &str,
        address: IpAddr,
    ) -> anyhow::Result<()> {
        self.plug(bridge, port, interface)?;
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

    pub(crate) fn run(&self, program: &str, arguments: &str) -> anyhow::Result<()> {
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

pub(crate) fn run(program: &str, arguments: &str) -> anyhow::Result<()> {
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

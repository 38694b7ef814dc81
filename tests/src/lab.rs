//! A test network in its own namespace: a switch, one bridge per node, and a TCP peer for the guest.
//!
//! ```text
//!   peer 10.77.0.1 ── lan ──┬── to-n1 ═ lan-n1 ── tap of a VM on n1
//!                           ├── to-n2 ═ lan-n2
//!                           └── to-n3 ═ lan-n3          (═ a veth pair)
//! ```
//!
//! The kernel removes all of it when the namespace's last process exits, even if the test crashes.

use std::collections::VecDeque;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use host_util::testing::{PATIENCE, wait_until};
use nix::sched::{CloneFlags, unshare};
use serde_json::Value;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

use crate::cluster::{Leases, Setup, TestCluster};
use crate::linux::{LinuxGuest, Nic, PROMPT, Status, Terminal};

/// The name of the switch, which VMs also use as their bridge name.
pub const SWITCH: &str = "lan";
/// The guest's interface.
pub const GUEST: Nic<'static> = Nic {
    bridge: SWITCH,
    mac: "52:54:00:77:00:02",
    ip: "10.77.0.2",
};
/// The guest's echo service.
pub const ECHO: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 77, 0, 2)), 7);
/// The guest's link-local address, derived from its MAC address (RFC 4291, appendix A).
const GUEST_IPV6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0x5054, 0x00ff, 0xfe77, 0x0002);
const NODES: u8 = 3;
const BEAT: Duration = Duration::from_millis(5);
/// The size of one message, which holds a sequence number.
const RECORD_BYTES: usize = 16;
/// Limits the messages that queue up while the guest is paused.
const UNANSWERED_MAX: u64 = 256;
/// Shorter pauses are not recorded.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// Enough pauses for a migration of a few seconds.
const PAUSES_KEPT: usize = 4096;
/// A connection attempt is repeated after this time, because the kernel's own retries slow down.
const CONNECT_AGAIN: Duration = Duration::from_secs(6);
/// Linux's ETH_P_RARP.
const ETHERTYPE_RARP: u16 = 0x8035;

/// Moves this thread and its future children into a new test network. Needs root.
pub fn enter() -> anyhow::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET).context("no network namespace; this needs root")?;
    ip("link set lo up")?;
    ip(&format!("link add {SWITCH} type bridge"))?;
    ip(&format!("addr add 10.77.0.1/24 dev {SWITCH}"))?;
    ip(&format!("link set {SWITCH} up"))?;
    for number in 1..=NODES {
        let (bridge, port, far) = (
            format!("{SWITCH}-n{number}"),
            format!("to-n{number}"),
            format!("up-n{number}"),
        );
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("link add {port} type veth peer name {far}"))?;
        ip(&format!("link set {port} master {SWITCH} up"))?;
        ip(&format!("link set {far} master {bridge} up"))?;
        ip(&format!("link set {bridge} up"))?;
    }
    Ok(())
}

fn ip(arguments: &str) -> anyhow::Result<()> {
    let output = Command::new("ip").args(arguments.split(' ')).output();
    let output = output.context("cannot run ip; install iproute2")?;
    let response = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "ip {arguments}: {response}");
    Ok(())
}

/// Returns the ports on which `bridge` has learned the guest's MAC address, such as `to-n2` or a tap.
pub fn forwarding_entries(bridge: &str) -> anyhow::Result<Vec<String>> {
    let output = Command::new("bridge")
        .args(["-j", "fdb", "show", "br", bridge])
        .output()
        .context("cannot run bridge; install iproute2")?;
    ensure!(
        output.status.success(),
        "bridge fdb: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let entries: Vec<Value> = serde_json::from_slice(&output.stdout)?;
    let guest = entries.iter().filter(|entry| entry["mac"] == GUEST.mac);
    Ok(guest
        .filter_map(|entry| entry["ifname"].as_str().map(str::to_owned))
        .collect())
}

/// Lists the taps, and whether each is up.
pub fn taps() -> anyhow::Result<Vec<(String, bool)>> {
    // `ip tuntap list` reads /sys, which shows the namespace in which it was mounted.
    let output = Command::new("ip")
        .args(["-j", "link", "show", "type", "tun"])
        .output()
        .context("cannot run ip; install iproute2")?;
    ensure!(
        output.status.success(),
        "ip link show: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let links: Vec<Value> = serde_json::from_slice(&output.stdout)?;
    let name_and_link = |link: &Value| {
        let flags = link["flags"].as_array()?;
        let up = flags.iter().any(|flag| flag == "UP");
        Some((link["ifname"].as_str()?.to_owned(), up))
    };
    Ok(links.iter().filter_map(name_and_link).collect())
}

/// Receives the RARP frames that reach the switch.
pub struct RarpListener {
    socket: Socket,
}

impl RarpListener {
    pub fn open() -> anyhow::Result<RarpListener> {
        let protocol = Protocol::from(i32::from(ETHERTYPE_RARP.to_be()));
        let socket = Socket::new(Domain::PACKET, Type::RAW, Some(protocol))?;
        socket.set_nonblocking(true)?;
        Ok(RarpListener { socket })
    }

    /// Whether the guest's MAC address was announced since the last call.
    pub fn heard_guest(&mut self) -> anyhow::Result<bool> {
        let mac = GUEST
            .mac
            .split(':')
            .map(|byte| u8::from_str_radix(byte, 16));
        let mac = mac.collect::<Result<Vec<_>, _>>()?;
        let mut heard = false;
        let mut frame = [0; 64];
        loop {
            match self.socket.read(&mut frame) {
                // Broadcast, from the guest's address, operation 3.
                Ok(count) => {
                    heard |= count >= 42
                        && frame[..6] == [0xff; 6]
                        && frame[6..12] == mac[..]
                        && frame[20..22] == [0, 3];
                }
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return Ok(heard),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Starts a three-node cluster on this network, and boots a Linux guest.
pub async fn cluster_with_guest(
    guest: &LinuxGuest,
    name: &str,
    leases: Leases,
) -> anyhow::Result<TestCluster> {
    let cluster = TestCluster::start(Setup {
        bridge: Some(SWITCH.into()),
        ..Setup::new(NODES, leases)
    })
    .await?;
    guest.create(&cluster, name, Some(GUEST)).await?;
    let mut terminal = Terminal::open(&cluster, name).await?;
    terminal.wait_for("baton guest ready").await?;
    terminal.wait_for(PROMPT).await?;
    terminal.wait_progress(Status::default()).await?;
    Ok(cluster)
}

/// Returns a node that does not run the VM. The choice rotates with `round`.
pub async fn next_node(cluster: &TestCluster, vm: &str, round: usize) -> anyhow::Result<String> {
    let here = cluster.vm(vm).await?.node;
    let names = cluster.local.nodes.iter().map(|node| node.name.clone());
    let others: Vec<String> = names.filter(|node| *node != here).collect();
    others
        .get(round % others.len().max(1))
        .cloned()
        .context("there is no other node")
}

/// Returns the IPv6 address of the guest's echo service, scoped to the switch.
pub fn echo_by_ipv6() -> anyhow::Result<SocketAddr> {
    let scope = nix::net::if_::if_nametoindex(SWITCH)?;
    Ok(SocketAddrV6::new(GUEST_IPV6, ECHO.port(), 0, scope).into())
}

/// Sends a sequence number to the guest's echo service every few milliseconds, and checks the replies' order.
pub struct EchoPeer {
    answers: watch::Receiver<Answers>,
    task: JoinHandle<anyhow::Result<()>>,
}

#[derive(Clone, Debug)]
struct Answers {
    count: u64,
    last: Instant,
    /// The end and length of each recent pause longer than [`PAUSE_MIN`].
    pauses: VecDeque<(Instant, Duration)>,
}

impl EchoPeer {
    /// Connects, and waits for the first answers.
    pub async fn connect(to: SocketAddr) -> anyhow::Result<EchoPeer> {
        let connect = async || {
            Ok(Some(
                tokio::time::timeout(CONNECT_AGAIN, TcpStream::connect(to)).await??,
            ))
        };
        let stream = wait_until("the guest's echo service", connect).await?;
        stream.set_nodelay(true)?;
        let (tell, answers) = watch::channel(Answers {
            count: 0,
            last: Instant::now(),
            pauses: VecDeque::new(),
        });
        let task = tokio::spawn(echo(stream, tell));
        let mut peer = EchoPeer { answers, task };
        peer.wait_answers(10).await?;
        Ok(peer)
    }

    /// Returns the longest pause that ended after `since`.
    pub fn longest_pause(&self, since: Instant) -> Duration {
        let answers = self.answers.borrow();
        let ended = answers.pauses.iter().filter(|(end, _)| *end > since);
        ended.map(|(_, pause)| *pause).max().unwrap_or(PAUSE_MIN)
    }

    /// Waits for `more` replies. Fails on a timeout, a closed connection or a wrong reply.
    pub async fn wait_answers(&mut self, more: u64) -> anyhow::Result<()> {
        let wanted = self.answers.borrow().count + more;
        let answered = self.answers.wait_for(|answers| answers.count >= wanted);
        match tokio::time::timeout(PATIENCE, answered).await {
            Ok(Ok(_)) => Ok(()),
            Err(_) => bail!("the guest has not answered for {PATIENCE:?}"),
            Ok(Err(_)) => {
                (&mut self.task).await??;
                bail!("the connection has ended")
            }
        }
    }
}

impl Drop for EchoPeer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Sends sequence numbers and verifies the replies until an error occurs.
async fn echo(stream: TcpStream, tell: watch::Sender<Answers>) -> anyhow::Result<()> {
    let (mut reader, mut writer) = stream.into_split();
    let answered = tell.subscribe();
    let send = async {
        let mut beat = tokio::time::interval(BEAT);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in 0u64.. {
            beat.tick().await;
            let mut heard = answered.clone();
            heard
                .wait_for(|answers| number < answers.count + UNANSWERED_MAX)
                .await?;
            writer.write_all(record(number).as_bytes()).await?;
        }
        anyhow::Ok(())
    };
    let receive = async {
        let mut bytes = [0; RECORD_BYTES];
        for number in 0u64.. {
            reader.read_exact(&mut bytes).await?;
            ensure!(
                bytes == record(number).as_bytes(),
                "number {number} came back as {:?}",
                String::from_utf8_lossy(&bytes)
            );
            tell.send_modify(|answers| {
                let now = Instant::now();
                let pause = now - answers.last;
                if pause > PAUSE_MIN {
                    answers.pauses.push_back((now, pause));
                    let excess = answers.pauses.len().saturating_sub(PAUSES_KEPT);
                    answers.pauses.drain(..excess);
                }
                answers.count += 1;
                answers.last = now;
            });
        }
        anyhow::Ok(())
    };
    tokio::try_join!(send, receive)?;
    Ok(())
}

fn record(number: u64) -> String {
    format!("{number:0width$}\n", width = RECORD_BYTES - 1)
}

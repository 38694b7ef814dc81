//! Faults in the switches between the members.
//!
//! A fault is an nftables table on the bridges. Frames vanish silently, and every interface keeps its carrier. The
//! harness sends through the bridges' own interfaces, so it still reaches every member.

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, anyhow};

use super::{Network, finish, run};

/// How long a flapping link stays down, and then up.
const FLAP_INTERVAL: Duration = Duration::from_secs(2);

/// The frames that a fault affects.
#[derive(Clone, Debug)]
pub struct Traffic {
    /// One nftables match for each direction.
    directions: Vec<String>,
}

/// A fault that lasts until it is healed.
#[must_use]
pub struct NetworkFault(Injected);

enum Injected {
    Table(String),
    /// Dropping the sender heals the link and ends the thread.
    Flapping(mpsc::Sender<()>, JoinHandle<anyhow::Result<()>>),
    Unplugged(String),
}

impl Traffic {
    /// The frames from any member in `from` to any member in `to`.
    pub fn one_way(networks: &[Network], from: &[&str], to: &[&str]) -> Traffic {
        let ports = |members: &[&str]| {
            let of_network = |network: &Network| {
                let port = |member: &&str| format!("\"{}\"", network.port(member));
                members.iter().map(port).collect::<Vec<_>>()
            };
            let ports: Vec<String> = networks.iter().flat_map(of_network).collect();
            ports.join(", ")
        };
        let (from, to) = (ports(from), ports(to));
        Traffic {
            directions: vec![format!("iifname {{ {from} }} oifname {{ {to} }}")],
        }
    }

    /// The frames between two groups of members, in both directions.
    pub fn between(networks: &[Network], one: &[&str], other: &[&str]) -> Traffic {
        let mut traffic = Traffic::one_way(networks, one, other);
        if one != other {
            let back = Traffic::one_way(networks, other, one);
            traffic.directions.extend(back.directions);
        }
        traffic
    }

    /// Drops all frames.
    pub fn cut(&self) -> anyhow::Result<NetworkFault> {
        Ok(NetworkFault(Injected::Table(self.add_table("drop")?)))
    }

    /// Drops a random share of the frames.
    pub fn lose(&self, percent: u8) -> anyhow::Result<NetworkFault> {
        let table = self.add_table(&format!("numgen random mod 100 < {percent} drop"))?;
        Ok(NetworkFault(Injected::Table(table)))
    }

    /// Cuts and heals in turn.
    pub fn flap(self) -> NetworkFault {
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let goes_on = || stopped.recv_timeout(FLAP_INTERVAL) == Err(RecvTimeoutError::Timeout);
            loop {
                let cut = self.cut()?;
                goes_on();
                cut.heal()?;
                if !goes_on() {
                    return Ok(());
                }
            }
        });
        NetworkFault(Injected::Flapping(stop, thread))
    }

    /// Counts the NFSv3 WRITE calls that begin a TCP segment, as all do on a connection that is mostly idle.
    pub fn count_nfs_writes(&self) -> anyhow::Result<Counter> {
        // After a TCP header with timestamps and the record mark: the program and the procedure (RFC 5531, section 9).
        let writes = "tcp dport 2049 @th,384,32 100003 @th,448,32 7 counter";
        Ok(Counter(self.add_table(writes)?))
    }

    fn add_table(&self, statement: &str) -> anyhow::Result<String> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let table = format!("t{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let rule = |direction: &String| format!("{direction} {statement};");
        let rules: Vec<String> = self.directions.iter().map(rule).collect();
        let text = format!(
            "table bridge {table} {{ chain frames {{ type filter hook forward priority 0; {} }}; }}",
            rules.join(" ")
        );
        finish(Command::new("nft").arg(&text), &text)?;
        Ok(table)
    }
}

impl NetworkFault {
    /// Takes the carrier from a member's interface.
    pub fn unplug(network: Network, member: &str) -> anyhow::Result<NetworkFault> {
        let port = network.port(member);
        run("ip", &format!("link set {port} down"))?;
        Ok(NetworkFault(Injected::Unplugged(port)))
    }

    pub fn heal(self) -> anyhow::Result<()> {
        match self.0 {
            Injected::Table(table) => run("nft", &format!("delete table bridge {table}")),
            Injected::Flapping(stop, thread) => {
                drop(stop);
                let ended = thread.join();
                ended.map_err(|_| anyhow!("the thread of a flapping link panicked"))?
            }
            Injected::Unplugged(port) => run("ip", &format!("link set {port} up")),
        }
    }
}

/// An nftables table that counts frames.
pub struct Counter(String);

impl Counter {
    /// Removes the table, and returns its count.
    pub fn finish(self) -> anyhow::Result<u64> {
        let list = ["-j", "list", "table", "bridge", &self.0];
        let output = Command::new("nft").args(list).output()?;
        run("nft", &format!("delete table bridge {}", self.0))?;
        let listed: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        let items = listed["nftables"].as_array().context("no table")?;
        let rules = items.iter().filter_map(|it| it["rule"]["expr"].as_array());
        let counts = rules.flatten().map(|it| it["counter"]["packets"].as_u64());
        Ok(counts.flatten().sum())
    }
}

//! Injects and repairs the faults of the table.

use std::time::Duration;

use anyhow::{bail, ensure};
use clusterctl::local::NFS_PORT;
use host_util::testing::wait_until;
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::signal::Signal;

use super::host::{signal, suspend};
use super::site::{FAULTY, Site};
use super::storage::{ADDRESS, Storage};
use super::table::{Action, Defect, Link};
use crate::chaos::network::{GUEST_BRIDGE, Network, run, uplink_port};

/// Less than a guest's frame or write, and more than a heartbeat.
const SMALL_MTU: u32 = 1_200;
/// Fewer than a daemon has open, so that it can open no more.
const FEW_DESCRIPTORS: u64 = 8;
const SLOW_WRITE: Duration = Duration::from_secs(12);

pub async fn inject(site: &mut Site, actions: &[Action]) -> anyhow::Result<()> {
    for action in actions {
        if let Action::Kill(program) | Action::Suspend(program) = action {
            let processes = site.hosts[FAULTY].processes(program);
            ensure!(!processes.is_empty(), "{FAULTY} runs no {program}");
        }
        site.has_lost_uplink |= matches!(
            action,
            Action::Cable(Link::Uplink, _) | Action::DeleteBridge | Action::RecreateBridge
        );
        set(site, *action, true).await?;
    }
    Ok(())
}

pub async fn repair(site: &mut Site, actions: &[Action]) -> anyhow::Result<()> {
    for action in actions {
        set(site, *action, false).await?;
    }
    Ok(())
}

async fn set(site: &mut Site, action: Action, is_on: bool) -> anyhow::Result<()> {
    let host = &site.hosts[FAULTY];
    let delete_bridge = format!("link delete {GUEST_BRIDGE}-{FAULTY}");
    match action {
        Action::Kill(_) | Action::RecreateBridge | Action::KillBrokerAfterSlowWrite if !is_on => {}
        Action::Kill(program) => signal(&host.processes(program), Signal::SIGKILL),
        Action::Suspend(program) => suspend(&host.processes(program), is_on),
        Action::PowerOff => power_off(site, FAULTY, is_on)?,
        Action::Cable(link, defect) => {
            cable(link, defect, is_on)?;
            if link == Link::San {
                cut_array(site, is_on);
            }
        }
        Action::Isolate => {
            // The servers and the client are on the bridges' own interfaces, so their frames are not forwarded.
            let ports = format!(
                "{{ \"{}\", \"{}\" }}",
                port(Link::Management),
                port(Link::San)
            );
            let rules = format!("iifname {ports} drop; oifname {ports} drop");
            filter("isolation", &[("forward", rules)], is_on)?;
        }
        Action::DeleteBridge if is_on => host.namespace.run("ip", &delete_bridge)?,
        Action::DeleteBridge => host.namespace.bridge_uplink()?,
        Action::RecreateBridge => {
            host.namespace.run("ip", &delete_bridge)?;
            host.namespace.bridge_uplink()?;
        }
        Action::Storage(fault) => site.store().set(fault, FAULTY, is_on)?,
        Action::CutPath => {
            let port = port(Link::San);
            let rule =
                format!("iifname \"{port}\" ip daddr {ADDRESS} tcp dport != {NFS_PORT} drop");
            filter("store", &[("prerouting", rule)], is_on)?;
            cut_array(site, is_on);
        }
        Action::StallCdVolume => site.vol_a.stall(is_on)?,
        Action::KillBrokerAfterSlowWrite => kill_broker_after_slow_write(site).await?,
        Action::LimitCpu(node, percent) => site.hosts[node].limit_cpu(is_on.then_some(percent))?,
        Action::LimitMemory => host.limit_memory(is_on)?,
        Action::LimitDescriptors => {
            let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
            let soft = if is_on { FEW_DESCRIPTORS } else { hard };
            for pid in [host.processes("clusterd"), host.processes("storage-broker")].concat() {
                run("prlimit", &format!("--pid {pid} --nofile={soft}:"))?;
            }
        }
    }
    Ok(())
}

fn cut_array(site: &Site, is_cut: bool) {
    for store in site.stores.values() {
        store.cut_array(FAULTY, is_cut);
    }
}

/// The links go down first, so that the servers see no end of the host's connections.
pub fn power_off(site: &mut Site, node: &str, is_off: bool) -> anyhow::Result<()> {
    let state = if is_off { "down" } else { "up" };
    for port in [
        uplink_port(node),
        Network::Storage.port(node),
        Network::First.port(node),
    ] {
        run("ip", &format!("link set {port} {state}"))?;
    }
    let local = &mut site.cluster.local;
    let at = local.index_of(node)?;
    if is_off {
        local.kill_node(at);
    } else {
        local.start_node(at)?;
    }
    Ok(())
}

/// The faulty host's port on a switch.
fn port(link: Link) -> String {
    match link {
        Link::Management => Network::First.port(FAULTY),
        Link::San => Network::Storage.port(FAULTY),
        Link::Uplink => uplink_port(FAULTY),
    }
}

fn cable(link: Link, defect: Defect, is_on: bool) -> anyhow::Result<()> {
    let port = port(link);
    let sent = |which: &str| ("prerouting", format!("iifname \"{port}\" {which} drop"));
    let received = |which: &str| ("postrouting", format!("oifname \"{port}\" {which} drop"));
    let large = format!("meta length > {SMALL_MTU}");
    let chains = match defect {
        Defect::Down if is_on => return run("ip", &format!("link set {port} down")),
        Defect::Down => return run("ip", &format!("link set {port} up")),
        Defect::NoSend => vec![sent("")],
        Defect::NoReceive => vec![received("")],
        Defect::SmallMtu => vec![sent(&large), received(&large)],
    };
    filter(&format!("{link:?}"), &chains, is_on)
}

/// Adds or deletes an nftables table on the switches. Each chain is a hook with its rules.
fn filter(table: &str, chains: &[(&str, String)], is_on: bool) -> anyhow::Result<()> {
    if !is_on {
        return run("nft", &format!("delete table bridge {table}"));
    }
    for (hook, rules) in chains {
        let chain = format!("chain {hook} {{ type filter hook {hook} priority 0; {rules}; }}");
        run("nft", &format!("table bridge {table} {{ {chain}; }}"))?;
    }
    Ok(())
}

async fn kill_broker_after_slow_write(site: &Site) -> anyhow::Result<()> {
    let Storage::Smb(samba) = &site.stores[&site.volume] else {
        bail!("only Samba can delay a write");
    };
    let guest = || site.frames.of(site.guests);
    let block_for = async |duration: Duration| {
        site.frames.reset();
        samba.set_write_delay(2 * SLOW_WRITE);
        wait_until("a blocked write", async || {
            Ok((guest().outage > duration).then_some(()))
        })
        .await
    };
    block_for(SLOW_WRITE).await?;
    samba.set_write_delay(Duration::ZERO);
    wait_until("further writes", async || Ok(guest().works.then_some(()))).await?;
    block_for(Duration::ZERO).await?;
    signal(
        &site.hosts[FAULTY].processes("storage-broker"),
        Signal::SIGKILL,
    );
    samba.set_write_delay(Duration::ZERO);
    Ok(())
}

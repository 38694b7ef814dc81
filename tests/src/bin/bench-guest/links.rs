//! Compression and several channels, on loopback links that are shaped to 1 Gbit/s each.

use std::process::Command;

use anyhow::{Context, ensure};
use proto::admin::Transport;
use tests::figures::{self, percentile};
use tests::linux::PROMPT;
use tests::qemu::{DESTINATION, MigrationOptions, copied_in};

use crate::baton_vm::{BatonVm, Options, VM};
use crate::plain_qemu::{PlainQemu, with_tls};

const MEMORY_MIB: u64 = 256;
/// Makes the worker nearly idle, so that the first round is what is measured.
const REST: &str = "worker pause 5000";

fn tc(arguments: &str) -> anyhow::Result<()> {
    let output = Command::new("tc").args(arguments.split(' ')).output()?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "tc {arguments}: {complaint}");
    Ok(())
}

/// Sends everything for the nodes' two migration addresses over one or two links; with 0, nothing is shaped.
fn shape(ours: &BatonVm, links: usize) -> anyhow::Result<()> {
    // There may be none yet.
    let _ = tc("qdisc del dev lo root");
    if links == 0 {
        return Ok(());
    }
    tc("qdisc add dev lo root handle 1: htb")?;
    for link in 1..=links {
        tc(&format!(
            "class add dev lo parent 1: classid 1:{link} htb rate 1000mbit burst 512kb cburst 512kb quantum 65536"
        ))?;
    }
    let route = |address: &str, link| {
        tc(&format!(
            "filter add dev lo parent 1: protocol ip u32 match ip dst {address}/32 flowid 1:{link}"
        ))
    };
    route(DESTINATION, 1)?;
    let local = &ours.cluster.local;
    for node in &local.nodes {
        // A local node's second migration address has a 1 before its last number.
        let first = node.address.ip().to_string();
        let (network, host) = first.rsplit_once('.').context("not an IPv4 address")?;
        route(&first, 1)?;
        route(&format!("{network}.1{host}"), links)?;
    }
    Ok(())
}

fn mib_s(took: std::time::Duration) -> f64 {
    MEMORY_MIB as f64 / took.as_secs_f64()
}

pub async fn measure(
    result: &mut figures::Result,
    rounds: u32,
    downtime_ms: u32,
) -> anyhow::Result<()> {
    compression(result, rounds, downtime_ms).await?;
    let folder = tempfile::tempdir()?;
    let ours = BatonVm::random(folder.path(), MEMORY_MIB).await?;
    let mut rates = [const { Vec::new() }; 2];
    for _ in 0..rounds {
        for (links, rates) in (1..).zip(&mut rates) {
            shape(&ours, links)?;
            let end = ours.migrate(Options::over(Transport::Multichannel), downtime_ms);
            rates.push(mib_s(copied_in(&end.await?)));
        }
    }
    let [one, two] = rates.map(|all| percentile(&all, 0.5));
    result.add_beside("multichannel_over_one_link", two, "MiB/s", "one link", one);
    Ok(())
}

/// Migrates a booted Linux guest.
async fn compression(
    result: &mut figures::Result,
    rounds: u32,
    downtime_ms: u32,
) -> anyhow::Result<()> {
    let ours = BatonVm::worker().await?;
    ours.cluster.shell(VM, REST).await?;
    let twin = PlainQemu::of(&ours).await?;
    let mut plain = twin.boot(PROMPT).await?;
    plain.type_line(REST).await?;
    let zstd = MigrationOptions {
        multifd: 2,
        zstd: true,
        ..with_tls(downtime_ms)
    };
    let rate = async |how| anyhow::Ok(mib_s(copied_in(&ours.migrate(how, downtime_ms).await?)));
    let (adaptive, tcp) = (
        Options::over(Transport::Compression),
        Options::over(Transport::Tcp),
    );
    let mut rates = [const { Vec::new() }; 5];
    let mut sent_mib = [const { Vec::new() }; 2];
    for _ in 0..rounds {
        shape(&ours, 1)?;
        let compressed = ours.migrate(adaptive, downtime_ms).await?;
        rates[0].push(mib_s(copied_in(&compressed)));
        let native = plain.migrate(zstd).await?;
        rates[1].push(mib_s(native.total));
        let bytes: u64 = compressed.rounds.iter().map(|round| round.bytes).sum();
        sent_mib[0].push(bytes as f64 / f64::from(1 << 20));
        sent_mib[1].push(native.sent_bytes as f64 / f64::from(1 << 20));
        rates[2].push(rate(tcp).await?);
        shape(&ours, 0)?;
        rates[3].push(rate(adaptive).await?);
        rates[4].push(rate(Options { channels: 2, ..tcp }).await?);
    }
    let [slow, zstd, slow_tcp, fast, fast_tcp] = rates.map(|all| percentile(&all, 0.5));
    result.add_beside("compressed_over_qemu_zstd", slow, "MiB/s", "QEMU", zstd);
    let [sent, native_sent] = sent_mib.map(|all| percentile(&all, 0.5));
    result.add_beside("compressed_size", sent, "MiB", "QEMU", native_sent);
    result.add_beside("compressed_over_tcp", slow, "MiB/s", "tcp", slow_tcp);
    result.add_beside(
        "adaptive_over_tcp_fast_link",
        fast,
        "MiB/s",
        "tcp",
        fast_tcp,
    );
    let worst = (slow / slow_tcp.max(zstd)).min(fast / fast_tcp);
    result.add("adaptive_over_best", worst, "× (the worse link)");
    Ok(())
}

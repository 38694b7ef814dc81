//! Compression and several channels, on loopback links that are shaped to 1 Gbit/s each.
//!
//! Both sides are timed from the source's first connection until the guest runs on the destination.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use proto::admin::{MigrationView, Transport};
use tests::figures::{self, median};
use tests::linux::PROMPT;
use tests::pc;
use tests::qemu::{DESTINATION, MigrationOptions};

use super::baton_vm::{BatonVm, FILLED, Options, VM, random_image};
use super::plain_qemu::{PlainQemu, with_tls};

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

fn mib_s(took: Duration) -> f64 {
    MEMORY_MIB as f64 / took.as_secs_f64()
}

fn rate_of(end: &MigrationView) -> f64 {
    mib_s(Duration::from_micros(end.total_us))
}

pub async fn measure(
    result: &mut figures::Result,
    rounds: u32,
    downtime_ms: u32,
) -> anyhow::Result<()> {
    compression(result, rounds, downtime_ms).await?;
    let folder = tempfile::tempdir()?;
    let image = random_image(folder.path(), MEMORY_MIB)?;
    let ours = BatonVm::boot(&image, &format!("--memory {MEMORY_MIB}"), FILLED).await?;
    let mut rates = [const { Vec::new() }; 2];
    for _ in 0..rounds {
        for (links, rates) in (1..).zip(&mut rates) {
            shape(&ours, links)?;
            let end = ours.migrate(Options::over(Transport::Multichannel), downtime_ms);
            rates.push(rate_of(&end.await?));
        }
    }
    let [one, two] = &rates;
    result.add_paired("multichannel_over_one_link", two, "MiB/s", "one link", one);
    Ok(())
}

/// Migrates a booted Linux guest.
async fn compression(
    result: &mut figures::Result,
    rounds: u32,
    downtime_ms: u32,
) -> anyhow::Result<()> {
    let memory = format!("--memory {MEMORY_MIB}");
    let ours = BatonVm::start(&pc::worker_image()?, &memory, None).await?;
    let twin = PlainQemu::of(&ours).await?;
    let ((), mut plain) = tokio::try_join!(ours.wait_for(pc::READY), twin.boot(PROMPT))?;
    ours.cluster.shell(VM, REST).await?;
    plain.type_line(REST).await?;
    let zstd = MigrationOptions {
        multifd: 2,
        zstd: true,
        ..with_tls(downtime_ms)
    };
    let rate = async |how| anyhow::Ok(rate_of(&ours.migrate(how, downtime_ms).await?));
    let (adaptive, tcp) = (
        Options::over(Transport::Compression),
        Options::over(Transport::Tcp),
    );
    let mut rates = [const { Vec::new() }; 5];
    let mut sent_mib = [const { Vec::new() }; 2];
    for _ in 0..rounds {
        shape(&ours, 1)?;
        let compressed = ours.migrate(adaptive, downtime_ms).await?;
        rates[0].push(rate_of(&compressed));
        let native = plain.migrate(zstd).await?;
        rates[1].push(mib_s(native.elapsed));
        let bytes: u64 = compressed.rounds.iter().map(|round| round.bytes).sum();
        sent_mib[0].push(bytes as f64 / f64::from(1 << 20));
        sent_mib[1].push(native.sent_bytes as f64 / f64::from(1 << 20));
        rates[2].push(rate(tcp).await?);
        shape(&ours, 0)?;
        rates[3].push(rate(adaptive).await?);
        rates[4].push(rate(Options { channels: 2, ..tcp }).await?);
    }
    let [slow, zstd, slow_tcp, fast, fast_tcp] = &rates;
    result.add_paired("compressed_over_qemu_zstd", slow, "MiB/s", "QEMU", zstd);
    let [sent, native_sent] = &sent_mib;
    result.add_paired("compressed_size", sent, "MiB", "QEMU", native_sent);
    result.add_paired("compressed_over_tcp", slow, "MiB/s", "tcp", slow_tcp);
    result.add_paired(
        "adaptive_over_tcp_fast_link",
        fast,
        "MiB/s",
        "tcp",
        fast_tcp,
    );
    let (worst, ours, best) = [(slow, zstd), (slow, slow_tcp), (fast, fast_tcp)]
        .into_iter()
        .map(|(ours, other)| (median(ours) / median(other), ours, other))
        .min_by(|one, other| one.0.total_cmp(&other.0))
        .context("no comparison")?;
    result.add("adaptive_over_best", worst, "× (the worse link)");
    result.set_spread(ours.iter().zip(best).map(|(ours, best)| ours / best));
    Ok(())
}

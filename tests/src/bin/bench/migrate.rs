//! Measures the throughput and downtime of migrating a 1 GiB VM, idle and dirtying 100 MiB/s, then compares with QEMU
//! if it is installed. Downtime includes the pause, last pages, device state, claim, commit on three durable voters,
//! and resumption.

mod comparison;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Parser;
use clusterctl::client::change;
use proto::admin::{MigrationCancelRequest, MigrationState, MigrationView, VmMigrateRequest};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::figures::{self, median, percentile};

#[derive(Parser)]
pub struct Args {
    /// Migrations of an idle and of a busy machine; hot and cancelled ones, which take long, end at 20.
    #[arg(long, default_value_t = 20)]
    migrations: u32,
    /// Migrations of each kind beside QEMU; the median counts.
    #[arg(long, default_value_t = 5)]
    beside: u32,
    /// Write the table beside QEMU into docs/reference/performance.md.
    #[arg(long)]
    record: bool,
    /// Only these machines beside QEMU, and nothing else.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
}

#[tokio::main(worker_threads = 2)]
pub async fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    if args.only.is_empty() {
        alone(result, args.migrations).await?;
    }
    if args.beside > 0 {
        let table = comparison::run(result, args.beside, &args.only).await?;
        if let Some(table) = table.filter(|_| args.record) {
            figures::record("migrate", &table)?;
        }
    }
    Ok(())
}

/// Measures Baton alone.
async fn alone(result: &mut figures::Result, migrations: u32) -> anyhow::Result<()> {
    let idle = migrate("idle", 0, WORKING_SET_MIB, migrations).await?;
    let busy = migrate("busy", 100, WORKING_SET_MIB, migrations).await?;
    let few = migrations.min(LONG_ONES);
    let hot = migrate("hot", AS_FAST_AS_IT_CAN, HOT_MIB, few).await?;
    cancelled(result, few).await?;
    let loopback = loopback_gib_s()?;
    let rate = |end: &MigrationView| {
        end.memory_total_bytes as f64 / (1u64 << 30) as f64 / (end.total_us as f64 / 1e6)
    };
    let throughput: Vec<f64> = idle.iter().map(rate).collect();
    result.add_beside(
        "throughput_gib_s",
        median(&throughput),
        "GiB/s",
        "one raw TCP stream over loopback",
        loopback,
    );
    let sent: Vec<f64> = idle
        .iter()
        .map(|end| end.sent_bytes as f64 / end.memory_total_bytes as f64)
        .collect();
    result.add("sent_over_memory_idle", median(&sent), "×");
    let ms = |ends: &[MigrationView], us: fn(&MigrationView) -> u64| {
        Vec::from_iter(ends.iter().map(|end| us(end) as f64 / 1e3))
    };
    let blackout = |ends: &[MigrationView]| ms(ends, |end| end.blackout_us);
    result.add_latency("blackout_idle", &blackout(&idle));
    result.add_latency("blackout_100mib", &blackout(&busy));
    result.add("blackout_hot99_p50_ms", median(&blackout(&hot)), "ms");
    let guests = [("idle", &idle), ("100mib", &busy), ("hot99", &hot)];
    for (name, ends) in guests {
        let off = ms(ends, |it| it.predicted_blackout_us.abs_diff(it.blackout_us));
        result.add(&format!("prediction_off_{name}_p50_ms"), median(&off), "ms");
    }
    for (name, ends) in guests {
        let total = ms(ends, |end| end.total_us);
        result.add(&format!("total_{name}_p50_ms"), median(&total), "ms");
    }
    let mut parts = BTreeMap::<&str, Vec<f64>>::new();
    for part in busy.iter().flat_map(|end| &end.parts) {
        let times = parts.entry(&part.name).or_default();
        times.push(part.us as f64 / 1e3);
    }
    for (name, times) in parts {
        let name = format!("part_100mib_{}_p50_ms", name.replace(' ', "_"));
        result.add(&name, median(&times), "ms");
    }
    Ok(())
}

/// The limit for hot and cancelled migrations, which take seconds each. Hot ones yield only medians.
const LONG_ONES: u32 = 20;
/// Nearly all memory holds data, because zero pages would inflate the throughput.
const WORKING_SET_MIB: u32 = 960;
/// The working set of a guest that writes at full speed.
const HOT_MIB: u32 = 99;
/// A dirty rate that no processor reaches.
const AS_FAST_AS_IT_CAN: u32 = 100_000;

/// Measures the latency of a cancellation, and the guest's longest pause during cancelled migrations.
async fn cancelled(result: &mut figures::Result, migrations: u32) -> anyhow::Result<()> {
    let (cluster, name) = machine("cancel", 50, WORKING_SET_MIB).await?;
    let before = cluster.wait_progress(name).await?.longest_gap_us;
    let mut took_ms = Vec::new();
    for number in 0..migrations {
        let request = VmMigrateRequest {
            change: Some(change(None, "bench")),
            name: name.into(),
            bandwidth_max_bytes_s: 200 << 20,
            ..VmMigrateRequest::default()
        };
        let mut api = cluster.api().await?;
        let reply = api.api.vm_migrate(request).await?.into_inner();
        let id = reply.migration.context("the migration has no id")?.id;
        // Vary the stage: setup, the first round or a later one.
        tokio::time::sleep(Duration::from_millis(u64::from(number) * 137 % 2_000)).await;
        let request = MigrationCancelRequest {
            change: Some(change(None, "bench")),
            migration: id.clone(),
        };
        let asked = Instant::now();
        api.api.migration_cancel(request).await?;
        took_ms.push(asked.elapsed().as_secs_f64() * 1e3);
        cluster.wait_migration(&id).await?;
    }
    let after = cluster.wait_progress(name).await?.longest_gap_us;
    result.add("cancel_p99_ms", percentile(&took_ms, 0.99), "ms");
    result.add_beside(
        "failed_attempt_gap_max_ms",
        after as f64 / 1e3,
        "ms",
        "before any",
        before as f64 / 1e3,
    );
    Ok(())
}

async fn migrate(
    name: &'static str,
    dirty_mib_s: u32,
    working_set_mib: u32,
    migrations: u32,
) -> anyhow::Result<Vec<MigrationView>> {
    let (cluster, name) = machine(name, dirty_mib_s, working_set_mib).await?;
    let mut ends = Vec::new();
    for number in 0..migrations {
        let vm = cluster.vm(name).await?;
        let to = cluster
            .local
            .nodes
            .iter()
            .map(|node| node.name.clone())
            .find(|node| *node != vm.node)
            .unwrap_or_default();
        let end = cluster.migrate(name, &to).await?;
        ensure!(
            end.state() == MigrationState::CutOver,
            "{name} {number}: {}",
            end.reason
        );
        eprintln!(
            "{name} {number}: total {:.0} ms, blackout {:.1} ms, {} rounds",
            end.total_us as f64 / 1e3,
            end.blackout_us as f64 / 1e3,
            end.rounds.len()
        );
        cluster.wait_progress(name).await?;
        ends.push(end);
    }
    Ok(ends)
}

/// Starts a cluster with a 1 GiB VM.
async fn machine(
    name: &'static str,
    dirty_mib_s: u32,
    working_set_mib: u32,
) -> anyhow::Result<(TestCluster, &'static str)> {
    // Fast leases or a relay would distort the result.
    let cluster = TestCluster::start(Setup {
        memory_mib: 3072,
        ..Setup::new(3, Leases::Standard)
    })
    .await?;
    let machine = TestVm {
        memory_mib: 1024,
        working_set_mib,
        dirty_mib_s,
        ..TestVm::small(name)
    };
    cluster.create(&machine).await?;
    Ok((cluster, name))
}

/// Measures the throughput of one loopback TCP stream.
fn loopback_gib_s() -> anyhow::Result<f64> {
    const BYTES: usize = 2 << 30;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut sender = TcpStream::connect(listener.local_addr()?)?;
    let (mut receiver, _) = listener.accept()?;
    let begun = Instant::now();
    let sending = std::thread::spawn(move || -> std::io::Result<()> {
        let chunk = vec![0x5au8; 1 << 20];
        for _ in 0..BYTES / chunk.len() {
            sender.write_all(&chunk)?;
        }
        Ok(())
    });
    let mut chunk = vec![0u8; 1 << 20];
    while receiver.read(&mut chunk)? > 0 {}
    let seconds = begun.elapsed().as_secs_f64();
    sending
        .join()
        .map_err(|_| anyhow::anyhow!("the sender panicked"))??;
    Ok(BYTES as f64 / (1u64 << 30) as f64 / seconds)
}

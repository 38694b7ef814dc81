//! Repeats migrations and failovers with self-checking guests.
//!
//! Fails if a guest reports an error or loses a flushed block.

use std::time::Instant;

use anyhow::ensure;
use clap::Parser;
use host_util::testing::wait_until;
use proto::admin::{MigrationState, NodeState, Settings, VmState};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::figures::percentile;

#[derive(Parser)]
struct Args {
    /// Live migrations in all.
    #[arg(long, default_value_t = 200)]
    migrations: u32,
    /// Node deaths in all, spread among the migrations.
    #[arg(long, default_value_t = 20)]
    failovers: u32,
    /// Default timing instead of the fast profile.
    #[arg(long)]
    default_timing: bool,
}

/// Each VM's name, memory (MiB), working set (MiB) and dirty rate (MiB/s).
const VMS: [(&str, u64, u32, u32); 2] = [("vm-a", 256, 128, 60), ("vm-b", 128, 32, 10)];

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let begun = Instant::now();
    let leases = if args.default_timing {
        Leases::Standard
    } else {
        Leases::Fast
    };
    let mut cluster = TestCluster::start(Setup::new(3, leases)).await?;
    let outcome = soak(&mut cluster, &args).await;
    match &outcome {
        Ok(summary) => println!("{summary} in {} s", begun.elapsed().as_secs()),
        Err(_) => {
            if let Some(kept) = cluster.keep_logs() {
                eprintln!("logs and data: {}", kept.display());
            }
        }
    }
    outcome.map(|_| ())
}

async fn soak(cluster: &mut TestCluster, args: &Args) -> anyhow::Result<String> {
    let request = proto::admin::SettingsSetRequest {
        change: Some(clusterctl::client::change(None, "soak")),
        settings: Some(Settings {
            losses_max: Some(200),
            balance_auto: Some(false),
            ..Settings::default()
        }),
        prune: false,
    };
    cluster.api().await?.api.settings_set(request).await?;
    for (name, memory_mib, working_set_mib, dirty_mib_s) in VMS {
        let machine = TestVm {
            memory_mib,
            working_set_mib,
            dirty_mib_s,
            ..TestVm::small(name)
        };
        cluster.create(&machine).await?;
    }
    let mut blackouts = Vec::new();
    let mut failovers = 0;
    for number in 0..args.migrations {
        let (name, ..) = VMS[number as usize % VMS.len()];
        let vm = cluster.wait_running(name).await?;
        let targets: Vec<String> = cluster
            .local
            .nodes
            .iter()
            .map(|node| node.name.clone())
            .filter(|node| *node != vm.node)
            .collect();
        let to = &targets[number as usize / 2 % targets.len()];
        let end = cluster.migrate(name, to).await?;
        ensure!(
            end.state() == MigrationState::CutOver,
            "migration {number}: {}",
            end.reason
        );
        let guest = cluster.wait_progress(name).await?;
        blackouts.push(end.blackout_us as f64 / 1e3);
        if number % 10 == 0 {
            eprintln!(
                "migration {number}: {name} {} → {to}, blackout {:.1} ms, {} memory and {} disk checks",
                vm.node,
                end.blackout_us as f64 / 1e3,
                guest.memory_checks,
                guest.disk_checks
            );
        }
        // Spread the failovers evenly.
        let due =
            u64::from(number + 1) * u64::from(args.failovers) / u64::from(args.migrations.max(1));
        while failovers < due {
            failovers += 1;
            fail_over(cluster, name, failovers).await?;
        }
    }
    for (name, ..) in VMS {
        let guest = cluster.wait_progress(name).await?;
        ensure!(guest.errors == 0, "{name}: {}", guest.error);
    }
    Ok(format!(
        "{} migrations (blackout p50 {:.1} ms, p99 {:.1} ms) and {failovers} failovers, every guest's own checks stood",
        args.migrations,
        percentile(&blackouts, 0.5),
        percentile(&blackouts, 0.99)
    ))
}

async fn fail_over(cluster: &mut TestCluster, name: &str, number: u64) -> anyhow::Result<()> {
    let victim = cluster.wait_running(name).await?.node;
    let at = cluster.local.index_of(&victim)?;
    let mut victims = Vec::new();
    for (name, ..) in VMS {
        if cluster.vm(name).await?.node == victim {
            victims.push(name);
        }
    }
    let killed = Instant::now();
    cluster.local.kill_node(at);
    let mut promised = Vec::new();
    for name in &victims {
        promised.push(cluster.witness(name)?);
    }
    for (name, promised) in victims.iter().zip(promised) {
        let vm = wait_until("a restart elsewhere", async || {
            let vm = cluster.vm(name).await?;
            Ok(
                (vm.node != victim && vm.state() == VmState::Running && vm.guest.is_some())
                    .then_some(vm),
            )
        })
        .await?;
        let guest = cluster.wait_progress(name).await?;
        ensure!(
            guest.found_at_boot >= promised,
            "failover {number}: {name} had flushed {promised}, found {}",
            guest.found_at_boot
        );
        eprintln!(
            "failover {number}: {name} {victim} → {} after {} ms",
            vm.node,
            killed.elapsed().as_millis()
        );
    }
    cluster.local.start_node(at)?;
    wait_until("the node's return", async || {
        Ok(cluster
            .nodes()
            .await?
            .into_iter()
            .find(|node| node.name == victim && node.state() == NodeState::Up)
            .map(|_| ()))
    })
    .await
}

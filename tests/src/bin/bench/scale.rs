//! `cargo xtask bench scale`: runs a large idle cluster and a full host as real processes, with default settings.
//!
//! Each round has a new cluster, and fails if that loses a healthy node or harms a guest.

mod events;
mod full_host;
mod idle;

use anyhow::{Context, bail};
use clap::{Parser, ValueEnum, value_parser};
use test_servers::host;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::figures;
use tests::measure::Samples;

#[derive(Parser)]
pub struct Args {
    /// Measure these parts.
    #[arg(long, value_delimiter = ',', default_value = "idle,guests")]
    only: Vec<Part>,
    /// Measure each part this often.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The size of the large idle cluster.
    #[arg(long, default_value_t = 32, value_parser = value_parser!(u8).range(4..=64))]
    nodes: u8,
    /// Observe each idle cluster for this long.
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u64).range(1..))]
    idle_s: u64,
    /// The guests of the full host. Its drain is compared with that of a tenth of them.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(2..=200))]
    vms: u16,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// The CPU time and traffic of a follower, compared with those among three nodes.
    Idle,
    /// The creation, drain, failover and cold start of QEMU guests on four nodes.
    Guests,
}

pub fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    if let Some(reason) = host::missing(&["cc", "nft", "qemu-system-x86_64"]) {
        bail!("cannot run: {reason}");
    }
    for &part in &args.only {
        let mut samples = Samples::default();
        for round in 1..=args.rounds {
            eprintln!("{part:?}, round {round}");
            host::isolated(|| {
                crate::setup::runtime()?.block_on(measure(&args, part, &mut samples))
            })?;
        }
        match part {
            Part::Idle => idle::report(result, &samples, args.nodes),
            Part::Guests => full_host::report(result, &samples, args.vms),
        }
    }
    Ok(())
}

async fn measure(args: &Args, part: Part, samples: &mut Samples) -> anyhow::Result<()> {
    let nodes = match part {
        Part::Idle => idle::FEW_NODES,
        Part::Guests => 4,
    };
    let (mut cluster, ()) = TestCluster::start_with(Setup::new(nodes, Leases::Standard), |plan| {
        (plan.cpus, plan.memory_mib) = (64, 262_144);
        (plan.settings, plan.failpoints) = (None, false);
        Ok(())
    })
    .await?;
    let measured = match part {
        Part::Idle => idle::measure(&mut cluster, args.nodes, args.idle_s, samples).await,
        Part::Guests => full_host::measure(&mut cluster, args.vms, samples).await,
    };
    measured.with_context(|| crate::setup::keep_logs(&mut cluster))
}

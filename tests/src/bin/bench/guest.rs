//! `cargo xtask bench guest`: compares a QEMU VM under Baton with the same VM on plain QEMU.

mod baton_vm;
mod blackout;
mod cpu;
mod freeze;
mod links;
mod network;
mod plain_qemu;
mod start;
mod stream;

use clap::{Parser, ValueEnum};
use tests::{figures, qemu};

#[derive(Parser)]
pub struct Args {
    /// Only these parts.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// Starts and streams of each kind; the median counts.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Migrations on either side whose downtime is measured.
    #[arg(long, default_value_t = 11, value_parser = clap::value_parser!(u32).range(1..))]
    migrations: u32,
    /// The downtime limit of both sides while throughput is measured, ms.
    #[arg(long, default_value_t = 50)]
    downtime_ms: u32,
    /// Leases that lapse.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    freezes: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// From the start to the guest's prompt, and the supervisor's memory then.
    Start,
    /// The downtime of a working guest's migration (root, nfs-ganesha, qemu-block-extra).
    #[value(alias = "downtime")]
    Blackout,
    /// The speed and CPU time of the memory transfer.
    Stream,
    /// Compression and several channels, on shaped links (root).
    Links,
    /// The guest's TCP throughput (root).
    Network,
    /// The same with port security, beside none (root, nftables).
    PortSecurity,
    /// How long after the end of its lease it stands still.
    Freeze,
}

#[tokio::main(worker_threads = 2)]
pub async fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let version = qemu::version().await.map_err(anyhow::Error::msg)?;
    result.machine += &format!(", QEMU {version}");
    measure(&args, result).await
}

async fn measure(args: &Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let parts = match args.only.as_slice() {
        [] => Part::value_variants(),
        only => only,
    };
    for part in parts {
        eprintln!("{part:?}");
        match part {
            Part::Start => start::measure(result, args.rounds).await,
            Part::Blackout => in_own_network(|| blackout::measure(result, args.migrations)),
            Part::Stream => stream::measure(result, args.rounds, args.downtime_ms).await,
            Part::Links => in_own_network(|| links::measure(result, args.rounds, args.downtime_ms)),
            Part::Network => in_own_network(|| network::measure(result, args.rounds)),
            Part::PortSecurity => {
                in_own_network(|| network::measure_port_security(result, args.rounds))
            }
            Part::Freeze => freeze::measure(result, args.freezes).await,
        }?;
    }
    Ok(())
}

/// Runs a part in a new network namespace, which only its own threads and processes share.
fn in_own_network<F: Future<Output = anyhow::Result<()>>>(
    part: impl FnOnce() -> F + Send,
) -> anyhow::Result<()> {
    let run = || {
        tests::lab::enter()?;
        crate::setup::runtime()?.block_on(part())
    };
    let ended = std::thread::scope(|scope| scope.spawn(run).join());
    ended.map_err(|_| anyhow::anyhow!("the part panicked"))?
}

//! `cargo xtask bench plan`: the quality of the scheduler's plans beside other planners, and its speed in a large cluster.

mod clusters;
mod ganeti;
mod leader;
mod processes;
mod replay;
mod scale;

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Parser, ValueEnum};
use tests::figures;

// As in the daemon that this measures.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
struct Args {
    /// Print one JSON object on stdout.
    #[arg(long)]
    json: bool,
    /// Clusters in the text format of Ganeti's htools, to compare with hbal and hspace.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    ganeti: Vec<PathBuf>,
    /// CPU traces to replay: one row for each VM, with its name and then percentages. Several files are pooled.
    #[arg(long, value_name = "CSV", num_args = 1..)]
    traces: Vec<PathBuf>,
    /// The minutes between the samples of a trace.
    #[arg(long, default_value = "5")]
    trace_minutes: NonZeroUsize,
    /// The number of random initial placements from which each trace is replayed.
    #[arg(long, default_value = "5")]
    placements: NonZeroUsize,
    /// The comma-separated parts that need no input.
    #[arg(long, value_delimiter = ',', num_args = 0.., default_value = "scale,leader,drain")]
    parts: Vec<Part>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// The planners and a log entry at 1,000 nodes and 100,000 VMs.
    Scale,
    /// A leader that 1,000 simulated agents report to.
    Leader,
    /// A drain of 20 VMs with real processes, beside its prediction.
    Drain,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let mut result = figures::Result::new("plan");
    // First, because it reports the peak memory of this process.
    if args.parts.iter().any(|part| matches!(part, Part::Leader)) {
        leader::measure(&mut result).await?;
    }
    for part in args.parts {
        match part {
            Part::Scale => scale::measure(&mut result)?,
            Part::Drain => processes::measure(&mut result).await?,
            Part::Leader => {}
        }
    }
    ganeti::measure(&args.ganeti, &mut result)?;
    if !args.traces.is_empty() {
        let (minutes, placements) = (args.trace_minutes.get(), args.placements.get());
        replay::measure(&args.traces, minutes, placements, &mut result)?;
    }
    result.print(args.json);
    Ok(())
}

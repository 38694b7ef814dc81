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

#[derive(Parser)]
pub struct Args {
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

#[tokio::main(worker_threads = 2)]
pub async fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    // First, because it reports the peak memory of this process.
    if args.parts.iter().any(|part| matches!(part, Part::Leader)) {
        leader::measure(result).await?;
    }
    for part in args.parts {
        match part {
            Part::Scale => scale::measure(result)?,
            Part::Drain => processes::measure(result).await?,
            Part::Leader => {}
        }
    }
    ganeti::measure(&args.ganeti, result)?;
    if !args.traces.is_empty() {
        let (minutes, placements) = (args.trace_minutes.get(), args.placements.get());
        replay::measure(&args.traces, minutes, placements, result)?;
    }
    Ok(())
}

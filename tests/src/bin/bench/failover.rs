//! Measures the time from a node's death until its VM runs elsewhere, and the effect of network failures on a guest.

mod network;
mod node_loss;

use clap::Parser;
use tests::chaos;
use tests::figures::{self, percentile};
use tests::network_lab::{self, Guests};

#[derive(Parser)]
pub struct Args {
    /// Faults of each kind.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Use the timing of `cluster init --fast`, and measure only failovers.
    #[arg(long)]
    fast: bool,
}

pub fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    crate::setup::runtime()?.block_on(node_loss::measure(args.rounds, args.fast, result))?;
    match chaos::network::missing() {
        _ if args.fast => {}
        Some(why) => eprintln!("network failures are not measured: {why}"),
        None if tests::pc::worker_or_skip("network failures") => {
            network_lab::run(Guests::Both, async |lab| {
                network::measure(lab, args.rounds, result).await
            })?;
        }
        None => {}
    }
    Ok(())
}

/// Adds the median as `NAME_UNIT`, and the extremes as `NAME_min_UNIT` and `NAME_max_UNIT`.
fn add_spread(result: &mut figures::Result, name: &str, values: &[f64], unit: &str) {
    for (infix, share) in [("", 0.5), ("_min", 0.0), ("_max", 1.0)] {
        let name = format!("{name}{infix}_{unit}");
        result.add(&name, percentile(values, share), unit);
    }
}

//! `cargo xtask bench pack`: measures the benefit of compressing the migration stream on fast and slow links.
//!
//! Runs with and without adaptive compression alternate over loopback TLS. A bandwidth cap simulates a slow link, which
//! looks the same to the engine. Source and destination share this host's cores.

use clap::Parser;
use migration_core::{BandwidthCap, Capabilities, SendOptions};
use tests::figures::{self, median};
use tests::loopback::{Contents, Memory};

use crate::tls::Runs;

#[derive(Parser)]
pub struct Args {
    /// Memory of the machine, MiB.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(2..=65_536))]
    mib: u64,
    /// Connections.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=16))]
    channels: u16,
    /// Runs of each kind; the median counts.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    runs: u32,
}

/// Each link's name and bytes per second; 0 is unlimited.
const LINKS: [(&str, u64); 3] = [
    ("loopback", 0),
    ("10_gbit", 1_180_000_000),
    ("1_gbit", 118_000_000),
];

#[tokio::main]
pub async fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let mib = usize::try_from(args.mib / 2 * 2)?;
    for contents in [Contents::Random, Contents::Text, Contents::Pointers] {
        let source = Memory::of(mib, contents);
        for (link, bandwidth_max_bytes_s) in LINKS {
            let name = format!("{}_{link}", contents.name());
            let (mut plain, mut packed) = (Runs::default(), Runs::default());
            for _ in 0..args.runs {
                for (capabilities, runs) in [
                    (Capabilities::NONE, &mut plain),
                    (Capabilities::OURS, &mut packed),
                ] {
                    let options = SendOptions {
                        channels: args.channels,
                        cap: BandwidthCap::new(bandwidth_max_bytes_s),
                        capabilities,
                        ..SendOptions::default()
                    };
                    runs.migrate(&source, mib, true, options).await?;
                }
            }
            let (with, without) = (median(&packed.gib_s), median(&plain.gib_s));
            result.add_beside(&name, with, "GiB/s", "as it is", without);
            let (with, without) = (median(&packed.cpu_s_gib), median(&plain.cpu_s_gib));
            result.add_beside(&format!("{name}_cpu"), with, "s/GiB", "as it is", without);
            let wire = packed.on_the_wire * 100.0;
            result.add(&format!("{name}_wire"), wire, "% of the memory");
        }
    }
    Ok(())
}

//! How long the worker stands still when it moves: on either side from the source's stop until the destination runs.
//!
//! The guest's own word is the longest gap between two looks at its clock, which it takes every 10 ms. QEMU stops that clock with
//! the machine, so the gap tells what the guest suffers around a blackout, and not the blackout itself.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use tests::figures::{self, percentile};
use tests::linux::PROMPT;
use tests::pc::Status;

use crate::ours::{Ours, VM};
use crate::twin::{Twin, sealed};

/// Of QEMU's own blackout so much is allowed for; what Baton takes beyond is the price of claim and commit.
const ALLOWED: f64 = 1.1;

/// One side's migrations, ms.
#[derive(Default)]
struct Seen {
    blackouts: Vec<f64>,
    gaps: Vec<f64>,
    /// What else that side tells, by the figure's name.
    details: BTreeMap<String, Vec<f64>>,
}

pub async fn measure(
    result: &mut figures::Result,
    migrations: u32,
    downtime_ms: u32,
) -> anyhow::Result<()> {
    let ours = Ours::worker().await?;
    let twin = Twin::of(&ours).await?;
    // A guest that works takes a processor from whoever is measured: each is there alone.
    let ours = of_ours(ours, migrations, downtime_ms).await?;
    let plain = of_plain(twin, migrations, downtime_ms).await?;

    let median = |all: &[f64]| percentile(all, 0.5);
    let (ours_ms, plain_ms) = (median(&ours.blackouts), median(&plain.blackouts));
    result.add_beside("qemu_blackout_ms", ours_ms, "ms", "QEMU", plain_ms);
    result.add(
        "qemu_blackout_excess_ms",
        ours_ms - ALLOWED * plain_ms,
        "ms",
    );
    for (name, all) in ours.details.iter().chain(&plain.details) {
        result.add(name, median(all), "ms");
    }
    let (ours_ms, plain_ms) = (median(&ours.gaps), median(&plain.gaps));
    result.add_beside("guest_longest_gap_ms", ours_ms, "ms", "QEMU", plain_ms);
    Ok(())
}

async fn of_ours(ours: Ours, migrations: u32, downtime_ms: u32) -> anyhow::Result<Seen> {
    let mut seen = Seen::default();
    for _ in 0..migrations {
        ours.cluster.shell(VM, "worker reset").await?;
        let end = ours.migrate(downtime_ms).await?;
        seen.blackouts.push(end.blackout_us as f64 / 1e3);
        seen.gaps.push(ours.cluster.worker(VM).await?.gap_ms as f64);
        for part in end.parts {
            let name = format!("blackout_{}_ms", part.name.replace(' ', "_"));
            let all = seen.details.entry(name).or_default();
            all.push(part.us as f64 / 1e3);
        }
    }
    Ok(seen)
}

async fn of_plain(twin: Twin, migrations: u32, downtime_ms: u32) -> anyhow::Result<Seen> {
    let mut machine = twin.boot(PROMPT).await?;
    let mut seen = Seen::default();
    for _ in 0..migrations {
        machine.type_line("worker reset").await?;
        machine.wait_for(PROMPT).await?;
        let moved = machine.migrate(sealed(downtime_ms)).await?;
        machine.type_line("worker status").await?;
        let status = Status::parse(&machine.wait_for(PROMPT).await?).context("no status")?;
        ensure!(status.is_sound(), "under plain QEMU: {status:?}");
        seen.blackouts.push(moved.blackout.as_secs_f64() * 1e3);
        seen.gaps.push(status.gap_ms as f64);
        let said = seen.details.entry("plain_qemu_says_downtime_ms".into());
        said.or_default().push(moved.downtime.as_secs_f64() * 1e3);
    }
    Ok(seen)
}

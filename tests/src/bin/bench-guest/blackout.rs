//! Measures migration downtime under Baton and plain QEMU, from the source's pause until the destination runs.
//!
//! The guest also reports the longest gap between its clock readings, which are 10 ms apart. QEMU pauses that clock
//! with the VM, so the gap shows the slowdown around the downtime, and not the downtime itself.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tests::figures::{self, percentile};
use tests::linux::PROMPT;
use tests::pc::Status;
use tests::qemu::QemuVm;

use crate::baton_vm::{BatonVm, Options, VM};
use crate::plain_qemu::{PlainQemu, with_tls};

/// The allowed multiple of QEMU's downtime. Baton's excess is the cost of the claim and the commit.
const ALLOWED: f64 = 1.1;

const CONVERGES_WITHIN: Duration = Duration::from_secs(10);

/// One side's migrations, ms.
#[derive(Default)]
struct Samples {
    blackouts: Vec<f64>,
    gaps: Vec<f64>,
    /// Additional measurements by name.
    details: BTreeMap<String, Vec<f64>>,
}

pub async fn measure(result: &mut figures::Result, migrations: u32) -> anyhow::Result<()> {
    let ours = BatonVm::worker().await?;
    let twin = PlainQemu::of(&ours).await?;
    // A guest that works takes a CPU from the one that is measured, so the other is paused.
    ours.set_paused(true).await?;
    let mut machine = twin.boot(PROMPT).await?;
    let limit_ms = lowest_limit(&mut machine).await?;
    result.add("plain_qemu_downtime_limit_ms", limit_ms.into(), "ms");
    let (mut seen, mut plain) = (Samples::default(), Samples::default());
    for _ in 0..migrations {
        machine.set_paused(true).await?;
        ours.set_paused(false).await?;
        migrate_ours(&ours, &mut seen).await?;
        ours.set_paused(true).await?;
        machine.set_paused(false).await?;
        migrate_plain(&mut machine, limit_ms, &mut plain).await?;
    }
    let ours = seen;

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
    for name in ["guest_longest_gap_ms", "downtime_over_qemu_tuned"] {
        result.add_beside(name, ours_ms, "ms", "QEMU", plain_ms);
    }
    Ok(())
}

/// QEMU's lowest downtime limit with which the guest migrates.
async fn lowest_limit(machine: &mut QemuVm) -> anyhow::Result<u32> {
    for limit_ms in [1, 2, 5, 10, 20, 50] {
        if machine
            .try_migrate(with_tls(limit_ms), CONVERGES_WITHIN)
            .await?
            .is_some()
        {
            return Ok(limit_ms);
        }
    }
    bail!("plain QEMU does not converge")
}

async fn migrate_ours(ours: &BatonVm, seen: &mut Samples) -> anyhow::Result<()> {
    ours.cluster.shell(VM, "worker reset").await?;
    let end = ours.migrate(Options::default(), 0).await?;
    seen.blackouts.push(end.blackout_us as f64 / 1e3);
    seen.gaps.push(ours.cluster.worker(VM).await?.gap_ms as f64);
    for part in end.parts {
        let name = format!("blackout_{}_ms", part.name.replace(' ', "_"));
        let all = seen.details.entry(name).or_default();
        all.push(part.us as f64 / 1e3);
    }
    Ok(())
}

async fn migrate_plain(
    machine: &mut QemuVm,
    limit_ms: u32,
    seen: &mut Samples,
) -> anyhow::Result<()> {
    machine.type_line("worker reset").await?;
    machine.wait_for(PROMPT).await?;
    let moved = machine.migrate(with_tls(limit_ms)).await?;
    machine.type_line("worker status").await?;
    let status = Status::parse(&machine.wait_for(PROMPT).await?).context("no status")?;
    ensure!(status.is_sound(), "under plain QEMU: {status:?}");
    seen.blackouts.push(moved.blackout.as_secs_f64() * 1e3);
    seen.gaps.push(status.gap_ms as f64);
    let output = seen.details.entry("plain_qemu_says_downtime_ms".into());
    output.or_default().push(moved.downtime.as_secs_f64() * 1e3);
    Ok(())
}

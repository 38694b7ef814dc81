//! Measures migration downtime under Baton and plain QEMU, from the timestamp of the source's STOP event to that of the
//! destination's RESUME. Baton's monitors read these timestamps themselves. Both disks are on one nfs-ganesha server.
//!
//! Baton makes QEMU omit its description of the device state. `downtime_excess_same_settings_ms` compares it with a
//! plain QEMU that does so too, which leaves the cost of Baton's control path.
//!
//! The guest also reports the longest gap between its clock readings, which are 10 ms apart. QEMU pauses that clock
//! with the VM, so the gap shows the slowdown around the downtime, and not the downtime itself.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tests::figures::{self, median};
use tests::linux::PROMPT;
use tests::pc::{self, Status};
use tests::qemu::QemuVm;

use super::baton_vm::{BatonVm, Options, VM};
use super::plain_qemu::{PlainQemu, with_tls};

/// `qemu_blackout_excess_ms` is the downtime beyond this multiple of QEMU's.
const ALLOWED: f64 = 1.1;

const CONVERGES_WITHIN: Duration = Duration::from_secs(10);

/// One side's migrations. Times are in milliseconds.
#[derive(Default)]
struct Samples {
    blackouts: Vec<f64>,
    gaps: Vec<f64>,
    rounds: Vec<f64>,
    /// Additional measurements by name.
    details: BTreeMap<String, Vec<f64>>,
}

/// QEMU's NFS driver knows only the standard ports, so this needs its own network namespace.
pub async fn measure(result: &mut figures::Result, migrations: u32) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (mut server, export) = crate::setup::ganesha(folder.path())?;
    server.start()?;
    let ours = BatonVm::start(&pc::worker_image()?, "--memory 256", Some(&server.url())).await?;
    // Baton lists its own export, so the server would cache the new file there before it has its owner.
    let export = export.with_file_name("second");
    let twin = PlainQemu::with_disk(&ours, Some(&export)).await?;
    let ((), mut machine) = tokio::try_join!(ours.wait_for(pc::READY), twin.boot(PROMPT))?;
    // A guest that works takes a CPU from the one that is measured, so the other is paused.
    ours.set_paused(true).await?;
    let limit_ms = lowest_limit(&mut machine).await?;
    result.add("plain_qemu_downtime_limit_ms", limit_ms.into(), "ms");
    let (mut seen, mut plain) = (Samples::default(), Samples::default());
    let mut terse = Samples::default();
    for _ in 0..migrations {
        machine.set_paused(true).await?;
        ours.set_paused(false).await?;
        migrate_ours(&ours, &mut seen).await?;
        ours.set_paused(true).await?;
        machine.set_paused(false).await?;
        for (omits_description, seen) in [(false, &mut plain), (true, &mut terse)] {
            machine.omits_description = omits_description;
            migrate_plain(&mut machine, limit_ms, seen).await?;
        }
    }
    let ours = seen;

    for name in ["qemu_blackout_ms", "downtime_over_qemu_tuned"] {
        result.add_paired(name, &ours.blackouts, "ms", "QEMU", &plain.blackouts);
    }
    for (name, theirs, multiple) in [
        ("downtime_excess_ms", &plain.blackouts, 1.0),
        ("downtime_excess_same_settings_ms", &terse.blackouts, 1.0),
        ("qemu_blackout_excess_ms", &plain.blackouts, ALLOWED),
    ] {
        let excess = |ours_ms: f64, plain_ms: f64| ours_ms - multiple * plain_ms;
        result.add(name, excess(median(&ours.blackouts), median(theirs)), "ms");
        let pairs = ours.blackouts.iter().zip(theirs);
        result.set_spread(pairs.map(|(ours_ms, plain_ms)| excess(*ours_ms, *plain_ms)));
    }
    for (name, all) in ours.details.iter().chain(&plain.details) {
        result.add_rounds(name, all, "ms");
    }
    result.add_rounds("migration_rounds", &ours.rounds, "rounds");
    result.add_paired(
        "guest_longest_gap_ms",
        &ours.gaps,
        "ms",
        "QEMU",
        &plain.gaps,
    );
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
    seen.rounds.push(end.rounds.len() as f64);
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

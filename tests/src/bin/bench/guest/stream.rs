//! The speed and CPU time of the memory transfer on loopback, alternating with QEMU's own TLS: an idle guest with random
//! contents.
//!
//! Both sides are timed from the source's first connection until the guest runs on the destination.

use proto::admin::{HotGuest, Transport};
use tests::figures;
use tests::qemu::{MigrationOptions, MigrationResult};

use super::baton_vm::{BatonVm, FILLED, Options, random_image};
use super::cpu::{self, Run, SHARES};
use super::plain_qemu::{PlainQemu, with_tls};

const MEMORY_MIB: u64 = 1024;
const MEMORY_GIB: f64 = MEMORY_MIB as f64 / 1024.0;
/// The numbers of multifd channels that plain QEMU is tried with.
const MULTIFD: [u32; 3] = [0, 2, 4];

pub async fn measure(
    result: &mut figures::Result,
    rounds: u32,
    downtime_ms: u32,
) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let image = random_image(folder.path(), MEMORY_MIB)?;
    let ours = BatonVm::start(&image, &format!("--memory {MEMORY_MIB}"), None).await?;
    let twin = PlainQemu::of(&ours).await?;
    let ((), mut plain) = tokio::try_join!(ours.wait_for(FILLED), twin.boot(FILLED))?;

    // Allowing post-copy keeps QEMU to one stream, which is then spread over the same channels.
    let one_stream = Options {
        hot_guest: HotGuest::PostCopy,
        ..Options::default()
    };
    let designs = [
        Options::default(),
        one_stream,
        Options::over(Transport::Tcp),
    ];
    let (mut runs, mut theirs) = ([const { Vec::new() }; 3], [const { Vec::new() }; 3]);
    for _ in 0..rounds {
        for (index, multifd) in MULTIFD.into_iter().enumerate() {
            runs[index].push(cpu::migrate(&ours, designs[index], downtime_ms).await?);
            let options = MigrationOptions {
                multifd,
                ..with_tls(downtime_ms)
            };
            cpu::warm_free_memory()?;
            theirs[index].push(plain.migrate(options).await?);
        }
    }
    add_speeds(result, &runs, &theirs);
    add_cpu_times(result, &runs, &theirs);
    let peaks = runs.iter().flatten().map(|run| run.monitor_peak_mib);
    result.add("supervisor_migrating_mib", peaks.fold(0.0, f64::max), "MiB");
    Ok(())
}

fn add_speeds(
    result: &mut figures::Result,
    runs: &[Vec<Run>; 3],
    theirs: &[Vec<MigrationResult>; 3],
) {
    let [default, one_stream, tcp] = &each(runs, |run| MEMORY_GIB * 1e6 / run.end.total_us as f64);
    let theirs = each(theirs, |run| MEMORY_GIB / run.elapsed.as_secs_f64());
    let [.., best] = ranked(&theirs);
    for (name, ours, index) in [
        ("carried_over_qemu_tls_best", default, best),
        ("carried_over_qemu_tls", tcp, 0),
        ("carried_over_qemu_tls_multifd_4", default, 2),
    ] {
        result.add_paired(name, ours, "GiB/s", &peer(index), &theirs[index]);
    }
    result.add_paired(
        "multifd_over_one_stream",
        default,
        "GiB/s",
        "one stream",
        one_stream,
    );
}

fn add_cpu_times(
    result: &mut figures::Result,
    runs: &[Vec<Run>; 3],
    theirs: &[Vec<MigrationResult>; 3],
) {
    let [default, ..] = each(runs, |run| run.cpu_s.iter().sum::<f64>() / MEMORY_GIB);
    let totals = each(theirs, |run| run.cpu_s.iter().sum::<f64>() / MEMORY_GIB);
    let [best, ..] = ranked(&totals);
    result.add_paired(
        "migration_cpu_over_qemu",
        &default,
        "s/GiB",
        &peer(best),
        &totals[best],
    );
    for (index, share) in ["source", "destination"].into_iter().enumerate() {
        let cpu_s = each(theirs, |run| run.cpu_s[index] / MEMORY_GIB);
        result.add_rounds(&format!("cpu_plain_qemu_{share}"), &cpu_s[best], "s/GiB");
    }
    for (design, name) in ["default", "one_stream"].into_iter().enumerate() {
        for (index, share) in SHARES.into_iter().enumerate() {
            let cpu_s = each(runs, |run| run.cpu_s[index] / MEMORY_GIB);
            result.add_rounds(&format!("cpu_{name}_{share}"), &cpu_s[design], "s/GiB");
        }
    }
}

fn peer(index: usize) -> String {
    format!("QEMU, multifd {}", MULTIFD[index])
}

/// Derives one figure from each round of each configuration.
fn each<T>(runs: &[Vec<T>; 3], figure: impl Fn(&T) -> f64) -> [Vec<f64>; 3] {
    runs.each_ref()
        .map(|runs| runs.iter().map(&figure).collect())
}

/// Returns the indexes of the configurations, from the lowest median to the highest.
fn ranked(figures: &[Vec<f64>; 3]) -> [usize; 3] {
    let median = |index: &usize| figures::median(&figures[*index]);
    let mut indexes = [0, 1, 2];
    indexes.sort_by(|one, other| median(one).total_cmp(&median(other)));
    indexes
}

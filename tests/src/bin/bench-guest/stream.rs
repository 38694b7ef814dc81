//! Memory throughput on loopback, alternating with QEMU's own TLS: an idle guest with random contents.

use std::time::Duration;

use proto::admin::{HotGuest, Transport};
use tests::figures::{self, percentile};
use tests::qemu::{MigrationOptions, copied_in};

use crate::baton_vm::{BatonVm, FILLED, Options};
use crate::plain_qemu::{PlainQemu, with_tls};

const MEMORY_MIB: u64 = 1024;
const STAGES: [&str; 4] = [
    "source_qemu",
    "source_monitor",
    "destination_qemu",
    "destination_monitor",
];
const SAMPLE_EVERY: Duration = Duration::from_millis(10);

fn gib_s(took: Duration) -> f64 {
    MEMORY_MIB as f64 / 1024.0 / took.as_secs_f64()
}

/// One of Baton's migrations.
struct Run {
    gib_s: f64,
    /// By [`STAGES`]. The destination's includes starting its processes.
    cpu_s: [f64; 4],
    monitor_peak_mib: f64,
}

async fn run(ours: &BatonVm, how: Options, downtime_ms: u32) -> anyhow::Result<Run> {
    let (qemu, monitor) = (ours.process("qemu").await?, ours.process("vmm").await?);
    let before = [qemu.cpu_s()?, monitor.cpu_s()?];
    let (mut last, mut peak_mib) = (before, 0.0);
    // The source's processes exit after the cutover, so their last sample counts.
    let sample = async {
        while let (Ok(one), Ok(other), Ok(peak)) =
            (qemu.cpu_s(), monitor.cpu_s(), monitor.peak_mib())
        {
            (last, peak_mib) = ([one, other], peak);
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
        std::future::pending().await
    };
    let end = tokio::select! {
        end = ours.migrate(how, downtime_ms) => end?,
        never = sample => never,
    };
    let (qemu, monitor) = (ours.process("qemu").await?, ours.process("vmm").await?);
    Ok(Run {
        gib_s: gib_s(copied_in(&end)),
        cpu_s: [
            last[0] - before[0],
            last[1] - before[1],
            qemu.cpu_s()?,
            monitor.cpu_s()?,
        ],
        monitor_peak_mib: monitor.peak_mib()?.max(peak_mib),
    })
}

pub async fn measure(
    result: &mut figures::Result,
    rounds: u32,
    downtime_ms: u32,
) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let ours = BatonVm::random(folder.path(), MEMORY_MIB).await?;
    let twin = PlainQemu::of(&ours).await?;
    let mut plain = twin.boot(FILLED).await?;

    // Allowing post-copy keeps QEMU to one stream, which is then spread over the same channels.
    let one_stream = Options {
        hot_guest: HotGuest::PostCopy,
        ..Options::default()
    };
    let designs = [
        ("default", Options::default()),
        ("one_stream", one_stream),
        ("tcp", Options::over(Transport::Tcp)),
    ];
    let (mut runs, mut theirs) = ([const { Vec::new() }; 3], [const { Vec::new() }; 3]);
    for _ in 0..rounds {
        for (index, multifd) in [0, 2, 4].into_iter().enumerate() {
            runs[index].push(run(&ours, designs[index].1, downtime_ms).await?);
            let way = MigrationOptions {
                multifd,
                ..with_tls(downtime_ms)
            };
            theirs[index].push(gib_s(plain.migrate(way).await?.total));
        }
    }
    let median = |runs: &[Run], of: &dyn Fn(&Run) -> f64| {
        percentile(&runs.iter().map(of).collect::<Vec<_>>(), 0.5)
    };
    let [default, one_stream, tcp] = runs.each_ref().map(|runs| median(runs, &|run| run.gib_s));
    let [one, two, four] = theirs.map(|all| percentile(&all, 0.5));
    for (name, ours, peer, theirs) in [
        (
            "carried_over_qemu_tls_best",
            default,
            "QEMU",
            one.max(two).max(four),
        ),
        ("carried_over_qemu_tls", tcp, "QEMU", one),
        ("carried_over_qemu_tls_multifd_4", default, "QEMU", four),
        ("multifd_over_one_stream", default, "one stream", one_stream),
    ] {
        result.add_beside(name, ours, "GiB/s", peer, theirs);
    }
    for ((design, _), runs) in designs.iter().zip(&runs).take(2) {
        for (index, stage) in STAGES.iter().enumerate() {
            let cpu_s = median(runs, &|run| run.cpu_s[index]) * 1024.0 / MEMORY_MIB as f64;
            result.add(&format!("cpu_{design}_{stage}"), cpu_s, "s/GiB");
        }
    }
    let peaks = runs.iter().flatten().map(|run| run.monitor_peak_mib);
    result.add("supervisor_migrating_mib", peaks.fold(0.0, f64::max), "MiB");
    Ok(())
}

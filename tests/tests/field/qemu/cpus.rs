//! The CPU that a real guest sees.

use anyhow::ensure;

use super::{VM, boot, cluster, works_on};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_keeps_its_baseline_and_flags_until_it_restarts() -> anyhow::Result<()> {
    if !tests::all_or_skip("a_guest_keeps_its_baseline") {
        return Ok(());
    }
    let cluster = cluster(crate::setup()).await?;
    let baseline =
        |text: &str| format!("cluster set cpu_baseline_intel={text} cpu_baseline_amd={text}");
    cluster.does(&baseline("qemu64,+popcnt,+aes")).await?;
    boot(
        &cluster,
        "--firmware bios --memory 256MiB --nested --cpu-flags -aes,+SSE4_1",
    )
    .await?;
    let flags = cluster.shell(VM, "grep -m1 ^flags /proc/cpuinfo").await?;
    let has = |flag| flags.split_whitespace().any(|word| word == flag);
    ensure!(
        has("popcnt") && has("sse4_1") && (has("svm") || has("vmx")),
        "{flags}"
    );
    ensure!(!has("aes") && !has("avx"), "{flags}");

    // The monitors refuse a destination whose `-cpu` differs.
    cluster.does(&baseline("auto")).await?;
    cluster
        .does("vm set pc --cpu-flags= --nested=false")
        .await?;
    cluster.does("migrate pc --to n2").await?;
    works_on(&cluster, 1).await?;
    ensure!(cluster.vm(VM).await?.qemu_cpu == "qemu64-v1");

    for (command, words) in [
        ("vm set pc --cpu-flags=-avx3", "unknown CPU feature avx3"),
        ("vm set pc --cpu-flags=+invtsc", "cannot provide invtsc"),
        (&baseline("Z80"), "cannot provide Z80"),
        ("cpu --with /dev/null", "new host 1 is invalid"),
    ] {
        let refused = cluster
            .ctl(&command.split(' ').collect::<Vec<_>>())
            .await?
            .err;
        ensure!(refused.contains(words), "{command}: {refused}");
    }
    Ok(())
}

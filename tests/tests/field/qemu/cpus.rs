//! The CPU that a real guest sees.

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::cluster::{Leases, Setup, TestCluster};

use super::{VM, boot, cluster, wait_working};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guest_keeps_its_cpu_until_restart() -> anyhow::Result<()> {
    if !tests::all_or_skip("guest_keeps_its_cpu_until_restart") {
        return Ok(());
    }
    let cluster = cluster(Setup::nodes(2)).await?;
    let is_amd = cluster.does("cpu").await?.contains("cpu_baseline_amd");
    let (vendor, other) = if is_amd {
        ("amd", "intel")
    } else {
        ("intel", "amd")
    };
    let baseline = |text: &str| format!("cluster set cpu_baseline_{vendor}={text}");
    cluster
        .refuses(
            &format!("cluster set cpu_baseline_{other}=qemu64"),
            "no node",
        )
        .await?;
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
    wait_working(&cluster, 1).await?;
    ensure!(cluster.vm(VM).await?.qemu_cpu == "qemu64-v1");

    for (command, words) in [
        ("vm set pc --cpu-flags=-avx3", "unknown CPU feature avx3"),
        ("vm set pc --cpu-flags=+invtsc", "cannot provide invtsc"),
        (&baseline("Z80"), "cannot provide Z80"),
        ("cpu --with /dev/null", "new host 1 (/dev/null) is invalid"),
    ] {
        cluster.refuses(command, words).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_that_loses_kvm_loses_its_vm() -> anyhow::Result<()> {
    if !tests::all_or_skip("reboots_without_kvm") || !tests::kvm_or_skip("reboots_without_kvm") {
        return Ok(());
    }
    let accelerator = |name: &str| [("BATON_QEMU_ACCEL".to_owned(), name.to_owned())];
    let mut setup = Setup::new(2, Leases::Short);
    setup.environment.extend(accelerator("kvm"));
    let mut cluster = TestCluster::start(setup).await?;
    // The scheduler prefers the emptier node.
    for (vm, node) in [("other", "n1"), (VM, "n2")] {
        let hardware = "--firmware bios --memory 64 --disk vol-a:1MiB";
        cluster
            .does(&format!("vm create {vm} {hardware} --on {node}"))
            .await?;
    }
    cluster.local.kill_node(1);
    cluster.local.plan.environment.extend(accelerator("tcg"));
    let _boot_id = change_boot_id()?;
    cluster.local.start_node(1)?;
    let has_moved = async || Ok((cluster.vm(VM).await?.node == "n1").then_some(()));
    wait_until("the failover", has_moved).await?;
    let has_alert = async || Ok(cluster.does("status").await?.find("n2 does not use KVM"));
    wait_until("the alert", has_alert).await?;
    cluster
        .refuses("migrate other --to n2", "does not use KVM")
        .await
}

/// Shows a new boot ID to the processes that this thread starts. A node recognizes a reboot by that ID.
fn change_boot_id() -> anyhow::Result<tempfile::NamedTempFile> {
    use nix::mount::{MsFlags, mount};
    const NONE: Option<&str> = None;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "00000000-0000-4000-8000-000000000001\n")?;
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    let target = "/proc/sys/kernel/random/boot_id";
    mount(Some(file.path()), target, NONE, MsFlags::MS_BIND, NONE)?;
    Ok(file)
}

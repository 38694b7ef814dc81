//! Adds vCPUs and memory to a running Linux guest, and checks its topology, huge pages, CPU weight and overcommit.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::pair::Pair;
use tests::pc::worker_or_skip;

use super::{VM, boot, cluster, fail_over, guest_finds, wait_working};

const GROWABLE: &str = "--firmware bios --memory 256 --max-cpu 4 --max-memory 8GiB";
/// Does the work of a distribution's udev rules.
const BRING_ONLINE: &str = "cd /sys/devices/system; for f in cpu/cpu*/online memory/memory*/online; do grep -q 0 $f && echo 1 >$f; done; true";

/// Waits until the guest runs on these vCPUs, and has this memory online.
async fn guest_has(cluster: &TestCluster, vcpus: u32, memory_mib: u64) -> anyhow::Result<()> {
    let blocks = memory_mib / 128;
    let count = format!(
        "[ $(grep -c ^processor /proc/cpuinfo) = {vcpus} -a $(cat /sys/devices/system/memory/memory*/online | grep -c 1) = {blocks} ]"
    );
    let has = async || {
        cluster.shell(VM, BRING_ONLINE).await?;
        cluster.shell(VM, &count).await.map(Some)
    };
    wait_until(&count, has).await.map(drop)
}

/// Reads a setting of the monitor's control group, by its names in cgroup v1 and v2. `None` if it has no such group.
async fn limit(
    cluster: &TestCluster,
    controller: &str,
    [v1, v2]: [&str; 2],
) -> anyhow::Result<Option<u64>> {
    let pid = cluster.vm(VM).await?.monitor_pid;
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let read = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let file = match controllers {
            "" => format!("/sys/fs/cgroup{path}/{v2}"),
            _ => format!("/sys/fs/cgroup/{controller}{path}/{v1}"),
        };
        std::fs::read_to_string(file).ok()?.trim().parse().ok()
    };
    Ok(groups
        .lines()
        .filter(|line| line.contains("/baton/"))
        .find_map(read))
}

async fn limits(cluster: &TestCluster) -> anyhow::Result<Option<(u64, u64)>> {
    let weight = limit(cluster, "cpu", ["cpu.shares", "cpu.weight"]).await?;
    let memory = limit(cluster, "memory", ["memory.limit_in_bytes", "memory.max"]).await?;
    Ok(weight.zip(memory))
}

/// Returns a command that applies the VM's own definition with another size.
async fn apply_command(
    cluster: &TestCluster,
    folder: &std::path::Path,
    memory_mib: u64,
) -> anyhow::Result<String> {
    let mut spec = cluster.vm(VM).await?.spec.context("a spec")?;
    spec.memory_mib = memory_mib;
    let file = folder.join("vm.json");
    std::fs::write(
        &file,
        serde_json::json!({"name": VM, "spec": spec}).to_string(),
    )?;
    Ok(format!("vm apply -f {}", file.display()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn grown_vm_migrates_with_its_limits() -> anyhow::Result<()> {
    if !worker_or_skip("grown_vm_migrates_with_its_limits") {
        return Ok(());
    }
    let setup = Setup {
        relay: true,
        ..Setup::new(2, Leases::Long)
    };
    let (cluster, folder) = (cluster(setup).await?, tempfile::tempdir()?);
    boot(&cluster, &format!("{GROWABLE} --numa-nodes 2 --tag team")).await?;
    let before = limits(&cluster).await?;
    cluster
        .does("vm set pc --cpu 3 --memory 384 --cpu-weight 200")
        .await?;
    cluster
        .does(&apply_command(&cluster, folder.path(), 512).await?)
        .await?;
    guest_has(&cluster, 3, 512).await?;
    guest_finds(&cluster, "grep -x 2 /sys/devices/system/node/node1/cpulist").await?;
    guest_finds(
        &cluster,
        "grep -x 1 /sys/devices/system/cpu/cpu2/topology/physical_package_id",
    )
    .await?;
    let expected = before.map(|(weight, bytes)| (weight * 6, bytes + (256 << 20)));
    if expected.is_none() {
        host_util::skip!("cgroups", "monitors have no control groups on this host");
    }
    ensure!(limits(&cluster).await? == expected);

    cluster.refuses("vm set pc --cpu 5", "maximum of 4").await?;
    cluster
        .refuses("vm set pc --memory 600", "multiple of 128 MiB")
        .await?;
    cluster.does("quota set team --max-memory 640").await?;
    cluster.refuses("vm set pc --memory 768", "quota").await?;

    cluster.does("vm migrate pc --to n2").await?;
    wait_working(&cluster, 1).await?;
    guest_has(&cluster, 3, 512).await?;
    ensure!(limits(&cluster).await? == expected);
    ensure!(cluster.vm(VM).await?.next.is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn vm_with_every_slot_used_migrates_resumes_and_fails_over() -> anyhow::Result<()> {
    if !worker_or_skip("vm_with_every_slot_used_migrates_resumes_and_fails_over") {
        return Ok(());
    }
    const FULL_MIB: u64 = 256 + 48 * 128;
    let setup = Setup {
        relay: true,
        memory_mib: 8_192,
        ..Setup::new(3, Leases::Short)
    };
    let mut cluster = cluster(setup).await?;
    boot(&cluster, GROWABLE).await?;
    cluster.does("vm set pc --cpu 2 --memory 384").await?;
    guest_has(&cluster, 2, 384).await?;

    cluster.does("vm snapshot create pc grown --memory").await?;
    cluster.does("vm stop pc --force").await?;
    cluster.does("vm snapshot revert pc grown --yes").await?;
    cluster.does("vm start pc --on n1").await?;
    wait_working(&cluster, 1).await?;
    guest_has(&cluster, 2, 384).await?;
    cluster.does("vm snapshot delete pc grown --yes").await?;

    for memory_mib in (512..=FULL_MIB).step_by(128) {
        cluster
            .does(&format!("vm set pc --memory {memory_mib}"))
            .await?;
        // The guest needs online memory for the page structures of more.
        cluster.shell(VM, BRING_ONLINE).await?;
    }
    guest_has(&cluster, 2, FULL_MIB).await?;
    cluster
        .refuses("vm set pc --memory 7GiB", "48 memory slots")
        .await?;
    // Without KVM, the guest is paused for the whole copy.
    cluster.does("vm set pc --downtime-max-ms 30000").await?;
    for (to, transport) in [("n2", "tcp"), ("n3", "compression"), ("n1", "multichannel")] {
        cluster
            .does(&format!("vm migrate pc --to {to} --transport {transport}"))
            .await?;
        wait_working(&cluster, 1).await?;
    }
    fail_over(&mut cluster).await?;
    cluster.does("vm set pc --memory 7GiB").await?;
    guest_has(&cluster, 2, 7_168).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn grown_vm_uses_post_copy_and_reboots() -> anyhow::Result<()> {
    if !worker_or_skip("grown_vm_uses_post_copy_and_reboots") {
        return Ok(());
    }
    let cluster = cluster(Setup {
        relay: true,
        ..Setup::new(3, Leases::Long)
    })
    .await?;
    boot(&cluster, &GROWABLE.replace("bios", "uefi")).await?;
    // Without KVM, added memory would make the migration pause the guest instead.
    cluster.does("vm set pc --cpu 2").await?;
    guest_has(&cluster, 2, 256).await?;
    cluster.shell(VM, "worker pause 2").await?;
    let id = super::migration::begin_post_copy(&cluster, "n2").await?;
    let is_whole = async || {
        let events = cluster.events().await?;
        Ok(events
            .iter()
            .any(|it| it.kind == "migration.memory-whole")
            .then_some(()))
    };
    wait_until(&format!("the end of post-copy in {id}"), is_whole).await?;
    wait_working(&cluster, 1).await?;
    cluster.shell(VM, "worker pause 50").await?;
    cluster.does("vm set pc --memory 640").await?;
    guest_has(&cluster, 2, 640).await?;

    cluster.does("vm reset pc").await?;
    wait_working(&cluster, 2).await?;
    guest_has(&cluster, 2, 640).await?;
    cluster.does("vm migrate pc --to n3").await?;
    wait_working(&cluster, 2).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn grown_vm_moves_between_clusters() -> anyhow::Result<()> {
    if !worker_or_skip("grown_vm_moves_between_clusters") {
        return Ok(());
    }
    let pair = Pair::start(Setup::new(1, Leases::Long), "").await?;
    let outcome = async {
        pair.0[0].import_worker().await?;
        boot(&pair.0[0], GROWABLE).await?;
        for (from, vcpus, memory_mib) in [(0, 2, 384), (1, 3, 512)] {
            pair.0[from]
                .does(&format!("vm set pc --cpu {vcpus} --memory {memory_mib}"))
                .await?;
            pair.send(from, VM, "--with-storage").await?;
            wait_working(&pair.0[1 - from], 1).await?;
            guest_has(&pair.0[1 - from], vcpus, memory_mib).await?;
        }
        Ok(())
    };
    let outcome = outcome.await;
    pair.finish(outcome)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn failover_reserve_and_memory_pressure_stop_growth() -> anyhow::Result<()> {
    if !worker_or_skip("failover_reserve_and_memory_pressure_stop_growth") {
        return Ok(());
    }
    let setup = Setup {
        relay: true,
        memory_mib: 1_024,
        ..Setup::new(2, Leases::Short)
    };
    let (cluster, folder) = (cluster(setup).await?, tempfile::tempdir()?);
    boot(&cluster, GROWABLE).await?;
    cluster
        .create_on(
            &TestVm {
                memory_mib: 512,
                ..TestVm::small("other")
            },
            Some("n2"),
        )
        .await?;
    cluster
        .refuses("vm set pc --memory 1024", "no node has capacity")
        .await?;
    cluster.does("cluster set admission_policy=enforce").await?;
    let apply = apply_command(&cluster, folder.path(), 512).await?;
    for command in ["vm set pc --memory 512", &apply] {
        cluster
            .refuses(command, "could not restart all VMs")
            .await?;
    }
    cluster
        .does("cluster set memory_overcommit_percent=200")
        .await?;
    cluster.does(&apply).await?;
    guest_has(&cluster, 1, 512).await?;

    // The reserve leaves less than the guest really uses.
    cluster
        .does("cluster set admission_policy=off memory_reserve_mib=960")
        .await?;
    let is_raised = async || {
        let status = cluster.does("cluster status -o json").await?;
        Ok(status.contains("memory-pressure").then_some(()))
    };
    wait_until("the alert", is_raised).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn vm_in_huge_pages_grows_and_migrates() -> anyhow::Result<()> {
    let count = |file: &str| {
        let text =
            std::fs::read_to_string(format!("/sys/kernel/mm/hugepages/hugepages-2048kB/{file}"));
        text.ok()
            .and_then(|text| text.trim().parse::<u64>().ok())
            .unwrap_or(0)
    };
    let available_mib = || 2 * count("free_hugepages").saturating_sub(count("resv_hugepages"));
    let before_mib = available_mib();
    if before_mib < 768 {
        host_util::skip!(
            "huge pages",
            "this host has fewer than 384 free pages of 2 MiB"
        );
        return Ok(());
    }
    if !worker_or_skip("vm_in_huge_pages_grows_and_migrates") {
        return Ok(());
    }
    let cluster = cluster(Setup {
        relay: true,
        ..Setup::new(3, Leases::Long)
    })
    .await?;
    boot(&cluster, &format!("{GROWABLE} --huge-pages 2MiB")).await?;
    cluster.does("vm set pc --memory 384").await?;
    guest_has(&cluster, 1, 384).await?;
    ensure!(available_mib() == before_mib - 384);
    cluster.does("vm migrate pc --to n2").await?;
    wait_working(&cluster, 1).await?;
    let nodes = cluster.nodes().await?;
    let committed: Vec<_> = nodes
        .iter()
        .map(|node| node.huge_pages[0].committed_mib)
        .collect();
    ensure!(committed == [0, 384, 0], "{nodes:?}");
    cluster
        .refuses("vm set pc --memory 8GiB", "huge pages")
        .await
}

//! A guest with disk and network load survives migrations, a drain, an abort, a freeze and a lost storage path.

use anyhow::{Context, ensure};
use host_util::testing::{by_tier, wait_until};
use proto::admin::MigrationState;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::counter::children;
use tests::lab;
use tests::pc::{ADDRESS, worker_or_skip};

use super::{VM, boot, cluster, guest_finds, wait_working};
use crate::redirection::wait_events;

const PING: &str = "ping -c 1 -W 1 10.77.0.1";

#[test]
#[ignore = "long tier: .ci/long qemu"]
fn loaded_guest_survives_disruptions() -> anyhow::Result<()> {
    if !tests::all_or_skip("qemu_under_load") || !worker_or_skip("qemu_under_load") {
        return Ok(());
    }
    // Must precede the runtime, because threads inherit their creator's network namespace.
    lab::enter()?;
    tokio::runtime::Runtime::new()?.block_on(scenario())
}

async fn scenario() -> anyhow::Result<()> {
    let cluster = cluster(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    cluster
        .does("network add prod --bridge lan-n1 --on n2=lan-n2 --on n3=lan-n3")
        .await?;
    boot(
        &cluster,
        "--firmware bios --memory 256 --cpu 2 --nic prod --nic prod,model=e1000e",
    )
    .await?;
    // Feature bits 0, 11 and 22: checksum offload, segmentation offload and multiqueue.
    let features = cluster
        .shell(VM, "cat /sys/class/net/eth0/device/features")
        .await?;
    ensure!(
        [0, 11, 22]
            .iter()
            .all(|bit| features.as_bytes()[*bit] == b'1'),
        "{features}"
    );
    let load = "worker pause 10; ip addr add 10.77.0.2/24 dev eth0; ping -i 0.05 10.77.0.1 >/dev/null 2>&1 &";
    cluster.shell(VM, load).await?;
    for round in 0..by_tier(1, 50) {
        let to = lab::next_node(&cluster, VM, round).await?;
        cluster.does(&format!("vm migrate pc --to {to}")).await?;
        wait_working(&cluster, 1).await?;
        guest_finds(&cluster, PING).await?;
    }
    let host = cluster.vm(VM).await?.node;
    cluster.does(&format!("drain {host}")).await?;
    check_silence_until_abort(&cluster, &host).await?;
    let reported_address = async || {
        Ok(cluster
            .does("vm show pc")
            .await?
            .contains(ADDRESS)
            .then_some(()))
    };
    wait_until("its agent's word of its address", reported_address).await?;
    freezes_and_has_its_clock_set(&cluster).await?;

    let host = cluster.vm(VM).await?.node;
    cluster.cut(&host, "nfs");
    wait_events(&cluster, "volume.redirected", 1).await?;
    wait_working(&cluster, 1).await?;
    cluster.relay.heal_all();

    let (folder, host) = (tempfile::tempdir()?, cluster.wait_running(VM).await?.node);
    cluster
        .does(&format!(
            "volume add local dir:{} --nodes {host}",
            folder.path().display()
        ))
        .await?;
    let qemu = children(&cluster, &host, "qemu")?;
    cluster.does("vm move-storage pc --to-volume local").await?;
    wait_working(&cluster, 1).await?;
    ensure!(children(&cluster, &host, "qemu")? == qemu, "a second QEMU");
    cluster.does("vm set pc --add-disk local:1MiB").await?;
    guest_finds(&cluster, "echo x | dd of=/dev/vdb conv=fsync").await?;
    guest_finds(&cluster, PING).await.map(drop)
}

/// Returns the number of frames that the guest has sent, and the time of its last disk write.
fn effects(cluster: &TestCluster) -> anyhow::Result<(u64, std::time::SystemTime)> {
    let (taps, counts) = (
        lab::taps()?,
        std::fs::read_to_string("/proc/thread-self/net/dev")?,
    );
    let frames = counts.lines().filter_map(|line| {
        let (name, numbers) = line.trim().split_once(':')?;
        taps.iter().find(|(tap, _)| tap == name)?;
        numbers.split_whitespace().nth(1)?.parse::<u64>().ok()
    });
    let written = crate::files(cluster)?
        .into_iter()
        .filter_map(|file| file.metadata().ok()?.modified().ok());
    Ok((frames.sum(), written.max().context("a disk")?))
}

/// Checks that the guest neither sends nor writes. The wait spans dozens of both, and lets its clock fall behind.
async fn has_no_effect(cluster: &TestCluster) -> anyhow::Result<()> {
    let before = effects(cluster)?;
    tokio::time::sleep(std::time::Duration::from_millis(1_500)).await;
    let after = effects(cluster)?;
    ensure!(
        before.0 > 0 && after == before,
        "{before:?}, then {after:?}"
    );
    Ok(())
}

async fn check_silence_until_abort(cluster: &TestCluster, drained: &str) -> anyhow::Result<()> {
    guest_finds(cluster, PING).await?;
    let before = cluster.vm(VM).await?;
    let mut nodes = cluster.local.nodes.iter();
    let to = nodes
        .find(|it| it.name != drained && it.name != before.node)
        .context("a third node")?;
    cluster.arm(&to.name, "agent.before_cutover=hold")?;
    let id = cluster.begin_migration(VM, &to.name).await?;
    cluster.wait_held(&to.name, 1).await?;
    has_no_effect(cluster).await?;
    cluster.does(&format!("migration cancel {id}")).await?;
    cluster.arm(&to.name, "")?;
    ensure!(cluster.wait_migration(&id).await?.state() == MigrationState::Aborted);
    wait_working(cluster, 1).await?;
    let after = cluster.vm(VM).await?;
    ensure!(
        after.node == before.node && after.token > before.token,
        "{after:?}"
    );
    Ok(())
}

async fn freezes_and_has_its_clock_set(cluster: &TestCluster) -> anyhow::Result<()> {
    cluster.shell(VM, "date -s 2001-01-01").await?;
    let host = cluster.vm(VM).await?.node;
    // The host withdraws the storage lease while it still has its own.
    cluster.turn_off_storage_leases(&host).await?;
    // Without a quorum, the VM cannot fail over.
    for node in ["n1", "n2"] {
        cluster.isolate(node, false);
    }
    cluster.wait_frozen(VM, &host).await?;
    let qemu = children(cluster, &host, "qemu")?[0];
    ensure!(std::fs::read_to_string(format!("/proc/{qemu}/status"))?.contains("T (stopped)"));
    has_no_effect(cluster).await?;
    cluster.relay.heal_all();
    guest_finds(cluster, "[ $(date +%Y) != 2001 ]").await?;
    wait_working(cluster, 1).await.map(drop)
}

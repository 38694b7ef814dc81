//! The migration options with a Linux guest on QEMU: transports, link failures, reboots, throttling and post-copy.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::{MigrationState, MigrationView, Transport, VmState};
use tests::cluster::{Leases, Setup, TestCluster};
use tests::counter;
use tests::loopback::Contents;
use tests::pc::worker_or_skip;
use tests::writer::{Hypervisor, Writer};

use super::{VM, boot, cluster, wait_working};

const MIB: u64 = 1 << 20;

async fn booted(test: &str) -> anyhow::Result<Option<TestCluster>> {
    if !tests::all_or_skip(test) || !worker_or_skip(test) {
        return Ok(None);
    }
    let cluster = cluster(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    boot(&cluster, "--firmware bios --memory 256").await?;
    Ok(Some(cluster))
}

/// Starts a migration, and returns its ID.
async fn begin(cluster: &TestCluster, options: &str) -> anyhow::Result<String> {
    let line = format!("-o json --no-wait vm migrate {VM} {options}");
    let reply: serde_json::Value = serde_json::from_str(&cluster.does(line.trim()).await?)?;
    let id = reply["id"].as_str().or(reply["migration"]["id"].as_str());
    Ok(id.with_context(|| format!("no ID in {reply}"))?.to_owned())
}

async fn reached(
    cluster: &TestCluster,
    id: &str,
    what: &str,
    holds: impl Fn(&MigrationView) -> bool,
) -> anyhow::Result<MigrationView> {
    let line = format!("-o json migration show {id}");
    let look = async || {
        let view: MigrationView = serde_json::from_str(&cluster.does(&line).await?)?;
        Ok(Some(view).filter(|view| holds(view) || view.state() == MigrationState::Aborted))
    };
    let view = wait_until(what, look).await?;
    ensure!(holds(&view), "aborted before {what}: {}", view.reason);
    Ok(view)
}

async fn finished(cluster: &TestCluster, id: &str) -> anyhow::Result<MigrationView> {
    reached(cluster, id, "the summary", |view| view.measured).await
}

async fn migrate(cluster: &TestCluster, options: &str) -> anyhow::Result<MigrationView> {
    let view = finished(cluster, &begin(cluster, options).await?).await?;
    wait_working(cluster, 1).await?;
    Ok(view)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn each_transport_is_applied_and_reported() -> anyhow::Result<()> {
    let Some(cluster) = booted("qemu_transports").await? else {
        return Ok(());
    };
    let plain = migrate(&cluster, "--transport tcp").await?;
    let compressed = migrate(&cluster, "--bandwidth 15MiB").await?;
    ensure!(
        plain.transport() == Transport::Tcp && compressed.transport() == Transport::Compression
    );
    let [plain, compressed] = [plain, compressed].map(|view| view.rounds[0].bytes);
    ensure!(compressed < plain * 3 / 4, "{compressed} of {plain} bytes");

    // The guest reports the pages that it frees, and they are sent without contents.
    let fill = "yes | head -c 64000000 >/run/filled";
    cluster.shell(VM, fill).await?;
    let filled = migrate(&cluster, "--transport multichannel --channels 16").await?;
    ensure!(filled.transport() == Transport::Multichannel);
    let resident = async || qemu_resident_bytes(&cluster).await;
    let before = resident().await?;
    cluster.shell(VM, "rm /run/filled").await?;
    let has_shrunk = async || Ok((resident().await? + 40 * MIB < before).then_some(()));
    wait_until("the report of free pages", has_shrunk).await?;
    // These nodes have no RDMA device.
    let freed = migrate(&cluster, "--transport rdma").await?;
    ensure!(freed.transport() == Transport::Multichannel);
    let gained = (freed.rounds[0].zero_pages).saturating_sub(filled.rounds[0].zero_pages);
    ensure!(gained * 4_096 > 32 * MIB, "{gained} more zero pages");
    Ok(())
}

async fn qemu_resident_bytes(cluster: &TestCluster) -> anyhow::Result<u64> {
    let node = cluster.vm(VM).await?.node;
    let qemus = tests::counter::children(cluster, &node, "qemu")?;
    let counts = std::fs::read_to_string(format!("/proc/{}/statm", qemus.last().context("QEMU")?))?;
    Ok(counts.split(' ').nth(1).context("statm")?.parse::<u64>()? * 4_096)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn migration_survives_link_failure_and_reboot() -> anyhow::Result<()> {
    let Some(cluster) = booted("qemu_link_failure").await? else {
        return Ok(());
    };
    let id = begin(&cluster, "--to n2 --bandwidth 1MiB").await?;
    reached(&cluster, &id, "the copy", |view| view.sent_bytes > MIB).await?;
    // Stopping the destination's monitor silences only the migration's connections.
    let folder = &cluster.local.nodes[cluster.local.index_of("n2")?].folder;
    let destination = *crate::migrations::monitors(folder)
        .last()
        .context("a monitor")?;
    kill(destination, Signal::SIGSTOP)?;
    reached(&cluster, &id, "the loss of the link", |view| view.link_away).await?;
    wait_working(&cluster, 1).await?;
    kill(destination, Signal::SIGCONT)?;
    reached(&cluster, &id, "the reconnection", |view| !view.link_away).await?;
    cluster.shell_last(VM, "reboot -f").await?;
    wait_working(&cluster, 2).await?;
    // On a slow host, the copy can end before the guest has booted.
    let raised = cluster
        .ctl(&["migration", "limit", &id, "--bandwidth", "1GiB"])
        .await?;
    ensure!(
        raised.code == 0 || raised.err.contains("is complete"),
        "{raised:?}"
    );
    let view = finished(&cluster, &id).await?;
    ensure!(
        view.why_stopped_copying.contains("connection was lost"),
        "{view:?}"
    );
    wait_working(&cluster, 2).await.map(drop)
}

/// Starts a migration that does not converge. Its second round, and any post-copy, take seconds.
pub(super) async fn begin_post_copy(cluster: &TestCluster, to: &str) -> anyhow::Result<String> {
    let options = "--transport tcp --convergence post-copy --downtime-max-ms 50 --bandwidth 25MiB";
    let id = begin(cluster, &format!("--to {to} {options}")).await?;
    let is_nearly_copied = |view: &MigrationView| view.sent_bytes > 40 * MIB;
    reached(cluster, &id, "most of the first round", is_nearly_copied).await?;
    cluster
        .does(&format!("migration limit {id} --bandwidth 6MiB"))
        .await?;
    Ok(id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long qemu"]
async fn post_copy_survives_abort_and_hung_source() -> anyhow::Result<()> {
    if !std::path::Path::new("/dev/userfaultfd").exists() {
        host_util::skip!("qemu_post_copy", "this kernel has no /dev/userfaultfd");
        return Ok(());
    }
    let Some(cluster) = booted("qemu_post_copy").await? else {
        return Ok(());
    };
    cluster.shell(VM, "worker pause 2").await?;

    // The source's QEMU is in post-copy when the cutover fails.
    cluster.arm("n3", "sink.before_complete=hold")?;
    let id = begin_post_copy(&cluster, "n3").await?;
    let is_aborted = |view: &MigrationView| view.state() == MigrationState::Aborted;
    let token = cluster.vm(VM).await?.token;
    reached(&cluster, &id, "the abort", is_aborted).await?;
    wait_working(&cluster, 1).await?;
    let vm = cluster.vm(VM).await?;
    ensure!(vm.node == "n1" && vm.token > token, "{vm:?}");

    // Holding the cutover would let the memory arrive first, so the source is stopped as soon as it has committed.
    let source = Pid::from_raw(vm.monitor_pid.try_into()?);
    let id = begin_post_copy(&cluster, "n2").await?;
    let has_moved = async || Ok((cluster.vm(VM).await?.node == "n2").then_some(()));
    wait_until("the cutover", has_moved).await?;
    let events = async |kind: &str| {
        let events = cluster.events().await?;
        Ok::<_, anyhow::Error>(events.iter().any(|event| event.kind == kind))
    };
    // On a busy host, post-copy may already be over.
    if kill(source, Signal::SIGSTOP).is_ok() {
        let waits = async || {
            let is_frozen = cluster.vm(VM).await?.state() == VmState::Frozen;
            Ok((is_frozen || events("migration.memory-whole").await?).then_some(is_frozen))
        };
        let was_frozen = wait_until("a frozen VM", waits).await?;
        println!("frozen during post-copy: {was_frozen}");
        let _ = kill(source, Signal::SIGCONT);
    }
    let is_whole = async || Ok(events("migration.memory-whole").await?.then_some(()));
    wait_until("the end of post-copy", is_whole).await?;
    wait_working(&cluster, 1).await?;
    let view = finished(&cluster, &id).await?;
    ensure!(
        view.why_stopped_copying.starts_with("post-copy"),
        "{view:?}"
    );

    // The same QEMU can then be a source, and post-copy that is allowed but not needed changes nothing.
    cluster.shell(VM, "worker pause 50").await?;
    let view = migrate(&cluster, "--to n1 --convergence post-copy").await?;
    ensure!(!view.why_stopped_copying.contains("post-copy"), "{view:?}");
    Ok(())
}

/// Boots a guest that fills its memory and keeps rewriting part of it.
async fn writing(writer: Writer) -> anyhow::Result<TestCluster> {
    let (cluster, folder) = (
        cluster(Setup {
            relay: true,
            ..Setup::new(3, Leases::Short)
        })
        .await?,
        tempfile::tempdir()?,
    );
    let image = writer.build(folder.path(), Hypervisor::Qemu)?;
    std::fs::File::options()
        .write(true)
        .open(&image)?
        .set_len(2 * MIB)?;
    cluster
        .does(&format!("image import {} --name writer", image.display()))
        .await?;
    let (memory, disk) = (writer.memory_mib, "vol-a:2MiB:writer");
    cluster
        .does(&format!(
            "vm create {VM} --firmware bios --memory {memory} --disk {disk}"
        ))
        .await?;
    cluster.terminal(VM).await?.wait_for("R").await?;
    Ok(cluster)
}

#[ignore = "takes minutes: .ci/long qemu"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_guest_converges_beyond_the_timeout() -> anyhow::Result<()> {
    // A pass takes 110 s, as 256 GiB do at 20 Gbit/s. The next ones take more than 150 s together.
    let writer = Writer {
        memory_mib: 360,
        contents: Some(Contents::Random),
        dirty_mib_s: 2,
        working_set_mib: 320,
    };
    let cluster = writing(writer).await?;
    cluster.does("cluster set migration_timeout_s=20").await?;
    let id = begin(&cluster, "--bandwidth 3MiB").await?;
    for round in 2..=5 {
        for half in [false, true] {
            let has_advanced = |view: &MigrationView| {
                let total = view
                    .rounds
                    .last()
                    .map_or(view.memory_total_bytes, |it| it.dirty_pages_after * 4_096);
                // Nothing remains before the first report either.
                view.round >= round || (!half && (1..total / 2).contains(&view.remaining_bytes))
            };
            reached(&cluster, &id, "the next round", has_advanced).await?;
        }
    }
    let view = finished(&cluster, &id).await?;
    ensure!(view.rounds[1].duration_us > 40_000_000, "{view:?}");
    Ok(())
}

#[ignore = "takes a minute: .ci/long qemu"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_guest_migrates_only_with_throttling() -> anyhow::Result<()> {
    let Some(cluster) = booted("qemu_throttling").await? else {
        return Ok(());
    };
    cluster.shell(VM, "worker pause 5").await?;
    // Even a guest that is short of CPU time dirties memory faster than this.
    let options = "--transport tcp --bandwidth 8MiB --downtime-max-ms 300";
    let id = begin(&cluster, &format!("{options} --convergence leave")).await?;
    let view = cluster.wait_migration(&id).await?;
    ensure!(view.reason.contains("does not converge"), "{view:?}");
    let view = migrate(&cluster, options).await?;
    ensure!(view.why_stopped_copying.contains("throttled"), "{view:?}");
    Ok(())
}

#[ignore = "migrates 30 times: .ci/long qemu"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_that_reboots_at_the_switchover_is_not_restarted() -> anyhow::Result<()> {
    if !tests::all_or_skip("reboots_at_the_switchover") {
        return Ok(());
    }
    let (cluster, folder) = (
        TestCluster::start(Setup::new(3, Leases::Short)).await?,
        tempfile::tempdir()?,
    );
    let (once, often) = ("cmp dword ptr [0x8000], 20", "test dword ptr [0x8000], 15");
    let source = include_str!("../../../src/counter.s").replace(once, often);
    let image = counter::boot_disk(folder.path(), &source)?;
    cluster
        .does(&format!("image import {} --volume vol-a", image.display()))
        .await?;
    cluster
        .does("vm create pc --firmware bios --memory 64 --disk vol-a:1MiB:counter")
        .await?;
    for _ in 0..30 {
        let is_on_first = cluster.wait_running(VM).await?.node == "n1";
        let id = cluster
            .begin_migration(VM, if is_on_first { "n2" } else { "n1" })
            .await?;
        // A reboot at the switchover aborts the migration.
        cluster.wait_migration(&id).await?;
        let events = cluster.does("events").await?;
        ensure!(!events.contains("restarts for a reboot"), "{events}");
    }
    let counted = counter::counted(&cluster, VM).await?;
    ensure!(counted.boots > 2, "{counted:?}");
    counter::counts_beyond(&cluster, VM, counted.number)
        .await
        .map(drop)
}

//! Storage outages, full volumes, and the disk files of deleted VMs.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use host_util::guests::in_user_mode;
use host_util::testing::{by_tier, wait_until};
use nix::sys::signal::Signal;
use proto::admin::{MigrationState, VmListRequest};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::{Gigabit, SmallTmpfs, alert, alerts, check_disk, files, signal_nfs, status};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn deletion_outlasts_an_outage_or_keeps_disks() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let mut number = 0;
    for name in ["gone", "kept"] {
        number = cluster.create(&TestVm::small(name)).await?.id;
        cluster.stop(name).await?;
    }
    signal_nfs(&cluster, Signal::SIGSTOP)?;
    let deleted = cluster.ctl(&["-y", "vm", "delete", "gone"]).await;
    signal_nfs(&cluster, Signal::SIGCONT)?;
    deleted?.ended(0)?;
    wait_until("the end of the deleted machine's disk", async || {
        let events = cluster.events().await?;
        let is_logged = events.iter().any(|event| event.kind == "file.deleted");
        Ok((is_logged && files(&cluster)?.len() == 1).then_some(()))
    })
    .await?;
    cluster.create(&TestVm::small("gone")).await?;

    cluster
        .ctl(&["-y", "vm", "delete", "kept", "--keep-disks"])
        .await?
        .ended(0)?;
    let orphans = ["volume", "files", "vol-a", "--unused", "-o", "json"];
    let listed = cluster.ctl(&orphans).await?.json()?;
    let file = listed[0]["path"].as_str().context("a kept file")?;
    ensure!(
        listed[0]["state"] == "kept" && listed[0]["vm"] == "kept",
        "{listed}"
    );
    check_disk(&cluster, file, number, "kept")?;
    let disk = format!("vol-a:existing:{file}");
    cluster
        .ctl(&["vm", "create", "heir", "--self-check", "--disk", &disk])
        .await?
        .ended(0)?;
    cluster.wait_running("heir").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn hung_storage_alerts_without_failover() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let names = ["vm-a", "vm-b", "vm-c"];
    for name in names {
        cluster.create(&TestVm::small(name)).await?;
    }
    let token_last = async || {
        let status = status(&cluster).await?;
        status["token_last"].as_u64().context("a token")
    };
    let before = token_last().await?;
    signal_nfs(&cluster, Signal::SIGSTOP)?;
    let stopped = tokio::time::Instant::now();
    let message = alert(&cluster, "volume-silent").await;
    // Exceed the RPC timeout of 15 s, so that connections are dropped with writes in flight.
    tokio::time::sleep_until(stopped + Duration::from_secs(22)).await;
    signal_nfs(&cluster, Signal::SIGCONT)?;
    let message = message?;
    ensure!(
        message.contains("vol-a") && message.contains("nfs://"),
        "{message}"
    );
    for name in names {
        let guest = cluster.wait_progress(name).await?;
        ensure!(guest.found_at_boot == 0, "{name} was booted again");
    }
    let used = token_last().await? - before;
    ensure!(
        used <= 2 * names.len() as u64,
        "{used} tokens for {} machines",
        names.len()
    );
    wait_until("the alert's end", async || {
        Ok(alerts(&cluster, "volume-silent")
            .await?
            .is_empty()
            .then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn vms_wait_for_storage_after_a_power_cut() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let names = ["vm-a", "vm-b", "vm-c"];
    for name in names {
        cluster.create(&TestVm::small(name)).await?;
        cluster.wait_progress(name).await?;
    }
    let before = status(&cluster).await?["token_last"].as_u64();
    signal_nfs(&cluster, Signal::SIGKILL)?;
    for at in 0..cluster.local.nodes.len() {
        cluster.local.kill_node(at);
    }
    for at in 0..cluster.local.nodes.len() {
        cluster.local.start_node(at)?;
    }
    // The hosts are back, and nothing can run yet.
    alert(&cluster, "volume-silent").await?;
    cluster.local.start_nfs()?;
    let back = std::time::Instant::now();
    for name in names {
        cluster.wait_progress(name).await?;
        cluster.no_loss(name)?;
    }
    println!(
        "every guest runs {:.1} s after its storage is back",
        back.elapsed().as_secs_f64()
    );
    let used = status(&cluster).await?["token_last"].as_u64();
    let used = used.context("a token")? - before.context("a token")?;
    // Each VM uses one token for its release, one for the restart, and one because that start's claim timed out.
    let events = cluster.ctl(&["events"]).await?.out;
    ensure!(used <= 3 * names.len() as u64, "{used} tokens:\n{events}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn guest_on_a_full_volume_waits_and_migrates() -> anyhow::Result<()> {
    if !tests::all_or_skip("field") {
        return Ok(());
    }
    let cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let folder = tempfile::tempdir()?;
    let small = SmallTmpfs::mount(folder.path(), 64)?;
    let address = format!("{}:2049", cluster.local.plan.ip(102));
    let root = folder.path().display().to_string();
    let _server = tokio::process::Command::new(clusterctl::local::program("storage-broker")?)
        .args(["serve-nfs", "--listen", &address])
        .args(["--root", &root, "--export", "/small"])
        .kill_on_drop(true)
        .spawn()?;
    let url = format!("nfs://{address}/small?mountport=2049&tls=off");
    let add = ["volume", "add", "small", &url];
    wait_until("the second volume", async || {
        Ok((cluster.ctl(&add).await?.code == 0).then_some(()))
    })
    .await?;
    // The disk file is sparse, so the guest's writes need new space.
    let create = ["vm", "create", "q", "--self-check", "--disk", "small:16MiB"];
    cluster.ctl(&create).await?.ended(0)?;
    let fill = folder.path().join("fill");
    let mut filling = std::fs::File::create(&fill)?;
    for part in [1 << 20, 1 << 12] {
        while filling.write_all(&vec![1; part]).is_ok() {}
    }
    let says = async |word: &str| {
        let why = cluster.ctl(&["why", "vm/q"]).await?;
        Ok(why.out.contains(word).then_some(()))
    };
    wait_until("a word of the full volume", async || {
        says("small is full").await
    })
    .await?;
    let message = alert(&cluster, "storage-refuses").await?;
    ensure!(
        message.contains("small is full") && message.contains("waiting: q"),
        "{message}"
    );
    let waits = cluster.vm("q").await?;
    let to = if waits.node == "n1" { "n2" } else { "n1" };
    let end = cluster.migrate("q", to).await?;
    ensure!(end.state() == MigrationState::CutOver, "{}", end.reason);
    println!("it moved and stood still for {} µs", end.blackout_us);
    ensure!(cluster.vm("q").await?.node == to, "it is on {to}");
    wait_until("a word of the full volume there", async || {
        says("small is full").await
    })
    .await?;
    // The space is freed only when the file is closed.
    drop(filling);
    std::fs::remove_file(&fill)?;
    let guest = cluster.wait_progress("q").await?;
    ensure!(
        guest.errors == 0 && guest.found_at_boot == 0,
        "it saw nothing but latency: {guest:?}"
    );
    cluster.stop("q").await?;
    cluster.ctl(&["-y", "vm", "delete", "q"]).await?.ended(0)?;
    drop(small);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn long_outage_costs_a_pause_and_two_tokens() -> anyhow::Result<()> {
    if !tests::all_or_skip("field") {
        return Ok(());
    }
    // In user mode a guest needs about 6 % of a CPU, so 50 would overload two cores.
    let machines = by_tier(10, if in_user_mode() { 16 } else { 50 });
    let outage = Duration::from_secs(by_tier(60, 600));
    let cluster = TestCluster::start(Setup {
        memory_mib: 4_096,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    let _link = Gigabit::to(cluster.local.nfs.address.ip())?;
    let names: Vec<String> = (0..machines)
        .map(|number| format!("busy-{number}"))
        .collect();
    for name in &names {
        let machine = TestVm {
            memory_mib: 32,
            working_set_mib: 8,
            dirty_mib_s: 2,
            disk_bytes: 4 << 20,
            ..TestVm::small(name)
        };
        cluster.create(&machine).await?;
    }
    let flushed = async || {
        let mut api = cluster.api().await?;
        let vms = api
            .api
            .vm_list(VmListRequest::default())
            .await?
            .into_inner()
            .vms;
        let guests = vms.into_iter().map(|vm| vm.guest.unwrap_or_default());
        ensure!(guests.len() == names.len(), "{} machines", guests.len());
        Ok(guests.collect::<Vec<_>>())
    };
    let before = status(&cluster).await?["token_last"].as_u64();
    signal_nfs(&cluster, Signal::SIGSTOP)?;
    tokio::time::sleep(outage).await;
    let stood = flushed().await?;
    signal_nfs(&cluster, Signal::SIGCONT)?;
    let back = std::time::Instant::now();
    let guests = wait_until("every guest's next flush", async || {
        let now = flushed().await?;
        let mut pairs = now.iter().zip(&stood);
        Ok(pairs
            .all(|(now, stood)| now.flushed > stood.flushed)
            .then_some(now))
    })
    .await?;
    let took = back.elapsed().as_secs_f64();
    let used = status(&cluster).await?["token_last"].as_u64();
    let used = used.context("a token")? - before.context("a token")?;
    println!(
        "figure: every guest writes {took:.1} s after its storage is back; {used} tokens for {} machines",
        names.len()
    );
    ensure!(used <= 2 * names.len() as u64, "{used} tokens");
    for (name, guest) in names.iter().zip(guests) {
        ensure!(
            guest.errors == 0 && guest.found_at_boot == 0,
            "{name}: {guest:?}"
        );
        cluster.no_loss(name)?;
    }
    Ok(())
}

/// Starts a separate NFS server that is killed on drop.
fn nas(address: &str, root: &Path, failpoints: &str) -> anyhow::Result<tokio::process::Child> {
    let server = tokio::process::Command::new(clusterctl::local::program("storage-broker")?)
        .args(["serve-nfs", "--listen", address, "--export", "/nas"])
        .arg("--root")
        .arg(root)
        .env(host_util::failpoint::VARIABLE, failpoints)
        .stdout(std::process::Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    Ok(server)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volume_check_detects_a_lost_fence() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let folder = tempfile::tempdir()?;
    let address = format!("{}:2049", cluster.local.plan.ip(102));
    let mut server = nas(&address, folder.path(), "")?;
    let url = format!("nfs://{address}/nas?mountport=2049&tls=off");
    let says = async |asks: &[&str], word: &str| {
        let output = cluster.ctl(asks).await?;
        Ok((output.code == 0 && output.out.contains(word)).then_some(()))
    };
    wait_until("the second volume", async || {
        says(&["volume", "add", "nas", &url], "gid-token").await
    })
    .await?;
    for (failpoints, class) in [
        ("nfs.link=error", "fence class none"),
        ("", "fence class gid-token"),
    ] {
        server.kill().await?;
        server = nas(&address, folder.path(), failpoints)?;
        wait_until(class, async || {
            says(&["volume", "check", "nas"], class).await
        })
        .await?;
    }
    let events = cluster.events().await?;
    let mut changes = events.iter().filter(|event| event.kind == "volume.fence");
    let lost = changes.next().context("a word of it")?;
    ensure!(lost.severity == "error", "{lost:?}");
    ensure!(changes.count() == 1);
    Ok(())
}

//! Guests that reboot, crash or cannot migrate.

use std::cell::Cell;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use cluster_model::scheduling::cpu::{CpuFeatures, Register};
use host_util::testing::{PATIENCE, wait_until};
use tests::cluster::{Leases, Setup, TestCluster, TestVm, shift_wall_clock};
use tests::tiny::{self, End};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::alert;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reboot_stays_in_place_and_crash_loop_is_held() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let folder = tempfile::tempdir()?;
    for (name, end) in [("reboots", End::Reset), ("crashes", End::TripleFault)] {
        let kernel = tiny::kernel(folder.path(), end)?.display().to_string();
        let create = ["--no-wait", "vm", "create", name, "--kernel", &kernel];
        cluster.ctl(&create).await?.ended(0)?;
    }
    let first = cluster.wait_running("reboots").await?;
    wait_until("a reboot in the log", async || {
        let events = cluster.events().await?;
        Ok(events
            .iter()
            .any(|event| event.kind == "vm.rebooted")
            .then_some(()))
    })
    .await?;
    let now = cluster.wait_running("reboots").await?;
    ensure!(
        now.token == first.token && now.node == first.node && now.monitor_pid == first.monitor_pid,
        "reset in place: {first:?} became {now:?}"
    );
    let held = alert(&cluster, "machine-held").await?;
    ensure!(held.contains("crashes"), "{held}");
    cluster
        .ctl(&["-y", "vm", "delete", "crashes"])
        .await?
        .ended(0)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_reports_a_vm_that_cannot_migrate() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(3)).await?;
    for (name, node) in [("a", "n1"), ("b", "n2"), ("c", "n3")] {
        cluster.create_on(&TestVm::small(name), Some(node)).await?;
    }
    let rule = ["rule", "set", "apart", "anti-affinity", "--vm", "a,b,c"];
    cluster.ctl(&rule).await?.ended(0)?;
    for form in ["table", "json"] {
        let output = cluster
            .ctl(&["-y", "drain", "n1", "-o", form])
            .await?
            .ended(5)?;
        ensure!(output.out.contains("apart"), "{output:?}");
    }
    cluster.ctl(&["uncordon", "n1"]).await?.ended(0)?;
    cluster.wait_progress("a").await?;
    Ok(())
}

/// Creates a program directory whose monitor reports the given CPU features.
fn programs(folder: &Path, features: &CpuFeatures) -> anyhow::Result<()> {
    std::fs::create_dir(folder)?;
    for name in ["clusterd", "storage-broker"] {
        std::os::unix::fs::symlink(clusterctl::local::program(name)?, folder.join(name))?;
    }
    let monitor = clusterctl::local::program("vmm")?;
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = --cpu-features ] && exec echo {features}\nexec '{}' \"$@\"\n",
        monitor.display()
    );
    let path = folder.join("vmm");
    std::fs::write(&path, script)?;
    Ok(std::fs::set_permissions(
        &path,
        Permissions::from_mode(0o755),
    )?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_checks_cpu_features() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (new, old) = (folder.path().join("new"), folder.path().join("old"));
    let all = CpuFeatures::read(|_| u32::MAX);
    // AVX-512 Foundation: CPUID 7, EBX, bit 16.
    let without = CpuFeatures::read(|word| match (word.leaf, word.register) {
        ((7, 0), Register::Ebx) => !(1 << 16),
        _ => u32::MAX,
    });
    programs(&new, &all)?;
    programs(&old, &without)?;
    let nodes = [("n1", &new), ("n2", &new), ("n3", &old)];
    let cluster = TestCluster::start(Setup {
        programs: nodes
            .map(|(node, folder)| (node.into(), folder.clone()))
            .into(),
        ..Setup::nodes(3)
    })
    .await?;
    let create = |name, model| {
        let sizes = ["--disk", "vol-a:16MiB", "--memory", "64MiB", "--no-start"];
        [
            &["vm", "create", name, "--self-check", "--cpu-model", model],
            &sizes[..],
        ]
        .concat()
    };
    for (name, model) in [("any", "common"), ("quick", "host")] {
        cluster.ctl(&create(name, model)).await?.ended(0)?;
        let start = ["vm", "start", name, "--on", "n1"];
        cluster.ctl(&start).await?.ended(0)?;
        cluster.wait_progress(name).await?;
    }
    let move_to = async |name, node, how| {
        let arguments = ["vm", "migrate", name, "--to", node, "--transport", how];
        cluster.ctl(&arguments).await
    };
    let moved = move_to("any", "n3", "multichannel").await?.ended(0)?;
    ensure!(moved.out.contains("multichannel"), "{moved:?}");
    let refused = move_to("quick", "n3", "tcp").await?;
    ensure!(
        refused.code != 0 && refused.err.contains("avx512f") && refused.err.contains("n3"),
        "{refused:?}"
    );
    move_to("quick", "n2", "tcp").await?.ended(0)?;
    for name in ["any", "quick"] {
        let guest = cluster.wait_progress(name).await?;
        ensure!(guest.errors == 0 && guest.found_at_boot == 0, "{guest:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn host_clock_skew_does_not_shift_guest_time() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        clocks: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    cluster
        .create_on(&TestVm::small("ticks"), Some("n1"))
        .await?;
    let ahead = cluster.local.nodes[cluster.local.index_of("n2")?]
        .folder
        .join("clock");
    shift_wall_clock(&ahead, 30_000_000_000)?;
    for to in ["n2", "n1", "n2", "n1"] {
        cluster.migrate("ticks", to).await?;
    }
    let guest = cluster.wait_progress("ticks").await?;
    // A 30-second jump of the guest's clock would show as its longest gap.
    ensure!(
        guest.longest_gap_us < 15_000_000 && guest.errors == 0,
        "{guest:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn missing_kernel_holds_the_vm() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let folder = tempfile::tempdir()?;
    let kernel = tiny::kernel(folder.path(), End::Reset)?;
    let path = kernel.display().to_string();
    let create = ["vm", "create", "only", "--kernel", &path];
    cluster.ctl(&create).await?.ended(0)?;
    let node = cluster.wait_running("only").await?.node;
    std::fs::rename(&kernel, folder.path().join("gone.elf"))?;
    cluster.local.kill_node(cluster.local.index_of(&node)?);
    let held = alert(&cluster, "machine-held").await?;
    ensure!(held.contains("only"), "{held}");
    let why = cluster.ctl(&["why", "vm/only"]).await?.ended(0)?;
    ensure!(why.out.contains(&path), "{why:?}");
    std::fs::rename(folder.path().join("gone.elf"), &kernel)?;
    cluster.ctl(&["vm", "start", "only"]).await?.ended(0)?;
    cluster.wait_running("only").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn console_input_arrives_once_across_migrations() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let folder = tempfile::tempdir()?;
    let kernel = tiny::echo(folder.path())?.display().to_string();
    let create = ["vm", "create", "echo", "--kernel", &kernel];
    cluster.ctl(&create).await?.ended(0)?;
    let mut console = cluster.ctl_open(&["vm", "console", "echo"])?;
    let mut keys = console.stdin.take().context("an input")?;
    let mut screen = console.stdout.take().context("an output")?;
    let mut number = 0;
    let mut echo = async || {
        number += 1;
        // More than the console and the serial port can buffer.
        let text = format!("{number:05} ").repeat(1_000);
        keys.write_all(text.as_bytes()).await?;
        let mut printed = vec![0; text.len()];
        tokio::time::timeout(PATIENCE, screen.read_exact(&mut printed))
            .await
            .with_context(|| format!("nothing more of text {number}"))??;
        let printed = String::from_utf8_lossy(&printed);
        ensure!(printed == text, "`{text}` came as `{printed}`");
        Ok(())
    };
    for _ in 0..8 {
        // Output stays in its monitor, so the client must reach each one before the VM moves on.
        echo().await?;
        let has_moved = Cell::new(false);
        let moving = async {
            let home = cluster.vm("echo").await?.node;
            let to = if home == "n1" { "n2" } else { "n1" };
            let end = cluster.migrate("echo", to).await?;
            ensure!(cluster.vm("echo").await?.node == to, "{}", end.reason);
            has_moved.set(true);
            Ok(())
        };
        let talking = async {
            while !has_moved.get() {
                echo().await?;
            }
            anyhow::Ok(())
        };
        tokio::try_join!(moving, talking)?;
    }
    echo().await
}

//! VMs with several vCPUs: their limits, and migration.

use anyhow::ensure;
use proto::admin::MigrationState;
use tests::cluster::{Setup, TestCluster};

const MOVES: usize = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vm_with_four_vcpus_migrates_intact() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let create = [
        "vm",
        "create",
        "vm-a",
        "--self-check",
        "--working-set",
        "32",
    ];
    // Invalid specifications are refused before a monitor starts.
    for (wrong, words) in [
        (
            ["--cpu", "64"],
            ["E-SPEC", "use 1 to 32 virtual processors"],
        ),
        (["--disk", "vol-a:64KiB"], ["E-SPEC", "disks[0]"]),
    ] {
        let output = cluster.ctl(&[&create[..], &wrong].concat()).await?;
        ensure!(output.refuses_with(&words), "{wrong:?}: {}", output.err);
    }
    let right = ["--cpu", "4", "--disk", "vol-a:16MiB"];
    let output = cluster.ctl(&[&create[..], &right].concat()).await?;
    ensure!(output.code == 0, "{}", output.err);
    let mut vm = cluster.wait_running("vm-a").await?;
    cluster.wait_progress("vm-a").await?;
    for round in 0..MOVES {
        let to = if vm.node == "n1" { "n2" } else { "n1" };
        let end = cluster.migrate("vm-a", to).await?;
        ensure!(
            end.state() == MigrationState::CutOver,
            "round {round}: {} {}",
            end.state(),
            end.reason
        );
        // Progress requires a step on every vCPU, and an error on any vCPU fails the check.
        let guest = cluster.wait_progress("vm-a").await?;
        ensure!(
            guest.found_at_boot == 0,
            "round {round}: the guest was booted again"
        );
        println!(
            "round {round}: blackout {:.1} ms, the guest's longest gap {:.1} ms",
            end.blackout_us as f64 / 1e3,
            guest.longest_gap_us as f64 / 1e3
        );
        vm = cluster.vm("vm-a").await?;
    }
    let output = cluster.ctl(&["vm", "show", "vm-a"]).await?;
    ensure!(
        output.out.contains("4 vCPUs") && output.out.contains(" 0 errors,"),
        "{}",
        output.out
    );
    Ok(())
}

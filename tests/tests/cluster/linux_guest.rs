//! A Linux guest boots to a serial shell and keeps working through live migrations.

use std::time::Instant;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::MigrationState;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::linux::{LinuxGuest, PROMPT, Status, Terminal};

/// The worker's allowed pause beyond the reported downtime. Its pages must be mapped again, and with emulated kernel
/// mode each page fault takes milliseconds.
const EMULATION_ALLOWANCE_US: u64 = 1_000_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: boots Linux and needs the whole machine"]
async fn linux_guest_survives_live_migrations() -> anyhow::Result<()> {
    let test = "linux_guest_survives_live_migrations";
    if !tests::all_or_skip(test) || !tests::kvm_or_skip(test) {
        return Ok(());
    }
    let guest = LinuxGuest::find()?;

    let mut cluster = TestCluster::start(Setup {
        relay: true,
        ..Setup::new(3, Leases::Standard)
    })
    .await?;
    let outcome = scenario(&cluster, &guest).await;
    if outcome.is_err()
        && let Some(kept) = cluster.keep_logs()
    {
        eprintln!("the cluster's logs: {}", kept.display());
    }
    outcome
}

/// Checks that memory freed by the guest returns to the host.
async fn gives_memory_back(cluster: &TestCluster, terminal: &mut Terminal) -> anyhow::Result<()> {
    let monitor = cluster.vm("linux-1").await?.monitor_pid;
    let resident_mib = || {
        let counts = std::fs::read_to_string(format!("/proc/{monitor}/statm"))?;
        let pages = counts.split(' ').nth(1).context("a count")?;
        anyhow::Ok(pages.parse::<usize>()? >> 8)
    };
    // Allocates memory and exits.
    let uses = "dd if=/dev/zero of=/dev/null bs=16M count=1";
    terminal.run(uses).await?;
    let before_mib = resident_mib()?;
    // Linux reports free memory in batches of 32 blocks, by default of 4 MiB each. This guest is too small for that.
    let smaller = "mount -t sysfs sysfs /proc/fs && echo 6 > /proc/fs/module/page_reporting/parameters/page_reporting_order";
    terminal.run(smaller).await?;
    terminal.run(uses).await?;
    wait_until("free memory given back", async || {
        Ok((resident_mib()? + 4 <= before_mib).then_some(()))
    })
    .await?;
    println!("{before_mib} MiB before, {} MiB after", resident_mib()?);
    Ok(())
}

async fn scenario(cluster: &TestCluster, guest: &LinuxGuest) -> anyhow::Result<()> {
    let begun = Instant::now();
    guest.create(cluster, "linux-1", None).await?;
    let mut terminal = Terminal::open(cluster, "linux-1").await?;
    terminal.wait_for("baton guest ready").await?;
    terminal.wait_for(PROMPT).await?;
    println!("a shell after {:.1} s", begun.elapsed().as_secs_f64());
    // With emulated kernel mode, this takes more than a minute.
    if host_util::testing::by_tier(false, true) {
        gives_memory_back(cluster, &mut terminal).await?;
    }
    terminal.run("kept=41").await?;
    let mut status = terminal.wait_progress(Status::default()).await?;
    // The worker reports its longest pause ever, which under emulation may date from the boot.
    let mut allowed_us = status.gap_us;
    for round in 0..host_util::testing::by_tier(1, 3) {
        let vm = cluster.vm("linux-1").await?;
        let names = cluster.local.nodes.iter().map(|node| node.name.clone());
        let others: Vec<String> = names.filter(|name| *name != vm.node).collect();
        let to = &others[round % others.len()];
        let end = cluster.migrate("linux-1", to).await?;
        ensure!(
            end.state() == MigrationState::CutOver,
            "round {round}: {} {}",
            end.state(),
            end.reason
        );
        allowed_us = allowed_us.max(end.blackout_us + EMULATION_ALLOWANCE_US);
        // The shell and its variables must have survived on the new monitor.
        terminal = Terminal::open(cluster, "linux-1").await?;
        let answer = terminal.run("echo $((kept+1))").await?;
        ensure!(
            answer.contains("42"),
            "round {round}: the shell says `{answer}`"
        );
        status = terminal.wait_progress(status).await?;
        println!(
            "round {round}: to {to}, blackout {:.1} ms, {status:?}",
            end.blackout_us as f64 / 1e3
        );
        ensure!(
            status.gap_us <= allowed_us,
            "round {round}: the worker stood for {} µs at a blackout of {} µs",
            status.gap_us,
            end.blackout_us
        );
    }
    // The guest's driver sees an online resize, and supports discard.
    let resize = ["vm", "resize", "linux-1", "96MiB"];
    cluster.ctl(&resize).await?.ended(0)?;
    let says = "mkdir -p /sys; mount -t sysfs sysfs /sys; \
                cat /sys/block/vda/size /sys/block/vda/queue/discard_max_bytes";
    let output = terminal.run(says).await?;
    ensure!(
        output.contains("196608") && output.contains("1073741824"),
        "the guest says `{output}`"
    );
    Ok(())
}

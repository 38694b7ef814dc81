//! Certificate expiry and wrong clocks.

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::NodeState;
use tests::cluster::{Leases, Setup, TestCluster, shift_wall_clock};

use super::{followers, wait_state};

/// The size of each clock step. A certificate is valid for seven days.
const STEP_DAYS: u64 = 5;
const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// One node is off for a third of the time. Even the short run outlasts the first issuing key's 90 days. `clusterctl`
/// uses the Unix sockets, because its own clock is not shifted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_renew_automatically() -> anyhow::Result<()> {
    let days = host_util::testing::by_tier(100, 400);
    let mut cluster = TestCluster::start(Setup {
        clocks: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    let (leader, others) = followers(&cluster).await?;
    let away = cluster.local.index_of(&others[0])?;
    let begun_ms = host_util::clock::realtime_ns() / 1_000_000;
    for day in (STEP_DAYS..=days).step_by(STEP_DAYS as usize) {
        for node in &cluster.local.nodes {
            let shift_ns = i64::try_from(day * DAY_MS * 1_000_000)?;
            shift_wall_clock(&node.folder.join("clock"), shift_ns)?;
        }
        if day * 3 / days == 1 && cluster.local.nodes[away].pid != 0 {
            cluster.local.kill_node(away);
        }
        if day * 3 / days == 2 && cluster.local.nodes[away].pid == 0 {
            cluster.local.start_node(away)?;
        }
        // Any log entry makes the nodes check their certificates, which otherwise takes up to ten seconds.
        let poke = format!("balance_interval_s={}", 1_800 + day);
        cluster
            .ctl_at(&leader, &["cluster", "set", &poke])
            .await?
            .ended(0)?;
        let living = cluster.local.nodes.iter().filter(|node| node.pid != 0);
        for node in living.map(|node| node.name.clone()) {
            wait_until(&format!("{node}'s certificate on day {day}"), async || {
                let shown = ["cluster", "ca", "show", "-o", "json"];
                let shown = cluster.ctl_at(&node, &shown).await?.json()?;
                let ends = shown["certificate_ends_at"].as_str().context("an end")?;
                // RFC 3339 timestamps sort chronologically.
                let lasts = clusterctl::output::utc(begun_ms + (day + 2) * DAY_MS);
                Ok((*ends > *lasts).then_some(()))
            })
            .await?;
        }
    }
    let shown = ["cluster", "ca", "show", "-o", "json"];
    let shown = cluster.ctl_at(&leader, &shown).await?.json()?;
    ensure!(shown["generation"].as_u64() > Some(days / 90), "{shown}");
    println!(
        "{days} days, issuing keys of {} generations",
        shown["generation"]
    );
    wait_until("every node up", async || {
        let status = cluster.ctl_at(&leader, &["status", "-o", "json"]).await?;
        Ok((status.ended(0)?.json()?["nodes_up"] == 3).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_clock_does_no_lasting_harm() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        clocks: true,
        ..Setup::nodes(3)
    })
    .await?;
    let (leader, others) = followers(&cluster).await?;
    // The leader's clock timestamps log entries; a follower's only affects certificate expiry.
    for node in [&others[0], &leader] {
        let clock = &cluster.local.nodes[cluster.local.index_of(node)?];
        let clock = clock.folder.join("clock");
        let hour = 3_600;
        for (round, seconds) in (0..).zip([hour, -hour, 20 * hour, 400 * 24 * hour, 0]) {
            shift_wall_clock(&clock, seconds * 1_000_000_000)?;
            let poke = format!("balance_interval_s={}", 2_000 + round);
            cluster
                .ctl_at(node, &["cluster", "set", &poke])
                .await?
                .ended(0)?;
            if seconds.abs() == hour {
                let check = cluster.ctl_at(&others[1], &["node", "check", node]).await?;
                ensure!(check.out.contains("timedatectl"), "{check:?}");
            }
        }
        wait_state(&cluster, node, NodeState::Up).await?;
    }
    let events = cluster.events().await?;
    let lost = events.iter().find(|event| event.kind == "node.lost");
    ensure!(lost.is_none(), "{lost:?}");
    Ok(())
}

//! Compares moves between two clusters with moves inside one.
//!
//! A relay in user space delays and cuts the links. It holds data instead of dropping it, so the results do not
//! include TCP's retransmission backoff.

use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Parser;
use host_util::testing::wait_until;
use proto::admin::{MigrationView, VmState};
use tests::cluster::{Leases, Setup, TestVm};
use tests::figures::{self, percentile};
use tests::pair::Pair;

const VM: &str = "vm-a";
/// The round-trip time of the delayed link.
const ROUND_TRIP_MS: u32 = 20;

#[derive(Parser)]
pub struct Args {
    /// Moves of each kind.
    #[arg(long, default_value_t = 9)]
    rounds: u32,
}

#[tokio::main(worker_threads = 2)]
pub async fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    compare(result, args.rounds).await?;
    delayed(result, args.rounds.div_ceil(2)).await?;
    reconnect(result, args.rounds.min(5)).await
}

fn median(moves: &[MigrationView], figure: impl Fn(&MigrationView) -> f64) -> f64 {
    figures::median(&moves.iter().map(figure).collect::<Vec<_>>())
}

fn downtime_ms(end: &MigrationView) -> f64 {
    end.blackout_us as f64 / 1e3
}

/// The memory that was sent, over the time from the first page to the resumption.
fn rate_mib_s(end: &MigrationView) -> f64 {
    end.sent_bytes as f64 / (1 << 20) as f64 / (end.total_us as f64 / 1e6)
}

async fn compare(result: &mut figures::Result, rounds: u32) -> anyhow::Result<()> {
    let pair = Pair::start(Setup::new(3, Leases::Standard), "").await?;
    let machine = TestVm {
        memory_mib: 512,
        working_set_mib: 384,
        ..TestVm::small(VM)
    };
    pair.0[0].create(&machine).await?;
    pair.share().await?;
    let (mut local, mut remote) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        for _ in 0..2 {
            let end = pair.0[0]
                .does(&format!("-o json migrate {VM} --transport tcp"))
                .await?;
            local.push(serde_json::from_str(&end)?);
            pair.0[0].wait_progress(VM).await?;
        }
        there_and_back(&pair, &mut remote).await?;
    }
    let [inside, between] = [&local, &remote].map(|moves| median(moves, rate_mib_s));
    result.add("local_mib_s", inside, "MiB/s");
    result.add("remote_over_local", between / inside, "×");
    let [inside, between] = [&local, &remote].map(|moves| median(moves, downtime_ms));
    result.add("local_downtime_ms", inside, "ms");
    result.add("remote_downtime_excess_ms", between - inside, "ms");
    Ok(())
}

async fn there_and_back(pair: &Pair, moves: &mut Vec<MigrationView>) -> anyhow::Result<()> {
    for from in [0, 1] {
        moves.push(pair.send(from, VM, "--transport tcp").await?);
        pair.0[1 - from].wait_progress(VM).await?;
    }
    Ok(())
}

/// Measures the round trips in the downtime beyond those of a move inside a cluster over an equally delayed link.
///
/// Only the link between the source and the destination is delayed, not those to the NFS server or to other voters.
async fn delayed(result: &mut figures::Result, rounds: u32) -> anyhow::Result<()> {
    let setup = Setup {
        relay: true,
        ..Setup::new(3, Leases::Standard)
    };
    let pair = Pair::start(setup, "").await?;
    let east = &pair.0[0];
    east.create(&TestVm::small(VM)).await?;
    pair.share().await?;
    let one_way = Duration::from_millis((ROUND_TRIP_MS / 2).into());
    let (mut local, mut remote) = (Vec::new(), Vec::new());
    for (a, b) in pair.links() {
        pair.0.iter().for_each(|it| it.relay.delay(a, b, one_way));
    }
    for _ in 0..rounds {
        there_and_back(&pair, &mut remote).await?;
    }
    let leader = east.leader().await?;
    let mut followers = east.local.nodes.iter().filter(|node| node.name != leader);
    let (a, b) = followers
        .next()
        .zip(followers.next())
        .context("two followers")?;
    if east.vm(VM).await?.node != a.name {
        east.does(&format!("migrate {VM} --to {}", a.name)).await?;
    }
    east.relay.delay(a.address.ip(), b.address.ip(), one_way);
    for to in (0..rounds).flat_map(|_| [&b.name, &a.name]) {
        east.wait_progress(VM).await?;
        let line = format!("-o json migrate {VM} --to {to} --transport tcp");
        local.push(serde_json::from_str(&east.does(&line).await?)?);
    }
    let [inside, between] = [&local, &remote].map(|moves| median(moves, downtime_ms));
    result.add("delayed_local_downtime_ms", inside, "ms");
    let extra = (between - inside) / f64::from(ROUND_TRIP_MS);
    result.add("delayed_extra_round_trips", extra, "round trips");
    Ok(())
}

/// Measures how long a destination that missed the decision takes to run the VM once the link is back.
async fn reconnect(result: &mut figures::Result, rounds: u32) -> anyhow::Result<()> {
    let setup = Setup {
        relay: true,
        ..Setup::new(1, Leases::Standard)
    };
    let pair = Pair::start(setup, "").await?;
    pair.0[0].create(&TestVm::small(VM)).await?;
    pair.share().await?;
    let mut times_s = Vec::new();
    for from in (0..rounds as usize).map(|round| round % 2) {
        let (source, destination) = (&pair.0[from], &pair.0[1 - from]);
        source.arm("n1", "remote.after_commit=hold,remote.before_tell=hold")?;
        let to = tests::pair::NAMES[1 - from];
        source
            .does(&format!("--no-wait migrate {VM} --to-cluster {to}"))
            .await?;
        wait_until("the commit", async || Ok(source.vm(VM).await.err())).await?;
        pair.cut();
        source.arm("n1", "")?;
        let is_waiting = async || {
            let migration = destination.vm(VM).await?.migration.context("a migration")?;
            Ok((!migration.obstacle.is_empty()).then_some(()))
        };
        wait_until("the destination's alert", is_waiting).await?;
        pair.heal();
        let healed = Instant::now();
        destination.wait_running(VM).await?;
        times_s.push(healed.elapsed().as_secs_f64());
        pair.owner(VM, VmState::Running).await?;
    }
    result.add("undecided_resolves_max_s", percentile(&times_s, 1.0), "s");
    Ok(())
}

//! Networking during migrations: bridges learn the VM's new location, and TCP connections survive.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clusterctl::local::Plan;
use host_util::testing::wait_until;
use proto::admin::MigrationState;
use tests::chaos::network::{self, Namespace};
use tests::cluster::{Leases, Setup, TestCluster, TestVm};
use tests::lab::{self, EchoPeer, RarpListener, SWITCH};
use tests::linux::{LinuxGuest, Terminal};
use tests::pair::Pair;

/// The number of migrations in the default tier and in the long one.
const MIGRATIONS: [usize; 2] = [2, 100];
/// A connection's allowed pause beyond the downtime. TCP retransmits after 200, 400 and 800 ms, and a nested host
/// emulates the guest's kernel mode (1.2 s was measured under load).
const PAUSE_ALLOWANCE: Duration = Duration::from_secs(3);
const VM: &str = "linux-1";

#[test]
fn tcp_connection_survives_migrations() -> anyhow::Result<()> {
    let test = "tcp_connection_survives_migrations";
    if !tests::all_or_skip(test) || !tests::kvm_or_skip(test) {
        return Ok(());
    }
    let guest = LinuxGuest::find()?;
    // Must precede the runtime, because threads inherit their creator's network namespace.
    lab::enter()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut cluster = lab::cluster_with_guest(&guest, VM, Leases::Long).await?;
        let outcome = scenario(&cluster).await;
        if outcome.is_err()
            && let Some(kept) = cluster.keep_logs()
        {
            eprintln!("the cluster's logs: {}", kept.display());
        }
        outcome
    })
}

/// The amount of incompressible guest memory.
const CONTENTS_BYTES: u64 = 64 << 20;
/// The address prefixes of the cluster network and the migration network.
const CLUSTER: [u8; 3] = [10, 78, 6];
const MOVES: &str = "fd00:79::";

#[test]
fn ipv6_cluster_uses_its_migration_networks() -> anyhow::Result<()> {
    let test = "ipv6_cluster_uses_its_migration_networks";
    if !tests::all_or_skip(test) {
        return Ok(());
    }
    network::enter()?;
    let prepare = |plan: &mut Plan| {
        (plan.subnet, plan.ipv6) = (CLUSTER, true);
        let mut members = BTreeMap::new();
        network::add_bridge("moves", None)?;
        network::add_address(plan.ip(240))?;
        for (name, number) in [("n1", 1), ("n2", 2), ("n3", 3), ("nfs", 0)] {
            let member = Namespace::make(name, plan.ip(number))?;
            // The third node is not on the migration network.
            if ["n1", "n2"].contains(&name) {
                let address = format!("{MOVES}{number}").parse()?;
                member.attach("moves", &format!("moves-{name}"), "eth1", address)?;
            }
            plan.enter.insert(name.into(), member.prefix());
            members.insert(name, member);
        }
        anyhow::Ok(members)
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let (mut cluster, members) = TestCluster::start_with(Setup::nodes(3), prepare).await?;
        let outcome = over_its_networks(&cluster, &members).await;
        if outcome.is_err()
            && let Some(kept) = cluster.keep_logs()
        {
            eprintln!("the cluster's logs: {}", kept.display());
        }
        outcome
    })
}

async fn over_its_networks(
    cluster: &TestCluster,
    members: &BTreeMap<&str, Namespace>,
) -> anyhow::Result<()> {
    let machine = TestVm {
        working_set_mib: (CONTENTS_BYTES >> 20) as u32,
        dirty_mib_s: 1,
        ..TestVm::small("vm-a")
    };
    cluster.create_on(&machine, Some("n1")).await?;
    cluster.wait_progress("vm-a").await?;
    let set = async |networks: &str| {
        let setting = format!("migration_networks={networks}");
        cluster.ctl(&["cluster", "set", &setting]).await
    };
    let refused = set("eth1").await?.ended(1)?;
    ensure!(
        refused.err.contains("`eth1` is not a network"),
        "{refused:?}"
    );
    set(&format!("{MOVES}/64")).await?.ended(0)?;
    wait_until("the word that n3 is not there", async || {
        let status = cluster.ctl(&["status"]).await?;
        Ok(status
            .out
            .contains("n3 has no address on the migration networks")
            .then_some(()))
    })
    .await?;
    let refused = cluster
        .ctl(&["vm", "migrate", "vm-a", "--to", "n3"])
        .await?;
    ensure!(
        refused.code != 0 && refused.err.contains("migration networks"),
        "{refused:?}"
    );

    let source = &members["n1"];
    let sent = || anyhow::Ok((source.sent_bytes("eth0")?, source.sent_bytes("eth1")?));
    let before = sent()?;
    let end = cluster.migrate("vm-a", "n2").await?;
    let after = sent()?;
    ensure!(end.state() == MigrationState::CutOver, "{end:?}");
    let (elsewhere, there) = (after.0 - before.0, after.1 - before.1);
    ensure!(
        there > CONTENTS_BYTES && elsewhere < CONTENTS_BYTES / 8,
        "{there} bytes went over the network for migrations, {elsewhere} over the other"
    );

    // Migrate back through an MTU black hole, without another link to use.
    cluster.does("cluster set cluster_fallbacks=false").await?;
    wait_until(
        "both nodes to withdraw their fallback addresses",
        async || {
            let events = cluster.events().await?;
            let withdrawals = events
                .iter()
                .filter(|it| it.kind == "node.addresses" && !it.detail.contains(MOVES));
            Ok((withdrawals.count() >= 2).then_some(()))
        },
    )
    .await?;
    members["n2"].send_packets_singly("eth1")?;
    members["n1"].lose_larger("eth1", 1_400)?;
    let end = cluster.migrate("vm-a", "n1").await?;
    ensure!(end.state() == MigrationState::CutOver, "{end:?}");
    ensure!(
        end.why_stopped_copying.contains("check the MTUs"),
        "{end:?}"
    );

    // No node has reported yet that it lacks this network. The migration must abort without waiting for a timeout.
    set("10.99.0.0/24").await?.ended(0)?;
    let end = cluster.migrate("vm-a", "n2").await?;
    ensure!(
        end.state() == MigrationState::Aborted && end.reason.contains("migration networks"),
        "{end:?}"
    );
    cluster.wait_progress("vm-a").await?;
    cluster.no_loss("vm-a")
}

async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    a_silent_guest_is_found_by_its_announcement(cluster).await?;
    let mut peer = EchoPeer::connect(lab::ECHO).await?;
    let mut by_ipv6 = EchoPeer::connect(lab::echo_by_ipv6()?).await?;
    let mut gaps = Vec::new();
    let [landing, long] = MIGRATIONS;
    let migrations = host_util::testing::by_tier(landing, long);
    for round in 0..migrations {
        let to = lab::next_node(cluster, VM, round).await?;
        let begun = Instant::now();
        let end = cluster.migrate(VM, &to).await?;
        ensure!(
            end.state() == MigrationState::CutOver,
            "round {round}: {} {}",
            end.state(),
            end.reason
        );
        peer.wait_answers(50).await?;
        by_ipv6.wait_answers(50).await?;
        gaps.push(peer.longest_pause(begun).as_millis());
        ensure!(
            lab::forwarding_entries(SWITCH)? == [format!("to-{to}")],
            "round {round}: the machine is on {to}, and the switch has {:?}",
            lab::forwarding_entries(SWITCH)?
        );
    }
    println!(
        "{migrations} migrations, a connection by IPv4 and one by IPv6; the longest pause in each, ms: {gaps:?}"
    );
    let status = Terminal::open(cluster, VM).await?.status().await?;
    ensure!(status.errors == 0, "the guest's worker found: {status:?}");
    cluster.stop(VM).await?;
    wait_until("the taps' end", async || {
        Ok(lab::taps()?.is_empty().then_some(()))
    })
    .await
}

/// The guest has no traffic, so only the RARP announcement can update the switch.
async fn a_silent_guest_is_found_by_its_announcement(cluster: &TestCluster) -> anyhow::Result<()> {
    let mut ear = RarpListener::open()?;
    for round in 0..host_util::testing::by_tier(1, 3) {
        let to = lab::next_node(cluster, VM, round).await?;
        ear.heard_guest()?;
        let end = cluster.migrate(VM, &to).await?;
        ensure!(
            end.state() == MigrationState::CutOver,
            "silent round {round}: {} {}",
            end.state(),
            end.reason
        );
        let mut heard = false;
        wait_until("the switch's entry", async || {
            heard |= ear.heard_guest()?;
            let moved = lab::forwarding_entries(SWITCH)? == [format!("to-{to}")];
            Ok((moved && heard).then_some(()))
        })
        .await?;
        // Only the destination's tap remains, and its link is up.
        wait_until("one tap", async || {
            let taps = lab::taps()?;
            let here = lab::forwarding_entries(&format!("{SWITCH}-{to}"))?;
            let one = matches!(&taps[..], [(name, true)] if here == [name.clone()]);
            Ok(one.then_some(()))
        })
        .await?;
    }
    Ok(())
}

/// The number of round trips in the default tier and in the long one.
const ROUND_TRIPS: [usize; 2] = [1, 100];
/// The moves between two readings of the guest's own checks. It checks continuously, but takes seconds to report progress.
const CHECK_EVERY: usize = 50;

#[test]
#[ignore = "long tier: boots Linux and needs the whole machine"]
fn tcp_survives_round_trips_between_clusters() -> anyhow::Result<()> {
    let test = "tcp_survives_round_trips_between_clusters";
    if !tests::all_or_skip(test) || !tests::kvm_or_skip(test) {
        return Ok(());
    }
    let guest = LinuxGuest::find()?;
    lab::enter()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let setup = Setup {
            bridge: Some(SWITCH.into()),
            ..Setup::new(1, Leases::Standard)
        };
        let east = lab::cluster_with_guest(&guest, VM, Leases::Standard).await?;
        let pair = Pair([east, TestCluster::start(setup).await?]);
        let outcome = round_trips(&pair).await;
        pair.finish(outcome)
    })
}

async fn round_trips(pair: &Pair) -> anyhow::Result<()> {
    pair.connect(&format!("--network {SWITCH} --dir /")).await?;
    let mut peer = EchoPeer::connect(lab::ECHO).await?;
    let mut status = tests::linux::Status::default();
    for (options, files) in [("--with-storage", [[0, 1], [1, 0]]), ("", [[1, 0]; 2])] {
        if options.is_empty() {
            pair.share().await?;
        }
        let moves = 2 * host_util::testing::by_tier(ROUND_TRIPS[0], ROUND_TRIPS[1]);
        for trip in 0..moves {
            let (from, began) = (trip % 2, Instant::now());
            let end = pair.send(from, VM, options).await?;
            peer.wait_answers(20).await?;
            let pause = peer.longest_pause(began);
            ensure!(
                pause < Duration::from_micros(end.blackout_us) + PAUSE_ALLOWANCE,
                "{pause:?} in {end:?}"
            );
            if (trip + 1) % CHECK_EVERY == 0 || trip + 1 == moves {
                let mut terminal = Terminal::open(&pair.0[1 - from], VM).await?;
                status = terminal.wait_progress(status).await?;
            }
            pair.has_files(files[from]).await?;
        }
    }
    Ok(())
}

//! Without a quorum, guests run on their storage leases.

use std::time::Duration;

use anyhow::ensure;
use host_util::testing::wait_until;
use proto::monitor::Phase;
use tests::chaos::network::{Network, Traffic};
use tests::network_lab::{Baseline, NODES, NetworkLab, SERVER, VMS, others};

use super::{OUTAGE, count_events, cut_all_networks, in_lab, wait_recovered};

/// Overrides the length of the long outage, in seconds.
const OUTAGE_VARIABLE: &str = "BATON_OUTAGE_S";
const LONG_OUTAGE_S: u64 = 600;

/// Checks that the cluster's return costs no pause and moves no VM.
async fn returns_unnoticed(lab: &NetworkLab, since: &Baseline) -> anyhow::Result<()> {
    wait_recovered(lab).await?;
    lab.runs_for(since, OUTAGE).await?;
    for vm in VMS {
        ensure!(lab.cluster.wait_running(vm).await?.node == lab.host);
    }
    ensure!(count_events(lab, "vm.placed").await? == VMS.len());
    lab.cluster.worker(VMS[0]).await.map(drop)
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn long_outage_of_all_cluster_networks() -> anyhow::Result<()> {
    let seconds = std::env::var(OUTAGE_VARIABLE).map_or(Ok(LONG_OUTAGE_S), |it| it.parse())?;
    in_lab(async |lab| {
        let before = lab.baseline().await?;
        let cut = cut_all_networks()?;
        lab.runs_for(&before, Duration::from_secs(seconds)).await?;
        cut.heal()?;
        returns_unnoticed(lab, &before).await?;
        let gap = lab.pings.longest_gap();
        eprintln!("{seconds} s without a quorum; the longest gap between pings was {gap:?}");
        Ok(())
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn two_of_three_nodes_die() -> anyhow::Result<()> {
    in_lab(async |lab| {
        for survivor_leads in [false, true] {
            if survivor_leads {
                lab.move_guests(lab.leader().await?).await?;
            }
            let before = lab.baseline().await?;
            let victims = others(lab.host).into_iter();
            let victims = victims.map(|node| lab.cluster.local.index_of(node));
            let victims = victims.collect::<Result<Vec<_>, _>>()?;
            for at in &victims {
                lab.cluster.local.kill_node(*at);
            }
            lab.runs_for(&before, 3 * OUTAGE).await?;
            // The monitors need no daemon either, and one that starts without a quorum leaves them alone.
            let host = lab.cluster.local.index_of(lab.host)?;
            lab.cluster.local.kill_clusterd(host);
            lab.runs_for(&before, OUTAGE).await?;
            lab.cluster.local.start_node(host)?;
            lab.runs_for(&before, OUTAGE).await?;
            for at in victims {
                lab.cluster.local.start_node(at)?;
            }
            returns_unnoticed(lab, &before).await?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn storage_stall_without_a_quorum_pauses_until_it_ends() -> anyhow::Result<()> {
    in_lab(async |lab| {
        let before = lab.baseline().await?;
        let cut = cut_all_networks()?;
        lab.runs_for(&before, OUTAGE).await?;
        let stall = Traffic::between(&[Network::Storage], &NODES, &[SERVER]).cut()?;
        let are_frozen = async || {
            let monitors = lab.cluster.monitors(lab.host).await?;
            let frozen = monitors.iter().filter(|it| it.phase() == Phase::Frozen);
            Ok((frozen.count() == VMS.len()).then_some(()))
        };
        wait_until("the guests to pause", are_frozen).await?;
        let frames = lab.beacon.frames();
        let is_silent = async || Ok((lab.pings.longest_gap() > OUTAGE).then_some(()));
        wait_until("unanswered pings", is_silent).await?;
        ensure!(lab.has_paused(&before).await?);
        // The listener may have been one frame behind.
        ensure!(lab.beacon.frames() <= frames + 1, "a paused guest sends");

        stall.heal()?;
        lab.follow(&before, Duration::ZERO).await?;
        let resumed = lab.baseline().await?;
        lab.runs_for(&resumed, OUTAGE).await?;
        cut.heal()?;
        returns_unnoticed(lab, &resumed).await
    })
}

//! A partition separates the guests' node from the others, with the storage on both sides or on one.

use std::time::{Duration, Instant};

use anyhow::ensure;
use host_util::testing::wait_until;
use proto::admin::{NodeState, VmState};
use proto::monitor::Phase;
use tests::beacon;
use tests::chaos::network::{Network, Traffic};
use tests::network_lab::{NetworkLab, SERVER, VMS, WORKER, others};

use super::{OUTAGE, count_events, in_lab, isolate, wait_recovered, wait_shown};

/// Longer than the leader waits for a heartbeat of an isolated node.
const PARTITION: Duration = Duration::from_secs(20);

/// Waits until the majority runs the VM.
async fn wait_restarted(lab: &NetworkLab, vm: &str) -> anyhow::Result<()> {
    let has_moved = async || {
        let seen = lab.cluster.seen_by(vm, others(lab.host)[0]).await?;
        Ok((seen.node != lab.host && seen.state() == VmState::Running).then_some(()))
    };
    wait_until(&format!("{vm}'s restart"), has_moved).await
}

/// Waits until the former host's monitor of the VM has paused or exited.
async fn wait_old_copy_stopped(lab: &NetworkLab, vm: &str) -> anyhow::Result<()> {
    let has_stopped = async || {
        let monitors = lab.cluster.monitors(lab.host).await?;
        let mut copies = monitors.iter().filter(|it| it.vm_name == vm);
        Ok(copies.all(|it| it.phase() != Phase::Running).then_some(()))
    };
    wait_until("the old copy's end", has_stopped).await
}

/// Waits for the beacon's second boot, and checks that the first one had ended before it.
async fn wait_second_beacon(lab: &NetworkLab) -> anyhow::Result<()> {
    wait_restarted(lab, beacon::NAME).await?;
    let has_booted = async || Ok((lab.beacon.boots() == 2).then_some(()));
    wait_until("the new beacon", has_booted).await?;
    wait_old_copy_stopped(lab, beacon::NAME).await?;
    lab.beacon.check()
}

/// Restarts the beacon of an isolated node through its own policy.
pub(super) async fn restart_beacon(lab: &NetworkLab) -> anyhow::Result<()> {
    let set = format!("vm set {} --isolation-response restart", beacon::NAME);
    lab.does_at(others(lab.host)[0], &set).await?;
    wait_second_beacon(lab).await
}

/// Waits until both guests have booted elsewhere, and checks the worker's disk.
async fn wait_failover(lab: &NetworkLab, written: u64) -> anyhow::Result<()> {
    wait_second_beacon(lab).await?;
    wait_restarted(lab, WORKER).await?;
    wait_old_copy_stopped(lab, WORKER).await?;
    let status = lab.cluster.worker(WORKER).await?;
    ensure!(status.boots == 2 && status.found >= written, "{status:?}");
    lab.wait_progress().await
}

/// Waits until the former host has rejoined and ended its monitors.
async fn wait_old_copies_gone(lab: &NetworkLab) -> anyhow::Result<()> {
    wait_recovered(lab).await?;
    let are_gone = async || {
        let monitors = lab.cluster.monitors(lab.host).await?;
        Ok(monitors.is_empty().then_some(()))
    };
    wait_until("the old monitors' exit", are_gone).await
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn isolated_node_keeps_its_vms() -> anyhow::Result<()> {
    in_lab(async |lab| {
        for host_leads in [false, true] {
            if host_leads {
                lab.move_guests(lab.leader().await?).await?;
            }
            let before = lab.baseline().await?;
            let partition = isolate(lab.host)?;
            wait_shown(lab, lab.host, NodeState::Isolated).await?;
            lab.runs_for(&before, PARTITION).await?;
            partition.heal()?;
            wait_recovered(lab).await?;
            lab.runs_for(&before, OUTAGE).await?;
        }
        ensure!(count_events(lab, "node.isolated").await? == 2);
        ensure!(count_events(lab, "vm.taken").await? == 0);
        // The node is a full member again.
        lab.move_guests(others(lab.host)[0]).await
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn vms_of_an_isolated_node_restart_by_policy() -> anyhow::Result<()> {
    const DELAY: Duration = Duration::from_secs(15);
    in_lab(async |lab| {
        let delay = format!("vm set {WORKER} --isolation-delay {}s", DELAY.as_secs());
        lab.cluster.does(&delay).await?;
        (lab.cluster.does("cluster set isolation_response=restart")).await?;
        let (begun, partition) = (Instant::now(), isolate(lab.host)?);
        wait_second_beacon(lab).await?;
        lab.wait_progress().await?;
        let written = lab.written()?.block;
        wait_old_copy_stopped(lab, WORKER).await?;
        ensure!(begun.elapsed() >= DELAY, "the delay was ignored");
        wait_failover(lab, written).await?;
        ensure!(count_events(lab, "vm.taken").await? == VMS.len());
        partition.heal()?;
        wait_old_copies_gone(lab).await?;
        lab.wait_progress().await
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn forced_stop_reaches_an_isolated_node() -> anyhow::Result<()> {
    in_lab(async |lab| {
        let partition = isolate(lab.host)?;
        wait_shown(lab, lab.host, NodeState::Isolated).await?;
        for vm in VMS {
            let stop = format!("vm stop {vm} --force");
            lab.does_at(others(lab.host)[0], &stop).await?;
            wait_old_copy_stopped(lab, vm).await?;
        }
        let (frames, written) = (lab.beacon.frames(), lab.written()?);
        let is_silent = async || Ok((lab.pings.longest_gap() > OUTAGE).then_some(()));
        lab.baseline().await?;
        wait_until("unanswered pings", is_silent).await?;
        partition.heal()?;
        wait_old_copies_gone(lab).await?;
        // The listener may have been one frame behind.
        ensure!(lab.beacon.frames() <= frames + 1, "a stopped guest sends");
        ensure!(lab.written()? == written, "a stopped guest writes");
        Ok(())
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn vms_fail_over_to_the_side_with_the_storage() -> anyhow::Result<()> {
    in_lab(async |lab| {
        let written = lab.written()?.block;
        let rest = [others(lab.host), vec![SERVER]].concat();
        let partition = Traffic::between(&Network::ALL, &[lab.host], &rest).cut()?;
        wait_failover(lab, written).await?;
        wait_shown(lab, lab.host, NodeState::Lost).await?;
        partition.heal()?;
        wait_old_copies_gone(lab).await?;
        lab.wait_progress().await
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn vms_fail_over_when_an_isolated_node_loses_its_storage() -> anyhow::Result<()> {
    in_lab(async |lab| {
        let partition = isolate(lab.host)?;
        wait_shown(lab, lab.host, NodeState::Isolated).await?;
        let written = lab.written()?.block;
        let storage = Traffic::between(&[Network::Storage], &[lab.host], &[SERVER]).cut()?;
        wait_failover(lab, written).await?;
        // The paused copies reach the storage again before their node hears of the failover.
        storage.heal()?;
        let end = Instant::now() + PARTITION;
        while Instant::now() < end {
            lab.wait_progress().await?;
        }
        partition.heal()?;
        wait_old_copies_gone(lab).await?;
        lab.cluster.worker(WORKER).await.map(drop)
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn vms_stay_with_a_minority_that_alone_has_the_storage() -> anyhow::Result<()> {
    in_lab(async |lab| {
        let before = lab.baseline().await?;
        let majority = others(lab.host);
        let storage = Traffic::between(&[Network::Storage], &majority, &[SERVER]).cut()?;
        let partition = isolate(lab.host)?;
        wait_shown(lab, lab.host, NodeState::Lost).await?;
        lab.runs_for(&before, PARTITION).await?;
        storage.heal()?;
        wait_shown(lab, lab.host, NodeState::Isolated).await?;
        partition.heal()?;
        wait_recovered(lab).await?;
        lab.runs_for(&before, OUTAGE).await?;
        ensure!(count_events(lab, "vm.taken").await? == 0);
        Ok(())
    })
}

//! A `lun:` volume with SCSI reservations, on the mock array. `tests/san` runs similar scenarios on Linux LIO.

use anyhow::{Context, ensure};
use clusterctl::local::program;
use host_util::testing::wait_until;
use lun_layout::SEGMENT_BYTES;
use proto::admin::{MigrationState, NodeState, VmState};
use test_servers::array::Array;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::wait_state;

pub(super) const URL: &str = "lun:/dev/mock/lun";

/// Starts an array with the LUN at [`URL`], and gives each node of `setup` its own initiator.
pub(super) fn start_array(setup: &mut Setup) -> anyhow::Result<Array> {
    let hosts = &["n1", "n2", "n3"][..setup.nodes.into()];
    let array = Array::start(hosts, &[("lun", 4 << 30), ("blank", 4 << 30)]);
    let broker = program("storage-broker")?;
    for &host in hosts {
        let programs = array.programs(host, broker.parent().context("a directory")?)?;
        setup.programs.insert(host.into(), programs);
    }
    Ok(array)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_write_on_a_hung_path_is_rejected_after_a_failover() -> anyhow::Result<()> {
    let mut setup = Setup::new(3, Leases::Short);
    setup.relay = true;
    let array = start_array(&mut setup)?;
    let cluster = TestCluster::start(setup).await?;
    let added = cluster.does(&format!("volume add san {URL}")).await?;
    ensure!(added.contains("scsi-pr"), "{added}");
    let vm = TestVm {
        volume: "san".into(),
        working_set_mib: 1,
        dirty_mib_s: 1,
        ..TestVm::small("db")
    };
    cluster.create_on(&vm, Some("n3")).await?;

    // The first two segments hold the heartbeats and the records, so this write is the guest's.
    array.hang_at_write("n3", 2 * SEGMENT_BYTES);
    let is_queued = async || Ok((array.writes("n3").queued > 0).then_some(()));
    wait_until("the guest's write", is_queued).await?;
    // A node that still reached the cluster would redirect its I/O instead.
    cluster.isolate("n3", true);
    let has_moved = async || {
        let vm = cluster.vm("db").await?;
        Ok((vm.node != "n3" && vm.state() == VmState::Running).then_some(()))
    };
    wait_until("the failover", has_moved).await?;
    cluster.wait_progress("db").await?;

    // The old host cannot know of its eviction, so only the array can stop the write.
    let before = array.writes("n3");
    ensure!(before.queued > 0, "{before:?}");
    array.release("n3");
    let has_arrived = async || Ok(Some(array.writes("n3")).filter(|it| it.queued == 0));
    let after = wait_until("the late write", has_arrived).await?;
    ensure!(
        after.accepted == before.accepted && after.rejected >= before.rejected + before.queued,
        "{before:?}, then {after:?}"
    );

    // The host registers a new key when it returns, and can run the VM again.
    cluster.relay.heal_all();
    wait_state(&cluster, "n3", NodeState::Up).await?;
    let migration = cluster.migrate("db", "n3").await?;
    ensure!(
        migration.state() == MigrationState::CutOver,
        "{migration:?}"
    );
    cluster.wait_progress("db").await?;
    cluster.no_loss("db")
}

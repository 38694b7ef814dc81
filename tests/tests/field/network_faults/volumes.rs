//! A loss of quorum with a guest on each other kind of shared volume.

use std::time::Instant;

use anyhow::{Context, ensure};
use proto::admin::{HaStatusRequest, NodeState};
use test_servers::ceph::Ceph;
use test_servers::host::isolated;
use test_servers::samba::Samba;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use super::super::wait_state;
use super::OUTAGE;

/// Runs a test in its own namespaces, or reports it as skipped.
fn run(
    missing: Option<String>,
    test: impl AsyncFnOnce() -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    if let Some(why) = missing {
        host_util::skip!("network_faults::volumes", "{why}");
        return Ok(());
    }
    isolated(|| tokio::runtime::Runtime::new()?.block_on(test()))
}

async fn expirations(cluster: &TestCluster) -> anyhow::Result<u32> {
    let monitors = cluster.monitors("n1").await?;
    Ok(monitors.first().context("no monitor")?.lease_expirations)
}

/// Kills two of three nodes. `volume` has the arguments of `volume add`.
async fn lose_quorum(volume: &str, is_fenced: bool) -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Standard)).await?;
    cluster.does(&format!("volume add store {volume}")).await?;
    let vm = TestVm {
        volume: "store".into(),
        ..TestVm::small("db")
    };
    cluster.create_on(&vm, Some("n1")).await?;
    let mut api = cluster.api().await?.api;
    let status = api.ha_status(HaStatusRequest {}).await?.into_inner();
    let pausing = status.pausing;
    ensure!(pausing.len() == usize::from(!is_fenced), "{pausing:?}");

    let before = expirations(&cluster).await?;
    for at in [1, 2] {
        cluster.local.kill_node(at);
    }
    if is_fenced {
        let end = Instant::now() + 5 * OUTAGE;
        while Instant::now() < end {
            cluster.wait_flush("db").await?;
        }
    } else {
        cluster.wait_frozen("db", "n1").await?;
    }
    for at in [1, 2] {
        cluster.local.start_node(at)?;
    }
    for node in ["n1", "n2", "n3"] {
        wait_state(&cluster, node, NodeState::Up).await?;
    }
    let guest = cluster.wait_progress("db").await?;
    ensure!(guest.found_at_boot == 0, "{guest:?}");
    let pauses = expirations(&cluster).await? - before;
    ensure!(pauses == u32::from(!is_fenced), "{pauses} pauses");
    cluster.no_loss("db")
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn guest_on_a_share_keeps_running() -> anyhow::Result<()> {
    run(Samba::missing(), async || {
        let (server, folder) = (Samba::start(), tempfile::tempdir()?);
        let password = folder.path().join("password");
        std::fs::write(&password, Samba::PASSWORD)?;
        let (url, user, password) = (server.url(), Samba::USER, password.display());
        let volume = format!("{url} --user {user} --password-file {password}");
        lose_quorum(&volume, true).await
    })
}

#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn guest_in_a_pool_keeps_running() -> anyhow::Result<()> {
    run(Ceph::missing(), async || {
        let server = Ceph::start();
        let volume = format!("{} --keyring {}", server.url(), server.keyring().display());
        lose_quorum(&volume, true).await
    })
}

/// A file has no reservations, so it fences nobody.
#[test]
#[ignore = "long tier: .ci/long network-faults"]
fn guest_on_an_unfenced_lun_pauses() -> anyhow::Result<()> {
    run(test_servers::host::missing(&[]), async || {
        let lun = tempfile::NamedTempFile::new()?;
        lun.as_file().set_len(1 << 30)?;
        lose_quorum(&format!("lun:{}", lun.path().display()), false).await
    })
}

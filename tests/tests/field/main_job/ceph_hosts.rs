//! The main job on three hosts that run Ceph themselves.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, ensure};
use host_util::testing::{PATIENCE, wait_until};
use test_servers::ceph::Ceph;
use tests::availability::CephSite;
use tests::chaos::network;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::ledger::Ledger;
use super::{create_database, run, wait_for_failover};

const ECHO_SERVER: &str = "10.0.2.15:7";
const ECHO_INTERVAL: Duration = Duration::from_millis(100);

#[test]
#[ignore = "long tier: .ci/long main-job"]
fn maintenance_and_host_loss() -> anyhow::Result<()> {
    let name = "main_job::ceph_hosts::maintenance_and_host_loss";
    run(
        name,
        Ceph::missing().or_else(network::missing),
        async || {
            network::add_first_bridge()?;
            let mut site = CephSite::start().await?;
            let ended = scenario(&mut site).await;
            if ended.is_err() {
                site.explain_failure().await;
            }
            ended
        },
    )
}

async fn scenario(site: &mut CephSite) -> anyhow::Result<()> {
    site.wait_healthy().await?;
    create_database(site.cluster(), "--nic prod,model=virtio").await?;
    site.cluster().does("vm start db --on n2").await?;
    let mut ledger = Ledger::open(site.cluster(), "db").await?;
    let connect = async || Ok(Some(TcpStream::connect(ECHO_SERVER).await?));
    let mut stream = wait_until("the guest's echo server", connect).await?;

    let is_maintained = Cell::new(false);
    let maintenance = async { site.maintain_all().await.map(|()| is_maintained.set(true)) };
    let traffic = async {
        while !is_maintained.get() {
            echo(&mut stream).await?;
            tokio::time::sleep(ECHO_INTERVAL).await;
        }
        echo(&mut stream).await
    };
    tokio::try_join!(maintenance, traffic)?;
    site.wait_healthy().await?;
    ledger.follow(site.cluster(), "the maintenance", 1).await?;

    let node = site.cluster().vm("db").await?.node;
    let at = site.cluster().local.index_of(&node)?;
    site.power_off(at)?;
    wait_for_failover(site.cluster(), &node).await?;
    ledger.follow(site.cluster(), "the failover", 2).await
}

async fn echo(stream: &mut TcpStream) -> anyhow::Result<()> {
    let sent = rand::random::<u64>();
    let exchange = async {
        stream.write_u64(sent).await?;
        stream.read_u64().await
    };
    let received = tokio::time::timeout(PATIENCE, exchange).await;
    let received = received.context("the guest does not answer")?;
    ensure!(received.context("the TCP connection has ended")? == sent);
    Ok(())
}

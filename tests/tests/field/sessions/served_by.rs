//! The nodes that serve a volume are learned from Ceph, or named by the administrator.

use std::net::SocketAddr;

use anyhow::ensure;
use host_util::testing::wait_until;
use test_servers::ceph::Ceph;
use tests::cluster::{Setup, TestCluster};

use super::run;

#[test]
fn nodes_and_volumes_show_who_serves_what() -> anyhow::Result<()> {
    run("who_serves_what", Ceph::missing(), async || {
        let cluster = TestCluster::start(Setup::nodes(2)).await?;
        let address: SocketAddr = cluster.nodes().await?[1].address.parse()?;
        let server = Ceph::start_on(&address.ip().to_string());
        // The leader is n1, which must therefore ask through n2.
        let add = format!(
            "volume add store {} --nodes n2 --keyring {}",
            server.url(),
            server.keyring().display()
        );
        cluster
            .refuses(&format!("{add} --served-by n1"), "Ceph reports")
            .await?;
        cluster.does(&add).await?;
        let is_located = async || {
            let shown = cluster.does("volume show store").await?;
            Ok((shown.contains("served by    n2 (mon.a") && shown.contains("osd.0")).then_some(()))
        };
        wait_until("the daemons' node", is_located).await?;

        let folder = tempfile::tempdir()?;
        let add = format!("volume add nas dir:{} --served-by", folder.path().display());
        cluster.refuses(&format!("{add} n9"), "n9").await?;
        cluster.does(&format!("{add} n2")).await?;
        cluster.does("cluster set admission_policy=enforce").await?;
        let shown = cluster.does("volume set vol-a --served-by n1,n2").await?;
        ensure!(shown.contains("--skip-admission"), "{shown}");
        cluster
            .refuses("volume set nas --external --all-nodes", "separately")
            .await?;
        let shown = cluster.does("node show n2").await?;
        for volume in ["store (mon.a", "nas", "vol-a"] {
            ensure!(shown.contains(&format!("serves       {volume}")), "{shown}");
        }
        cluster.does("volume set vol-a --external").await?;
        let shown = cluster.does("node show n1").await?;
        ensure!(!shown.contains("serves"), "{shown}");
        Ok(())
    })
}

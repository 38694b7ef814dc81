//! The slow scenarios on shares and pools: QEMU guests, and an Active Directory domain.

use std::time::Duration;

use anyhow::ensure;
use host_util::testing::wait_until;
use test_servers::ceph::Ceph;
use test_servers::samba::{Domain, Samba};
use tests::cluster::{Leases, Setup, TestCluster};
use tests::pc::worker_or_skip;

use super::super::remotes::standalone_hosts;
use super::{fail_over, keeps_running, password_options, run};

async fn migrate_drain_and_fail_over(url: &str, options: &str) -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::new(3, Leases::Standard)).await?;
    cluster
        .does(&format!("volume add store {url} {options}"))
        .await?;
    cluster.import_worker().await?;
    cluster
        .does("vm create db --no-start --firmware bios --memory 256 --disk store:40MiB:worker,bus=virtio")
        .await?;
    cluster.does("vm start db --on n1").await?;
    let works = async || {
        let before = cluster.worker("db").await?;
        cluster
            .wait_worker("db", |it| it.flushed > before.flushed)
            .await
    };
    works().await?;
    cluster.migrate("db", "n2").await?;
    works().await?;
    cluster.does("-y drain n2").await?;
    let before = works().await?;
    ensure!(before.boots == 1, "{before:?}");
    cluster.does("uncordon n2").await?;
    fail_over(&cluster).await?;
    let after = works().await?;
    ensure!(
        after.boots == 2 && after.found >= before.flushed,
        "{after:?}"
    );
    Ok(())
}

#[test]
#[ignore = "long tier: .ci/long smb-rbd"]
fn qemu_guest_on_a_share() -> anyhow::Result<()> {
    run("qemu_guest_on_a_share", Samba::missing(), async || {
        if !worker_or_skip("qemu_guest_on_a_share") {
            return Ok(());
        }
        let (server, folder) = (Samba::start(), tempfile::tempdir()?);
        let options = password_options(folder.path(), Samba::PASSWORD)?;
        migrate_drain_and_fail_over(&(server.url() + "?encrypt=require"), &options).await
    })
}

#[test]
#[ignore = "long tier: .ci/long smb-rbd"]
fn qemu_guest_in_a_pool() -> anyhow::Result<()> {
    run("qemu_guest_in_a_pool", Ceph::missing(), async || {
        if !worker_or_skip("qemu_guest_in_a_pool") {
            return Ok(());
        }
        let server = Ceph::start();
        let options = format!("--keyring {}", server.keyring().display());
        migrate_drain_and_fail_over(&server.url(), &options).await
    })
}

#[test]
#[ignore = "long tier: .ci/long smb-rbd"]
fn standalone_hosts_share_a_volume_with_kerberos() -> anyhow::Result<()> {
    run(
        "standalone_hosts_with_kerberos",
        Domain::missing(),
        async || {
            let mut domain = Domain::start();
            domain.set_ticket_lifetime(Duration::from_secs(20));
            let pair = standalone_hosts().await?;
            let [east, west] = &pair.0;
            let add = format!(
                "volume add store {} --keytab {}",
                domain.url(),
                domain.keytab().display()
            );
            let outcome = async {
                east.does(&add).await?;
                east.does("volume share store --with west").await?;
                west.does(&format!("{add} --shared-by east")).await?;
                west.does("remote set east --volume store").await?;
                east.does("remote set west --volume store").await?;
                east.does(
                    "vm create db --self-check --memory 32 --working-set 1 --dirty-rate 1 --disk store:4MiB",
                )
                .await?;
                let before = east.wait_running("db").await?;
                keeps_running(east).await?;
                let is_rekeyed =
                    async || Ok((east.vm("db").await?.token > before.token).then_some(()));
                wait_until("the end of the first ticket", is_rekeyed).await?;
                keeps_running(east).await?;
                for from in [0, 1] {
                    pair.send(from, "db", "").await?;
                    keeps_running(&pair.0[1 - from]).await?;
                    let disk = &pair.0[1 - from].vm("db").await?.disks[0];
                    ensure!(
                        (&disk.volume, &disk.path)
                            == (&before.disks[0].volume, &before.disks[0].path)
                    );
                }
                Ok(())
            };
            let outcome = outcome.await;
            pair.finish(outcome)
        },
    )
}

#[test]
#[ignore = "long tier: .ci/long smb-rbd"]
fn a_node_without_a_path_to_the_share_is_redirected() -> anyhow::Result<()> {
    let missing = Samba::missing().or_else(|| test_servers::host::missing(&["nft"]));
    run("a_node_without_a_path_is_redirected", missing, async || {
        let (server, folder) = (Samba::start(), tempfile::tempdir()?);
        let cluster = TestCluster::start(Setup::new(3, Leases::Standard)).await?;
        let options = password_options(folder.path(), Samba::PASSWORD)?;
        cluster
            .does(&format!("volume add store {} {options}", server.url()))
            .await?;
        cluster
            .create_on(&super::on_volume("db"), Some("n1"))
            .await?;
        keeps_running(&cluster).await?;
        let (node, port) = (cluster.ip("n1"), server.port());
        let cut = format!(
            "add table ip cut; add chain ip cut out {{ type filter hook output priority 0; }}; \
             add rule ip cut out ip saddr {node} tcp dport {port} drop"
        );
        for (rules, is_redirected) in [(cut.as_str(), true), ("delete table ip cut", false)] {
            super::super::run("nft", &[rules])?;
            let has_changed = async || {
                let volumes = cluster.does("-o json volume list").await?;
                Ok((volumes.contains("\"through\"") == is_redirected).then_some(()))
            };
            wait_until("the new route", has_changed).await?;
            keeps_running(&cluster).await?;
            ensure!(cluster.vm("db").await?.node == "n1");
        }
        cluster.no_loss("db")
    })
}

//! The encryption of SMB shares.

use anyhow::ensure;
use test_servers::samba::Samba;
use tests::cluster::{Setup, TestCluster};

use super::super::alerts;
use super::{keeps_running, on_volume, password_options, run};

#[test]
fn a_share_is_encrypted_by_default() -> anyhow::Result<()> {
    run("a_share_is_encrypted", Samba::missing(), async || {
        let (server, folder) = (Samba::start(), tempfile::tempdir()?);
        let cluster = TestCluster::start(Setup::nodes(1)).await?;
        let account = password_options(folder.path(), Samba::PASSWORD)?;
        let add = format!("volume add store {} {account}", server.url());
        let report = cluster.does(&add).await?;
        ensure!(report.contains("encrypted with"), "{report}");

        // The verdict depends on the host's drive, but the test must complete.
        cluster
            .does("volume set store --protected-cache=false")
            .await?;
        let report = cluster.does("volume check store").await?;
        ensure!(!report.contains("test the volume"), "{report}");
        Ok(())
    })
}

#[test]
fn a_server_without_encryption_needs_the_option() -> anyhow::Result<()> {
    run(
        "a_server_without_encryption",
        Samba::missing(),
        async || {
            let server = Samba::start_with(&["server smb encrypt = off"]);
            let (cluster, folder) = (
                TestCluster::start(Setup::nodes(1)).await?,
                tempfile::tempdir()?,
            );
            let account = password_options(folder.path(), Samba::PASSWORD)?;
            let add = |options| format!("volume add store {}{options} {account}", server.url());
            cluster.refuses(&add(""), "encrypt=off").await?;
            cluster.does(&add("?encrypt=off")).await?;
            cluster.create(&on_volume("db")).await?;
            cluster.does("volume check store").await?;
            ensure!(alerts(&cluster, "volume-unencrypted").await?.is_empty());
            keeps_running(&cluster).await
        },
    )
}

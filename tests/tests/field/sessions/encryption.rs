//! The encryption and privacy of SMB shares.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use anyhow::ensure;
use test_servers::samba::Samba;
use tests::cluster::{Setup, TestCluster};

use super::super::{alert, alerts};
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

#[test]
fn a_share_that_anyone_can_read_is_refused() -> anyhow::Result<()> {
    run(
        "a_share_that_anyone_can_read",
        Samba::missing(),
        async || {
            let (server, folder) = (Samba::start_with(&["guest ok = yes"]), tempfile::tempdir()?);
            let cluster = TestCluster::start(Setup::nodes(1)).await?;
            let account = password_options(folder.path(), Samba::PASSWORD)?;
            let add = format!("volume add store {} {account}", server.url());
            cluster.refuses(&add, "anyone can read").await?;

            // The volume then resembles one that an earlier release added.
            let identity = server.path().join(".baton-volume.json");
            let set_mode = |mode| std::fs::set_permissions(&identity, Permissions::from_mode(mode));
            set_mode(0o600)?;
            cluster.does(&add).await?;
            set_mode(0o644)?;
            cluster.does("volume check store").await?;
            let text = alert(&cluster, "volume-public").await?;
            ensure!(text.contains("guest ok = no"), "{text}");
            cluster.create(&on_volume("db")).await?;
            keeps_running(&cluster).await
        },
    )
}

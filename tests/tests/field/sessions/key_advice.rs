//! The advice about an unsuitable Ceph key works, and takes no right from any client.

use std::process::Command;

use anyhow::{Context, ensure};
use test_servers::ceph::Ceph;
use test_servers::host;

use super::run;
use crate::backups::one_node;

#[test]
fn the_advice_about_a_ceph_key_locks_nobody_out() -> anyhow::Result<()> {
    run("the_advice_about_a_ceph_key", Ceph::missing(), async || {
        let (server, folder) = (Ceph::start(), tempfile::tempdir()?);
        let cluster = one_node().await?;
        let admin = server.config().with_file_name("admin.keyring");
        let rights = || server.ceph(&["auth", "get", "client.admin"]);
        let before = rights();

        let add = format!(
            "volume add store {} --keyring {}",
            server.url(),
            admin.display()
        );
        let added = cluster.ctl(&add.split(' ').collect::<Vec<_>>()).await?;
        let added = added.ended(0)?;
        let output = added.out + &added.err;
        let warning = output.lines().find(|it| it.contains("is not limited"));
        let warning = warning.with_context(|| format!("no warning in {output}"))?;
        let mut quoted = warning.split('`').skip(1).step_by(2);
        let command = quoted.next().context("a command")?;
        host::run(
            Command::new("sh")
                .args(["-c", command])
                .env("CEPH_CONF", server.config())
                .current_dir(folder.path()),
        );
        ensure!(rights() == before, "{command} changed client.admin");

        let option = quoted.next().and_then(|it| it.split_once(' '));
        let (flag, file) = option.context("an option with a file")?;
        let keyring = folder.path().join(file);
        let set = format!("volume set store {flag} {}", keyring.display());
        cluster.does(&set).await?;
        let checked = cluster.ctl(&["volume", "check", "store"]).await?.ended(0)?;
        let output = checked.out + &checked.err;
        ensure!(
            output.contains("as client.baton-vms") && !output.contains("WARNING"),
            "{output}"
        );
        Ok(())
    })
}

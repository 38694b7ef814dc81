//! Imports a distribution's cloud image, configures it with cloud-init, and migrates it.

use anyhow::ensure;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::{all_or_skip, pc};

/// A public key without a known private key.
const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g ada@home";
/// Parts of cloud-init's first and last messages.
const BEGINS: &str = "Cloud-init v.";
const FINISHED: &str = " finished at ";
/// Follows the two minutes that a guest without a NIC waits for its network.
const AFTER_NETWORK: &str = "Net device info";
const PROMPT: &str = "ada@cloud:~$ ";

/// Starts a cluster and creates the VM `cloud` with these options.
async fn booting(options: &[&str]) -> anyhow::Result<TestCluster> {
    let image = pc::cloud_image()?.display().to_string();
    let cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    cluster.ctl(&["image", "import", &image]).await?.ended(0)?;
    let create = ["vm", "create", "cloud", "--memory", "512"];
    let create = [&create[..], &["--disk", "vol-a:1GiB:cloud"], options].concat();
    cluster.ctl(&create).await?.ended(0)?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long cloud-image"]
async fn cloud_init_installs_the_ssh_key() -> anyhow::Result<()> {
    if !all_or_skip("cloud_init_installs_the_ssh_key") {
        return Ok(());
    }
    let cluster = booting(&["--firmware", "bios", "--user", "ada", "--ssh-key", KEY]).await?;
    let mut terminal = cluster.terminal("cloud").await?;
    let keys = "/home/ada/.ssh/authorized_keys";
    for words in [BEGINS, AFTER_NETWORK, keys, "ada@home"] {
        terminal.wait_for(words).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long cloud-image"]
async fn user_data_applies_and_login_survives_migration() -> anyhow::Result<()> {
    if !all_or_skip("user_data_applies_and_login_survives_migration") {
        return Ok(());
    }
    let file = tempfile::NamedTempFile::new()?;
    let user_data = "#cloud-config\n\
        users: [{name: ada, plain_text_passwd: engine, lock_passwd: false, shell: /bin/bash}]\n\
        runcmd: [echo as it was told >/srv/told]\n";
    std::fs::write(&file, user_data)?;
    let path = file.path().display().to_string();
    let cluster = booting(&["--firmware", "uefi", "--user-data", &path]).await?;
    let mut terminal = cluster.terminal("cloud").await?;
    terminal.wait_for(BEGINS).await?;
    terminal.wait_for(AFTER_NETWORK).await?;
    let dialogue = [(FINISHED, ""), ("login: ", "ada"), ("Password: ", "engine")];
    for (asked, answer) in dialogue {
        terminal.wait_for(asked).await?;
        terminal.type_line(answer).await?;
    }
    terminal.wait_for(PROMPT).await?;

    let home = cluster.vm("cloud").await?.node;
    let to = if home == "n1" { "n2" } else { "n1" };
    let end = cluster.migrate("cloud", to).await?;
    ensure!(cluster.vm("cloud").await?.node == to, "{end:?}");
    let mut terminal = cluster.terminal("cloud").await?;
    terminal.type_line("sync && cat /srv/told").await?;
    terminal.wait_for("as it was told").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long cloud-image"]
async fn a_password_that_is_set_later_applies_at_the_next_start() -> anyhow::Result<()> {
    if !all_or_skip("a_password_that_is_set_later_applies_at_the_next_start") {
        return Ok(());
    }
    let cluster = booting(&["--firmware", "bios", "--user", "ada", "--ssh-key", KEY]).await?;
    let mut terminal = cluster.terminal("cloud").await?;
    for words in [BEGINS, AFTER_NETWORK, FINISHED] {
        terminal.wait_for(words).await?;
    }
    drop(terminal);
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "engine")?;
    let set = format!("vm set cloud --password-file {}", file.path().display());
    cluster.does(&set).await?;
    cluster.does("vm reboot cloud").await?;
    let mut terminal = cluster.terminal("cloud").await?;
    terminal.wait_for(BEGINS).await?;
    terminal.wait_for(AFTER_NETWORK).await?;
    let dialogue = [(FINISHED, ""), ("login: ", "ada"), ("Password: ", "engine")];
    for (asked, answer) in dialogue {
        terminal.wait_for(asked).await?;
        terminal.type_line(answer).await?;
    }
    terminal.wait_for(PROMPT).await?;
    Ok(())
}

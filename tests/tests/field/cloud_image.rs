//! A cloud image as distributions have them: brought in, told by cloud-init who may use it, and moved.

use anyhow::ensure;
use tests::cluster::TestCluster;
use tests::{all_or_skip, pc};

use super::setup;

/// Nobody has its other half.
const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g ada@home";
/// What cloud-init says first, and last.
const BEGINS: &str = "Cloud-init v.";
const FINISHED: &str = " finished at ";
const PROMPT: &str = "ada@cloud:~$ ";

/// A cluster in which the machine `cloud` boots, created with these options.
async fn booting(options: &[&str]) -> anyhow::Result<TestCluster> {
    let image = pc::cloud_image()?.display().to_string();
    let cluster = TestCluster::start(setup()).await?;
    cluster.ctl(&["image", "import", &image]).await?.ended(0)?;
    let create = ["vm", "create", "cloud", "--memory", "512"];
    let create = [&create[..], &["--disk", "vol-a:1GiB:cloud"], options].concat();
    cluster.ctl(&create).await?.ended(0)?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long cloud-image"]
async fn its_user_gets_the_key() -> anyhow::Result<()> {
    if !all_or_skip("its_user_gets_the_key") {
        return Ok(());
    }
    let cluster = booting(&["--firmware", "bios", "--user", "ada", "--ssh-key", KEY]).await?;
    let mut terminal = cluster.terminal("cloud").await?;
    for words in [BEGINS, "/home/ada/.ssh/authorized_keys", "ada@home"] {
        terminal.wait_for(words).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long cloud-image"]
async fn it_does_what_its_user_data_says_and_a_login_outlasts_a_move() -> anyhow::Result<()> {
    if !all_or_skip("it_does_what_its_user_data_says") {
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

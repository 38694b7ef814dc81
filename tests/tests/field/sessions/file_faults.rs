//! A file server that fails a disk's requests with statuses that no retry cures.

use anyhow::{Context, ensure};
use test_servers::samba::Samba;
use tests::cluster::{Setup, TestCluster};

use super::{alert, alert_ends, files_below, keeps_running, on_volume, password_options, run};

const FILE_CORRUPT_ERROR: u32 = 0xC000_0102;
const FILE_SYSTEM_LIMITATION: u32 = 0xC000_0427;

#[test]
fn the_remedy_of_a_storage_fault_resumes_the_guest() -> anyhow::Result<()> {
    run(
        "the_remedy_of_a_storage_fault",
        Samba::missing(),
        async || {
            let (server, folder) = (Samba::start(), tempfile::tempdir()?);
            let cluster = TestCluster::start(Setup::default()).await?;
            let options = password_options(folder.path(), Samba::PASSWORD)?;
            let add = format!("volume add store {} {options}", server.url());
            cluster.does(&add).await?;
            let vm = on_volume("db");
            cluster.create_on(&vm, Some("n1")).await?;
            keeps_running(&cluster).await?;
            let mut files = files_below(&server.path()).into_iter();
            let disk = files.find(|file| file.metadata().is_ok_and(|it| it.len() == vm.disk_bytes));
            let disk = disk.context("the disk's file")?;

            server.set_fault("fsync", &disk, FILE_CORRUPT_ERROR);
            let text = alert(&cluster, "storage-fault").await?;
            ensure!(text.contains("repair it"), "{text}");
            server.clear_fault();
            keeps_running(&cluster).await?;
            alert_ends(&cluster, "storage-fault").await?;

            server.set_fault("pwrite", &disk, FILE_SYSTEM_LIMITATION);
            let text = alert(&cluster, "storage-fault").await?;
            let (_, remedy) = text.rsplit_once("clusterctl ").context("a command")?;
            cluster.does(&remedy.replace("VOLUME", "vol-a")).await?;
            alert_ends(&cluster, "storage-fault").await?;
            keeps_running(&cluster).await
        },
    )
}

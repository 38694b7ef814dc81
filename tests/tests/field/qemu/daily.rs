//! Everyday VM commands, verified from inside the guest.

use anyhow::ensure;
use host_util::testing::wait_until;
use proto::admin::VmState;
use tests::cluster::{Setup, TestCluster};
use tests::pc::{worker_iso, worker_or_skip};

use super::{VM, boot, cluster, guest_finds, wait_working};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everyday_commands_reach_the_guest() -> anyhow::Result<()> {
    if !tests::all_or_skip("daily_verbs") || !worker_or_skip("daily_verbs") {
        return Ok(());
    }
    let cluster = cluster(Setup::nodes(3)).await?;
    let folder = tempfile::tempdir()?;
    let folder = folder.path().display().to_string();
    boot(&cluster, "--firmware bios --tpm --memory 256").await?;
    let count: u64 = cluster.shell(VM, "worker tpm").await?.parse()?;
    cluster
        .does(&format!("vm screenshot pc {folder}/pc.png"))
        .await?;
    let file = std::io::Cursor::new(std::fs::read(format!("{folder}/pc.png"))?);
    let mut picture = png::Decoder::new(file).read_info()?;
    let mut pixels = vec![0; picture.output_buffer_size().unwrap()];
    picture.next_frame(&mut pixels)?;
    ensure!(pixels.iter().any(|byte| *byte != 0), "its screen is black");
    changes_at_once(&cluster).await?;

    cluster.does("vm pause pc").await?;
    cluster.does("vm migrate pc --to n2").await?;
    let paused = async || Ok((cluster.vm(VM).await?.state() == VmState::Paused).then_some(()));
    wait_until("the VM to be paused there too", paused).await?;
    cluster.does("vm resume pc").await?;
    guest_finds(&cluster, HAS_CD).await?;

    remembers(&cluster).await?;
    changes_by_a_file(&cluster, &format!("{folder}/pc.yaml")).await?;
    // The TPM's state has survived a migration, a memory snapshot and a restart.
    ensure!(cluster.shell(VM, "worker tpm").await?.parse() == Ok(count + 1));
    cluster.does("vm rename pc old").await?;
    cluster.does("vm shutdown old").await?;
    ensure!(cluster.vm("old").await?.state() == VmState::Stopped);
    Ok(())
}

const HAS_CD: &str = "dd if=/dev/sr0 bs=2048 skip=16 count=1 | grep -q CD001";

async fn changes_at_once(cluster: &TestCluster) -> anyhow::Result<()> {
    cluster
        .refuses("vm set pc --cdrom worker", "is not an ISO image")
        .await?;
    cluster
        .does(&format!(
            "image import {} --name cd",
            worker_iso()?.display()
        ))
        .await?;
    cluster.does("vm set pc --cdrom cd --memory 224").await?;
    guest_finds(cluster, HAS_CD).await?;
    guest_finds(cluster, "grep 'balloon_inflate 8192' /proc/vmstat").await?;
    cluster.does("vm set pc --memory 256").await?;
    cluster.refuses("image delete cd --yes", "pc").await?;
    cluster.does("vm resize pc 64MiB").await?;
    guest_finds(cluster, "grep 131072 /sys/block/vda/size")
        .await
        .map(drop)
}

async fn remembers(cluster: &TestCluster) -> anyhow::Result<()> {
    cluster
        .shell(VM, "echo then | tee /word /data/word")
        .await?;
    cluster.does("vm snapshot create pc then --memory").await?;
    // The guest agent freezes and thaws the file system for this snapshot.
    let taken = cluster.does("vm snapshot create pc frozen").await?;
    ensure!(taken.contains("(quiesced)"), "{taken}");
    cluster
        .shell(VM, "echo now | tee /word /data/word; sync")
        .await?;
    cluster.does("vm snapshot delete pc frozen --yes").await?;
    cluster.does("vm stop pc --force").await?;
    cluster.does("vm snapshot revert pc then --yes").await?;
    cluster.does("vm start pc --on n3").await?;
    wait_working(cluster, 1).await?;
    let words = cluster
        .shell(
            VM,
            "sync; echo 3 >/proc/sys/vm/drop_caches; cat /word /data/word",
        )
        .await?;
    ensure!(words == "then\nthen", "{words}");
    cluster.does("vm snapshot delete pc then --yes").await?;
    let is_gone = async || {
        let listed = cluster.does("vm snapshot list pc --all -o json").await?;
        Ok((!listed.contains("\"then\"")).then_some(()))
    };
    wait_until("the snapshot's removal", is_gone).await
}

async fn changes_by_a_file(cluster: &TestCluster, file: &str) -> anyhow::Result<()> {
    cluster
        .does("vm set pc --add-disk vol-a:8MiB,bus=scsi --eject")
        .await?;
    let shown = cluster.does("vm show pc -o yaml").await?;
    std::fs::write(file, &shown)?;
    cluster.does(&format!("vm apply -f {file}")).await?;
    ensure!(cluster.does("vm show pc -o yaml").await? == shown);
    std::fs::write(file, shown.replace("memory_mib: 256", "memory_mib: 384"))?;
    let would = cluster
        .does(&format!("vm apply -f {file} --dry-run"))
        .await?;
    ensure!(
        would.contains("384") && would.contains("next start"),
        "{would}"
    );
    ensure!(cluster.does("vm show pc -o yaml").await? == shown);
    cluster.does(&format!("vm apply -f {file}")).await?;
    cluster.does("vm reboot pc").await?;
    wait_working(cluster, 2).await?;
    guest_finds(
        cluster,
        "grep 16384 /sys/block/sda/size && grep 'MemTotal: *3' /proc/meminfo",
    )
    .await
    .map(drop)
}

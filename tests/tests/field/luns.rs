//! A `lun:` volume on a file, which has the layout and the locks of a real one but no fence. See also `tests/san`.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use cluster_model::replicated::limits::QEMU_DISKS_MAX;
use cluster_model::storage::snapshots::SNAPSHOTS_MAX;
use clusterctl::local::{processes_of, program};
use host_util::testing::wait_until;
use nbd::NbdDisk;
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::VolumeView;
use tests::chaos::checker::check_blocks;
use tests::cluster::{Setup, TestCluster, TestVm};
use tests::ctl;
use tokio::net::UnixStream;

use super::exports::export;
use super::recovery::start_successor_on;
use super::{alert, alert_ends};

const MIB: u64 = 1 << 20;

struct Lun {
    file: File,
    path: PathBuf,
    folder: tempfile::TempDir,
}

impl Lun {
    fn new(mib: u64) -> anyhow::Result<Lun> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("lun");
        let file = File::create_new(&path)?;
        file.set_len(mib * MIB)?;
        Ok(Lun { file, path, folder })
    }

    fn url(&self) -> String {
        format!("lun:{}", self.path.display())
    }

    async fn check(&self) -> anyhow::Result<ctl::CommandOutput> {
        ctl::run("storage-broker", &["check-lun", &self.url()]).await
    }

    /// Measures the segments that no file has.
    fn unused_bytes(&self) -> anyhow::Result<u64> {
        let device = Arc::new(lun_layout::DirectFile::new(File::open(&self.path)?)?);
        let identity = lun_layout::Lun::identify(&*device)?;
        let free = lun_layout::Lun::open(device, identity)?.scan()?.free;
        Ok(free.len() as u64 * lun_layout::SEGMENT_BYTES)
    }

    /// Returns a column of the checker's line for a file.
    async fn listed(&self, name: &str, column: usize) -> anyhow::Result<String> {
        let listing = self.check().await?.out;
        let line = listing.lines().find(|it| it.ends_with(&format!(" {name}")));
        let found = line.and_then(|it| it.split_whitespace().nth(column));
        Ok(found.with_context(|| listing.clone())?.into())
    }
}

async fn start(nodes: u8, lun: &Lun) -> anyhow::Result<TestCluster> {
    let cluster = TestCluster::start(Setup::nodes(nodes)).await?;
    let add = format!("volume add san {}", lun.url());
    cluster.does(&add).await?;
    Ok(cluster)
}

fn on_lun(name: &str) -> TestVm {
    TestVm {
        volume: "san".into(),
        ..TestVm::small(name)
    }
}

async fn san(cluster: &TestCluster) -> anyhow::Result<VolumeView> {
    let volumes: Vec<VolumeView> =
        serde_json::from_str(&cluster.does("-o json volume list").await?)?;
    volumes
        .into_iter()
        .find(|it| it.name == "san")
        .context("no volume")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_lun_pauses_its_writer_until_it_grows() -> anyhow::Result<()> {
    const BLOCKS: u64 = 256;
    let lun = Lun::new(320)?;
    let cluster = start(1, &lun).await?;
    ensure!(san(&cluster).await?.fence_class == "none");
    cluster
        .does("vm create db --self-check --no-start --disk san:1MiB --disk san:1GiB")
        .await?;
    let (_export, disk) = export(&cluster, &lun.folder.path().join("db.nbd")).await?;
    // Each write allocates 1 MiB.
    let block = |number: u64| Bytes::from((number + 1).to_le_bytes().repeat(512));
    let write = async {
        for number in 0..BLOCKS {
            disk.write(number * MIB, block(number)).await?;
        }
        anyhow::Ok(disk.flush().await?)
    };
    let grow = async {
        let text = alert(&cluster, "storage-refuses").await?;
        ensure!(text.contains("san: the LUN is full"), "{text}");
        cluster
            .refuses(
                "vm create more --self-check --no-start --disk san:1MiB",
                "full",
            )
            .await?;
        anyhow::Ok(lun.file.set_len(1024 * MIB)?)
    };
    tokio::try_join!(write, grow)?;
    alert_ends(&cluster, "storage-refuses").await?;
    for number in 0..BLOCKS {
        ensure!(disk.read(number * MIB, 4096).await? == block(number));
    }
    cluster.does("vm prepare more").await?;
    lun.check().await?.ended(0).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_waits_for_a_large_map() -> anyhow::Result<()> {
    let lun = Lun::new(1024)?;
    let cluster = hold_map_until(&lun, "loading the block maps").await?;
    cluster.wait_running("db").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_load_does_not_block_the_agent() -> anyhow::Result<()> {
    let lun = Lun::new(1024)?;
    hold_map_until(&lun, "an agent action failed").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_listing_continues_while_its_volume_responds() -> anyhow::Result<()> {
    let lun = Lun::new(1024)?;
    let cluster = start(1, &lun).await?;
    let log = cluster.local.nodes[0].folder.join("clusterd.log");
    cluster
        .does("vm create db --self-check --no-start --disk san:1MiB")
        .await?;
    cluster.does("vm prepare db").await?;
    for (failpoint, line, call) in [
        ("list", "volume files san", "list the files"),
        ("delete", "-y vm delete db --purge", "delete a disk"),
    ] {
        cluster.arm("n1", &format!("broker.before_{failpoint}=hold"))?;
        let release = async {
            let message = format!("still waiting for the storage broker to {call}");
            let is_logged = async || Ok(std::fs::read_to_string(&log)?.find(&message));
            wait_until(&message, is_logged).await?;
            cluster.arm("n1", "")
        };
        tokio::try_join!(cluster.does(line), release)?;
    }
    Ok(())
}

/// Starts a VM with a large disk, whose map does not load until the daemon has logged `message`.
async fn hold_map_until(lun: &Lun, message: &str) -> anyhow::Result<TestCluster> {
    let cluster = start(1, lun).await?;
    cluster
        .does("vm create db --self-check --no-start --disk san:1MiB --disk san:8GiB")
        .await?;
    let log = cluster.local.nodes[0].folder.join("clusterd.log");
    let count = || anyhow::Ok(std::fs::read_to_string(&log)?.matches(message).count());
    let before = count()?;
    cluster.arm("n1", "lun.before_measure=hold")?;
    cluster.does("vm start db --no-wait").await?;
    wait_until(message, async || Ok((count()? > before).then_some(()))).await?;
    cluster.arm("n1", "")?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trimming_and_purging_return_space() -> anyhow::Result<()> {
    let lun = Lun::new(1024)?;
    let cluster = start(1, &lun).await?;
    cluster
        .does("vm create db --self-check --no-start --disk san:1MiB --disk san:160MiB")
        .await?;
    let (_export, disk) = export(&cluster, &lun.folder.path().join("db.nbd")).await?;
    for number in 0..8 {
        disk.write(number * MIB, vec![1; MIB as usize].into())
            .await?;
    }
    for number in 8..160 {
        disk.write(number * MIB, vec![1; 4096].into()).await?;
    }
    disk.flush().await?;
    let before = lun.unused_bytes()?;
    disk.write_zeroes(8 * MIB, 151 * MIB, true).await?;
    wait_until("the volume's space", async || {
        let (unused, free) = (lun.unused_bytes()?, san(&cluster).await?.free_bytes);
        // The host's pool has one segment.
        Ok((unused >= before + 64 * MIB && free + 32 * MIB == unused).then_some(()))
    })
    .await?;
    for (number, byte) in [(7, 1u8), (64, 0), (159, 1)] {
        ensure!(disk.read(number * MIB, 4096).await? == vec![byte; 4096]);
    }
    cluster.does("vm stop db").await?;
    cluster.does("-y vm delete db --purge").await?;
    let is_freed = async || Ok((lun.file.metadata()?.blocks() * 512 < 4 * MIB).then_some(()));
    wait_until("the array's space", is_freed).await?;
    Ok(())
}

/// Checks that a monitor's sandbox allows the Unix socket, which arrives with the shared buffers, for all possible files.
async fn check_confined_connection(monitor: i64) -> anyhow::Result<()> {
    let read = |name: &str| std::fs::read_to_string(format!("/proc/{monitor}/{name}"));
    ensure!(read("status")?.contains("Seccomp:\t2"));
    let is_mapped = async || Ok(read("maps")?.contains("memfd:disk-buffers").then_some(()));
    wait_until("the monitor's shared buffers", is_mapped).await?;

    let limits = read("limits")?;
    let line = limits.lines().find(|it| it.starts_with("Max open files"));
    let limit = line.and_then(|it| it.split_whitespace().nth(3));
    let needed = (2 * QEMU_DISKS_MAX * (SNAPSHOTS_MAX + 1)) as u64;
    let (_, available) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let limit: u64 = limit.context("no limit")?.parse()?;
    ensure!(limit >= needed.min(available), "{limits}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vm_survives_its_broker_and_then_its_cluster() -> anyhow::Result<()> {
    let lun = Lun::new(1024)?;
    let mut cluster = start(2, &lun).await?;
    let id = cluster.create_on(&on_lun("db"), Some("n1")).await?.id;
    let brokers = processes_of(&cluster.local.nodes[0].folder.join("broker.sock"));
    ensure!(!brokers.is_empty());
    for pid in brokers {
        kill(Pid::from_raw(pid), Signal::SIGKILL)?;
    }
    cluster.wait_progress("db").await?;
    check_confined_connection(cluster.vm("db").await?.monitor_pid.into()).await?;
    cluster.migrate("db", "n2").await?;
    let guest = cluster.wait_progress("db").await?;
    ensure!(guest.errors == 0 && guest.found_at_boot == 0, "{guest:?}");

    start_successor_on(&mut cluster, lun.url()).await?;
    let (token, socket) = (
        lun.listed("db.raw", 0).await?,
        lun.folder.path().join("nbd"),
    );
    let _export = tokio::process::Command::new(program("storage-broker")?)
        .args(["export", "--read-only", "--disk", "db.raw"])
        .args(["--volume", &lun.url(), "--token", &token, "--socket"])
        .arg(&socket)
        .kill_on_drop(true)
        .spawn()?;
    let connected = async || Ok(UnixStream::connect(&socket).await.ok());
    let disk = NbdDisk::connect(wait_until("the export", connected).await?, "").await?;
    let content = disk.read(0, on_lun("db").disk_bytes as u32).await?;
    check_blocks(&content, id, cluster.witness("db")?)?;

    cluster.does("-y cluster recover --scan vol-a").await?;
    cluster.does("vm start db").await?;
    cluster.wait_running("db").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_and_damaged_contents_are_left_alone() -> anyhow::Result<()> {
    let lun = Lun::new(512)?;
    let cluster = start(1, &lun).await?;
    let other = TestCluster::start(Setup::default()).await?;
    let add = format!("volume add san {}", lun.url());
    other.refuses(&add, "another cluster").await?;

    // A partition table, an ext4 superblock, and the backup of a GPT.
    for offset in [510, 1080, 512 * MIB - 512] {
        let used = Lun::new(512)?;
        used.file.write_all_at(b"EF", offset)?;
        let before = used.file.metadata()?.modified()?;
        let add = format!("volume add used {}", used.url());
        cluster.refuses(&add, "has data at byte").await?;
        ensure!(used.file.metadata()?.modified()? == before);
    }

    cluster
        .does("vm create db --self-check --no-start --disk san:1MiB")
        .await?;
    cluster
        .does("vm create web --self-check --no-start --disk san:1MiB")
        .await?;
    let path = cluster.vm("db").await?.disks[0].path.clone();
    let record = 32 * MIB + 4096 * lun.listed(&path, 3).await?.parse::<u64>()?;
    let mut intact = [0; 512];
    lun.file.read_exact_at(&mut intact, record)?;
    lun.file.write_all_at(b"X", record + 33)?;
    let report = lun.check().await?;
    ensure!(
        report.code != 0 && report.out.contains("DAMAGED"),
        "{report:?}"
    );
    cluster.refuses("vm start db", "damaged").await?;
    cluster.does("vm start web").await?;
    lun.file.write_all_at(&intact, record)?;
    cluster.does("vm start db").await?;
    cluster.does("vm stop --force db").await?;
    cluster.does("vm stop --force web").await?;

    // Follow the advice of the refusal.
    drop(cluster);
    for offset in [0, 448 * MIB] {
        lun.file.write_all_at(&vec![0; 64 << 20], offset)?;
    }
    other.does(&add).await?;
    other
        .does("vm create db --self-check --disk san:1MiB")
        .await?;
    lun.check().await?.ended(0).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outdated_copy_does_not_replace_a_lun() -> anyhow::Result<()> {
    let (lun, copy) = (Lun::new(320)?, Lun::new(320)?);
    let cluster = start(1, &lun).await?;
    let paths = [&lun.path, &copy.path];
    super::run("cp", &paths)?;
    cluster
        .does("vm create db --self-check --no-start --disk san:1MiB")
        .await?;
    cluster.does("vm prepare db").await?;

    let before = san(&cluster).await?.url;
    let set = format!("volume set san --url {}", copy.url());
    cluster.refuses(&set, "missing or incomplete").await?;
    cluster.does("vm export db --run true").await?;
    cluster.does("cluster set trash_retention_s=3d").await?;
    cluster.does("-y vm delete db").await?;
    cluster.refuses(&set, "--abandon-missing-files").await?;
    // No VM can have started on the copy.
    let events = cluster.events().await?;
    ensure!(events.iter().all(|it| it.kind != "volume.relocated"));
    ensure!(san(&cluster).await?.url == before);

    super::run("cp", &paths)?;
    cluster.does(&set).await?;
    cluster.does("volume trash restore --vm db").await?;
    cluster.does("vm export db --run true").await.map(drop)
}

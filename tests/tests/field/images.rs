//! Images, clones and disk resizing.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{ImageBegins, ImageListRequest, ImagePart};
use tests::chaos::checker::{check_blocks, newest_block};
use tests::cluster::{Setup, TestCluster, TestVm};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

const MIB: usize = 1 << 20;

/// Returns consecutive numbers with a zeroed range in the middle.
fn content() -> Vec<u8> {
    let numbers = (0..4 * MIB as u32 / 4).flat_map(u32::to_le_bytes);
    let mut content: Vec<u8> = numbers.collect();
    content[MIB..3 * MIB].fill(0);
    content
}

/// Lists the shared volume's disk files whose names start with `beginning`.
fn files(cluster: &TestCluster, beginning: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = super::files(cluster)?;
    files.retain(|file| {
        let name = file.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.starts_with(beginning))
    });
    Ok(files)
}

async fn is_gone(cluster: &TestCluster, beginning: &str) -> anyhow::Result<()> {
    wait_until(&format!("{beginning}… to be deleted"), async || {
        Ok(files(cluster, beginning)?.is_empty().then_some(()))
    })
    .await
}

/// Starts an image upload and abandons it.
async fn abandon_upload(cluster: &TestCluster) -> anyhow::Result<()> {
    let begins = ImageBegins {
        change: clusterctl::client::change(None, "").into(),
        name: "half".into(),
        volume: "vol-a".into(),
        size_bytes: 4 * MIB as u64,
        ..ImageBegins::default()
    };
    let first = ImagePart {
        begins: Some(begins),
        ..ImagePart::default()
    };
    let piece = ImagePart {
        data: vec![7; MIB],
        ..ImagePart::default()
    };
    let (send, parts) = tokio::sync::mpsc::channel(2);
    send.send(first).await?;
    send.send(piece).await?;
    let mut api = cluster.api().await?;
    let parts = tokio_stream::wrappers::ReceiverStream::new(parts);
    let mut answers = api.api.image_put(parts).await?.into_inner();
    let written = answers.message().await?.context("how far it is")?;
    ensure!(written.bytes == MIB as u64, "{written:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn images_are_verified_and_cleaned_up() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("Debian_12.img");
    std::fs::write(&file, content())?;
    let file = file.display().to_string();
    let imported = cluster.ctl(&["image", "import", &file]).await?.ended(0)?;
    ensure!(
        imported.out.contains("--image debian-12 --disk vol-a:4MiB"),
        "{imported:?}"
    );
    let again = cluster.ctl(&["image", "import", &file]).await?;
    ensure!(again.refuses_with(&["debian-12"]), "{again:?}");

    let disks = [
        "--self-check",
        "--disk",
        "vol-a:16MiB",
        "--disk",
        "vol-a:8MiB:debian-12",
    ];
    let create = [&["vm", "create", "web", "--memory", "64"], &disks[..]].concat();
    cluster.ctl(&create).await?.ended(0)?;
    let vm = cluster.wait_progress("web").await?;
    ensure!(vm.errors == 0, "{vm:?}");
    let disk = cluster.vm("web").await?.disks[1].path.clone();
    let made = std::fs::read(cluster.local.nfs_root().join(disk))?;
    ensure!(made[..4 * MIB] == content(), "it has something else");
    ensure!(made[4 * MIB..].iter().all(|byte| *byte == 0));

    let verify = ["image", "verify", "debian-12"];
    cluster.ctl(&verify).await?.ended(0)?;
    let stored = files(&cluster, "image-debian-12")?;
    let stored = stored.first().context("its file")?;
    let mut damaged = std::fs::read(stored)?;
    damaged[3 * MIB + 5] ^= 1;
    std::fs::write(stored, damaged)?;
    let found = cluster.ctl(&verify).await?;
    ensure!(
        found.refuses_with(&["no longer matches its checksum"]),
        "{found:?}"
    );
    let delete = ["--yes", "image", "delete", "debian-12"];
    cluster.ctl(&delete).await?.ended(0)?;
    is_gone(&cluster, "image-debian-12").await?;

    abandon_upload(&cluster).await?;
    wait_until("the half of an image to be given up", async || {
        let mut api = cluster.api().await?;
        let left = api.api.image_list(ImageListRequest {}).await?;
        Ok(left.into_inner().images.is_empty().then_some(()))
    })
    .await?;
    is_gone(&cluster, "image-half").await?;

    import_from_url(&cluster).await
}

/// Serves one file on loopback. Returns the server's address, and the number of its downloads.
async fn serve(file: Vec<u8>) -> anyhow::Result<(SocketAddr, Arc<AtomicUsize>)> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let (address, downloads) = (listener.local_addr()?, Arc::<AtomicUsize>::default());
    let count = downloads.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut request) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut request).await.is_ok_and(|it| it > 2) {}
            count.fetch_add(1, Ordering::SeqCst);
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", file.len());
            let _ = stream.write_all(&[head.as_bytes(), &file].concat()).await;
        }
    });
    Ok((address, downloads))
}

async fn import_from_url(cluster: &TestCluster) -> anyhow::Result<()> {
    let file = zstd::encode_all(&content()[..], 1)?;
    let digest = ring::digest::digest(&ring::digest::SHA256, &file);
    let digest: String = digest
        .as_ref()
        .iter()
        .map(|it| format!("{it:02x}"))
        .collect();
    let (address, downloads) = serve(file).await?;
    let (url, wrong) = (
        format!("http://ann:hush@{address}/os.raw.zst"),
        "0".repeat(64),
    );

    let refused = cluster
        .ctl(&["image", "import", &url, "--checksum", &wrong])
        .await?;
    ensure!(
        refused.refuses_with(&[&digest]) && !refused.err.contains("hush"),
        "{refused:?}"
    );
    let imported = cluster.ctl(&["image", "import", &url]).await?.ended(0)?;
    ensure!(
        imported.err.contains("no boot record") && !imported.err.contains("hush"),
        "{imported:?}"
    );
    let stored = files(cluster, "image-os")?;
    ensure!(std::fs::read(stored.first().context("its file")?)? == content());

    let images = files(cluster, "image-")?.len();
    for vm in ["first", "second"] {
        let line = format!("vm create {vm} --image {url} --checksum sha256:{digest} --no-start");
        cluster.does(&line).await?;
    }
    ensure!(
        downloads.load(Ordering::SeqCst) == 4 && files(cluster, "image-")?.len() == images,
        "each VM must get its own download, and no image"
    );
    Ok(())
}

fn blocks(file: &Path, machine: u64, flushed: u64) -> anyhow::Result<u64> {
    let content = std::fs::read(file)?;
    check_blocks(&content, machine, flushed)?;
    newest_block(&content, machine)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_clone_is_a_point_in_time_copy() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let machine = cluster.create(&TestVm::small("db")).await?.id;
    cluster.wait_progress("db").await?;
    let before = cluster.witness("db")?;
    let clone = ["vm", "clone", "db", "db-2", "--no-start"];
    cluster.ctl(&clone).await?.ended(0)?;
    let later = cluster.witness("db")?;
    let disk = cluster.vm("db-2").await?.disks[0].path.clone();
    let newest = blocks(&cluster.local.nfs_root().join(disk), machine, before)?;
    ensure!(newest <= later + 1, "{newest} came after it: {later}");
    let again = cluster.ctl(&clone).await?;
    ensure!(again.refuses_with(&["`db-2` already"]), "{again:?}");
    // The source keeps no snapshot, and the clone is an ordinary VM.
    let snapshots = cluster.vm("db").await?.snapshots;
    ensure!(snapshots.is_empty(), "{snapshots:?}");
    cluster.ctl(&["vm", "start", "db-2"]).await?.ended(0)?;
    let delete = ["--yes", "vm", "delete", "db-2"];
    cluster
        .ctl(&["vm", "stop", "db-2", "--force"])
        .await?
        .ended(0)?;
    cluster.ctl(&delete).await?.ended(0)?;
    is_gone(&cluster, "image-db-2").await?;
    cluster.no_loss("db")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_grows_online_and_after_migration() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    let disks = ["--disk", "vol-a:16MiB", "--disk", "vol-a:16MiB"];
    let create = [
        &["vm", "create", "db", "--self-check", "--memory", "64"],
        &disks[..],
    ]
    .concat();
    cluster.ctl(&create).await?.ended(0)?;
    cluster.wait_progress("db").await?;
    let grow = async |size: &str| {
        let resize = ["vm", "resize", "db", size, "--disk", "1"];
        cluster.ctl(&resize).await
    };
    let file_mib = async || {
        let disk = cluster.vm("db").await?.disks[1].path.clone();
        let file = cluster.local.nfs_root().join(disk);
        anyhow::Ok(std::fs::metadata(file)?.len() / MIB as u64)
    };
    grow("32MiB").await?.ended(0)?;
    ensure!(file_mib().await? == 32);
    let smaller = grow("20MiB").await?;
    ensure!(
        smaller.refuses_with(&["disks can only grow"]),
        "{smaller:?}"
    );
    let from = cluster.vm("db").await?.node;
    let to = if from == "n1" { "n2" } else { "n1" };
    cluster.migrate("db", to).await?;
    grow("48MiB").await?.ended(0)?;
    ensure!(file_mib().await? == 48);
    cluster.stop("db").await?;
    grow("64MiB").await?.ended(0)?;
    ensure!(file_mib().await? == 64);
    cluster.ctl(&["vm", "start", "db"]).await?.ended(0)?;
    let guest = cluster.wait_progress("db").await?;
    ensure!(guest.errors == 0, "{guest:?}");
    Ok(())
}

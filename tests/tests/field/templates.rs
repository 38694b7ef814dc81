//! Images from VMs and URLs, customized clones, scheduled snapshots, and disks that change despite snapshots.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::ImageListRequest;
use proto::admin::vm_spec::Boot;
use tests::cluster::{Setup, TestCluster};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

const MIB: usize = 1 << 20;

async fn one_node() -> anyhow::Result<TestCluster> {
    TestCluster::start(Setup::default()).await
}

/// The contents of an image on `vol-a`.
pub(super) async fn image(cluster: &TestCluster, name: &str) -> anyhow::Result<Vec<u8>> {
    let listed = cluster
        .api()
        .await?
        .api
        .image_list(ImageListRequest {})
        .await?;
    let mut images = listed.into_inner().images.into_iter();
    let image = images.find(|it| it.name == name).context("the image")?;
    Ok(std::fs::read(cluster.local.nfs_root().join(image.path))?)
}

/// Reads a VM's disk by making an image of it. `source` is the VM and further options.
pub(super) async fn read(cluster: &TestCluster, source: &str) -> anyhow::Result<Vec<u8>> {
    let create = format!("image create read --volume vol-a --from-vm {source}");
    cluster.does(&create).await?;
    let contents = image(cluster, "read").await?;
    cluster.does("image verify read").await?;
    cluster.does("-y image delete read").await?;
    Ok(contents)
}

/// Serves fixed responses, by path, on loopback.
async fn serve(responses: BTreeMap<&'static str, Vec<u8>>) -> anyhow::Result<SocketAddr> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut request) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut request).await.is_ok_and(|it| it > 2) {}
            let path = request.split([' ', '?']).nth(1).unwrap_or_default();
            let missing = response("404 Not Found", b"");
            let _ = stream
                .write_all(responses.get(path).unwrap_or(&missing))
                .await;
        }
    });
    Ok(address)
}

/// `head` is the status and any further headers. The body ends with the connection.
fn response(head: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("HTTP/1.1 {head}\r\nConnection: close\r\n\r\n");
    [head.as_bytes(), body].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_downloads_and_checks_images() -> anyhow::Result<()> {
    let (cluster, folder) = (one_node().await?, tempfile::tempdir()?);
    let mut raw = [0x80, 0].repeat(2 * MIB);
    raw[MIB..3 * MIB].fill(0);
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (plain, converted, overlay) = (path("raw"), path("qcow2"), path("overlay"));
    std::fs::write(&plain, &raw)?;
    super::run(
        "qemu-img",
        &["convert", "-c", "-O", "qcow2", &plain, &converted],
    )?;
    let backed = [
        "create", "-q", "-f", "qcow2", "-F", "raw", "-b", &plain, &overlay,
    ];
    super::run("qemu-img", &backed)?;
    let qcow2 = std::fs::read(&converted)?;
    let digest = ring::digest::digest(&ring::digest::SHA256, &qcow2);
    let digest: String = digest
        .as_ref()
        .iter()
        .map(|it| format!("{it:02x}"))
        .collect();
    let file = |body: &[u8]| response(&format!("200 OK\r\nContent-Length: {}", body.len()), body);
    let responses = [
        ("/os.qcow2", file(&qcow2)),
        ("/unsized", response("200 OK", &qcow2)),
        ("/odd.raw", file(&raw[..70_000])),
        ("/latest", response("302 Found\r\nLocation: /unsized", b"")),
        ("/loop", response("302 Found\r\nLocation: /loop", b"")),
        (
            "/page",
            response(
                "200 OK\r\nTransfer-Encoding: chunked",
                b"14\r\n<html>Sign in</html>\r\n0\r\n\r\n",
            ),
        ),
        ("/overlay", file(&std::fs::read(&overlay)?)),
        (
            "/short",
            response("200 OK\r\nContent-Length: 99999", &raw[..512]),
        ),
        (
            "/huge",
            response("200 OK\r\nContent-Length: 999999999999", b""),
        ),
    ];
    let server = serve(responses.into()).await?;
    let download = |rest: &str| format!("image download http://{server}/{rest}");

    let wrong_checksum = format!("os.qcow2 --checksum {}", "0".repeat(64));
    for (rest, words) in [
        (wrong_checksum.as_str(), digest.as_str()),
        ("os.qcow2 --checksum md5:00", "SHA-256"),
        ("os.qcow2 --kind iso", "ISO"),
        ("missing?key=hush", "404"),
        ("loop", "redirects"),
        ("page", "E-IMAGE"),
        ("unsized", "does not state its length"),
        ("overlay", "backing"),
        ("short", "cannot download"),
        ("huge", "larger than"),
    ] {
        cluster.refuses(&download(rest), words).await?;
    }
    let with_password = format!("image download http://ann:hush@{server}/os.qcow2");
    cluster.refuses(&with_password, "password").await?;
    for listing in ["operation list", "events", "audit"] {
        let shown = cluster.does(&format!("{listing} -o json")).await?;
        ensure!(!shown.contains("hush"), "{shown}");
    }
    ensure!(super::files(&cluster)?.is_empty());

    let redirected = format!("latest --name os --checksum sha256:{digest}");
    cluster.does(&download(&redirected)).await?;
    ensure!(image(&cluster, "os").await? == raw);
    cluster.does("image verify os").await?;
    cluster.refuses(&download("os.qcow2"), "already").await?;
    cluster.does(&download("odd.raw")).await?;
    ensure!(image(&cluster, "odd").await? == [&raw[..70_000], &[0; 144]].concat());
    let spool = std::fs::read_dir(cluster.local.nodes[0].folder.join("downloads"));
    ensure!(spool?.next().is_none());
    Ok(())
}

/// Writes one byte value over a range of the second disk of the stopped VM `db`.
async fn write(
    cluster: &TestCluster,
    offset: usize,
    length: usize,
    byte: u8,
) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (mut export, disk) = super::exports::export(cluster, &folder.path().join("nbd")).await?;
    disk.write(offset as u64, vec![byte; length].into()).await?;
    drop(export.stdin.take());
    ensure!(export.wait().await?.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_vm_grows_and_gains_disks_despite_snapshots() -> anyhow::Result<()> {
    // The disk does not end at a block boundary.
    const SMALL: usize = 100 << 10;
    let cluster = one_node().await?;
    let create = "vm create db --self-check --memory 32 --disk vol-a:4MiB --disk vol-a:100KiB";
    cluster.does(&format!("{create} --no-start")).await?;
    write(&cluster, 0, SMALL, 1).await?;
    cluster
        .does("vm snapshot create db small --description first")
        .await?;
    cluster.does("vm resize db 1MiB --disk 1").await?;
    cluster.does("vm set db --add-disk vol-a:1MiB").await?;
    cluster.does("vm snapshot create db large").await?;
    write(&cluster, 0, MIB, 2).await?;
    let listed = cluster.vm("db").await?.snapshots.remove(0);
    ensure!(
        listed.description == "first" && listed.later_disks == [2] && listed.grown_disks == [1]
    );
    let later = "image create later --from-vm db --snapshot small --disk 2";
    cluster.refuses(later, "added after").await?;
    cluster
        .refuses("-y vm set db --remove-disk 1", "a snapshot includes")
        .await?;

    let reverted = [vec![1; SMALL], vec![0; MIB - SMALL]].concat();
    ensure!(read(&cluster, "db --disk 1 --snapshot large").await? == reverted);
    cluster.does("-y vm snapshot delete db large").await?;
    wait_for_merges(&cluster, "db").await?;
    ensure!(read(&cluster, "db --disk 1 --snapshot small").await? == [1; SMALL]);
    ensure!(read(&cluster, "db --disk 1").await? == vec![2; MIB]);

    let third = cluster.vm("db").await?.disks[2].path.clone();
    let third = cluster.local.nfs_root().join(third);
    let file = std::fs::File::options().write(true).open(&third)?;
    std::os::unix::fs::FileExt::write_all_at(&file, b"later", 0)?;
    cluster.does("-y vm snapshot revert db small").await?;
    cluster.does("vm export db --run true").await?;
    ensure!(read(&cluster, "db --disk 1").await? == reverted);
    ensure!(std::fs::read(third)?.starts_with(b"later"));
    Ok(())
}

pub(super) async fn wait_for_merges(cluster: &TestCluster, vm: &str) -> anyhow::Result<()> {
    let list = format!("vm snapshot list {vm}");
    let merged = async || Ok((!cluster.does(&list).await?.contains("deleting")).then_some(()));
    wait_until("the merges", merged).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clone_takes_new_cloud_init_data_and_tags() -> anyhow::Result<()> {
    const KEY: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";
    let (cluster, folder) = (one_node().await?, tempfile::tempdir()?);
    let (key, script) = (folder.path().join("id.pub"), folder.path().join("script"));
    std::fs::write(&key, KEY)?;
    std::fs::write(&script, "#!/bin/sh\ntrue\n")?;
    cluster.does("network add lan --bridge br0").await?;
    let create = "vm create web --firmware bios --memory 64 --disk vol-a:1MiB --nic lan --tag prod";
    let options = format!("--ssh-key {} --address 10.0.0.5/24", key.display());
    cluster
        .does(&format!("{create} {options} --no-start"))
        .await?;
    cluster
        .does("vm clone web a --address 10.0.0.6/24 --tag test --no-start")
        .await?;
    let clone = format!("vm clone web b --user-data {} --no-tags", script.display());
    cluster.does(&format!("{clone} --no-start")).await?;

    let mut found = Vec::new();
    for name in ["web", "a", "b"] {
        let spec = cluster.vm(name).await?.spec.context("a specification")?;
        let Some(Boot::Disk(boot)) = spec.boot.clone() else {
            anyhow::bail!("{name} is no QEMU guest");
        };
        found.push((spec, boot.cloud_init.context("cloud-init data")?));
    }
    let [(web, _), (a, of_a), (b, of_b)] = &found[..] else {
        unreachable!("three VMs were read");
    };
    ensure!(a.uuid != web.uuid && a.nics[0].mac != web.nics[0].mac && a.tags == ["test"]);
    let network = &of_a.network_config;
    ensure!(
        network.contains("10.0.0.6/24") && network.contains(&a.nics[0].mac),
        "{network}"
    );
    ensure!(of_a.user_data.contains(KEY), "{of_a:?}");
    ensure!(
        b.tags.is_empty() && of_b.network_config.is_empty(),
        "{of_b:?}"
    );
    ensure!(of_b.user_data.starts_with("#!/bin/sh"), "{of_b:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn schedule_keeps_its_newest_snapshot_and_the_users() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    cluster
        .does("vm create db --self-check --memory 32 --disk vol-a:4MiB")
        .await?;
    cluster.does("vm snapshot create db often-mine").await?;
    cluster
        .does("vm snapshot describe db often-mine keep")
        .await?;
    let set = "vm snapshot schedule set often --vm db --every 10s --keep-last 1";
    cluster.does(set).await?;
    let mut first = None;
    let is_replaced = async || {
        let snapshots = cluster.vm("db").await?.snapshots;
        ensure!(snapshots[0].description == "keep", "{snapshots:?}");
        Ok(match &snapshots[1..] {
            [only] => (*first.get_or_insert(only.id) != only.id).then_some(()),
            _ => None,
        })
    };
    wait_until("the second snapshot to replace the first", is_replaced).await?;
    cluster.does("vm snapshot schedule remove often").await?;
    let snapshots = cluster.vm("db").await?.snapshots;
    ensure!(snapshots.len() >= 2 && snapshots.iter().all(|it| it.schedule.is_empty()));
    Ok(())
}

//! Unusable volumes are refused with advice, a full volume loses no data, and foreign files are not touched.

use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::VolumeAddRequest;
use tests::bad_input::{change, ensure_undisturbed, refused};
use tests::cluster::{Setup, TestCluster, TestVm};

/// An NFS server on a small tmpfs, in user and mount namespaces so that it needs no root.
struct SmallServer {
    child: Child,
    url: String,
    root: PathBuf,
    _folder: tempfile::TempDir,
}

impl SmallServer {
    /// Returns `None` if the host forbids unprivileged namespaces.
    async fn start(
        address: IpAddr,
        mib: u32,
        read_only: bool,
    ) -> anyhow::Result<Option<SmallServer>> {
        let folder = tempfile::tempdir()?;
        let root = folder.path().join("root");
        std::fs::create_dir(&root)?;
        let address = SocketAddr::new(address, 2049);
        let access = if read_only { "--read-only" } else { "" };
        let script = format!(
            "mount -t tmpfs -o size={mib}m tmpfs \"$0\" && exec \"$1\" serve-nfs --listen {address} --root \"$0\" --export /baton {access}"
        );
        let log = std::fs::File::create(folder.path().join("log"))?;
        let child = Command::new("unshare")
            .args(["--map-root-user", "--mount", "sh", "-c", &script])
            .arg(&root)
            .arg(clusterctl::local::program("storage-broker")?)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()?;
        let pid = child.id();
        let mut server = SmallServer {
            root: PathBuf::from(format!("/proc/{pid}/root{}", root.display())),
            url: format!("nfs://{address}/baton"),
            child,
            _folder: folder,
        };
        // The port opens before the server has created its journal. It prints its URL afterwards.
        let stdout = server.child.stdout.take().context("no stdout")?;
        let read_line = move || BufReader::new(stdout).read_line(&mut String::new());
        if tokio::task::spawn_blocking(read_line).await?? == 0 {
            server.child.wait()?;
            let output = std::fs::read_to_string(server._folder.path().join("log"))?;
            host_util::skip!("bad_volumes (small volumes)", "{}", output.trim());
            return Ok(None);
        }
        Ok(Some(server))
    }

    fn fill(&self) -> anyhow::Result<()> {
        let mut file = std::fs::File::create(self.root.join("filler"))?;
        let chunk = vec![1; 64 << 10];
        loop {
            match std::io::Write::write(&mut file, &chunk) {
                Ok(_) => {}
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn make_room(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(self.root.join("filler"))?)
    }
}

impl Drop for SmallServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusable_or_full_volume_loses_nothing() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let vm = cluster.create(&TestVm::small("vm-a")).await?;
    let foreign = tempfile::tempdir()?;
    let identity = std::fs::read_to_string(cluster.local.nfs_root().join(".baton-volume.json"))?;
    let mut identity: serde_json::Value = serde_json::from_str(&identity)?;
    identity["cluster_id"] = "11111111-2222-3333-4444-555555555555".into();
    let identity_text = identity.to_string();
    std::fs::write(foreign.path().join(".baton-volume.json"), &identity_text)?;
    let foreign_url = format!("dir:{}", foreign.path().display());
    let garbled = tempfile::tempdir()?;
    std::fs::write(garbled.path().join(".baton-volume.json"), b"\0\xff{")?;
    let garbled_url = format!("dir:{}", garbled.path().display());
    let nobody = format!("nfs://{}:9/baton", cluster.ip("n1"));
    let no_nfs = format!("nfs://{}:7441/baton", cluster.ip("n1"));
    let no_export = format!("nfs://{}:2049/other", cluster.ip("nfs"));
    let cases: [(&str, &str, &[&str]); 9] = [
        ("vol-a", "dir:/tmp", &["E-EXISTS", "vol-a", "another name"]),
        ("Vol", "dir:/tmp", &["E-NAME", "a-z"]),
        ("v", "ftp://host/x", &["ftp://host/x", "nfs://"]),
        (
            "v",
            "dir:relative",
            &["dir:relative", "must begin with `/`"],
        ),
        ("v", "dir:/nowhere/at/all", &["/nowhere/at/all", "exist"]),
        ("v", &nobody, &["E-VOLUME", &nobody, "reach"]),
        ("v", &no_nfs, &["E-VOLUME", &no_nfs]),
        ("v", &no_export, &["E-VOLUME", "/other", "export"]),
        (
            "v",
            &foreign_url,
            &["another cluster", "11111111-2222", ".baton-volume.json"],
        ),
    ];
    for (name, url, words) in cases {
        let output = cluster.ctl(&["volume", "add", name, url]).await?;
        refused(&format!("volume add {name} {url}"), &output, words)?;
    }
    let output = cluster.ctl(&["volume", "add", "v", &garbled_url]).await?;
    refused("a garbled identity", &output, &[".baton-volume.json"])?;
    let kept = std::fs::read_to_string(foreign.path().join(".baton-volume.json"))?;
    ensure!(
        kept == identity_text,
        "the other cluster's volume was changed"
    );

    // Deleting a VM whose disks were never created keeps an existing file of the same name.
    let somebodys = cluster.local.nfs_root().join("taken-0.raw");
    std::fs::write(&somebodys, b"mine")?;
    let create = [
        "vm",
        "create",
        "taken",
        "--self-check",
        "--no-start",
        "--memory",
        "64",
        "--working-set",
        "8",
        "--disk",
        "vol-a:4MiB",
    ];
    let output = cluster.ctl(&create).await?;
    ensure!(output.code == 0, "{}", output.err);
    let output = cluster.ctl(&["vm", "delete", "taken", "--yes"]).await?;
    ensure!(output.code == 0, "{}", output.err);
    ensure!(
        std::fs::read(&somebodys)? == b"mine",
        "somebody's file was changed"
    );

    let [a, b, _] = cluster.local.plan.subnet;
    let ip = |last: u8| IpAddr::from([a, b, cluster.local.plan.subnet[2], last]);
    if let Some(server) = SmallServer::start(ip(201), 8, true).await? {
        let output = cluster.ctl(&["volume", "add", "v", &server.url]).await?;
        refused("a read-only volume", &output, &["read-only", "read-write"])?;
    }
    if let Some(server) = SmallServer::start(ip(202), 12, false).await? {
        server.fill()?;
        let output = cluster.ctl(&["volume", "add", "v", &server.url]).await?;
        refused("a full volume", &output, &["full", "free space"])?;
        server.make_room()?;
        full_while_running(&cluster, &server).await?;
    }
    let volumes = cluster.ctl(&["-o", "json", "volume", "list"]).await?;
    let volumes: Vec<serde_json::Value> = serde_json::from_str(&volumes.out)?;
    ensure!(
        volumes.iter().all(|volume| volume["name"] != "v"),
        "{volumes:?}"
    );
    ensure_undisturbed(&cluster, &vm).await
}

/// Checks that a guest waits while its volume is full, and resumes when space is freed.
async fn full_while_running(cluster: &TestCluster, server: &SmallServer) -> anyhow::Result<()> {
    let request = VolumeAddRequest {
        change: change(),
        protected_cache: true,
        name: "small".into(),
        url: server.url.clone(),
        ..Default::default()
    };
    cluster.api().await?.api.volume_add(request).await?;
    let image = tempfile::NamedTempFile::new()?;
    std::fs::write(image.path(), vec![7; 16 << 20])?;
    let disk = format!("small:16MiB:{}", image.path().display());
    let output = cluster
        .ctl(&[
            "vm",
            "create",
            "large",
            "--self-check",
            "--memory",
            "64",
            "--working-set",
            "8",
            "--disk",
            &disk,
        ])
        .await?;
    refused(
        "an image larger than the volume",
        &output,
        &["full", "free space"],
    )?;
    let output = cluster.ctl(&["vm", "stop", "large"]).await?;
    ensure!(output.code == 0, "{}", output.err);
    let output = cluster.ctl(&["vm", "delete", "large", "--yes"]).await?;
    ensure!(output.code == 0, "{}", output.err);

    let output = cluster
        .ctl(&[
            "vm",
            "create",
            "writer",
            "--self-check",
            "--memory",
            "64",
            "--working-set",
            "8",
            "--disk",
            "small:64MiB",
        ])
        .await?;
    ensure!(output.code == 0, "{}", output.err);
    cluster.wait_progress("writer").await?;
    server.fill()?;
    // The guest keeps writing new blocks of its sparse disk, so it soon stalls.
    wait_until("the guest to wait for room", async || {
        let why = cluster.does("why vm/writer").await?;
        Ok(why.contains("small is full").then_some(()))
    })
    .await?;
    let earlier = cluster.vm("writer").await?.guest.context("no guest")?;
    ensure!(
        earlier.errors == 0,
        "the guest saw an error: {}",
        earlier.error
    );
    server.make_room()?;
    let guest = cluster.wait_progress("writer").await?;
    ensure!(
        guest.flushed > earlier.flushed && guest.found_at_boot == 0,
        "{guest:?}"
    );
    // A disk on a full volume can still be claimed for a new token, and keeps its flushed blocks.
    server.fill()?;
    let output = cluster.ctl(&["vm", "stop", "writer", "--force"]).await?;
    ensure!(output.code == 0, "{}", output.err);
    let output = cluster.ctl(&["vm", "start", "writer"]).await?;
    ensure!(
        output.code == 0,
        "a machine of a full volume does not start: {}",
        output.err
    );
    server.make_room()?;
    let after = cluster.wait_progress("writer").await?;
    ensure!(
        after.found_at_boot >= guest.flushed && after.errors == 0,
        "{guest:?} became {after:?}"
    );
    let output = cluster.ctl(&["vm", "stop", "writer"]).await?;
    ensure!(output.code == 0, "{}", output.err);
    Ok(())
}

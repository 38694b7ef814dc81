//! Imports and restores move bytes in proportion to a disk's data, not to its size.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use proto::admin::{DiskChunk, ImageImportRequest, OperationUploadRequest};
use ring::digest;
use tests::cluster::{Setup, TestCluster};

use super::operations::{json, text};

const MIB: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 64 << 10;
const DISK_BYTES: u64 = 160 * MIB;
/// The disk has 1 MiB of data at each of these offsets.
const OFFSETS: [u64; 4] = [0, 40 * MIB + BLOCK_BYTES, 100 * MIB, DISK_BYTES - MIB];
const DATA_BYTES: u64 = OFFSETS.len() as u64 * MIB;
/// Allows for heartbeats, metadata and the Raft log.
const OVERHEAD_BYTES: u64 = MIB;

async fn one_node() -> anyhow::Result<TestCluster> {
    TestCluster::start(Setup::default()).await
}

fn data(offset: u64) -> Vec<u8> {
    let pattern = Vec::from_iter((0..4096).map(|at| ((at + offset / MIB) % 251) as u8));
    pattern.repeat(MIB as usize / pattern.len())
}

/// The checksum as the API defines it.
fn checksum() -> String {
    let mut context = digest::Context::new(&digest::SHA256);
    for offset in OFFSETS {
        for (number, block) in (offset / BLOCK_BYTES..).zip(data(offset).chunks(64 << 10)) {
            context.update(&number.to_be_bytes());
            context.update(block);
        }
    }
    let sum = context.finish();
    sum.as_ref().iter().map(|it| format!("{it:02x}")).collect()
}

fn check_contents(file: &Path) -> anyhow::Result<()> {
    let mut expected = vec![0; DISK_BYTES as usize];
    for offset in OFFSETS {
        expected[offset as usize..][..MIB as usize].copy_from_slice(&data(offset));
    }
    ensure!(fs::read(file)? == expected, "{file:?} has other data");
    Ok(())
}

/// Counts the bytes of a process's `read` (`rchar`) or `write` (`wchar`) calls, which exclude `recv` and `send`.
fn counter(pid: i32, name: &str) -> anyhow::Result<u64> {
    let counters = fs::read_to_string(format!("/proc/{pid}/io"))?;
    let value = counters.lines().find_map(|line| line.strip_prefix(name));
    Ok(value.context("no counter")?[2..].parse()?)
}

/// Runs a step, and checks how much the NFS server reads meanwhile.
pub(super) async fn reads_at_most<T>(
    cluster: &TestCluster,
    bytes_max: u64,
    step: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let before = counter(cluster.local.nfs.pid, "rchar")?;
    let result = step.await?;
    let bytes = counter(cluster.local.nfs.pid, "rchar")? - before;
    ensure!(
        bytes <= bytes_max + OVERHEAD_BYTES,
        "the server read {bytes} bytes instead of {bytes_max}"
    );
    Ok(result)
}

async fn disk_of(cluster: &TestCluster, vm: &str) -> anyhow::Result<PathBuf> {
    let disks = cluster.vm(vm).await?.disks;
    Ok(cluster.local.nfs_root().join(&disks[0].path))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holes_are_never_read_and_restores_bypass_the_daemon() -> anyhow::Result<()> {
    let (cluster, directory) = (one_node().await?, tempfile::tempdir()?);
    let source = directory.path().join("thin.raw");
    let file = File::create(&source)?;
    for offset in OFFSETS {
        file.write_all_at(&data(offset), offset)?;
    }
    let import = format!("image import {}", source.display());
    let image = reads_at_most(&cluster, 0, json(&cluster, &import)).await?;
    ensure!(image["sha256"] == checksum(), "{image}");
    let verify = "image verify thin";
    reads_at_most(&cluster, DATA_BYTES, cluster.does(verify)).await?;
    let create = "vm create db --self-check --memory 64 --disk vol-a:160MiB:thin --no-start";
    let created = async {
        cluster.does(create).await?;
        let exists = async || Ok(Some(disk_of(&cluster, "db").await?).filter(|it| it.exists()));
        wait_until("the disk", exists).await
    };
    check_contents(&reads_at_most(&cluster, DATA_BYTES, created).await?)?;

    let backup = json(&cluster, "vm backup db --to-volume vol-a").await?;
    let name = text(&backup, "name");
    let restore = format!("vm restore {name} --from-volume vol-a --name copy --no-start");
    let daemon = cluster.local.nodes[0].pid;
    let before = counter(daemon, "wchar")?;
    reads_at_most(&cluster, DATA_BYTES, cluster.does(&restore)).await?;
    let bytes = counter(daemon, "wchar")? - before;
    ensure!(bytes < DATA_BYTES / 2, "clusterd wrote {bytes} bytes");
    check_contents(&disk_of(&cluster, "copy").await?)?;

    // Without its map, as from an earlier release, the image is read in full once.
    let (root, path) = (cluster.local.nfs_root(), text(&image, "path"));
    let map = root.join(format!(".baton-data-maps/{path}.map"));
    fs::remove_file(&map)?;
    cluster.does(verify).await?;
    reads_at_most(&cluster, DATA_BYTES, cluster.does(verify)).await?;

    let stored = File::options().write(true).open(root.join(path))?;
    stored.write_all_at(b"damage in a hole", 70 * MIB)?;
    for _also_with_the_new_map in 0..2 {
        cluster.refuses(verify, "no longer matches").await?;
    }
    // Trailing zeroes are not part of the checksum.
    let padded = source.with_file_name("padded.raw");
    fs::write(&padded, [data(0), vec![0; 2 * MIB as usize]].concat())?;
    let padded = json(&cluster, &format!("image import {}", padded.display())).await?;
    let padded = root.join(text(&padded, "path"));
    File::options().write(true).open(padded)?.set_len(2 * MIB)?;
    let verify = "image verify padded";
    cluster.refuses(verify, "no longer matches").await?;

    cluster.does("-y image delete thin").await?;
    let is_gone = async || Ok((!map.exists()).then_some(()));
    wait_until("the map to be deleted", is_gone).await
}

/// Uploads the data at these offsets. Without the end marker, the upload counts as interrupted.
async fn upload(cluster: &TestCluster, id: &str, offsets: &[u64], end: bool) -> anyhow::Result<()> {
    let first = OperationUploadRequest {
        id: id.to_owned(),
        ..Default::default()
    };
    let chunks = offsets.iter().map(|&offset| DiskChunk {
        offset,
        length: MIB,
        data: data(offset).into(),
        end: false,
    });
    let marker = end.then(|| DiskChunk {
        end,
        ..Default::default()
    });
    let rest = chunks.chain(marker).map(|chunk| OperationUploadRequest {
        chunk: Some(chunk),
        ..Default::default()
    });
    let requests = tokio_stream::iter(Vec::from_iter([first].into_iter().chain(rest)));
    let mut operations = cluster.api().await?.operations;
    match operations.operation_upload(requests).await {
        Err(status) if !end && status.message().contains("interrupted") => Ok(()),
        uploaded => Ok(uploaded.map(drop)?),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resumed_import_reads_back_only_the_earlier_data() -> anyhow::Result<()> {
    let cluster = one_node().await?;
    let request = ImageImportRequest {
        change: clusterctl::client::change(None, "").into(),
        name: "thin".into(),
        volume: "vol-a".into(),
        size_bytes: DISK_BYTES,
        ..Default::default()
    };
    let mut operations = cluster.api().await?.operations;
    let id = operations.image_import(request).await?.into_inner().id;
    let interrupted = async || upload(&cluster, &id, &OFFSETS[..3], false).await.map(Some);
    wait_until("a runner", interrupted).await?;
    let resumed = async {
        // The client may repeat data from before the checkpoint.
        upload(&cluster, &id, &OFFSETS[2..], true).await?;
        cluster.does(&format!("operation wait {id}")).await
    };
    reads_at_most(&cluster, 3 * MIB, resumed).await?;
    let images = json(&cluster, "image list").await?;
    ensure!(images[0]["sha256"] == checksum(), "{images}");
    check_contents(&cluster.local.nfs_root().join(text(&images[0], "path")))?;
    let verify = cluster.does("image verify thin");
    reads_at_most(&cluster, DATA_BYTES, verify).await.map(drop)
}

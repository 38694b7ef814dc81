//! Packs and unpacks the files of a stopped cluster.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use super::Release;
use super::script::Variables;

const ARCHIVE: &str = "cluster.tar.zst";
const MANIFEST: &str = "manifest.json";
const EXPORT: &str = "nfs/export";
const CLUSTER_BACKUP: &str = "cluster.backup";
/// The files that scripts create in the working directory, and those of storage servers.
const OTHER_FILES: [&str; 5] = [
    "vm-backups",
    "config",
    "lun",
    "backup.key",
    super::servers::DIRECTORY,
];
/// The cluster's three nodes, and the only node of its remote.
const STORED_NODES: [&str; 4] = ["n1", "n2", "n3", "n5"];
/// The durable parts of a node's data directory.
const NODE_FILES: [&str; 5] = ["node.json", "age.json", "trust", "raft", "backups"];

#[derive(Serialize, Deserialize)]
struct Manifest {
    variables: Variables,
    /// The inode and birth time that each exported file had.
    identities: BTreeMap<PathBuf, [u8; 16]>,
}

pub fn pack(release: &Release, folder: &Path, mut variables: Variables) -> anyhow::Result<()> {
    let now_ns = host_util::clock::realtime_ns();
    variables.insert("recorded_ns".into(), now_ns.to_string());
    let mut identities = BTreeMap::new();
    for path in walk(folder, EXPORT.into())? {
        identities.insert(path.clone(), identity(&folder.join(path))?);
    }
    fs::write(
        folder.join(MANIFEST),
        serde_json::to_vec(&Manifest {
            variables,
            identities,
        })?,
    )?;
    let mut encoder = zstd::Encoder::new(File::create(release.0.join(ARCHIVE))?, 12)?;
    // The nodes' journals are nearly identical, but 32 MiB apart.
    encoder.long_distance_matching(true)?;
    encoder.window_log(26)?;
    let mut archive = tar::Builder::new(encoder);
    let nodes = STORED_NODES.map(|node| NODE_FILES.map(|file| Path::new(node).join(file)));
    let shared = [MANIFEST, EXPORT, CLUSTER_BACKUP]
        .iter()
        .chain(&OTHER_FILES);
    let parts = shared.map(PathBuf::from).chain(nodes.concat());
    for part in parts.filter(|part| folder.join(part).exists()) {
        for path in walk(folder, part)? {
            archive.append_path_with_name(folder.join(&path), path)?;
        }
    }
    archive.into_inner()?.finish()?;
    Ok(())
}

/// Unpacks the cluster and returns the variables of the scripts that recorded it.
pub fn unpack(release: &Release, folder: &Path) -> anyhow::Result<Variables> {
    tar::Archive::new(zstd::Decoder::new(File::open(release.0.join(ARCHIVE))?)?).unpack(folder)?;
    let manifest: Manifest = serde_json::from_slice(&fs::read(folder.join(MANIFEST))?)?;
    let mut moved = BTreeMap::new();
    for (path, old) in manifest.identities {
        moved.insert(old, identity(&folder.join(path))?);
    }
    relink_journal(&folder.join(EXPORT).join(".baton-nfs/attributes"), &moved)?;
    Ok(manifest.variables)
}

/// The file in which the release saved its own state: its cluster backup, or n1's snapshot if it had no backups.
pub fn saved_state(folder: &Path) -> anyhow::Result<PathBuf> {
    if folder.join(CLUSTER_BACKUP).exists() {
        return Ok(folder.join(CLUSTER_BACKUP));
    }
    let mut snapshots = fs::read_dir(folder.join("n1/raft/snapshots"))?;
    Ok(snapshots.next().context("n1 has no snapshot")??.path())
}

/// Points the embedded NFS server's journal at the unpacked files, which have new inodes. The journal holds their
/// fencing tokens, in 64-byte records: the identity is at offset 8 and an FNV-1a checksum at offset 56.
fn relink_journal(path: &Path, moved: &BTreeMap<[u8; 16], [u8; 16]>) -> anyhow::Result<()> {
    let old = fs::read(path)?;
    let (header, records) = old.split_at(64);
    let mut journal = header.to_vec();
    for record in records.chunks(64) {
        // Records of deleted files are dropped: an unpacked file may reuse their inode.
        let Some(identity) = moved.get(&record[8..24]) else {
            continue;
        };
        let record = [&record[..8], identity, &record[24..56]].concat();
        let checksum = record.iter().fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| {
            (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        journal.extend(record.into_iter().chain(checksum.to_le_bytes()));
    }
    Ok(fs::write(path, journal)?)
}

fn identity(path: &Path) -> anyhow::Result<[u8; 16]> {
    let metadata = fs::metadata(path)?;
    let born = metadata
        .created()
        .unwrap_or(UNIX_EPOCH)
        .duration_since(UNIX_EPOCH)?;
    Ok(((born.as_nanos() << 64) | u128::from(metadata.ino())).to_le_bytes())
}

/// `path` and everything below it, relative to `root`.
fn walk(root: &Path, path: PathBuf) -> anyhow::Result<Vec<PathBuf>> {
    let mut all = vec![path.clone()];
    if root.join(&path).is_dir() {
        for entry in fs::read_dir(root.join(&path))? {
            all.extend(walk(root, path.join(entry?.file_name()))?);
        }
    }
    Ok(all)
}

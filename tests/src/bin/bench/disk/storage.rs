//! Sets up each kind of volume, with fully written disks for Baton and for plain QEMU.

use std::fmt;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use host_util::testing::wait_until;
use test_servers::ceph;
use tests::chaos::server::Ganesha;
use tests::cluster::TestCluster;
use tests::storage_bench::Process;

use super::latency::{SlowArray, slow_network};
use crate::load_guest::{self, SPAN_MIB};
use crate::sessions::{Kind, Server};
use crate::setup::run_in;

const DISK_MIB: u64 = 1 + SPAN_MIB;
/// Any user but root, whom the NFS server squashes.
const NFS_USER: u32 = 5000;
const DIRECT: &str = "cache=none,aio=native,file.locking=off";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Volume {
    /// A shared LUN. Plain QEMU's VMs share a device too.
    Lun,
    /// One block device per VM.
    Dev,
    /// A directory on ext4.
    Dir,
    /// nfs-ganesha; needs qemu-block-extra.
    Nfs,
    /// Samba. QEMU has no SMB client, so it uses NFS on the same file system.
    Smb,
    /// Ceph; needs qemu-block-extra.
    Rbd,
}

impl fmt::Display for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

pub struct Storage {
    pub volume: Volume,
    pub folder: PathBuf,
    image: PathBuf,
    backend: Backend,
    _network: Option<Process>,
}

enum Backend {
    Lun {
        array: SlowArray,
        plain_device: String,
        plain_disks: u64,
    },
    Dev(SlowArray),
    Dir {
        root: PathBuf,
        _array: SlowArray,
    },
    Nfs(Export),
    Smb(Server, Export),
    Rbd(Server),
}

struct Export {
    server: Ganesha,
    root: PathBuf,
}

impl Export {
    fn start(folder: &Path) -> anyhow::Result<Export> {
        // Ganesha cannot parse its own address in a namespace that has no IPv6 address but ::1.
        run_in(folder, "ip address add fd00::1/128 dev lo")?;
        let (mut server, root) = crate::setup::ganesha(folder)?;
        server.start()?;
        Ok(Export { server, root })
    }
}

impl Storage {
    /// Call it in private namespaces, before other threads start.
    pub fn start(volume: Volume, folder: &Path, latency_us: u32) -> anyhow::Result<Storage> {
        let image = load_guest::image(folder, SPAN_MIB)?;
        let backend = match volume {
            Volume::Lun => {
                let mut array = SlowArray::start(folder, latency_us)?;
                let plain_device = array.add_device(16)?;
                Backend::Lun {
                    array,
                    plain_device,
                    plain_disks: 0,
                }
            }
            Volume::Dev => Backend::Dev(SlowArray::start(folder, latency_us)?),
            Volume::Dir => {
                let mut array = SlowArray::start(folder, latency_us)?;
                let (device, root) = (array.add_device(64)?, folder.join("ext4"));
                run_in(
                    folder,
                    &format!("mkfs.ext4 -q -N 4096 -E lazy_itable_init=0 {device}"),
                )?;
                fs::create_dir(&root)?;
                run_in(folder, &format!("mount {device} ext4"))?;
                fs::create_dir(root.join("baton"))?;
                Backend::Dir {
                    root,
                    _array: array,
                }
            }
            Volume::Nfs => Backend::Nfs(Export::start(folder)?),
            // `Server::start` comes first, because it enters another network namespace.
            Volume::Smb => Backend::Smb(Server::start(Kind::Smb)?, Export::start(folder)?),
            Volume::Rbd => Backend::Rbd(Server::start(Kind::Rbd)?),
        };
        let is_remote = matches!(volume, Volume::Nfs | Volume::Smb | Volume::Rbd);
        Ok(Storage {
            volume,
            folder: folder.into(),
            image,
            backend,
            _network: is_remote
                .then(|| slow_network(folder, latency_us))
                .transpose()?,
        })
    }

    /// Adds the volume, which is named after its kind, and imports the guest.
    pub async fn add_to(&mut self, cluster: &TestCluster) -> anyhow::Result<()> {
        let volume = self.volume;
        let add = async |url: String| {
            cluster
                .does(&format!("volume add {volume} {url}"))
                .await
                .map(drop)
        };
        match &mut self.backend {
            Backend::Dev(_) => return Ok(()),
            Backend::Lun { array, .. } => add(format!("lun:{}", array.add_device(256)?)).await?,
            Backend::Dir { root, .. } => {
                add(format!("dir:{}/baton --nodes n1", root.display())).await?
            }
            Backend::Nfs(export) => add(export.server.url()).await?,
            Backend::Smb(server, _) | Backend::Rbd(server) => server.add_to(cluster).await?,
        }
        let image = self.image.display();
        let import = format!("image import {image} --name guest --format raw --volume {volume}");
        // The node may not have probed the new volume yet.
        wait_until(&import, async || cluster.does(&import).await.map(Some)).await?;
        Ok(())
    }

    /// Returns the value of `--disk` for a new VM.
    pub async fn baton_disk(&mut self, cluster: &TestCluster, vm: &str) -> anyhow::Result<String> {
        let Backend::Dev(array) = &mut self.backend else {
            return Ok(format!("{}:{DISK_MIB}MiB:guest", self.volume));
        };
        let device = array.add_device(1)?;
        cluster
            .does(&format!("volume add {vm} dev:{device} --nodes n1"))
            .await?;
        copy(&self.image, &device, 0)?;
        Ok(vm.into())
    }

    /// Creates a disk for plain QEMU, and returns its options for `-drive`.
    pub fn plain_disk(&mut self, vm: &str) -> anyhow::Result<String> {
        Ok(match &mut self.backend {
            Backend::Lun {
                plain_device,
                plain_disks,
                ..
            } => {
                let size = DISK_MIB << 20;
                let offset = *plain_disks * size;
                *plain_disks += 1;
                copy(&self.image, plain_device, offset)?;
                format!("file={plain_device},{DIRECT},offset={offset},size={size}")
            }
            Backend::Dev(array) => {
                let device = array.add_device(1)?;
                copy(&self.image, &device, 0)?;
                format!("file={device},{DIRECT}")
            }
            Backend::Dir { root, .. } => {
                let file = root.join(vm).display().to_string();
                copy(&self.image, &file, 0)?;
                format!("file={file},{DIRECT}")
            }
            Backend::Nfs(export) | Backend::Smb(_, export) => {
                // The server's second export, of which it has cached no listing.
                let file = export
                    .root
                    .with_file_name("second")
                    .join(vm)
                    .display()
                    .to_string();
                copy(&self.image, &file, 0)?;
                std::os::unix::fs::chown(&file, Some(NFS_USER), None)?;
                format!("file=nfs://127.0.0.1{file}?uid={NFS_USER},cache=none")
            }
            Backend::Rbd(Server::Ceph(server)) => {
                let name = format!("{}/plain-{vm}", ceph::POOL);
                server.rbd(&["import", &self.image.display().to_string(), &name]);
                let (user, config) = (ceph::USER, server.config());
                // librbd then acknowledges writes early, as Baton does. Its default policy caches no reads.
                format!(
                    "file=rbd:{name}:id={user}:conf={},cache=writeback",
                    config.display()
                )
            }
            Backend::Rbd(Server::Samba(_)) => anyhow::bail!("a pool needs Ceph"),
        })
    }

    /// Empties the page cache of a directory, which would hide the latency.
    pub fn evict(&self) -> anyhow::Result<()> {
        match &self.backend {
            Backend::Dir { root, .. } => tests::measure::evict(root),
            _ => Ok(()),
        }
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        // Unmount while the device still answers. After a failure, the mount ends with the namespace.
        if let Backend::Dir { root, .. } = &self.backend {
            let _ = nix::mount::umount(root.as_path());
        }
    }
}

fn copy(image: &Path, target: &str, offset: u64) -> anyhow::Result<()> {
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(target)?;
    file.write_all_at(&fs::read(image)?, offset)?;
    Ok(file.sync_all()?)
}

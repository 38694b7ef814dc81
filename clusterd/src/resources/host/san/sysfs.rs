//! Reads the kernel's lists of Fibre Channel ports and SCSI disks.

use std::fs;
use std::path::{Path, PathBuf};

use cluster_model::replicated::state::{Wwid, Wwn};

use crate::base::shortage::outlast;

/// The directories /sys and /dev, which tests replace.
#[derive(Clone, Debug)]
pub(super) struct Sysfs {
    root: PathBuf,
}

/// A virtual port that Baton or another program has created.
pub(super) struct Vport {
    pub wwpn: Wwn,
    pub wwnn: Wwn,
    /// The SCSI host number of its physical port.
    pub parent: u32,
    pub state: String,
}

/// One path to a LUN.
pub(super) struct ScsiDisk {
    pub wwid: Wwid,
    pub device: PathBuf,
    /// The SCSI host number of the port that sees it.
    pub host: u32,
    /// The multipath map that it belongs to.
    pub map: Option<PathBuf>,
    pub is_running: bool,
    /// Whether the array prefers this path, or has no preference (ALUA).
    pub is_optimized: bool,
    pub has_small_blocks: bool,
}

fn attribute(directory: &Path, name: &str) -> Option<String> {
    let text = outlast(|| fs::read_to_string(directory.join(name))).ok()?;
    Some(text.trim().to_owned())
}

/// Lists a directory's names and paths in order. A missing directory is empty.
fn entries(directory: &Path) -> Vec<(String, PathBuf)> {
    let entries = outlast(|| fs::read_dir(directory));
    let entries = entries.into_iter().flatten().flatten();
    let entries = entries.filter_map(|it| Some((it.file_name().into_string().ok()?, it.path())));
    let mut entries: Vec<_> = entries.collect();
    entries.sort();
    entries
}

/// Parses the host number at the start of an address such as `7:0:0:1`.
fn host_of(address: &str) -> Option<u32> {
    address.split(':').next()?.parse().ok()
}

impl Sysfs {
    pub(super) fn below(root: &Path) -> Sysfs {
        Sysfs { root: root.into() }
    }

    /// Finds the SCSI host number of a physical or virtual port.
    pub(super) fn host(&self, wwpn: Wwn) -> Option<u32> {
        let hosts = entries(&self.root.join("sys/class/fc_host"));
        hosts.iter().find_map(|(name, path)| {
            let found: Wwn = attribute(path, "port_name")?.parse().ok()?;
            host_of(name.strip_prefix("host")?).filter(|_| found == wwpn)
        })
    }

    /// Writes a port's names to `vport_create` or `vport_delete` of a physical port.
    pub(super) fn command(
        &self,
        host: u32,
        file: &str,
        wwpn: Wwn,
        wwnn: Wwn,
    ) -> std::io::Result<()> {
        let path = self
            .root
            .join(format!("sys/class/fc_host/host{host}/{file}"));
        fs::write(path, format!("{:016x}:{:016x}\n", wwpn.0, wwnn.0))
    }

    pub(super) fn vports(&self) -> Vec<Vport> {
        let vport = |(name, path): &(String, PathBuf)| {
            Some(Vport {
                wwpn: attribute(path, "port_name")?.parse().ok()?,
                wwnn: attribute(path, "node_name")?.parse().ok()?,
                parent: host_of(name.strip_prefix("vport-")?)?,
                state: attribute(path, "vport_state").unwrap_or_default(),
            })
        };
        let vports = entries(&self.root.join("sys/class/fc_vports"));
        vports.iter().filter_map(vport).collect()
    }

    pub(super) fn disks(&self) -> Vec<ScsiDisk> {
        let (block, dev) = (self.root.join("sys/block"), self.root.join("dev"));
        let is_map = |name: &String| {
            attribute(&block.join(name), "dm/uuid").is_some_and(|it| it.starts_with("mpath-"))
        };
        let disk = |(name, path): &(String, PathBuf)| {
            let address = fs::read_link(path.join("device")).ok()?;
            let mut holders = entries(&path.join("holders")).into_iter().map(|it| it.0);
            Some(ScsiDisk {
                wwid: attribute(path, "device/wwid")?.parse().ok()?,
                device: dev.join(name),
                host: host_of(address.file_name()?.to_str()?)?,
                map: holders.find(is_map).map(|name| dev.join(name)),
                is_running: attribute(path, "device/state")? == "running",
                is_optimized: attribute(path, "device/access_state")
                    .is_none_or(|state| state == "active/optimized"),
                has_small_blocks: attribute(path, "queue/logical_block_size")? == "512",
            })
        };
        entries(&block).iter().filter_map(disk).collect()
    }
}

//! Reads the facts about this host that the checks evaluate.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cluster_model::{NodeRole, QemuFacts};

use super::confinement::{self, Possible};
use super::{Finding, kvm};
use crate::base::config::Config;
use crate::base::watchdog_device;
use crate::resources::host::cgroups::Groups;
use crate::resources::host::confine;
use crate::resources::host::monitors::qemu_facts;

/// A CPU as described in /proc/cpuinfo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cpu {
    /// CPUID vendor.
    pub vendor: String,
    pub model: String,
}

/// The interface of an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub name: String,
    pub mtu: u32,
}

/// The file system of a directory, and its free space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The kind of file system, in words.
    pub file_system: String,
    /// Whether a reboot erases the contents.
    pub in_memory: bool,
    /// Whether this is a network file system.
    pub remote: bool,
    /// The space available to unprivileged users.
    pub free_bytes: u64,
}

#[derive(Clone, Debug)]
pub struct HostFacts {
    /// The KVM API's version, or why there is none.
    pub kvm: Result<i32, String>,
    /// The installed QEMU, or why it cannot be used.
    pub qemu: Result<Box<QemuFacts>, String>,
    pub cpu: Cpu,
    /// The host's total memory.
    pub memory_mib: Option<u64>,
    /// The kernel's transparent huge page setting; empty if unsupported.
    pub huge_pages: String,
    /// The data directory's file system.
    pub room: Result<DiskSpace, String>,
    /// The interface of the node's address.
    pub link: Result<Link, String>,
    pub confinement: Possible,
}

impl HostFacts {
    /// Inspects this host for a node with the given configuration.
    pub async fn read(config: &Config) -> HostFacts {
        let facts = config.facts();
        let text = |path| std::fs::read_to_string(path).unwrap_or_default();
        HostFacts {
            kvm: kvm::api_version(),
            qemu: qemu_facts(&config.vmm, &config.qemu, config.qemu_accel).await,
            cpu: Cpu {
                vendor: facts.cpu_vendor,
                model: facts.cpu_model,
            },
            memory_mib: crate::base::config::host_memory_mib(),
            huge_pages: text("/sys/kernel/mm/transparent_hugepage/enabled"),
            room: room(&config.data_dir),
            link: link(config).await,
            confinement: Possible {
                is_root: nix::unistd::geteuid().is_root(),
                uids: config.monitor_uids,
                uids_of: config
                    .monitor_uids
                    .users(&text("/etc/passwd"), &text("/etc/subuid")),
                namespace: confine::can_separate(),
                limits: Groups::of_host(&config.data_dir).in_words(),
            },
        }
    }

    /// Runs the checks that need no cluster, in display order. `role` is `None` if it is not known yet.
    pub fn judged_alone(
        &self,
        config: &Config,
        role: Option<NodeRole>,
        committed_mib: Option<u64>,
    ) -> Vec<Finding> {
        let needs_kvm = role != Some(NodeRole::Witness);
        let user_mode = host_util::guests::in_user_mode();
        let emulates = self.qemu.as_ref().is_ok_and(|facts| !facts.qemu.kvm);
        let kvm = match &self.kvm {
            Err(why) if needs_kvm && emulates && !user_mode => super::emulation_only(why),
            version => super::kvm(version, needs_kvm, user_mode),
        };
        let mut findings = vec![
            kvm,
            super::memory(self.memory_mib, config.memory_mib, committed_mib),
            super::data_dir(&config.data_dir, &self.room),
        ];
        if needs_kvm {
            findings.push(super::huge_pages(&self.huge_pages));
        }
        if let Some(path) = &config.watchdog {
            findings.push(super::watchdog(path, watchdog_device::is_software(path)));
        }
        findings.extend(confinement::possible(&self.confinement));
        findings
    }
}

/// The interface that holds the node's address.
pub async fn link(config: &Config) -> Result<Link, String> {
    let listen = config.source_address();
    let address = if listen.is_unspecified() {
        // With a wildcard listener, use the advertised address.
        let resolved = tokio::net::lookup_host(&config.advertise).await;
        let mut resolved =
            resolved.map_err(|error| format!("cannot resolve {}: {error}", config.advertise))?;
        let first = resolved.next();
        first
            .map(|address| address.ip())
            .ok_or_else(|| format!("{} has no address", config.advertise))?
    } else {
        listen
    };
    let known = nix::ifaddrs::getifaddrs()
        .map_err(|error| format!("cannot list the host's interfaces: {error}"))?;
    let known: Vec<InterfaceAddress> = known
        .filter_map(|interface| {
            let ip = |address: nix::sys::socket::SockaddrStorage| {
                let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
                v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::from(v6.ip())))
            };
            Some(InterfaceAddress {
                address: ip(interface.address?)?,
                mask: interface.netmask.and_then(ip),
                name: interface.interface_name,
            })
        })
        .collect();
    let name = interface_of(address, &known)
        .ok_or_else(|| format!("no interface of this host has the address {address}"))?;
    let mtu = std::fs::read_to_string(format!("/sys/class/net/{name}/mtu"))
        .map_err(|error| format!("cannot read the MTU of {name}: {error}"))?;
    Ok(Link {
        mtu: mtu.trim().parse().unwrap_or(0),
        name: name.to_owned(),
    })
}

struct InterfaceAddress {
    name: String,
    address: IpAddr,
    mask: Option<IpAddr>,
}

fn interface_of(address: IpAddr, known: &[InterfaceAddress]) -> Option<&str> {
    let exactly = known.iter().find(|held| held.address == address);
    // Every address in a loopback network is local.
    let around = || {
        known
            .iter()
            .find(|held| address.is_loopback() && same_network(address, held.address, held.mask))
    };
    exactly.or_else(around).map(|held| held.name.as_str())
}

fn same_network(one: IpAddr, other: IpAddr, mask: Option<IpAddr>) -> bool {
    match (one, other, mask) {
        (IpAddr::V4(one), IpAddr::V4(other), Some(IpAddr::V4(mask))) => one & mask == other & mask,
        _ => false,
    }
}

/// Inspects the file system of the directory, or of its nearest existing ancestor.
fn room(data_dir: &Path) -> Result<DiskSpace, String> {
    use nix::unistd::{AccessFlags, access};
    let there: PathBuf = data_dir
        .ancestors()
        .find(|path| path.exists())
        .map_or_else(|| PathBuf::from("/"), Path::to_owned);
    access(&there, AccessFlags::W_OK | AccessFlags::X_OK)
        .map_err(|error| format!("cannot write to {}: {error}", there.display()))?;
    let stat = nix::sys::statfs::statfs(&there).map_err(|error| {
        format!(
            "cannot query the file system of {}: {error}",
            there.display()
        )
    })?;
    let block_bytes = u64::try_from(stat.block_size()).unwrap_or(0);
    // The magic numbers of linux/magic.h have 32 bits.
    let (file_system, in_memory, remote) = file_system(stat.filesystem_type().0 as u32);
    Ok(DiskSpace {
        file_system,
        in_memory,
        remote,
        free_bytes: stat.blocks_available().saturating_mul(block_bytes),
    })
}

/// Returns the available space on a directory's file system, if known.
pub fn free_bytes(directory: &Path) -> Option<u64> {
    let stat = nix::sys::statfs::statfs(directory).ok()?;
    let block_bytes = u64::try_from(stat.block_size()).unwrap_or(0);
    Some(stat.blocks_available().saturating_mul(block_bytes))
}

/// The part of its reserve that a node releases when its disk is full.
pub(crate) const RELEASED_RESERVE_BYTES: u64 = 32 << 20;

/// Returns the usage of a directory's file system, or 0 if unknown. Space reserved for root does not count as
/// available. Nor does the space that the node may have released, which would make a small full disk look healthy.
pub fn disk_permille(directory: &Path) -> u16 {
    let Ok(stat) = nix::sys::statfs::statfs(directory) else {
        return 0;
    };
    let used = stat.blocks().saturating_sub(stat.blocks_free());
    let block_bytes = u64::try_from(stat.block_size()).unwrap_or(1).max(1);
    let available = (stat.blocks_available()).saturating_sub(RELEASED_RESERVE_BYTES / block_bytes);
    let all = used.saturating_add(available).max(1);
    u16::try_from(u128::from(used) * 1_000 / u128::from(all)).unwrap_or(1_000)
}

/// Maps a number from linux/magic.h to a name, and to whether the file system is in memory or remote.
fn file_system(magic: u32) -> (String, bool, bool) {
    let (name, in_memory, remote) = match magic {
        0xEF53 => ("ext4", false, false),
        0x5846_5342 => ("xfs", false, false),
        0x9123_683E => ("btrfs", false, false),
        0x2FC1_2FC1 => ("zfs", false, false),
        0x0102_1994 => ("tmpfs", true, false),
        0x8584_58F6 => ("ramfs", true, false),
        0x794C_7630 => ("overlayfs", false, false),
        0x6969 => ("nfs", false, true),
        0xFF53_4D42 | 0xFE53_4D42 => ("smb", false, true),
        0x00C3_6400 => ("ceph", false, true),
        0x6573_5546 => ("fuse", false, true),
        other => return (format!("a file system of type {other:#x}"), false, false),
    };
    (name.to_owned(), in_memory, remote)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_maps_to_its_interface() {
        let held = |name: &str, address: [u8; 4], mask: [u8; 4]| InterfaceAddress {
            name: name.into(),
            address: address.into(),
            mask: Some(mask.into()),
        };
        let known = [
            held("lo", [127, 0, 0, 1], [255, 0, 0, 0]),
            held("eth0", [10, 0, 0, 5], [255, 255, 255, 0]),
            held("br0", [10, 0, 0, 7], [255, 255, 255, 0]),
        ];
        for (address, name) in [
            ([127, 0, 0, 1], Some("lo")),
            ([127, 200, 3, 4], Some("lo")),
            ([10, 0, 0, 7], Some("br0")),
            // Another host's address.
            ([10, 0, 0, 8], None),
        ] {
            assert_eq!(interface_of(address.into(), &known), name, "{address:?}");
        }
        assert_eq!(interface_of("::1".parse().unwrap(), &known), None);
    }

    #[test]
    fn missing_directory_uses_its_ancestor() {
        let folder = tempfile::tempdir().unwrap();
        let deep = folder.path().join("a/b/c");
        let (now, then) = (room(folder.path()).unwrap(), room(&deep).unwrap());
        assert_eq!(now.file_system, then.file_system);
        assert!(!deep.exists(), "nothing is made by looking");
    }
}

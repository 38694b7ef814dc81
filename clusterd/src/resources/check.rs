//! Checks whether a host can serve as a node, before it joins (`clusterd join --check`) and afterwards (`clusterctl
//! node check`).
//!
//! ```text
//!  host   facts about this host ──────────┐
//!  join   the cluster's reply to a joiner ├─► the rules in this file ─► findings
//!  node   the other nodes' replies ───────┘
//! ```
//! Each rule takes values and returns a [`Finding`]; no check changes anything. A check fails if VMs cannot run here or
//! data could be lost, and warns about anything else that an administrator should know.

pub mod answer;
pub mod bridges;
pub mod confinement;
mod finding;
mod guest_cpu;
mod guest_support;
pub mod host;
pub mod join;
mod kvm;
pub(crate) mod links;
mod multipath;
pub mod node;
pub(crate) mod optional_parts;
mod passed_luns;
mod qemu;
#[cfg(test)]
mod tests;

use std::path::Path;

use proto::broker::VolumeProbe;

use crate::base::config::Config;
pub use finding::{Finding, State, any_failed, table};
use host::{Cpu, DiskSpace, Link};
pub use optional_parts::exposed_secrets;

/// The only version of the KVM API that there has been since Linux 2.6.22.
const KVM_API: i32 = 12;
/// With less free space, the Raft log will soon fill the data directory.
const ROOM_WARN_BYTES: u64 = 1 << 30;
/// With less free space, the check fails.
const ROOM_MIN_BYTES: u64 = 128 << 20;
/// The least MTU that IPv6 works with; Ethernet's is 1,500.
const MTU_MIN: u32 = 1_280;
/// Ethernet's default.
const MTU_USUAL: u32 = 1_500;
/// A larger offset suggests that NTP is off, and makes event and audit times hard to compare.
const CLOCK_WARN_MS: u64 = 100;
/// The warning period for the root CA, which does not renew itself.
const ENDS_SOON_MS: u64 = 30 * 24 * 3_600 * 1_000;
/// A larger offset puts the validity of certificates at risk.
const CLOCK_MAX_MS: u64 = 3_600_000;

const ENABLE_KVM: &str = "enable virtualization in the firmware, then run: modprobe kvm_intel (or kvm_amd); if this host is a VM, enable nested virtualization";
const SET_LISTEN: &str = "set listen = \"ADDRESS:7440\" in /etc/baton/clusterd.toml, with this host's management address; then: systemctl restart clusterd";

/// Checks KVM. `needed` is false for a witness, and `without` is true in user mode.
fn kvm(version: &Result<i32, String>, needed: bool, without: bool) -> Finding {
    let (name, advice) = ("kvm", ENABLE_KVM);
    match version {
        _ if needed && without => Finding::warning(
            name,
            "guests run in user mode, which is only for evaluation: they are not isolated from their monitors",
            "on a host with /dev/kvm, start clusterd without BATON_USER_MODE",
        ),
        Ok(KVM_API) => Finding::ok(
            name,
            format!("/dev/kvm is available, API version {KVM_API}"),
        ),
        Ok(other) => Finding::failed(
            name,
            format!("/dev/kvm has API version {other}, not {KVM_API}"),
            "use a standard Linux kernel",
        ),
        Err(why) if needed => Finding::failed(name, why, advice),
        Err(why) => Finding::warning(
            name,
            format!("{why}; this node only votes, so it runs no VMs"),
            "",
        ),
    }
}

/// Reports a host that has no KVM but can run VMs with QEMU's emulator.
fn emulation_only(why: &str) -> Finding {
    Finding::warning(
        "kvm",
        format!("{why}; only QEMU VMs can run here, with slow CPU emulation (TCG)"),
        ENABLE_KVM,
    )
}

/// Warns if the node listens on an address that other hosts cannot reach.
pub fn loopback(config: &Config) -> Option<Finding> {
    config.listen.ip().is_loopback().then(|| {
        Finding::warning(
            "listen",
            format!(
                "{} is a loopback address, which other hosts cannot reach",
                config.listen
            ),
            SET_LISTEN,
        )
    })
}

/// Checks that VMs can migrate between this CPU and the other nodes'.
fn cpu(own: &Cpu, others: &[(String, Cpu)]) -> Finding {
    let name = "cpu";
    let names = |differs: &dyn Fn(&Cpu) -> bool| -> Vec<String> {
        others
            .iter()
            .filter(|(_, other)| differs(other))
            .map(|(node, other)| format!("{node} ({})", other.model))
            .collect()
    };
    let detail = format!("{} ({})", own.model, own.vendor);
    let vendors = names(&|other| other.vendor != own.vendor);
    if !vendors.is_empty() {
        return Finding::failed(
            name,
            format!("{detail}; different vendor: {}", vendors.join(", ")),
            "create a separate cluster for each CPU vendor: VMs cannot live-migrate between vendors",
        );
    }
    let models = names(&|other| other.model != own.model);
    if !models.is_empty() {
        return Finding::warning(
            name,
            format!("{detail}; different model: {}", models.join(", ")),
            "running VMs may need a restart before they can migrate to an older model; VMs started from now on use only the features that all nodes have",
        );
    }
    let as_all = match others.len() {
        0 => "no other node to compare with".to_owned(),
        count => format!("the same as on {count} other node(s)"),
    };
    Finding::ok(name, format!("{detail}, {as_all}"))
}

/// Checks that the memory offered to VMs leaves enough for the host.
fn memory(total_mib: Option<u64>, offered_mib: u64, committed_mib: Option<u64>) -> Finding {
    let name = "memory";
    let advice = |mib: u64| format!("reduce the offer: set memory-mib = {mib} in clusterd.toml");
    let Some(total_mib) = total_mib else {
        return Finding::warning(name, "cannot read the memory size from /proc/meminfo", "");
    };
    let taken =
        committed_mib.map_or_else(String::new, |mib| format!(", {mib} MiB assigned to VMs"));
    let detail = format!("{offered_mib} MiB of {total_mib} MiB are offered{taken}");
    let fits = cluster_model::scheduling::memory::default_offer_mib(total_mib);
    if offered_mib > total_mib {
        Finding::failed(
            name,
            format!("{detail}: more than the host has"),
            advice(fits),
        )
    } else if offered_mib > fits {
        Finding::warning(
            name,
            format!("{detail}: little is left for the host itself"),
            advice(fits),
        )
    } else if committed_mib.is_some_and(|committed| committed > offered_mib) {
        Finding::warning(
            name,
            format!("{detail}: VMs use more than is offered"),
            "migrate VMs to other nodes, or raise memory-mib in clusterd.toml",
        )
    } else {
        Finding::ok(name, detail)
    }
}

/// Checks that the Raft log has durable storage and free space.
fn data_dir(path: &Path, room: &Result<DiskSpace, String>) -> Finding {
    let name = "data directory";
    let room = match room {
        Ok(room) => room,
        Err(why) => {
            return Finding::failed(
                name,
                format!("{}: {why}", path.display()),
                "create the directory, or change data-dir in clusterd.toml",
            );
        }
    };
    let detail = format!(
        "{} on {}, {} MiB free",
        path.display(),
        room.file_system,
        room.free_bytes >> 20
    );
    if room.in_memory {
        Finding::failed(
            name,
            format!("{detail}: a host restart would erase the Raft log and this node's votes"),
            "set data-dir in clusterd.toml to a directory on a disk",
        )
    } else if room.free_bytes < ROOM_MIN_BYTES {
        Finding::failed(
            name,
            detail,
            "free some space: a node stops when it cannot write its Raft log",
        )
    } else if room.remote {
        Finding::warning(
            name,
            format!("{detail}: this node stalls whenever that file server does"),
            "set data-dir in clusterd.toml to a directory on a local disk",
        )
    } else if room.free_bytes < ROOM_WARN_BYTES {
        Finding::warning(
            name,
            detail,
            "free some space: the Raft log and VM logs need 1 GiB",
        )
    } else {
        Finding::ok(name, detail)
    }
}

/// Whether other nodes can rely on the configured watchdog.
fn watchdog(path: &Path, is_software: bool) -> Finding {
    let (name, path) = ("watchdog", path.display());
    if is_software {
        Finding::warning(
            name,
            format!(
                "{path} is softdog, which stalls with the kernel: it does not fence shared directories"
            ),
            "modprobe iTCO_wdt, sp5100_tco or ipmi_watchdog and set that device in clusterd.toml, or configure fence agents",
        )
    } else {
        Finding::ok(name, format!("{path} is a hardware watchdog"))
    }
}

/// Whether guests get huge pages; `enabled` is the kernel's `always [madvise] never`
/// (Documentation/admin-guide/mm/transhuge.rst).
fn huge_pages(enabled: &str) -> Finding {
    let name = "huge pages";
    let chosen = enabled
        .split_whitespace()
        .find_map(|word| word.strip_prefix('[')?.strip_suffix(']'));
    match chosen {
        Some("always" | "madvise") => Finding::ok(name, "enabled for guests"),
        Some(_) => Finding::warning(
            name,
            "disabled: migrations take longer",
            "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled, and add transparent_hugepage=madvise to the kernel command line",
        ),
        None => Finding::warning(
            name,
            "not supported by this kernel: migrations take longer",
            "use a kernel with CONFIG_TRANSPARENT_HUGEPAGE",
        ),
    }
}

/// Compares this interface's MTU with those of the other nodes.
fn mtu(link: &Result<Link, String>, others: &[(String, u32)]) -> Finding {
    let name = "mtu";
    let link = match link {
        Ok(link) => link,
        Err(why) => {
            return Finding::warning(
                name,
                why.as_str(),
                "set listen in clusterd.toml to the address of one interface",
            );
        }
    };
    let detail = format!("{} on {}", link.mtu, link.name);
    let differing: Vec<String> = others
        .iter()
        .filter(|(_, mtu)| *mtu != 0 && *mtu != link.mtu)
        .map(|(node, mtu)| format!("{node} has {mtu}"))
        .collect();
    let set = |mtu: u32| {
        format!(
            "ip link set dev {} mtu {mtu}; set it in the host's network configuration too",
            link.name
        )
    };
    if link.mtu < MTU_MIN {
        Finding::failed(name, format!("{detail}, below {MTU_MIN}"), set(MTU_USUAL))
    } else if !differing.is_empty() {
        Finding::warning(
            name,
            format!(
                "{detail}, but {}: large packets may be dropped silently",
                differing.join(", ")
            ),
            "use the same MTU on every node, and at least that MTU on the switches between them",
        )
    } else if link.mtu < MTU_USUAL {
        Finding::warning(
            name,
            format!("{detail}, below Ethernet's {MTU_USUAL}"),
            set(MTU_USUAL),
        )
    } else {
        Finding::ok(name, detail)
    }
}

/// Checks the offset from the clock of `whose`. `ahead_ms` is positive if that clock is ahead, and `None` without a
/// reply.
fn clock(ahead_ms: Option<i64>, whose: &str) -> Finding {
    let (name, advice) = ("clock", "enable NTP: timedatectl set-ntp true");
    let Some(ahead_ms) = ahead_ms else {
        return Finding::ok(name, format!("{whose} to compare with"));
    };
    let apart = ahead_ms.unsigned_abs();
    let detail = match ahead_ms {
        0 => format!("the same as {whose}"),
        1.. => format!("{apart} ms behind {whose}"),
        _ => format!("{apart} ms ahead of {whose}"),
    };
    if apart > CLOCK_MAX_MS {
        Finding::failed(
            name,
            format!("{detail}: certificates will be rejected as expired or not yet valid"),
            advice,
        )
    } else if apart > CLOCK_WARN_MS {
        Finding::warning(name, detail, advice)
    } else {
        Finding::ok(name, detail)
    }
}

/// Checks the expiry of the node and root certificates. Times count from the Unix epoch.
fn certificates(ends_at_ms: u64, root_ends_at_ms: u64, now_ms: u64) -> Finding {
    let name = "certificates";
    let days = |end_ms: u64| end_ms.saturating_sub(now_ms) / (24 * 3_600 * 1_000);
    if ends_at_ms <= now_ms {
        return Finding::failed(
            name,
            "this node's certificate has expired and was not renewed",
            "check this node's clock and its connection to a voter; if all certificates have expired, run on one voter: clusterd recover-trust",
        );
    }
    let detail = format!(
        "the node certificate is valid for {} days and renews automatically; the root CA is valid for {} days",
        days(ends_at_ms),
        days(root_ends_at_ms)
    );
    if root_ends_at_ms <= now_ms.saturating_add(ENDS_SOON_MS) {
        Finding::warning(name, detail, "clusterctl cluster ca rotate --root")
    } else {
        Finding::ok(name, detail)
    }
}

/// Checks that a volume is reachable, writable and owned by this cluster.
fn volume(
    volume: &str,
    url: &str,
    cluster_id: &str,
    probe: &Result<VolumeProbe, String>,
) -> Finding {
    let name = format!("volume {volume}");
    let reach = "check the server's address, the firewall, and that the export allows this host";
    match probe {
        Err(why) => Finding::failed(name, format!("{url}: {why}"), reach),
        // The broker names this package whenever Ceph's libraries are missing or too old.
        Ok(probe) if probe.error.contains("librbd1") => Finding::failed(
            name,
            format!("{url}: {}", probe.error),
            "install librados2 and librbd1 of the Ceph cluster's release on this host",
        ),
        Ok(probe) if !probe.reachable => Finding::failed(
            name,
            format!("{url} is unreachable: {}", probe.error),
            reach,
        ),
        Ok(probe) if probe.owner_cluster_id != cluster_id => {
            let whose = match probe.owner_cluster_id.as_str() {
                "" => "no cluster".to_owned(),
                other => format!("cluster {other}"),
            };
            Finding::failed(
                name,
                format!("{url}: the volume that this host sees there belongs to {whose}"),
                "export the same directory to every node",
            )
        }
        Ok(probe) if !probe.writable => Finding::failed(
            name,
            format!("{url} cannot be written from this host: {}", probe.error),
            "export it read-write to this host, without all_squash",
        ),
        Ok(probe) => Finding::ok(
            name,
            format!(
                "{url} is reachable and writable, {} MiB free",
                probe.free_bytes >> 20
            ),
        ),
    }
}

//! Reads the host's name, memory and CPUs, which provide the defaults.

use std::path::Path;

use cluster_model::Name;

pub(super) fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().split('.').next()?.to_ascii_lowercase())
}

/// Reads the name under which this host joined its cluster, so that a member starts under any host name.
pub(super) fn joined_name(data_dir: &Path) -> Option<Name> {
    let text = std::fs::read(data_dir.join("node.json")).ok()?;
    let identity: serde_json::Value = serde_json::from_slice(&text).ok()?;
    Name::new(identity["name"].as_str()?).ok()
}

/// Reads the host's total memory.
pub(crate) fn host_memory_mib() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find(|line| line.starts_with("MemTotal:"))?;
    let kib: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib / 1024)
}

pub(super) fn host_cpus() -> u32 {
    std::thread::available_parallelism()
        .ok()
        .and_then(|cpus| u32::try_from(cpus.get()).ok())
        .unwrap_or(1)
}

pub(super) fn host_cpu() -> (String, String) {
    let text = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let field = |name: &str| {
        text.lines()
            .find(|line| line.starts_with(name))
            .and_then(|line| line.split_once(':'))
            .map(|(_, value)| value.trim().to_owned())
            .unwrap_or_else(|| "unknown".to_owned())
    };
    (field("vendor_id"), field("model name"))
}

//! Reads the traffic counters of the VMs' tap devices.
//!
//! A monitor cannot count a tap's traffic: QEMU or vhost-net moves the frames, and the sandbox hides the host's interfaces.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use cluster_model::Vm;

/// The bytes that passed through a tap, as its guest sees them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// To the guest.
    pub received: u64,
    /// From the guest.
    pub sent: u64,
}

/// Traffic by interface name.
pub type Interfaces = BTreeMap<String, Traffic>;

/// The counters of all interfaces in the daemon's network namespace.
pub fn traffic() -> Interfaces {
    parse(&fs::read_to_string("/proc/self/net/dev").unwrap_or_default())
}

/// The part of `all` that belongs to a VM whose monitor has this process ID.
///
/// The monitor's descriptors identify its taps, including hot-added ones, whose names are random.
pub fn of_vm(vm: &Vm, pid: u32, all: &Interfaces) -> Interfaces {
    if vm.spec.nics.is_empty() {
        return Interfaces::new();
    }
    let counted = |name: String| all.get(&name).map(|traffic| (name, *traffic));
    held_by(pid).filter_map(counted).collect()
}

/// Lists the taps that a process has open, once for each descriptor.
pub(crate) fn held_by(pid: u32) -> impl Iterator<Item = String> {
    let process = Path::new("/proc").join(pid.to_string());
    let descriptors = fs::read_dir(process.join("fd")).into_iter().flatten();
    let tap = move |descriptor: fs::DirEntry| {
        let target = fs::read_link(descriptor.path()).ok()?;
        if !target.ends_with("net/tun") {
            return None;
        }
        let info = fs::read_to_string(process.join("fdinfo").join(descriptor.file_name())).ok()?;
        let name = info.lines().find_map(|line| line.strip_prefix("iff:"))?;
        Some(name.trim().to_owned())
    };
    descriptors.flatten().filter_map(tap)
}

fn parse(table: &str) -> Interfaces {
    let row = |line: &str| {
        let (name, counters) = line.split_once(':')?;
        let column = |number| counters.split_whitespace().nth(number)?.parse().ok();
        // The host receives what the guest sends.
        let (sent, received) = (column(0)?, column(8)?);
        Some((name.trim().to_owned(), Traffic { received, sent }))
    };
    table.lines().filter_map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guest_receives_what_the_host_transmits() {
        let table = "Inter-|   Receive  |  Transmit\n face |bytes packets|bytes packets\n \
            bt7n0:12345678901 2 0 0 0 0 0 0 300 4 0 0 0 0 0 0\n";
        let (received, sent) = (300, 12_345_678_901);
        let expected = [("bt7n0".to_owned(), Traffic { received, sent })];
        assert_eq!(parse(table), Interfaces::from(expected));
    }
}

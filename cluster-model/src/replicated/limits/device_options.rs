//! Checks I/O limits, VLAN trunks and port security.

use std::ops::RangeInclusive;

use super::{OutOfLimits, VLANS, out, within};
use crate::replicated::state::{Boot, Bus, DiskSpec, NicSpec, PortSecurity};
use crate::text::text;

/// A disk's request limit. Below it, a full queue of requests exceeds the guest's timeouts.
const DISK_IOPS: RangeInclusive<u64> = 10..=10_000_000;

/// A disk's throughput limit. The minimum also refuses a number that was meant as MB/s.
const DISK_BYTES_S: RangeInclusive<u64> = 100_000..=1_000_000_000_000;

/// A NIC's rate limit: 1 Mbit/s to 400 Gbit/s, where the kernel's queue length still fits into 32 bits.
const NIC_BYTES_S: RangeInclusive<u64> = 125_000..=50_000_000_000;

/// The ranges in a NIC's trunk, which bound the size of a log entry.
const TRUNK_RANGES_MAX: usize = 64;

/// Checks the limits of disk number `number`.
pub(crate) fn check_disk_limits(
    boot: &Boot,
    number: usize,
    disk: &DiskSpec,
) -> Result<(), OutOfLimits> {
    let (field, limits) = (format!("disks[{number}].limits"), disk.limits);
    if !limits.is_unlimited() && (boot.pc().is_none() || disk.bus == Bus::Nvram) {
        return out(field, text!(DiskLimitsUnsupported));
    }
    let requests = [limits.iops, limits.read_iops, limits.write_iops];
    let bytes = [limits.bytes_s, limits.read_bytes_s, limits.write_bytes_s];
    for (name, values, range, unit) in [
        ("iops", requests, &DISK_IOPS, "IOPS"),
        ("bytes_s", bytes, &DISK_BYTES_S, "bytes/s"),
    ] {
        let [total, read, write] = values;
        if total != 0 && (read != 0 || write != 0) {
            return out(format!("{field}.{name}"), text!(DiskLimitsCombined));
        }
        for (prefix, value) in ["", "read_", "write_"].into_iter().zip(values) {
            if value != 0 {
                within(&format!("{field}.{prefix}{name}"), value, range, unit)?;
            }
        }
    }
    Ok(())
}

pub(crate) fn check_port_security(field: &str, security: &PortSecurity) -> Result<(), OutOfLimits> {
    let max = PortSecurity::ITEMS_MAX;
    if security.addresses.len().max(security.rules.len()) > max {
        return out(field, text!(PortSecurityTooLarge, max));
    }
    Ok(())
}

/// Checks the port security, the rate and the trunk of NIC number `number`.
pub(super) fn check_nic(boot: &Boot, number: usize, nic: &NicSpec) -> Result<(), OutOfLimits> {
    check_port_security(&format!("nics[{number}].security"), &nic.security)?;
    if let Some(rate) = nic.rate_bytes_s {
        let field = format!("nics[{number}].rate_bytes_s");
        if boot.pc().is_none() {
            return out(field, text!(NeedsFirmware));
        }
        within(&field, rate, &NIC_BYTES_S, "bytes/s")?;
    }
    let (field, ranges) = (format!("nics[{number}].trunks"), &nic.trunks.0);
    if !ranges.is_empty() && boot.pc().is_none() {
        return out(field, text!(NeedsFirmware));
    }
    let is_valid =
        |(first, last): &(u16, u16)| first <= last && VLANS.contains(first) && VLANS.contains(last);
    if ranges.len() > TRUNK_RANGES_MAX || !ranges.iter().all(is_valid) {
        let (min, max, ranges_max) = (VLANS.start(), VLANS.end(), TRUNK_RANGES_MAX);
        return out(field, text!(InvalidTrunks, min, max, ranges_max));
    }
    Ok(())
}

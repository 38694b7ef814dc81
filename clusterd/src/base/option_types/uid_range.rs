//! The uid ranges of monitors and disk files.

use std::str::FromStr;

use cluster_model::{Token, VmId};
use serde::Deserialize;

/// The uids that own disk files: above users and services, and below those of monitors.
pub const BROKER_UIDS: std::ops::Range<u32> = 0x2000_0000..0x3000_0000;

/// The default uids of monitors.
///
/// The range avoids users and services (below 65,536, including systemd's dynamic users) and the subordinate uids of
/// `useradd` (up to 600,100,000). It ends below the group IDs that encode fencing tokens: a monitor with such a group
/// could open files that another VM has claimed on a directory volume.
pub const MONITOR_UIDS: UidRange = UidRange {
    first: 0x3000_0000,
    last: Token::GID_BASE - 1,
};

/// An inclusive range of uids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct UidRange {
    first: u32,
    last: u32,
}

impl UidRange {
    /// Returns the uid of a VM's monitor. Two VMs share one only if their IDs differ by a multiple of the range's
    /// length.
    pub fn of(self, vm: VmId) -> u32 {
        let length = u64::from(self.last - self.first) + 1;
        // The remainder is below the range's length, so it fits.
        self.first + (vm.0 % length) as u32
    }

    fn overlaps(self, first: u32, last: u32) -> bool {
        self.first <= last && first <= self.last
    }

    /// Lists the entries of `/etc/passwd` and `/etc/subuid` that overlap this range. Their processes could signal
    /// monitors.
    pub fn users(self, passwd: &str, subuid: &str) -> Vec<String> {
        let people = passwd.lines().filter_map(|line| {
            let mut fields = line.split(':');
            let (name, uid) = (fields.next()?, fields.nth(1)?.parse().ok()?);
            self.overlaps(uid, uid).then(|| format!("{name} ({uid})"))
        });
        let given = subuid.lines().filter_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            let (first, count): (u32, u32) =
                (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
            let last = first.saturating_add(count.saturating_sub(1));
            let meets = count > 0 && self.overlaps(first, last);
            meets.then(|| format!("containers of {name} ({first}-{last})"))
        });
        people.chain(given).collect()
    }
}

impl std::fmt::Display for UidRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

impl FromStr for UidRange {
    type Err = String;
    fn from_str(text: &str) -> Result<UidRange, String> {
        let bad = || format!("`{text}` is not a uid range; use FIRST-LAST, such as {MONITOR_UIDS}");
        let (first, last) = text.split_once('-').ok_or_else(bad)?;
        let range = UidRange {
            first: first.trim().parse().map_err(|_| bad())?,
            last: last.trim().parse().map_err(|_| bad())?,
        };
        if range.first > range.last {
            return Err(bad());
        }
        // The kernel treats 65,535 and `u32::MAX` as "no change". Lower uids belong to users and services.
        if range.first < 0x1_0000 || range.last == u32::MAX {
            return Err(format!(
                "`{text}`: uids below 65536 are reserved for users and services, and {} is not a valid uid; use FIRST-LAST, such as {MONITOR_UIDS}",
                u32::MAX
            ));
        }
        let tokens = (Token::GID_BASE, Token::GID_BASE + (Token::LIMIT - 1));
        let brokers = (BROKER_UIDS.start, BROKER_UIDS.end - 1);
        for ((first, last), whose) in [
            (brokers, "uids that own disk files"),
            (tokens, "group IDs that encode fencing tokens"),
        ] {
            if range.overlaps(first, last) {
                return Err(format!(
                    "`{text}` overlaps the {whose} ({first}-{last}); use another range, such as {MONITOR_UIDS}"
                ));
            }
        }
        Ok(range)
    }
}

impl TryFrom<String> for UidRange {
    type Error = String;
    fn try_from(text: String) -> Result<UidRange, String> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearby_vm_ids_get_distinct_uids() {
        let range: UidRange = "100000-100002".parse().unwrap();
        let uids: Vec<u32> = (0..6).map(|vm| range.of(VmId(vm))).collect();
        assert_eq!(uids, [100_000, 100_001, 100_002, 100_000, 100_001, 100_002]);
        for vm in [0, 1, 1 << 28, u64::MAX] {
            let uid = MONITOR_UIDS.of(VmId(vm));
            assert!(
                (MONITOR_UIDS.first..=MONITOR_UIDS.last).contains(&uid),
                "{vm}"
            );
            assert!(uid >= 65_536);
        }
    }

    #[test]
    fn reserved_ranges_are_refused() {
        for (text, word) in [
            ("", "FIRST-LAST"),
            ("7", "FIRST-LAST"),
            ("200000-100000", "FIRST-LAST"),
            ("0-10", "services"),
            ("1000-200000", "services"),
            ("4294967290-4294967295", "not a valid uid"),
            ("600000000-600000001", "disk files"),
            ("1000000000-1073741824", "tokens"),
        ] {
            let error = text.parse::<UidRange>().unwrap_err();
            assert!(error.contains(word), "{text}: {error}");
        }
        let usual = MONITOR_UIDS.to_string().parse::<UidRange>().unwrap();
        assert_eq!(usual, MONITOR_UIDS);
    }
}

//! Defines I/O limits, VLAN trunks and the place of the network in the boot order.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::qemu_config::is_default;

/// The highest rates at which a guest may use a disk. 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskLimits {
    /// Reads and writes per second.
    #[serde(skip_serializing_if = "is_default")]
    pub iops: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub read_iops: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub write_iops: u64,
    /// Bytes read and written per second.
    #[serde(skip_serializing_if = "is_default")]
    pub bytes_s: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub read_bytes_s: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub write_bytes_s: u64,
}

impl DiskLimits {
    /// Whether no limit is set.
    pub fn is_unlimited(&self) -> bool {
        is_default(self)
    }
}

/// VLAN IDs as inclusive ranges, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VlanSet(pub Vec<(u16, u16)>);

impl VlanSet {
    /// Parses a list such as `10,20-29`, and merges its ranges. `+`, `;` and spaces also separate items.
    pub fn parse(text: &str) -> Option<VlanSet> {
        let items = text.split([',', '+', ';', ' ']).filter(|it| !it.is_empty());
        let range = |item: &str| {
            let (first, last) = item.split_once('-').unwrap_or((item, item));
            let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
            (first <= last).then_some((first, last))
        };
        let mut ranges: Vec<(u16, u16)> = items.map(range).collect::<Option<_>>()?;
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1.saturating_add(1);
            if touches {
                kept.1 = kept.1.max(next.1);
            }
            touches
        });
        Some(VlanSet(ranges))
    }

    /// Whether the set has no VLAN.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Lists the IDs.
    pub fn ids(&self) -> impl Iterator<Item = u16> {
        self.0.iter().flat_map(|&(first, last)| first..=last)
    }
}

impl fmt::Display for VlanSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges = self.0.iter().map(|(first, last)| {
            if first == last {
                first.to_string()
            } else {
                format!("{first}-{last}")
            }
        });
        f.write_str(&ranges.collect::<Vec<_>>().join(","))
    }
}

/// The place of the NICs in the boot order. The firmware tries them by slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NetworkBoot {
    /// The NICs have no boot ROM and are not in the boot order.
    #[default]
    Off,
    /// Before all disks and CDs.
    First,
    /// After all disks and CDs.
    Last,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vlan_lists_are_sorted_and_merged() {
        for (text, expected) in [
            ("", Some("")),
            ("30, 10;20-29+25", Some("10,20-30")),
            ("2-4094,7", Some("2-4094")),
            ("20-10", None),
            ("10-", None),
            ("70000", None),
        ] {
            let parsed = VlanSet::parse(text).map(|set| set.to_string());
            assert_eq!(parsed.as_deref(), expected, "{text}");
        }
    }
}

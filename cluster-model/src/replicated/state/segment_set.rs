//! Sets of segment numbers, stored as ranges.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Segments of a LUN. The ranges are sorted, and neither touch nor overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u32,u32)>")]
pub struct SegmentSet(Vec<(u32, u32)>);

impl From<Vec<(u32, u32)>> for SegmentSet {
    fn from(mut ranges: Vec<(u32, u32)>) -> SegmentSet {
        ranges.retain(|(start, end)| start < end);
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let joins = next.0 <= kept.1;
            if joins {
                kept.1 = kept.1.max(next.1);
            }
            joins
        });
        SegmentSet(ranges)
    }
}

impl From<Range<u32>> for SegmentSet {
    fn from(range: Range<u32>) -> SegmentSet {
        vec![(range.start, range.end)].into()
    }
}

impl FromIterator<u32> for SegmentSet {
    fn from_iter<I: IntoIterator<Item = u32>>(segments: I) -> SegmentSet {
        let ranges = segments.into_iter().map(|it| (it, it.saturating_add(1)));
        ranges.collect::<Vec<_>>().into()
    }
}

impl SegmentSet {
    /// The ranges in one command. A learner's entries are limited to 32 KiB.
    const PAGE_RANGES: usize = 1_000;

    pub fn len(&self) -> u32 {
        self.0.iter().map(|(start, end)| end - start).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.0.iter().flat_map(|&(start, end)| start..end)
    }

    /// Splits the set into parts that each fit into a command.
    pub fn pages(&self) -> impl Iterator<Item = SegmentSet> + '_ {
        let pages = self.0.chunks(SegmentSet::PAGE_RANGES);
        pages.map(|ranges| SegmentSet(ranges.to_vec()))
    }

    /// Returns the segments that `other` lacks.
    pub fn difference(&self, other: &SegmentSet) -> SegmentSet {
        let mut left = Vec::new();
        for &(mut start, end) in &self.0 {
            let first = other.0.partition_point(|cut| cut.1 <= start);
            for cut in other.0[first..].iter().take_while(|cut| cut.0 < end) {
                left.push((start, cut.0));
                start = cut.1;
            }
            left.push((start, end));
        }
        left.into()
    }

    /// Returns the segments that both sets have.
    pub fn intersection(&self, other: &SegmentSet) -> SegmentSet {
        self.difference(&self.difference(other))
    }

    pub(crate) fn add(&mut self, other: &SegmentSet) {
        *self = [&self.0[..], &other.0[..]].concat().into();
    }

    /// Removes and returns the lowest segments.
    pub(crate) fn take(&mut self, count: u32) -> SegmentSet {
        let taken: SegmentSet = self.iter().take(count as usize).collect();
        *self = self.difference(&taken);
        taken
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn operations_match_those_of_a_plain_set() {
        let plain = |bits: u32| (0..7).filter(move |bit| bits >> bit & 1 == 1);
        for (one, other) in (0..128).flat_map(|one| (0..128).map(move |other| (one, other))) {
            let sets: [BTreeSet<u32>; 2] = [one, other].map(|bits| plain(bits).collect());
            let [mut one, other]: [SegmentSet; 2] = [one, other].map(|bits| plain(bits).collect());
            let of = |set: BTreeSet<u32>| set.into_iter().collect::<SegmentSet>();
            assert_eq!(one.difference(&other), of(&sets[0] - &sets[1]));
            assert_eq!(one.intersection(&other), of(&sets[0] & &sets[1]));
            one.add(&other);
            assert!(one.iter().eq(&sets[0] | &sets[1]));
        }
    }

    #[test]
    fn stored_ranges_are_normalized() {
        let set: SegmentSet = serde_json::from_str("[[5,9],[7,3],[0,2],[8,12]]").unwrap();
        assert_eq!(serde_json::to_string(&set).unwrap(), "[[0,2],[5,12]]");
        assert_eq!(set.len(), 9);
    }
}

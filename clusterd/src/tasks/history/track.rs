//! Defines a track: the points that one node has recorded about one subject, at one resolution.

use cluster_model::{NodeId, VmId, VolumeId};

/// The interval between measurements.
pub(super) const TICK_S: u32 = 10;
/// A point that is further ahead of this node's clock was recorded under a wrong one.
pub(super) const CLOCK_SKEW_S: u32 = 60;
/// Younger points may still be on their way to a mirror.
const SETTLE_S: u32 = 10;
/// A track grows by this many points, because doubling would waste up to half of the memory.
const GROWTH: usize = 16;

/// The measurements of a point. `sampling` defines their order for each kind of subject.
pub(crate) type Values = [f32; 8];

/// Points, in order of time, by track.
pub(super) type Tracks = Vec<(Key, Vec<Point>)>;

/// The object that a track describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Vm(VmId),
    Node(NodeId),
    Volume(VolumeId),
}

/// A resolution. Time is divided into *slots* of one step each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    Hour = 0,
    Day = 1,
    Month = 2,
}

impl Tier {
    pub(super) const ALL: [Tier; 3] = [Tier::Hour, Tier::Day, Tier::Month];

    /// The finest tier that covers a period.
    pub(crate) fn covering(range_s: u32) -> Option<Tier> {
        Tier::ALL.into_iter().find(|it| range_s <= it.range_s())
    }

    pub(crate) fn step_s(self) -> u32 {
        match self {
            Tier::Hour => TICK_S,
            Tier::Day => 300,
            Tier::Month => 3_600,
        }
    }

    pub(crate) fn range_s(self) -> u32 {
        match self {
            Tier::Hour => 3_600,
            Tier::Day => 86_400,
            Tier::Month => 31 * 86_400,
        }
    }

    pub(super) fn slot(self, at_s: u32) -> u32 {
        at_s / self.step_s()
    }

    /// The range can begin and end within a slot.
    fn points_max(self) -> usize {
        self.slot(self.range_s()) as usize + 2
    }
}

/// Identifies a track.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) subject: Subject,
    pub(super) tier: Tier,
    /// The node that has recorded it.
    pub(super) source: NodeId,
}

/// The mean of the measurements in one slot.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Point {
    /// The time of the last measurement, since the Unix epoch.
    pub(crate) at_s: u32,
    /// The number of measurements.
    pub(super) weight: u32,
    pub(crate) values: Values,
}

/// At most one point for each slot, oldest first.
///
/// A wrong clock must not erase a month. Points therefore never expire all at once: each new point displaces at most one,
/// and [`Track::age`] removes them no faster than time passes.
#[derive(Debug, Default)]
pub(super) struct Track(Vec<Point>);

impl Track {
    pub(super) fn points(&self) -> &[Point] {
        &self.0
    }

    /// Adds a measurement to the mean of its slot, and returns that.
    pub(super) fn record(&mut self, tier: Tier, mut values: Values, at_s: u32) -> Point {
        let mut weight = 1;
        if let Ok(index) = self.find(tier, at_s) {
            let old = self.0[index];
            weight = old.weight.saturating_add(1);
            for (value, mean) in values.iter_mut().zip(old.values) {
                *value = mean + (*value - mean) / weight as f32;
            }
        }
        let point = Point {
            at_s,
            weight,
            values,
        };
        self.merge(tier, point, at_s);
        point
    }

    /// Adds a point unless its slot has one with at least as many measurements. Returns whether it did.
    pub(super) fn merge(&mut self, tier: Tier, point: Point, now_s: u32) -> bool {
        match self.find(tier, point.at_s) {
            Ok(index) => {
                let known = &mut self.0[index];
                if (point.weight, point.at_s) <= (known.weight, known.at_s) {
                    return false;
                }
                *known = point;
            }
            Err(index) => {
                if self.0.len() == self.0.capacity() {
                    self.0.reserve_exact(GROWTH);
                }
                self.0.insert(index, point);
                if self.0.len() > tier.points_max() {
                    self.0.remove(self.outlier(tier, now_s).unwrap_or(0));
                }
            }
        }
        true
    }

    /// Removes one point that is outside the tier's range. Call it once for each step.
    pub(super) fn age(&mut self, tier: Tier, now_s: u32) {
        if let Some(index) = self.outlier(tier, now_s) {
            self.0.remove(index);
            if self.0.capacity() > self.0.len() + 2 * GROWTH {
                self.0.shrink_to_fit();
            }
        }
    }

    /// The points that no longer change and have not expired. All complete copies agree on them.
    pub(super) fn settled(&self, tier: Tier, now_s: u32) -> &[Point] {
        let index = |at_s: u32| self.find(tier, at_s).unwrap_or_else(|index| index);
        let start_s = now_s.saturating_sub(tier.range_s() - tier.step_s());
        &self.0[index(start_s)..index(now_s.saturating_sub(SETTLE_S))]
    }

    fn find(&self, tier: Tier, at_s: u32) -> Result<usize, usize> {
        (self.0).binary_search_by_key(&tier.slot(at_s), |it| tier.slot(it.at_s))
    }

    /// The index of the oldest point if it has expired, or else of the newest if it lies in the future.
    fn outlier(&self, tier: Tier, now_s: u32) -> Option<usize> {
        if self.0.first()?.at_s < now_s.saturating_sub(tier.range_s()) {
            return Some(0);
        }
        (self.0.last()?.at_s > now_s.saturating_add(CLOCK_SKEW_S)).then(|| self.0.len() - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_S: u32 = 1_800_000_000;
    const YEAR_S: u32 = 365 * 86_400;

    /// Records one measurement for each of `steps` steps.
    fn run(track: &mut Track, tier: Tier, from_s: u32, steps: u32) {
        for at_s in (0..steps).map(|step| from_s + step * tier.step_s()) {
            track.record(tier, [1.0; 8], at_s);
            track.age(tier, at_s);
        }
    }

    #[test]
    fn a_slot_holds_the_mean_of_its_measurements() {
        let mut track = Track::default();
        for (offset_s, value) in [(5, 10.0), (15, 20.0), (25, 60.0), (305, 7.0)] {
            track.record(Tier::Day, [value; 8], NOW_S + offset_s);
        }
        let points = track.points().iter();
        let points: Vec<_> = points.map(|it| (it.at_s - NOW_S, it.values[0])).collect();
        assert_eq!(points, [(25, 30.0), (305, 7.0)]);
    }

    #[test]
    fn copies_merge_in_any_order() {
        let mut source = Track::default();
        let times = (0..100).map(|tick| NOW_S + tick * TICK_S);
        let sent: Vec<Point> = times
            .map(|at_s| source.record(Tier::Day, [(at_s % 7) as f32; 8], at_s))
            .collect();
        let mut mirror = Track::default();
        for point in sent.iter().rev().chain(&sent) {
            mirror.merge(Tier::Day, *point, NOW_S + 1_000);
        }
        assert_eq!(mirror.points(), source.points());
    }

    #[test]
    fn each_tier_keeps_its_range() {
        for (tier, points) in Tier::ALL.into_iter().zip([361, 289, 745]) {
            let mut track = Track::default();
            run(&mut track, tier, NOW_S, 2_000);
            assert_eq!(track.points().len(), points);
        }
    }

    #[test]
    fn a_wrong_clock_costs_only_as_much_history_as_it_lasts() {
        let (tier, end_s) = (Tier::Month, NOW_S + Tier::Month.range_s());
        for wrong_s in [end_s + YEAR_S, end_s - YEAR_S] {
            let mut track = Track::default();
            run(&mut track, tier, NOW_S, 744);
            run(&mut track, tier, wrong_s, 3);
            run(&mut track, tier, end_s + 3 * 3_600, 10);
            let points = track.points().iter();
            let real = points.filter(|it| it.at_s.abs_diff(end_s) < YEAR_S / 2);
            assert!(real.count() >= 735);
            assert!(track.points().len() <= tier.points_max());
        }
    }
}

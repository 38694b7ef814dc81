//! Holds the tracks that a node keeps, within a memory limit.

use std::collections::{BTreeMap, BTreeSet};

use cluster_model::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{self, BATCH_BYTES, POINT_BYTES};
use super::track::{Key, Point, Subject, TICK_S, Tier, Track, Tracks, Values};

/// Enough for three nodes with 1,000 VMs each. Beyond this size, the tracks that ended first are dropped.
const BYTES_MAX: usize = 192 << 20;
/// The memory of a track apart from its points, including its spare capacity.
const TRACK_BYTES: usize = 768;
/// With more unsaved changes, the journal is rewritten instead.
const UNSAVED_BYTES_MAX: usize = 4 << 20;

#[derive(Debug)]
pub(super) struct Store {
    tracks: BTreeMap<Key, Track>,
    bytes_max: usize,
    /// The encoded changes that the journal lacks; `None` if there were too many.
    unsaved: Option<Vec<u8>>,
}

impl Default for Store {
    fn default() -> Store {
        Store {
            tracks: BTreeMap::new(),
            bytes_max: BYTES_MAX,
            unsaved: Some(Vec::new()),
        }
    }
}

fn size_of_track(track: &Track) -> usize {
    TRACK_BYTES + track.points().len() * POINT_BYTES
}

impl Store {
    /// Adds this node's measurements to every tier, and returns the changed points.
    pub(super) fn record(
        &mut self,
        source: NodeId,
        samples: Vec<(Subject, Values)>,
        now_s: u32,
    ) -> Tracks {
        let mut changed = Tracks::new();
        for (subject, values) in samples {
            for tier in Tier::ALL {
                let key = Key {
                    subject,
                    tier,
                    source,
                };
                let track = self.tracks.entry(key).or_default();
                let point = track.record(tier, values, now_s);
                self.note(key, &[point]);
                changed.push((key, vec![point]));
            }
        }
        self.evict();
        changed
    }

    /// Adds points from another node or from the journal.
    pub(super) fn merge(&mut self, tracks: Tracks, now_s: u32) {
        for (key, mut points) in tracks {
            let track = self.tracks.entry(key).or_default();
            points.retain(|point| track.merge(key.tier, *point, now_s));
            self.note(key, &points);
        }
        self.evict();
    }

    /// Expires points. `tick` counts the measurements, so that it does not depend on the wall clock.
    pub(super) fn age(&mut self, tick: u64, now_s: u32) {
        self.tracks.retain(|key, track| {
            if tick.is_multiple_of((key.tier.step_s() / TICK_S).into()) {
                track.age(key.tier, now_s);
            }
            !track.points().is_empty()
        });
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&Key) -> bool) {
        self.tracks.retain(|key, _| is_kept(key));
    }

    /// An upper bound of the encoded size, and an estimate of the memory.
    pub(super) fn bytes(&self) -> usize {
        self.tracks.values().map(size_of_track).sum()
    }

    /// Whether the remaining room is reserved for this node's own measurements.
    pub(super) fn is_full(&self) -> bool {
        self.bytes() > self.bytes_max - self.bytes_max / 16
    }

    pub(super) fn keys(&self) -> Vec<Key> {
        self.tracks.keys().copied().collect()
    }

    pub(super) fn sources(&self) -> BTreeSet<NodeId> {
        self.tracks.keys().map(|key| key.source).collect()
    }

    /// Returns the points of a subject after `after_s`, from all sources.
    pub(super) fn read(&self, subject: Subject, tier: Tier, after_s: u32) -> Tracks {
        let key = |source| Key {
            subject,
            tier,
            source: NodeId(source),
        };
        let tracks = self.tracks.range(key(0)..=key(u64::MAX));
        let recent = tracks.map(|(key, track)| {
            let points = track.points().iter().filter(|it| it.at_s > after_s);
            (*key, points.copied().collect::<Vec<Point>>())
        });
        recent.filter(|(_, points)| !points.is_empty()).collect()
    }

    /// Removes keys from the list, and encodes their tracks, until a batch is full.
    pub(super) fn next_batch(&self, keys: &mut Vec<Key>) -> Vec<u8> {
        let mut batch = Vec::new();
        while batch.len() < BATCH_BYTES
            && let Some(key) = keys.pop()
        {
            if let Some(track) = self.tracks.get(&key) {
                codec::encode(key, track.points(), &mut batch);
            }
        }
        batch
    }

    /// Returns a source's tracks by the digest of their settled points.
    pub(super) fn digests(&self, source: NodeId, now_s: u32) -> BTreeMap<u64, Key> {
        let tracks = self.tracks.iter().filter(|(key, _)| key.source == source);
        let digest = |(key, track): (&Key, &Track)| {
            let settled = track.settled(key.tier, now_s);
            let mut bytes = Vec::new();
            codec::encode(*key, settled, &mut bytes);
            (!settled.is_empty()).then(|| (xxh3_64(&bytes), *key))
        };
        tracks.filter_map(digest).collect()
    }

    /// Returns the changes since the last call, or `None` if there were too many to remember.
    pub(super) fn take_unsaved(&mut self) -> Option<Vec<u8>> {
        self.unsaved.replace(Vec::new())
    }

    fn note(&mut self, key: Key, points: &[Point]) {
        self.unsaved.take_if(|it| it.len() > UNSAVED_BYTES_MAX);
        if let Some(unsaved) = self.unsaved.as_mut().filter(|_| !points.is_empty()) {
            codec::encode(key, points, unsaved);
        }
    }

    fn evict(&mut self) {
        let mut bytes = self.bytes();
        if bytes <= self.bytes_max {
            return;
        }
        let end = |(key, track): (&Key, &Track)| (track.points().last().map(|it| it.at_s), *key);
        let mut by_end: Vec<_> = self.tracks.iter().map(end).collect();
        by_end.sort_unstable();
        for (_, key) in by_end {
            if bytes <= self.bytes_max {
                break;
            }
            bytes -= self.tracks.remove(&key).as_ref().map_or(0, size_of_track);
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use cluster_model::VmId;

    use super::*;

    pub(in crate::tasks::history) const NOW_S: u32 = 1_800_000_000;
    pub(in crate::tasks::history) const VM: Subject = Subject::Vm(VmId(9));
    const SOURCE: NodeId = NodeId(1);

    /// Records the measurement of [`VM`] at a tick.
    pub(in crate::tasks::history) fn record(store: &mut Store, tick: u32) -> Tracks {
        let values = [tick as f32; 8];
        store.record(SOURCE, vec![(VM, values)], NOW_S + tick * TICK_S)
    }

    #[test]
    fn digests_find_the_tracks_with_a_gap() {
        let (mut source, mut mirror) = (Store::default(), Store::default());
        let now_s = NOW_S + 4_000;
        for tick in 0..400 {
            let changed = record(&mut source, tick);
            if tick != 100 {
                mirror.merge(changed, now_s);
            }
        }
        let differing = |mirror: &Store| {
            let known = mirror.digests(SOURCE, now_s);
            let digests = source.digests(SOURCE, now_s).into_iter();
            let unknown = digests.filter(|(digest, _)| !known.contains_key(digest));
            Vec::from_iter(unknown.map(|(_, key)| key))
        };
        // Later points of the coarser tiers include the missed measurement.
        let mut keys = differing(&mirror);
        assert_eq!(Vec::from_iter(keys.iter().map(|it| it.tier)), [Tier::Hour]);
        mirror.merge(codec::decode(&source.next_batch(&mut keys)).unwrap(), now_s);
        assert_eq!(differing(&mirror), []);
        assert_eq!(differing(&Store::default()).len(), 3);
    }

    #[test]
    fn the_tracks_that_ended_first_make_room() {
        let mut store = Store {
            bytes_max: 20 * TRACK_BYTES,
            ..Store::default()
        };
        let vm = |number: u32| Subject::Vm(VmId(number.into()));
        for number in 0..100 {
            store.record(SOURCE, vec![(vm(number), [0.0; 8])], NOW_S + number);
            assert!(store.bytes() <= store.bytes_max);
        }
        assert!(store.is_full());
        assert_eq!(store.read(vm(0), Tier::Month, 0), []);
        assert_eq!(store.read(vm(99), Tier::Month, 0).len(), 1);
    }

    #[test]
    fn three_nodes_with_a_thousand_vms_each_fit() {
        let track =
            |tier: Tier| TRACK_BYTES + (tier.slot(tier.range_s()) as usize + 2) * POINT_BYTES;
        let subject: usize = Tier::ALL.into_iter().map(track).sum();
        assert!(3 * 1_050 * subject < BYTES_MAX - BYTES_MAX / 16);
    }

    #[test]
    fn the_history_of_a_stopped_vm_expires() {
        let mut store = Store::default();
        record(&mut store, 0);
        store.age(0, NOW_S + 2 * 86_400);
        assert_eq!(store.keys().len(), 1);
        store.age(360, NOW_S + 32 * 86_400);
        assert_eq!(store.keys(), []);
    }
}

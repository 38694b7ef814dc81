//! Decides what one handle may conclude about its file's data. This module does no I/O.
//!
//! ```text
//!  unseen ── observe ─► unchanged ── observe, then write ─► written
//!                        ▲  │   ▲                              │
//!                        └──┘   └──── the version settles ─────┘
//!            another version: someone else has written, and only a record of that version can restore the trust
//! ```

use cluster_model::ids::Token;

use super::DataRanges;
use super::record::{Cover, Header, Record, Validity, Version};

/// A handle gives up after this many unusable records. The first may precede the one from a migration's source.
const MISSES_MAX: u8 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Unseen,
    /// This handle has sent no write since the file had that version.
    Unchanged(Version),
    /// Changes of the version are due to this handle.
    Written,
    /// Final: everything counts as data.
    Off,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Knowledge {
    phase: Phase,
    /// The version since which `ranges` has every write.
    origin: Option<Version>,
    pub(super) ranges: DataRanges,
    /// Whether `ranges` also has the data of `origin`.
    has_origin: bool,
    /// Whether `ranges` holds for `read_through` whatever is written later.
    is_covered: bool,
    misses: u8,
    is_sole_writer: bool,
    /// Increases before each write. An observation that overlaps one proves nothing.
    pub(super) writes: u64,
    /// The header of the last record that was written or accepted.
    pub(super) stored: Option<Header>,
    /// The token of the source, if this handle was opened for a migration.
    pub(super) predecessor: Option<Token>,
    /// The file of the snapshot that preserves the blocks that this handle overwrites.
    pub(super) snapshot: Option<String>,
    /// The snapshot files whose blocks this handle's reader adds to the extents.
    pub(super) read_through: Vec<String>,
    pub(super) is_backed: bool,
}

impl Knowledge {
    pub(super) fn is_off(&self) -> bool {
        self.phase == Phase::Off
    }

    pub(super) fn turn_off(&mut self) {
        self.phase = Phase::Off;
    }

    /// Whether `ranges` had all data at the last observation.
    pub(super) fn is_complete(&self) -> bool {
        self.has_origin && matches!(self.phase, Phase::Unchanged(_) | Phase::Written)
    }

    pub(super) fn is_covered(&self) -> bool {
        self.is_covered && !self.is_off()
    }

    /// Forgets the observations from before, when others could write.
    pub(super) fn become_sole_writer(&mut self) {
        if !self.is_sole_writer && !self.is_off() {
            (self.is_sole_writer, self.phase) = (true, Phase::Unseen);
            self.writes += 1;
        }
    }

    /// Continues where the file's previous sole writer has stopped.
    pub(super) fn succeed(&mut self, previous: Knowledge) {
        *self = Knowledge {
            snapshot: self.snapshot.take(),
            is_backed: self.is_backed,
            ..previous
        };
    }

    /// Takes note of the file's version, and of whether it has this handle's token.
    pub(super) fn observe(&mut self, now: Version, has_token: bool) {
        let is_same_file = self.origin.is_some_and(|it| it.file == now.file);
        match self.phase {
            Phase::Off => {}
            Phase::Written if is_same_file => {}
            Phase::Written => self.turn_off(),
            Phase::Unchanged(known) if known == now => {}
            // The broker grows the disks of a running VM.
            Phase::Unchanged(known)
                if self.is_sole_writer && is_same_file && now.size_bytes > known.size_bytes =>
            {
                self.phase = Phase::Unchanged(now);
            }
            Phase::Unseen | Phase::Unchanged(_) if has_token => {
                (self.origin, self.has_origin) = (Some(now), false);
                self.phase = Phase::Unchanged(now);
            }
            Phase::Unseen | Phase::Unchanged(_) => self.phase = Phase::Unseen,
        }
    }

    /// Takes note of the contents of the map's file.
    pub(super) fn load(&mut self, record: Option<Record>) {
        if let Some(Record { header, ranges }) = record {
            let is_for_us = match header.validity {
                Validity::Settled => true,
                Validity::Handover(from) => self.is_sole_writer && self.predecessor == Some(from),
                Validity::Changing => false,
            };
            let then = header.version;
            let descends =
                |now: Version| now.file == then.file && now.modified_ns >= then.modified_ns;
            let covers = |it: &Cover| {
                self.read_through.contains(&it.snapshot) && (self.is_backed || !it.is_backed)
            };
            self.is_covered =
                self.origin.is_some_and(descends) && header.cover.as_ref().is_some_and(covers);
            self.has_origin = is_for_us && self.origin == Some(then);
            if self.has_origin || self.is_covered {
                self.ranges.merge(&ranges);
                self.stored = Some(header);
                return;
            }
        }
        self.misses += 1;
        if self.misses >= MISSES_MAX {
            self.turn_off();
        }
    }

    /// Records a write that is about to be sent. Returns `false` if [`Knowledge::begin_writing`] must come first, because
    /// the write would hide another writer's change of the version.
    pub(super) fn admit(&mut self, offset: u64, length: u64) -> bool {
        match self.phase {
            Phase::Written => {
                self.ranges.insert(offset, length);
                self.writes += 1;
            }
            Phase::Unseen | Phase::Unchanged(_) if self.is_sole_writer => return false,
            Phase::Unseen | Phase::Unchanged(_) | Phase::Off => self.turn_off(),
        }
        true
    }

    pub(super) fn begin_writing(&mut self, now: Version, has_token: bool) {
        self.observe(now, has_token);
        self.writes += 1;
        self.phase = match self.phase {
            Phase::Unchanged(_) | Phase::Written => Phase::Written,
            Phase::Unseen | Phase::Off => Phase::Off,
        };
    }

    /// Attributes any later version to someone else. No write of this handle may be in flight.
    pub(super) fn end_writing(&mut self, now: Version) {
        if self.phase == Phase::Written {
            self.phase = Phase::Unchanged(now);
        }
    }

    fn header(&self, version: Version, validity: Validity) -> Header {
        Header {
            version,
            validity,
            cover: self.cover(),
        }
    }

    fn cover(&self) -> Option<Cover> {
        Some(Cover {
            snapshot: self.snapshot.clone()?,
            is_backed: self.is_backed,
        })
    }

    /// Returns the record for a version that has just been observed, if this handle can vouch for it.
    pub(super) fn record(&self, version: Version, validity: Validity) -> Option<Record> {
        (self.is_sole_writer && self.is_complete()).then(|| Record {
            header: self.header(version, validity),
            ranges: self.ranges.clone(),
        })
    }

    pub(super) fn is_cover_saved(&self) -> bool {
        self.stored
            .as_ref()
            .is_some_and(|it| it.cover == self.cover())
    }

    pub(super) fn is_saved(&self) -> bool {
        match self.phase {
            Phase::Unchanged(now) => self.stored == Some(self.header(now, Validity::Settled)),
            Phase::Unseen | Phase::Written => false,
            Phase::Off => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(file: u64, modified_ns: u64) -> Version {
        Version {
            file,
            size_bytes: 1 << 30,
            modified_ns,
        }
    }

    fn record(validity: Validity, cover: Option<Cover>) -> Option<Record> {
        let mut record = Record::settled(version(1, 5), DataRanges::default());
        (record.header.validity, record.header.cover) = (validity, cover);
        Some(record)
    }

    #[test]
    fn writer_continues_only_the_record_of_the_version_that_it_found() {
        for (found, has_token, validity, expected) in [
            (version(1, 5), true, Validity::Settled, true),
            (version(1, 5), false, Validity::Settled, false),
            (version(1, 6), true, Validity::Settled, false),
            (version(1, 4), true, Validity::Settled, false),
            (version(2, 5), true, Validity::Settled, false),
            (version(1, 5), true, Validity::Changing, false),
            (version(1, 5), true, Validity::Handover(Token(7)), true),
            (version(1, 5), true, Validity::Handover(Token(6)), false),
        ] {
            let mut writer = Knowledge {
                predecessor: Some(Token(7)),
                ..Knowledge::default()
            };
            writer.become_sole_writer();
            assert!(!writer.admit(0, 1));
            writer.begin_writing(found, has_token);
            assert!(writer.admit(0, 1));
            writer.load(record(validity, None));
            assert_eq!(writer.is_complete(), expected, "{found:?} {validity:?}");
        }
    }

    #[test]
    fn outdated_record_serves_only_readers_of_its_snapshot_and_image() {
        for (found, snapshot, was_backed, is_backed, expected) in [
            (version(1, 9), "a", false, false, true),
            (version(1, 9), "b", false, false, false),
            (version(2, 9), "a", false, false, false),
            (version(1, 4), "a", false, false, false),
            (version(1, 9), "a", true, true, true),
            (version(1, 9), "a", true, false, false),
        ] {
            let mut reader = Knowledge {
                read_through: vec![snapshot.into()],
                is_backed,
                ..Knowledge::default()
            };
            reader.observe(found, true);
            let cover = Cover {
                snapshot: "a".into(),
                is_backed: was_backed,
            };
            reader.load(record(Validity::Changing, Some(cover)));
            assert_eq!(reader.is_covered(), expected, "{reader:?}");
            assert!(!reader.is_complete());
        }
    }
}

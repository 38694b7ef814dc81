//! Keeps a guest with several flushing writers, such as a database, from waiting for one flush at a time.
//!
//! QEMU sends a disk's next flush only after the previous one has completed (`bdrv_co_flush`), and each waits for the
//! writes that were queued meanwhile. When that happens, the next writes are made durable individually and concurrently,
//! which leaves nothing to do for the flushes.

/// QEMU's NBD client keeps this many requests in flight, so a flush that covers more writes is the faster method.
const WRITES_PER_FLUSH_MAX: u32 = 16;
/// Each sign of concurrent writers adds 2 to the evidence, and a flush without one subtracts 1.
const EVIDENCE_MIN: u8 = 6;
/// The writes that are written through after the last such sign.
const TERM_WRITES: u32 = 512;

/// The flushes of one disk.
#[derive(Debug, Default)]
pub(super) struct Flushes {
    /// The number of acknowledged changes that were not written through.
    changes: u64,
    /// How many of them are durable. It is unknown at first, because an earlier monitor may have written.
    flushed: Option<u64>,
    /// The writes since the last flush began.
    writes: u32,
    evidence: u8,
    term_writes_left: u32,
}

impl Flushes {
    /// Counts a new write, and returns whether to write it through.
    pub fn begin_write(&mut self) -> bool {
        self.writes = self.writes.saturating_add(1);
        if self.writes > WRITES_PER_FLUSH_MAX {
            (self.evidence, self.term_writes_left) = (0, 0);
        }
        let is_through = self.term_writes_left > 0;
        self.term_writes_left -= u32::from(is_through);
        is_through
    }

    /// Records a change that needs a flush. Call this once it is queued or complete, and before it is acknowledged.
    pub fn changed(&mut self) {
        self.changes += 1;
    }

    /// Returns the mark for [`Flushes::end_flush`], or `None` if every acknowledged change is durable.
    pub fn begin_flush(&mut self) -> Option<u64> {
        let is_needed = self.flushed < Some(self.changes);
        // QEMU repeats a flush only if another request's write has completed meanwhile.
        if std::mem::take(&mut self.writes) == 0 && !is_needed {
            self.observe_concurrency();
        }
        is_needed.then_some(self.changes)
    }

    /// Records a successful flush.
    pub fn end_flush(&mut self, mark: u64) {
        self.flushed = self.flushed.max(Some(mark));
        match self.writes {
            1..=WRITES_PER_FLUSH_MAX => self.observe_concurrency(),
            _ => self.evidence = self.evidence.saturating_sub(1),
        }
    }

    fn observe_concurrency(&mut self) {
        self.evidence = EVIDENCE_MIN.min(self.evidence + 2);
        if self.evidence == EVIDENCE_MIN {
            self.term_writes_left = TERM_WRITES;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_concurrent_flushing_writers_are_written_through() {
        // `w` is a queued write and `W` one that is written through. `(` and `)` enclose a flush, and `.` is a skipped one.
        let entry = "(w)(w)(w)(W)";
        for history in [
            "().w().w()w()w()ww()w".to_owned(),
            "ww()w()".repeat(9),
            format!("{}W.W.", "ww().".repeat(5)),
            format!("({})", "w".repeat(17)).repeat(9),
            format!("{entry}.{}w()", "W".repeat(16)),
            format!("{entry}{}w()w(w)W", "W.".repeat(512)),
        ] {
            let (mut flushes, mut mark) = (Flushes::default(), 0);
            for (at, step) in history.char_indices() {
                match step {
                    '(' => mark = flushes.begin_flush().expect(&history[..=at]),
                    ')' => flushes.end_flush(mark),
                    '.' => assert_eq!(flushes.begin_flush(), None, "{}", &history[..=at]),
                    _ => assert_eq!(flushes.begin_write(), step == 'W', "{}", &history[..=at]),
                }
                if step == 'w' {
                    flushes.changed();
                }
            }
        }
    }
}

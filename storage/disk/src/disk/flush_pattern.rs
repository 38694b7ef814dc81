//! Recognizes a guest that flushes after each write, such as a database that appends to its log.
//!
//! Such a guest's next write is sent as a stable WRITE, so that its flush needs no COMMIT. A wrong prediction costs the server
//! one unnecessary sync, and never affects durability.
//!
//! The server's sync is part of a stable WRITE. It therefore counts in the latency that sets the settle time, and a
//! connection that breaks during the sync needs a re-key.

/// The flushes of one write each that start stable writes. A journaling file system alternates between flushing many
/// writes and flushing one, which must not count.
const SINGLE_FLUSHES_MIN: u8 = 4;

/// The recent order of a disk's writes and flushes.
#[derive(Debug, Default)]
pub(super) struct FlushPattern {
    has_unflushed_write: bool,
    has_several_unflushed_writes: bool,
    /// The consecutive flushes that covered exactly one write.
    single_flushes: u8,
}

impl FlushPattern {
    /// Records a write, and returns whether a flush is expected to follow it.
    pub(super) fn write(&mut self) -> bool {
        if std::mem::replace(&mut self.has_unflushed_write, true) {
            self.has_several_unflushed_writes = true;
            self.single_flushes = 0;
        }
        self.single_flushes >= SINGLE_FLUSHES_MIN
    }

    /// Records a flush.
    pub(super) fn flush(&mut self) {
        let is_single = self.has_unflushed_write && !self.has_several_unflushed_writes;
        *self = FlushPattern {
            single_flushes: self.single_flushes.saturating_add(is_single.into()),
            ..FlushPattern::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_of_flushed_writes_predicts_a_flush() {
        // `f` is a flush, `w` a write, and `W` a write with a predicted flush.
        for expected in [
            "wfwfwfwfWfWf",
            "ffwffwffwffwffWffWf",
            "wfwfwfwfWwwfwfwfwfwfW",
            "wwwfwfwwfwfwwwfwfwwfwfwwf",
            "wwwwwwww",
        ] {
            let mut pattern = FlushPattern::default();
            let step = |request| match request {
                'f' => {
                    pattern.flush();
                    'f'
                }
                _ if pattern.write() => 'W',
                _ => 'w',
            };
            assert_eq!(expected.chars().map(step).collect::<String>(), expected);
        }
    }
}

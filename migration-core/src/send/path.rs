//! Detects network paths that accept connections but drop data, usually MTU black holes (RFC 2923, section 2.1).

/// What the buffers of one connection take without an answer from the other side (Linux's usual `tcp_wmem`).
const BUFFERED_BYTES: u64 = 4 << 20;

/// One may end for any reason; after a second one in a row it is the path.
const BARREN_SUSPICIOUS: u32 = 2;

/// After so many in a row nothing helps: each had to begin anew.
const BARREN_MAX: u32 = 6;

/// What to do about a path whose connections broke.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advice {
    AsBefore,
    SmallPackets,
    GiveUp,
}

/// What the connections of a migration have carried, life by life.
#[derive(Clone, Copy, Debug, Default)]
pub struct Path {
    sent_bytes: u64,
    /// Lives in a row of which no part of the memory was acknowledged.
    barren: u32,
    small_packets: bool,
}

impl Path {
    /// All connections broke, `channels` of them, when `sent_bytes` had been handed to the network in all. `arrived`: part of the memory
    /// was acknowledged since they were made.
    pub fn broke(&mut self, arrived: bool, sent_bytes: u64, channels: u16) -> Advice {
        let sent = sent_bytes.saturating_sub(self.sent_bytes);
        self.sent_bytes = sent_bytes;
        self.barren = if arrived { 0 } else { self.barren + 1 };
        if self.barren >= BARREN_MAX {
            return Advice::GiveUp;
        }
        // More than that went somewhere.
        let all_waits = sent <= BUFFERED_BYTES * u64::from(channels);
        if self.barren >= BARREN_SUSPICIOUS && all_waits && !self.small_packets {
            self.small_packets = true;
            return Advice::SmallPackets;
        }
        Advice::AsBefore
    }

    /// Whether nothing got over it before packets were small.
    pub fn takes_small_packets_only(&self) -> bool {
        self.small_packets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_path_is_suspected_when_two_lives_in_a_row_brought_nothing_and_given_up_after_six() {
        let mut path = Path::default();
        let mut sent = 0;
        let mut broke = |arrived, mib| {
            sent += mib * MIB;
            path.broke(arrived, sent, 2)
        };
        // Much of it, or all that there was to say, had arrived.
        assert_eq!(
            [broke(false, 0), broke(true, 0), broke(false, 1)],
            [Advice::AsBefore; 3]
        );
        assert_eq!(broke(false, 1), Advice::SmallPackets);
        assert_eq!([0; 3].map(|_| broke(false, 1)), [Advice::AsBefore; 3]);
        assert_eq!(broke(false, 1), Advice::GiveUp);
        assert!(path.takes_small_packets_only());
    }

    #[test]
    fn a_slow_link_that_breaks_is_no_narrow_one() {
        let mut path = Path::default();
        let lives = [9, 18, 27].map(|mib| path.broke(false, mib * MIB, 2));
        assert_eq!(lives, [Advice::AsBefore; 3]);
        assert!(!path.takes_small_packets_only());
    }
}

//! Detects network paths that accept connections but drop data, usually MTU black holes (RFC 2923, section 2.1).
//!
//! The migration source consults [`PathHealth`] before each reconnect. If successive connections deliver nothing, it
//! tries small packets and eventually gives up.

/// The data that one connection buffers without any acknowledgement (Linux's default `tcp_wmem`).
const BUFFERED_BYTES: u64 = 4 << 20;

/// One attempt may fail for any reason. Two in a row indicate a problem with the path.
const ATTEMPTS_SUSPICIOUS: u32 = 2;

/// The migration fails after this many consecutive attempts without progress.
const ATTEMPTS_MAX: u32 = 6;

/// The next step after the connections broke.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advice {
    AsBefore,
    SmallPackets,
    GiveUp,
}

/// Tracks whether successive sets of connections deliver data.
#[derive(Clone, Copy, Debug, Default)]
pub struct PathHealth {
    sent_bytes: u64,
    /// Consecutive sets of connections on which no memory was acknowledged.
    attempts_without_progress: u32,
    small_packets: bool,
}

impl PathHealth {
    /// Records that all `channels` connections broke. `sent_bytes` is the migration's total, and `arrived` is whether
    /// any memory was acknowledged on these connections.
    pub fn broke(&mut self, arrived: bool, sent_bytes: u64, channels: u16) -> Advice {
        let sent = sent_bytes.saturating_sub(self.sent_bytes);
        self.sent_bytes = sent_bytes;
        self.attempts_without_progress = if arrived {
            0
        } else {
            self.attempts_without_progress + 1
        };
        if self.attempts_without_progress >= ATTEMPTS_MAX {
            return Advice::GiveUp;
        }
        // If more was sent than the buffers hold, the path does carry data.
        let fits_in_buffers = sent <= BUFFERED_BYTES * u64::from(channels);
        if self.attempts_without_progress >= ATTEMPTS_SUSPICIOUS
            && fits_in_buffers
            && !self.small_packets
        {
            self.small_packets = true;
            return Advice::SmallPackets;
        }
        Advice::AsBefore
    }

    /// Whether the source had to switch to small packets.
    pub fn takes_small_packets_only(&self) -> bool {
        self.small_packets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn two_failures_shrink_packets_and_six_give_up() {
        let mut path = PathHealth::default();
        let mut sent = 0;
        let mut broke = |arrived, mib| {
            sent += mib * MIB;
            path.broke(arrived, sent, 2)
        };
        // An acknowledgement resets the count.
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
    fn slow_link_is_not_an_mtu_black_hole() {
        let mut path = PathHealth::default();
        let lives = [9, 18, 27].map(|mib| path.broke(false, mib * MIB, 2));
        assert_eq!(lives, [Advice::AsBefore; 3]);
        assert!(!path.takes_small_packets_only());
    }
}

//! Limits the dirty backlog of a storage migration. The limit shrinks as the copy proceeds, so the copy catches up with any guest,
//! and the guest still gets half of the connection's throughput.

/// What may be left at the least, bytes.
const FLOOR_BYTES: (u64, u64) = (1 << 20, 16 << 20);

/// So little is left that it goes while the guest stands still: what a connection of that speed carries in 10 ms.
pub fn little(rate_bytes_s: u64) -> u64 {
    (rate_bytes_s / 100).clamp(FLOOR_BYTES.0, FLOOR_BYTES.1)
}

/// The limit after `sent` more bytes have gone and `left` are left.
pub fn limit(before: Option<u64>, left: u64, sent: u64, little: u64) -> u64 {
    let before = before.unwrap_or(u64::MAX).min(left.max(little));
    before.saturating_sub(sent / 2).max(little)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_that_always_writes_as_much_as_it_may_is_caught_up_with() {
        let little = little(100 << 20);
        let (mut left, mut now, mut sent) = (1_u64 << 30, None, 0);
        while left > little {
            // 1 MiB goes, and the guest fills whatever it may.
            (left, sent) = (left - (1 << 20), sent + (1 << 20));
            let limit = limit(now, left, 1 << 20, little);
            assert!(limit >= little);
            left = left.max(limit);
            now = Some(limit);
            assert!(sent <= 3_u64 << 30, "{left} left");
        }
    }
}

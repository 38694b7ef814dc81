//! Limits the dirty backlog of a storage migration. The limit shrinks as the copy proceeds, so the copy catches up with any guest,
//! and the guest still gets half of the connection's throughput.
//!
//! The disk sender recomputes the limit after each range. Guest writes wait while more than that is dirty.

/// The bounds of the target backlog.
const FLOOR_BYTES: (u64, u64) = (1 << 20, 16 << 20);

/// Returns a backlog that is small enough to send while the guest is paused: 10 ms of data at this rate.
pub(crate) fn target_backlog(rate_bytes_s: u64) -> u64 {
    (rate_bytes_s / 100).clamp(FLOOR_BYTES.0, FLOOR_BYTES.1)
}

/// Returns the new limit after `sent` more bytes, with `left` still dirty. It drops by half of `sent`, down to the
/// target.
pub fn limit(before: Option<u64>, left: u64, sent: u64, target_backlog: u64) -> u64 {
    let before = before.unwrap_or(u64::MAX).min(left.max(target_backlog));
    before.saturating_sub(sent / 2).max(target_backlog)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_catches_up_with_any_guest() {
        let target_backlog = target_backlog(100 << 20);
        let (mut left, mut now, mut sent) = (1_u64 << 30, None, 0);
        while left > target_backlog {
            // 1 MiB is sent, and the guest dirties as much as it may.
            (left, sent) = (left - (1 << 20), sent + (1 << 20));
            let limit = limit(now, left, 1 << 20, target_backlog);
            assert!(limit >= target_backlog);
            left = left.max(limit);
            now = Some(limit);
            assert!(sent <= 3_u64 << 30, "{left} left");
        }
    }
}

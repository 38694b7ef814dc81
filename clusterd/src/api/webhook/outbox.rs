//! The bounded queue of notifications that await delivery, oldest first.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::tracker::{Notification, Role};

/// Beyond this, the oldest is dropped. Later notifications of the same kind supersede it anyway.
const LENGTH_MAX: usize = 256;
/// A notification that the receiver keeps failing on must not block the others forever.
const AGE_MAX: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Delivered,
    Rejected,
}

#[derive(Debug)]
struct Entry {
    id: Uuid,
    queued: Instant,
    notification: Notification,
}

#[derive(Debug, Default)]
pub struct Outbox {
    entries: VecDeque<Entry>,
    dropped: u64,
}

impl Outbox {
    /// Queues notifications. A node that no longer leads discards those about the cluster: its successor repeats them,
    /// and a late one could reopen a resolved alert.
    pub fn add(&mut self, role: Role, notifications: Vec<Notification>, now: Instant) {
        if !matches!(role, Role::Leader(_)) {
            (self.entries).retain(|entry| entry.notification.is_about_sender());
        }
        let entries = notifications.into_iter().map(|notification| Entry {
            id: Uuid::new_v4(),
            queued: now,
            notification,
        });
        self.entries.extend(entries);
        self.drop_oldest(self.entries.len().saturating_sub(LENGTH_MAX));
    }

    /// The next notification to deliver. It stays queued until [`Outbox::finish`].
    pub fn oldest(&mut self, now: Instant) -> Option<(Uuid, Notification)> {
        self.drop_oldest(self.entries.partition_point(|it| now - it.queued > AGE_MAX));
        let entry = self.entries.front()?;
        Some((entry.id, entry.notification.clone()))
    }

    /// Removes a notification, unless it was dropped during its delivery.
    pub fn finish(&mut self, id: Uuid, outcome: Outcome) {
        if self.entries.front().is_some_and(|entry| entry.id == id) {
            self.entries.pop_front();
            self.dropped += u64::from(outcome == Outcome::Rejected);
        }
    }

    /// The number of notifications that were dropped since the last call.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    fn drop_oldest(&mut self, count: usize) {
        self.entries.drain(..count);
        self.dropped += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notification(kind: &'static str, count: usize) -> Notification {
        Notification {
            kind,
            is_firing: true,
            count,
            messages: Vec::new(),
            started_at_ms: 0,
            at_ms: 0,
        }
    }

    #[test]
    fn queue_is_bounded_by_length_and_age() {
        let (mut outbox, now) = (Outbox::default(), Instant::now());
        let many = (0..LENGTH_MAX).map(|count| notification("node-lost", count));
        outbox.add(Role::Leader(1), many.collect(), now);
        let (in_flight, _) = outbox.oldest(now).unwrap();
        outbox.add(Role::Leader(1), vec![notification("disk-full", 1)], now);
        outbox.finish(in_flight, Outcome::Delivered);
        assert_eq!(outbox.oldest(now).unwrap().1.count, 1);
        assert_eq!(outbox.take_dropped(), 1);
        assert_eq!(outbox.oldest(now + AGE_MAX * 2), None);
        assert_eq!(outbox.take_dropped(), LENGTH_MAX as u64);
    }

    #[test]
    fn a_former_leader_keeps_only_notifications_about_itself() {
        let (mut outbox, now) = (Outbox::default(), Instant::now());
        let both = vec![notification("node-lost", 1), notification("no-quorum", 1)];
        outbox.add(Role::Leader(1), both, now);
        outbox.add(Role::Follower, Vec::new(), now);
        let (id, kept) = outbox.oldest(now).unwrap();
        assert_eq!(kept.kind, "no-quorum");
        outbox.finish(id, Outcome::Rejected);
        assert_eq!((outbox.oldest(now), outbox.take_dropped()), (None, 1));
    }
}

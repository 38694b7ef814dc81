//! Collects notifications into mails, and decides when the next mail may be sent.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use crate::api::webhook::tracker::{Notification, Role};
use crate::clients::smtp::Letter;

/// A notification waits this long for others with the same cause.
const BATCH_WINDOW: Duration = Duration::from_secs(3);
/// After a burst of this many mails, one is sent for each `MAIL_INTERVAL`. Notifications wait, and share the next mail.
const BURST: u32 = 10;
const MAIL_INTERVAL: Duration = Duration::from_secs(300);
/// An alert whose count is unchanged is sent again only with a new text, and after this time. A text can contain a
/// percentage or an error that differs with each attempt.
const TEXT_UPDATE: Duration = Duration::from_secs(3_600);
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);
/// Bounds the size of a mail. Beyond this, notifications that a later one supersedes are dropped.
const PENDING_MAX: usize = 100;
/// The kinds that a subject names.
const SUBJECT_KINDS_MAX: usize = 3;

#[derive(Clone, Debug)]
struct Entry {
    number: u64,
    queued: Instant,
    notification: Notification,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Outbox {
    pending: VecDeque<Entry>,
    next_number: u64,
    /// The last notification of each kind that is pending or delivered, and when it was queued.
    last: BTreeMap<&'static str, (Notification, Instant)>,
    /// The time at which a whole burst is allowed again.
    refilled: Option<Instant>,
    failures: u32,
    retry_at: Option<Instant>,
}

impl Outbox {
    /// Queues the notifications that are news. A node that no longer leads discards those about the cluster, because its
    /// successor repeats them.
    pub(super) fn add(&mut self, role: Role, notifications: Vec<Notification>, now: Instant) {
        if !matches!(role, Role::Leader(_)) {
            self.pending.retain(|entry| {
                let is_kept = entry.notification.is_about_sender();
                if !is_kept {
                    self.last.remove(entry.notification.kind);
                }
                is_kept
            });
        }
        for notification in notifications {
            if !self.is_news(&notification, now) {
                continue;
            }
            (self.last).insert(notification.kind, (notification.clone(), now));
            self.next_number += 1;
            self.pending.push_back(Entry {
                number: self.next_number,
                queued: now,
                notification,
            });
            if self.pending.len() > PENDING_MAX {
                self.drop_superseded();
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// The number of notifications that wait.
    pub(super) fn backlog(&self) -> usize {
        self.pending.len()
    }

    /// Returns the mail to send now, and the number of its last notification.
    pub(super) fn due(&self, node: &str, now: Instant) -> Option<(u64, Letter)> {
        let (first, last) = (self.pending.front()?, self.pending.back()?);
        let is_limited = (self.refilled).is_some_and(|at| at > now + MAIL_INTERVAL * (BURST - 1));
        let waits = now < first.queued + BATCH_WINDOW || self.retry_at.is_some_and(|at| now < at);
        (!is_limited && !waits).then(|| (last.number, self.letter(node)))
    }

    /// Removes the notifications up to the number `last`.
    pub(super) fn delivered(&mut self, last: u64, now: Instant) {
        self.pending.retain(|entry| entry.number > last);
        self.refilled = Some(self.refilled.map_or(now, |at| at.max(now)) + MAIL_INTERVAL);
        (self.failures, self.retry_at) = (0, None);
    }

    /// Schedules a retry, and returns the number of consecutive failures.
    pub(super) fn failed(&mut self, now: Instant) -> u32 {
        let pause = RETRY_PAUSE_MIN.saturating_mul(2u32.saturating_pow(self.failures));
        self.retry_at = Some(now + pause.min(RETRY_PAUSE_MAX));
        self.failures = self.failures.saturating_add(1);
        self.failures
    }

    pub(super) fn retry_now(&mut self) {
        self.retry_at = None;
    }

    fn is_news(&self, new: &Notification, now: Instant) -> bool {
        let known = self.last.get(new.kind);
        match known.filter(|(last, _)| last.started_at_ms == new.started_at_ms) {
            // A new leader also reports the end of an alert whose start its predecessor has sent.
            None => new.is_firing || !new.is_about_sender(),
            Some((last, queued)) => {
                (last.is_firing, last.count) != (new.is_firing, new.count)
                    || (last.messages != new.messages && now >= *queued + TEXT_UPDATE)
            }
        }
    }

    fn drop_superseded(&mut self) {
        let kinds = Vec::from_iter(self.pending.iter().map(|it| it.notification.kind));
        let oldest = (0..kinds.len()).find(|at| kinds[at + 1..].contains(&kinds[*at]));
        self.pending.remove(oldest.unwrap_or(0));
    }

    fn letter(&self, node: &str) -> Letter {
        let notifications = || self.pending.iter().map(|entry| &entry.notification);
        let latest = BTreeMap::from_iter(notifications().map(|it| (it.kind, it.is_firing)));
        let part = |title: &str, is_firing: bool| {
            let kinds = latest.iter().filter(|(_, firing)| **firing == is_firing);
            let kinds = Vec::from_iter(kinds.map(|(kind, _)| *kind));
            let (named, more) = kinds.split_at(kinds.len().min(SUBJECT_KINDS_MAX));
            match (named.join(", "), more.len()) {
                (named, _) if named.is_empty() => None,
                (named, 0) => Some(format!("{title}: {named}")),
                (named, more) => Some(format!("{title}: {named} and {more} more")),
            }
        };
        let parts = [part("Alert", true), part("Resolved", false)];
        let sections: String = notifications().map(section).collect();
        Letter {
            subject: Vec::from_iter(parts.into_iter().flatten()).join("; "),
            body: format!("{sections}Sent by node {node}.\n"),
        }
    }
}

fn section(notification: &Notification) -> String {
    let (kind, since) = (
        notification.kind,
        proto::instant::utc(notification.started_at_ms),
    );
    let mut text = if notification.is_firing {
        format!("ALERT {kind}, since {since}\n")
    } else {
        let until = proto::instant::utc(notification.at_ms);
        format!("RESOLVED {kind}, from {since} to {until}\n")
    };
    for message in &notification.messages {
        text += &format!("- {}\n", user_text::escape::line(message));
    }
    if let more @ 1.. = notification
        .count
        .saturating_sub(notification.messages.len())
    {
        text += &format!("- and {more} more\n");
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: Role = Role::Leader(1);

    fn alert(kind: &'static str, is_firing: bool, count: usize) -> Notification {
        Notification {
            kind,
            is_firing,
            count,
            messages: vec!["node n2 is lost".to_owned()],
            started_at_ms: 1_000,
            at_ms: 2_000,
        }
    }

    /// Delivers the mail that is due after the batch window, and returns its subject.
    fn send(outbox: &mut Outbox, now: Instant) -> Option<String> {
        let (last, letter) = outbox.due("n1", now + BATCH_WINDOW)?;
        outbox.delivered(last, now + BATCH_WINDOW);
        Some(letter.subject)
    }

    #[test]
    fn alerts_share_a_mail_and_are_not_repeated() {
        let (mut outbox, now) = (Outbox::default(), Instant::now());
        let raised = vec![
            alert("node-lost", true, 1),
            alert("machine-waits", true, 40),
        ];
        outbox.add(LEADER, raised.clone(), now);
        assert_eq!(outbox.due("n1", now), None);
        let body = outbox.due("n1", now + BATCH_WINDOW).unwrap().1.body;
        assert!(
            body.contains("- node n2 is lost\n- and 39 more\n"),
            "{body}"
        );
        assert_eq!(
            send(&mut outbox, now).unwrap(),
            "Alert: machine-waits, node-lost"
        );
        let later = now + 2 * TEXT_UPDATE;
        outbox.add(LEADER, raised, later);
        assert_eq!(send(&mut outbox, later), None);
        let changed = vec![
            alert("node-lost", true, 2),
            alert("machine-waits", false, 40),
        ];
        outbox.add(LEADER, changed, later);
        let subject = send(&mut outbox, later).unwrap();
        assert_eq!(subject, "Alert: node-lost; Resolved: machine-waits");
    }

    #[test]
    fn a_flapping_alert_is_rate_limited_and_displaces_no_other() {
        let (mut outbox, start) = (Outbox::default(), Instant::now());
        let mut subjects = Vec::new();
        for second in 0..3_600 {
            let now = start + Duration::from_secs(second);
            let mut due = vec![alert("path-lost", second % 2 == 0, 1)];
            due.extend((second == 1_000).then(|| alert("disk-full", true, 1)));
            outbox.add(LEADER, due, now);
            assert!(outbox.pending.len() <= PENDING_MAX);
            subjects.extend(send(&mut outbox, now));
        }
        assert_eq!(subjects.len(), 10 + 11);
        assert!(subjects.iter().any(|it| it.contains("disk-full")));
    }

    #[test]
    fn a_failed_mail_is_retried_after_growing_pauses() {
        let (mut outbox, start) = (Outbox::default(), Instant::now());
        outbox.add(LEADER, vec![alert("node-lost", true, 1)], start);
        let mut attempts = Vec::new();
        for second in 0..1_000 {
            let now = start + Duration::from_secs(second);
            if outbox.due("n1", now).is_some() {
                attempts.push(second);
                outbox.failed(now);
            }
        }
        assert_eq!(attempts, [3, 8, 18, 38, 78, 158, 318, 618, 918]);
        outbox.retry_now();
        assert!(send(&mut outbox, start).is_some());
    }

    #[test]
    fn a_former_leader_sends_only_its_own_loss_of_quorum() {
        let (mut outbox, now) = (Outbox::default(), Instant::now());
        outbox.add(Role::Follower, vec![alert("no-quorum", false, 1)], now);
        assert!(outbox.is_empty());
        outbox.add(LEADER, vec![alert("node-lost", true, 1)], now);
        outbox.add(Role::NoQuorum, vec![alert("no-quorum", true, 1)], now);
        assert_eq!(send(&mut outbox, now).unwrap(), "Alert: no-quorum");
        outbox.add(Role::Leader(2), vec![alert("node-lost", true, 1)], now);
        assert_eq!(send(&mut outbox, now).unwrap(), "Alert: node-lost");
    }
}

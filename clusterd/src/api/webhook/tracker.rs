//! Decides when an alert is worth a notification.
//!
//! Alerts are grouped by kind, so that a thousand waiting VMs cause one notification.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::api::admin::alerts::{ByKind, NO_QUORUM};

/// A kind fires or resolves only after this long. Elections and ordinary VM starts raise alerts for a moment.
const HOLD: Duration = Duration::from_secs(5);
/// These kinds resolve only after the longer time. A flapping link makes them come and go, and the log does not damp them.
const UNSTEADY_KINDS: [&str; 2] = ["node-suspect", "node-isolated"];
const UNSTEADY_HOLD: Duration = Duration::from_secs(60);
/// Maintenance raises these kinds, so they are reported only if they last longer than a reboot takes.
const MAINTENANCE_KINDS: [&str; 2] = ["node-maintenance", "ceph-warning"];
const MAINTENANCE_HOLD: Duration = Duration::from_secs(1_800);
/// The least time between two notifications of a firing kind whose count has changed.
const COUNT_UPDATE: Duration = Duration::from_secs(10);
/// The same if only its messages have changed. They can contain errors that differ with each attempt.
const TEXT_UPDATE: Duration = Duration::from_secs(300);
/// Lets a receiver expire an alert whose resolution it missed.
const REPEAT: Duration = Duration::from_secs(3_600);
/// A new leader repeats resolutions of up to this age.
const HANDOVER: Duration = Duration::from_secs(300);
/// Bounds the size of a notification.
const MESSAGES_MAX: usize = 20;

/// A node's part in the cluster at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// In this Raft term.
    Leader(u64),
    Follower,
    NoQuorum,
}

/// The status of one kind of alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    pub kind: &'static str,
    pub is_firing: bool,
    /// The number of alerts. A resolution has the last count and messages.
    pub count: usize,
    pub messages: Vec<String>,
    pub started_at_ms: u64,
    pub at_ms: u64,
}

impl Notification {
    /// Whether it describes the sending node, and not the cluster.
    pub fn is_about_sender(&self) -> bool {
        self.kind == NO_QUORUM
    }
}

#[derive(Debug, Default)]
struct Group {
    /// The last notification that a leader would have sent, and when.
    last: Option<(Notification, Instant)>,
    /// Since when the alerts have contradicted its status, on both clocks.
    changing: Option<(Instant, u64)>,
}

impl Group {
    /// Withholds a notification about active alerts, but remembers when they began.
    fn silence(&mut self, now: Instant, at_ms: u64) {
        let is_reported = self.last.as_ref().is_some_and(|(last, _)| last.is_firing);
        self.changing = (!is_reported).then(|| self.changing.unwrap_or((now, at_ms)));
    }

    /// Returns whether a new notification is in `last`.
    fn observe(&mut self, kind: &'static str, active: &[String], now: Instant, at_ms: u64) -> bool {
        let is_firing = !active.is_empty();
        let shown = &active[..active.len().min(MESSAGES_MAX)];
        let firing = self.last.as_ref().filter(|(last, _)| last.is_firing);
        let firing_since = |started_at_ms| Notification {
            kind,
            is_firing,
            count: active.len(),
            messages: shown.to_vec(),
            started_at_ms,
            at_ms,
        };
        let next = if is_firing == firing.is_some() {
            self.changing = None;
            firing.and_then(|(last, sent)| {
                let pause = match (last.count == active.len(), last.messages == shown) {
                    (false, _) => COUNT_UPDATE,
                    (true, false) => TEXT_UPDATE,
                    (true, true) => REPEAT,
                };
                (now - *sent >= pause).then(|| firing_since(last.started_at_ms))
            })
        } else {
            let (since, since_ms) = *self.changing.get_or_insert((now, at_ms));
            let hold = if !is_firing && UNSTEADY_KINDS.contains(&kind) {
                UNSTEADY_HOLD
            } else if is_firing && MAINTENANCE_KINDS.contains(&kind) {
                MAINTENANCE_HOLD
            } else {
                HOLD
            };
            (now - since >= hold).then(|| match firing {
                None => firing_since(since_ms),
                Some((last, _)) => Notification {
                    is_firing,
                    at_ms,
                    ..last.clone()
                },
            })
        };
        let Some(next) = next else { return false };
        (self.last, self.changing) = (Some((next, now)), None);
        true
    }
}

/// One node's record of the alerts.
#[derive(Debug, Default)]
pub struct Tracker {
    /// The kinds that must not fire; the empty kind stands for all. An earlier notification is still resolved.
    pub(super) silenced: BTreeSet<String>,
    /// Whether the cluster has stopped all VMs so that its hosts can be powered off.
    pub(super) is_shut_down: bool,
    quorum: Group,
    kinds: BTreeMap<&'static str, Group>,
    /// The role in the last observation, and since when.
    role: Option<(Role, Instant)>,
    /// Whether this node, as the leader, has repeated the status of all kinds.
    has_taken_over: bool,
}

impl Tracker {
    /// Returns the notifications that this node should send. `active` is `None` if the cluster's alerts are unknown.
    pub fn observe(
        &mut self,
        role: Role,
        active: Option<ByKind>,
        now: Instant,
        at_ms: u64,
    ) -> Vec<Notification> {
        let since = match self.role {
            Some((previous, since)) if previous == role => since,
            _ => {
                (self.role, self.has_taken_over) = (Some((role, now)), false);
                now
            }
        };
        let mut due = Vec::new();
        let message =
            "the node cannot reach a quorum; its VMs pause unless they have a storage lease";
        let isolation = Vec::from_iter((role == Role::NoQuorum).then(|| message.to_owned()));
        let is_silenced = |kind: &str| self.silenced.contains(kind) || self.silenced.contains("");
        let is_planned = self.is_shut_down && now - since < MAINTENANCE_HOLD;
        if !isolation.is_empty() && (is_planned || is_silenced(NO_QUORUM)) {
            self.quorum.silence(now, at_ms);
        } else if self.quorum.observe(NO_QUORUM, &isolation, now, at_ms) {
            due.extend(self.quorum.last.iter().map(|(last, _)| last.clone()));
        }
        let Some(active) = active else { return due };
        for kind in active.keys() {
            self.kinds.entry(kind).or_default();
        }
        // A new leader first waits for the nodes' reports, and for what it knew as a follower to become current.
        let leads = matches!(role, Role::Leader(_)) && now - since >= HOLD;
        let takes_over = leads && !std::mem::replace(&mut self.has_taken_over, true);
        for (kind, group) in &mut self.kinds {
            let messages = active.get(kind).map_or(&[][..], Vec::as_slice);
            if !messages.is_empty() && is_silenced(kind) {
                group.silence(now, at_ms);
                continue;
            }
            let is_new = group.observe(kind, messages, now, at_ms);
            if let Some((last, sent)) = &group.last
                && (leads && is_new || takes_over && (last.is_firing || now - *sent < HANDOVER))
            {
                due.push(Notification {
                    at_ms,
                    ..last.clone()
                });
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::Role::{Follower, Leader, NoQuorum};
    use super::*;

    /// Observes once a second. Each phase is a duration, a role and the number of lost nodes.
    fn check(phases: &[(u64, Role, usize)], expected: &[&str]) {
        let (mut tracker, start, mut second) = (Tracker::default(), Instant::now(), 0);
        let mut sent = Vec::new();
        for &(seconds, role, lost) in phases {
            for _ in 0..seconds {
                let messages = (0..lost).map(|node| format!("n{node}")).collect();
                let active = (role != NoQuorum).then(|| [("node-lost", messages)].into());
                let now = start + Duration::from_secs(second);
                for it in tracker.observe(role, active, now, second * 1_000) {
                    assert_eq!(it.messages.len(), it.count.min(MESSAGES_MAX));
                    let sign = if it.is_firing { '+' } else { '-' };
                    sent.push(format!("{second} {sign}{} {}", it.kind, it.count));
                }
                second += 1;
            }
        }
        assert_eq!(sent, expected);
    }

    #[test]
    fn the_leader_reports_the_start_changes_and_end_of_an_alert() {
        let l = Leader(1);
        check(
            &[(10, l, 0), (8, l, 1), (20, l, 50), (10, l, 0)],
            &["15 +node-lost 1", "25 +node-lost 50", "43 -node-lost 50"],
        );
    }

    #[test]
    fn brief_alerts_and_brief_gaps_are_not_reported() {
        let l = Leader(1);
        check(&[(10, l, 0), (4, l, 1), (3, NoQuorum, 0), (9, l, 0)], &[]);
        check(&[(10, l, 1), (4, l, 0), (10, l, 1)], &["5 +node-lost 1"]);
    }

    #[test]
    fn a_node_that_is_often_suspect_is_reported_once() {
        let (mut tracker, start) = (Tracker::default(), Instant::now());
        let mut sent = Vec::new();
        for second in 0..400 {
            let is_suspect = second < 300 && second % 30 < 10;
            let messages = Vec::from_iter(is_suspect.then(|| "n2".to_owned()));
            let active = Some([("node-suspect", messages)].into());
            let due = tracker.observe(Leader(1), active, start + Duration::from_secs(second), 0);
            sent.extend(due.iter().map(|it| (second, it.is_firing)));
        }
        assert_eq!(sent, [(5, true), (340, false)]);
    }

    #[test]
    fn silences_and_maintenance_delay_a_lasting_alert() {
        for (kind, silenced, expected) in [
            ("node-lost", "node-lost", 100),
            ("node-lost", "", 100),
            ("node-lost", "disk-full", 5),
            ("node-maintenance", "disk-full", 1_800),
            ("ceph-warning", "disk-full", 1_800),
            ("ceph-failure", "disk-full", 5),
        ] {
            let (mut tracker, start) = (Tracker::default(), Instant::now());
            let first = (0..2_000).find(|&second| {
                tracker.silenced = BTreeSet::from_iter((second < 100).then(|| silenced.to_owned()));
                let active = Some([(kind, vec!["n2".to_owned()])].into());
                let now = start + Duration::from_secs(second);
                let due = tracker.observe(Leader(1), active, now, second * 1_000);
                assert!(due.iter().all(|it| it.started_at_ms == 0), "{due:?}");
                !due.is_empty()
            });
            assert_eq!(first, Some(expected), "{kind}, {silenced}");
        }
    }

    #[test]
    fn powering_off_the_site_is_not_reported_as_a_loss_of_quorum() {
        let (mut tracker, start) = (Tracker::default(), Instant::now());
        tracker.is_shut_down = true;
        let first = (0..2_000).find(|&second| {
            let now = start + Duration::from_secs(second);
            !tracker.observe(NoQuorum, None, now, 0).is_empty()
        });
        assert_eq!(first, Some(1_800));
    }

    #[test]
    fn a_lasting_alert_is_repeated_hourly() {
        let expected = ["5 +node-lost 1", "3605 +node-lost 1"];
        check(&[(4_000, Leader(1), 1)], &expected);
    }

    #[test]
    fn a_new_leader_repeats_firing_and_recently_resolved_alerts() {
        let (f, l) = (Follower, Leader(2));
        check(&[(20, f, 1), (20, l, 1)], &["25 +node-lost 1"]);
        check(&[(20, f, 1), (20, l, 0)], &["25 -node-lost 1"]);
        check(&[(20, f, 1), (20, f, 0), (20, l, 0)], &["45 -node-lost 1"]);
        check(&[(20, f, 1), (400, f, 0), (20, l, 0)], &[]);
    }

    #[test]
    fn an_isolated_node_reports_only_itself() {
        check(
            &[(10, Leader(1), 1), (20, NoQuorum, 0), (20, Follower, 0)],
            &["5 +node-lost 1", "15 +no-quorum 1", "35 -no-quorum 1"],
        );
    }
}

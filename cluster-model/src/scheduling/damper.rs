//! Turns conditions that come and go into calm alerts.
//!
//! ```text
//!  quiet ── the condition lasts, or keeps returning ──► active ── absent for a while ──► quiet
//! ```
//!
//! Each return of a condition lengthens the wait before its alert ends. The text of such an alert says that it is
//! intermittent, which also tells a new leader to wait.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::feature_levels::ALERT_UPDATES;
use crate::replicated::apply::{DETAIL_BYTES_MAX, clip};
use crate::replicated::command::{Command, SchedulingCommand};
use crate::replicated::event::{ALERTS_MAX, AlertKind};
use crate::replicated::state::ClusterState;

/// Bounds the log entries of one pass. The next pass continues.
pub(crate) const CHANGES_MAX: usize = 32;
/// A condition that has begun this often is intermittent.
const INTERMITTENT_ONSETS: u32 = 3;
const INTERMITTENT: &str = "intermittent: ";
/// Further onsets do not lengthen the wait before an alert ends.
const ONSETS_MAX: u32 = 5;
/// Each onset multiplies that wait by this factor, up to the limit.
const CLEAR_GROWTH: u64 = 3;
const CLEAR_MS_MAX: u64 = 300_000;
/// An administrator may need several attempts to repair a setting, and watches the alert for the result.
const REPAIR_CLEAR_MS_MAX: u64 = 10_000;
/// Onsets are forgotten after this long without a change, or sooner if they raised no alert.
const MEMORY_MS: u64 = 600_000;
const UNRAISED_MEMORY_MS: u64 = 60_000;
/// The least time between two changes of an alert's text, each of which is a log entry.
const UPDATE_INTERVAL_MS: u64 = 10_000;

/// The state of an alert's cause in one observation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// With the alert's text.
    Holds(String),
    Absent,
    /// The subject no longer exists, so the alert ends at once.
    Obsolete,
    /// There is no data, and the alert keeps its state.
    Unknown,
}

struct Timing {
    /// How long the condition must last.
    raise_ms: u64,
    /// Whether an intermittent condition raises the alert without lasting.
    raises_on_repeats: bool,
    /// How long it must be absent after its first onset.
    clear_ms: u64,
}

impl Timing {
    fn of(kind: &AlertKind) -> Timing {
        let (raise_ms, raises_on_repeats, clear_ms) = match kind {
            // Nodes notice the same outage at slightly different times.
            AlertKind::VolumeSilent(_) | AlertKind::PathLost(..) | AlertKind::UplinkDown(_) => {
                (3_000, true, 5_000)
            }
            AlertKind::LinksDown => (5_000, true, 5_000),
            // Usage can hover around the threshold.
            AlertKind::MemoryPressure(_) => (3_000, true, 5_000),
            // A daemon that has just started has not checked its parts yet.
            AlertKind::PartFailing(..) | AlertKind::CertificateEnds(..) => (3_000, false, 5_000),
            // A migration or a repair soon ends most of these.
            AlertKind::FailoverCapacity | AlertKind::RuleViolated(_) => (20_000, false, 5_000),
            // These change slowly, or have their own hysteresis.
            AlertKind::DiskFull(_)
            | AlertKind::OffNetworks(_)
            | AlertKind::RootEnds
            | AlertKind::TokenEnds(_)
            | AlertKind::BackupsFail
            | AlertKind::ReplicaOverdue
            | AlertKind::VmBackupFailed(_)
            | AlertKind::VmBackupOverdue(_) => (0, false, 0),
        };
        Timing {
            raise_ms,
            raises_on_repeats,
            clear_ms,
        }
    }
}

/// A leader's memory of the recent conditions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Damper {
    histories: BTreeMap<AlertKind, History>,
}

impl Damper {
    /// Returns the commands that raise, update and clear alerts. `steady_ms` is from a monotonic clock.
    ///
    /// `conditions` must cover the caller's active alerts. Any other condition that it omits is absent.
    pub(crate) fn look(
        &mut self,
        state: &ClusterState,
        mut conditions: BTreeMap<AlertKind, Condition>,
        steady_ms: u64,
    ) -> Vec<Command> {
        let active: BTreeMap<&AlertKind, &str> = (state.alerts.iter())
            .map(|alert| (&alert.kind, alert.says.as_str()))
            .collect();
        for (kind, condition) in &conditions {
            let says = active.get(kind).copied();
            let is_relevant = match condition {
                Condition::Holds(_) => true,
                Condition::Absent | Condition::Obsolete => says.is_some(),
                Condition::Unknown => false,
            };
            if is_relevant && !self.histories.contains_key(kind) {
                let history = History::new(says, steady_ms);
                self.histories.insert(kind.clone(), history);
            }
        }
        let mut commands = Vec::new();
        self.histories.retain(|kind, history| {
            let condition = conditions.remove(kind).unwrap_or(Condition::Absent);
            let says = active.get(kind).copied();
            history.observe(&condition, steady_ms);
            history.was_raised |= says.is_some();
            if commands.len() < CHANGES_MAX {
                commands.extend(history.change(state, kind, (&condition, says), steady_ms));
            }
            says.is_some() || !history.is_forgotten(steady_ms)
        });
        commands
    }
}

#[derive(Clone, Debug)]
struct History {
    holds: bool,
    /// When `holds` last changed.
    since_ms: u64,
    onsets: u32,
    was_raised: bool,
    /// When the text was last proposed.
    written_ms: u64,
}

impl History {
    /// `says` is the text of an alert that an earlier leader raised.
    fn new(says: Option<&str>, steady_ms: u64) -> History {
        History {
            holds: says.is_some(),
            since_ms: steady_ms,
            onsets: match says {
                None => 0,
                Some(says) if says.starts_with(INTERMITTENT) => ONSETS_MAX,
                Some(_) => INTERMITTENT_ONSETS - 1,
            },
            was_raised: false,
            written_ms: steady_ms,
        }
    }

    fn age_ms(&self, steady_ms: u64) -> u64 {
        steady_ms.saturating_sub(self.since_ms)
    }

    fn observe(&mut self, condition: &Condition, steady_ms: u64) {
        match (condition, self.holds) {
            (Condition::Holds(_), false) => {
                (self.holds, self.since_ms) = (true, steady_ms);
                self.onsets = (self.onsets + 1).min(ONSETS_MAX);
            }
            (Condition::Holds(_), true) if self.age_ms(steady_ms) >= MEMORY_MS => self.onsets = 1,
            // Time without data does not count as an absence.
            (Condition::Absent | Condition::Obsolete, true) | (Condition::Unknown, false) => {
                (self.holds, self.since_ms) = (false, steady_ms);
            }
            (Condition::Holds(_) | Condition::Unknown, true)
            | (Condition::Absent | Condition::Obsolete, false) => {}
        }
    }

    fn is_forgotten(&self, steady_ms: u64) -> bool {
        let memory_ms = if self.was_raised {
            MEMORY_MS
        } else {
            UNRAISED_MEMORY_MS
        };
        !self.holds && self.age_ms(steady_ms) >= memory_ms
    }

    /// Returns the command that is due, given the condition and the text of the active alert.
    fn change(
        &mut self,
        state: &ClusterState,
        kind: &AlertKind,
        (condition, active): (&Condition, Option<&str>),
        steady_ms: u64,
    ) -> Option<Command> {
        let (timing, age_ms) = (Timing::of(kind), self.age_ms(steady_ms));
        let is_intermittent = timing.raises_on_repeats && self.onsets >= INTERMITTENT_ONSETS;
        let worded = |text: &str| {
            let prefix = if is_intermittent { INTERMITTENT } else { "" };
            let text = text.strip_prefix(INTERMITTENT).unwrap_or(text);
            clip(format!("{prefix}{text}"), DETAIL_BYTES_MAX)
        };
        let set = |says| Command::SetAlert {
            kind: kind.clone(),
            says,
        };
        let clear_ms = timing.clear_ms * CLEAR_GROWTH.pow(self.onsets.saturating_sub(1));
        let clear_ms_max = match kind {
            AlertKind::PartFailing(..) | AlertKind::CertificateEnds(..) => REPAIR_CLEAR_MS_MAX,
            _ => CLEAR_MS_MAX,
        };
        let says = match (condition, active) {
            (Condition::Holds(text), None) => {
                let is_due = age_ms >= timing.raise_ms || is_intermittent;
                self.written_ms = steady_ms;
                return (is_due && state.alerts.len() < ALERTS_MAX)
                    .then(|| set(Some(worded(text))));
            }
            (Condition::Unknown, _) | (_, None) => return None,
            (Condition::Obsolete, Some(_)) => return Some(set(None)),
            (Condition::Absent, Some(_)) if age_ms >= clear_ms.min(clear_ms_max) => {
                return Some(set(None));
            }
            (Condition::Absent, Some(text)) => worded(text),
            (Condition::Holds(text), Some(_)) => worded(text),
        };
        let is_due = steady_ms.saturating_sub(self.written_ms) >= UPDATE_INTERVAL_MS;
        if !is_due || active == Some(says.as_str()) || state.level < ALERT_UPDATES {
            return None;
        }
        self.written_ms = steady_ms;
        Some(Command::Scheduling(SchedulingCommand::UpdateAlert {
            kind: kind.clone(),
            says,
        }))
    }
}

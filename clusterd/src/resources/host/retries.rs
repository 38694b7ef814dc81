//! The operations that this node keeps retrying, with their last errors.
//!
//! Heartbeats carry them to `vm show`, `why` and `status`. They are not stored: after a restart, the next failure records them again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use cluster_model::VmId;
use host_util::lock::MutexExt;
use serde::{Deserialize, Serialize};

/// An operation that is not retried within this time after it was due has been abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(2);
/// Shorter failures, as during a leader election, are not reported.
const REPORTED_AFTER: Duration = Duration::from_secs(3);
/// These two bound the size of a heartbeat.
const REPORTED_MAX: usize = 128;
const ERROR_CHARS_MAX: usize = 500;

/// The object of an operation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A VM, which has one operation at a time.
    Vm(VmId),
    /// A file to delete, by its key in the cluster state.
    File(String),
}

/// A failing operation, as reported in heartbeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    /// The VM that it concerns, if any.
    pub vm: Option<VmId>,
    /// The last error.
    pub error: String,
}

/// This node's failing operations. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Retries(Arc<Mutex<BTreeMap<Subject, Entry>>>);

#[derive(Debug)]
struct Entry {
    /// The name of the agent's action that failed, or empty.
    action: &'static str,
    error: String,
    since: Instant,
    next_attempt: Option<Instant>,
}

impl Retries {
    /// Records a failed attempt.
    pub fn failed(&self, subject: Subject, error: &str, now: Instant) {
        self.action_failed(subject, "", error, now);
    }

    /// Records a failed action of the agent.
    pub(crate) fn action_failed(
        &self,
        subject: Subject,
        action: &'static str,
        error: &str,
        now: Instant,
    ) {
        let mut entries = self.entries();
        let since = entries.get(&subject).map_or(now, |entry| entry.since);
        let error = error.chars().take(ERROR_CHARS_MAX).collect();
        entries.insert(
            subject,
            Entry {
                action,
                error,
                since,
                next_attempt: None,
            },
        );
    }

    /// Makes the failure expire unless another attempt starts at about `due`. `None` keeps it, as during an attempt.
    pub fn set_next_attempt(&self, subject: &Subject, due: Option<Instant>) {
        if let Some(entry) = self.entries().get_mut(subject) {
            entry.next_attempt = due;
        }
    }

    /// Keeps the failure of an action while it is repeated. The VM's other actions let it expire.
    pub(crate) fn attempting(&self, subject: &Subject, action: &str) {
        if let Some(entry) = self.entries().get_mut(subject)
            && entry.action == action
        {
            entry.next_attempt = None;
        }
    }

    /// Forgets the failure if its action has succeeded. Otherwise, it expires unless the action is repeated soon.
    pub(crate) fn flow_ended(&self, subject: &Subject, succeeded: &BTreeSet<&str>, now: Instant) {
        let mut entries = self.entries();
        let Some(entry) = entries.get_mut(subject) else {
            return;
        };
        entry.next_attempt.get_or_insert(now);
        if succeeded.contains(entry.action) {
            entries.remove(subject);
        }
    }

    /// Forgets the failure of an operation that has succeeded or is no longer needed.
    pub fn clear(&self, subject: &Subject) {
        self.entries().remove(subject);
    }

    /// Returns the failures to report, those of VMs first.
    pub fn report(&self, now: Instant) -> Vec<Retry> {
        let mut entries = self.entries();
        entries.retain(|_, entry| {
            entry
                .next_attempt
                .is_none_or(|due| now < due + ABANDONED_AFTER)
        });
        let lasting = entries
            .iter()
            .filter(|(_, entry)| now >= entry.since + REPORTED_AFTER);
        let retries = lasting.map(|(subject, entry)| Retry {
            vm: match subject {
                Subject::Vm(vm) => Some(*vm),
                Subject::File(_) => None,
            },
            error: entry.error.clone(),
        });
        retries.take(REPORTED_MAX).collect()
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<Subject, Entry>> {
        self.0.locked()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_reported_while_retried() {
        let (retries, vm, start) = (Retries::default(), Subject::Vm(VmId(1)), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        retries.failed(vm.clone(), "first", at(0));
        assert!(retries.report(at(1)).is_empty());
        retries.failed(vm.clone(), "second", at(3));
        assert_eq!(retries.report(at(3))[0].error, "second");
        retries.set_next_attempt(&vm, Some(at(30)));
        assert_eq!(retries.report(at(31)).len(), 1);
        assert!(retries.report(at(40)).is_empty());
    }

    #[test]
    fn successful_flows_do_not_prolong_a_failure() {
        let (retries, vm, start) = (Retries::default(), Subject::Vm(VmId(1)), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        for (next, is_reported) in [("start", false), ("merge", true)] {
            retries.action_failed(vm.clone(), "start", "no disk", at(0));
            retries.flow_ended(&vm, &BTreeSet::new(), at(5));
            retries.attempting(&vm, next);
            retries.flow_ended(&vm, &[next].into(), at(6));
            assert_eq!(retries.report(at(6)).len(), usize::from(is_reported));
            retries.attempting(&vm, "merge");
            assert!(retries.report(at(60)).is_empty());
        }
    }
}

//! Judges the observations of a row, and computes the suite's figures.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::frames::Observation;
use super::table::Impact;

/// An emulated guest on a loaded host may be silent for this long without a pause.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// By the name of the row.
pub type Outcomes = BTreeMap<String, Outcome>;

#[derive(Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The first evidence of each problem.
    problems: BTreeMap<Problem, String>,
    pub seconds: BTreeMap<Time, f64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Problem {
    Unrecovered,
    Overlap,
    Unexplained,
    NeedlessRestart,
    NeedlessPause,
    DiskError,
    Incomplete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Time {
    Recovery,
    Resume,
    MassFailover,
    MaintenanceStall,
    BystanderPause,
    FailoverAfterCeph,
}

impl Outcome {
    pub fn add(&mut self, problem: Problem, evidence: String) {
        self.problems.entry(problem).or_insert(evidence);
    }

    /// Adds the problems and times of the whole trial.
    pub fn include(&mut self, shared: &Outcome) {
        for (problem, evidence) in &shared.problems {
            self.add(*problem, evidence.clone());
        }
        self.seconds.extend(&shared.seconds);
    }

    pub fn has_passed(&self) -> bool {
        self.problems.is_empty()
    }

    /// Checks that nothing worse than `impact` has happened to a guest.
    pub fn check_impact(&mut self, guest: &Observation, impact: Impact) {
        if let Some(evidence) = &guest.overlap {
            self.add(Problem::Overlap, evidence.clone());
        }
        if let Some(evidence) = &guest.disk_error {
            self.add(Problem::DiskError, evidence.clone());
        }
        if guest.boots > 1 + usize::from(impact == Impact::Restart) {
            self.add(Problem::NeedlessRestart, format!("{} boots", guest.boots));
        } else if impact == Impact::DiskWaits && guest.silence > SILENCE_MAX {
            self.add(
                Problem::NeedlessPause,
                format!("no frame for {:.1?}", guest.silence),
            );
        }
    }

    pub fn check_recovery(&mut self, guest: &Observation, limit: Duration) {
        if !guest.works || guest.outage > limit {
            let state = if guest.works { "ended" } else { "continues" };
            let evidence = format!(
                "the outage {state} after {:.1?}; the limit is {limit:?}",
                guest.outage
            );
            self.add(Problem::Unrecovered, evidence);
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.has_passed() {
            "passed"
        } else {
            "FAILED"
        })?;
        for (time, seconds) in &self.seconds {
            write!(f, ", {time:?} {seconds:.1} s")?;
        }
        for (problem, evidence) in &self.problems {
            write!(f, "\n  {problem:?}: {evidence}")?;
        }
        Ok(())
    }
}

pub fn figures(outcomes: &Outcomes) -> crate::figures::Result {
    let mut result = crate::figures::Result::new("availability");
    result.add("rows", outcomes.len() as f64, "rows");
    for (name, problem) in [
        ("unrecovered", Problem::Unrecovered),
        ("overlaps", Problem::Overlap),
        ("unexplained", Problem::Unexplained),
        ("needless_restarts", Problem::NeedlessRestart),
        ("needless_pauses", Problem::NeedlessPause),
        ("disk_errors", Problem::DiskError),
        ("incomplete", Problem::Incomplete),
    ] {
        let rows = outcomes
            .values()
            .filter(|it| it.problems.contains_key(&problem));
        result.add(name, rows.count() as f64, "rows");
    }
    for (name, time) in [
        ("worst_recovery_s", Time::Recovery),
        ("resume_after_repair_s", Time::Resume),
        ("mass_failover_s", Time::MassFailover),
        ("maintenance_stall_s", Time::MaintenanceStall),
        ("bystander_pause_s", Time::BystanderPause),
        ("failover_after_ceph_s", Time::FailoverAfterCeph),
    ] {
        let times = outcomes.values().filter_map(|it| it.seconds.get(&time));
        if let Some(worst) = times.copied().reduce(f64::max) {
            result.add(name, worst, "s");
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_may_suffer_only_the_stated_impact() {
        for (impact, boots, outage_s, expected) in [
            (Impact::DiskWaits, 1, 1, None),
            (Impact::DiskWaits, 1, 9, Some(Problem::NeedlessPause)),
            (Impact::Unreachable, 1, 9, None),
            (Impact::Unreachable, 2, 9, Some(Problem::NeedlessRestart)),
            (Impact::Restart, 2, 9, None),
            (Impact::Restart, 3, 9, Some(Problem::NeedlessRestart)),
            (Impact::Restart, 2, 11, Some(Problem::Unrecovered)),
        ] {
            let outage = Duration::from_secs(outage_s);
            let guest = Observation {
                boots,
                works: true,
                outage,
                silence: outage,
                ..Observation::default()
            };
            let mut outcome = Outcome::default();
            outcome.check_impact(&guest, impact);
            outcome.check_recovery(&guest, Duration::from_secs(10));
            assert_eq!(outcome.has_passed(), expected.is_none());
            assert_eq!(outcome.problems.into_keys().next(), expected, "{guest:?}");
        }
    }
}

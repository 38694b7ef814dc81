//! Samples what the processes and the state of clusters use, and finds what keeps growing.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use cluster_model::access::AUDIT_MAX;
use cluster_model::operations::ENDED_MAX;
use cluster_model::replicated::state::{ENDED_MIGRATIONS_MAX, EVENTS_MAX, REQUESTS_MAX};
use clusterctl::local::processes_of;
use serde_json::Value;

use crate::figures::median;

/// The last quarter of a run may exceed the peak of the first half by this factor, plus [`Measure::slack`]. A leak that has
/// doubled a value over the run exceeds it.
const GROWTH_MAX: f64 = 1.2;
/// Exceeds the migrations or operations that a run has open at once.
const OPEN_MAX: usize = 100;
/// The state's limit on sign-ins, consoles and downloads.
const ACCESSES_MAX: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Measure {
    MemoryMib,
    Threads,
    Descriptors,
    FileKib,
}

impl Measure {
    /// Covers work that happens to be in progress.
    fn slack(self) -> f64 {
        match self {
            Measure::MemoryMib | Measure::Threads | Measure::Descriptors => 4.0,
            Measure::FileKib => 16.0,
        }
    }
}

/// The samples of each subject, oldest first.
#[derive(Default)]
pub struct Usage(BTreeMap<(String, Measure), Vec<f64>>);

impl Usage {
    pub fn add(&mut self, subject: String, measure: Measure, value: f64) {
        self.0.entry((subject, measure)).or_default().push(value);
    }

    /// Samples the processes that work in a directory. Of those with the same name, the largest value counts.
    pub fn add_processes(&mut self, host: &str, folder: &Path) {
        let mut largest: BTreeMap<(String, Measure), f64> = BTreeMap::new();
        for (name, values) in processes_of(folder).into_iter().filter_map(sample) {
            for (measure, value) in values {
                let known = largest.entry((name.clone(), measure)).or_default();
                *known = known.max(value);
            }
        }
        for ((name, measure), value) in largest {
            self.add(format!("{host} {name}"), measure, value);
        }
    }

    /// Returns a line for each series, with the median of each quarter.
    pub fn table(&self) -> String {
        let line = |((subject, measure), samples): (&(String, Measure), &Vec<f64>)| {
            let quarters = samples.chunks(samples.len().div_ceil(4));
            let medians = quarters.map(|it| format!("{:8.0}", median(it)));
            let name = format!("{subject} {measure:?}");
            format!("{name:36}{}\n", String::from_iter(medians))
        };
        self.0.iter().map(line).collect()
    }

    /// Names the series that do not level off.
    pub fn growing(&self) -> Vec<String> {
        let mut growing = Vec::new();
        for ((subject, measure), samples) in &self.0 {
            let first_half = &samples[..samples.len().div_ceil(2)];
            let peak = first_half.iter().copied().fold(0.0, f64::max);
            let late = median(&samples[samples.len() * 3 / 4..]);
            if late > peak * GROWTH_MAX + measure.slack() {
                growing.push(format!("{subject} {measure:?}: {peak:.0}, then {late:.0}"));
            }
        }
        growing
    }
}

/// Measures the state in a cluster's backup. A quiet cluster takes many hours to fill its histories, so these are only
/// checked against their limits.
pub fn state_kib(backup: &[u8]) -> anyhow::Result<f64> {
    let text = String::from_utf8_lossy(backup);
    let start = text
        .find(r#"{"applied""#)
        .context("no state in the backup")?;
    let mut values = serde_json::Deserializer::from_str(&text[start..]).into_iter();
    let mut state: Value = values.next().context("no state in the backup")??;
    for (history, limit) in [
        ("/events", EVENTS_MAX),
        ("/answer_order", REQUESTS_MAX),
        ("/asked_order", REQUESTS_MAX),
        ("/answers", 2 * REQUESTS_MAX),
        ("/migrations", ENDED_MIGRATIONS_MAX + OPEN_MAX),
        ("/operations/records", ENDED_MAX + OPEN_MAX),
        ("/trust/audit", AUDIT_MAX),
        ("/trust/accesses", ACCESSES_MAX),
    ] {
        let count = match state.pointer_mut(history).map(Value::take) {
            Some(Value::Array(entries)) => entries.len(),
            Some(Value::Object(entries)) => entries.len(),
            _ => 0,
        };
        ensure!(count <= limit, "`{history}` has {count} entries");
    }
    Ok(serde_json::to_vec(&state)?.len() as f64 / 1024.0)
}

/// Returns a process's name and use, unless it has exited. Its memory excludes mapped files, which the kernel can drop.
fn sample(pid: i32) -> Option<(String, [(Measure, f64); 3])> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let field = |name: &str| {
        let rest = status.lines().find_map(|line| line.strip_prefix(name))?;
        rest.split_whitespace().next()
    };
    let number = |name: &str| field(name)?.parse::<f64>().ok();
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count();
    let values = [
        (Measure::MemoryMib, number("RssAnon:")? / 1024.0),
        (Measure::Threads, number("Threads:")?),
        (Measure::Descriptors, descriptors as f64),
    ];
    Some((field("Name:")?.into(), values))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grows(value: impl Fn(u32) -> u32) -> bool {
        let mut usage = Usage::default();
        for round in 0..40 {
            usage.add("n1".into(), Measure::Descriptors, value(round).into());
        }
        !usage.growing().is_empty()
    }

    #[test]
    fn histories_count_only_against_their_limits() {
        let backup = |events: usize| {
            let events = Value::from(vec![0; events]);
            format!("header{{\"applied\":1,\"events\":{events}}}trailer").into_bytes()
        };
        let kib = |events| state_kib(&backup(events));
        assert_eq!(kib(0).unwrap(), kib(EVENTS_MAX).unwrap());
        assert!(kib(EVENTS_MAX + 1).is_err());
        let audit = |records| {
            let records = Value::from(vec![0; records]);
            state_kib(format!(r#"{{"applied":1,"trust":{{"audit":{records}}}}}"#).as_bytes())
        };
        assert_eq!(audit(0).unwrap(), audit(AUDIT_MAX).unwrap());
        assert!(audit(AUDIT_MAX + 1).is_err());
    }

    #[test]
    fn a_leak_grows_but_a_warm_up_or_a_spike_does_not() {
        assert!(grows(|round| 80 + 2 * round));
        assert!(!grows(|round| 10 * round.min(18)));
        assert!(!grows(|round| if round == 39 { 500 } else { 80 }));
    }
}

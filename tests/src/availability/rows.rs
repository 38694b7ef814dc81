//! Combines the faults with kinds of volume and guest.

use std::collections::VecDeque;

use anyhow::ensure;

use super::table::{FAULTS, Fault, Guest, Volume};

/// Has no factor in common with any fault's number of rows, so that the seeds reach all of them. It changes both the
/// volume and the guest from one fault to the next.
const STRIDE: usize = 7;

#[derive(Clone, Copy)]
pub struct Row {
    pub fault: &'static Fault,
    pub volume: Volume,
    pub guest: Guest,
}

impl Row {
    pub fn name(&self) -> String {
        format!("{}/{:?}/{:?}", self.fault.name, self.volume, self.guest).to_lowercase()
    }

    fn matches(&self, pattern: &str) -> bool {
        let name = self.name();
        let mut parts = name.split('/').zip(pattern.split('/'));
        parts.all(|(part, prefix)| part.starts_with(prefix))
    }
}

/// Returns one row of each fault that a pattern matches, or all of them. Rows that can share a cluster are adjacent.
pub fn select(patterns: &[String], is_full: bool, seed: usize) -> anyhow::Result<Vec<Row>> {
    let mut selected = Vec::new();
    let everything = patterns.is_empty().then_some("");
    for pattern in patterns.iter().map(String::as_str).chain(everything) {
        let before = selected.len();
        for (at, fault) in FAULTS.iter().enumerate() {
            let mut rows = Vec::new();
            for &volume in fault.volumes {
                rows.extend(fault.guests.iter().map(|&guest| Row {
                    fault,
                    volume,
                    guest,
                }));
            }
            rows.retain(|row| row.matches(pattern));
            if is_full {
                selected.extend(rows);
            } else if !rows.is_empty() {
                selected.push(rows[(at + seed) * STRIDE % rows.len()]);
            }
        }
        ensure!(
            selected.len() > before,
            "no row matches `{pattern}`; see --full --list"
        );
    }
    selected.sort_by_key(|row| (row.guest == Guest::Crowd, row.volume));
    Ok(selected)
}

/// Removes the next row. The full table would take a day in this way, so its kinds of guest meet each fault together.
pub fn take_trial(pending: &mut VecDeque<Row>, is_full: bool) -> Vec<Row> {
    let setting = |row: &Row| (row.fault.name, row.volume);
    let same = pending
        .iter()
        .take_while(|row| setting(row) == setting(&pending[0]));
    let count = if is_full { same.count() } else { 1 };
    pending.drain(..count).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_fault_runs_once_and_the_seeds_cover_the_full_table() {
        let mut names = BTreeSet::new();
        for seed in 0..24 {
            let rows = select(&[], false, seed).unwrap();
            assert_eq!(rows.len(), FAULTS.len());
            names.extend(rows.iter().map(Row::name));
        }
        assert_eq!(names.len(), select(&[], true, 0).unwrap().len());
    }

    #[test]
    fn a_name_selects_only_its_row() {
        for fault in FAULTS {
            assert_eq!(select(&[fault.name.into()], false, 0).unwrap().len(), 1);
        }
        let rows = select(&["path/smb/link".into()], false, 0).unwrap();
        assert_eq!(rows[0].name(), "path-cut/smb/linked");
        assert!(select(&["new-login/nfs".into()], false, 0).is_err());
    }
}

//! Decides which backups to keep.

use std::collections::{BTreeMap, BTreeSet};

use crate::Manifest;

const DAY_MS: u64 = 86_400_000;

/// The number of backups to keep. A backup stays if any rule keeps it, and the newest one always stays.
///
/// Days, weeks (from Monday) and months are in UTC. Only periods that have a backup count, so an outage expires nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// The newest backups.
    pub last: u32,
    /// The newest backup of each of this many days.
    pub daily: u32,
    /// The newest backup of each of this many weeks.
    pub weekly: u32,
    /// The newest backup of each of this many months.
    pub monthly: u32,
}

/// The outcome of a prune for one backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Keep,
    /// The backup has expired, but one that is kept is based on it.
    Needed,
    Remove,
}

impl Verdict {
    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Keep => "keep",
            Verdict::Needed => "needed",
            Verdict::Remove => "remove",
        }
    }
}

impl Retention {
    /// Judges the backups of one VM name, given oldest first. Those that `may_expire` rejects are kept and not counted.
    /// Damaged ones do not count either, and expire only when they are older than all that are kept.
    ///
    /// Either the backups that are dated after `now_ms` or the clock may be wrong. The rules are therefore applied with
    /// and without those backups, and what either pass keeps stays.
    pub(crate) fn judge(
        &self,
        backups: &[Manifest],
        now_ms: u64,
        is_intact: impl Fn(&Manifest) -> bool,
        may_expire: impl Fn(&Manifest) -> bool,
    ) -> Vec<Verdict> {
        let mut verdicts = vec![Verdict::Keep; backups.len()];
        // A new VM that reuses a name must not expire the backups of the old one.
        let mut by_uuid: BTreeMap<Option<&str>, Vec<usize>> = BTreeMap::new();
        for (index, backup) in backups.iter().enumerate().rev() {
            if may_expire(backup) {
                verdicts[index] = Verdict::Remove;
                let uuid = backup.spec["uuid"].as_str();
                by_uuid.entry(uuid).or_default().push(index);
            }
        }
        for newest_first in by_uuid.values() {
            let (intact, damaged): (Vec<usize>, Vec<usize>) = newest_first
                .iter()
                .partition(|it| is_intact(&backups[**it]));
            let mut past = intact.clone();
            past.retain(|index| !backups[*index].is_dated_after(now_ms));
            let mut retained = self.retained(backups, &intact);
            retained.extend(self.retained(backups, &past));
            let oldest = retained.iter().min().copied();
            let recent = damaged.into_iter().filter(|it| Some(*it) > oldest);
            for index in retained.into_iter().chain(recent) {
                verdicts[index] = Verdict::Keep;
            }
        }
        keep_bases(backups, &mut verdicts);
        verdicts
    }

    fn retained(&self, backups: &[Manifest], newest_first: &[usize]) -> Vec<usize> {
        let last = newest_first.iter().take(self.last.max(1) as usize);
        let mut retained: Vec<usize> = last.copied().collect();
        let rules: [(u32, Period); 3] = [
            (self.daily, day),
            (self.weekly, week),
            (self.monthly, month),
        ];
        for (count, period) in rules {
            let mut seen = BTreeSet::new();
            let newest = newest_first.iter();
            let newest = newest.filter(|index| seen.insert(period(&backups[**index])));
            retained.extend(newest.take(count as usize));
        }
        retained
    }
}

/// Numbers the day, week or month of a backup.
type Period = fn(&Manifest) -> u64;

fn day(backup: &Manifest) -> u64 {
    backup.taken_at_ms() / DAY_MS
}

/// The Unix epoch was a Thursday.
fn week(backup: &Manifest) -> u64 {
    (day(backup) + 3) / 7
}

/// `YYYYMM`.
fn month(backup: &Manifest) -> u64 {
    let digits = backup.taken_at.chars().filter_map(|it| it.to_digit(10));
    digits.take(6).fold(0, |sum, it| sum * 10 + u64::from(it))
}

/// Follows the chains rather than the order of the backups, because a clock may have been wrong.
fn keep_bases(backups: &[Manifest], verdicts: &mut [Verdict]) {
    let owners = backups.iter().enumerate().flat_map(|(index, backup)| {
        let disks = backup.disks.iter();
        disks.map(move |disk| (disk.layer.file.as_str(), index))
    });
    let owners: BTreeMap<&str, usize> = owners.collect();
    let kept = (0..backups.len()).filter(|index| verdicts[*index] == Verdict::Keep);
    let mut pending: Vec<usize> = kept.collect();
    while let Some(index) = pending.pop() {
        for &base in backups[index].files().filter_map(|file| owners.get(file)) {
            if verdicts[base] == Verdict::Remove {
                verdicts[base] = Verdict::Needed;
                pending.push(base);
            }
        }
    }
}

//! Defines the statistics that both sides of a migration report.

use serde::{Deserialize, Serialize};

use crate::replicated::settings::Transport;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MigrationSummary {
    /// From the start of the source to the first guest instruction on the destination, µs; 0: unknown.
    pub total_us: u64,
    /// From the last guest instruction on the source to the first on the destination, µs; 0: unknown.
    pub blackout_us: u64,
    /// Whether both sides share a host, and so a clock. Otherwise the figures omit the network latency of the source's
    /// *quiet* message, which reports that it is quiesced.
    pub same_host: bool,
    /// The phases of the downtime, in order. They add up to `blackout_us`.
    pub parts: Vec<Part>,
    /// The duration of the storage claim, which partly overlaps the final copy.
    pub claim_us: u64,
    /// The cutover's entry from its proposal to its being applied at the destination, µs.
    pub commit_us: u64,
    /// The source's prediction at the end of pre-copy.
    pub predicted_blackout_us: u64,
    /// The reason that pre-copy ended.
    pub why_stopped_copying: String,
    pub memory_total_bytes: u64,
    pub sent_bytes: u64,
    /// Pages sent or skipped.
    pub pages: u64,
    /// Zero pages, which were skipped.
    pub zero_pages: u64,
    /// The rounds of copying.
    pub rounds: Vec<Round>,
    /// The transport that was really used; not recorded below level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transport: Option<Transport>,
}

/// A phase of the downtime.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub name: String,
    pub us: u64,
}

/// A round of copying.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// Counted from 1.
    pub number: u32,
    /// Pages sent.
    pub pages: u64,
    /// The zero pages among `pages`.
    pub zero_pages: u64,
    /// Bytes sent.
    pub bytes: u64,
    pub duration_us: u64,
    /// Pages that the guest had dirtied by its end.
    pub dirty_pages_after: u64,
}

impl MigrationSummary {
    /// Returns the downtime that was not spent copying memory, if known. It varies little between migrations.
    pub fn fixed_us(&self) -> Option<u64> {
        let (last, before) = self.rounds.split_last()?;
        let rate = |round: &Round| {
            let bytes = u128::from(round.bytes) * 1_000_000;
            bytes / u128::from(round.duration_us.max(1))
        };
        let rate = before.iter().map(rate).max().filter(|rate| *rate > 0)?;
        let copy_us = u128::from(last.bytes) * 1_000_000 / rate;
        let copy_us = u64::try_from(copy_us).unwrap_or(u64::MAX);
        (self.blackout_us > 0).then(|| self.blackout_us.saturating_sub(copy_us))
    }

    /// Returns the serialized size.
    pub fn bytes(&self) -> usize {
        serde_json::to_string(self).map_or(usize::MAX, |json| json.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_downtime_excludes_the_final_copy() {
        let round = |bytes, duration_us| Round {
            bytes,
            duration_us,
            ..Round::default()
        };
        let mut summary = MigrationSummary {
            blackout_us: 9_000,
            // 1 GB a second, and a slower start; the last 2 MB took as long as 2 ms of that.
            rounds: vec![
                round(100, 1_000),
                round(1_000_000_000, 1_000_000),
                round(2_000_000, 4_000),
            ],
            ..MigrationSummary::default()
        };
        assert_eq!(summary.fixed_us(), Some(7_000));
        summary.rounds.truncate(1);
        assert_eq!(summary.fixed_us(), None, "nothing to compare with");
        summary.rounds.clear();
        assert_eq!(summary.fixed_us(), None);
    }
}

//! Defines the statistics that both sides of a migration report.

use serde::{Deserialize, Serialize};

use crate::replicated::settings::Transport;

/// A migration's figures.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MigrationSummary {
    /// From the start of the source to the first guest instruction on the destination, µs; 0: unknown.
    pub total_us: u64,
    /// From the last guest instruction on the source to the first on the destination, µs; 0: unknown.
    pub blackout_us: u64,
    /// Whether both sides' clocks are one: on one host. Otherwise the way of *quiet* over the network is
    /// missing from the figures.
    pub same_host: bool,
    /// The blackout's parts in order; they add up to it.
    pub parts: Vec<Part>,
    /// The whole claim, part of which lies under the last copy, µs.
    pub claim_us: u64,
    /// The cutover's entry from its proposal to its being applied at the destination, µs.
    pub commit_us: u64,
    /// What the source predicted when it stopped copying, µs.
    pub predicted_blackout_us: u64,
    /// Why it stopped copying.
    pub why_stopped_copying: String,
    /// Guest memory, bytes.
    pub memory_total_bytes: u64,
    /// Sent, bytes.
    pub sent_bytes: u64,
    /// Pages sent or left out.
    pub pages: u64,
    /// Pages of zeroes, which were left out.
    pub zero_pages: u64,
    /// The rounds of copying.
    pub rounds: Vec<Round>,
    /// The transport that was really used; not recorded below level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transport: Option<Transport>,
}

/// A part of the blackout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Its name.
    pub name: String,
    /// How long, µs.
    pub us: u64,
}

/// A round of copying.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// Its number, from 1.
    pub number: u32,
    /// Pages sent.
    pub pages: u64,
    /// Of them pages of zeroes.
    pub zero_pages: u64,
    /// Bytes sent.
    pub bytes: u64,
    /// How long, µs.
    pub duration_us: u64,
    /// Pages that the guest had dirtied by its end.
    pub dirty_pages_after: u64,
}

impl MigrationSummary {
    /// What the blackout cost beyond copying the last memory, µs: it will be much the same next time. `None` where it is not known.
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

    /// Bytes that it takes in an entry.
    pub fn bytes(&self) -> usize {
        serde_json::to_string(self).map_or(usize::MAX, |json| json.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_blackout_cost_beyond_copying_is_told_from_its_rounds() {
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

//! Searches for the moves that lower the expected CPU overload.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{Balancer, DESTINATIONS_MAX, PAIRS_MAX, Proposal};
use crate::scheduling::balance::cost::{NOTHING, Stage};

/// A move must remove this fraction of its source's expected overload, on top of its price. Smaller gains on a busy
/// host are within the error of the estimates.
const SHARE_DIVISOR: i64 = 8;

impl Balancer<'_> {
    /// The worthwhile moves off the hosts with the most expected overload, best first.
    pub(super) fn reliefs(
        &mut self,
        stage: &Stage,
        exhausted: &mut BTreeSet<usize>,
    ) -> Vec<Proposal> {
        let mut hosts: Vec<(i64, u16, usize)> = (self.hosts().into_iter())
            .map(|at| {
                let overload = self.loads.overload(at, &NOTHING, 0);
                (overload, self.loads.fill(at).cpu, at)
            })
            .collect();
        hosts.sort_unstable();
        self.budget.spend(hosts.len());
        let (mut options, mut pairs) = (Vec::new(), 0);
        for (rank, &(overload, _, from)) in hosts.iter().enumerate().rev() {
            if pairs >= PAIRS_MAX && !options.is_empty() || self.budget.is_spent() {
                break;
            }
            if exhausted.contains(&from)
                || !self.loads.is_at_risk(stage, from)
                || self.has_moved_enough(from)
            {
                continue;
            }
            self.load_candidates(from);
            let before = (options.len(), pairs);
            for (number, candidate) in self.candidates[&from].iter().enumerate() {
                let (first, amounts) = (&candidate.unit[0], &candidate.amounts);
                let price = stage.overload_price(candidate.copied_mib) + overload / SHARE_DIVISOR;
                let relief = overload - self.loads.overload(from, amounts, -1) - price;
                if relief <= 0 {
                    continue;
                }
                let destinations = hosts[..rank].iter().filter(|(_, _, to)| {
                    self.may_receive(first, *to) && !self.loads.strains_memory(amounts, from, *to)
                });
                for &(there, _, to) in destinations.take(DESTINATIONS_MAX) {
                    pairs += 1;
                    let gain = relief - (self.loads.overload(to, amounts, 1) - there);
                    if gain > 0 {
                        options.push((Reverse(gain), from, number, to));
                    }
                }
            }
            self.budget
                .spend(pairs - before.1 + self.candidates[&from].len());
            if options.len() == before.0 && hosts.len() > DESTINATIONS_MAX {
                exhausted.insert(from);
            }
        }
        // The sort is stable, so the least loaded of equally good destinations comes first.
        options.sort_by_key(|option| option.0);
        options
    }
}

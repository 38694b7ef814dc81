//! Measures two sides in alternating order, and reports medians and ranges.

use tests::figures::{self, percentile};

#[derive(Clone, Copy, Debug)]
pub enum Side {
    /// Baton on the share or pool.
    Ours,
    /// The other client, or Baton on NFS.
    Baseline,
}

/// Each side's measurements, one for each round.
#[derive(Default)]
pub struct Pairs {
    ours: Vec<f64>,
    baseline: Vec<f64>,
}

impl Pairs {
    /// Swaps the order in each round, so that a drift of the host affects both sides equally.
    pub async fn measure(
        name: &str,
        rounds: u32,
        mut measure: impl AsyncFnMut(Side) -> anyhow::Result<f64>,
    ) -> anyhow::Result<Pairs> {
        let mut pairs = Pairs::default();
        let mut order = [Side::Ours, Side::Baseline];
        for round in 1..=rounds {
            for side in order {
                let value = measure(side).await?;
                eprintln!("{name}, round {round}, {side:?}: {value:.2}");
                match side {
                    Side::Ours => pairs.ours.push(value),
                    Side::Baseline => pairs.baseline.push(value),
                }
            }
            order.reverse();
        }
        Ok(pairs)
    }

    /// Adds the median of each side.
    pub fn add_medians(&self, result: &mut figures::Result, name: &str, unit: &str, peer: &str) {
        result.add_beside(name, median(&self.ours), unit, peer, median(&self.baseline));
    }

    pub fn ratios(&self) -> Vec<f64> {
        let pairs = self.ours.iter().zip(&self.baseline);
        pairs.map(|(ours, baseline)| ours / baseline).collect()
    }

    pub fn differences(&self) -> Vec<f64> {
        let pairs = self.ours.iter().zip(&self.baseline);
        pairs.map(|(ours, baseline)| ours - baseline).collect()
    }
}

pub fn median(values: &[f64]) -> f64 {
    percentile(values, 0.5)
}

/// Adds the median as `name`, and the range as `name_min` and `name_max`.
pub fn add_spread(result: &mut figures::Result, name: &str, values: &[f64], unit: &str) {
    for (suffix, share) in [("", 0.5), ("_min", 0.0), ("_max", 1.0)] {
        result.add(&format!("{name}{suffix}"), percentile(values, share), unit);
    }
}

/// Adds each load's rates and ratios, and as `name` the ratios of the load with the lowest median.
pub fn add_loads(
    result: &mut figures::Result,
    name: &str,
    loads: &[(&str, Pairs)],
    (unit, peer): (&str, &str),
) {
    for (load, pairs) in loads {
        pairs.add_medians(result, load, unit, peer);
        add_spread(result, &format!("{load}_ratio"), &pairs.ratios(), "×");
    }
    let ratios = loads.iter().map(|(_, pairs)| pairs.ratios());
    let worst = ratios.min_by(|a, b| median(a).total_cmp(&median(b)));
    add_spread(result, name, &worst.unwrap_or_default(), "×");
}

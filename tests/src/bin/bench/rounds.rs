//! Measures two sides in alternating order, and reports medians and ranges.

use tests::figures::{self, median};

#[derive(Clone, Copy, Debug)]
pub enum Side {
    /// The subject of the benchmark.
    Ours,
    /// Another program, or Baton on other storage.
    Baseline,
}

/// Each side's measurements, one for each round.
#[derive(Default)]
pub struct Pairs {
    pub ours: Vec<f64>,
    pub baseline: Vec<f64>,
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
